//! Reads of one register, which wait only for its last write, and which members answer with a lease.

use quorate_node::Role;
use quorate_node::reads::{GrantedLeases, HeldLease, Read};
use quorate_stdx::{Mono, Offset};

use super::commit_point::Reply;
use super::{Entry, Server};
use crate::env::{Env, planted};
use crate::keys::Key;
use crate::registers::{Migration, ReadMistake, Reading, Value, is_deletion, last_write, register_of};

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
