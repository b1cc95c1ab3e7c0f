//! Carries out an order. `slots.rs` has the orders about single slots.

use std::time::Duration;

use crate::bus::packet::Heartbeat;
use crate::cluster::Cluster;
use crate::interface::{Consent, Output};
use crate::node::{Contact, Role};
use crate::orders::{Answer, Order};
use crate::timers::FORGOTTEN_BAN;
use crate::{Epoch, NodeId, ShardId, Slots};

impl Cluster {
    pub(crate) fn on_ordered(&mut self, order: Order) -> Answer {
        if self.is_unfit_for(&order) {
            return Answer::Refused(
                "This node is a witness and takes no data. Choose another node, or change its cluster-vote".into(),
            );
        }
        match order {
            Order::Meet { address } => {
                // Otherwise the members would tell each other to forget this node again.
                if self.rejoining.is_forgotten {
                    self.meet_estranged_nodes();
                }
                self.greet(address, Contact::Order);
                Answer::Ok
            }
            Order::Forget(node) => self.forget(node, FORGOTTEN_BAN).into(),
            Order::Replicate { primary, is_empty } => self.replicate(primary, is_empty).into(),
            Order::Rejoin => self.rejoin().into(),
            Order::JoinSecondCluster => self.join_second_cluster().into(),
            Order::Detach => {
                self.detach();
                Answer::Ok
            }
            Order::Reset { hard, is_empty } => self.reset(hard, is_empty).into(),
            Order::AddSlots(slots) => self.change_slots(&slots, true).into(),
            Order::DelSlots(slots) => self.change_slots(&slots, false).into(),
            Order::FlushSlots { is_empty } => self.flush_slots(is_empty).into(),
            Order::SetSlot { slot, order, is_empty } => self.set_slot(slot, order, is_empty).into(),
            Order::SetConfigEpoch(epoch) => self.set_config_epoch(epoch).into(),
            Order::BumpEpoch => {
                let word = if self.bump_epoch() { "BUMPED" } else { "STILL" };
                Answer::Word(format!("{word} {}", self.myself().config_epoch))
            }
            Order::SaveConfig => {
                self.persist();
                Answer::Ok
            }
            Order::Failover => self.check_plain_failover().map(|primary| self.begin_manual(primary)).into(),
            Order::FailoverForce => self.check_forced_failover().map(|_| self.begin_forced()).into(),
            Order::ExportSlots(offers) => self.start_exports(offers).into(),
            Order::CancelExports => self.cancel_exports().into(),
            Order::RequestImport(slots) => self.request_import(slots),
            Order::CancelTransfers(only) => self.cancel_transfers(only),
            Order::Steer(order) => self.steer(order).into(),
            Order::ImportSlots { id, from, slots, is_empty } => self.accept_import(id, from, slots, is_empty).into(),
            Order::Granted { id, epoch } => self.on_grant(id, epoch),
            Order::Verdict { id, from, slots } => self.verdict(id, from, &slots),
            Order::KillLinks { node, to, from } => self.kill_links(node, to, from).into(),
            Order::FailoverTakeover => self.check_takeover().map(|_| self.take_over_by_force()).into(),
            Order::FailoverUnclean => self.check_any_failover().map(|_| self.take_over_by_force()).into(),
        }
    }

    /// Makes all nodes forget `node`. Gossip does not bring it back for the time of `ban`.
    pub(crate) fn forget(&mut self, node: NodeId, ban: Duration) -> Result<(), String> {
        if node == self.me {
            return Err("I tried hard but I can't forget myself...".into());
        }
        if self.myself().primary() == Some(node) {
            return Err("Can't forget my master!".into());
        }
        if !self.nodes.has(node) {
            // Tools send FORGET to one node after the other, and the gossip of the first ones may be faster.
            let is_forgotten = self.banned.get(&node).is_some_and(|until| *until > self.now.mono);
            return if is_forgotten { Ok(()) } else { Err(format!("Unknown node {node}")) };
        }
        self.banned.insert(node, self.now.mono + ban);
        self.remove_node(node);
        self.state.is_stale = true;
        // Others learn of it at once, as long as it is news.
        self.send_heartbeats(Heartbeat::Pong, |node| node.knows_shards());
        Ok(())
    }

