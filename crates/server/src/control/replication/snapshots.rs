//! Snapshots for replicas. Each starts at one moment, and a separate thread walks the keyspace. The snapshot is sent
//! while it is taken, or from a file if the machine wants it on disk first.
//!
//! A sending thread waits for sockets, and is no member of the keyspace meanwhile. The log is held from the snapshot's
//! offset until the machine ends the snapshot. After that, each replica's own position holds it.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Builder;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_formats::rdb::Version;
use quorate_keyspace::Exclusive;
use quorate_replication::primary::{self, Target};
use quorate_replication::wire::Framing;
use quorate_replication::{Format, Input, PeerId, SnapshotId};
use quorate_stdx::Offset;

use super::PROGRESS_INTERVAL;
use super::state::Inner;
use super::taking::{Begun, Taking};
use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::replication::replicas::Link;
use crate::os::log;
use crate::os::process;
use crate::persist::Snapshot;
use crate::persist::save::without_keys;

/// Bytes of a file to send at a time.
const PIECE: usize = 256 << 10;

impl Inner {
    pub(super) fn take_snapshot(
        &mut self,
        server: &Arc<Server>,
        exclusive: &mut Exclusive<'_>,
        order: primary::Output,
    ) {
        let primary::Output::TakeSnapshot { id, target, wanted } = order else { return };
        if wanted.filter.keys && server.persistence.is_walking() {
            self.postponed = Some(order);
            return;
        }
        let file = match target {
            Target::Replicas => None,
            Target::Disk => match unnamed_file() {
                Ok(file) => Some(Arc::new(file)),
                Err(error) => {
                    log::warning(&format!("Can't create a file for a replica's snapshot: {error}"));
                    self.part.inputs.push_front(Input::Primary(primary::Input::SnapshotFailed { id }));
                    return;
                }
            },
        };
        let at = server.replog.end();
        // A replica that starts reading here knows no database yet, so a SELECT must come first.
        server.replog.force_select();
        let version = version(wanted.format);
        let begun = if wanted.filter.keys {
            Begun::Walk(Snapshot::begin_for_replicas(server, exclusive, version))
        } else {
            Begun::WithoutKeys(without_keys(server, version))
        };
        let taking = Taking {
            walk: begun.walk(),
            begun: Some(begun),
            live: Vec::new(),
            mark: [0; 40],
            file,
            cancelled: Arc::default(),
            hold: server.replog.read_from(at),
        };
        self.snapshots.insert(id, taking);
        self.part.inputs.push_front(Input::Primary(primary::Input::SnapshotTaken { id, at }));
    }

    /// Retries the snapshot that waits for the end of another walk.
    pub(super) fn retry_postponed(&mut self, server: &Server) {
        if !server.persistence.is_walking()
            && let Some(order) = self.postponed.take()
        {
            self.part.deferred.push_back(quorate_replication::Output::Primary(order));
        }
    }

    pub(super) fn send_snapshot(&mut self, server: &Arc<Server>, id: SnapshotId, link: Arc<Link>, framing: Framing) {
        let Some(taking) = self.snapshots.get_mut(&id) else { return };
        link.write_line(format!("{}\r\n", framing.line()).as_bytes());
        match (framing, &taking.file) {
            (Framing::Mark(mark), _) => {
                taking.mark = mark;
                taking.live.push(link);
            }
            (Framing::Length(bytes), Some(file)) => {
                let file = Arc::clone(file);
                let cancelled = Arc::clone(&taking.cancelled);
                let sender = Arc::clone(server);
                let client = link.client;
                let send = move |()| send_file(&sender, id, &link, &file, bytes, &cancelled);
                if let Err(((), error)) = start(named("send-rdb"), (), send) {
                    report_refusal(&error);
                    server.condemn(client);
                }
            }
            (Framing::Length(_), None) => unreachable!("only a snapshot on disk has a length"),
        }
    }

    pub(super) fn end_snapshot(&mut self, server: &Server, id: SnapshotId) {
        let Some(taking) = self.snapshots.get_mut(&id) else { return };
        taking.cancelled.store(true, Ordering::Release);
        if let Some(walk) = &taking.walk {
            walk.cancel();
        }
        if let Some(hold) = taking.hold.take() {
            server.replog.forget(&hold);
        }
        // The snapshot's thread has to end the walk. If that thread has not started yet, the entry stays until it has.
        if taking.begun.is_none() {
            self.snapshots.remove(&id);
        }
    }

