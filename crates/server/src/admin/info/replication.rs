//! INFO replication, from the state of the replication machine.

use std::sync::atomic::Ordering;

use quorate_config::Config;
use quorate_journal::Registration;
use quorate_replication::lease::Standing;
use quorate_replication::{LinkView, PeerState, PeerView, PrimaryView, RoleView, View};
use quorate_stdx::{Mono, Offset, ReplId};
use quorate_syncset::View as SyncSetView;

use super::{Lines, Subject};
use crate::control::replication::settings;
use crate::control::server::Server;
use crate::control::sync_set::SyncSetThread;
use crate::data::published::Role;
use crate::data::stats::commit_waits::CommitWaits;

/// Writes the section with the current state.
pub(super) fn section(lines: &mut Lines, &Subject { server, ref config, now, .. }: &Subject<'_>) {
    let mut view = server.control.view(server);
    // After a restart, no primary may confirm the history of a member. Redis' Sentinels choose by this offset alone.
    if let RoleView::Replica(primary) = &mut view.role
        && server.sync_set.as_ref().is_some_and(SyncSetThread::is_member)
    {
        primary.offset = view.offset;
        primary.read = view.offset.max(primary.read);
    }
    replication(lines, &view, config);
    if let RoleView::Replica(PrimaryView { down_for: Some(time), .. }) = &view.role {
        lines.field("master_link_down_since_ms", time.as_millis());
    }
    if let Some(addr) = &view.former_primary {
        lines.field("former_primary", addr.to_string());
    }
    if view.was_outdone {
        lines.flag("replaced_at_start", true);
    }
    if !server.node_state().is_loading {
        lines.field("lineage", server.control.lineage(server).to_string());
    }
    lines.flag("set_aside_enabled", settings::sets_aside(config, server.commit_point.is_on()));
    let set_aside = server.set_aside.counts();
    lines.field("set_aside_tails", set_aside.tails);
    lines.field("set_aside_snapshots", set_aside.snapshots);
    lines.field("set_aside_bytes", set_aside.bytes);
    if set_aside.bytes > 0
        && let Ok(directory) = std::env::current_dir()
    {
        lines.field("set_aside_dir", directory.to_string_lossy().replace(['\r', '\n'], " "));
        if let Some(content) = server.set_aside.newest() {
            lines.field("set_aside_newest", content);
        }
    }
    let (standing, monitors) = server.lease.standing();
    let word = match standing {
        Standing::Unwatched => "unwatched",
        Standing::Confirmed => "confirmed",
        Standing::Held => "held",
    };
    lines.word("tenure", word);
    lines.field("tenure_monitors", monitors);
    if let Some(host) = server.lease.majority_host() {
        lines.field("lease_majority_host", host.to_string().as_str());
    }
    lines.flag("lease_counts_replicas", true);
    lines.flag("memory_only", !server.persistence.keeps_data(config));
    lines.field("lease_term_ms", server.lease.term().as_millis());
    lines.flag("sentinel_heard", server.lease.has_heard_sentinel(now));
    if let Some(node) = server.node() {
        let (age, is_held) = node.unreplicated(server);
        lines.field("unreplicated_age_ms", age.as_millis());
        lines.flag("unreplicated_writes_held", is_held);
    }
    if let Some(set) = &server.sync_set {
        sync_set(lines, server, set);
    }
    journal(lines, server, now);
}

/// Writes the fields of backups and links. docs/backup-reference.md explains them.
fn journal(lines: &mut Lines, server: &Server, now: Mono) {
    let journal = server.journal.lock();
    if journal.is_standby() {
        lines.flag("journal_read_only", true);
    }
    if server.journal.is_loading() {
        lines.flag("journal_loading", true);
    }
    for (index, (name, Registration { kind, term })) in journal.logged.registered.iter().enumerate() {
        let report = journal.reports.get(name);
        let silent = now.since(report.map_or(Mono(0), |report| report.at));
        let lag = report.map_or(-1, |report| (report.lag + silent).as_millis() as i64);
        let silent = silent.as_millis();
        let problem = report.map_or("", |report| &report.problem);
        let value =
            format_args!("name={name},kind={kind},term={term},lag_ms={lag},silent_ms={silent},problem={problem}");
        lines.named(format_args!("journal{index}"), value);
    }
}

