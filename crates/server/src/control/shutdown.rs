//! The end of a server: a replica takes over from a primary, the others catch up, the dataset is saved, and then all
//! threads stop.
//!
//! SHUTDOWN or a signal requests it. The main thread performs it in steps, so that it can be aborted. While replicas
//! catch up, writes are paused and reads are answered.

pub mod handover;
pub mod state;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_config::{Config, Saving, ShutdownOptions};
use quorate_replication::PeerView;

use crate::control::server::Server;
use crate::data::clients::client::Client;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::{Loading, Pause};
use crate::data::push::maintenance::Event;
use crate::os::clock::unix_now;
use crate::os::log;
use crate::os::process;
use crate::persist::aof::Phase;

pub use handover::{announce_stop, options_of_sigterm};
use state::{Handover, Shutdown};

/// The next step of the main thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    GoOn,
    End(ShutdownOptions),
}

/// Maximum wait for the first base of an append-only file. If it isn't complete by then, the shutdown fails.
const FIRST_BASE: Duration = Duration::from_secs(1);

/// The reply to clients whose shutdown has failed.
pub const FAILED: &[u8] = b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n";

/// Requests a shutdown. A client that requests it gets a reply only if the shutdown fails or is aborted.
pub fn begin(server: &Server, options: ShutdownOptions, client: Option<&Arc<Client>>) {
    let mut shutdown = server.shutdown.lock();
    if let Some(under_way) = &mut *shutdown {
        // A later request may add options.
        under_way.options.now |= options.now;
        under_way.options.force |= options.force;
        under_way.options.failover |= options.failover;
        under_way.clients.extend(client.cloned());
    } else {
        log::notice("User requested shutdown...");
        let timeout = server.config.load().shutdown.timeout;
        *shutdown = Some(Shutdown {
            options,
            since: Instant::now(),
            deadline: Instant::now() + timeout,
            handover: Handover::Due,
            pause_before: None,
            paused: false,
            clients: client.cloned().into_iter().collect(),
            saving: None,
        });
    }
    drop(shutdown);
    server.acceptor.wake();
}

/// Aborts a shutdown. Returns whether there was one. The calling thread must have exclusive access.
pub fn abort(server: &Server) -> bool {
    let Some(shutdown) = server.shutdown.lock().take() else { return false };
    log::warning("Shutdown manually aborted.");
    if shutdown.paused {
        server.publish(|published| published.pause = shutdown.pause_before);
        server.maintenance.announce(server, Event::Migrated);
    }
    tell_those_who_wait(server, shutdown);
    true
}

/// Continues a shutdown as far as possible now.
pub fn step(server: &Arc<Server>) -> Step {
    if server.shutdown.lock().is_none() {
        return Step::GoOn;
    }
    // This must not hold the lock: it may have to wait for a thread that wants the lock.
    let lagging = lagging_replicas(server);
    let mut slot = server.shutdown.lock();
    let Some(shutdown) = &mut *slot else { return Step::GoOn };
    // A shutdown by signal counts as periodic work. Tests suspend it with DEBUG PAUSE-CRON, to abort the shutdown in
    // time.
    if shutdown.clients.is_empty() && server.knobs.cron_paused.load(Ordering::Relaxed) {
        return Step::GoOn;
    }
    if let Some(saving) = &shutdown.saving {
        if !saving.is_finished() {
            return Step::GoOn;
        }
        let ended = slot.take();
        drop(slot);
        return ended.map_or(Step::GoOn, |shutdown| saved(server, shutdown));
    }
    if !saves(server, shutdown.options) {
        // A handover and a pause of writes would wait for an endless script.
        server.scripts.end_all();
    }
    if handover::must_wait(&mut shutdown.handover, server, shutdown.options) {
        // The replicas have their own time afterwards.
        shutdown.deadline = Instant::now() + server.config.load().shutdown.timeout;
        return Step::GoOn;
    }
    if !shutdown.options.now && !shutdown.time_left().is_zero() && !lagging.is_empty() {
        let must_pause = !shutdown.paused;
        drop(slot);
        if must_pause {
            pause_writes(server);
        }
        return Step::GoOn;
    }
    if server.aof.phase() == Phase::Begun && !shutdown.options.force && shutdown.since.elapsed() < FIRST_BASE {
        // The base may soon be complete.
        return Step::GoOn;
    }
    server.aof.inspect(server);
    if server.aof.awaits_repair() && !shutdown.options.force {
        return Step::GoOn;
    }
    report_replicas(server, &lagging);
    if !may_leave_append_only_file(server, shutdown.options.force) {
        let ended = slot.take();
        drop(slot);
        if let Some(shutdown) = ended {
            give_up(server, shutdown);
        }
        return Step::GoOn;
    }
    if !saves(server, shutdown.options) {
        return Step::End(shutdown.options);
    }
    log::notice("Saving the final RDB snapshot before exiting.");
    process::notify("STATUS=Saving the final RDB snapshot");
    let saver = Arc::clone(server);
    // It runs on a thread of its own, so that the main thread still handles signals.
    shutdown.saving = std::thread::Builder::new().name("last-save".to_owned()).spawn(move || save(&saver)).ok();
    Step::GoOn
}

