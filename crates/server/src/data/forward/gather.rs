//! Runs one request of a front at several nodes, and merges their replies.

use std::collections::HashSet;

use quorate_commands::{Args, Special};
use quorate_keyspace::{Slot, SlotSet};
use quorate_resp::encode_request;
use quorate_route::{Answer, Batch, Coverage, End, Merge, Message, Needs, Policy, Stop};
use quorate_stdx::Offset;

use crate::data::clients::client::WatchedKey;
use crate::data::clients::plain::{Gather, GatherKind, Listen, Outcome, Part, PartState, Target, Task};
use crate::data::forward::gateway::Gateway;
use crate::data::forward::links::{OWN, Reach};
use crate::data::forward::placement::{Placement, leads};
use crate::data::table::Command;

fn part(target: Target) -> Part {
    let node = match &target {
        Target::Own => "this node".to_owned(),
        Target::At(address) => address.to_string(),
    };
    Part { target, state: PartState::Unsent, answer: Answer { node, reply: None }, coverage: 0, is_old: false }
}

/// A part whose reply is known from the start.
fn answered(reply: Vec<u8>) -> Part {
    let mut part = part(Target::Own);
    part.state = PartState::Answered;
    part.answer.reply = Some(reply);
    part
}

impl Gather {
    fn add(&mut self, targets: impl IntoIterator<Item = Target>) {
        for target in targets {
            if self.parts.iter().all(|part| part.target != target) {
                self.parts.push(part(target));
            }
        }
    }
}

