//! Plays transactions and ordinary writes on three shards, and checks that they are atomic and strictly serializable.
//!
//! A primary can fail after any event. Its successor has the log up to any point that is not below the replicated one. The
//! old primary may run on without replicas, and its log may return while the successor has replicated nothing. Slots move,
//! writes pause, primaries hang, snapshots drop drafts, maps are outdated, and messages are lost or overtake each other.
//! Some primaries are of an earlier release, and lack the newer requests.

mod history;
mod node;

use std::collections::BTreeMap;

use quorate_sim::{MS, Queue, SECOND, Trace};
use quorate_stdx::{Mono, Rng};

use self::history::{History, Operation};
use self::node::{Action, Entry, Node};
use crate::mistake::{Mistake, PLANTED};
use crate::{Call, Caller, Coordinator, Outcome, Participant, Peer, Request, RequestId, Response, Slot, Ticket};

const SHARDS: usize = 3;
const SLOTS: usize = 6;
const FAULTS_END: u64 = 1500 * MS;
/// Requests from here on must commit.
const CALM: u64 = 8 * SECOND;
const END: u64 = 14 * SECOND;

#[derive(Debug)]
enum Event {
    Begin,
    /// A client writes to these slots.
    BeginAt([Slot; 2]),
    Request(Peer, Caller, Request),
    Response(Caller, Option<Response>),
    Run(Peer, RequestId, Option<Vec<Vec<u8>>>),
    Resume(Peer, Ticket),
    Replicate(Peer, usize),
    Tick(Peer),
    LearnMap(Peer),
    Die(Peer),
    EndPause(Peer),
    /// The source gives up at this time.
    Move(Peer, Slot, u64),
    FailAgain(usize),
    /// A client scans a primary that has begun to lead at this time.
    Scan(Peer, u64),
}

struct Process {
    node: Node,
    coordinator: Coordinator,
    participant: Participant,
    is_ticking: bool,
    /// It handles no event before this time.
    hangs_until: u64,
    is_old: bool,
}

/// A request without a response.
struct OpenCall {
    from: Peer,
    call: Call,
    to: Peer,
}

struct Shard {
    primary: Peer,
    /// The log of the former primary, and the length that it shares with the present one.
    old_tail: Option<(Vec<Entry>, usize)>,
}

struct World {
    now: u64,
    dice: Rng,
    queue: Queue<Event>,
    trace: Trace,
    processes: BTreeMap<Peer, Process>,
    shards: Vec<Shard>,
    owners: [usize; SLOTS],
    calls: BTreeMap<Caller, OpenCall>,
    serial: u32,
    history: History,
    /// One of this many events is followed by a fault.
    fault_odds: u64,
    /// The first error of a scan.
    scans: Result<(), String>,
}

impl World {
    fn new(seed: u64, is_traced: bool) -> World {
        let mut dice = Rng::new(seed);
        let mut world = World {
            now: 0,
            fault_odds: 20 << dice.below(4),
            dice,
            queue: Queue::default(),
            trace: Trace::new(is_traced),
            processes: BTreeMap::new(),
            shards: Vec::new(),
            owners: std::array::from_fn(|slot| slot % SHARDS),
            calls: BTreeMap::new(),
            serial: 0,
            history: History::default(),
            scans: Ok(()),
        };
        for shard in 0..SHARDS {
            world.shards.push(Shard { primary: Peer(0), old_tail: None });
            world.start(shard, Vec::new(), 0);
        }
        // In a burst, most requests meet locks, and take two rounds.
        let burst_count = [6, 100][world.dice.below(2) as usize];
        for _ in 0..30 {
            let burst = world.dice.below(burst_count) * FAULTS_END / burst_count;
            world.queue.put(burst + world.dice.below(10 * MS), Event::Begin);
        }
        for _ in 0..8 {
            world.queue.put(CALM, Event::Begin);
        }
        world
    }

