//! Chooses the decisions of the machines that an operator will ask about, and records them. `watch.rs` records the conditions that
//! no machine announces.

pub mod state;
mod watch;

use std::sync::Arc;

use quorate_config::{Change, Config};
use quorate_replication::replica::Phase;
use quorate_replication::{FailoverEvent, FullReason, LinkEvent, PeerEvent, Role};
use quorate_stdx::Mono;
use quorate_topology::{Address, RecordKind as Kind};

use crate::control::server::Server;
use crate::data::events::address_of;
use crate::data::state::Data;
use crate::os::log;
use crate::persist;

/// Records the start. The server has its ports by now, so it is the only one with its file.
pub fn start(server: &Arc<Server>) {
    let file = if keeps_file(server) { persist::events::start(&server.data) } else { Ok(()) };
    if let Err(error) = file.and_then(|()| watch::start(server)) {
        log::warning(&format!("Can't start the threads that record events: {error}"));
    }
    let mut kinds = server.events.after(0).into_iter().map(|record| record.kind);
    let version = crate::VERSION;
    match kinds.rfind(|kind| matches!(kind, Kind::Start | Kind::Crash | Kind::Stop)) {
        None | Some(Kind::Stop) => server.record(Kind::Start, &format!("started, version {version}")),
        Some(_) => {
            server.record(Kind::Crash, &format!("started after a crash, a kill or a power failure, version {version}"));
        }
    }
}

/// A server that is only tried out leaves no file in the current directory.
fn keeps_file(server: &Server) -> bool {
    let config = server.config.load();
    let is_set_up_to_save = server.config_file.is_some() && !config.snapshots.save.is_empty();
    server.is_clustered || server.sync_set.is_some() || config.append_only.enabled || is_set_up_to_save
}

pub fn on_stop(data: &Data) {
    data.record(Kind::Stop, "stopped on request");
    persist::events::flush(&data.events);
}

pub fn on_change(data: &Data, old: &Config, change: &Change) {
    for spec in &change.changed {
        let [before, after] = [old, &*change.config].map(|config| spec.get(config));
        if before == after {
            continue;
        }
        // Any URL may hold a token.
        let [before, after] = [&before, &after].map(|value| String::from_utf8_lossy(value));
        let is_secret = spec.is_sensitive() || before.contains("://") || after.contains("://");
        let values = if is_secret { String::new() } else { format!(" from '{before}' to '{after}'") };
        data.record(Kind::Setting, &format!("changed {}{values}", spec.name));
    }
}

/// With a profile, the log names hosts. Otherwise its lines stay those of Redis, for which scripts wait.
pub fn log_line(data: &Data, event: &impl ToString) -> String {
    if data.config.load().has_profile() { data.named(&event.to_string()) } else { event.to_string() }
}

fn begin_pause(server: &Server, since: Option<Mono>) {
    *server.recorder.paused_since.lock() = since;
    if let Some(watcher) = server.recorder.watcher.get() {
        watcher.unpark();
    }
}

/// Also writes the line of the log.
pub fn on_cluster(server: &Server, event: &quorate_cluster::Event) {
    use quorate_cluster::{Event, Level};
    record_cluster(server, event);
    let is_about_ids =
        matches!(event, Event::NewIdentity(_) | Event::Member(_) | Event::Impostor { .. } | Event::StraysKept { .. });
    let line = if is_about_ids { event.to_string() } else { log_line(server, event) };
    match event.level() {
        Level::Verbose => log::verbose(&line),
        Level::Notice => log::notice(&line),
        Level::Warning => log::warning(&line),
    }
}

