//! The replies of SENTINEL MASTERS, REPLICAS, SENTINELS, EXPLAIN and others, and the data for INFO.

use std::time::Duration;

use quorate_stdx::{Addr, CopyEnd, Mono, ReplId};

use crate::core::Core;
use crate::failover::{Failover, Mandate};
use crate::link::Node;
use crate::machine::Sentinel;
use crate::primary::{Peer, Primary, Reconfiguration, Server};
use crate::restart::DataCheck;
use crate::scripts::State;

/// Names and values, in the same order as in Redis.
pub type Fields = Vec<(&'static str, String)>;

/// The last INFO reply of a server.
pub struct CachedInfo {
    pub age: Duration,
    pub text: Vec<u8>,
}

/// A primary's line in INFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    pub name: String,
    /// `ok`, `sdown` or `odown`.
    pub status: &'static str,
    /// The address that clients get.
    pub addr: Addr,
    pub replicas: usize,
    /// Number of Sentinels that monitor it, including this one.
    pub sentinels: usize,
}

/// A waiting or running script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptView {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// Its run time so far; `None` while it waits.
    pub runs_for: Option<Duration>,
    /// The time until its start; zero if it runs.
    pub starts_in: Duration,
    /// Number of starts so far.
    pub tries: u32,
}

/// Whether a failover would be possible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorum {
    /// Number of reachable Sentinels that can vote, including this one.
    pub usable: usize,
    /// Whether they are enough to find the primary down.
    pub is_quorum: bool,
    /// Whether they are enough to elect a leader.
    pub is_majority: bool,
}

