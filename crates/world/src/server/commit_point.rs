//! Holds replies back until their writes are committed, and checks what they show.

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};

use quorate_cluster::ExportNews;
use quorate_node::leadership::{Leadership, UNKNOWN_AFTER};
use quorate_node::reads::{GrantedLeases, HeldLease, Read};
use quorate_node::{Planted, Role};
use quorate_sim::End;
use quorate_stdx::{Mono, Offset, ReplId};
use quorate_syncset::{Closed, Rule};

use super::{Entry, Server, Transfer};
use crate::env::{Env, Message, planted};
use crate::history::Operation;
use crate::keys::Key;
use crate::registers::{Migration, ReadMistake, Reading, Value, is_deletion, last_write, register_of};

#[derive(Debug)]
pub(super) enum Reply {
    /// `unseen` is a key that was promised before the request, and that the request has not found.
    Write {
        key: Key,
        unseen: Option<Key>,
    },
    /// All keys, for the check of [`Env::history`].
    Keys(Operation),
    Register(Reading),
    /// Lets the registers move to another shard.
    Migration,
    /// The target of an export confirms the keys up to this offset of the source.
    Import {
        conn: u64,
        upto: u64,
    },
}

pub(super) struct CommitPoint {
    pub(super) leadership: Leadership,
    is_on: bool,
    /// The replicas whose acknowledgements count; `None` while this server may not lead.
    members: Option<BTreeSet<ReplId>>,
    /// The term of the last rule that has let it lead.
    term: u64,
    /// `None` while no replica is needed.
    pub(super) committed: Option<Offset>,
    pub(super) lease: Mono,
    /// Something has needed the lease since the last report.
    pub(super) is_used: Cell<bool>,
    held: VecDeque<HeldReply>,
}

struct HeldReply {
    /// The time of its request.
    since: Mono,
    /// The end of the log that it shows.
    end: Offset,
    reply: Reply,
}