/// Ends the process in the middle of a script that has exclusive access. No other thread has seen its writes, and they
/// are not in the log. Returns if the exit would lose the whole dataset, because the first base is not written yet.
pub(super) fn exit_in_script(server: &Server) {
    if !may_leave_append_only_file(server, server.stopping.load(Ordering::Acquire)) {
        return log::warning("The shutdown has stopped a script. Its writes up to this point remain");
    }
    log::warning("Exiting in the middle of a script. Its writes are discarded");
    server.replicas.flush(&server.replog);
    server.acceptor.close_listeners();
    crate::control::events::on_stop(server);
    process::remove_pid_file();
    log::warning("Redis is now ready to exit, bye bye...");
    std::process::exit(0);
}

fn report_replicas(server: &Server, lagging: &[String]) {
    let replicas = server.replicas.count();
    for line in lagging {
        log::warning(line);
    }
    if replicas > 0 {
        log::notice(&format!("{} of {replicas} replicas are in sync when shutting down.", replicas - lagging.len()));
    }
}

/// Whether the append-only file allows the exit. Writes the missing data, and cancels a rewrite in progress.
fn may_leave_append_only_file(server: &Server, force: bool) -> bool {
    let aof = &server.aof;
    if aof.phase() == Phase::Begun {
        if !force {
            log::warning("Writing initial AOF, can't exit.");
            process::notify("STATUS=Writing initial AOF, can't exit.");
            return false;
        }
        log::warning("Writing initial AOF. Exit anyway.");
    }
    if aof.cancel_rewrite() {
        log::warning("There is a child rewriting the AOF. Killing it!");
    }
    // An error is in the log, and the process ends anyway.
    aof.flush(server);
    true
}

/// Whether the dataset must be saved.
fn saves(server: &Server, options: ShutdownOptions) -> bool {
    // A partly loaded dataset must not replace its own file.
    wants_snapshot(&server.config.load(), options) && server.published().loading == Loading::No
}

fn wants_snapshot(config: &Config, options: ShutdownOptions) -> bool {
    match options.save {
        Saving::Always => true,
        Saving::Never => false,
        Saving::IfConfigured => !config.snapshots.save.is_empty(),
    }
}

/// Saves the dataset, and returns whether this succeeded. Then all clients are paused, because later writes would be
/// lost.
fn save(server: &Arc<Server>) -> bool {
    server.space.join().exclusively(|exclusive| {
        let is_saved = server.persistence.save_now(server, exclusive).is_ok();
        if is_saved && let Some(shutdown) = &mut *server.shutdown.lock() {
            if !shutdown.paused {
                shutdown.paused = true;
                shutdown.pause_before = server.published().pause;
            }
            server.publish(|published| published.pause = Some(Pause { until: Pause::ENDLESS, all: true }));
        }
        is_saved
    })
}