impl Sentinel {
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.primaries().keys().map(String::as_str)
    }

    /// The passwords with which this Sentinel logs in to servers.
    pub fn server_passwords(&self) -> impl Iterator<Item = &[u8]> {
        let secrets = self.primaries().values().filter_map(|primary| primary.watch.password.as_ref());
        secrets.map(|secret| secret.0.as_slice())
    }

    /// The URLs to which an event must be posted.
    pub fn webhooks(&self, event: &crate::Event) -> Vec<String> {
        let concerns = |primary: &&Primary| event.primary.as_ref().is_none_or(|name| *name == primary.name);
        let wanted = self.primaries().values().filter(concerns);
        let matters = wanted.filter(|primary| event.level >= primary.watch.webhook_level);
        matters.filter_map(|primary| primary.watch.webhook.clone()).collect()
    }

    /// The reply of SENTINEL MASTER.
    pub fn primary(&self, name: &str) -> Option<Fields> {
        self.primaries().get(name).map(|primary| of_primary(self.core(), primary))
    }

    /// The reply of SENTINEL REPLICAS.
    pub fn replicas(&self, name: &str) -> Option<Vec<Fields>> {
        let primary = self.primaries().get(name)?;
        // Only Sentinels know a replica with `replica-announced no`.
        let is_announced = |replica: &&Server| replica.following().is_none_or(|following| following.is_announced);
        let announced = primary.replicas.values().filter(is_announced);
        Some(announced.map(|replica| of_replica(self.core(), primary, replica)).collect())
    }

    /// The reply of SENTINEL SENTINELS.
    pub fn peers(&self, name: &str) -> Option<Vec<Fields>> {
        let primary = self.primaries().get(name)?;
        Some(primary.peers.iter().map(|(id, peer)| of_peer(self.core(), primary, *id, peer)).collect())
    }

    /// The data for the primaries' lines in INFO.
    pub fn summaries(&self) -> Vec<Summary> {
        let summary = |primary: &Primary| Summary {
            name: primary.name.clone(),
            status: match (primary.o_down, primary.server.node.down) {
                (Some(_), _) => "odown",
                (None, Some(_)) => "sdown",
                (None, None) => "ok",
            },
            addr: self.core().shown(primary.current()),
            replicas: primary.replicas.len(),
            sentinels: primary.voters(),
        };
        self.primaries().values().map(summary).collect()
    }

    /// How long this Sentinel has been in TILT mode; `None` if it is not.
    pub fn tilt(&self) -> Option<Duration> {
        self.core().tilt.map(|since| self.core().mono().since(since))
    }

    /// Number of times that this Sentinel has entered TILT mode.
    pub fn tilts(&self) -> u64 {
        self.core().tilts
    }

    pub fn epoch(&self) -> u64 {
        self.core().epoch
    }

    /// The reply of SENTINEL PENDING-SCRIPTS.
    pub fn scripts(&self) -> Vec<ScriptView> {
        let now = self.core().mono();
        let view = |job: &crate::scripts::Job| {
            let (runs_for, starts_in) = match job.state {
                State::Running { since, .. } => (Some(now.since(since)), Duration::ZERO),
                State::Waiting { from } => (None, from.since(now)),
            };
            ScriptView { argv: job.argv.clone(), runs_for, starts_in, tries: job.tries }
        };
        self.core().scripts.jobs().map(view).collect()
    }

    /// The reply of SENTINEL INFO-CACHE: the last INFO of the primary and its replicas.
    pub fn info_cache(&self, name: &str) -> Option<Vec<Option<CachedInfo>>> {
        let now = self.core().mono();
        let cached = |server: &Server| {
            server.info_at.map(|at| CachedInfo { age: now.since(at), text: server.info_text.clone() })
        };
        Some(self.primaries().get(name)?.servers().map(cached).collect())
    }

    /// The reply of SENTINEL CKQUORUM.
    pub fn quorum(&self, name: &str) -> Option<Quorum> {
        let primary = self.primaries().get(name)?;
        let others = primary.peers.values().filter(|peer| peer.node.is_reachable()).count();
        let usable = others + usize::from(!primary.abstains());
        let is_quorum = usable >= primary.watch.quorum as usize;
        Some(Quorum { usable, is_quorum, is_majority: usable >= primary.majority() })
    }

    /// The reply of SENTINEL EXPLAIN: the timeline of the last failover, or the reason why there was none.
    pub fn explain(&self, name: &str) -> Option<Vec<String>> {
        let primary = self.primaries().get(name)?;
        let mut lines = Vec::new();
        let addr = primary.current();
        let state = match primary.failover.word() {
            "none" => "no failover is running".to_owned(),
            word => format!("a failover is running ({word})"),
        };
        let voters = primary.voters();
        let needed = primary.votes_needed();
        lines.push(format!("primary {addr}, configuration epoch {}, {state}", primary.config_epoch));
        lines.push(format!(
            "{voters} Sentinels are known; {} must see the primary as down, {needed} must vote for a leader",
            primary.watch.quorum
        ));
        if let Some(until) = primary.newcomer_until.filter(|_| primary.abstains()) {
            let wait = until.since(self.core().mono()).as_millis();
            let reason = "this Sentinel has no record of earlier votes";
            lines.push(format!("{reason}, so it waits until all others have reported, for at most {wait} ms"));
        }
        if matches!(primary.data_check, DataCheck::Comparing { .. }) {
            lines.push(
                "this Sentinel waits for the replicas, to compare their data with those of the primary".to_owned(),
            );
        }
        if let Some(until) = primary.hold_until {
            let wait = until.since(self.core().mono()).as_millis();
            lines.push(format!("this Sentinel starts no failover for another {wait} ms"));
        }
        match primary.timeline.lines() {
            None => lines.push("this Sentinel has seen no failure of this primary".to_owned()),
            Some((began, told)) => {
                lines.push(format!("events since Unix time {} ms, each with the milliseconds since then:", began.0));
                lines.extend(told.map(|line| format!("{:>7} {}", line.after.as_millis(), line.text)));
            }
        }
        Some(lines)
    }
}

fn millis(core: &Core, at: Mono) -> String {
    core.mono().since(at).as_millis().to_string()
}

