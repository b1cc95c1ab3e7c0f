//! Decides for each request of a client session whether it runs here, goes to other nodes, waits or is refused.

use crate::client::context::Client;
use crate::client::driver::{Command, Role, SessionDriver};
use crate::client::forwarder::Effect;
use crate::client::links::Reach;
use crate::client::placement::Placement;
use crate::client::policy::Policy;
use crate::client::proxy::memory::TOO_LARGE;
use crate::client::proxy::path::Target;
use crate::client::session::{RequestOutcome, Task};

const MIXED: &str = "ERR On the client port, a transaction can't both use data and change its connection";
const SEVERAL_SNAPSHOTS: &str = "ERR Each shard has a snapshot of its own. Use 'quorate cluster backup'";

/// The driver's next step for a request.
#[must_use]
pub enum Decision<C> {
    /// The client session runs it, or the usual gates refuse it.
    Run,
    /// The same, and [`Client::renew_remotes`] follows.
    RunAndStartOver,
    /// The same, and [`Client::finish_change`] follows.
    RunSubscriptions,
    /// The client session runs it, and passes its reply to [`Client::spread`].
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

impl<S: SessionDriver> Client<'_, S> {
    /// Closes all remote sessions, and makes those anew that the client needs to listen.
    pub fn renew_remotes(&mut self) {
        self.finish_change();
        // No write is lost here. WAIT can ask the primaries about their whole logs.
        for remote in &mut self.session.remotes {
            self.session.has_written_anywhere |= remote.has_written;
            remote.has_written = false;
        }
        for remote in self.session.remotes.clone() {
            self.dismiss_remote(remote.number);
        }
        self.session.is_profile_current = false;
        self.keep_listening();
    }