/// Writes the fields of `sync-replication`. docs/durable.md explains them.
fn sync_set(lines: &mut Lines, server: &Server, set: &SyncSetThread) {
    let commit_point = &server.commit_point;
    let view = set.view();
    let members = |view: &SyncSetView| (view.sync.len(), view.lagging.len());
    let (count, lagging) = view.as_deref().map_or((0, 0), members);
    let reason = match commit_point.closed_reason() {
        Some(why) => why.word(),
        None if lagging > 0 || commit_point.leadership().lacks_copy() => "lagging_member",
        None => "none",
    };
    lines.field("sync_repl_wait_reason", reason);
    if let Some((_, Some(shard))) = commit_point.identity() {
        lines.field("sync_repl_shard", shard.as_str());
    }
    let membership = commit_point.leadership().led_membership();
    if let Some(membership) = membership {
        lines.field("sync_repl_roster", membership.as_str());
    }
    lines.flag("sync_repl_complete", set.is_complete());
    lines.field("sync_repl_log_term", view.as_ref().and_then(|view| view.log_term).unwrap_or(0));
    if server.published().role == Role::Primary {
        lines.field("sync_repl_members", count);
        lines.field("sync_repl_lagging_members", lagging);
        for (index, (_, addr)) in view.iter().flat_map(|view| &view.sync).enumerate() {
            lines.named(format_args!("sync_repl_member{index}"), format_args!("ip={},port={}", addr.host, addr.port));
        }
        let voters = view.iter().flat_map(|view| view.voters.iter().filter(|voter| !view.has_member(voter.id)));
        for (index, addr) in voters.map(|voter| &voter.addr).enumerate() {
            lines.named(format_args!("sync_repl_witness{index}"), format_args!("ip={},port={}", addr.host, addr.port));
        }
        lines.field("sync_repl_lease_ms", view.and_then(|view| view.lease).unwrap_or_default().as_millis());
        let obstacle = commit_point.leadership().obstacle().map(str::to_owned);
        let missing_copy = commit_point.leadership().missing_copy(server.mono());
        if let Some(obstacle) = obstacle.or(missing_copy).or_else(|| set.missing_vote(server.mono())) {
            lines.field("sync_repl_obstacle", obstacle);
        }
    }
    let committed = commit_point.committed_offset().unwrap_or_else(|| server.replog.end());
    lines.field("sync_repl_committed_offset", committed.0);
    lines.field("sync_repl_waiting_clients", server.sum(|stats| stats.gauges.held.get()));
    lines.field("sync_repl_waits", server.sum(|stats| stats.replica_waits.get()));
    lines.field("sync_repl_wait_usec", server.sum(|stats| stats.replica_wait_micros.get()));
    lines.field("sync_repl_recent_wait_usec", server.recorder.recent_wait.load(Ordering::Relaxed));
    let waits = CommitWaits::text(|bucket| server.sum(|stats| stats.commit_waits.0[bucket].get()));
    lines.field("sync_repl_commands_by_wait_usec", waits);
}

/// Writes the section for `view`.
fn replication(lines: &mut Lines, view: &View, config: &Config) {
    lines.section("Replication");
    match &view.role {
        RoleView::Primary => lines.word("role", "master"),
        RoleView::Replica(primary) => replica(lines, primary, config.replication.read_only),
    }
    lines.field("connected_slaves", view.replicas.len());
    if config.replication.min_replicas > 0 && config.replication.max_lag.is_some() {
        lines.field("min_slaves_good_slaves", view.good_replicas);
        lines.field("min_slaves_to_write", config.replication.min_replicas);
    }
    for (index, replica) in view.replicas.iter().enumerate() {
        let PeerView { addr, state, offset: Offset(offset), lag, .. } = replica;
        let host = &addr.host;
        let port = addr.port;
        let state = state.word();
        let lag = lag.as_secs();
        let value = format_args!("ip={host},port={port},state={state},offset={offset},lag={lag}");
        lines.named(format_args!("slave{index}"), value);
    }
    // In Valkey, only replicas with a second connection for the snapshot count.
    let states = view.replicas.iter().map(|replica| replica.state);
    let waiting = states.filter(|state| matches!(state, PeerState::WaitBgsave | PeerState::SendBulk));
    lines.field("replicas_waiting_psync", waiting.count());
    lines.word("master_failover_state", view.failover);
    lines.field("master_replid", view.history.id().as_str());
    let previous = view.history.previous();
    lines.field("master_replid2", previous.map_or(ReplId::NONE, |(id, _)| id).as_str());
    lines.field("master_repl_offset", view.offset.0);
    lines.field("second_repl_offset", previous.map_or(-1, |(_, Offset(limit))| limit as i64 + 1));
    lines.flag("repl_backlog_active", view.backlog.is_some());
    lines.field("repl_backlog_size", view.backlog_size);
    // This field counts from 1.
    lines.field("repl_backlog_first_byte_offset", view.backlog.as_ref().map_or(0, |held| held.start.0 + 1));
    lines.field("repl_backlog_histlen", view.backlog.as_ref().map_or(0, |held| held.end.0 - held.start.0));
}

