//! Lets links of different sources compete for a target, and interrupts restores between any two requests. The oracles:
//!
//! - No link writes beside a running one, or replaces the keys of another without the operator's word.
//! - A repeated restore ends, and each shard then has exactly the instant that the command first chose.

use quorate_sim::{assert_all_pass, assert_caught};
use quorate_stdx::{Rng, Slots, seeds};

use crate::mistake::{Mistake, PLANTED};
use crate::occupancy::{Occupancy, Rival, Verdict};
use crate::restoration::{DONE_BATCH, KIND, Start, Step, Wish, next_step};
use crate::{Alignment, Holdings, LogState, Playback, Position, Record, Registration};

const SHARDS: usize = 3;
const JOURNALS: [u64; 3] = [1, 2, 3];

#[derive(Default)]
struct Shard {
    state: LogState,
    /// Each batch adds one key. The first batch of a journal also removes all others.
    keys: Vec<Position>,
}

impl Shard {
    fn position(&self) -> Option<Position> {
        self.state.positions_of(&Slots::of_range(0, 0)).into_iter().find_map(|(position, _)| position)
    }

    fn reach(&mut self, position: Option<Position>) {
        self.state.follow(&Record::Reach { slots: Slots::of_range(0, 0), position });
    }

    fn play(&mut self, batch: Position) {
        if batch.batch == 1 {
            self.keys.clear();
        }
        self.keys.push(batch);
        self.reach(Some(batch));
    }

    fn register(&mut self, name: String, kind: &str) {
        self.state
            .follow(&Record::Register { name, registration: Some(Registration { kind: kind.to_owned(), term: 0 }) });
    }

    /// Each link has the name of its journal.
    fn verdict(&self, journal: u64, running: &[u64]) -> Verdict {
        let is_registered = |link: u64| self.state.registered.contains_key(&link.to_string());
        let others = JOURNALS.into_iter().filter(|other| *other != journal && is_registered(*other));
        let occupancy = Occupancy {
            rivals: others
                .map(|other| Rival { name: other.to_string(), is_running: running.contains(&other) })
                .collect(),
            has_our_registration: is_registered(journal),
            has_keys: !self.keys.is_empty(),
            positions: Vec::from_iter(self.position()),
        };
        occupancy.verdict(journal)
    }
}

/// No other link acts within a step of a link.
fn share_target(rng: &mut Rng) -> Result<(), String> {
    let mut shard = Shard::default();
    let mut running = Vec::new();
    let mut last_writer = None;
    // The operator has told these links to replace the keys.
    let mut rejoined = Vec::new();
    for last_stored in 2..80 {
        let journal = JOURNALS[rng.below(3) as usize];
        running.retain(|link| *link != journal);
        if rng.below(2) == 0 {
            continue;
        }
        running.push(journal);
        let verdict = shard.verdict(journal, &running);
        if verdict == Verdict::ForeignKeys && rng.below(4) == 0 {
            shard.register(journal.to_string(), "standby");
            rejoined.push(journal);
        }
        let Verdict::Ours { former_links } = verdict else { continue };
        if last_writer.is_some_and(|last| last != journal && running.contains(&last)) {
            return Err(format!("two writers: link {journal} displaces {last_writer:?}"));
        }
        last_writer = Some(journal);
        for name in former_links {
            shard.state.follow(&Record::Register { name, registration: None });
        }
        shard.register(journal.to_string(), "standby");
        let has_keys = !shard.keys.is_empty();
        let holdings = Holdings {
            journal,
            known_batches: 0..=last_stored,
            last_base: 1,
            last_whole: Some(last_stored),
            is_full: false,
            has_keys,
        };
        match Playback::default().align(&holdings, &[shard.position().unwrap_or(Position::VOID)]) {
            Alignment::Rebase(position) => shard.reach(Some(position)),
            Alignment::At(batch) => {
                if shard.keys.iter().any(|key| key.journal != journal) && !rejoined.contains(&journal) {
                    return Err(format!("two writers: link {journal} replaces {:?}", shard.keys));
                }
                shard.play(Position { journal, batch: batch + 1 });
                rejoined.retain(|link| *link != journal);
            }
            other => return Err(format!("stuck: {other:?}")),
        }
    }
    Ok(())
}

