//! The orders that a server gets, and the faults of hosts.

use quorate_stdx::{Machine as _, ReplId};

use super::{Due, MS, World, folder_id};
use crate::planted::{Bugs, Planted};
use crate::sim::host::{Host, Loss, Process};
use crate::{Addr, Input, Membership, Saved, SyncSet, Voter};

impl World {
    /// An operator, a Sentinel or a cluster promotes a server.
    pub(crate) fn promote(&mut self, host: usize) {
        if !self.hosts[host].is_up {
            return;
        }
        // A primary ignores the order.
        if self.hosts[host].server().follows.is_none() {
            return;
        }
        self.note(host, || "is promoted".into());
        self.net.disconnect(host);
        let history = ReplId::random(&mut self.dice);
        let server = self.hosts[host].server_mut();
        server.forget_role();
        (server.follows, server.previous, server.history) = (None, Some(server.history), history);
        self.order(host, Input::Lead { takes_over: true });
    }

    /// An operator accepts that acknowledged writes are lost.
    pub(crate) fn force(&mut self, host: usize) {
        self.handle(host, Input::Force);
    }

    /// An operator or a cluster takes a server out of its shard. With `leads`, it goes on as an empty primary.
    pub(crate) fn leave(&mut self, host: usize, leads: bool) {
        self.handle(host, Input::Leave { leads });
        if leads {
            let server = self.hosts[host].server_mut();
            (server.list, server.has_lost) = (Vec::new(), true);
            self.promote(host);
        }
    }

    pub(crate) fn retire(&mut self, leader: usize, host: usize) {
        self.handle(
            leader,
            Input::Retire { voter: self.hosts[host].id, stays_out: std::time::Duration::from_secs(60) },
        );
    }

    pub(crate) fn follow(&mut self, host: usize, source: usize) {
        let follows = self.hosts[host].server().follows;
        if !self.hosts[host].is_up || host == source || follows == Some(source) {
            return;
        }
        self.note(host, || format!("follows host {source}"));
        self.net.disconnect(host);
        let server = self.hosts[host].server_mut();
        server.forget_role();
        server.follows = Some(source);
        self.order(host, Input::Follow);
    }

    // ---- faults -----------------------------------------------------------------------------------------

    pub(crate) fn freeze(&mut self, host: usize, time: u64) {
        self.note(host, || format!("freezes for {} ms", time / MS));
        let until = self.now + time;
        let host = &mut self.hosts[host];
        host.frozen_until = host.frozen_until.max(until);
        if host.has_data() {
            host.server_mut().was_frozen = true;
        }
    }

    /// Lets the thread of a machine or voter do nothing for a while. The host goes on.
    pub(crate) fn stall(&mut self, host: usize, time: u64) {
        self.note(host, || format!("has a thread that stalls for {} ms", time / MS));
        let busy_until = &mut self.hosts[host].busy_until;
        *busy_until = (*busy_until).max(self.now + time);
    }

    pub(crate) fn crash(&mut self, index: usize, loss: Loss) {
        if !self.hosts[index].is_up {
            return;
        }
        self.note(index, || format!("crashes and loses: {loss:?}"));
        self.net.disconnect(index);
        let host = &mut self.hosts[index];
        (host.is_up, host.frozen_until, host.busy_until) = (false, 0, 0);
        host.boot += 1;
        let unfinished = host.writing.take().map(|write| write.saved).or(host.saving.take().map(|(_, saved)| saved));
        if let Some(saved) = unfinished.filter(|_| self.dice.below(2) == 0) {
            host.saved = saved;
        }
        if loss == Loss::Folder {
            host.folders += 1;
            host.id = folder_id(host.name, host.folders);
            host.saved = Saved::default();
        }
        if !host.has_data() {
            return;
        }
        let server = host.server_mut();
        // The disk may not know of an earlier loss yet.
        server.is_sure = loss == Loss::Nothing && !server.is_loading && server.machine.view().is_complete;
        let kept = match loss {
            Loss::Nothing | Loss::Certainty => return,
            Loss::Tail => self.dice.below(server.list.len() as u64 + 1) as usize,
            Loss::Folder => 0,
        };
        server.list.truncate(kept);
        if loss == Loss::Folder {
            server.history = ReplId::random(&mut self.dice);
        }
        server.has_lost = true;
    }