    /// Starts the threads of snapshots whose replicas are known.
    pub(super) fn start_snapshots(&mut self, server: &Arc<Server>) {
        let ids: Vec<SnapshotId> =
            self.snapshots.iter().filter(|(_, taking)| taking.begun.is_some()).map(|(id, _)| *id).collect();
        for id in ids {
            let reports_start = |input: &Input| match input {
                Input::Primary(primary::Input::SnapshotTaken { id: taken, .. }) => *taken == id,
                _ => false,
            };
            if self.part.inputs.iter().any(reports_start) {
                continue; // The machine has yet to name its replicas.
            }
            let Some(taking) = self.snapshots.get_mut(&id) else { continue };
            let Some(snapshot) = taking.begun.take() else { continue };
            let cancelled = Arc::clone(&taking.cancelled);
            let taker = Arc::clone(server);
            let started = match &taking.file {
                Some(file) => {
                    let file = Arc::clone(file);
                    let work = move |snapshot| write_file(&taker, id, snapshot, &file, &cancelled);
                    start(named("save-for-replicas"), snapshot, work)
                }
                None => {
                    let links = std::mem::take(&mut taking.live);
                    let mark = taking.mark;
                    let work = move |snapshot| send_live(&taker, id, snapshot, links, &mark, &cancelled);
                    start(named("send-rdb"), snapshot, work)
                }
            };
            if let Err((snapshot, error)) = started {
                // Even a cancelled walk must be ended by a thread, so each turn tries to start one again.
                taking.begun = Some(snapshot);
                self.give_up_snapshot(id, &error);
                return;
            }
            if taking.cancelled.load(Ordering::Acquire) {
                self.snapshots.remove(&id);
            }
        }
    }

    /// Reports that no thread can take this snapshot now. The machine drops its replicas, and they will ask again.
    fn give_up_snapshot(&mut self, id: SnapshotId, error: &io::Error) {
        let Some(taking) = self.snapshots.get(&id) else { return };
        // This is reported once. Later turns only try to end the walk.
        let was_cancelled = taking.cancelled.swap(true, Ordering::AcqRel);
        if !was_cancelled {
            report_refusal(error);
            if let Some(walk) = &taking.walk {
                walk.cancel();
            }
            self.part.inputs.push_back(Input::Primary(primary::Input::SnapshotFailed { id }));
        }
    }
}

/// The version of RDB files that is called `format`.
fn version(format: Format) -> Version {
    match format {
        Format::Redis70 => Version::Ten,
        Format::Redis72 => Version::Eleven,
        Format::Redis74 => Version::Twelve,
        Format::Valkey90 => Version::Eighty,
    }
}

fn named(name: &str) -> Builder {
    Builder::new().name(name.to_owned())
}

fn report_refusal(error: &io::Error) {
    log::warning(&format!("Can't start a thread for a replica's snapshot: {error}"));
}

/// Starts a thread that works on `subject`, or returns that if the operating system refuses.
fn start<T: Send + 'static>(
    thread: Builder,
    subject: T,
    work: impl FnOnce(T) + Send + 'static,
) -> Result<(), (T, io::Error)> {
    let subject = Arc::new(Mutex::new(Some(subject)));
    let taken = Arc::clone(&subject);
    let run = move || {
        process::step_back();
        let subject = taken.lock().take().expect("it was put there for this thread alone");
        work(subject);
    };
    match thread.spawn(run) {
        Ok(_) => Ok(()),
        Err(error) => {
            let subject = subject.lock().take().expect("no thread has taken it");
            Err((subject, error))
        }
    }
}

