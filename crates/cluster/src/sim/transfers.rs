//! Slot migrations in the simulated cluster: the driver's part, with connections that break and writes that are counted.
//!
//! A slot's keys are represented by its number of writes. A draining source sends the counts of that moment, and the target has
//! them when they arrive. So in the end, the owner of a slot must hold every acknowledged write exactly once.

use std::collections::BTreeMap;
use std::time::Duration;

use super::checks::ensure;
use super::world::{Party, What, World};
use crate::{Answer, Epoch, ExportNews, Input, NodeId, Order, OrderId, Output, SLOTS, Slots, TransferId};

/// Time until silence is noticed.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Only every 512th slot holds keys.
const STRIDE: usize = 512;

/// The connection of an export.
#[derive(Debug, Clone, Copy)]
pub(super) struct Export {
    to: usize,
    /// The process at the other end, once it has answered.
    peer: Option<Party>,
}

/// A message from the source to the target.
#[derive(Debug, Clone)]
pub(super) enum Freight {
    Establish { from: NodeId, slots: Slots },
    Keys(BTreeMap<u16, u64>),
    Grant(Epoch),
    Ask { from: NodeId, slots: Slots },
}

/// An event for the source of a migration. Only the last one is for the target.
pub(super) enum Transfer {
    /// Its message reaches this host.
    Arrived(usize, Freight),
    /// The answer of this host comes back.
    Answered(usize, ExportNews),
    Copied,
    Lost,
    ImportClosed,
}

impl World {
    /// Performs an output for migrations.
    pub(super) fn perform_transfer(&mut self, source: Party, output: Output) {
        let host = source.host;
        let from = self.id(source.host);
        match output {
            Output::StartExport { id, slots, ip, .. } => {
                let to = self.host_at(&ip);
                self.process(host).exports.insert(id, Export { to, peer: None });
                self.dispatch(source, id, to, Freight::Establish { from, slots });
            }
            Output::HoldSlots { id } => self.hand(host, Input::SlotsHeld { id, offset: 0 }),
            Output::Drain { id, .. } => {
                let Some(export) = self.process(host).exports.get(&id).copied() else { return };
                let slots = self.node(host).exports[&id].slots.clone();
                let keys = self.data[host].iter().filter(|(slot, _)| slots.has(**slot));
                let keys = keys.map(|(slot, count)| (*slot, *count)).collect();
                self.dispatch(source, id, export.to, Freight::Keys(keys));
            }
            Output::Grant { id, epoch } => {
                let Some(export) = self.process(host).exports.get(&id).copied() else { return };
                self.dispatch(source, id, export.to, Freight::Grant(epoch));
            }
            Output::AskVerdict { id, slots, ip, .. } => {
                self.dispatch(source, id, self.host_at(&ip), Freight::Ask { from, slots });
            }
            Output::EndExport { id } => {
                let Some(export) = self.process(host).exports.remove(&id) else { return };
                let after = if self.can_talk(host, export.to) { Duration::from_millis(1) } else { TIMEOUT };
                self.close_import(id, export, after);
            }
            Output::DropKeys(slots) => {
                self.data[host].retain(|slot, _| !slots.has(*slot));
                self.change_keys(host, |keys| keys.retain(|(slot, _)| !slots.has(*slot)));
            }
            other => unreachable!("{other:?} concerns no migration"),
        }
    }

    /// The connection of an export is closed. The target notices this after the given time.
    pub(super) fn close_import(&mut self, id: TransferId, export: Export, after: Duration) {
        if let Some(peer) = export.peer {
            self.after(after, peer, What::Transfer(id, Box::new(Transfer::ImportClosed)));
        }
    }

    fn dispatch(&mut self, source: Party, id: TransferId, to: usize, freight: Freight) {
        let is_slow = matches!(freight, Freight::Keys(_));
        let delay = self.delay() + if is_slow { self.rng.millis(0..200) } else { Duration::ZERO };
        self.after(delay, source, What::Transfer(id, Box::new(Transfer::Arrived(to, freight))));
    }

    pub(super) fn on_transfer(&mut self, party: Party, id: TransferId, event: Transfer) {
        let host = party.host;
        match (event, self.process(host).exports.get(&id).copied()) {
            (Transfer::Arrived(to, _) | Transfer::Answered(to, _), _) if !self.can_talk(host, to) => {
                self.lose(party, id)
            }
            (Transfer::Arrived(to, freight), _) => self.arrive(party, id, to, freight),
            (Transfer::Answered(_, news @ ExportNews::Verdict(_)), _) | (Transfer::Answered(_, news), Some(_)) => {
                let has_begun = news == ExportNews::Accepted;
                self.hand(host, Input::ExportProgress { id, news });
                if has_begun && self.lives(party) {
                    // The keys take a while. The writes that are counted follow when the source drains.
                    let slots = self.node(host).exports.get(&id).map_or(0, |export| export.slots.len());
                    let delay = match self.slot_copy_time {
                        Some(time) => time * slots as u32,
                        None => self.rng.millis(10..2010),
                    };
                    self.after(delay, party, What::Transfer(id, Box::new(Transfer::Copied)));
                }
            }
            (Transfer::Copied, Some(Export { to, peer: Some(peer) }))
                if self.lives(peer) && self.can_talk(host, to) =>
            {
                self.hand(host, Input::ExportProgress { id, news: ExportNews::Copied });
            }
            (Transfer::Copied, Some(_)) => self.lose(party, id),
            (Transfer::Lost, Some(export)) => {
                self.process(host).exports.remove(&id);
                self.close_import(id, export, TIMEOUT);
                self.hand(host, Input::ExportProgress { id, news: ExportNews::Broken("timed out".into()) });
            }
            (Transfer::ImportClosed, _) => self.hand(host, Input::ImportClosed { id }),
            (Transfer::Answered(..) | Transfer::Copied | Transfer::Lost, None) => {}
        }
    }

