//! Explores a deployment, as a machine: it decides when to ask each node and which questions, and builds the topology from the
//! answers.
//!
//! ```text
//!   named ──► asked ──► answered ──(more to ask)──► asked
//!               │           └──(nothing more)──► known, until its next round
//!               └──► failed ──► down, until its next round
//! ```
//!
//! The driver answers each `Ask` with exactly one `Answered`, `Failed` or `Redirected`, within a time limit.

mod identity;
mod records;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_resp::Reply;
use quorate_stdx::{Machine, Mono, Now};

use crate::activity::Meter;
use crate::address::Address;
use crate::discovery::Discovery;
use crate::events::{self, Event, EventKind, Tone};
use crate::facts::{Answers, Facts, Part};
use crate::failover::{Failover, Failovers};
use crate::node::{Fault, Node, State, Topology};
use crate::question::{Channels, Question};
use crate::sentinel::{self, HELLO_WAIT};

/// The number of events to keep.
const EVENTS: usize = 1000;
/// A node that doesn't answer is forgotten if no other node has reported it for this time.
const FORGET_AFTER: Duration = Duration::from_secs(120);

/// The pause between two rounds of questions to a node.
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// An addition to the pause for each known node, which limits the load in a large deployment.
const PAUSE_PER_NODE: Duration = Duration::from_millis(5);

/// An event for the machine.
#[derive(Debug)]
pub enum Input {
    /// The instant from `poll_timeout` has been reached.
    Timeout,
    /// A node answered all questions; the replies have the same order.
    Answered(Address, Vec<Reply>),
    /// A node didn't answer, or its idle connection broke.
    Failed(Address, Fault),
    /// A node published a message: its address, the channel and the payload.
    Heard(Address, String, String),
    /// The subscription to a node has ended.
    Deaf(Address),
    /// Explore this address, too.
    Look(Address),
    /// The process at the first address has its data port at the second.
    Redirected(Address, Address),
    /// A host name, and its IP addresses.
    Resolved(String, Vec<String>),
    /// The seeds come from a file, which may list hosts that are no members.
    SeedsAreListed,
    /// Read the events that servers have recorded, instead of inferring them.
    ReadRecords,
    /// The user has removed this node from the deployment.
    Removed(Address),
    /// All names of nodes.
    Names(BTreeMap<Address, String>),
}

/// An instruction for the driver.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    /// Send these questions to a node.
    Ask(Address, Vec<Question>),
    /// Subscribe to channels of a node until its connection breaks.
    Listen(Address, Channels),
    /// End the subscription and the connection to a node.
    Leave(Address),
}

/// The reason for the next wake-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timer {
    /// The next round of questions to a node.
    Ask,
    /// The end of the wait for unknown Sentinels.
    Hello,
}

#[derive(Debug, PartialEq)]
enum Turn {
    Due(Mono),
    Asked(Vec<Question>),
}

impl Default for Turn {
    /// At once.
    fn default() -> Turn {
        Turn::Due(Mono::default())
    }
}

#[derive(Debug, Default)]
struct Track {
    turn: Turn,
    answers: Answers,
    /// The questions of the last complete round.
    last: Vec<Question>,
    /// Whether the server refuses to tell the durations of its commands. It counts each refusal as an error, so it is asked once.
    hides_durations: bool,
    meter: Meter,
    bookmark: records::Bookmark,
    is_listened_to: bool,
}

/// Whether to wait for Sentinels that must exist but were not reported yet.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
enum Hello {
    #[default]
    Unneeded,
    Until(Mono),
    Over,
}

/// The machine. See the top of this file.
#[derive(Debug, Default)]
pub struct Explorer {
    topology: Topology,
    /// One for each node of the topology.
    tracks: Discovery<Address, Track>,
    outputs: VecDeque<Output>,
    events: VecDeque<Event>,
    event_count: u64,
    reads_records: bool,
    failovers: Failovers,
    hello: Hello,
    are_seeds_listed: bool,
    /// The IP addresses of the host names that the user has given.
    resolved: BTreeMap<String, Vec<String>>,
    /// They count before the names of hosts.
    given_names: BTreeMap<Address, String>,
}

