//! Sets writes aside, and checks that no acknowledged write is dropped when a dataset is replaced.

use quorate_node::sync_set::forced_election;
use quorate_replication::{Addr, Authority, Order};
use quorate_stdx::{Lineage, Offset};

use super::Server;
use super::data::{Data, Entry};
use crate::Bug;
use crate::directory::{Image, Persistence};
use crate::env::{Env, PORT};
use crate::keys::{Key, Keys};

impl Data {
    /// Saves the log after `tail`, or else all keys.
    pub(super) fn set_aside(&mut self, env: &mut Env, tail: Option<Offset>, offered: &Image) -> Result<(), String> {
        if self.directory.is_full {
            return Err("the disk is full".to_owned());
        }
        let after = |from: Offset| {
            let log = self.log.as_ref().filter(|_| self.backlog().is_some_and(|held| held.start <= from))?;
            Some(
                log.entries[(from.0 - log.start.0) as usize..]
                    .iter()
                    .filter_map(|(entry, _)| entry.number())
                    .collect::<Vec<_>>(),
            )
        };
        let saved = tail.and_then(after).unwrap_or_else(|| self.writes.iter().collect());
        let held = self.backlog().and_then(|held| after(held.start)).unwrap_or_default();
        let is_common = |write: &Key| offered.writes.has(*write) && !env.ledger.exported.has(*write);
        let has_fork = held.first().is_some_and(is_common) && offered.lineage.is_some();
        if tail.is_none() && has_fork {
            env.fail("a snapshot is set aside, although the log has the tail".to_owned());
        }
        for number in saved {
            self.directory.aside.set(number, true);
        }
        Ok(())
    }

    /// `offered` replaces our dataset now. An empty dataset needs no file, and a cache promises nothing.
    pub(super) fn check_replacement(&self, env: &mut Env, offered: &Image) {
        let is_moving =
            self.state.is_clustered && !offered.lineage.as_ref().is_some_and(|it| it.is_related_to(&self.lineage()));
        if self.is_given_up || is_moving || self.keys.is_empty() || !self.sets_aside() {
            return;
        }
        let is_lost = |write: &u32| env.ledger.acknowledged.has(*write) && !self.directory.aside.has(*write);
        if let Some(write) = self.writes.without(&offered.writes).find(is_lost) {
            env.fail(format!("the acknowledged write {write} is dropped without an order"));
        }
    }

    pub(super) fn sets_aside(&self) -> bool {
        match &self.directory.settings.replication {
            Some(config) => config.sets_aside,
            None => self.commit_point.is_on() || self.directory.settings.persistence != Persistence::None,
        }
    }
}

impl Server {
    /// The lineage of the dataset, and the writes that it really has. `None` while it is loaded.
    pub(crate) fn copy(&self) -> Option<(Lineage, &Keys)> {
        (!self.data.state.is_loading).then(|| (self.data.lineage(), &self.data.writes))
    }

    /// SAVE
    pub(crate) fn save(&mut self) {
        if self.data.directory.settings.persistence == Persistence::Snapshot && !self.data.state.is_loading {
            self.data.directory.save(Some(self.data.image()));
        }
    }

    /// FLUSHALL, or the expiry of one key.
    pub(crate) fn remove(&mut self, env: &mut Env, is_all: bool) {
        let key = self.data.keys.iter().next();
        if self.data.state.leads() && self.may_write(env) && key.is_some() {
            env.ledger.attempts += 1;
            self.change(env, Entry::Remove { number: env.ledger.attempts, key: key.filter(|_| !is_all) });
        }
    }

    /// SYNCSET FORCE
    pub(crate) fn force(&mut self) {
        if let Ok(order) = forced_election(self.data.state.is_loading, self.data.state.leads()) {
            self.data.tell_sync_set(order);
        }
    }

    /// Runs a command that `quorate status` has printed; without words, backs the data up. None of them may give up a write.
    pub(crate) fn obey(&mut self, env: &mut Env, words: &[&str]) {
        let follow = |host: &str, by| Order::Follow { to: Addr::new(host, PORT), by };
        match words {
            [] => {
                for write in self.data.writes.clone().iter() {
                    self.data.directory.aside.set(write, true);
                }
            }
            ["REPLICAOF", "NO", "ONE"] => drop(self.command(env, Order::Lead)),
            ["REPLICAOF", host, _] => drop(self.command(env, follow(host, Authority::Operator))),
            ["REJOIN", host, _] if env.bug == Some(Bug::AdvisesReplicaof) => {
                self.command(env, follow(host, Authority::Operator));
            }
            ["REJOIN", host, _, more @ ..] => {
                if self.command(env, follow(host, Authority::Automatic)).starts_with('+') && more == ["NEWSHARD"] {
                    self.data.tell_sync_set(quorate_syncset::Input::Leave { leads: false });
                }
            }
            ["SYNCSET", "LEAVE"] => self.data.tell_sync_set(quorate_syncset::Input::Leave { leads: false }),
            ["SYNCSET", "FORCE"] => self.force(),
            ["CONFIG", "REWRITE"] => self.rewrite_config(),
            _ => unreachable!("status prints no {words:?}"),
        }
        self.data.is_given_up = false;
    }
}