    /// Delivers a message, unless a process or the connection is gone.
    fn arrive(&mut self, source: Party, id: TransferId, to: usize, freight: Freight) {
        let Some(target) = self.party(to) else { return self.lose(source, id) };
        let asks = matches!(freight, Freight::Ask { .. });
        if !asks {
            let Some(export) = self.process(source.host).exports.get_mut(&id) else { return };
            if *export.peer.get_or_insert(target) != target {
                return self.lose(source, id); // It is another process, which does not know this connection.
            }
        }
        if let Some(news) = self.receive(target.host, id, freight) {
            let delay = self.delay() + self.rng.millis(0..200);
            self.after(delay, source, What::Transfer(id, Box::new(Transfer::Answered(to, news))));
        } else if !self.lives(target) {
            self.lose(source, id); // The target died over the message, and will not answer.
        }
    }

    /// Lets the target process a message, and returns its answer.
    fn receive(&mut self, host: usize, id: TransferId, freight: Freight) -> Option<ExportNews> {
        match freight {
            Freight::Establish { from, slots } => {
                let is_empty = !self.data[host].keys().any(|slot| slots.has(*slot));
                match self.ask(host, Order::ImportSlots { id, from, slots, is_empty })? {
                    Answer::Refused(why) => Some(ExportNews::Refused(why)),
                    _ => Some(ExportNews::Accepted),
                }
            }
            Freight::Keys(keys) => {
                if !self.node(host).imports.contains_key(&id) {
                    return Some(ExportNews::Refused("it is no more".into()));
                }
                self.data[host].extend(keys);
                Some(ExportNews::Drained(0))
            }
            Freight::Grant(epoch) => match self.ask(host, Order::Granted { id, epoch })? {
                Answer::Outdated(epoch) => Some(ExportNews::Outdated(epoch)),
                Answer::Refused(why) => Some(ExportNews::Refused(why)),
                _ => None,
            },
            Freight::Ask { from, slots } => match self.ask(host, Order::Verdict { id, from, slots })? {
                Answer::Word(word) => Some(ExportNews::Verdict(word == "TAKEN")),
                _ => None,
            },
        }
    }

    fn ask(&mut self, host: usize, order: Order) -> Option<Answer> {
        self.claims = matches!(order, Order::Granted { .. });
        self.hand(host, Input::Ordered { by: OrderId(1), order });
        self.claims = false;
        // The target may have died over the order.
        self.processes[host].as_mut()?.answer.take()
    }

    /// The source will notice that the connection is gone.
    fn lose(&mut self, source: Party, id: TransferId) {
        self.after(TIMEOUT, source, What::Transfer(id, Box::new(Transfer::Lost)));
    }

    /// Moves a quarter of a host's slots to another host, if it has any.
    pub(super) fn migrate(&mut self, host: usize, to: usize, share: usize) {
        let (Some(source), Some(target)) = (&self.machines[host], &self.machines[to]) else { return };
        let quarter = source.myself().slots.len() / 4;
        let slots: Slots = source.myself().slots.iter().skip(quarter * share).take(quarter).collect();
        let target = target.id();
        if !slots.is_empty() {
            self.order(host, Order::ExportSlots(vec![(slots, target)]));
        }
    }

    /// Lets clients write to slots that a host counts as its own.
    pub(super) fn write(&mut self, host: usize) {
        let Some(process) = &self.processes[host] else { return };
        for _ in 0..4 {
            let slot = (self.rng.index(usize::from(SLOTS) / STRIDE) * STRIDE) as u16;
            if process.takes_writes_to(slot) {
                *self.data[host].entry(slot).or_default() += 1;
                *self.acknowledged.entry(slot).or_default() += 1;
            }
        }
    }

    /// Whether the owner of each slot holds exactly the acknowledged writes, and no other host any.
    pub(super) fn check_writes(&self) -> Result<(), String> {
        for (&slot, &count) in &self.acknowledged {
            let owner = self.owner(slot)?;
            let held = self.data[owner].get(&slot).copied().unwrap_or_default();
            ensure(held == count, || {
                format!("host {owner} holds {held} writes of slot {slot}, of {count} that were acknowledged")
            })?;
            if let Some(other) = self.all().find(|host| *host != owner && self.data[*host].contains_key(&slot)) {
                return Err(format!("host {other} still holds keys of slot {slot}, which is host {owner}'s"));
            }
        }
        Ok(())
    }
}