fn common(core: &Core, name: &str, node: &Node, run_id: Option<ReplId>, flags: &[&str]) -> Fields {
    vec![
        ("name", name.to_owned()),
        ("ip", core.shown(&node.addr).host),
        ("port", node.addr.port.to_string()),
        ("runid", run_id.map(|id| id.to_string()).unwrap_or_default()),
        ("flags", flags.join(",")),
        ("link-pending-commands", node.link.pending.to_string()),
        ("link-refcount", "1".to_owned()),
    ]
}

fn pings(core: &Core, node: &Node, fields: &mut Fields) {
    let link = &node.link;
    fields.push(("last-ping-sent", link.waiting_since.map_or_else(|| "0".to_owned(), |at| millis(core, at))));
    fields.push(("last-ok-ping-reply", millis(core, link.last_ok)));
    fields.push(("last-ping-reply", millis(core, link.last_reply)));
    if let Some(since) = node.down {
        fields.push(("s-down-time", millis(core, since)));
    }
}

fn link_flags(node: &Node, flags: &mut Vec<&'static str>) {
    if node.link.commands.up().is_none() {
        flags.push("disconnected");
    }
}

fn of_primary(core: &Core, primary: &Primary) -> Fields {
    // Some clients read the address from this reply. They must find the promoted replica as soon as it is the primary.
    let promoted = primary.failover.promoted().and_then(|promoted| primary.replicas.get(promoted));
    let server = promoted.unwrap_or(&primary.server);
    let mut flags = Vec::new();
    flags.extend(server.node.down.map(|_| "s_down"));
    flags.extend(primary.o_down.filter(|_| promoted.is_none()).map(|_| "o_down"));
    flags.push("master");
    link_flags(&server.node, &mut flags);
    if primary.failover.is_running() {
        flags.push("failover_in_progress");
    }
    if matches!(primary.failover, Failover::Electing { mandate: Mandate::Order, .. }) {
        flags.push("force_failover");
    }
    if server.script_killed {
        flags.push("script_kill_sent");
    }
    flags.extend(server.rebooted.map(|_| "master_reboot"));
    let mut fields = common(core, &primary.name, &server.node, server.run_id, &flags);
    if primary.failover.is_running() {
        fields.push(("failover-state", primary.failover.word().to_owned()));
    }
    pings(core, &server.node, &mut fields);
    if let Some(since) = primary.o_down.filter(|_| promoted.is_none()) {
        fields.push(("o-down-time", millis(core, since)));
    }
    let watch = &primary.watch;
    fields.push(("down-after-milliseconds", watch.down_after.as_millis().to_string()));
    of_server(core, server, &mut fields);
    fields.extend([
        ("config-epoch", primary.config_epoch.to_string()),
        ("num-slaves", primary.replicas.len().to_string()),
        ("num-other-sentinels", primary.peers.len().to_string()),
        ("quorum", watch.quorum.to_string()),
        ("failover-timeout", watch.failover_timeout.as_millis().to_string()),
        ("parallel-syncs", watch.parallel_syncs.to_string()),
    ]);
    if server.node.link.lease.is_refused {
        fields.push(("lease-refused", "1".to_owned()));
    }
    fields.extend(watch.notification_script.clone().map(|script| ("notification-script", script)));
    fields.extend(watch.reconfig_script.clone().map(|script| ("client-reconfig-script", script)));
    fields
}

fn of_server(core: &Core, server: &Server, fields: &mut Fields) {
    let role = if server.says_it_leads { "master" } else { "slave" };
    fields.extend([
        ("info-refresh", server.info_at.map_or_else(|| "0".to_owned(), |at| millis(core, at))),
        ("role-reported", role.to_owned()),
        ("role-reported-time", millis(core, server.role_since)),
    ]);
}

