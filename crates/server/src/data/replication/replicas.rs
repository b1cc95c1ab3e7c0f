//! The links to our replicas, as the network threads use them. A link sends the replication log, and records how far
//! its replica has come.
//!
//! After PSYNC, all output to a replica goes through its [`Link`]. First come single lines (the answer to PSYNC, signs
//! of life), then a snapshot if the replica needs one, then the log. Any network thread may send the log, because each
//! sends the effects of its commands before it answers them. The link's lock makes the threads take turns. When
//! [`Replicas::flush`] returns, everything that the thread has appended is on its way, unless the socket is full.

use std::io::{ErrorKind, Write as _};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorate_node::sync_set::AckTimer;
use quorate_replication::Introduction;
use quorate_stdx::{Mono, Offset, ReplId};
use rustix::event::{PollFd, PollFlags, Timespec};

use crate::data::clients::client::{Client, ClientId, Socket};
use crate::data::stats::Traffic;
use crate::os::clock::Uptime;
use quorate_replog::{Position, ReplicationLog};

/// Bytes to write to one replica before the next one has its turn.
const TURN_BYTES: usize = 1 << 20;
/// Most pieces of the log in one write.
const MOST_SLICES: usize = 64;

pub struct Link {
    /// The client that is this replica.
    pub client: ClientId,
    /// Index of the client's network thread.
    pub worker: usize,
    /// Its id in the sync set, if it has one.
    pub member: Option<ReplId>,
    /// It wants only a snapshot, and no stream.
    pub is_download: bool,
    /// With `appendfsync always`, it acknowledges only what its disk has.
    acks_only_from_disk: bool,
    /// It is a server, but no cluster node of ours.
    pub may_be_valkey: bool,
    /// It is a server, a backup or a link of ours.
    is_ours: bool,
    /// It records the stream for a journal, and is no replica.
    is_recorder: bool,
    /// A copy of the client's socket.
    socket: Socket,
    /// Position in the log up to which it was written to the socket; set once it is known where the stream starts.
    position: OnceLock<Arc<Position>>,
    /// Lines to send before everything else. The lock is held while a thread writes lines or the log.
    lines: Mutex<Vec<u8>>,
    /// Whether `lines` is not empty.
    has_lines: AtomicBool,
    /// It gets the stream; before that it gets a snapshot.
    online: AtomicBool,
    broken: AtomicBool,
    /// Its last acknowledgement has said that its disk is full.
    has_full_disk: AtomicBool,
    /// Offset up to which the replica has applied the stream, by its own report.
    acked_offset: AtomicU64,
    /// Offset up to which the replica has the stream on disk, by its own report.
    fsynced_offset: AtomicU64,
    /// When `acked_offset` last grew, in microseconds of the server's clock; 0 before the first report.
    progressed_at: AtomicU64,
    /// Since when its backlog exceeds the soft limit, in microseconds of the server's clock; 0 if it doesn't.
    over_soft_limit_since: AtomicU64,
    ack_timer: Mutex<AckTimer>,
    /// The clock of `ack_timer`.
    age: Uptime,
    /// Counts the bytes written to all replicas.
    traffic: Arc<Traffic>,
}

/// The replica's socket is closed, or its link was given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gone;

impl Link {
    /// Makes a link that is not online yet. `pending` is the unsent part of the client's earlier replies.
    pub fn new(
        client: &Client,
        introduction: &Introduction,
        socket: Socket,
        pending: Vec<u8>,
        traffic: &Arc<Traffic>,
    ) -> Arc<Link> {
        Arc::new(Link {
            client: client.id,
            worker: client.worker,
            member: introduction.member,
            is_download: introduction.rdb_only,
            acks_only_from_disk: introduction.sync_disk,
            may_be_valkey: !introduction.names_node && introduction.port != 0,
            is_ours: introduction.member.is_some() || introduction.has_clock || introduction.is_recorder,
            is_recorder: introduction.is_recorder,
            socket,
            position: OnceLock::new(),
            has_lines: AtomicBool::new(!pending.is_empty()),
            lines: Mutex::new(pending),
            online: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            has_full_disk: AtomicBool::new(false),
            acked_offset: AtomicU64::new(0),
            fsynced_offset: AtomicU64::new(0),
            progressed_at: AtomicU64::new(0),
            over_soft_limit_since: AtomicU64::new(0),
            ack_timer: Mutex::default(),
            age: Uptime::start(),
            traffic: Arc::clone(traffic),
        })
    }