/// Writes a replica's fields about its primary.
fn replica(lines: &mut Lines, primary: &PrimaryView, read_only: bool) {
    let age = |age: Option<std::time::Duration>| age.map_or(-1, |age| age.as_secs() as i64);
    lines.word("role", "slave");
    lines.field("master_host", &primary.addr.host);
    lines.field("master_port", primary.addr.port);
    lines.field("master_link_status", if primary.link == LinkView::Connected { "up" } else { "down" });
    lines.field("master_last_io_seconds_ago", age(primary.last_io));
    lines.flag("master_sync_in_progress", primary.link == LinkView::Sync);
    lines.field("slave_read_repl_offset", primary.read.0);
    lines.field("slave_repl_offset", primary.offset.0);
    if let Some(sync) = &primary.sync {
        let total = sync.total.unwrap_or(0);
        let percent = if total == 0 { 0.0 } else { sync.read as f64 * 100.0 / total as f64 };
        lines.field("master_sync_total_bytes", sync.total.map_or(-1, |total| total as i64));
        lines.field("master_sync_read_bytes", sync.read);
        lines.field("master_sync_left_bytes", total as i64 - sync.read as i64);
        lines.field("master_sync_perc", format_args!("{percent:.2}"));
        lines.field("master_sync_last_io_seconds_ago", sync.last_io.as_secs());
    }
    if primary.link != LinkView::Connected {
        lines.field("master_link_down_since_seconds", age(primary.down_for));
    }
    if let Some(error) = &primary.error {
        let line: String = error.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        lines.field("master_link_error", line);
    }
    lines.field("slave_priority", primary.priority);
    lines.flag("slave_read_only", read_only);
    lines.flag("replica_announced", primary.announced);
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replication::{Addr, History, PeerId};
    use std::time::Duration;

    fn alone(role: RoleView, offset: Offset) -> View {
        View {
            role,
            replicas: vec![],
            good_replicas: 0,
            failover: "no-failover",
            former_primary: None,
            was_outdone: false,
            history: History::new(ReplId::NONE),
            offset,
            backlog: None,
            backlog_size: 0,
        }
    }

    fn shown(view: &View) -> String {
        let mut lines = Lines::default();
        replication(&mut lines, view, &Config::default());
        String::from_utf8(lines.as_bytes().to_vec()).unwrap()
    }

    #[test]
    fn a_primary_shows_its_replicas_and_its_backlog() {
        let id = ReplId::parse(&[b'a'; 40]).unwrap();
        let peer = |id, state, offset, lag| {
            let addr = Addr::new(format!("10.0.0.{}", id + 1), 6380);
            PeerView { id: PeerId(id), addr, state, offset: Offset(offset), lag: Duration::from_millis(lag) }
        };
        let text = shown(&View {
            replicas: vec![peer(1, PeerState::Online, 14, 1900), peer(2, PeerState::SendBulk, 0, 0)],
            history: History::continuing(id, ReplId::NONE, Offset(9)),
            backlog: Some(Offset(0)..Offset(14)),
            ..alone(RoleView::Primary, Offset(14))
        });
        for line in [
            "role:master",
            "connected_slaves:2",
            "slave0:ip=10.0.0.2,port=6380,state=online,offset=14,lag=1",
            "slave1:ip=10.0.0.3,port=6380,state=send_bulk,offset=0,lag=0",
            "replicas_waiting_psync:1",
            "master_repl_offset:14",
            "second_repl_offset:10",
            "repl_backlog_active:1",
            "repl_backlog_histlen:14",
        ] {
            assert!(text.contains(&format!("{line}\r\n")), "{line} is not in {text}");
        }
    }

    #[test]
    fn a_replica_shows_its_link() {
        let mut primary = PrimaryView {
            addr: Addr::new("h", 1),
            link: LinkView::Connect,
            last_io: None,
            sync: None,
            has_history: true,
            offset: Offset(7),
            read: Offset(7),
            down_for: Some(Duration::from_secs(3)),
            refused: false,
            error: None,
            priority: 100,
            announced: true,
        };
        let view = |primary: &PrimaryView| alone(RoleView::Replica(primary.clone()), Offset(7));
        let text = shown(&view(&primary));
        assert!(text.contains("master_link_status:down\r\nmaster_last_io_seconds_ago:-1\r\n"), "{text}");
        assert!(text.contains("master_link_down_since_seconds:3\r\n") && !text.contains("master_link_error"), "{text}");
        primary.error = Some("'new' fails\r\nrole:master".to_owned());
        let text = shown(&view(&primary));
        assert!(text.contains("master_link_error:'new' fails  role:master\r\n"), "{text}");
        primary.error = None;
        primary.link = LinkView::Connected;
        let text = shown(&view(&primary));
        assert!(text.contains("master_link_status:up") && !text.contains("down_since"), "{text}");
    }
}