    fn later(&mut self, most: u64, event: Event) {
        let is_slow = self.now < FAULTS_END && self.dice.below(40) == 0;
        self.queue.put(self.now + 1 + self.dice.below(if is_slow { 300 * MS } else { most }), event);
    }

    fn start(&mut self, shard: usize, log: Vec<Entry>, replicated: usize) {
        self.serial += 1;
        let peer = Peer(self.serial);
        self.shards[shard].primary = peer;
        let seed = u64::from(self.serial) << 32;
        let node = Node::new(peer, shard, log, replicated, self.owners.map(|owner| owner == shard));
        let coordinator = Coordinator::new(seed);
        let participant = Participant::new(seed);
        let is_old = self.dice.below(10) == 0;
        self.processes
            .insert(peer, Process { node, coordinator, participant, is_ticking: false, hangs_until: 0, is_old });
        self.later(MS, Event::Scan(peer, self.now));
        self.with(peer, |Process { node, participant, .. }| {
            let records = Vec::from_iter(node.ledger.records().cloned());
            participant.lead(node, records.into_iter());
        });
        self.spread_map();
    }

    fn spread_map(&mut self) {
        for peer in Vec::from_iter(self.processes.keys().copied()) {
            let is_slow = self.dice.below(4) == 0;
            self.later(if is_slow { 500 * MS } else { 20 * MS }, Event::LearnMap(peer));
        }
    }

    /// Gives a process an input, unless it is dead, and performs its actions.
    fn with(&mut self, peer: Peer, input: impl FnOnce(&mut Process)) {
        let Some(process) = self.processes.get_mut(&peer) else { return };
        process.node.now = Mono(self.now);
        input(process);
        process.participant.advance(&mut process.node);
        let is_busy = !process.participant.is_idle() || !process.coordinator.is_idle();
        let starts_ticking = is_busy && !std::mem::replace(&mut process.is_ticking, true);
        let actions = std::mem::take(&mut process.node.actions);
        if starts_ticking {
            self.queue.put(self.now + 20 * MS, Event::Tick(peer));
        }
        for action in actions {
            self.perform(peer, action);
        }
    }

    fn is_lost(&mut self) -> bool {
        self.now < FAULTS_END && self.dice.below(self.fault_odds * 2) == 0
    }

    /// Some requests for votes are slow. Meanwhile another client writes to one of their slots, and to one that they read elsewhere.
    fn draw_overtaken(&mut self, call: Call, request: &Request) -> Option<[Slot; 2]> {
        let (Call::Step { request: number, .. }, Request::Vote { queries, .. }) = (call, request) else { return None };
        let slot = queries[0].slots[0];
        let shard_of = |slot: Slot| self.owners[usize::from(slot.0)];
        let read = self.history.read_slots(number).find(|read| shard_of(*read) != shard_of(slot))?;
        let is_slow = self.now < FAULTS_END && self.dice.below(2) == 0;
        is_slow.then_some([slot, read])
    }

    fn perform(&mut self, peer: Peer, action: Action) {
        self.trace.note(self.now, || format!("{peer:?}: {action:?}"));
        match action {
            Action::Call(to, call, request) => {
                self.serial += 1;
                let caller = Caller(self.serial.into());
                self.calls.insert(caller, OpenCall { from: peer, call, to });
                // A broken link tells the sender nothing about the request, which may still arrive.
                let is_broken = self.is_lost();
                if is_broken {
                    self.later(MS, Event::Response(caller, None));
                }
                if !is_broken && let Some(slots) = self.draw_overtaken(call, &request) {
                    self.later(5 * MS, Event::BeginAt(slots));
                    self.queue.put(self.now + 30 * MS, Event::Request(to, caller, request));
                } else if !is_broken || self.dice.below(2) == 0 {
                    self.later(MS, Event::Request(to, caller, request));
                }
            }
            Action::Respond(caller, response) => {
                let response = (!self.is_lost()).then_some(response);
                self.later(MS, Event::Response(caller, response));
            }
            Action::Logged(len, _) => self.later(3 * MS, Event::Replicate(peer, len)),
            Action::Resume(ticket) => self.later(MS, Event::Resume(peer, ticket)),
            Action::Run(request, answers) => self.later(MS, Event::Run(peer, request, answers)),
            Action::Finish(request, outcome) => self.history.finish(request, outcome, self.now),
        }
    }

