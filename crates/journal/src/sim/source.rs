//! A bank on shards, with the logs that real primaries write. Each account has a slot of its own.

use std::collections::{BTreeMap, BTreeSet};

use quorate_stdx::codec::Wire;
use quorate_stdx::{Mono, Offset, ReplId, Rng, Slots, wire};
use quorate_txn::TxnId;

use crate::{Derivation, Event, Inheritance, Mark, Op, Primary, Promotion, Service};

pub(super) const ACCOUNTS: u16 = 9;
pub(super) const SHARDS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Account {
    pub(super) balance: i64,
    pub(super) writes: u64,
}

wire!(struct Account { balance, writes });

pub(super) type Accounts = BTreeMap<u16, Account>;

/// A write to one account.
pub(super) enum Change {
    Add {
        amount: i64,
    },
    Set {
        account: Account,
    },
    Remove,
    /// The balance becomes that of the account `input`, plus `difference`.
    Derive {
        input: u16,
        difference: i64,
    },
}

wire!(enum Change { 1 => Add { amount }, 2 => Set { account }, 3 => Remove {}, 4 => Derive { input, difference } });

pub(super) fn write(slot: u16, change: Change) -> Op {
    Op::Write { slot, db: 0, request: change.encode(), spans_slots: false }
}

pub(super) fn apply(accounts: &mut Accounts, slot: u16, request: &[u8]) {
    match Change::decode(request).unwrap() {
        Change::Add { amount } => {
            let account = accounts.entry(slot).or_default();
            account.balance += amount;
            account.writes += 1;
        }
        Change::Set { account } => _ = accounts.insert(slot, account),
        Change::Remove => _ = accounts.remove(&slot),
        Change::Derive { input, difference } => {
            let balance = accounts.get(&input).map_or(0, |account| account.balance) + difference;
            accounts.entry(slot).or_default().balance = balance;
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Fork {
    pub(super) previous: ReplId,
    pub(super) promotion: Promotion,
}

/// The number of writes that an account had when one was acknowledged.
#[derive(Debug)]
pub(super) struct Acknowledged {
    pub(super) at: Mono,
    pub(super) slot: u16,
    pub(super) writes: u64,
}

pub(super) struct Shard {
    pub(super) history: ReplId,
    pub(super) fork: Option<Fork>,
    earlier_branches: Vec<Mark>,
    pub(super) inherited: Vec<Inheritance>,
    pub(super) log: Vec<Event>,
    /// The number of events that no failover loses.
    replicated_events: usize,
    pub(super) accounts: Accounts,
    pub(super) owns: Slots,
    pub(super) service: Service,
    pub(super) ledger: Vec<Op>,
    pub(super) is_up: bool,
}

impl Shard {
    pub(super) fn end(&self) -> Offset {
        Offset(self.log.len() as u64)
    }

    pub(super) fn as_primary(&self) -> Primary {
        let end = Mark { history: self.history, offset: self.end() };
        Primary { slots: self.owns.clone(), branches: [&self.earlier_branches[..], &[end]].concat() }
    }

    fn append(&mut self, ops: Vec<Op>, is_replicated: bool) {
        for op in &ops {
            match op {
                Op::Write { slot, request, .. } => apply(&mut self.accounts, *slot, request),
                Op::Derive(derivation) => apply(&mut self.accounts, derivation.slot, &derivation.request),
                Op::Prepare(_) | Op::Commit(_) => self.ledger.push(op.clone()),
                Op::Applied(id) | Op::Abort(id) => self.ledger.retain(|open| *open != Op::Prepare(*id)),
                Op::Ran(_) => self.ledger.push(op.clone()),
                Op::Done(id) => self.ledger.retain(|open| *open != Op::Commit(*id) && *open != Op::Ran(*id)),
                Op::Owns(slots) => self.owns = slots.clone(),
                _ => {}
            }
        }
        self.log.push(Event { end: self.end().advance(1), db: 0, ops: ops.into() });
        if is_replicated {
            self.replicated_events = self.log.len();
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Migration {
    WholeSlot,
    /// The target takes a write on the way, and no record marks the move.
    ByKeys,
}

enum Step {
    Log(Vec<Op>),
    /// The slot's writes are acknowledged, and others may use it.
    Unlock(u16),
    Import(u16, bool),
    Hold(u16),
    /// Sends the past of the slot to the shard with this index.
    SendPast(u16, usize),
    Own(u16, bool),
    /// The slot may move again.
    Unpin(u16),
}

pub(super) struct Source {
    pub(super) shards: Vec<Shard>,
    /// The remaining steps of each transaction and migration, the next one last.
    pub(super) running: Vec<Running>,
    locked_slots: BTreeSet<u16>,
    pinned_slots: Vec<u16>,
    pub(super) acknowledged: Vec<Acknowledged>,
    /// A shard has lost writes, or a slot has moved without a record.
    pub(super) may_lack_proof: bool,
    /// Half of the transactions have no decider, as in a store with causal pipelines.
    has_shares: bool,
}

pub(super) struct Running(Vec<(usize, Step)>);

impl Source {
    pub(super) fn new(rng: &mut Rng, has_shares: bool) -> Source {
        let shard = |index: usize| {
            let slots: Slots = (0..ACCOUNTS).filter(|slot| usize::from(*slot) % SHARDS == index).collect();
            let rest = if index == 0 { Slots::of_range(ACCOUNTS, 16383) } else { Slots::none() };
            let mut shard = Shard {
                history: ReplId::random(rng),
                fork: None,
                earlier_branches: Vec::new(),
                inherited: Vec::new(),
                log: Vec::new(),
                replicated_events: 0,
                accounts: Accounts::new(),
                owns: slots.union(&rest),
                service: Service { serves: slots.union(&rest), imports: Slots::none() },
                ledger: Vec::new(),
                is_up: true,
            };
            let account = Account { balance: 100, writes: 0 };
            shard.append(slots.iter().map(|slot| write(slot, Change::Set { account })).collect(), true);
            shard
        };
        let shards = (0..SHARDS).map(shard).collect();
        Source {
            shards,
            running: Vec::new(),
            locked_slots: BTreeSet::new(),
            pinned_slots: Vec::new(),
            acknowledged: Vec::new(),
            may_lack_proof: false,
            has_shares,
        }
    }

    /// A slot that can take a write now, with its shard.
    fn free_slot(&self, rng: &mut Rng) -> Option<(u16, usize)> {
        let slot = rng.below(ACCOUNTS.into()) as u16;
        if self.locked_slots.contains(&slot) {
            return None;
        }
        let owner = self.shards.iter().position(|shard| shard.is_up && shard.service.serves.has(slot))?;
        Some((slot, owner))
    }

    pub(super) fn transfer(&mut self, rng: &mut Rng, now: Mono) {
        let Some((from, decider)) = self.free_slot(rng) else { return };
        let Some((to, voter)) = self.free_slot(rng) else { return };
        let amount = 1 + rng.below(1000) as i64;
        let id = TxnId { process: 0, serial: rng.next_u64() };
        let take = write(from, Change::Add { amount: -amount });
        let put = write(to, Change::Add { amount });
        if decider == voter {
            self.shards[voter].append(vec![take, put], false);
            self.acknowledged.push(Acknowledged { at: now, slot: to, writes: self.shards[voter].accounts[&to].writes });
            return;
        }
        let mut steps = vec![(voter, Step::Log(vec![Op::Prepare(id)]))];
        if rng.below(8) == 0 {
            steps.push((decider, Step::Unlock(from)));
            steps.extend([(voter, Step::Log(vec![Op::Abort(id)])), (voter, Step::Unlock(to))]);
        } else if self.has_shares && id.serial.is_multiple_of(2) {
            steps.push((decider, Step::Log(vec![Op::Prepare(id)])));
            steps.extend([(decider, Step::Log(vec![take, Op::Ran(id)])), (decider, Step::Unlock(from))]);
            steps.extend([(voter, Step::Log(vec![put, Op::Ran(id)])), (voter, Step::Unlock(to))]);
            steps.extend([voter, decider].map(|shard| (shard, Step::Log(vec![Op::Abort(id), Op::Done(id)]))));
        } else {
            steps.extend([(decider, Step::Log(vec![take, Op::Commit(id)])), (decider, Step::Unlock(from))]);
            steps.extend([(voter, Step::Log(vec![put, Op::Applied(id)])), (voter, Step::Unlock(to))]);
            steps.push((decider, Step::Log(vec![Op::Done(id)])));
        }
        self.begin(&[from, to], steps);
    }

    /// Makes a balance anew from another one of its shard. It stays the same, unless a target has that input of another time.
    pub(super) fn derive(&mut self, rng: &mut Rng) {
        let Some((slot, owner)) = self.free_slot(rng) else { return };
        let Some((input, input_owner)) = self.free_slot(rng) else { return };
        if owner != input_owner {
            return;
        }
        let shard = &mut self.shards[owner];
        let difference = shard.accounts[&slot].balance - shard.accounts[&input].balance;
        let request = Change::Derive { input, difference }.encode();
        let derivation = Derivation { slot, db: 0, request, input_slots: vec![input] };
        shard.append(vec![Op::Derive(Box::new(derivation))], false);
    }

    pub(super) fn migrate(&mut self, rng: &mut Rng, method: Migration) {
        let Some((slot, from)) = self.free_slot(rng) else { return };
        if self.pinned_slots.contains(&slot) {
            return;
        }
        let to = (from + 1 + rng.below(SHARDS as u64 - 1) as usize) % SHARDS;
        self.shards[from].replicated_events = self.shards[from].log.len();
        let transfer = Box::new(ReplId::random(rng));
        let slots = Slots::of_range(slot, slot);
        let copy = (to, Step::Log(vec![write(slot, Change::Set { account: self.shards[from].accounts[&slot] })]));
        let drop = |shard| (shard, Step::Log(vec![write(slot, Change::Remove)]));
        let mut steps = Vec::new();
        if method == Migration::ByKeys {
            self.may_lack_proof = true;
            steps.extend([(from, Step::Own(slot, false)), copy, drop(from)]);
            steps.push((to, Step::Log(vec![write(slot, Change::Add { amount: 0 })])));
            steps.extend([(to, Step::Own(slot, true)), (to, Step::Unlock(slot))]);
        } else {
            steps.extend([
                (to, Step::Import(slot, true)),
                copy,
                (from, Step::Hold(slot)),
                (from, Step::SendPast(slot, to)),
            ]);
            steps.push((from, Step::Log(vec![Op::Give(transfer.clone(), slots.clone())])));
            steps.push((to, Step::Log(vec![Op::Take(transfer, slots)])));
            let (owner, loser, end) = match rng.below(5) {
                0 => (from, to, Step::Import(slot, false)),
                _ => (to, from, Step::Own(slot, false)),
            };
            steps.extend([(owner, Step::Own(slot, true)), (owner, Step::Unlock(slot)), (loser, end), drop(loser)]);
        }
        self.begin(&[slot], steps);
    }

    fn begin(&mut self, slots: &[u16], mut steps: Vec<(usize, Step)>) {
        self.locked_slots.extend(slots);
        self.pinned_slots.extend(slots);
        steps.extend(slots.iter().map(|slot| (0, Step::Unpin(*slot))));
        steps.reverse();
        self.running.push(Running(steps));
    }

    /// Takes the next step of something that runs.
    pub(super) fn step(&mut self, rng: &mut Rng, now: Mono) {
        let index = rng.below(self.running.len() as u64) as usize;
        // An old owner hears late that its slot is gone.
        let is_due = |(at, step): &mut (usize, Step)| {
            self.shards[*at].is_up && (!matches!(step, Step::Own(_, false)) || rng.below(40) == 0)
        };
        let Some(Running(steps)) = self.running.get_mut(index) else { return };
        let Some((at, step)) = steps.pop_if(is_due) else { return };
        let shard = &mut self.shards[at];
        let set = |slots: &mut Slots, slot, is_in| if is_in { slots.insert(slot) } else { slots.remove(slot) };
        match step {
            Step::Log(ops) => shard.append(ops, true),
            Step::Unlock(slot) => {
                self.locked_slots.remove(&slot);
                self.acknowledged.push(Acknowledged { at: now, slot, writes: shard.accounts[&slot].writes });
            }
            Step::Import(slot, is_on) => _ = set(&mut shard.service.imports, slot, is_on),
            Step::Hold(slot) => _ = shard.service.serves.remove(slot),
            Step::SendPast(slot, to) => {
                let end = Mark { history: shard.history, offset: shard.end() };
                shard.inherited.push(Inheritance { end, slots: Slots::of_range(slot, slot) });
                let earlier = shard.inherited.iter().filter(|it| it.slots.has(slot)).map(|it| it.end);
                for end in Vec::from_iter(earlier.chain(shard.as_primary().branches)) {
                    let inherited = &mut self.shards[to].inherited;
                    inherited.retain(|old| old.end.history != end.history || !old.slots.has(slot));
                    inherited.push(Inheritance { end, slots: Slots::of_range(slot, slot) });
                }
            }
            Step::Own(slot, is_owned) => {
                set(&mut shard.service.serves, slot, is_owned);
                shard.service.imports.remove(slot);
                let has_changed = set(&mut shard.owns, slot, is_owned);
                if has_changed {
                    shard.append(vec![Op::Owns(shard.owns.clone())], true);
                }
            }
            Step::Unpin(slot) => {
                let index = self.pinned_slots.iter().position(|pinned| *pinned == slot).expect("`begin` has pinned it");
                self.pinned_slots.swap_remove(index);
            }
        }
        self.running.retain(|running| !running.0.is_empty());
    }

    /// Promotes a replica, which lacks the writes that were not replicated if `loses_tail`.
    pub(super) fn promote(&mut self, rng: &mut Rng, now: Mono, at: usize, loses_tail: bool) {
        let shard = &mut self.shards[at];
        if loses_tail {
            let mut log = std::mem::take(&mut shard.log);
            self.may_lack_proof |= log.len() > shard.replicated_events;
            log.truncate(shard.replicated_events);
            shard.accounts = Accounts::new();
            shard.ledger = Vec::new();
            for event in log {
                shard.append(event.ops.into(), true);
            }
            let is_lost =
                |slot: u16, writes: u64| shard.service.serves.has(slot) && writes > shard.accounts[&slot].writes;
            self.acknowledged.retain(|write| !is_lost(write.slot, write.writes));
        }
        shard.fork = Some(Fork { previous: shard.history, promotion: Promotion { at: now, offset: shard.end() } });
        shard.earlier_branches = shard.as_primary().branches;
        shard.history = ReplId::random(rng);
        shard.is_up = true;
    }
}
