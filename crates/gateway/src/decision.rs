//! Decides for each request of a front whether it runs here, goes to other nodes, waits or is refused.

use quorate_route::{Policy, Target};

use crate::client::Client;
use crate::front::{Outcome, Task};
use crate::links::Reach;
use crate::placement::Placement;
use crate::proxy::memory::TOO_LARGE;
use crate::session::{Command, Role, Session};

const MIXED: &str = "ERR On the client port, a transaction can't both use data and change its connection";
const SEVERAL_SNAPSHOTS: &str = "ERR Each shard has a snapshot of its own. Use 'quorate cluster backup'";

/// The driver's next step for a request.
#[must_use]
pub enum Decision<C> {
    /// The front runs it, or the usual gates refuse it.
    Run,
    /// The same, and [`Client::renew_guests`] follows.
    RunAndStartOver,
    /// The same, and [`Client::finish_change`] follows.
    RunSubscriptions,
    /// The front runs it, and passes its reply to [`Client::spread`].
    RunFirst(Policy),
    /// This node coordinates it over shards.
    Spans(C),
    /// It joins the open transaction without a check of this node's state.
    Queue(C),
    /// It gets this error.
    Refuse(C, Vec<u8>),
    Answered,
    /// It stays in the input, and its client is blocked or closes.
    Postponed,
}