    fn begin(&mut self) {
        let peer = self.shards[self.dice.below(SHARDS as u64) as usize].primary;
        let slot = |dice: &mut Rng| Slot(dice.below(SLOTS as u64) as u16);
        if self.dice.below(4) == 0 {
            let slot = slot(&mut self.dice);
            let peer = self.shards[self.owners[usize::from(slot.0)]].primary;
            let RequestId(number) = self.history.add(Operation::ordinary(peer, slot, self.now));
            return self.write(peer, Ticket(number));
        }
        let may_write = self.dice.below(3) > 0;
        let slots = (0..2 + self.dice.below(5)).map(|_| (slot(&mut self.dice), may_write && self.dice.below(4) > 0));
        let slots = slots.collect();
        let per_run = [1, 2, SLOTS, SLOTS][self.dice.below(4) as usize];
        self.coordinate(peer, slots, per_run);
    }

    fn coordinate(&mut self, peer: Peer, slots: BTreeMap<Slot, bool>, per_run: usize) {
        let request = self.history.add(Operation::spanning(peer, slots, per_run, self.now));
        let only_reads = self.history.only_reads(request);
        self.with(peer, |process| process.coordinator.begin(&mut process.node, request, only_reads, Vec::new()));
    }

    /// Tries an ordinary write. Every third one needs the whole shard.
    fn write(&mut self, peer: Peer, ticket: Ticket) {
        let request = RequestId(ticket.0);
        let mut is_over = false;
        let slot = self.history.first_slot(request);
        self.with(peer, |Process { node, participant, .. }| {
            let slots = (!ticket.0.is_multiple_of(3)).then(|| [slot].into());
            is_over = node.write(request, slot, slots.is_none());
            participant.on_resumed(ticket);
            if !is_over {
                participant.on_postponed(node, ticket, slots);
            }
        });
        if is_over {
            self.history.finish(request, Outcome::Unknown, self.now);
        }
    }

    /// Reads all slots without locks, as KEYS does. Its client gives up before the votes count as stalled.
    fn scan(&mut self, peer: Peer, leads_since: u64) {
        let Some(process) = self.processes.get(&peer).filter(|_| self.now < leads_since + 400 * MS) else { return };
        // Like each reply, that of a scan waits for the replicas.
        if process.participant.delays_scans() || process.node.is_alone {
            return self.later(10 * MS, Event::Scan(peer, leads_since));
        }
        for (slot, list) in (0..).map(Slot).zip(&process.node.values) {
            if process.node.serves[usize::from(slot.0)] && self.scans.is_ok() {
                self.scans = self.history.check_scan(slot, list, leads_since);
            }
        }
    }