fn of_replica(core: &Core, primary: &Primary, server: &Server) -> Fields {
    let mut flags = Vec::new();
    flags.extend(server.node.down.map(|_| "s_down"));
    flags.push("slave");
    link_flags(&server.node, &mut flags);
    if primary.failover.chosen() == Some(&server.node.addr) {
        flags.push("promoted");
    }
    flags.extend(match server.reconfiguration {
        _ if primary.failover.promoted().is_none() => None,
        Reconfiguration::No => None,
        Reconfiguration::Sent(_) => Some("reconf_sent"),
        Reconfiguration::InProgress => Some("reconf_inprog"),
        Reconfiguration::Done => Some("reconf_done"),
    });
    if server.script_killed {
        flags.push("script_kill_sent");
    }
    let mut fields = common(core, &server.node.addr.to_string(), &server.node, server.run_id, &flags);
    pings(core, &server.node, &mut fields);
    fields.push(("down-after-milliseconds", primary.watch.down_after.as_millis().to_string()));
    of_server(core, server, &mut fields);
    let following = server.following();
    let down_for = following.and_then(|following| following.down_for).unwrap_or_default();
    let of = following.map(|following| following.of.clone()).unwrap_or_else(|| Addr::new("?", 0));
    let is_linked = following.is_some_and(|following| following.is_linked);
    fields.extend([
        ("master-link-down-time", down_for.as_millis().to_string()),
        ("master-link-status", if is_linked { "ok" } else { "err" }.to_owned()),
        ("master-host", of.host),
        ("master-port", of.port.to_string()),
        ("slave-priority", following.map_or(100, |following| following.priority).to_string()),
        ("slave-repl-offset", server.info.as_ref().map_or(CopyEnd::ZERO, |info| info.offset).to_string()),
        ("replica-announced", u8::from(following.is_none_or(|following| following.is_announced)).to_string()),
    ]);
    fields
}

fn of_peer(core: &Core, primary: &Primary, id: ReplId, peer: &Peer) -> Fields {
    let mut flags = Vec::new();
    flags.extend(peer.node.down.map(|_| "s_down"));
    flags.push("sentinel");
    link_flags(&peer.node, &mut flags);
    if peer.finds_it_down(core.mono(), &core.periods) {
        flags.push("master_down");
    }
    let mut fields = common(core, id.as_str(), &peer.node, Some(id), &flags);
    pings(core, &peer.node, &mut fields);
    let (leader, epoch) = match peer.vote {
        Some(vote) => (vote.candidate.to_string(), vote.epoch),
        None => ("?".to_owned(), 0),
    };
    fields.extend([
        ("down-after-milliseconds", primary.watch.down_after.as_millis().to_string()),
        ("last-hello-message", millis(core, peer.heard.unwrap_or(primary.since))),
        ("voted-leader", leader),
        ("voted-leader-epoch", epoch.to_string()),
    ]);
    fields
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Machine as _, Now, UnixMs};

    use super::*;
    use crate::machine::{Input, Setup};
    use crate::saved;
    use crate::settings::Periods;

    #[test]
    fn each_time_in_tilt_mode_counts_once() {
        let at = |second: u64| Now { mono: Mono(second * 1_000_000), unix: UnixMs(0) };
        let line: saved::Line = ["monitor", "m", "10.0.0.1", "6379", "1"].map(|word| word.as_bytes().to_vec()).to_vec();
        let saved = saved::parse(&[line], &Periods::default()).unwrap();
        let mut sentinel = Sentinel::new(saved, Setup::default(), 1, at(0));
        assert_eq!((sentinel.tilts(), sentinel.tilt()), (0, None));
        // The process stands still for a minute, then works for longer than TILT mode lasts, and stands still again.
        for second in (60..100).chain([200]) {
            sentinel.handle(at(second), Input::Timeout);
            while sentinel.poll_output().is_some() {}
            assert_eq!(sentinel.tilts(), if second < 200 { 1 } else { 2 }, "at second {second}");
        }
    }
}