    /// Decides about the client's first unanswered request.
    pub fn decide(&mut self, words: &[&[u8]]) -> Decision<S::Command> {
        let command = S::Command::resolve(words);
        if self.session.changes.is_some() && !command.is_some_and(|command| self.is_next_change(command, words)) {
            self.drop_changes();
        }
        let Some(command) = command else { return Decision::Run };
        if self.session.start_times.has_open_requests() {
            let now = self.driver.clock().mono;
            self.session.start_times.on_requests_done(now);
        }
        self.limit_starts(command, words);
        let is_queued = self.driver.transaction().is_some() && !command.is_never_queued();
        // A batch can fail before a request that needs no owner. Behind a refused MULTI, its commands would run one by one.
        let needs_no_owner = is_queued || command.role() == Role::Multi;
        if let Some(outcome) = self.session.attempt.outcome.take()
            && !needs_no_owner
        {
            return self.conclude(command, words, outcome);
        }
        if self.session.changes.is_some() {
            return self.decide_subscriptions(command, words);
        }
        if !self.driver.is_admitted(command, words) {
            return Decision::Run;
        }
        self.driver.note_command(command);
        self.session.has_skipped_commits |= self.state().waits_for_replicas == Some(false);
        if command.changes_session() {
            self.session.is_profile_current = false;
        }
        let policy = self.driver.policy(command, words);
        if let Some(error) = self.driver.refusal(command, policy, words) {
            return Decision::Refuse(command, error);
        }
        if self.is_too_large(command, policy, words) {
            return Decision::Refuse(command, TOO_LARGE.into());
        }
        if is_queued {
            // Only then does it know the state of the shard that will run the transaction.
            return if self.driver.leads_alone() { Decision::Run } else { Decision::Queue(command) };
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
            Policy::Watch if self.driver.transaction().is_some() => Decision::Run,
            Policy::Here | Policy::Refused(_) => Decision::Run,
            Policy::Info if crate::client::info::is_own(&words[1..]) => Decision::Run,
            Policy::Info if self.driver.has_obstacle() => Decision::Run,
            // A proxy has none of the hosts' settings.
            Policy::EachNode(_) if self.links.is_proxy() && command.role() == Role::ConfigSet => {
                let closes_after_reply = false;
                self.spread(policy, words, b"+OK\r\n".to_vec(), closes_after_reply);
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
                let slots = self.driver.slots(command, words);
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
        is_sign && self.driver.transaction().is_none()
    }

    fn decide_subscriptions(&mut self, command: S::Command, words: &[&[u8]]) -> Decision<S::Command> {
        let is_ready = self.prepare_change(command, words);
        match command.role() {
            _ if !is_ready => Decision::Postponed,
            Role::Reset => Decision::RunAndStartOver,
            _ => Decision::RunSubscriptions,
        }
    }

    /// Ends a request that has been at other nodes.
    fn conclude(&mut self, command: S::Command, words: &[&[u8]], outcome: RequestOutcome) -> Decision<S::Command> {
        if self.session.closes_after_reply {
            self.session.closes_after_reply = false;
            self.driver.close_after_replies();
        }
        match outcome {
            RequestOutcome::Reply(reply) => {
                if self.links.is_proxy() && !reply.starts_with(b"-") {
                    self.keep_script(command, words);
                }
                self.write_replies(&reply);
                self.count_answered(1);
                Decision::Answered
            }
            RequestOutcome::Refused(error) => {
                if self.session.changes.is_some() {
                    self.refuse_change();
                }
                let has_certain_part =
                    self.queue().iter().any(|queued| self.is_certain(queued.command, &queued.words()));
                if (has_certain_part || self.is_certain(command, words)) && error.starts_with(b"LOADING") {
                    self.driver.close_after_replies();
                }
                Decision::Refuse(command, error)
            }
        }
    }

    /// Whether one server does such a request in any state, so that the client's later requests count on it.
    fn is_certain(&self, command: S::Command, words: &[&[u8]]) -> bool {
        let listens = matches!(self.driver.policy(command, words), Policy::Listen { .. } | Policy::Tracking);
        listens || matches!(command.role(), Role::Select | Role::ReplyMode)
    }

    fn decide_exec(&mut self, command: S::Command, words: &[&[u8]]) -> Decision<S::Command> {
        let Some(transaction) = self.driver.transaction_mut() else { return Decision::Run };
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
            match self.driver.policy(command, &words) {
                Policy::Here | Policy::Info | Policy::Listen { .. } | Policy::Tracking => {
                    let is_harmless = matches!(command.role(), Role::Select | Role::ReadMode);
                    changes_session |= command.changes_session() && !is_harmless;
                }
                // Only SCRIPT LOAD is queued. Other nodes get the source when they need it.
                Policy::EachNode(_) if self.links.is_proxy() => {}
                Policy::EachNode(_) => self.driver.pin_script(words[2]),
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
        let slots = self.driver.slots(command, words);
        self.route(command, words, &slots)
    }

    /// Whether the client's next request must wait for the commit of this one, as it does behind a batch. Otherwise a write at another
    /// shard could survive a crash that takes this one.
    fn needs_commit_first(&self, command: S::Command) -> bool {
        self.links.topology.primaries.len() > 1
            && self.links.welcome.has_feed
            && self.effect_of(command) != Effect::None
    }

    /// Whether a request on several shards may do without a coordinator.
    fn may_divide(&self, command: S::Command) -> bool {
        if command.is_repeatable() {
            return self.may_read_at_once();
        }
        (command.role() == Role::Exec || command.key_merge().is_some()) && self.may_share()
    }

    /// Sends a request to the owner of its slots.
    fn route(&mut self, command: S::Command, words: &[&[u8]], slots: &S::Slots) -> Decision<S::Command> {
        let needs = self.driver.needs(command, words);
        let placement = match &self.session.attempt.ask_address {
            Some(address) => Placement::At(Target::At(address.clone())),
            None => self.place_request(command, needs, slots),
        };
        if matches!(placement, Placement::At(_)) {
            self.driver.note_together(slots);
        }
        self.session.attempt.spans_shards = matches!(placement, Placement::Home(_) | Placement::Gateway);
        let is_own = placement == Placement::At(Target::Own);
        // While this node leads the keys, its stalls are those of one server.
        let may_be_late = !is_own || self.session.flow.has_waited();
        if may_be_late && self.give_up_if_late(command) {
            return Decision::Postponed;
        }
        let reach = match placement {
            _ if is_own && !self.needs_commit_first(command) && self.driver.may_run_here(command, needs, slots) => {
                return Decision::Run;
            }
            Placement::At(target) | Placement::Home(target) => self.reach(&target),
            Placement::Gateway if self.may_divide(command) => {
                self.links.ready_clients.push(self.id);
                self.begin_task(Task::ReadyToDivide);
                return Decision::Postponed;
            }
            Placement::Gateway => return Decision::Spans(command),
            Placement::Nowhere => Reach::No,
        };
        match reach {
            Reach::Usable(link) => {
                match self.session.attempt.wait_number {
                    Some(number) => _ = self.links.returning_waiters.insert(number, self.id),
                    None => self.links.ready_clients.push(self.id),
                }
                self.begin_task(Task::Ready(link));
            }
            Reach::Soon | Reach::No => self.reroute_later(),
        }
        Decision::Postponed
    }
}