    fn handle(&mut self, event: Event) {
        let receiver = match &event {
            Event::Request(peer, ..) | Event::Run(peer, ..) | Event::Tick(peer) => Some(*peer),
            Event::Response(caller, _) => self.calls.get(caller).map(|open| open.from),
            _ => None,
        };
        let process = receiver.and_then(|peer| self.processes.get(&peer));
        if let Some(process) = process.filter(|it| it.hangs_until > self.now) {
            return self.queue.put(process.hangs_until, event);
        }
        match event {
            Event::Begin => self.begin(),
            Event::BeginAt([slot, other]) => {
                let peer = self.shards[self.owners[usize::from(slot.0)]].primary;
                self.coordinate(peer, [(slot, true), (other, true)].into(), 1);
            }
            Event::Request(to, caller, _) if !self.processes.contains_key(&to) => {
                self.later(MS, Event::Response(caller, None))
            }
            Event::Request(to, caller, Request::Vote { .. } | Request::Deliver { .. })
                if self.processes[&to].is_old =>
            {
                self.later(MS, Event::Response(caller, Some(Response::Unavailable)))
            }
            Event::Request(to, caller, request) => {
                self.with(to, |it| it.participant.on_request(&mut it.node, caller, request))
            }
            Event::Response(caller, response) => {
                let Some(OpenCall { from: peer, call, .. }) = self.calls.remove(&caller) else { return };
                self.with(peer, |process| match call {
                    Call::Step { .. } | Call::Renew { .. } => {
                        process.coordinator.on_response(&mut process.node, call, response)
                    }
                    _ => process.participant.on_response(&mut process.node, call, response),
                });
            }
            Event::Run(peer, request, answers) => {
                let ran = self.history.run(request, answers);
                self.with(peer, |process| process.coordinator.on_ran(&mut process.node, request, ran));
            }
            Event::Resume(peer, ticket) => self.write(peer, ticket),
            Event::Replicate(peer, len) if self.shards.iter().any(|shard| shard.primary == peer) => {
                self.with(peer, |process| process.node.replicate(len));
            }
            Event::Replicate(..) => {}
            Event::Tick(peer) => self.with(peer, |process| {
                process.is_ticking = false;
                process.participant.tick(&mut process.node);
                process.coordinator.tick(&mut process.node);
            }),
            Event::LearnMap(peer) => {
                let map = self.owners.map(|shard| Some(self.shards[shard].primary));
                self.with(peer, |process| process.node.map = map);
            }
            Event::Die(peer) => {
                self.with(peer, |process| process.participant.resign(&mut process.node));
                self.kill(peer);
            }
            Event::EndPause(peer) => self.with(peer, |process| process.node.is_paused = false),
            Event::Scan(peer, leads_since) => self.scan(peer, leads_since),
            Event::FailAgain(shard) => self.fail_over(shard),
            Event::Move(peer, slot, until) => self.move_slot(peer, slot, until),
        }
    }

    fn kill(&mut self, peer: Peer) {
        self.processes.remove(&peer);
        self.history.abandon(peer);
        let lost = Vec::from_iter(self.calls.iter().filter(|(_, open)| open.to == peer).map(|(caller, _)| *caller));
        for caller in lost {
            self.later(5 * MS, Event::Response(caller, None));
        }
    }

    fn fault(&mut self) {
        let shard = self.dice.below(SHARDS as u64) as usize;
        let peer = self.shards[shard].primary;
        match self.dice.below(10) {
            8 => self.with(peer, |process| process.node.sync_fully()),
            9 => {
                self.trace.note(self.now, || format!("{peer:?} hangs"));
                let until = self.now + self.dice.below(2 * SECOND);
                self.with(peer, |process| process.hangs_until = until);
            }
            0 => {
                self.trace.note(self.now, || format!("{peer:?} pauses"));
                self.with(peer, |process| process.node.is_paused = true);
                self.later(900 * MS, Event::EndPause(peer));
            }
            1 | 2 => {
                let slot = self.dice.below(SLOTS as u64) as usize;
                let peer = self.shards[self.owners[slot]].primary;
                let slot = Slot(slot as u16);
                self.with(peer, |process| process.node.serves[usize::from(slot.0)] = false);
                self.later(MS, Event::Move(peer, slot, self.now + SECOND));
            }
            _ => {
                self.fail_over(shard);
                if self.dice.below(3) == 0 {
                    // The successor finds no replica, and fails too.
                    self.with(self.shards[shard].primary, |process| process.node.is_alone = true);
                    self.later(300 * MS, Event::FailAgain(shard));
                }
            }
        }
    }