/// Creates a file without a name in the working directory. It disappears when it is closed, even if the process
/// crashes.
fn unnamed_file() -> io::Result<File> {
    let path = std::path::PathBuf::from(format!("temp-repl-{}-{}.rdb", std::process::id(), rand::random::<u32>()));
    let file = File::options().read(true).write(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

/// Sends a snapshot while it is taken. The machine drops replicas that are too slow for `repl-timeout`.
fn send_live(
    server: &Arc<Server>,
    id: SnapshotId,
    mut snapshot: Begun,
    mut links: Vec<Arc<Link>>,
    mark: &[u8; 40],
    cancelled: &AtomicBool,
) {
    // Writers never wait for a replica. If more than the replicas' hard output limit waits to be sent, the snapshot
    // fails.
    let limit = server.published().output_limits.replica.hard;
    snapshot.bound(if limit == 0 { usize::MAX } else { limit }, Duration::ZERO);
    let told = Cell::new(Instant::now());
    let stop = || cancelled.load(Ordering::Acquire);
    // While the thread waits for one replica, the others count as making progress: only that one may be stuck.
    let report_progress = |links: &[Arc<Link>], waits_for: Option<ClientId>| {
        if told.get().elapsed() >= PROGRESS_INTERVAL {
            told.set(Instant::now());
            for link in links.iter().filter(|link| Some(link.client) != waits_for) {
                report(server, primary::Input::SnapshotMoved { replica: PeerId(link.client.0) });
            }
        }
    };
    let result = snapshot.run(server, &mut |bytes| {
        let mut gone = Vec::new();
        for link in &links {
            let while_waiting = || {
                report_progress(&links, Some(link.client));
                stop()
            };
            if link.write_all(bytes, &while_waiting).is_err() {
                gone.push(link.client);
            }
        }
        links.retain(|link| !gone.contains(&link.client));
        if links.is_empty() {
            return Err(io::Error::other("no replica is left to receive it"));
        }
        report_progress(&links, None);
        Ok(())
    });
    if let Err(error) = result {
        if !stop() {
            log::warning(&format!("The snapshot for replicas ended early: {error}"));
            report(server, primary::Input::SnapshotFailed { id });
        }
        return;
    }
    for link in &links {
        if link.write_all(mark, &stop).is_ok() {
            report(server, primary::Input::SnapshotSent { id, replica: PeerId(link.client.0) });
        }
    }
}

fn write_file(server: &Arc<Server>, id: SnapshotId, snapshot: Begun, file: &File, cancelled: &AtomicBool) {
    let mut output = BufWriter::with_capacity(PIECE, file);
    let written = snapshot.run(server, &mut |bytes| {
        if cancelled.load(Ordering::Acquire) {
            return Err(io::Error::other("no replica is left to receive it"));
        }
        output.write_all(bytes)
    });
    let length = written.and_then(|()| output.flush()).and_then(|()| Ok(file.metadata()?.len()));
    drop(output);
    match length {
        Ok(bytes) => report(server, primary::Input::SnapshotWritten { id, bytes }),
        Err(error) => {
            if !cancelled.load(Ordering::Acquire) {
                log::warning(&format!("Writing a snapshot for replicas failed: {error}"));
                report(server, primary::Input::SnapshotFailed { id });
            }
        }
    }
}

fn send_file(server: &Arc<Server>, id: SnapshotId, link: &Link, file: &File, bytes: u64, cancelled: &AtomicBool) {
    let replica = PeerId(link.client.0);
    let mut piece = vec![0; PIECE];
    let mut told = Instant::now();
    let mut at = Offset(0);
    while at.0 < bytes {
        let wanted = usize::try_from(bytes - at.0).unwrap_or(PIECE).min(PIECE);
        // Several replicas read the same file, each at its own position.
        let read = std::os::unix::fs::FileExt::read_at(file, &mut piece[..wanted], at.0);
        match read {
            Ok(count) if count > 0 => {
                if link.write_all(&piece[..count], &|| cancelled.load(Ordering::Acquire)).is_err() {
                    return;
                }
                at = at.advance(count);
            }
            outcome => {
                log::warning(&format!("Can't read a replica's snapshot from disk at byte {at}: {outcome:?}"));
                server.condemn(link.client);
                return;
            }
        }
        if told.elapsed() >= PROGRESS_INTERVAL {
            told = Instant::now();
            report(server, primary::Input::SnapshotMoved { replica });
        }
    }
    report(server, primary::Input::SnapshotSent { id, replica });
}

fn report(server: &Arc<Server>, input: primary::Input) {
    super::submit(server, Input::Primary(input));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_thread_can_be_started_for_is_given_back() {
        let (told, news) = crossbeam_channel::bounded(1);
        assert!(start(named("good"), 7, move |subject| told.send(subject).expect("the test receives it")).is_ok());
        assert_eq!(news.recv(), Ok(7));
        // No machine has room for such a stack.
        let refused = start(named("refused").stack_size(1 << 46), 7, |_| unreachable!("there is no such thread"));
        assert_eq!(refused.map_err(|(subject, _)| subject), Err(7));
    }
}
