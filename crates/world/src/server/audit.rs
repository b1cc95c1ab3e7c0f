//! Checks each decision of replication against facts that no machine knows. It costs time, so only some worlds have it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_replication::{
    Authority, Event, FailoverEvent, LinkEvent, Order, Output, PeerEvent, Role, primary, replica,
};
use quorate_stdx::{Machine as _, Offset, ReplId};

use super::Server;
use crate::env::{Env, HOSTS, host_at};
use crate::keys::{Key, Keys};

pub(crate) struct Audit {
    pasts: [Past; HOSTS],
    processes: [Process; HOSTS],
    /// The source of the snapshot on each connection.
    offers: BTreeMap<u64, Offer>,
}

impl Default for Audit {
    fn default() -> Audit {
        Audit {
            pasts: std::array::from_fn(|_| Past::default()),
            processes: std::array::from_fn(|_| Process::default()),
            offers: BTreeMap::new(),
        }
    }
}

/// The facts about a host that outlive its processes.
#[derive(Default)]
struct Past {
    /// The digest of each state that its dataset has had.
    states: BTreeSet<u64>,
    /// All keys that it has held.
    keys: Keys,
    /// Its keys at its last promotion. It may crash before its answer arrives.
    took_over_with: Keys,
}

#[derive(Default)]
struct Process {
    /// It has started without data, and has loaded none since.
    started_empty: bool,
    /// An operator has chosen its primary, and no stream has begun since.
    has_consent: bool,
    /// When it has last heard the stream of its present primary.
    heard: Option<u64>,
    /// The history and the highest offset of the present log.
    reached: Option<(ReplId, Offset)>,
    /// Its FAILOVER has continued after the timeout.
    is_forced: bool,
    /// The sender of the last PSYNC.
    asked_by: usize,
}

struct Offer {
    history: ReplId,
    keys: u64,
    /// The start of the primary's process.
    started: u64,
    started_empty: bool,
}

impl Audit {
    pub(super) fn on_applied(&mut self, host: usize, now: u64, digest: u64, key: Option<Key>) {
        self.pasts[host].states.insert(digest);
        if let Some(key) = key {
            self.pasts[host].keys.set(key, true);
        }
        self.processes[host].heard = Some(now);
    }

    fn on_dataset(&mut self, host: usize, server: &Server) {
        self.pasts[host].states.insert(server.digest());
        for key in server.keys().iter() {
            self.pasts[host].keys.set(key, true);
        }
    }