impl Gateway<'_> {
    fn new_gather(&self, kind: GatherKind, merge: Merge, words: &[&[u8]]) -> Gather {
        let mut request = Vec::new();
        if !words.is_empty() {
            encode_request(&mut request, words);
        }
        let fallback = Vec::new();
        let watched = Vec::new();
        let parts = Vec::new();
        Gather { kind, merge, began: self.now, request, fallback, listen: None, watched, parts }
    }

    /// A request that has changed settings reaches the other nodes as their new values. A node that misses them gets them later.
    fn gather_at_nodes(&mut self, merge: Merge, words: &[&[u8]]) -> Gather {
        let settings = std::mem::take(&mut self.front.settings);
        let mut gather = self.new_gather(GatherKind::Nodes, merge, words);
        if !settings.is_empty() {
            self.data.drivers().await_saved_settings();
            gather.fallback = std::mem::take(&mut gather.request);
            encode_request(
                &mut gather.request,
                &[vec![b"GATEWAY".to_vec(), b"ADOPT".to_vec()], settings.into()].concat(),
            );
            // Outside of a cluster, a primary that misses them never gets them.
            gather.merge = if self.data.is_clustered { Merge::Majority } else { merge };
        }
        gather
    }

    /// The nodes at which the client has a guest.
    fn hosts(&self) -> Vec<Target> {
        self.front.guests.iter().map(|guest| self.links.outgoing[guest.link].target.clone()).collect()
    }

    /// Begins a request that has not run here.
    pub(super) fn gather(&mut self, policy: Policy, command: &Command, args: Args<'_>) {
        let primaries = self.links.topology.primaries.clone();
        let gather = match policy {
            Policy::ReadShards(merge) | Policy::EachShard(merge) => {
                let usable = primaries.iter().filter(|target| matches!(self.reach(target), Reach::Usable(_))).count();
                if usable < primaries.len() || !self.links.topology.is_complete() {
                    return self.wait();
                }
                let read = GatherKind::Read { covers: matches!(merge, Merge::Sum | Merge::Join) };
                let kind = if matches!(policy, Policy::ReadShards(_)) { read } else { GatherKind::Write };
                let mut gather = self.new_gather(kind, merge, args.words());
                gather.add(primaries);
                gather
            }
            Policy::Watch => {
                let Some(gather) = self.gather_watch(args) else { return self.wait() };
                gather
            }
            Policy::Listen { topic, is_on } => {
                let mut gather = self.new_gather(GatherKind::Quick, Merge::First, &[]);
                gather.listen =
                    Some(Listen { topic, is_on, names: args.from(1).iter().map(|name| (*name).into()).collect() });
                gather.add(primaries.into_iter().chain(self.hosts()).filter(|target| *target != Target::Own));
                gather
            }
            _ => {
                let Some(gather) = self.gather_wait(command, args) else { return self.wait() };
                gather
            }
        };
        self.advance(Box::new(gather));
    }

    /// WATCH goes to the owners of its new keys. A key that is watched again must keep its first watch, also if that is lost.
    fn gather_watch(&mut self, args: Args<'_>) -> Option<Gather> {
        let mut gather = self.new_gather(GatherKind::Read { covers: false }, Merge::First, &[]);
        gather.request = args.at(0).to_vec();
        let db = self.session.db;
        let watched = self.session.watch.iter().flat_map(|watch| &watch.keys);
        let mut known =
            HashSet::<&[u8]>::from_iter(watched.filter(|watched| watched.db == db).map(|watched| &*watched.key));
        for key in args.from(1).iter().filter(|key| known.insert(key)) {
            gather.watched.push((self.links.topology.owner(Slot::of(key))?.clone(), (*key).into()));
        }
        gather.add(Vec::from_iter(gather.watched.iter().map(|(owner, _)| owner.clone())));
        if !gather.parts.iter().all(|part| matches!(self.reach(&part.target), Reach::Usable(_))) {
            return None;
        }
        if self.session.watch.is_none() {
            self.session.watch = Some(Box::default());
            self.front.watch = rand::random_range(1..u64::MAX);
        }
        if gather.watched.is_empty() {
            gather.parts.push(answered(b"+OK\r\n".to_vec()));
        }
        Some(gather)
    }

    /// WAIT goes to each node at which the client has written. `None` if there is no primary to ask.
    fn gather_wait(&mut self, command: &Command, args: Args<'_>) -> Option<Gather> {
        let mut gather = self.new_gather(GatherKind::Wait, Merge::Min, args.words());
        let writers = self.front.guests.iter().filter(|guest| guest.has_written);
        gather.add(writers.map(|guest| self.links.outgoing[guest.link].target.clone()));
        gather.add((self.session.written > Offset(0)).then_some(Target::Own));
        if self.front.has_written_anywhere {
            gather.add(self.links.topology.primaries.clone());
        }
        if gather.parts.is_empty() {
            let Placement::At(target) = self.place(Needs::default(), &SlotSet::None) else {
                return None;
            };
            matches!(self.reach(&target), Reach::Usable(_)).then(|| gather.add([target]))?;
        }
        // The last part stands for the writes that nobody can confirm any more.
        let nothing: &[u8] = if command.spec.special == Special::Wait { b":0\r\n" } else { b"*2\r\n:0\r\n:0\r\n" };
        gather.parts.push(answered(nothing.to_vec()));
        Some(gather)
    }

    /// Goes on with a request that has run here, and got this reply.
    pub(super) fn spread(&mut self, policy: Policy, words: &[&[u8]], reply: Vec<u8>) {
        let primaries = self.links.topology.primaries.clone();
        let has_failed = reply.starts_with(b"-");
        let (mut gather, targets) = match policy {
            Policy::EachNode(merge) => {
                let others = match self.data.is_clustered {
                    true => self.links.topology.other_nodes(),
                    false => self.data.drivers().replica_addresses(),
                };
                let targets: Vec<_> = primaries.into_iter().chain(others.into_iter().map(Target::At)).collect();
                for target in &targets {
                    self.links.forgive(target);
                }
                (self.gather_at_nodes(merge, words), targets)
            }
            Policy::Info => {
                let own_counts = primaries.contains(&Target::Own) && leads(&self.local.published);
                (self.new_gather(GatherKind::Quick, Merge::Info { own_counts }, words), primaries)
            }
            _ => (self.new_gather(GatherKind::Quick, Merge::Any, &[]), [primaries, self.hosts()].concat()),
        };
        let is_final = has_failed && !matches!(policy, Policy::EachNode(Merge::Any | Merge::Kills));
        if policy == Policy::Tracking && !is_final {
            // This node's own keys are tracked by a guest too.
            gather.add(targets.iter().cloned());
        }
        gather.parts.insert(0, answered(reply));
        if !is_final {
            gather.add(targets);
        }
        self.advance(Box::new(gather));
    }

    /// Sends the parts whose links are ready, gives up those that take too long, and merges the replies when all have ended.
    pub(super) fn advance(&mut self, mut gather: Box<Gather>) {
        let waited = self.now.since(gather.began);
        let is_late = gather.kind == GatherKind::Quick && waited >= self.short_wait();
        for at in 0..gather.parts.len() {
            let state = match gather.parts[at].state {
                PartState::Unsent => match self.reach(&gather.parts[at].target) {
                    Reach::Usable(link) if self.links.outgoing[link].is_loop && gather.kind == GatherKind::Nodes => {
                        gather.parts[at].target = Target::Own;
                        PartState::NotDone
                    }
                    Reach::Usable(link) => PartState::Sent(self.send_part(&gather, link, gather.parts[at].is_old)),
                    Reach::Soon if !is_late && waited < self.wait_limit() => PartState::Unsent,
                    Reach::Soon | Reach::No => PartState::NotDone,
                },
                PartState::Sent(number) if is_late || self.is_overdue(&gather, number) => {
                    self.dismiss(number);
                    PartState::Unknown
                }
                state => state,
            };
            gather.parts[at].state = state;
        }
        if gather.parts.iter().any(|part| matches!(part.state, PartState::Unsent | PartState::Sent(_))) {
            return self.begin(Task::Gather(gather));
        }
        self.finish(*gather);
    }

    /// Whether a part that only reads has waited long enough for a silent node.
    fn is_overdue(&self, gather: &Gather, number: u64) -> bool {
        let is_silent =
            self.front.guests.iter().any(|guest| guest.number == number && !self.links.is_usable(guest.link));
        matches!(gather.kind, GatherKind::Read { .. }) && is_silent && self.now.since(gather.began) >= self.wait_limit()
    }

    /// Returns the number of the guest.
    fn send_part(&mut self, gather: &Gather, link: usize, is_old: bool) -> u64 {
        let number = self.guest_at(link).number;
        let covers_all = gather.kind == GatherKind::Wait && self.front.has_written_anywhere;
        let guest = self.front.guests.iter_mut().find(|guest| guest.number == number);
        let target = &self.links.outgoing[link].target;
        let mut watch = Vec::new();
        let keys = Vec::from_iter(gather.watched.iter().filter(|(owner, _)| owner == target).map(|(_, key)| &**key));
        if let Some(guest) = guest {
            guest.has_written |= gather.kind == GatherKind::Write || covers_all;
            if !keys.is_empty() {
                guest.watch = self.front.watch;
                encode_request(&mut watch, &[&[&gather.request[..]], &keys[..]].concat());
            }
        }
        let own = if link == OWN { self.session.written.0 } else { 0 };
        let request = if is_old { &gather.fallback } else { &gather.request };
        let batch = Batch {
            is_for_any_node: gather.kind == GatherKind::Nodes,
            written: if covers_all { u64::MAX } else { own },
            requests: if watch.is_empty() { request } else { &watch },
            ..self.header()
        };
        let wire = &mut self.links.outgoing[link].wire;
        if let Some(Listen { topic, is_on, names }) = &gather.listen {
            wire.send(
                number,
                &Message::Listen { topic: *topic, is_on: *is_on, names: names.iter().map(|name| &**name).collect() },
            );
        }
        wire.send(number, &Message::Run(batch));
        number
    }

    /// A guest has ended its part. `None` means that the guest is gone.
    pub(super) fn end_part(&mut self, mut gather: Box<Gather>, number: u64, end: Option<End>) {
        if let Some(part) = gather.parts.iter_mut().find(|part| part.state == PartState::Sent(number)) {
            let Some(End { stop, coverage, replicas, .. }) = end else {
                part.state = PartState::Unknown;
                part.answer.reply = None;
                return self.advance(gather);
            };
            part.state = if stop.is_some() { PartState::NotDone } else { PartState::Answered };
            part.coverage = coverage;
            match stop {
                Some(Stop::Follows(primary)) => self.links.topology.on_follows(&part.target, primary),
                Some(Stop::Refused(error)) => {
                    part.state = PartState::Answered;
                    part.answer.reply = Some([b"-", &*error, b"\r\n"].concat());
                }
                _ => {}
            }
            let is_unknown =
                part.answer.reply.as_ref().is_some_and(|reply| reply.starts_with(b"-ERR unknown subcommand"));
            if is_unknown && !part.is_old && !gather.fallback.is_empty() {
                part.state = PartState::Unsent;
                part.answer.reply = None;
                part.is_old = true;
            }
            gather.add(replicas.into_iter().map(Target::At));
        }
        self.advance(gather);
    }

    fn finish(&mut self, mut gather: Gather) {
        let all_are = |state| gather.parts.iter().all(|part| part.state == state);
        let has_error =
            gather.parts.iter().any(|part| part.answer.reply.as_ref().is_some_and(|reply| reply.starts_with(b"-")));
        let is_covered = || has_error || Coverage::is_complete(gather.parts.iter().map(|part| part.coverage));
        let begins_again = match gather.kind {
            GatherKind::Read { covers } => !all_are(PartState::Answered) || (covers && !is_covered()),
            GatherKind::Write => all_are(PartState::NotDone),
            GatherKind::Nodes | GatherKind::Quick | GatherKind::Wait => false,
        };
        if begins_again {
            self.front.attempt.since.get_or_insert(gather.began);
            return self.wait();
        }
        if let Some(watch) = self.session.watch.as_mut().filter(|_| !has_error) {
            watch.bytes += gather.watched.iter().map(|(_, key)| key.len()).sum::<usize>();
            watch.keys.extend(gather.watched.drain(..).map(|(_, key)| WatchedKey {
                db: self.session.db,
                key,
                was_expired: false,
            }));
        }
        let failed: Vec<&Target> =
            gather.parts.iter().filter(|part| part.state != PartState::Answered).map(|part| &part.target).collect();
        if gather.request.is_empty() || gather.kind == GatherKind::Wait {
            // These guests have missed a change, or are no longer at a primary.
            let is_behind = |link: usize| failed.contains(&&self.links.outgoing[link].target);
            let behind: Vec<_> = self.front.guests.iter().copied().filter(|guest| is_behind(guest.link)).collect();
            for guest in behind {
                self.dismiss(guest.number);
            }
        }
        if gather.kind == GatherKind::Wait {
            // From here on, the guests remember the offsets.
            self.front.has_written_anywhere &= !failed.is_empty();
            if failed.contains(&&Target::Own) {
                self.session.written = Offset(0);
            }
            if !std::mem::take(&mut self.front.has_lost_writer) && failed.is_empty() {
                gather.parts.pop();
            }
            gather.parts.retain(|part| part.state == PartState::Answered);
            gather.merge = if has_error { Merge::First } else { Merge::Min };
            gather
                .parts
                .retain(|part| !has_error || part.answer.reply.as_ref().is_some_and(|reply| reply.starts_with(b"-")));
        }
        // This node has answered under its own name already.
        gather.parts.retain(|part| {
            gather.kind != GatherKind::Nodes || part.target != Target::Own || part.state == PartState::Answered
        });
        let answers: Vec<Answer> = gather.parts.into_iter().map(|part| part.answer).collect();
        let mut reply = Vec::new();
        self.front.attempt.outcome = Some(match gather.listen {
            Some(_) => Outcome::RunHere,
            None => {
                gather.merge.write(&answers, self.session.protocol, rand::random(), &mut reply);
                Outcome::Reply(reply)
            }
        });
        self.local.stats.gateway.forwarded.add(1);
        self.begin(Task::None);
        self.resume();
    }
}