    /// Gives a host another address. Another host may have had it before.
    pub(crate) fn relocate(&mut self, host: usize) {
        let number = self.dice.below(3);
        let addr = Addr { host: format!("{}{number}", ["x", "y"][self.dice.below(2) as usize]), port: 1 };
        if self.find(&addr).is_none() {
            self.crash(host, Loss::Nothing);
            self.note(host, || format!("moves to {}", addr.host));
            self.hosts[host].addr = addr;
            self.restart(host);
        }
    }

    pub(crate) fn restart(&mut self, index: usize) {
        if self.hosts[index].is_up {
            return;
        }
        self.note(index, || "starts".into());
        let now = self.clock(index);
        let (seed, history) = (self.dice.next_u64(), ReplId::random(&mut self.dice));
        let host = &self.hosts[index];
        let (config, saved) = (self.config(host.id, host.addr.clone()), host.saved.clone());
        let host = &mut self.hosts[index];
        host.is_up = true;
        let server = match &mut host.process {
            Process::Witness(voter) => {
                **voter = Voter::new(host.id, saved, now.mono);
                return voter.plant(Bugs::of(&config));
            }
            Process::Server(server) => server,
        };
        let is_intact = std::mem::replace(&mut server.is_sure, true) || self.planted == Some(Planted::TrustsSettings);
        server.forget_process(SyncSet::new(config, saved, seed, now));
        server.machine.handle(now, Input::Loaded { is_intact });
        let role = match server.follows {
            Some(_) => Input::Follow,
            None => Input::Lead { takes_over: false },
        };
        if server.follows.is_none() {
            (server.previous, server.history) = (Some(server.history), history);
        }
        self.drain(index);
        self.report(index);
        self.order(index, role);
        let boot = self.hosts[index].boot;
        let first = self.now + self.dice.below(20 * MS);
        self.put(first, Due::Beat { host: index, boot }, false);
    }

    fn others(&self, host: usize) -> impl Iterator<Item = &Host> {
        self.hosts.iter().enumerate().filter(move |(other, _)| *other != host).map(|(_, other)| other)
    }

    /// The membership that holds, and all newer ones, also those that are still being written. `None` if too few voters
    /// know which one holds, because others have lost their folders.
    fn counting(&self) -> Option<Vec<&Membership>> {
        let shard = self.shard()?;
        let first = self.answers().holding()?.number();
        let states = self.hosts.iter().flat_map(|host| {
            let writing = host.writing.as_ref().map(|write| &write.saved);
            let saving = host.saving.as_ref().map(|(_, saved)| saved);
            writing.into_iter().chain(saving).chain([&host.saved])
        });
        let all = states.filter_map(|saved| saved.votes.get(&shard)?.membership.as_ref());
        Some(all.filter(|membership| membership.number() >= first).collect())
    }

    /// Whether a fault may take the data of a server: each sync set that may count must keep a member with all data.
    pub(crate) fn may_lose(&self, host: usize) -> bool {
        let is_kept = |membership: &&Membership| {
            self.others(host).any(|other| membership.sync.contains(&other.id) && other.is_whole())
        };
        self.counting().is_some_and(|counting| counting.iter().all(is_kept))
    }

    /// Whether a fault may take the folder, too. A majority of the voters must remain. And there must be no other
    /// server without a shard, because both together could found one.
    pub(crate) fn may_lose_folder(&self, host: usize) -> bool {
        let has_majority = |membership: &&Membership| {
            let voters = self.others(host).filter(|other| membership.voters.contains_key(&other.id));
            voters.count() >= membership.majority()
        };
        let is_majority_left = self.counting().is_some_and(|counting| counting.iter().all(has_majority));
        let mut others = self.others(host).filter(|other| other.has_data());
        let is_witness = !self.hosts[host].has_data();
        is_majority_left && (is_witness || others.all(|other| other.saved.shard.is_some()) && self.may_lose(host))
    }
}
