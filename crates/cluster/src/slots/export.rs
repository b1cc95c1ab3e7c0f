//! The source's side of a slot migration (an export): which slots go where, how far they are, and when writes must wait.

use quorate_stdx::{Mono, UnixMs};

use crate::cluster::Cluster;
use crate::event::Event;
use crate::interface::Output;
use crate::slots::transfer::{Ending, ExportNews, TransferId, TransferView};
use crate::timers::{CLAIM_TIME, LONGEST_SLOT_HOLD, VERDICT_PERIOD};
use crate::{Epoch, NodeId, SavedGrant, Slots};

/// When the target is at most this many bytes behind, writes are held back while it gets the rest.
const NEAR: u64 = 256 << 10;
/// Writes to the slots wait when the target is further behind than the first value, until it is closer than the second, in bytes.
/// So the target catches up however fast clients write.
const THROTTLE: (u64, u64) = (8 << 20, 1 << 20);

/// Why a migration has failed whose granted slots its source has taken back.
pub(crate) const TAKEN_BACK: &str = "The target node is down; this node keeps the slots";

/// Slots that move from this node to another primary.
#[derive(Debug, Clone, Default)]
pub(crate) struct SlotExport {
    pub(crate) to: NodeId,
    pub(crate) slots: Slots,
    stage: Stage,
    /// Writes wait because the target is too far behind.
    is_throttled: bool,
    /// A slot whose writes wait until a large value is copied.
    contended: Option<u16>,
    behind: u64,
    created: UnixMs,
    updated: UnixMs,
    heard: UnixMs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Connecting,
    Copying,
    Following,
    /// The last writes to the slots are ending.
    Holding {
        since: Mono,
    },
    /// No write to the slots runs. The rest of the log, up to this offset, is under way to the target.
    Draining {
        since: Mono,
        upto: u64,
    },
    Granted {
        epoch: Epoch,
        ask_at: Mono,
        lost_since: Option<Mono>,
    },
}

impl SlotExport {
    fn new(to: NodeId, slots: Slots, now: UnixMs) -> SlotExport {
        SlotExport { to, slots, created: now, updated: now, heard: now, ..SlotExport::default() }
    }

    /// Whether writes to its slots wait.
    pub(crate) fn holds(&self) -> bool {
        self.is_throttled || self.is_drained()
    }

    /// Whether keys or writes flow to the target. The other stages mostly wait for round trips and disks.
    pub(crate) fn is_copying(&self) -> bool {
        matches!(self.stage, Stage::Copying | Stage::Following)
    }

    /// Whether the target has all keys of the slots, or nearly all.
    pub(crate) fn is_drained(&self) -> bool {
        matches!(self.stage, Stage::Holding { .. } | Stage::Draining { .. } | Stage::Granted { .. })
    }

    pub(crate) fn is_granted(&self) -> bool {
        matches!(self.stage, Stage::Granted { .. })
    }

    fn word(&self) -> &'static str {
        match self.stage {
            Stage::Connecting => "connecting",
            Stage::Copying => "snapshotting",
            Stage::Following => "waiting-to-pause",
            Stage::Holding { .. } | Stage::Draining { .. } => "failover-paused",
            Stage::Granted { .. } => "failover-granted",
        }
    }

    fn view(&self, id: TransferId, source: NodeId) -> TransferView {
        let begun = TransferView::new(id, self.slots.clone(), source, self.to, self.created);
        let SlotExport { updated, heard, behind, .. } = *self;
        TransferView { exports: true, state: self.word(), updated, heard, behind, ..begun }
    }
}

impl Cluster {
    /// Slots whose writes wait.
    pub(crate) fn held(&self) -> Slots {
        if self.config.has(crate::config::Planted::HoldsNothing) {
            return Slots::none();
        }
        let given = self.exports.values().filter(|export| export.holds()).map(|export| &export.slots);
        // Until the source knows the claim, a fault can give the slots back to its shard, without the writes since.
        let revocable = if self.config.is_durable { self.unconfirmed() } else { Slots::none() };
        let contended: Slots = self.exports.values().filter_map(|export| export.contended).collect();
        given.chain(self.claims_in_doubt()).fold(revocable.union(&contended), |held, slots| held.union(slots))
    }