impl CommitPoint {
    pub(super) fn new(
        identity: Option<(ReplId, Option<ReplId>)>,
        leads: bool,
        planted: Option<Planted>,
    ) -> CommitPoint {
        CommitPoint {
            leadership: Leadership::new(identity, planted),
            is_on: identity.is_some(),
            members: None,
            term: 0,
            committed: Some(Offset(0)),
            lease: Mono(if leads { 0 } else { u64::MAX }),
            is_used: Cell::new(false),
            held: VecDeque::new(),
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether the sync set lets writes begin.
    pub(super) fn is_open(&self) -> bool {
        !self.is_on || (self.members.is_some() && !self.leadership.lacks_copy())
    }

    /// Whether replies may be sent that show the log up to `end`.
    pub(super) fn lets(&self, now: Mono, end: Offset) -> bool {
        self.is_used.set(true);
        !self.is_on || (self.committed.is_none_or(|committed| committed >= end) && now < self.lease)
    }

    pub(super) fn hold(&mut self, now: Mono, end: Offset, reply: Reply) {
        self.held.push_back(HeldReply { since: now, end, reply });
    }

    /// The same for a reply that overtakes those which show later writes.
    pub(super) fn hold_in_order(&mut self, now: Mono, end: Offset, reply: Reply) {
        let index = self.held.partition_point(|held| held.end <= end);
        self.held.insert(index, HeldReply { since: now, end, reply });
    }

    pub(super) fn is_drained(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn advance(&mut self, upto: Offset) {
        self.committed = self.committed.map(|committed| committed.max(upto));
    }

    pub(super) fn on_role(&mut self, leads: bool, has_changed: bool, end: Offset, now: Mono) {
        if has_changed {
            self.held.clear();
        }
        if let Some(rule) = self.leadership.on_role(leads, has_changed) {
            self.apply(rule, end, now);
        }
    }

    /// `end` is the end of the log.
    pub(super) fn apply(&mut self, rule: Rule, end: Offset, now: Mono) {
        self.leadership.on_rule(&rule, now);
        // While no replica was needed, replies may have shown everything.
        let shown = self.committed.unwrap_or(end);
        (self.committed, self.members) = match rule {
            Rule::Open { replicas, term, lacks_copy, .. } => {
                self.term = term;
                ((!replicas.is_empty() || lacks_copy).then_some(shown), Some(replicas))
            }
            Rule::Closed(_) => {
                self.lease = Mono(if self.leadership.closed().is_some() { 0 } else { u64::MAX });
                (Some(shown), None)
            }
        };
    }
}

impl Server {
    /// The term in which this primary leads, and the replicas whose acknowledgements it waits for.
    pub(crate) fn rule(&self) -> Option<(u64, &BTreeSet<ReplId>)> {
        Some((self.data.commit_point.term, self.data.commit_point.members.as_ref()?))
    }

    pub(crate) fn closed(&self) -> Option<Closed> {
        self.data.commit_point.leadership.closed()
    }

    /// Whether it has a lease, or has let it lapse only because nothing needs it.
    pub(crate) fn has_lease(&self, now: Mono) -> bool {
        now < self.data.commit_point.lease || self.sync_set.as_ref().is_some_and(|thread| thread.part.is_idle_leader())
    }

    pub(crate) fn has_committed_all(&self) -> bool {
        self.data.commit_point.committed.is_none_or(|committed| committed >= self.data.end())
    }

    /// Counts the acknowledgements of the members.
    pub(super) fn count_acks(&mut self) {
        let has =
            |id: &ReplId| self.links.online().filter(|peer| peer.member == Some(*id)).map(|peer| peer.acked).max();
        let commit_point = &mut self.data.commit_point;
        if let Some(upto) = commit_point.members.iter().flatten().map(|id| has(id).unwrap_or_default()).min() {
            commit_point.advance(upto);
        }
    }

    /// Sends the replies that may leave, and drops those whose outcome is unknown. Returns whether any has ended.
    pub(super) fn release_replies(&mut self, env: &mut Env) -> bool {
        let commit_point = &mut self.data.commit_point;
        let now = env.mono();
        let before = commit_point.held.len();
        while let Some(HeldReply { since, end, .. }) = commit_point.held.front() {
            let may_leave = commit_point.lets(now, *end);
            if !may_leave && now.since(*since) < UNKNOWN_AFTER {
                break;
            }
            match commit_point.held.pop_front().filter(|_| may_leave).map(|held| held.reply) {
                Some(Reply::Write { unseen: Some(key), .. }) if commit_point.is_on => {
                    env.fail(format!("a reply lacks the acknowledged key {key}"));
                }
                Some(Reply::Write { key, .. }) => env.ledger.acknowledge(key, env.now),
                Some(Reply::Keys(operation)) => {
                    if let Some(Err(why)) = env.history.as_mut().map(|history| history.succeed(env.now, operation)) {
                        env.fail(why);
                    }
                }
                Some(Reply::Import { conn, upto }) => {
                    env.send(conn, End::Server, Message::Transfer(Box::new(Transfer::News(ExportNews::Drained(upto)))));
                }
                Some(Reply::Register(reading)) => {
                    if let Err(why) = env.registers.on_reply(reading) {
                        env.fail(why);
                    }
                }
                Some(Reply::Migration) if env.registers.migration == Migration::Held => {
                    env.registers.migration = Migration::Moved
                }
                Some(Reply::Migration) | None => {}
            }
        }
        commit_point.held.len() < before
    }
}

/// A read of one register waits only for its last write, and a member answers it with a lease.
#[derive(Default)]
pub(super) struct Leases {
    pub(super) held: HeldLease,
    pub(super) granted: GrantedLeases,
    pub(super) is_wanted: bool,
    last_read_at: Mono,
}

impl Server {
    /// `own_write` is a write that the same connection has sent before, and that is still under way.
    pub(crate) fn read_register(&mut self, env: &mut Env, register: usize, own_write: Option<Key>) {
        let mistake = planted!(env, Reads);
        if own_write.is_some() && mistake != Some(ReadMistake::OvertakesOwnWrite) {
            return;
        }
        let Some(history) = &env.history else { return };
        let floor = env.registers.floor(&history.shown, register).max(Value { write: own_write, has_expired: false });
        let write = last_write(&self.data.keys, register);
        let expiry = write.and_then(|key| env.registers.expiries.get(&key).copied());
        let now = env.clock();
        let last_write = self.end_of_last_write(register, mistake);
        if self.data.state.leads() {
            // The time of the group is that of its primary.
            let has_expired = expiry.is_some_and(|at| at.0 <= now.unix.0 - env.hardware[env.host].skew);
            if self.may_write(env) && env.registers.migration == Migration::None {
                let reading = Reading { register, value: Value { write, has_expired }, floor };
                self.data.commit_point.hold_in_order(now.mono, last_write, Reply::Register(reading));
            }
            return;
        }
        let leases = &mut self.data.leases;
        leases.is_wanted = true;
        let last_read_at = std::mem::replace(&mut leases.last_read_at, now.mono);
        let mut read = Read {
            now: now.mono,
            lease_until: leases.held.until(),
            last_write,
            committed: self.data.commit_point.committed.unwrap_or_default(),
            key_time: now.unix,
            soonest_expiry: expiry,
        };
        match mistake {
            Some(ReadMistake::ReadsUncommitted) => read.committed = last_write,
            Some(ReadMistake::ChecksLeaseEarly) => read.now = last_read_at,
            Some(ReadMistake::IgnoresExpiry) => read.soonest_expiry = None,
            _ => {}
        }
        if matches!(&self.data.state.role, Role::Replica(link) if link.up) && read.is_covered() {
            let value = Value { write, has_expired: expiry.is_some_and(|at| at <= now.unix) };
            answer_at_member(env, Reading { register, value, floor });
        }
    }

    fn end_of_last_write(&self, register: usize, mistake: Option<ReadMistake>) -> Offset {
        let Some(log) = &self.data.log else { return Offset(u64::MAX) };
        let is_forgotten = |key| is_deletion(key) && mistake == Some(ReadMistake::ForgetsDeletions);
        let is_noted = |key| register_of(key) == register && !is_forgotten(key);
        let index = log.entries.iter().rposition(|(entry, _)| entry.number().is_some_and(is_noted));
        log.start.advance(index.map_or(0, |index| index + 1))
    }

    /// The registers move once all of the log is committed.
    pub(crate) fn begin_migration(&mut self, env: &mut Env) {
        env.registers.migration = Migration::Held;
        let is_due = self.data.leases.granted.begin_recall(env.mono());
        if is_due && planted!(env, Reads) != Some(ReadMistake::KeepsLeasesInMigration) {
            self.data.apply(env, Entry::Recall);
        }
        self.data.commit_point.hold(env.mono(), self.data.end(), Reply::Migration);
    }
}

fn answer_at_member(env: &mut Env, reading: Reading) {
    env.registers.reads_at_members += 1;
    if env.registers.migration == Migration::Moved {
        env.fail("a read at a member shows a register that another shard has".to_owned());
    }
    if let Err(why) = env.registers.on_reply(reading) {
        env.fail(why);
    }
}
