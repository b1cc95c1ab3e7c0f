//! Runs one request of a client session at several nodes, and merges their replies.

use std::collections::BTreeSet;

use quorate_resp::encode_request;
use quorate_stdx::Offset;

use crate::client::context::Client;
use crate::client::destination::Needs;
use crate::client::driver::{Command, Role, SessionDriver, State};
use crate::client::links::{OWN, Reach};
use crate::client::merge::{Answer, Coverage, Merge};
use crate::client::placement::Placement;
use crate::client::policy::Policy;
use crate::client::proxy::path::Target;
use crate::client::session::{Gather, GatherKind, Part, PartState, RemoteHandle, RequestOutcome, Task};
use crate::counter::Counter;
use crate::wire::message::{Batch, BatchKind, End, Message, Stop};

/// Begins the error with which a primary that steps down ends WAIT.
const ROLE_CHANGED: &[u8] = b"-UNBLOCKED force unblock";

fn unsent_part(target: Target) -> Part {
    let node = target.to_string();
    Part {
        target,
        state: PartState::Unsent,
        answer: Answer { node, reply: None },
        coverage: 0,
        gets_fallback: false,
        watched_since: None,
    }
}

/// A part whose reply is known from the start.
fn answered_part(reply: Vec<u8>) -> Part {
    let mut part = unsent_part(Target::Own);
    part.state = PartState::Answered;
    part.answer.reply = Some(reply);
    part
}

/// Whether the node of a part has replied with a text that begins so.
fn reply_starts_with(part: &Part, start: &[u8]) -> bool {
    part.answer.reply.as_ref().is_some_and(|reply| reply.starts_with(start))
}

fn has_lost_primary(part: &Part) -> bool {
    part.state != PartState::Answered || reply_starts_with(part, ROLE_CHANGED)
}

pub(super) fn is_error(part: &Part) -> bool {
    reply_starts_with(part, b"-")
}

impl Gather {
    pub(crate) fn has_error(&self) -> bool {
        self.parts.iter().any(is_error)
    }

    pub(crate) fn only_reads(&self) -> bool {
        matches!(self.kind, GatherKind::Read { .. } | GatherKind::Check | GatherKind::WatchAgain { .. })
    }

    /// Whether the request must be routed again, after all parts have ended.
    fn must_begin_again(&self) -> bool {
        let all_are = |state| self.parts.iter().all(|part| part.state == state);
        match self.kind {
            _ if self.only_reads() && !all_are(PartState::Answered) => true,
            GatherKind::Read { covers: true } => {
                !self.has_error() && !Coverage::is_complete(self.parts.iter().map(|part| part.coverage))
            }
            GatherKind::Write => all_are(PartState::NotDone),
            GatherKind::Read { covers: false }
            | GatherKind::Check
            | GatherKind::WatchAgain { .. }
            | GatherKind::Nodes
            | GatherKind::Listen
            | GatherKind::Quick
            | GatherKind::Scripts
            | GatherKind::Wait => false,
        }
    }

    /// Whether a node has a part that it has not answered.
    fn has_failed_at(&self, target: &Target) -> bool {
        self.parts.iter().any(|part| part.target == *target && part.state != PartState::Answered)
    }

    /// The part that this remote session runs.
    pub(crate) fn part_at(&self, remote: u64) -> Option<usize> {
        self.parts.iter().position(|part| part.state == PartState::Sent(remote))
    }

    /// Adds a part for each node that has none yet.
    pub(crate) fn add(&mut self, targets: impl IntoIterator<Item = Target>) {
        for target in targets {
            if self.parts.iter().all(|part| part.target != target) {
                self.parts.push(unsent_part(target));
            }
        }
    }
}