    /// Whether a migration exports or imports the slot.
    pub(crate) fn is_transferred(&self, slot: u16) -> bool {
        self.exports.values().any(|export| export.slots.has(slot)) || self.has_import_of(slot)
    }

    /// CLUSTER MIGRATESLOTS: starts all of the migrations, or none.
    pub(crate) fn start_exports(&mut self, offers: Vec<(Slots, NodeId)>) -> Result<(), String> {
        let mut all = Slots::none();
        for (slots, to) in &offers {
            self.may_export(slots, *to)?;
            if !slots.intersection(&all).is_empty() {
                return Err("Slot ranges in migrations overlap".into());
            }
            all = all.union(slots);
        }
        for (slots, to) in offers {
            let id = TransferId::random(&mut self.rng);
            self.start_export(id, slots, to);
        }
        Ok(())
    }

    /// [`Cluster::may_export`] must allow it.
    pub(crate) fn start_export(&mut self, id: TransferId, slots: Slots, to: NodeId) {
        let address = self.nodes[to].address.clone();
        let ip = address.ip.expect("no export to a node without an address is allowed").to_string();
        self.announce(Event::ExportBegins { id, to, count: slots.len() });
        self.push(Output::StartExport { id, slots: slots.clone(), ip, port: address.port });
        self.exports.insert(id, SlotExport::new(to, slots, self.now.unix));
    }

    pub(crate) fn may_export(&self, slots: &Slots, to: NodeId) -> Result<(), String> {
        if !self.myself().is_primary() {
            return Err("Slot migration can only be used on primary nodes.".into());
        }
        let is_apart = self.has_abandoned_migration() && !self.migrating.keys().any(|slot| slots.has(*slot));
        if !self.migrating.is_empty() && !is_apart {
            return Err("Slots are being manually migrated, please finish it first".into());
        }
        if !self.importing.is_empty() && !is_apart {
            return Err("Slots are being manually imported, please finish it first".into());
        }
        let owners: std::collections::BTreeSet<_> = slots.iter().map(|slot| self.owner(slot)).collect();
        if let Some(slot) = slots.iter().find(|slot| self.owner(*slot).is_none()) {
            return Err(format!("Slot {slot} has no node served"));
        }
        if owners.len() > 1 {
            return Err("Requested slots span multiple shards".into());
        }
        let Some(target) = self.nodes.get(to).filter(|node| !node.is_in_handshake()) else {
            return Err(format!("Unknown node name: {to}"));
        };
        if !owners.contains(&Some(self.me)) {
            return Err("Slots are not served by this node.".into());
        }
        if to == self.me {
            return Err("Target node can not be this node".into());
        }
        if !target.is_primary() {
            return Err("Target node is not a primary".into());
        }
        if target.address.ip.is_none() {
            return Err("Target node has no known address".into());
        }
        let ours = |slot: &u16| self.exports.values().any(|export| export.slots.has(*slot));
        if let Some(slot) = slots.iter().find(ours) {
            return Err(format!("I am already migrating slot {slot}."));
        }
        let is_in_doubt = |slot: &u16| self.claims_in_doubt().any(|slots| slots.has(*slot));
        match slots.iter().find(is_in_doubt) {
            Some(slot) => Err(format!("The previous owner of slot {slot} has not confirmed yet that it is ours.")),
            None => Ok(()),
        }
    }

    /// CLUSTER CANCELSLOTMIGRATIONS. Granted slots are not cancelled: the target decides about them.
    pub(crate) fn cancel_exports(&mut self) -> Result<(), String> {
        if self.exports.values().all(SlotExport::is_granted) {
            return Err("No migrations ongoing".into());
        }
        self.cancel_exports_where(|_| true);
        Ok(())
    }