    fn kill_links(&mut self, node: NodeId, to: bool, from: bool) -> Result<(), String> {
        if !self.nodes.has(node) {
            return Err(format!("Unknown node {node}"));
        }
        if to {
            self.drop_link(node);
        }
        for (link, _) in Vec::from_iter(self.inbound.extract_if(.., |_, link| from && link.node == Some(node))) {
            self.push(Output::Disconnect { link });
        }
        Ok(())
    }

    fn replicate(&mut self, primary: NodeId, is_empty: bool) -> Result<(), String> {
        let node = self.nodes.get(primary).filter(|node| !node.is_in_handshake());
        let Some(node) = node else { return Err(format!("Unknown node {primary}")) };
        if primary == self.me {
            return Err("Can't replicate myself".into());
        }
        if node.is_replica() {
            return Err("I can only replicate a master, not a replica.".into());
        }
        let me = self.myself();
        if me.is_primary() && (!me.slots.is_empty() || !is_empty) {
            return Err("To set a master the node must be empty and without assigned slots.".into());
        }
        self.follow(primary);
        self.consent = Some(Consent::Operator);
        self.state.is_stale = true;
        self.tell(|_| true);
        Ok(())
    }

    fn rejoin(&mut self) -> Result<(), &'static str> {
        self.myself().primary().ok_or("This node follows no primary. Send REJOIN to a replica")?;
        self.consent = Some(Consent::Replace);
        self.is_map_dirty = true;
        Ok(())
    }

    fn detach(&mut self) {
        if !self.myself().is_replica() {
            return;
        }
        // After a restart, the plan of a new cluster would make this node a replica again.
        self.joining.acceptor_state = crate::AcceptorState::default();
        self.push(Output::LeaveSyncSet);
        self.push(Output::DropEverything);
        let shard = ShardId::random(&mut self.rng);
        let me = self.myself_mut();
        me.role = Role::Primary;
        me.shard = Some(shard);
        self.leave_role();
        self.state.is_stale = true;
        self.tell(|_| true);
    }

    fn reset(&mut self, hard: bool, is_empty: bool) -> Result<(), String> {
        if self.myself().is_primary() && !is_empty {
            return Err("CLUSTER RESET can't be called with master nodes containing keys".into());
        }
        if self.myself().is_replica() {
            self.push(Output::DropEverything);
            self.myself_mut().role = Role::Primary;
        }
        self.forget_cluster(hard);
        Ok(())
    }

    /// Forgets all slots and all other nodes.
    pub(crate) fn forget_cluster(&mut self, takes_new_id: bool) {
        self.assign_slots(&Slots::all(), None);
        self.leave_role();
        for id in self.nodes.ids(|node| node.id != self.me) {
            self.remove_node(id);
        }
        self.membership = crate::membership::identity::Membership::default();
        self.myself_mut().has_vote = false;
        self.joining = crate::membership::joining::Joining::dismissed();
        (self.rejoining, self.retirement, self.restart) = Default::default();
        self.balance = crate::balance::driver::Balance::new(crate::balance::SavedBalance::default(), self.now.mono);
        self.myself_mut().shard = Some(ShardId::random(&mut self.rng));
        if takes_new_id {
            self.current_epoch = Epoch(0);
            self.last_vote_epoch = Epoch(0);
            let mut me = self.nodes.remove(self.me).expect("we know ourselves");
            me.config_epoch = Epoch(0);
            me.id = NodeId::random(&mut self.rng);
            self.me = me.id;
            self.nodes.insert(me);
            self.announce(crate::Event::NewIdentity(self.me));
        }
        self.state.is_stale = true;
    }

    fn set_config_epoch(&mut self, epoch: i64) -> Result<(), String> {
        let epoch = u64::try_from(epoch).map_err(|_| format!("Invalid config epoch specified: {epoch}"))?;
        if self.nodes.len() > 1 {
            return Err("The user can assign a config epoch only when the node does not know any other node.".into());
        }
        if self.myself().config_epoch != Epoch(0) {
            return Err("Node config epoch is already non-zero".into());
        }
        self.myself_mut().config_epoch = Epoch(epoch);
        self.current_epoch = self.current_epoch.max(Epoch(epoch));
        self.announce(crate::Event::EpochSet(Epoch(epoch)));
        self.is_conf_dirty = true;
        Ok(())
    }
}