impl Explorer {
    /// Starts the exploration at these addresses.
    pub fn new(seeds: &[Address], now: Now) -> Explorer {
        let mut explorer = Explorer::default();
        for seed in seeds {
            explorer.meet(now, seed, true);
        }
        explorer.ask_due(now);
        explorer
    }

    /// The current topology.
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The latest events, oldest first.
    pub fn events(&self) -> &VecDeque<Event> {
        &self.events
    }

    /// The number of all events so far.
    pub fn event_count(&self) -> u64 {
        self.event_count
    }

    /// The latest failovers, oldest first.
    pub fn failovers(&self) -> impl Iterator<Item = &Failover> {
        self.failovers.iter()
    }

    /// Whether nodes were left out because there are too many.
    pub fn is_full(&self) -> bool {
        self.tracks.is_full()
    }

    /// Whether every reported node was asked, and no unknown Sentinel is expected.
    pub fn is_settled(&self) -> bool {
        let waits = matches!(self.hello, Hello::Until(_)) && !self.knows_a_sentinel();
        !waits && self.topology.nodes.values().all(|node| node.state != State::Unknown)
    }

    fn knows_a_sentinel(&self) -> bool {
        self.topology.nodes.values().any(|node| node.part() == Some(Part::Sentinel))
    }

    fn meet(&mut self, now: Now, address: &Address, is_seed: bool) {
        let known_as = self.topology.known_as(address);
        if known_as != address && self.tracks.get(known_as).is_none() {
            // The node behind this alias was removed.
            return;
        }
        for address in self.tracks.follow(now.mono, [known_as.clone()]) {
            let node = Node { address: address.clone(), state: State::Unknown, facts: None, is_seed };
            self.topology.nodes.insert(address, node);
        }
    }

    fn ask_due(&mut self, now: Now) {
        for (address, track) in self.tracks.iter_mut() {
            if !matches!(track.turn, Turn::Due(at) if at <= now.mono) {
                continue;
            }
            track.answers.clear();
            let questions = if track.last.is_empty() { vec![Question::Info] } else { track.last.clone() };
            track.turn = Turn::Asked(questions.clone());
            self.outputs.push_back(Output::Ask(address.clone(), questions));
        }
    }

    fn next_round(&self, now: Now) -> Turn {
        let count = u32::try_from(self.topology.nodes.len()).unwrap_or(u32::MAX);
        Turn::Due(now.mono + ROUND_PAUSE + PAUSE_PER_NODE.saturating_mul(count))
    }

    fn on_answered(&mut self, now: Now, address: &Address, replies: Vec<Reply>) {
        let Some(track) = self.tracks.get_mut(address) else { return };
        let Turn::Asked(questions) = &mut track.turn else { return };
        let questions = std::mem::take(questions);
        if replies.len() != questions.len() {
            self.on_failed(now, address, Fault::Closed);
            return;
        }
        track.answers.extend(questions.into_iter().zip(replies));
        track.hides_durations |= matches!(track.answers.get(&Question::Durations), Some(Reply::Error(_)));
        let mut wanted = Facts::wanted(&track.answers);
        wanted.retain(|question| *question != Question::Durations || !track.hides_durations);
        let mut missing = wanted.clone();
        if self.reads_records {
            missing.extend(track.bookmark.next_question(&track.answers));
        }
        missing.retain(|question| !track.answers.contains_key(question));
        if !missing.is_empty() {
            track.turn = Turn::Asked(missing.clone());
            self.outputs.push_back(Output::Ask(address.clone(), missing));
            return;
        }
        track.last = wanted;
        match Facts::read(&track.answers) {
            Some(facts) => self.complete_round(now, address, facts),
            None => {
                let fault = Fault::of_reply(track.answers.get(&Question::Info));
                self.on_failed(now, address, fault);
            }
        }
    }