impl<S: Session> Client<'_, S> {
    /// Closes all guests, and makes those anew that the client needs to listen.
    pub fn renew_guests(&mut self) {
        self.finish_change(&[]);
        // No write is lost here. WAIT can ask the primaries about their whole logs.
        for guest in &mut self.front.guests {
            self.front.has_written_anywhere |= guest.has_written;
            guest.has_written = false;
        }
        for guest in self.front.guests.clone() {
            self.dismiss_guest(guest.number);
        }
        self.front.is_profile_current = false;
        self.keep_listening();
    }

    /// Decides about the client's first unanswered request.
    pub fn decide(&mut self, words: &[&[u8]]) -> Decision<S::Command> {
        let Some(command) = S::Command::resolve(words) else { return Decision::Run };
        let is_queued = self.session.transaction().is_some() && !command.is_never_queued();
        // A batch can fail before a request that needs no owner. Behind a refused MULTI, its commands would run one by one.
        let needs_no_owner = is_queued || command.role() == Role::Multi;
        if let Some(outcome) = self.front.attempt.outcome.take()
            && !needs_no_owner
        {
            return self.conclude(command, words, outcome);
        }
        if self.front.subscription_change.is_some() {
            return self.decide_subscriptions(command, words);
        }
        if !self.session.is_admitted(command, words) {
            return Decision::Run;
        }
        self.session.note_command(command);
        self.front.has_skipped_commits |= self.state().waits_for_replicas == Some(false);
        if command.changes_session() {
            self.front.is_profile_current = false;
        }
        let policy = self.session.policy(command, words);
        if let Some(error) = self.session.refusal(command, policy, words) {
            return Decision::Refuse(command, error);
        }
        if self.is_too_large(command, policy, words) {
            return Decision::Refuse(command, TOO_LARGE.into());
        }
        if is_queued {
            // Only then does it know the state of the shard that will run the transaction.
            return if self.session.leads_alone() { Decision::Run } else { Decision::Queue(command) };
        }
        let awaits_check = self.links.is_proxy() && self.try_check(command, policy, words);
        if awaits_check || self.try_share_scripts(command, words) {
            return Decision::Postponed;
        }
        self.decide_by_policy(command, policy, words)
    }

    fn decide_by_policy(&mut self, command: S::Command, policy: Policy, words: &[&[u8]]) -> Decision<S::Command> {
        let has_one_shard = self.links.topology.primaries.len() == 1;
        if has_one_shard && matches!(policy, Policy::EachShard(_)) && command.is_write() {
            // Only a batch gets a receipt.
            return self.route(command, words, &S::Slots::default());
        }
        if matches!(policy, Policy::EachShard(_) | Policy::EachNode(_)) && self.give_up_if_late(command) {
            return Decision::Postponed;
        }
        if self.links.topology.primaries.len() > 1
            && command.role() == Role::BgSave
            && words.len() == 1
            && !self.links.is_proxy()
        {
            return Decision::Spans(command);
        }
        match policy {
            Policy::Here if self.follows_messages(command) => self.decide_subscriptions(command, words),
            Policy::Here if command.role() == Role::Reset => Decision::RunAndStartOver,
            Policy::Watch if self.session.transaction().is_some() => Decision::Run,
            Policy::Here | Policy::Refused(_) => Decision::Run,
            Policy::Info if quorate_route::info::is_own(&words[1..]) => Decision::Run,
            Policy::Info if self.session.has_obstacle() => Decision::Run,
            // A proxy has none of the hosts' settings.
            Policy::EachNode(_) if self.links.is_proxy() && command.role() == Role::ConfigSet => {
                self.spread(policy, words, b"+OK\r\n".to_vec());
                Decision::Postponed
            }
            Policy::EachNode(_) if self.links.is_proxy() && command.role() == Role::ScriptLoad => {
                self.load_at_hosts(words);
                Decision::Postponed
            }
            Policy::Info | Policy::EachNode(_) | Policy::Tracking => Decision::RunFirst(policy),
            // One shard has all keys, so a snapshot of any of its nodes is complete.
            Policy::Snapshot if has_one_shard => Decision::Run,
            Policy::Snapshot => Decision::Refuse(command, SEVERAL_SNAPSHOTS.into()),
            Policy::Exec => self.decide_exec(command, words),
            Policy::Keys | Policy::Scan | Policy::AllShards => {
                let slots = self.session.slots(command, words);
                self.route(command, words, &slots)
            }
            Policy::Listen { .. } => self.decide_subscriptions(command, words),
            Policy::ReadShards(_) | Policy::EachShard(_) | Policy::Wait | Policy::Watch => {
                self.gather(policy, command, words);
                Decision::Postponed
            }
        }
    }

    /// A subscriber takes the reply to PING, RESET or QUIT as the sign that it has all earlier messages. So does a cache with PING.
    pub(crate) fn follows_messages(&self, command: S::Command) -> bool {
        let is_sign = match command.role() {
            Role::Echo => self.state().is_subscriber || self.state().tracking.is_some(),
            Role::Reset | Role::Release => self.state().is_subscriber,
            _ => false,
        };
        is_sign && self.session.transaction().is_none()
    }

    fn decide_subscriptions(&mut self, command: S::Command, words: &[&[u8]]) -> Decision<S::Command> {
        let is_ready = self.prepare_subscriptions(command, words);
        match command.role() {
            _ if !is_ready => Decision::Postponed,
            Role::Reset => Decision::RunAndStartOver,
            _ => Decision::RunSubscriptions,
        }
    }

    /// Ends a request that has been at other nodes.
    fn conclude(&mut self, command: S::Command, words: &[&[u8]], outcome: Outcome) -> Decision<S::Command> {
        if self.front.closes_after_reply {
            self.front.closes_after_reply = false;
            self.session.close_after_replies();
        }
        match outcome {
            Outcome::Reply(reply) => {
                if self.links.is_proxy() && !reply.starts_with(b"-") {
                    self.keep_script(command, words);
                }
                self.write_replies(&reply);
                self.count_answered(1);
                Decision::Answered
            }
            Outcome::Refused(error) => {
                let has_certain_part =
                    self.queue().iter().any(|queued| self.is_certain(queued.command, &queued.words()));
                if (has_certain_part || self.is_certain(command, words)) && error.starts_with(b"LOADING") {
                    self.session.close_after_replies();
                }
                Decision::Refuse(command, error)
            }
        }
    }

    /// Whether one server does such a request in any state, so that the client's later requests count on it.
    fn is_certain(&self, command: S::Command, words: &[&[u8]]) -> bool {
        let listens = matches!(self.session.policy(command, words), Policy::Listen { .. } | Policy::Tracking);
        listens || matches!(command.role(), Role::Select | Role::ReplyMode)
    }

    fn decide_exec(&mut self, command: S::Command, words: &[&[u8]]) -> Decision<S::Command> {
        let Some(transaction) = self.session.transaction_mut() else { return Decision::Run };
        if transaction.is_broken {
            // The gates of a replica would complain about its writes instead.
            transaction.queue.clear();
            return Decision::Run;
        }
        // A primary must check the rights of a proxy's client.
        let mut uses_data = self.state().watches || self.links.is_proxy();
        let mut changes_session = false;
        for queued in self.queue() {
            let command = queued.command;
            let words = queued.words();
            match self.session.policy(command, &words) {
                Policy::Here | Policy::Info | Policy::Listen { .. } | Policy::Tracking => {
                    let is_harmless = matches!(command.role(), Role::Select | Role::ReadMode);
                    changes_session |= command.changes_session() && !is_harmless;
                }
                // Only SCRIPT LOAD is queued. Other nodes get the source when they need it.
                Policy::EachNode(_) if self.links.is_proxy() => {}
                Policy::EachNode(_) => self.session.pin_script(words[2]),
                _ => uses_data = true,
            }
        }
        if !uses_data {
            return if changes_session { self.decide_subscriptions(command, words) } else { Decision::Run };
        }
        if changes_session {
            return Decision::Refuse(command, MIXED.into());
        }
        if self.try_restore_watch() {
            return Decision::Postponed;
        }
        let slots = self.session.slots(command, words);
        self.route(command, words, &slots)
    }

    /// Sends a request to the owner of its slots.
    fn route(&mut self, command: S::Command, words: &[&[u8]], slots: &S::Slots) -> Decision<S::Command> {
        let needs = self.session.needs(command, words);
        let placement = match &self.front.attempt.ask_address {
            Some(address) => Placement::At(Target::At(address.clone())),
            None => self.place_request(command, needs, slots),
        };
        if matches!(placement, Placement::At(_)) {
            self.session.note_together(slots);
        }
        let is_own = placement == Placement::At(Target::Own);
        // While this node leads the keys, its stalls are those of one server.
        let may_be_late = !is_own || self.front.flow.has_waited();
        if may_be_late && self.give_up_if_late(command) {
            return Decision::Postponed;
        }
        let reach = match placement {
            _ if is_own && self.session.may_run_here(command, needs, slots) => return Decision::Run,
            Placement::At(target) | Placement::Home(target) => self.reach_for(&target, words),
            Placement::Gateway => return Decision::Spans(command),
            Placement::Nowhere => Reach::No,
        };
        match reach {
            Reach::Usable(link) => {
                match self.front.attempt.wait_number {
                    Some(number) => _ = self.links.returning_waiters.insert(number, self.id),
                    None => self.links.ready_fronts.push(self.id),
                }
                self.begin_task(Task::Ready(link));
            }
            Reach::Soon | Reach::No => self.reroute_later(),
        }
        Decision::Postponed
    }

    /// As [`Client::reach`]. The large requests of other clients keep no small one from a link.
    #[inline]
    fn reach_for(&mut self, target: &Target, words: &[&[u8]]) -> Reach {
        let reach = self.reach(target);
        if reach != Reach::No {
            return reach;
        }
        let queued_len = self.session.transaction().map_or(0, |transaction| transaction.bytes);
        let len = queued_len + words.iter().map(|word| word.len()).sum::<usize>();
        self.links.find_for_small(target, len).map_or(Reach::No, Reach::Usable)
    }
}