    /// Cancels the chosen migrations that have not been granted yet.
    pub(crate) fn cancel_exports_where(&mut self, is_meant: impl Fn(&Slots) -> bool) {
        let open = self.exports.iter().filter(|(_, export)| !export.is_granted() && is_meant(&export.slots));
        let ids: Vec<_> = open.map(|(id, _)| *id).collect();
        for id in ids {
            self.end_export(id, Ending::Cancelled);
        }
    }

    /// Returns whether the migration was running, and had not been granted yet.
    pub(crate) fn cancel_export(&mut self, id: TransferId) -> bool {
        let is_open = self.exports.get(&id).is_some_and(|export| !export.is_granted());
        if is_open {
            self.end_export(id, Ending::Cancelled);
        }
        is_open
    }

    pub(crate) fn on_export_progress(&mut self, id: TransferId, news: ExportNews) {
        let now = self.now;
        let Some(export) = self.exports.get_mut(&id) else { return };
        if !matches!(news, ExportNews::Broken(_)) {
            export.heard = now.unix;
        }
        match (news, export.stage) {
            (ExportNews::Accepted, Stage::Connecting) => self.set_stage(id, Stage::Copying),
            (ExportNews::Copied, Stage::Copying) => {
                self.set_stage(id, Stage::Following);
                self.judge_distance(id);
            }
            (ExportNews::Behind(bytes), _) => {
                export.behind = bytes;
                self.judge_distance(id);
            }
            (ExportNews::Contended(slot), _) => {
                export.contended = slot;
                self.is_map_dirty = true;
            }
            // The target may confirm an earlier attempt only now. The log has grown since.
            (ExportNews::Drained(reached), Stage::Draining { upto, .. }) if reached >= upto => self.grant(id),
            (ExportNews::Outdated(epoch), Stage::Granted { .. }) => {
                self.current_epoch = self.current_epoch.max(epoch);
                self.is_conf_dirty = true;
                self.grant(id);
            }
            (ExportNews::Verdict(true), Stage::Granted { epoch, .. }) => self.believe(id, epoch),
            // The refused request may have come behind a grant that the target has accepted.
            (ExportNews::Refused(_), Stage::Granted { .. }) => self.ask_for_verdict(id),
            (ExportNews::Refused(why), _) => self.end_export(id, Ending::Failed(why)),
            (ExportNews::Verdict(false), Stage::Granted { .. }) => {
                self.end_export(id, Ending::Failed("The target node has not taken the slots".into()));
            }
            (ExportNews::Broken(why), _) if self.config.has(crate::config::Planted::WritesInDoubt) => {
                self.end_export(id, Ending::Failed(why));
            }
            // Now only the target knows whether it has taken the slots.
            (ExportNews::Broken(_), Stage::Granted { .. }) => self.ask_for_verdict(id),
            (ExportNews::Broken(why), _) => self.end_export(id, Ending::Failed(why)),
            _ => {} // It comes too late to matter.
        }
    }

    fn set_stage(&mut self, id: TransferId, stage: Stage) {
        let export = self.exports.get_mut(&id).expect("the caller has looked it up");
        export.stage = stage;
        export.updated = self.now.unix;
        // This may change which writes wait.
        self.is_map_dirty = true;
    }

    /// Holds writes back if the target is close enough to get the slots, or too far behind.
    fn judge_distance(&mut self, id: TransferId) {
        let since = self.now.mono;
        let export = self.exports.get_mut(&id).expect("the caller has looked it up");
        let (far, near) = THROTTLE;
        let was_throttled = export.is_throttled;
        export.is_throttled = export.behind > if was_throttled { near } else { far };
        self.is_map_dirty |= export.is_throttled != was_throttled;
        if export.stage == Stage::Following && export.behind <= NEAR {
            self.set_stage(id, Stage::Holding { since });
            self.holds_due.push(id);
        }
    }