    /// Handles the end of a successful round.
    fn complete_round(&mut self, now: Now, address: &Address, mut facts: Facts) {
        if let Some(other) = self.same_process(address, &facts) {
            let is_announced = facts.myself().is_some_and(|own| own.address.as_ref() == Some(address));
            if is_announced {
                self.merge(&other, address);
            } else {
                self.merge(address, &other);
            }
            self.name_nodes();
            return;
        }
        if let Some(cluster) = &mut facts.cluster {
            cluster.answers_at(address);
        }
        for named in facts.named() {
            self.meet(now, named, false);
        }
        let listen = match facts.part {
            Part::Sentinel => Some(Channels::Announcements),
            Part::Server if facts.listeners > 0 && !self.knows_a_sentinel() => {
                if self.hello == Hello::Unneeded {
                    self.hello = Hello::Until(now.mono + HELLO_WAIT);
                }
                Some(Channels::Hellos)
            }
            Part::Server | Part::ClusterNode => None,
        };
        let next = self.next_round(now);
        let track = self.tracks.keep(now.mono, address);
        facts.totals.at = now.mono;
        facts.recent = track.meter.take(&facts.totals);
        if let Some(ops) = facts.recent.filter(|_| facts.totals.has_durations).and_then(|recent| recent.ops()) {
            facts.load.ops = ops.round() as u64;
        }
        track.turn = next;
        if let Some(channels) = listen
            && !track.is_listened_to
        {
            track.is_listened_to = true;
            self.outputs.push_back(Output::Listen(address.clone(), channels));
        }
        self.set_state(now, address, State::Up, Some(facts));
        self.take_records(address);
    }

    /// Another address at which the same process answers.
    fn same_process(&self, address: &Address, facts: &Facts) -> Option<Address> {
        let mut same =
            self.topology.live().filter(|(_, other)| !facts.run_id.is_empty() && other.run_id == facts.run_id);
        same.find(|(node, _)| node.address != *address).map(|(node, _)| node.address.clone())
    }

    /// Merges two addresses of the same process. If possible, it drops the one that only the user has named.
    fn merge(&mut self, one: &Address, other: &Address) {
        let is_seed = |address: &Address| self.topology.nodes.get(address).is_some_and(|node| node.is_seed);
        let (gone, kept) = if is_seed(other) && !is_seed(one) { (other, one) } else { (one, other) };
        self.make_alias(gone, kept);
    }

    fn make_alias(&mut self, gone: &Address, kept: &Address) {
        let was_seed = self.topology.nodes.get(gone).is_some_and(|node| node.is_seed);
        self.tracks.forget(gone);
        self.topology.nodes.remove(gone);
        self.topology.aliases.retain(|_, to| to != gone);
        self.outputs.push_back(Output::Leave(gone.clone()));
        self.topology.aliases.insert(gone.clone(), kept.clone());
        for event in self.events.iter_mut().filter(|event| event.record.is_some() && event.node == *gone) {
            event.node = kept.clone();
        }
        if let Some(node) = self.topology.nodes.get_mut(kept) {
            node.is_seed |= was_seed;
        }
        // If the kept address has just answered, its round ends here, and the next one follows at once.
        if let Some(track) = self.tracks.get_mut(kept)
            && matches!(&track.turn, Turn::Asked(questions) if questions.is_empty())
        {
            track.turn = Turn::default();
        }
    }

    fn on_failed(&mut self, now: Now, address: &Address, fault: Fault) {
        let next = self.next_round(now);
        let Some(track) = self.tracks.get_mut(address) else { return };
        let was_asked = matches!(track.turn, Turn::Asked(_));
        // A broken idle connection proves little. The next attempt tells more, so it follows at once.
        track.turn = if was_asked { next } else { Turn::Due(now.mono) };
        track.last.clear();
        // The next process at this address may be a newer version.
        track.hides_durations = false;
        if was_asked {
            let node = &self.topology.nodes[address];
            let since = if let State::Down { since, .. } = node.state { since } else { now.unix };
            self.set_state(now, address, State::Down { fault, since }, node.facts.clone());
        }
    }

    fn set_state(&mut self, now: Now, address: &Address, state: State, facts: Option<Facts>) {
        let before = &self.topology.nodes[address];
        let after = Node { address: address.clone(), state, facts, is_seed: before.is_seed };
        if !self.tracks.get(address).is_some_and(|track| track.bookmark.is_readable) {
            for draft in events::of_node(&self.topology, before, &after) {
                self.record(now, draft);
            }
        }
        let is_news = after.state != self.topology.nodes[address].state || (after.is_seed && after.fault().is_some());
        self.topology.nodes.insert(address.clone(), after);
        if is_news {
            self.place_silent_seeds();
            self.name_nodes();
        }
    }