    /// The end of the writes that count as its own in the sync set. A replica of the first release acknowledges writes before its
    /// disk has them. So if our own replies wait for the disk (`needs_disk`), its disk counts instead.
    pub fn confirmed_offset(&self, needs_disk: bool) -> Offset {
        if needs_disk && !self.acks_only_from_disk { self.fsynced_offset() } else { self.acked_offset() }
    }

    pub fn has_full_disk(&self) -> bool {
        self.has_full_disk.load(Ordering::Relaxed)
    }

    pub fn set_full_disk(&self, is_full: bool) {
        self.has_full_disk.store(is_full, Ordering::Relaxed);
    }

    /// Whether the replica gets the stream.
    pub fn is_online(&self) -> bool {
        self.online.load(Ordering::Acquire)
    }

    /// Whether it gets the stream, and its acknowledgements mean that a server has the data.
    pub fn counts_as_replica(&self) -> bool {
        self.is_online() && !self.is_recorder
    }

    pub fn tcp_path(&self) -> crate::os::pressure::TcpPath {
        crate::os::pressure::tcp_path(std::os::fd::AsFd::as_fd(&self.socket))
    }

    /// Whether the socket is closed or the link was given up.
    pub fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Relaxed)
    }

    /// Keeps the log from `from` on for this replica. Returns false if that part is gone.
    pub fn try_hold_log(&self, replog: &ReplicationLog, from: Offset) -> bool {
        if let Some(position) = self.position.get() {
            return position.get() == from;
        }
        let Some(position) = replog.read_from(from) else { return false };
        self.position.set(position).is_ok()
    }

    /// Starts the stream at the position that [`Link::try_hold_log`] has set.
    pub fn go_online(&self, replog: &ReplicationLog) {
        self.online.store(true, Ordering::Release);
        // A write is before this end, or its thread sees that the link is online and sends it.
        self.flush_to(replog, replog.end_under_lock());
    }

    /// Sends a line before all output that was not written yet. The line includes its ending.
    pub fn write_line(&self, line: &[u8]) {
        let mut lines = self.lines.lock();
        lines.extend_from_slice(line);
        self.has_lines.store(true, Ordering::Release);
        self.write_lines(&mut lines);
    }

    fn write_lines(&self, lines: &mut Vec<u8>) {
        while !lines.is_empty() && !self.is_broken() {
            match (&self.socket).write(lines) {
                Ok(0) => {
                    self.mark_broken();
                    return;
                }
                Ok(count) => {
                    lines.drain(..count);
                    self.count_sent(count);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => {
                    self.mark_broken();
                    return;
                }
            }
        }
        self.has_lines.store(!lines.is_empty(), Ordering::Release);
    }

    /// Writes a piece of a snapshot, and waits until the socket has taken it. `stop` is called regularly; if it returns
    /// true, the wait ends with an error.
    pub fn write_all(&self, mut bytes: &[u8], stop: &dyn Fn() -> bool) -> Result<(), Gone> {
        while self.has_lines.load(Ordering::Acquire) && !self.is_broken() {
            self.write_lines(&mut self.lines.lock());
            if self.has_lines.load(Ordering::Acquire) {
                self.wait_writable(stop)?;
            }
        }
        while !bytes.is_empty() {
            if self.is_broken() {
                return Err(Gone);
            }
            match (&self.socket).write(bytes) {
                Ok(0) => {
                    self.mark_broken();
                    return Err(Gone);
                }
                Ok(count) => {
                    bytes = &bytes[count..];
                    self.count_sent(count);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait_writable(stop)?,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => {
                    self.mark_broken();
                    return Err(Gone);
                }
            }
        }
        Ok(())
    }

    fn wait_writable(&self, stop: &dyn Fn() -> bool) -> Result<(), Gone> {
        if stop() || self.is_broken() {
            return Err(Gone);
        }
        let timeout = Timespec { tv_sec: 0, tv_nsec: Duration::from_millis(100).as_nanos() as i64 };
        // Ignore the result of poll: the next write shows the socket's state.
        let _ = rustix::event::poll(&mut [PollFd::new(&self.socket, PollFlags::OUT)], Some(&timeout));
        Ok(())
    }

    /// Records the offsets that the replica reports `now`.
    pub fn acknowledge(&self, applied: Offset, fsynced: Option<Offset>, now: Mono) {
        // Two threads may each record an offset, and then read the other's. With SeqCst on all these accesses, at least one
        // thread sees both offsets and commits the write.
        let before = self.acked_offset.fetch_max(applied.0, Ordering::SeqCst);
        self.ack_timer.lock().on_acked(applied, || self.age.now());
        let has_grown = before < applied.0;
        if has_grown || self.progressed_at().is_none() {
            // 0 stands for never.
            self.progressed_at.store(now.0.max(1), Ordering::Release);
        }
        if let Some(fsynced) = fsynced {
            self.fsynced_offset.fetch_max(fsynced.0, Ordering::SeqCst);
        }
    }

    /// Offset up to which the replica has applied the stream.
    pub fn acked_offset(&self) -> Offset {
        Offset(self.acked_offset.load(Ordering::SeqCst))
    }

    /// The time that a member has needed for a write since the last call.
    pub fn take_ack_time(&self) -> Option<Duration> {
        self.ack_timer.lock().take()
    }

    /// Ends a measurement that would blame the replica for our own delay.
    pub fn discard_ack_time(&self) {
        *self.ack_timer.lock() = AckTimer::Ready;
    }

    /// Whether bytes of the replica wait in the socket.
    pub fn has_unread(&self) -> bool {
        rustix::io::ioctl_fionread(&self.socket).is_ok_and(|count| count > 0)
    }

    /// When the replica last acknowledged something new; `None` if it never has.
    pub fn progressed_at(&self) -> Option<Mono> {
        match self.progressed_at.load(Ordering::Acquire) {
            0 => None,
            micros => Some(Mono(micros)),
        }
    }

    /// Offset up to which the replica has the stream on disk.
    pub fn fsynced_offset(&self) -> Offset {
        Offset(self.fsynced_offset.load(Ordering::SeqCst))
    }

    /// Bytes of the log that its socket has not taken yet.
    pub fn backlog_bytes(&self, replog: &ReplicationLog) -> u64 {
        let Some(position) = self.position.get() else { return 0 };
        replog.end().0.saturating_sub(position.get().0)
    }

    /// Writes the log to the socket until that is full.
    pub fn flush(&self, replog: &ReplicationLog) {
        self.flush_to(replog, replog.end());
    }

    /// Returns whether the socket may take more than its share of this turn.
    #[inline]
    fn flush_to(&self, replog: &ReplicationLog, end: Offset) -> bool {
        let is_behind = self.is_online() && self.position.get().is_some_and(|position| position.get() < end);
        if (is_behind || self.has_lines.load(Ordering::Relaxed)) && !self.is_broken() {
            return self.write_stream(replog, end);
        }
        false
    }

    /// Writes the log up to `end`. A thread that appends more sends that itself.
    fn write_stream(&self, replog: &ReplicationLog, end: Offset) -> bool {
        let mut lines = self.lines.lock();
        self.write_lines(&mut lines);
        let Some(position) = self.position.get() else { return false };
        if !lines.is_empty() || !self.is_online() {
            return false;
        }
        if self.member.is_some() && position.get() < end {
            self.ack_timer.lock().on_sent(end, || self.age.now());
        }
        let mut written = 0;
        while written < TURN_BYTES && position.get() < end && !self.is_broken() {
            let stretch = replog.collected_stretch(position, TURN_BYTES);
            if stretch.is_empty() {
                return false;
            }
            let mut slices = stretch.io_slices();
            slices.truncate(MOST_SLICES);
            match self.socket.write_pieces(&slices) {
                Ok(0) => {
                    self.mark_broken();
                    return false;
                }
                Ok(count) => {
                    written += count;
                    self.count_sent(count);
                    position.set(position.get().advance(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => {
                    self.mark_broken();
                    return false;
                }
            }
        }
        written >= TURN_BYTES
    }

    fn count_sent(&self, written: usize) {
        self.traffic.sent.fetch_add(written as u64, Ordering::Relaxed);
    }

    /// Stops all writes. The thread that owns the client will notice that the socket is closed.
    fn mark_broken(&self) {
        self.broken.store(true, Ordering::Relaxed);
    }

    /// Whether the backlog exceeds the hard limit, or has exceeded the soft limit for too long. Records since when it does.
    pub fn check_limit_exceeded(
        &self,
        replog: &ReplicationLog,
        limit: &crate::data::published::OutputLimit,
        now: Mono,
    ) -> bool {
        let backlog_bytes = usize::try_from(self.backlog_bytes(replog)).unwrap_or(usize::MAX);
        if limit.hard > 0 && backlog_bytes > limit.hard {
            return true;
        }
        if limit.soft == 0 || backlog_bytes <= limit.soft {
            self.over_soft_limit_since.store(0, Ordering::Relaxed);
            return false;
        }
        match self.over_soft_limit_since.load(Ordering::Relaxed) {
            0 => {
                self.over_soft_limit_since.store(now.0.max(1), Ordering::Relaxed);
                false
            }
            since => now.since(Mono(since)).as_secs() >= limit.seconds,
        }
    }
}

#[derive(Default)]
pub struct Replicas {
    links: ArcSwap<Vec<Arc<Link>>>,
    /// Number of replicas with a low lag, for `min-replicas-to-write`.
    good_count: AtomicUsize,
    /// A link has more to send, and no event will tell, because its socket is not full.
    has_unsent: AtomicBool,
    /// Number of replicas that were closed because of `client-output-buffer-limit`.
    pub overflows: AtomicU64,
    /// A replica that may be Redis or Valkey has followed the log. It still counts after it has left, because it may continue from
    /// the backlog.
    pub has_had_outsider: Arc<AtomicBool>,
    /// Also counts what we read as a replica.
    pub traffic: Arc<Traffic>,
}

impl Replicas {
    /// Whether a replica in a cluster runs Valkey. Ours name their node, and tools name no port.
    pub fn has_valkey(&self) -> bool {
        self.all().iter().any(|link| link.may_be_valkey)
    }

    /// Whether each replica has `sync-replication`, and so acknowledges all writes by itself.
    pub fn acknowledge_unasked(&self) -> bool {
        self.links.load().iter().all(|link| link.member.is_some() || link.is_recorder)
    }

    /// The network's round trip to the farthest replica that has `sync-replication`.
    pub fn longest_round_trip(&self) -> Duration {
        let links = self.links.load();
        let members = links.iter().filter(|link| link.member.is_some());
        let micros = members.map(|link| link.tcp_path().round_trip_micros).max();
        Duration::from_micros(micros.unwrap_or(0).into())
    }

    /// Number of links without those of recorders.
    pub fn count(&self) -> usize {
        self.links.load().iter().filter(|link| !link.is_recorder).count()
    }

    pub fn all(&self) -> Arc<Vec<Arc<Link>>> {
        self.links.load_full()
    }

    pub fn get(&self, client: ClientId) -> Option<Arc<Link>> {
        self.links.load().iter().find(|link| link.client == client).cloned()
    }

    pub fn add(&self, link: &Arc<Link>) {
        if !link.is_ours && !link.is_download {
            self.has_had_outsider.store(true, Ordering::Relaxed);
        }
        self.links.rcu(|links| {
            let mut links = Vec::clone(links);
            links.push(Arc::clone(link));
            links
        });
    }

    /// Gives up a link: nothing more is written to it, and the log is no longer kept for it.
    pub fn remove(&self, replog: &ReplicationLog, client: ClientId) {
        let Some(link) = self.get(client) else { return };
        link.mark_broken();
        self.links.rcu(|links| links.iter().filter(|link| link.client != client).cloned().collect::<Vec<_>>());
        if let Some(position) = link.position.get() {
            replog.forget(position);
        }
    }

    /// Writes the log to the sockets of all replicas that are online. Returns its end.
    #[inline]
    pub fn flush(&self, replog: &ReplicationLog) -> Offset {
        let end = replog.end();
        for link in self.links.load().iter() {
            let has_more = link.flush_to(replog, end);
            if has_more {
                self.has_unsent.store(true, Ordering::Relaxed);
            }
        }
        end
    }

    /// Whether the calling thread must flush again before it sleeps.
    #[inline]
    pub fn take_unsent(&self) -> bool {
        self.has_unsent.load(Ordering::Relaxed) && self.has_unsent.swap(false, Ordering::Relaxed)
    }

    /// Continues to write after a replica's socket was full.
    pub fn on_writable(&self, client: ClientId, replog: &ReplicationLog) {
        if let Some(link) = self.get(client) {
            link.flush(replog);
        }
    }

    /// Number of replicas with a low lag (`min-replicas-max-lag`).
    pub fn good_count(&self) -> usize {
        self.good_count.load(Ordering::Relaxed)
    }

    pub fn set_good_count(&self, count: usize) {
        self.good_count.store(count, Ordering::Relaxed);
    }

    /// Whether there are replicas, and none of them has room on its disk.
    pub fn are_all_full(&self) -> bool {
        let links = self.links.load();
        let mut replicas = links.iter().filter(|link| link.counts_as_replica()).peekable();
        replicas.peek().is_some() && replicas.all(|link| link.has_full_disk())
    }

    /// Number of replicas that have applied the stream up to `goal`.
    pub fn count_acked(&self, goal: Offset) -> usize {
        self.links.load().iter().filter(|link| link.counts_as_replica() && link.acked_offset() >= goal).count()
    }

    /// Number of replicas that have the stream up to `goal` on disk.
    pub fn count_fsynced(&self, goal: Offset) -> usize {
        self.links.load().iter().filter(|link| link.counts_as_replica() && link.fsynced_offset() >= goal).count()
    }
}
