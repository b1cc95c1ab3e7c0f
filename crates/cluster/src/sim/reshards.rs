//! Slots that move key by key, as with `redis-cli --cluster reshard`, and a failover at every step. Also shards that become
//! replicas of another shard, whose primary fails before they have synced. Every key is counted.

use std::time::Duration;

use super::keys::Keys;
use super::world::{Fault, World};
use crate::{Asked, Order, Route, SLOTS, SlotOrder};

/// The slot that moves.
const SLOT: u16 = 0;
/// Number of keys in each filled slot.
const KEYS: u32 = 4;
/// The steps of a move: two set the slot states, one moves each key, and three announce the new owner.
const STEPS: usize = 2 + KEYS as usize + 3;

/// The faults between two steps. The source or the target dies, or its replica takes over manually. With `None`, only the
/// operator's tool dies.
const TROUBLES: [Option<Fault>; 5] =
    [Some(Fault::Crash(0)), Some(Fault::Crash(1)), Some(Fault::Failover(3)), Some(Fault::Failover(4)), None];
/// This many seeds in a row play every trouble after every step of a move. The next ones have other delays.
pub(super) const RESHARDS: u64 = (STEPS * TROUBLES.len()) as u64;

impl World {
    fn is_primary(&self, host: usize) -> bool {
        self.is(host, |machine| machine.myself().is_primary())
    }

    fn set_slot(&mut self, host: usize, slot: u16, order: SlotOrder) {
        let is_empty = !self.keys[host].iter().any(|(of, _)| *of == slot);
        self.order(host, Order::SetSlot { slot, order, is_empty });
    }

    /// MIGRATE of one key. Returns false if either end would refuse it.
    fn migrate_key(&mut self, from: usize, to: usize, key: (u16, u32)) -> bool {
        let asked = Asked { writes: true, readonly: false, asking: true, moves_keys: true };
        let takes = |host: usize| {
            let Some(process) = self.processes[host].as_ref().filter(|process| process.takes_writes()) else {
                return false;
            };
            let route = process.map.as_ref().map(|map| map.route(key.0, asked));
            self.is_primary(host) && matches!(route, Some(Route::Here | Route::HereIfPresent))
        };
        if !takes(from) || !takes(to) {
            return false;
        }
        self.change_keys(to, |keys| _ = keys.insert(key));
        self.change_keys(from, |keys| _ = keys.remove(&key));
        true
    }

    /// Whether a client that knows one node finds the key by following redirections.
    fn finds(&self, key: (u16, u32)) -> Result<(), String> {
        let mut asked = Asked { writes: false, readonly: false, asking: false, moves_keys: false };
        let mut host = self.all().find(|host| self.is_primary(*host)).ok_or("there is no primary")?;
        let mut way = vec![host];
        for _ in 0..5 {
            let process = self.processes[host].as_ref().ok_or("a client is sent to a host that is down")?;
            let map = process.map.as_ref().ok_or("a node has no map")?;
            let is_present = self.keys[host].contains(&key);
            let route = match map.route(key.0, asked) {
                Route::HereIfPresent => map.route_moving(key.0, 1, usize::from(is_present)),
                route => route,
            };
            let next = match route {
                Route::Here if is_present => return Ok(()),
                Route::Moved(place) | Route::Ask(place) => place.id,
                route => {
                    return Err(format!("key {key:?} is not where clients look for it: {route:?}, by way of {way:?}"));
                }
            };
            asked.asking = matches!(route, Route::Ask(_));
            host = self.hosts_where(|node| node.id() == next).pop().ok_or("a client is sent to an unknown node")?;
            way.push(host);
        }
        Err(format!("clients that look for key {key:?} are sent around: {way:?}"))
    }

    /// Like `redis-cli --cluster fix`: moves keys in the wrong place to the owner of their slot.
    fn fix(&mut self, slot: u16) -> Result<(), String> {
        let owner = self.owner(slot)?;
        for host in self.hosts_where(|node| node.myself().is_primary()) {
            let keys: Vec<_> = self.keys[host].iter().filter(|(of, _)| *of == slot && host != owner).copied().collect();
            for key in keys {
                if !self.migrate_key(host, owner, key) {
                    return Err(format!("key {key:?} can't be moved from host {host} to its owner, {owner}"));
                }
            }
            self.set_slot(host, slot, SlotOrder::Stable);
        }
        Ok(())
    }