    fn numbered(&mut self, mut event: Event) -> Event {
        self.event_count += 1;
        event.number = self.event_count;
        for address in event.others.iter_mut().chain([&mut event.node]) {
            *address = self.topology.known_as(address).clone();
        }
        event
    }

    fn record(&mut self, now: Now, draft: Event) {
        let event = self.numbered(Event { at: now.unix, ..draft });
        self.failovers.take(&event, &self.events);
        if self.events.len() == EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }

    fn on_heard(&mut self, now: Now, address: &Address, channel: &str, payload: &str) {
        let is_sentinel = self.topology.nodes.get(address).and_then(Node::part) == Some(Part::Sentinel);
        if !is_sentinel {
            if let Some(hello) = sentinel::Hello::parse(payload) {
                self.meet(now, &hello.sentinel, false);
            }
            return;
        }
        if let Some(draft) = events::announced(address, channel, payload) {
            self.record(now, draft);
            // The message shows that the Sentinel's last answers are out of date.
            self.ask_now(now, address);
        }
    }

    /// Asks a node at once, unless a question is pending.
    fn ask_now(&mut self, now: Now, address: &Address) {
        if let Some(track) = self.tracks.get_mut(address)
            && matches!(track.turn, Turn::Due(_))
        {
            track.turn = Turn::Due(now.mono);
        }
    }

    /// Forgets nodes that don't answer and that no other node reports.
    fn forget(&mut self, now: Now) {
        let silent = self.topology.nodes.values().filter(|node| !node.is_seed && node.fault().is_some());
        let mut gone = Vec::from_iter(silent.map(|node| node.address.clone()));
        gone.retain(|address| !self.tracks.was_named_within(now.mono, address, FORGET_AFTER));
        // If no node answers, there are no reports at all, so nothing can be concluded.
        if self.topology.live().next().is_none() {
            return;
        }
        for address in gone {
            self.drop_node(now, address, "was forgotten, because no node reports it any more");
        }
    }

    fn drop_node(&mut self, now: Now, address: Address, text: &str) {
        if self.tracks.forget(&address).is_none() {
            return;
        }
        self.topology.nodes.remove(&address);
        self.outputs.push_back(Output::Leave(address.clone()));
        self.record(now, events::draft(&address, EventKind::Forgotten, Tone::Plain, text));
    }
}

impl Machine for Explorer {
    type Input = Input;
    type Output = Output;
    type Timer = Timer;