    fn fail_over(&mut self, shard: usize) {
        let peer = self.shards[shard].primary;
        let Node { log, replicated, .. } = &self.processes[&peer].node;
        let old = log.clone();
        let replicated = *replicated;
        let cut = replicated + self.dice.below((old.len() - replicated) as u64 + 1) as usize;
        let log = match self.shards[shard].old_tail.take().filter(|(_, shared)| replicated <= *shared) {
            Some((tail, _)) => {
                self.trace.note(self.now, || format!("{peer:?} fails, and an old log returns"));
                tail
            }
            None => {
                self.trace.note(self.now, || format!("{peer:?} fails, and loses {} entries", old.len() - cut));
                let log = old[..cut].to_vec();
                self.shards[shard].old_tail = Some((old, cut));
                log
            }
        };
        // The lease of a replaced primary has expired.
        self.with(peer, |process| process.node.is_alone = true);
        match self.dice.below(2) {
            0 => self.kill(peer),
            _ => self.later(200 * MS, Event::Die(peer)),
        }
        self.start(shard, log, replicated);
    }

    /// Hands a slot over as a migration does: when no record pins it, and both shards have replicated their logs.
    fn move_slot(&mut self, from: Peer, slot: Slot, until: u64) {
        let index = usize::from(slot.0);
        if self.shards[self.owners[index]].primary != from {
            return;
        }
        if self.now >= until {
            return self.with(from, |process| process.node.serves[index] = true);
        }
        let source = &self.processes[&from].node;
        if source.ledger.pins().any(|pinned| pinned == slot) || source.replicated < source.log.len() {
            return self.later(20 * MS, Event::Move(from, slot, until));
        }
        self.with(from, |process| process.node.drop_drafts());
        let value = self.processes[&from].node.values[index].clone();
        self.owners[index] = (self.owners[index] + 1) % SHARDS;
        self.trace.note(self.now, || format!("{slot:?} moves"));
        self.with(from, |process| {
            process.node.serves[index] = false;
            process.participant.revoke_moved(&mut process.node, |other| other != slot);
        });
        self.with(self.shards[self.owners[index]].primary, |process| process.node.import(slot, value));
        self.spread_map();
    }

    fn handle_all(&mut self) {
        while let Some((at, event)) = self.queue.pop(END) {
            self.now = at;
            let is_step = matches!(event, Event::Request(..) | Event::Response(..) | Event::Run(..));
            self.handle(event);
            if is_step && at < FAULTS_END && self.dice.below(self.fault_odds) == 0 {
                self.fault();
            }
        }
    }

    fn play(&mut self) -> Result<(), String> {
        self.handle_all();
        let value = |slot: usize| self.processes[&self.shards[self.owners[slot]].primary].node.values[slot].clone();
        self.history.check(&Vec::from_iter((0..SLOTS).map(value)), CALM)?;
        self.scans.clone()?;
        match self.processes.values().find(|process| !process.node.is_clean() || process.participant.waiting() > 0) {
            Some(process) => Err(format!("stuck: shard {} keeps an intent, a record or a waiter", process.node.shard)),
            None => Ok(()),
        }
    }
}

fn play(seed: u64, mistake: Option<Mistake>, is_traced: bool) -> quorate_sim::Outcome {
    PLANTED.set(mistake);
    let mut world = World::new(seed, is_traced);
    (world.play(), world.trace.take())
}

#[test]
fn transactions_are_atomic_and_strictly_serializable_and_leave_no_lock() {
    quorate_sim::assert_all_pass(quorate_stdx::seeds(100), |seed, is_traced| play(seed, None, is_traced));
}

/// A world without faults and requests, in which each request must commit.
fn calm_world(is_traced: bool) -> World {
    let mut world = World::new(0, is_traced);
    world.queue = Queue::default();
    world.now = CALM;
    let map = world.owners.map(|shard| Some(world.shards[shard].primary));
    for process in world.processes.values_mut() {
        process.node.map = map;
        process.is_old = false;
    }
    world
}