fn record_cluster(server: &Server, event: &quorate_cluster::Event) {
    use quorate_cluster::Event;
    let about = |kind, id, text: String| {
        let other = server.published().cluster.as_ref().and_then(|routing| address_of(routing.map.node(id)?));
        server.record_about(kind, other, &text);
    };
    let trouble = |text| server.record(Kind::Trouble, text);
    match *event {
        Event::TookOver { from, cause, since } => {
            about(Kind::Failover, from, format!("took over from {from}, {cause}"));
            begin_pause(server, since);
        }
        Event::Failed(node) | Event::FailedSays { node, .. } => {
            about(Kind::Failed, node, format!("marked {node} as failed"))
        }
        Event::ClearedReplica(node) | Event::ClearedReturned(node) => {
            about(Kind::Returned, node, format!("reached {node} again"))
        }
        Event::DataPlaneHangs => trouble("reported itself as failed, because no command made progress"),
        Event::DataPlaneGetsOn => server.record(Kind::Relief, "ran commands again"),
        Event::DiskStopsWrites => trouble("asked to be replaced, because its disk stopped writes"),
        Event::DataPortBlocked => trouble("asked to be replaced, because no replica reached its data port"),
        Event::CameBackEmpty => trouble("came back without its data"),
        Event::CameBackBehind => {
            trouble("came back from a crash with older data than a replica. For a restore, stop it with SHUTDOWN")
        }
        Event::ElectionExpired => trouble("tried to take over, but got too few votes"),
        Event::WritesWait => server.record(Kind::Refusal, "held writes back, because it might be cut off"),
        _ => {}
    }
}

/// Call it before the configuration has the new role.
pub fn on_role(server: &Server, role: &Role) {
    let config = server.config.load();
    let before = config.replication.primary.as_ref().map(|it| Address { host: it.host.to_string(), port: it.port });
    let lost_at = server.recorder.link_lost_at.lock().take();
    match (role, before) {
        (Role::Replica { of }, _) => {
            *server.recorder.paused_since.lock() = None;
            server.record_about(Kind::Follows, Some(of.clone()), &format!("became a replica of {of}"));
        }
        // A cluster knows more about the cause. A primary that gives its handover up has never been replaced.
        (Role::Primary, Some(old)) if !server.is_clustered && !server.published().handover => {
            let link = if lost_at.is_some() { ", after its link had broken" } else { "" };
            let text = format!("took over from {old}, by order of a Sentinel or an operator{link}");
            server.record_about(Kind::Failover, Some(old), &text);
            begin_pause(server, lost_at);
        }
        (Role::Primary, _) => {}
    }
}

pub fn on_replication(server: &Server, event: &quorate_replication::Event) {
    use quorate_replication::Event::{Failover, Link, Peer};
    let link_lost_at = &server.recorder.link_lost_at;
    match event {
        Peer(PeerEvent::NeedsAll { addr, reason }) => {
            let why = if *reason == FullReason::Requested { String::new() } else { format!(": {reason}") };
            server.record(Kind::FullSync, &format!("began a full sync to {addr}{why}"));
        }
        Link(LinkEvent::Lost { phase: Phase::Streaming, .. } | LinkEvent::Silent { phase: Phase::Streaming }) => {
            *link_lost_at.lock() = Some(server.mono());
            server.record(Kind::Link, "lost the link to the primary");
        }
        Link(LinkEvent::Continued { .. }) => {
            let was_lost = link_lost_at.lock().take().is_some();
            if was_lost {
                server.record(Kind::Relief, "got the link to the primary back");
            }
        }
        Link(LinkEvent::Loaded) => {
            *link_lost_at.lock() = None;
            server.record(Kind::FullSync, "completed a full sync");
        }
        // The reasons may quote data.
        Link(LinkEvent::LoadFailed { .. }) => server.record(Kind::FullSync, "failed in a full sync; see the log"),
        Link(LinkEvent::Unapplied { .. }) => server.record(Kind::Trouble, "could not apply a write; see the log"),
        Failover(FailoverEvent::Aborted { why, .. }) => {
            server.record(Kind::Planned, &format!("gave a handover up: {why}"))
        }
        _ => {}
    }
}