    /// Whether exactly one primary has each key, and owns its slot.
    fn check_keys(&self, all: &Keys) -> Result<(), String> {
        for &key in all {
            let holders: Vec<usize> =
                self.all().filter(|host| self.is_primary(*host) && self.keys[*host].contains(&key)).collect();
            let [holder] = holders[..] else {
                return Err(format!("key {key:?} is lost or doubled: {holders:?} have it"));
            };
            if self.node(holder).owner(key.0) != Some(self.id(holder)) {
                return Err(format!("key {key:?} is with host {holder}, which doesn't own its slot"));
            }
        }
        Ok(())
    }

    /// Creates keys in slots of several primaries.
    fn fill(&mut self) -> Result<Keys, String> {
        let slots = [SLOT, SLOTS / 2, SLOTS - 1];
        let all: Keys = slots.iter().flat_map(|slot| (0..KEYS).map(|key| (*slot, key))).collect();
        for key in &all {
            self.change_keys(self.owner(key.0)?, |keys| _ = keys.insert(*key));
        }
        Ok(all)
    }

    /// Performs one step of the move of [`SLOT`] from the first host to the second. Returns false if the tool gives up.
    fn move_on(&mut self, step: usize) -> bool {
        if !self.is_primary(0) || !self.is_primary(1) {
            return false;
        }
        let source = self.id(0);
        let target = self.id(1);
        match step {
            0 => self.set_slot(1, SLOT, SlotOrder::Importing(source)),
            1 => self.set_slot(0, SLOT, SlotOrder::Migrating(target)),
            _ if step < 2 + KEYS as usize => return self.migrate_key(0, 1, (SLOT, step as u32 - 2)),
            _ => {
                let told = [1, 0, 2][step - 2 - KEYS as usize];
                self.set_slot(told, SLOT, SlotOrder::Node(target));
            }
        }
        true
    }

    /// Moves a slot key by key, with the trouble of the seed between two steps. Then the cluster has to settle by itself. Clients
    /// must find every key at once, and after a fix every key must be at its slot's owner.
    pub(super) fn play_reshard(&mut self) -> Result<(), String> {
        let case = (self.seed % RESHARDS) as usize;
        self.form_of(3, 1)?;
        let all = self.fill()?;
        let mut goes_on = true;
        for step in 0..STEPS {
            if step == case / TROUBLES.len() {
                match &TROUBLES[case % TROUBLES.len()] {
                    Some(fault) => self.fault_now(fault.clone()),
                    None => goes_on = false,
                }
                let pause = Duration::from_secs([0, 2, 4][self.dice.index(3)]);
                self.pass(pause)?;
            }
            goes_on = goes_on && self.move_on(step);
            let pause = self.dice.micros(0..3000);
            self.pass(pause)?;
        }
        self.await_lasting("all that are left to agree", World::survivors_agree)?;
        for key in &all {
            self.finds(*key)?;
        }
        self.start_all();
        self.await_agreement()?;
        for key in &all {
            self.finds(*key)?;
        }
        self.fix(SLOT)?;
        self.pass(Duration::from_secs(1))?;
        self.check_keys(&all)
    }

    /// The last primary has a single slot and a great offset. It gives the slot to the first primary, and its shard becomes
    /// replicas of that one. Before they have synced, the first primary fails: its own replica has to take over.
    pub(super) fn play_merger(&mut self) -> Result<(), String> {
        self.is_lopsided = true;
        self.form_of(4, 1)?;
        let all = self.fill()?;
        let last = self.primaries - 1;
        self.process(last).offset += 1_000_000;
        self.pass(Duration::from_secs(1))?;
        self.longest_sync = Duration::from_secs(20);
        let source = self.id(last);
        let target = self.id(0);
        self.set_slot(0, SLOTS - 1, SlotOrder::Importing(source));
        self.set_slot(last, SLOTS - 1, SlotOrder::Migrating(target));
        for key in 0..KEYS {
            if !self.migrate_key(last, 0, (SLOTS - 1, key)) {
                return Err("a key can't be moved although nothing has failed".into());
            }
        }
        self.set_slot(0, SLOTS - 1, SlotOrder::Node(target));
        self.set_slot(last, SLOTS - 1, SlotOrder::Node(target));
        let pause = self.dice.millis(0..4000);
        self.pass(pause)?;
        let fault = if self.dice.one_in(2) { Fault::Crash(0) } else { Fault::PowerOff(0) };
        self.fault_now(fault);
        self.await_lasting("all that are left to agree", World::survivors_agree)?;
        for key in &all {
            self.finds(*key)?;
        }
        self.fault_now(Fault::Start { host: 0, keeps_data: true });
        self.await_agreement()?;
        self.check_keys(&all)
    }
}