    fn on_output(
        &mut self,
        host: usize,
        now: u64,
        started: u64,
        server: &Server,
        output: &Output,
    ) -> Result<(), String> {
        let own = &mut self.processes[host];
        match output {
            Output::OpenLog { .. } => own.reached = None,
            Output::Role(Role::Replica { .. }) => own.heard = None,
            Output::Announce(event) => return self.on_event(host, now, server, event),
            Output::Primary(primary::Output::PingReplicas | primary::Output::AskAcks) if server.holds_writes() => {
                return Err("it moves its offset while writes are held".to_owned());
            }
            Output::Primary(primary::Output::SendSnapshot { id, replica, .. }) => {
                let history = server.data.history.id();
                let keys = server.links.snapshots[id].keys.len();
                self.offers.insert(replica.0, Offer { history, keys, started, started_empty: own.started_empty });
            }
            Output::Primary(primary::Output::WaitOver { id, replicas, .. }) => {
                let holders = (0..HOSTS).filter(|other| *other != host && self.pasts[*other].keys.has(id.0 as Key));
                if holders.count() < *replicas {
                    return Err(format!("WAIT counts {replicas} replicas for key {}, but fewer have held it", id.0));
                }
            }
            Output::Replica(replica::Output::Load { .. }) => return self.check_replacement(host, server),
            Output::Replica(replica::Output::Stream { .. }) => {
                own.has_consent = false;
                own.heard = Some(now);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_event(&mut self, host: usize, now: u64, server: &Server, event: &Event) -> Result<(), String> {
        let own = &mut self.processes[host];
        match event {
            Event::Link(LinkEvent::Loaded) => {
                own.started_empty = false;
                own.has_consent = false;
                own.heard = Some(now);
                self.on_dataset(host, server);
            }
            Event::Peer(PeerEvent::Leading { .. }) => {
                own.has_consent = false;
                self.pasts[host].took_over_with = server.keys().clone();
                self.on_dataset(host, server);
            }
            Event::Failover(FailoverEvent::Requested { .. }) => own.is_forced = false,
            Event::Failover(FailoverEvent::Forced { .. }) => own.is_forced = true,
            Event::Failover(FailoverEvent::Done { to })
                if !own.is_forced && !self.pasts[host_at(&to.host)].took_over_with.covers(server.keys()) =>
            {
                return Err(format!("its FAILOVER to {to} has lost writes"));
            }
            // Even a forced FAILOVER goes only to a replica that has synced with the old primary.
            Event::Failover(FailoverEvent::Received { .. })
                if !self.pasts[own.asked_by].states.contains(&server.digest()) =>
            {
                return Err(format!("it takes over from host {}, whose data it has never had", own.asked_by));
            }
            _ => {}
        }
        Ok(())
    }

    /// An empty primary replaces no other data unless an operator has ordered it. Nor does one that has started empty,
    /// if the operator has asked for that refusal.
    fn check_replacement(&self, host: usize, server: &Server) -> Result<(), String> {
        let own = &self.processes[host];
        let ours = server.keys();
        let offer = &self.offers[&server.links.upstream_conn().expect("the snapshot has come on it")];
        let refuses = server.files().settings.replication.as_ref().is_none_or(|config| config.refuse_empty_primary);
        if ours.is_empty() || own.has_consent || !refuses || server.data.history.knows(offer.history) {
            return Ok(());
        }
        let has_restarted = own.heard.is_some_and(|heard| offer.started > heard);
        if offer.keys == 0 && (own.heard.is_none() || has_restarted) {
            return Err(format!("it lets an empty primary wipe its {ours:?}"));
        }
        let config = server.files().settings.replication.as_ref();
        let keeps_refusing = config.is_some_and(|config| config.keeps_refusing);
        if offer.started_empty && has_restarted && keeps_refusing {
            return Err(format!("it lets a primary that has started empty replace its {ours:?} by {}", offer.keys));
        }
        Ok(())
    }

    /// Within a history, the offset never decreases. A replica that claims its primary's history has a state of that.
    fn check_state(&mut self, host: usize, server: &Server) -> Result<(), String> {
        let position = server.replication().position();
        if let Some((id, offset)) = position
            && let Some((earlier_id, reached)) = self.processes[host].reached.replace((id, offset))
            && earlier_id == id
            && offset < reached
        {
            return Err(format!("it goes back from offset {reached} to {offset}"));
        }
        match server.primary().filter(|_| server.replication().has_history()) {
            Some(primary) if !self.pasts[primary].states.contains(&server.digest()) => {
                Err(format!("it claims the history of host {primary}, but has no prefix of that"))
            }
            _ => Ok(()),
        }
    }
}

impl Server {
    pub(super) fn audit_start(&self, env: &mut Env) {
        let Some(audit) = &mut env.audit else { return };
        let started_empty = self.keys().is_empty() && !self.files().settings.persistence.appends();
        audit.processes[env.host] = Process { started_empty, ..Process::default() };
        audit.on_dataset(env.host, self);
    }

    pub(super) fn audit_order(&self, env: &mut Env, order: &Order) {
        if let (Some(audit), Order::Follow { by: Authority::Operator, .. }) = (&mut env.audit, order) {
            audit.processes[env.host].has_consent = true;
        }
    }

    pub(super) fn audit_psync(&self, env: &mut Env, from: usize) {
        if let Some(audit) = &mut env.audit {
            audit.processes[env.host].asked_by = from;
        }
    }

    /// The output has not been performed yet.
    pub(super) fn audit_output(&self, env: &mut Env, output: &Output) {
        let Some(audit) = &mut env.audit else { return };
        let verdict = audit.on_output(env.host, env.now, env.started, self, output);
        env.note(|| format!("> {output:?}"));
        verdict.unwrap_or_else(|why| env.fail(why));
    }

    /// All outputs have been performed.
    pub(super) fn audit_state(&self, env: &mut Env) {
        // After half of an entry, the machine has yet to hear of the damage.
        if self.replication.inputs.is_empty()
            && let Some(Err(why)) = env.audit.as_mut().map(|audit| audit.check_state(env.host, self))
        {
            env.fail(why);
        }
    }

    /// Handles the timeout that is queued.
    pub(super) fn audit_timeout(&mut self, env: &mut Env) {
        if env.audit.is_some() {
            self.run_replication(env);
            if let Some(left) = self.replication().poll_timeout().filter(|(at, _)| *at <= env.mono()) {
                env.fail(format!("a timeout leaves itself due: {left:?}"));
            }
        }
    }
}