impl<S: SessionDriver> Client<'_, S> {
    pub(crate) fn new_gather(&self, kind: GatherKind, merge: Merge, words: &[&[u8]]) -> Gather {
        let mut request = Vec::new();
        if !words.is_empty() {
            encode_request(&mut request, words);
        }
        Gather {
            kind,
            merge,
            began_at: self.now,
            request,
            fallback_request: Vec::new(),

            watched_keys: Vec::new(),
            parts: Vec::new(),
        }
    }

    /// A request that has changed settings reaches the other nodes as their new values. A node that misses them gets them later.
    fn gather_at_nodes(&mut self, merge: Merge, words: &[&[u8]]) -> Gather {
        let settings = std::mem::take(&mut self.session.changed_settings);
        let mut gather = self.new_gather(GatherKind::Nodes, merge, words);
        if !settings.is_empty() {
            gather.fallback_request = std::mem::take(&mut gather.request);
            let mut adopt = vec![b"GATEWAY".to_vec(), b"ADOPT".to_vec()];
            adopt.extend(settings);
            encode_request(&mut gather.request, &adopt);
            // Outside of a cluster, a primary that misses them never gets them.
            gather.merge = if self.links.settings.is_clustered { Merge::Majority } else { merge };
        }
        gather
    }

    /// The other nodes of the cluster, or this node's replicas.
    pub(crate) fn other_nodes(&self) -> Vec<Target> {
        if self.links.is_proxy() {
            return self.links.topology.replicas.clone();
        }
        let addresses =
            if self.links.settings.is_clustered { self.links.topology.other_nodes() } else { self.driver.replicas() };
        addresses.into_iter().map(Target::At).collect()
    }

    /// The nodes at which the client has a remote session.
    fn nodes_with_remotes(&self) -> Vec<Target> {
        self.session.remotes.iter().map(|remote| self.links.outgoing[remote.link].target.clone()).collect()
    }

    /// Begins a request that has not run here.
    pub(crate) fn gather(&mut self, policy: Policy, command: S::Command, words: &[&[u8]]) {
        let gather = match policy {
            Policy::ReadShards(merge) => {
                let covers = matches!(merge, Merge::Sum | Merge::Join);
                self.gather_at_shards(GatherKind::Read { covers }, merge, words)
            }
            Policy::EachShard(merge) => self.gather_at_shards(GatherKind::Write, merge, words),
            Policy::Watch => self.gather_watch(words),
            _ => self.gather_wait(command, words),
        };
        match gather {
            Some(gather) => self.advance_gather(Box::new(gather)),
            None => self.reroute_later(),
        }
    }

    /// `None` unless each slot has a primary that works.
    fn gather_at_shards(&mut self, kind: GatherKind, merge: Merge, words: &[&[u8]]) -> Option<Gather> {
        let primaries = self.links.topology.primaries.clone();
        let mut are_all_usable = true;
        // The loop goes on after a failure, so that all missing links begin to open.
        for primary in &primaries {
            let reach = self.reach(primary);
            are_all_usable &= matches!(reach, Reach::Usable(_));
        }
        if !are_all_usable || !self.links.topology.is_complete() {
            return None;
        }
        let mut gather = self.new_gather(kind, merge, words);
        gather.add(primaries);
        Some(gather)
    }

    /// WATCH goes to the owners of its new keys. A key that is watched again must keep its first watch, also if that is lost.
    fn gather_watch(&mut self, words: &[&[u8]]) -> Option<Gather> {
        let mut gather = self.new_gather(GatherKind::Read { covers: false }, Merge::First, &[]);
        gather.request = words[0].to_vec();
        let db = self.state().db;
        let watched_in_db = self.driver.watched_keys().into_iter().filter(|(watched_db, _)| *watched_db == db);
        let mut known: BTreeSet<&[u8]> = watched_in_db.map(|(_, key)| key).collect();
        for &key in &words[1..] {
            let is_new = known.insert(key);
            if is_new {
                let owner = self.links.topology.owner(S::slot_of(key))?;
                gather.add([owner.clone()]);
                gather.watched_keys.push((owner.clone(), key.into()));
            }
        }
        for part in &gather.parts {
            let Reach::Usable(_) = self.reach(&part.target) else { return None };
        }
        if !self.state().watches {
            self.driver.begin_watch();
            self.session.watch_command.clone_from(&gather.request);
            self.session.watch_origins = Vec::new();
            self.session.is_watch_lost = false;
            self.session.watch_number = self.driver.random().max(1);
        }
        if gather.watched_keys.is_empty() {
            gather.parts.push(answered_part(b"+OK\r\n".to_vec()));
        }
        Some(gather)
    }

    /// Whether each write that the client knows of is in the log of each later primary.
    fn are_writes_durable(&self) -> bool {
        self.links.welcome.has_feed && !self.session.has_skipped_commits
    }

    /// WAIT goes to each node at which the client has written. `None` if there is no primary to ask.
    fn gather_wait(&mut self, command: S::Command, words: &[&[u8]]) -> Option<Gather> {
        if self.session.has_lost_writer && self.are_writes_durable() {
            // The present primaries confirm their whole logs instead.
            self.session.has_lost_writer = false;
            self.session.has_written_anywhere = true;
            self.driver.forget_own_writes();
            for remote in &mut self.session.remotes {
                remote.has_written = false;
            }
        }
        let mut gather = self.new_gather(GatherKind::Wait, Merge::Min, words);
        let writers = self.session.remotes.iter().filter(|remote| remote.has_written);
        gather.add(writers.map(|remote| self.links.outgoing[remote.link].target.clone()));
        if self.state().last_write_end > Offset(0) {
            gather.add([Target::Own]);
        }
        if self.session.has_written_anywhere {
            gather.add(self.links.topology.primaries.clone());
        }
        if gather.parts.is_empty() {
            let Placement::At(target) = self.place(Needs::default(), &S::Slots::default()) else {
                return None;
            };
            let Reach::Usable(_) = self.reach(&target) else { return None };
            gather.add([target]);
        }
        // The last part stands for the writes that nobody can confirm any more.
        let zero_reply: &[u8] = if command.role() == Role::Wait { b":0\r\n" } else { b"*2\r\n:0\r\n:0\r\n" };
        gather.parts.push(answered_part(zero_reply.to_vec()));
        Some(gather)
    }

    /// Goes on with a request that has run here, and got this reply. It may have closed its own connection.
    pub fn spread(&mut self, policy: Policy, words: &[&[u8]], reply: Vec<u8>, closes_after_reply: bool) {
        self.session.closes_after_reply = closes_after_reply;
        self.session.is_profile_current = false;
        let State { input_end, read_at, .. } = self.state();
        if read_at == self.now {
            // It may end within this turn, behind a PUBLISH that a later SUBSCRIBE of the same read must get.
            self.session.note_earlier_read(input_end, self.driver.clock().mono);
        }
        let has_failed = reply.starts_with(b"-");
        let mut targets = self.links.topology.primaries.clone();
        let mut gather = match policy {
            Policy::EachNode(merge) => {
                targets.extend(self.other_nodes());
                // A proxy tries all of its links all the time.
                let untried = if self.links.is_proxy() { &[] } else { &targets[..] };
                for target in untried {
                    self.links.reset_failures(target);
                }
                self.gather_at_nodes(merge, words)
            }
            Policy::Info => {
                let own_counts = targets.contains(&Target::Own) && self.driver.leads();
                self.new_gather(GatherKind::Quick, Merge::Info { own_counts }, words)
            }
            _ => {
                targets.extend(self.nodes_with_remotes());
                self.new_gather(GatherKind::Quick, Merge::Any, &[])
            }
        };
        let others_may_succeed = matches!(policy, Policy::EachNode(Merge::Any | Merge::Kills));
        let is_final = has_failed && !others_may_succeed;
        if policy == Policy::Tracking && !is_final {
            // This node's own keys are tracked by a remote session too.
            gather.add(targets.iter().cloned());
        }
        gather.parts.insert(0, answered_part(reply));
        if !is_final {
            gather.add(targets);
        }
        self.advance_gather(Box::new(gather));
    }

    /// Sends the parts whose links are ready, gives up those that take too long, and merges the replies when all have ended.
    pub(crate) fn advance_gather(&mut self, mut gather: Box<Gather>) {
        let waited = self.now.since(gather.began_at);
        let is_late = matches!(gather.kind, GatherKind::Quick | GatherKind::Listen | GatherKind::Scripts)
            && waited >= self.short_wait();
        for at in 0..gather.parts.len() {
            let target = &gather.parts[at].target;
            let state = match gather.parts[at].state {
                PartState::Unsent => match self.reach(target) {
                    Reach::Usable(link) if self.links.outgoing[link].is_loop && gather.kind == GatherKind::Nodes => {
                        gather.parts[at].target = Target::Own;
                        PartState::NotDone
                    }
                    Reach::Usable(link) => {
                        let remote = self.send_part(&gather, &gather.parts[at], link);
                        PartState::Sent(remote)
                    }
                    _ if gather.request.is_empty() && self.has_state_at(target) => PartState::Unsent,
                    Reach::Soon if self.links.topology.has_failed(target) => PartState::NotDone,
                    Reach::Soon if !is_late && waited < self.wait_limit() => PartState::Unsent,
                    Reach::No
                        if gather.kind == GatherKind::Listen
                            && !is_late
                            && self.links.needs_remote_at(target)
                            && !self.links.topology.has_failed(target) =>
                    {
                        PartState::Unsent
                    }
                    Reach::Soon | Reach::No => PartState::NotDone,
                },
                state @ PartState::Sent(_) if self.awaits_primary_for_scripts(&gather, at) => state,
                state @ PartState::Sent(_) if is_late && self.has_state_at(target) => state,
                PartState::HandedBack
                    if waited >= self.wait_limit() || !self.links.topology.primaries.contains(target) =>
                {
                    PartState::NotDone
                }
                PartState::Sent(number) if is_late || self.is_overdue(&gather, number) => {
                    self.dismiss_remote(number);
                    PartState::Unknown
                }
                state => state,
            };
            gather.parts[at].state = state;
        }
        let is_under_way = gather
            .parts
            .iter()
            .any(|part| matches!(part.state, PartState::Unsent | PartState::Sent(_) | PartState::HandedBack));
        if is_under_way {
            self.begin_task(Task::Gather(gather));
        } else {
            self.finish_gather(*gather);
        }
    }

    /// Whether the client would lose messages or a watch with its remote session at a primary. It then waits for as long as the link lives.
    fn has_state_at(&self, target: &Target) -> bool {
        let remote = self.session.remotes.iter().find(|remote| self.links.outgoing[remote.link].target == *target);
        let Some(remote) = remote else { return false };
        let watches = self.state().watches && remote.watch_number == self.session.watch_number;
        let listens = self.state().is_subscriber || self.state().is_monitor;
        (watches || listens) && self.links.topology.primaries.contains(target)
    }

    /// Sends the parts again that were handed back. This waits for a sweep, because the owner may refuse at once.
    pub(crate) fn sweep_gather(&mut self, mut gather: Box<Gather>) {
        for part in gather.parts.iter_mut().filter(|part| part.state == PartState::HandedBack) {
            part.state = PartState::Unsent;
        }
        self.advance_gather(gather);
    }

    /// Whether a part that only reads has waited long enough for a silent node.
    fn is_overdue(&self, gather: &Gather, number: u64) -> bool {
        let remote = self.session.remotes.iter().find(|remote| remote.number == number);
        let is_silent = remote.is_some_and(|remote| !self.links.is_usable(remote.link));
        gather.only_reads() && is_silent && self.now.since(gather.began_at) >= self.wait_limit()
    }

    /// Returns the number of the remote session.
    fn send_part(&mut self, gather: &Gather, part: &Part, link: usize) -> u64 {
        let number = self.ensure_remote_at(link).number;
        let covers_all = gather.kind == GatherKind::Wait && self.session.has_written_anywhere;
        let remote = self.session.remotes.iter_mut().find(|remote| remote.number == number);
        let target = &self.links.outgoing[link].target;
        let watched_there = gather.watched_keys.iter().filter(|(owner, _)| owner == target);
        let keys: Vec<&[u8]> = watched_there.map(|(_, key)| &**key).collect();
        let mut watch = Vec::new();
        if let Some(remote) = remote {
            remote.has_written |= gather.kind == GatherKind::Write || covers_all;
            if !keys.is_empty() {
                remote.watch_number = self.session.watch_number;
                let command_name: &[u8] = &gather.request;
                let words = [&[command_name], keys.as_slice()].concat();
                encode_request(&mut watch, &words);
            }
        }
        let written_here = if link == OWN { self.state().last_write_end.0 } else { 0 };
        let request = if part.gets_fallback { &gather.fallback_request } else { &gather.request };
        let mut batch = Batch {
            is_repeatable: gather.only_reads() || matches!(gather.kind, GatherKind::Scripts | GatherKind::Wait),
            is_for_any_node: matches!(gather.kind, GatherKind::Nodes | GatherKind::Scripts),
            written: if covers_all { u64::MAX } else { written_here },
            requests: if watch.is_empty() { request } else { &watch },
            ..self.empty_batch()
        };
        if let GatherKind::WatchAgain { first, .. } = gather.kind
            && let Some(&(db, _)) = self.driver.watched_keys().get(first)
            && let Some(since) = self.session.watch_origins[first].since
        {
            batch.db = db;
            batch.kind = BatchKind::WatchAgain { since };
        } else if !keys.is_empty() && self.links.offers_feed(link) {
            batch.kind = BatchKind::Watch;
        }
        let outgoing = &mut self.links.outgoing[link];
        outgoing.send(number, &Message::Run(batch));
        number
    }

    /// A remote session is gone, and has not reported the end of its part.
    pub(crate) fn lose_part(&mut self, mut gather: Box<Gather>, remote: u64) {
        if let Some(at) = gather.part_at(remote) {
            let part = &mut gather.parts[at];
            part.state = PartState::Unknown;
            part.answer.reply = None;
        }
        self.advance_gather(gather);
    }

    /// A remote session has ended its part.
    pub(crate) fn end_part(&mut self, mut gather: Box<Gather>, remote: u64, end: End) {
        if let Some(at) = gather.part_at(remote) {
            let has_other_parts = gather.parts.len() > 1;
            let End { stop, coverage, replicas, .. } = end;
            let part = &mut gather.parts[at];
            part.state = if stop.is_some() { PartState::NotDone } else { PartState::Answered };
            part.coverage = coverage;
            match stop {
                Some(Stop::Follows(primary)) => self.links.topology.on_follows(&part.target, primary),
                // The other shards may have done it, so the whole request can't begin again.
                Some(Stop::Wait) if gather.kind == GatherKind::Write && has_other_parts => {
                    part.state = PartState::HandedBack
                }
                Some(Stop::Refused(error)) => {
                    part.state = PartState::Answered;
                    part.answer.reply = Some([b"-", &*error, b"\r\n"].concat());
                }
                _ => {}
            }
            let is_unknown_command = reply_starts_with(part, b"-ERR unknown subcommand");
            if is_unknown_command && !part.gets_fallback && !gather.fallback_request.is_empty() {
                part.state = PartState::Unsent;
                part.answer.reply = None;
                part.gets_fallback = true;
            }
            gather.add(replicas.into_iter().map(Target::At));
        }
        self.advance_gather(gather);
    }

    fn finish_gather(&mut self, mut gather: Gather) {
        if gather.must_begin_again() {
            self.session.flow.on_wasted_try(gather.began_at);
            self.reroute_later();
            return;
        }
        if matches!(gather.kind, GatherKind::Read { .. }) && !gather.has_error() {
            self.add_watched(&mut gather);
        }
        if gather.request.is_empty() || gather.kind == GatherKind::Wait {
            self.dismiss_failed(&gather);
        }
        match gather.kind {
            GatherKind::Scripts => return self.finish_sharing_scripts(&gather),
            GatherKind::Check => return self.finish_check(&gather),
            GatherKind::Listen => return self.finish_asking_nodes(&gather),
            GatherKind::WatchAgain { first, count } => {
                return self.finish_watching_again(&gather, first..first + count);
            }
            GatherKind::Wait
                if self.are_writes_durable()
                    && (self.session.has_lost_writer || gather.parts.iter().any(has_lost_primary)) =>
            {
                self.session.has_lost_writer = true;
                return self.reroute_later();
            }
            GatherKind::Wait => self.finish_wait(&mut gather),
            // An error counts the nodes, and a proxy is none.
            GatherKind::Nodes
                if self.links.is_proxy()
                    && matches!(gather.merge, Merge::First | Merge::Majority)
                    && gather.parts.len() > 1 =>
            {
                gather.parts.remove(0);
            }
            // This node has answered under its own name already.
            GatherKind::Nodes => {
                gather.parts.retain(|part| part.target != Target::Own || part.state == PartState::Answered)
            }
            GatherKind::Read { .. } | GatherKind::Write | GatherKind::Quick => {}
        }

        let answers: Vec<Answer> = gather.parts.into_iter().map(|part| part.answer).collect();
        let mut reply = Vec::new();
        gather.merge.write(&answers, self.state().protocol, self.driver.random(), &mut reply);
        self.session.attempt.outcome = Some(RequestOutcome::Reply(reply));
        self.driver.count(Counter::ForwardedRequests, 1);
        self.route_again();
    }

    /// Closes the remote sessions that have not answered. They have missed a change, or are no longer at a primary.
    fn dismiss_failed(&mut self, gather: &Gather) {
        let has_failed = |remote: &RemoteHandle| gather.has_failed_at(&self.links.outgoing[remote.link].target);
        let failed: Vec<RemoteHandle> = self.session.remotes.iter().copied().filter(has_failed).collect();
        for remote in failed {
            self.dismiss_remote(remote.number);
        }
    }

    /// Forgets the writes that a WAIT has dealt with, and keeps only the parts that decide its reply.
    fn finish_wait(&mut self, gather: &mut Gather) {
        let has_error = gather.has_error();
        let have_all_answered = gather.parts.iter().all(|part| part.state == PartState::Answered);
        if have_all_answered {
            // From here on, the remote sessions remember the offsets.
            self.session.has_written_anywhere = false;
        }
        if gather.has_failed_at(&Target::Own) {
            self.driver.forget_own_writes();
        }
        let has_lost_writer = std::mem::take(&mut self.session.has_lost_writer);
        if have_all_answered && !has_lost_writer {
            // The last part stands for the writes that nobody can confirm, and there are none.
            gather.parts.pop();
        } else {
            // A further WAIT would seem to confirm them.
            self.session.closes_after_reply = true;
        }
        gather.parts.retain(|part| part.state == PartState::Answered);
        if has_error {
            gather.merge = Merge::First;
            gather.parts.retain(is_error);
        } else {
            gather.merge = Merge::Min;
        }
    }
}