#[derive(Default)]
struct Restores {
    shards: [Shard; SHARDS],
    /// The present run is killed after this many requests.
    requests_left: u64,
    /// The wish under which the target was last changed, and the first end that was announced for it.
    promise: Option<(Wish, Position)>,
}

impl Restores {
    /// `None` if the run is killed meanwhile.
    fn at_each_shard(&mut self, request: impl Fn(&mut Shard)) -> Option<()> {
        for shard in &mut self.shards {
            self.requests_left = self.requests_left.checked_sub(1)?;
            request(shard);
        }
        Some(())
    }

    /// `best_end` fits the wish now. `None` if the run is killed or refused.
    fn run(&mut self, wish: Wish, best_end: Position) -> Option<()> {
        let positions = Vec::from_iter(self.shards.iter().filter_map(Shard::position));
        let names = Vec::from_iter(self.shards.iter().flat_map(|shard| shard.state.registered.keys().cloned()));
        let end = match wish.start(&JOURNALS, &positions, &names) {
            Start::Refuse => return None,
            Start::Open { journal } => return self.open(journal),
            Start::Play { chosen_end } => chosen_end.unwrap_or(best_end),
        };
        if self.shards.iter().any(|shard| shard.position().is_none() && !shard.keys.is_empty()) {
            return None;
        }
        self.at_each_shard(|shard| {
            shard.state.registered.clear();
            shard.register(wish.name(end), KIND);
        })?;
        if positions.is_empty() || self.promise.is_none_or(|(earlier, _)| earlier != wish) {
            self.promise = Some((wish, end));
        }
        loop {
            let step = next_step(end, &self.shards.each_ref().map(Shard::position));
            if step == Step::Finish {
                return self.open(end.journal);
            }
            self.at_each_shard(|shard| match (&step, shard.position()) {
                (&Step::Close(start), None) => shard.reach(Some(start)),
                (&Step::Rewind { from, to }, Some(at)) if at == from => shard.reach(Some(to)),
                (&Step::Play(batch), Some(at)) if at.batch == batch - 1 => shard.play(Position { batch, ..end }),
                _ => {}
            })?;
        }
    }

    fn open(&mut self, journal: u64) -> Option<()> {
        self.at_each_shard(|shard| shard.reach(shard.position().and(Some(Position { journal, batch: DONE_BATCH }))))?;
        self.at_each_shard(|shard| shard.state.registered.clear())?;
        self.at_each_shard(|shard| shard.reach(None))
    }
}

/// The backup goes on, so each run would choose another end. The operator sometimes changes the wish, and also repeats a complete restore.
fn repeat_restore(rng: &mut Rng) -> Result<(), String> {
    let mut restores = Restores::default();
    let mut wish = Wish { at: None, is_before_flush: false };
    for runs_left in (0..8).rev() {
        wish.is_before_flush ^= rng.below(4) == 0;
        restores.requests_left = if runs_left == 0 { 1000 } else { rng.below(24) };
        let _ = restores.run(wish, Position { journal: 1 + rng.below(2), batch: 1 + rng.below(6) });
    }
    let (_, end) = restores.promise.ok_or("wrong restore: none has begun")?;
    let expected = Vec::from_iter((1..=end.batch).map(|batch| Position { batch, ..end }));
    match restores.shards.iter().find(|shard| shard.keys != expected || shard.state != LogState::default()) {
        Some(shard) => {
            Err(format!("wrong restore: {:?} at {:?}, in place of {end}", shard.keys.last(), shard.position()))
        }
        None => Ok(()),
    }
}

fn play(seed: u64, mistake: Option<Mistake>) -> Result<(), String> {
    PLANTED.set(mistake);
    let mut rng = Rng::new(seed);
    share_target(&mut rng)?;
    repeat_restore(&mut rng)
}

#[test]
fn a_target_has_one_link_and_a_repeated_restore_keeps_its_instant() {
    assert_all_pass(seeds(25), |seed, _| (play(seed, None), String::new()));
}

#[test]
fn a_target_needs_each_of_its_rules() {
    use Mistake::*;
    for mistake in [BesideRival, AnyKeys, StaleRegistration] {
        assert_caught(mistake, 500, "two writers", play);
    }
    for mistake in [SecondChoice, KeptFuture, UnmarkedEnd] {
        assert_caught(mistake, 500, "wrong restore", play);
    }
}