    /// No write to the slots runs any more, and the log ends at `offset`.
    pub(crate) fn on_slots_held(&mut self, id: TransferId, offset: u64) {
        let Some(Stage::Holding { since }) = self.exports.get(&id).map(|export| export.stage) else { return };
        self.set_stage(id, Stage::Draining { since, upto: offset });
        self.push(Output::Drain { id, upto: offset });
    }

    /// Whether another primary may have claimed slots that this node granted to it. Until that is settled, this node takes no
    /// greater epoch: it would defend the slots against the claim.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.exports.values().any(SlotExport::is_granted)
    }

    /// The slots that `node` may claim, because it has all of their keys.
    pub(crate) fn granted_to(&self, node: NodeId) -> Slots {
        let granted = self.exports.values().filter(|export| export.is_granted() && export.to == node);
        granted.map(|export| &export.slots).sum()
    }

    /// The target has everything: allows it to claim the slots. nodes.conf must remember this, or this node would serve the slots
    /// again after a crash.
    fn grant(&mut self, id: TransferId) {
        let epoch = self.current_epoch.next();
        // Each epoch is granted only once.
        self.current_epoch = epoch;
        let ask_at = self.now.mono + CLAIM_TIME;
        self.set_stage(id, Stage::Granted { epoch, ask_at, lost_since: None });
        self.persist();
        self.push(Output::Grant { id, epoch });
    }

    /// The grants, for nodes.conf.
    pub(crate) fn to_saved_grants(&self) -> Vec<SavedGrant> {
        let saved = |(id, export): (&TransferId, &SlotExport)| match export.stage {
            Stage::Granted { epoch, .. } => {
                Some(SavedGrant { id: *id, other: export.to, epoch, slots: export.slots.clone() })
            }
            _ => None,
        };
        self.exports.iter().filter_map(saved).collect()
    }

    /// Restores the grants that were not settled when this node stopped.
    pub(crate) fn adopt_saved_grants(&mut self, granted: Vec<SavedGrant>) {
        if self.config.has(crate::config::Planted::ForgetsGrants) {
            return;
        }
        let now = self.now;
        for SavedGrant { id, other: to, epoch, slots } in granted {
            let stage = Stage::Granted { epoch, ask_at: now.mono, lost_since: None };
            self.current_epoch = self.current_epoch.max(epoch);
            self.announce(Event::TransferInDoubt { id, node: to });
            self.exports.insert(id, SlotExport { stage, ..SlotExport::new(to, slots, now.unix) });
        }
    }

    /// The target has claimed the slots with the granted epoch.
    fn believe(&mut self, id: TransferId, epoch: Epoch) {
        let export = &self.exports[&id];
        let to = export.to;
        let slots = export.slots.clone();
        if let Some(target) = self.nodes.get_mut(to) {
            target.raise_epoch(epoch);
        }
        self.current_epoch = self.current_epoch.max(epoch);
        self.take_over(crate::slots::claims::Claim { node: to, config_epoch: epoch, slots: &slots });
    }

    fn ask_for_verdict(&mut self, id: TransferId) {
        let now = self.now.mono;
        let export = self.exports.get_mut(&id).expect("the caller has looked it up");
        if let Stage::Granted { ask_at, .. } = &mut export.stage {
            *ask_at = now + VERDICT_PERIOD;
        }
        let to = export.to;
        let slots = export.slots.clone();
        let Some(address) = self.nodes.get(to).map(|node| node.address.clone()) else { return };
        if let Some(ip) = address.ip {
            self.push(Output::AskVerdict { id, slots, ip: ip.to_string(), port: address.port });
        }
    }

    /// Runs at each tick, and when slots or nodes have changed.
    pub(crate) fn tend_exports(&mut self) {
        for id in self.exports.keys().copied().collect::<Vec<_>>() {
            self.tend_one(id);
        }
    }

    fn tend_one(&mut self, id: TransferId) {
        let now = self.now.mono;
        let export = &self.exports[&id];
        if self.owns(export.to, &export.slots) {
            self.end_export(id, Ending::Success);
            if self.config.is_durable {
                // The target's clients wait for this.
                self.persist();
                self.tell(|_| true);
            }
            return;
        }
        if !self.owns(self.me, &export.slots) || !self.myself().is_primary() {
            return self.end_export(id, Ending::Failed("This node no longer owns the slots".into()));
        }
        let to = export.to;
        let is_lost = self.nodes.get(export.to).is_none_or(|target| target.is_failed() || !target.is_primary());
        match export.stage {
            Stage::Granted { epoch, ask_at, lost_since } => {
                let lost_since = if is_lost { lost_since.or(Some(now)) } else { None };
                let export = self.exports.get_mut(&id).expect("it was looked up");
                export.stage = Stage::Granted { epoch, ask_at, lost_since };
                let has_waited = lost_since.is_some_and(|since| now.since(since) > self.config.election_timeout());
                if has_waited || (is_lost && self.is_replaced(to)) {
                    self.take_back(id, epoch);
                } else if now >= ask_at {
                    self.ask_for_verdict(id);
                }
            }
            _ if is_lost => {
                self.end_export(id, Ending::Failed("The target node is down, or no longer a primary".into()))
            }
            Stage::Holding { since } | Stage::Draining { since, .. } if now.since(since) > LONGEST_SLOT_HOLD => {
                self.set_stage(id, Stage::Following);
            }
            _ => {}
        }
    }

    /// Whether a former replica of a node leads in its place and has announced its slots. If our slots are not among them, the new
    /// primary does not know the grant.
    pub(crate) fn is_replaced(&self, id: NodeId) -> bool {
        let Some(shard) = self.nodes.get(id).map(crate::node::Node::shard) else { return false };
        let leads = |node: &crate::node::Node| node.leads_shard() && !node.is_failed() && node.claims_heard;
        // A node that has just joined the shard may not have announced that to us.
        let is_of_it = |node: &crate::node::Node| node.shard() == shard || node.replaces == Some(id);
        self.nodes.iter().any(|node| node.id != id && node.id != self.me && is_of_it(node) && leads(node))
    }

    /// Takes granted slots back with a greater epoch than the granted one. A target that comes back later loses with its claim.
    fn take_back(&mut self, id: TransferId, granted: Epoch) {
        let epoch = self.current_epoch.max(granted).next();
        self.take_epoch(epoch);
        self.announce(Event::EpochSet(epoch));
        // The target has their keys. If a later epoch of its own wins all the same, the keys here are out of date.
        self.dirty = self.dirty.union(&self.exports[&id].slots);
        self.end_export(id, Ending::Failed(TAKEN_BACK.into()));
        self.persist();
        self.tell(|_| true);
    }

    /// Ends an export, successful or not.
    fn end_export(&mut self, id: TransferId, ending: Ending) {
        let export = self.exports.remove(&id).expect("the caller has looked it up");
        self.end_transfer(export.view(id, self.me), ending);
        self.push(Output::EndExport { id });
        self.is_conf_dirty |= export.is_granted();
    }

    /// Ends all exports before an event after which this node may not own the slots.
    pub(crate) fn abort_exports(&mut self, why: &str) {
        for id in self.exports.keys().copied().collect::<Vec<_>>() {
            self.end_export(id, Ending::Failed(why.to_owned()));
        }
    }

    /// CLUSTER GETSLOTMIGRATIONS: the current migrations, then the ended ones, the latest first.
    pub fn transfers(&self) -> Vec<TransferView> {
        let exports = self.exports.iter().map(|(id, export)| export.view(*id, self.me));
        let requested = self.requested.values().map(|requested| &requested.view);
        exports.chain(requested.chain(self.imports.values()).chain(&self.ended).cloned()).collect()
    }
}