/// Handles the result of the save.
fn saved(server: &Arc<Server>, mut shutdown: Shutdown) -> Step {
    let saving = shutdown.saving.take();
    if saving.is_some_and(|saving| saving.join().unwrap_or(false)) {
        let config = server.config.load();
        server.lock_quarantine.leave_proof(&config, &crate::persist::path(&config));
        return Step::End(shutdown.options);
    }
    log::warning("Error trying to save the DB, can't exit.");
    if shutdown.options.force {
        log::warning("Ignoring errors: the shutdown is forced.");
        return Step::End(shutdown.options);
    }
    process::notify("STATUS=Error trying to save the DB, can't exit");
    give_up(server, shutdown);
    Step::GoOn
}

/// Ends the pause, and tells the waiting clients that the server continues.
fn give_up(server: &Server, shutdown: Shutdown) {
    log::warning("Errors trying to shut down the server. Check the logs for more information.");
    if shutdown.paused {
        let pause = shutdown.pause_before;
        server.space.join().exclusively(|_| server.publish(|published| published.pause = pause));
        server.maintenance.announce(server, Event::Migrated);
    }
    tell_those_who_wait(server, shutdown);
}

fn tell_those_who_wait(server: &Server, shutdown: Shutdown) {
    server.send_to_all(|| ThreadMessage::Resume);
    for client in shutdown.clients {
        server.send_to_worker(client.worker, ThreadMessage::Answer { client: client.id, reply: FAILED.to_vec() });
    }
}

/// Pauses writes until the shutdown ends, unless it has been aborted in the meantime. It does not wait for a busy script,
/// because this thread must accept the client that stops the script. The next step tries again.
fn pause_writes(server: &Server) {
    let mut member = server.space.join();
    let gives_up = || server.scripts.is_busy();
    let entered = member.exclusively_and_stay_unless(gives_up, |_| {
        // No other thread is active, so none holds this lock.
        let mut slot = server.shutdown.lock();
        let Some(shutdown) = &mut *slot else { return };
        log::notice("Waiting for replicas before shutting down.");
        process::notify("STATUS=Waiting for replicas before shutting down");
        let before = server.published().pause;
        let all = before.is_some_and(|pause| pause.all && unix_now() < pause.until);
        shutdown.paused = true;
        shutdown.pause_before = before;
        server.publish(|published| published.pause = Some(Pause { until: Pause::ENDLESS, all }));
        server.maintenance.announce(server, Event::Migrating);
    });
    if entered.is_some() {
        member.leave();
    }
}

/// A line for the log file for each replica that has not acknowledged the whole replication log.
fn lagging_replicas(server: &Server) -> Vec<String> {
    let view = server.control.view(server);
    let lagging = view.replicas.iter().filter(|replica| replica.offset < view.offset);
    let line = |replica: &PeerView| {
        format!(
            "Lagging replica {} reported offset {} behind master, lag={}, state={}.",
            replica.addr,
            view.offset.0 - replica.offset.0,
            replica.lag.as_secs(),
            replica.state.word()
        )
    };
    lagging.map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::{Config, Mode, Source, load};

    fn server(lines: &str) -> Arc<Server> {
        let config: Config = load(Mode::Server, &[Source::Text(lines.as_bytes().to_vec())]).unwrap().config;
        Server::new(config, None, 1)
    }

    #[test]
    fn without_save_points_or_replicas_there_is_nothing_to_wait_for() {
        let server = server("save ''");
        assert_eq!(step(&server), Step::GoOn);
        begin(&server, ShutdownOptions::default(), None);
        assert_eq!(step(&server), Step::End(ShutdownOptions::default()));
    }

    #[test]
    fn what_is_half_loaded_is_not_saved() {
        let server = server("save 900 1");
        assert!(saves(&server, ShutdownOptions::default()));
        server.publish(|published| published.loading = Loading::Blocking);
        assert!(!saves(&server, ShutdownOptions { save: Saving::Always, ..ShutdownOptions::default() }));
    }

    #[test]
    fn a_shutdown_that_was_called_off_lets_the_server_live() {
        let server = server("save ''");
        server.knobs.cron_paused.store(true, Ordering::Relaxed);
        begin(&server, ShutdownOptions::default(), None);
        assert_eq!(step(&server), Step::GoOn);
        assert!(abort(&server));
        server.knobs.cron_paused.store(false, Ordering::Relaxed);
        assert_eq!(step(&server), Step::GoOn);
        assert!(!abort(&server));
    }
}