    fn handle(&mut self, now: Now, input: Input) {
        match input {
            Input::Timeout => self.forget(now),
            Input::Answered(address, replies) => self.on_answered(now, &address, replies),
            Input::Failed(address, fault) => self.on_failed(now, &address, fault),
            Input::Heard(address, channel, payload) => self.on_heard(now, &address, &channel, &payload),
            Input::Deaf(address) => {
                if let Some(track) = self.tracks.get_mut(&address) {
                    track.is_listened_to = false;
                }
            }
            Input::Look(address) => self.meet(now, &address, true),
            Input::Removed(address) => self.drop_node(now, address, "was removed"),
            Input::Names(names) => {
                self.given_names = names;
                self.name_nodes();
            }
            Input::Redirected(from, to) => self.on_redirected(now, &from, &to),
            Input::Resolved(host, ips) => _ = self.resolved.insert(host, ips),
            Input::SeedsAreListed => self.are_seeds_listed = true,
            Input::ReadRecords => self.reads_records = true,
        }
        if matches!(self.hello, Hello::Until(until) if until <= now.mono) {
            self.hello = Hello::Over;
        }
        self.ask_due(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        let due = self.tracks.values().filter_map(|track| match track.turn {
            Turn::Due(at) => Some((at, Timer::Ask)),
            Turn::Asked(_) => None,
        });
        let hello = match self.hello {
            Hello::Until(until) => Some((until, Timer::Hello)),
            Hello::Unneeded | Hello::Over => None,
        };
        due.chain(hello).min_by_key(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::MOST_NODES;
    use crate::groups::Group;
    use crate::health::{HealthVerdict, NO_REPLICA};
    use crate::sample::{at, bulk, histogram, list};

    /// Nodes that answer from a table. All other addresses refuse connections.
    #[derive(Default)]
    struct World {
        answers: BTreeMap<String, BTreeMap<&'static str, Reply>>,
        listened: Vec<(String, Channels)>,
        now: Now,
    }

    fn reply(table: &BTreeMap<&str, Reply>, question: &Question) -> Reply {
        let found = question.words().into_iter().take(2).find_map(|word| table.get(word).cloned());
        found.unwrap_or(Reply::Error(b"ERR unknown command".to_vec()))
    }

    impl World {
        fn says(&mut self, node: &str, question: &'static str, reply: Reply) {
            self.answers.entry(node.to_owned()).or_default().insert(question, reply);
        }

        fn info(&mut self, node: &str, text: &str) {
            let text = format!("run_id:{node}\r\n{}\r\n", text.replace(' ', "\r\n"));
            self.says(node, "INFO", Reply::Bulk(text.into_bytes()));
        }

        fn perform(&mut self, explorer: &mut Explorer) {
            while let Some(output) = explorer.poll_output() {
                match output {
                    Output::Ask(address, questions) => {
                        let input = match self.answers.get(&address.to_string()) {
                            Some(table) => {
                                Input::Answered(address, questions.iter().map(|it| reply(table, it)).collect())
                            }
                            None => Input::Failed(address, Fault::Refused),
                        };
                        explorer.handle(self.now, input);
                    }
                    Output::Listen(address, channels) => self.listened.push((address.to_string(), channels)),
                    Output::Leave(_) => {}
                }
            }
        }

        /// Advances the time by one round.
        fn round(&mut self, explorer: &mut Explorer) {
            self.now = Now { mono: self.now.mono + Duration::from_secs(1), unix: self.now.unix + 1000 };
            explorer.handle(self.now, Input::Timeout);
            self.perform(explorer);
        }

        fn explore(&mut self, seeds: &[&str]) -> Explorer {
            let mut explorer = Explorer::new(&Vec::from_iter(seeds.iter().copied().map(at)), self.now);
            self.perform(&mut explorer);
            explorer
        }
    }

    const PRIMARY: &str = "redis_mode:standalone role:master slave0:ip=r.x,port=2,state=online,offset=1,lag=0";
    const REPLICA: &str = "redis_mode:standalone role:slave master_host:p.x master_port:1 master_link_status:up";

    fn sentinel_deployment() -> World {
        let mut world = World::default();
        world.info("p.x:1", PRIMARY);
        world.info("r.x:2", REPLICA);
        world.says("p.x:1", "PUBSUB", Reply::Array(vec![bulk("h"), Reply::Int(2)]));
        for (own, other) in [("s.x:3", "4"), ("s.x:4", "3")] {
            world.info(own, "redis_mode:sentinel");
            world.says(own, "MASTERS", list(&["name m ip p.x port 1 flags master quorum 2"]));
            world.says(own, "SLAVES", list(&["ip r.x port 2 flags slave"]));
            world.says(own, "SENTINELS", list(&[&format!("ip s.x port {other} flags sentinel")]));
            world.says(own, "CKQUORUM", Reply::Simple(b"OK".to_vec()));
        }
        world
    }

    #[test]
    fn the_whole_is_found_from_any_node() {
        for seed in ["p.x:1", "r.x:2", "s.x:3", "s.x:4"] {
            let mut world = sentinel_deployment();
            let mut explorer = world.explore(&[seed]);
            if seed.starts_with('p') || seed.starts_with('r') {
                assert!(!explorer.is_settled(), "Sentinels are there, but unknown yet");
                assert!(world.listened.contains(&("p.x:1".to_owned(), Channels::Hellos)));
                let hello = "s.x,3,id,0,m,p.x,1,0".to_owned();
                explorer.handle(world.now, Input::Heard(at("p.x:1"), "__sentinel__:hello".to_owned(), hello));
                world.perform(&mut explorer);
            }
            assert!(explorer.is_settled());
            assert_eq!(explorer.topology().nodes.len(), 4);
            let [Group::Tree { name, branches, sentinels }] = &explorer.topology().groups()[..] else { panic!() };
            assert_eq!((name.as_deref(), branches.len(), sentinels.len()), (Some("m"), 2, 2));
            let health = explorer.topology().health();
            assert_eq!(health.verdict, HealthVerdict::Healthy, "{health:?}");
        }
    }

    #[test]
    fn sentinels_that_do_not_introduce_themselves_are_waited_for_only_so_long() {
        let mut world = sentinel_deployment();
        let mut explorer = world.explore(&["r.x:2"]);
        for _ in 0..6 {
            assert!(explorer.poll_timeout().is_some_and(|(at, _)| at > world.now.mono), "it would spin");
            world.round(&mut explorer);
        }
        assert!(explorer.is_settled());
    }

    #[test]
    fn servers_that_stand_alone_grant_locks_as_long_as_a_majority_answers() {
        let mut world = World::default();
        let names = ["a.x:1", "b.x:1", "c.x:1"];
        for name in &names {
            world.info(name, "redis_mode:standalone role:master");
        }
        let seeds = names.map(at);
        let mut explorer = world.explore(&names);
        assert_eq!(explorer.topology().groups(), [Group::Independent { nodes: seeds.to_vec() }]);
        for (gone, verdict) in [("a.x:1", HealthVerdict::Degraded), ("b.x:1", HealthVerdict::Down)] {
            world.answers.remove(gone);
            world.round(&mut explorer);
            assert_eq!(explorer.topology().health().verdict, verdict, "{:?}", explorer.topology().health());
        }
        // A node that has never answered counts, too.
        let mut world = World::default();
        for name in &["a.x:1", "b.x:1"] {
            world.info(name, "redis_mode:standalone role:master");
        }
        let explorer = world.explore(&names);
        assert_eq!(explorer.topology().groups(), [Group::Independent { nodes: seeds.to_vec() }]);
        assert_eq!(explorer.topology().health().verdict, HealthVerdict::Degraded);
    }

    #[test]
    fn a_primary_that_can_t_save_is_down_only_if_it_refuses_writes() {
        for (said, verdict) in [
            (Reply::Simple(b"PONG".to_vec()), HealthVerdict::Degraded),
            (Reply::Error(b"MISCONF Redis is configured to save RDB snapshots".to_vec()), HealthVerdict::Down),
        ] {
            let mut world = World::default();
            world.info("p.x:1", "redis_mode:standalone role:master rdb_last_bgsave_status:err");
            world.says("p.x:1", "PING", said);
            let health = world.explore(&["p.x:1"]).topology().health();
            assert_eq!(health.verdict, verdict, "{health:?}");
        }
    }

    #[test]
    fn a_shard_without_a_replica_is_degraded() {
        let mut world = World::default();
        // CLUSTER INFO gets the same answer here.
        world.info("p.x:1", "redis_mode:cluster role:master cluster_state:ok");
        let nodes = "0123456789012345678901234567890123456789 p.x:1@2 myself,master - 0 0 1 connected 0-16383\n";
        world.says("p.x:1", "NODES", Reply::Bulk(nodes.into()));
        let health = world.explore(&["p.x:1"]).topology().health();
        let texts: Vec<&str> = health.problems.iter().map(|problem| problem.text.as_str()).collect();
        assert_eq!((health.verdict, &texts[..]), (HealthVerdict::Degraded, &[NO_REPLICA][..]));
    }

    #[test]
    fn a_node_that_still_names_its_old_address_is_not_looked_for_there() {
        for seed in ["p.x:1", "new.x:1"] {
            let mut world = World::default();
            for (node, flags, moved) in [("p.x:1", ["myself,", ""], "new.x"), ("new.x:1", ["", "myself,"], "old.x")] {
                world.info(node, "redis_mode:cluster role:master cluster_state:ok");
                let nodes = format!(
                    "a p.x:1@2 {}master - 0 0 1 connected 0-16383\nb {moved}:1@2 {}slave a 0 0 1 connected\n",
                    flags[0], flags[1]
                );
                world.says(node, "NODES", Reply::Bulk(nodes.into()));
            }
            let health = world.explore(&[seed]).topology().health();
            assert_eq!(health.verdict, HealthVerdict::Healthy, "{health:?}");
        }
    }

    #[test]
    fn two_primaries_with_the_same_past_are_a_problem() {
        const NONE: &str = "0";
        let info = |id: &str, previous: &str| {
            let ids = format!("master_replid:{} master_replid2:{}", id.repeat(40), previous.repeat(40));
            format!("redis_mode:standalone role:master {ids} master_repl_offset:9 second_repl_offset:5")
        };
        let cases = [
            ([NONE, NONE], true),
            ([NONE, "c"], true),
            ([NONE, "a"], false),
            (["b", NONE], false),
            (["c", "c"], false),
        ];
        for ([first, second], is_healthy) in cases {
            let mut world = World::default();
            world.info("a.x:1", &info("a", first));
            world.info("b.x:1", &info("b", second));
            let health = world.explore(&["a.x:1", "b.x:1"]).topology().health();
            assert_eq!(health.problems.len(), usize::from(!is_healthy), "{first} and {second}: {health:?}");
        }
    }

    #[test]
    fn a_failover_is_seen_and_told() {
        let mut world = sentinel_deployment();
        let mut explorer = world.explore(&["s.x:3"]);
        world.answers.remove("p.x:1");
        world.round(&mut explorer);
        assert_eq!(explorer.topology().health().verdict, HealthVerdict::Down);
        let odown = "master m p.x 1 #quorum 2/2".to_owned();
        explorer.handle(world.now, Input::Heard(at("s.x:3"), "+odown".to_owned(), odown));
        world.info("r.x:2", "redis_mode:standalone role:master");
        for own in ["s.x:3", "s.x:4"] {
            world.says(own, "MASTERS", list(&["name m ip r.x port 2 flags master quorum 2"]));
            world.says(own, "SLAVES", list(&["ip p.x port 1 flags slave,s_down"]));
        }
        world.round(&mut explorer);
        let health = explorer.topology().health();
        assert_eq!(health.verdict, HealthVerdict::Degraded, "{health:?}");
        let failover = explorer.failovers().next().unwrap();
        assert_eq!((failover.from.to_string(), failover.to.to_string()), ("p.x:1".to_owned(), "r.x:2".to_owned()));
        let told = |text: &str| failover.events.iter().any(|event| event.text.contains(text));
        assert!(told("connection refused") && told("+odown") && told("has become a primary"), "{failover:?}");
        assert!(told("sends clients of m to r.x:2 instead of p.x:1"), "{failover:?}");
    }

    #[test]
    fn a_node_under_two_names_is_one() {
        let mut world = sentinel_deployment();
        let same = world.answers["p.x:1"].clone();
        world.answers.insert("localhost:1".to_owned(), same);
        let mut explorer = world.explore(&["localhost:1"]);
        world.round(&mut explorer);
        let nodes: Vec<String> = explorer.topology().nodes.keys().map(Address::to_string).collect();
        assert_eq!(nodes, ["p.x:1", "r.x:2"]);
        assert_eq!(explorer.topology().node(&at("localhost:1")).unwrap().address, at("p.x:1"));
    }

    #[test]
    fn a_dead_host_counts_once_under_any_name_and_port() {
        for seed in ["db2:2", "db2:1", "10.0.0.2:1", "10.0.0.2:3", "other-name:2"] {
            let mut world = World::default();
            world.info("10.0.0.1:2", "redis_mode:cluster role:master plain_port:1");
            let nodes = "a 10.0.0.1:2@3,db1 myself,master - 0 0 1 connected 0-16383\nb 10.0.0.2:2@3,db2 slave a 0 0 1 connected\n";
            world.says("10.0.0.1:2", "NODES", Reply::Bulk(nodes.into()));
            let mut explorer = Explorer::new(&[at(seed), at("10.0.0.1:2")], world.now);
            explorer.handle(world.now, Input::Resolved("other-name".into(), vec!["10.0.0.2".into()]));
            world.perform(&mut explorer);
            let topology = explorer.topology();
            let labels = Vec::from_iter(topology.nodes.keys().map(|address| topology.label(address)));
            assert_eq!(labels, ["db1 10.0.0.1:2", "db2 10.0.0.2:2"], "{seed}");

            explorer.handle(world.now, Input::Look(at("removed:2")));
            world.round(&mut explorer);
            assert_eq!(explorer.topology().nodes.len(), 3);
            explorer.handle(world.now, Input::SeedsAreListed);
            world.round(&mut explorer);
            assert_eq!(explorer.topology().nodes.len(), 2);
        }
    }

    #[test]
    fn commands_that_move_keys_are_no_load() {
        let mut world = World::default();
        world.info("p.x:1", "redis_mode:standalone role:master instantaneous_ops_per_sec:5000");
        let histogram = |gets, restores| histogram(&[("get", &[(1, gets)]), ("restore", &[(1, restores)])]);
        world.says("p.x:1", "LATENCY", histogram(7, 7));
        let mut explorer = world.explore(&["p.x:1"]);
        world.says("p.x:1", "LATENCY", histogram(27, 5007));
        world.round(&mut explorer);
        let facts = explorer.topology().node(&at("p.x:1")).unwrap().live().unwrap();
        assert_eq!(facts.load.ops, 20);
    }

    #[test]
    fn a_server_that_refuses_to_tell_durations_is_asked_for_them_once() {
        let mut world = World::default();
        world.info("p.x:1", "redis_mode:standalone role:master");
        let mut explorer = world.explore(&["p.x:1"]);
        let later = Now { mono: world.now.mono + Duration::from_secs(1), ..world.now };
        explorer.handle(later, Input::Timeout);
        let next = Output::Ask(at("p.x:1"), vec![Question::Info, Question::Listeners]);
        assert_eq!(explorer.poll_output(), Some(next));
    }

    #[test]
    fn a_connection_that_breaks_is_looked_at_at_once() {
        let mut world = sentinel_deployment();
        let mut explorer = world.explore(&["s.x:3"]);
        world.answers.remove("r.x:2");
        explorer.handle(world.now, Input::Failed(at("r.x:2"), Fault::Closed));
        world.perform(&mut explorer);
        assert_eq!(explorer.topology().node(&at("r.x:2")).unwrap().fault(), Some(&Fault::Refused));
        let last = explorer.events().back().unwrap();
        assert_eq!(last.kind, EventKind::Lost(Fault::Refused));
        assert_eq!(last.text, "does not answer: connection refused");
    }

    #[test]
    fn a_planned_operation_is_an_event_with_the_clients_that_have_noticed_it() {
        let mut world = World::default();
        let about = |operations, waited| {
            format!(
                "redis_mode:standalone role:master planned_operations:{operations} \
                 planned_waiting_requests:{waited} planned_moved_clients:{operations}"
            )
        };
        world.info("p.x:1", &about(2, 5));
        let mut explorer = world.explore(&["p.x:1"]);
        world.info("p.x:1", &about(3, 9));
        world.round(&mut explorer);
        let last = explorer.events().back().unwrap();
        assert_eq!(last.kind, EventKind::Planned);
        assert!(last.text.contains("4 requests waited, 1 client moved, 0 were relayed"), "{}", last.text);
    }

    #[test]
    fn whoever_names_a_million_nodes_is_not_believed() {
        let mut world = World::default();
        let lines: String =
            (0..3000).map(|n| format!(" slave{n}:ip=10.0.0.{},port={},state=online", n % 250, n + 1)).collect();
        world.info("p.x:1", &format!("redis_mode:standalone role:master{lines}"));
        let explorer = world.explore(&["p.x:1"]);
        assert!(explorer.topology().nodes.len() <= MOST_NODES);
        assert!(explorer.is_full());
    }

    #[test]
    fn nothing_that_answers_nonsense_is_a_node() {
        for (reply, said) in [
            (Reply::Error(b"NOAUTH Authentication required.".to_vec()), "access denied"),
            (Reply::Error(b"ERR what".to_vec()), "no Redis there"),
            (Reply::Int(7), "no Redis there"),
        ] {
            let mut world = World::default();
            world.says("p.x:1", "INFO", reply);
            let explorer = world.explore(&["p.x:1"]);
            assert!(explorer.is_settled());
            let health = explorer.topology().health();
            assert_eq!(health.verdict, HealthVerdict::Unreachable);
            assert!(health.problems.iter().any(|problem| problem.text.starts_with(said)), "{health:?}");
        }
    }

    #[test]
    fn a_silent_node_is_forgotten_only_when_no_other_names_it() {
        let mut world = World::default();
        world.info("p.x:1", PRIMARY);
        let mut explorer = world.explore(&["p.x:1"]);
        for (info, seconds, nodes) in [(PRIMARY, 130, 2), ("role:master", 110, 2), ("role:master", 20, 1)] {
            world.info("p.x:1", info);
            for _ in 0..seconds {
                world.round(&mut explorer);
            }
            assert_eq!(explorer.topology().nodes.len(), nodes);
        }
    }
}