#[test]
fn a_request_never_times_out_in_a_queue_that_advances() {
    let mut world = calm_world(false);
    let home = world.shards[1].primary;
    for _ in 0..800 {
        world.coordinate(home, [(Slot(1), true), (Slot(2), true)].into(), SLOTS);
    }
    world.handle_all();
    assert_eq!(world.history.committed_count(), 800);
    assert!(world.now > CALM + 4500 * MS, "the queue was too short: {}", world.now);
}

#[test]
fn a_simple_transaction_is_decided_after_one_request_to_each_other_shard() {
    for shard_count in [2, 3] {
        let mut world = calm_world(true);
        let home = world.shards[0].primary;
        world.history.add(Operation::ordinary(home, Slot(0), 0));
        world.write(home, Ticket(0));
        world.coordinate(home, (0..shard_count).map(|slot| (Slot(slot), true)).collect(), SLOTS);
        assert_eq!(world.play(), Ok(()));
        let trace = world.trace.take();
        let to_others = |line: &&str| line.contains("Call(") && !line.contains(&format!("Call({home:?}"));
        let before_decision = trace.lines().take_while(|line| !line.contains("Commit {"));
        assert_eq!(before_decision.filter(to_others).count(), usize::from(shard_count) - 1, "{trace}");
    }
}

#[test]
fn each_planted_mistake_is_caught() {
    // Each search begins at the seed that finds the mistake, because some take thousands of seeds.
    for (mistake, first_seed, property) in [
        (Mistake::VoteBeforeReplicated, 0, "atomicity"),
        (Mistake::AnswerBeforeReplicated, 20, "atomicity"),
        (Mistake::DeliveryBeforeReplicated, 2, "atomicity"),
        (Mistake::ConfirmationBeforeReplicated, 6, "atomicity"),
        (Mistake::AbortBeforeReplicated, 279, "atomicity"),
        (Mistake::IntentTimesOut, 5, "atomicity"),
        (Mistake::VoteWithoutLocks, 0, "atomicity"),
        (Mistake::EarlyVote, 1, "stuck"),
        (Mistake::VoteBeforeDecidersLocks, 17, "isolation"),
        (Mistake::VoterWaits, 13, "stuck"),
        (Mistake::VoterFreesReadSlots, 36, "isolation"),
        (Mistake::ReaderVotes, 147, "isolation"),
        (Mistake::DoneBeforeReplicated, 7, "atomicity"),
        (Mistake::ScanBeforeOutcomes, 181, "isolation"),
        (Mistake::SnapshotOverDraft, 2, "atomicity"),
        (Mistake::ReadIgnoresChanges, 0, "isolation"),
        (Mistake::ReadIgnoresLocks, 47, "isolation"),
        (Mistake::DraftOutlastsLocks, 0, "atomicity"),
        (Mistake::ConfirmationWithoutSlot, 84, "atomicity"),
        (Mistake::LostWakeUp, 0, "stuck"),
        (Mistake::AbortKeepsOwnVote, 5183, "atomicity"),
    ] {
        let seeds = first_seed..first_seed + 3000;
        quorate_sim::assert_caught_among(mistake, seeds, property, |seed, mistake| play(seed, mistake, false).0);
    }
}

#[test]
fn seeds_replay_and_reach_the_rare_cases() {
    quorate_sim::assert_replays(0..3, 200, |seed| play(seed, None, true).1);
    let faults = ["an old log returns", "moves", "hangs"];
    let steps = [
        "Renew {",
        "Ask {",
        "Unknown",
        "Committed",
        "Resume",
        "Applied",
        "Abort {",
        "Alone",
        "Several",
        "Voted",
        "Apply {",
    ];
    quorate_sim::assert_reached(0..10, &[&faults[..], &steps].concat(), |seed| play(seed, None, true).1);
}
