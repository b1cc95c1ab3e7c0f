//! Applies batches to the primaries of a target.
//!
//! The positions are at the target, and each JOURNAL APPLY names the one that it expects. So the player keeps nothing: after any
//! error it asks again, and goes on from the lowest position.

pub(crate) mod catalog;
mod divided;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use quorate_access::Connection;
use quorate_client::Reply;
use quorate_journal::occupancy::{Occupancy, Verdict};
use quorate_journal::{Batch, Entry, Holder, Position};
use quorate_stdx::Slots;
use quorate_stdx::codec::Wire;
use quorate_topology::{Info, part};

use self::divided::Divided;
use crate::deployment::{Deployment, Facts};
use crate::frame::Frame;
use crate::timing::{HEARTBEAT, LastingError, TIMEOUT};

pub(crate) const SPANS_SLOTS_ERROR: &str = "the source has run a command on keys of several slots, which only a target with one shard \
                                      can replay. Use one shard, and add the others afterwards";

pub(crate) const EMPTYING_ADVICE: &str = "Name another deployment, or run FLUSHALL there if nobody needs these keys";

struct Shard {
    primary: Arc<Facts>,
    connection: Connection,
    database_count: u32,
    /// `None` for slots that clients may write to.
    positions: Vec<(Option<Position>, Slots)>,
    /// As this player has last set it.
    is_loading: Option<bool>,
}

/// The words of JOURNAL APPLY for slots without a position. The second one also requires that they have no keys.
const OPEN_WORD: &str = "OPEN";
const EMPTY_WORD: &str = "EMPTY";

/// A JOURNAL APPLY for the slots of a shard that are at `from`.
struct Step {
    shard: usize,
    from: Option<Position>,
    to: Option<Position>,
    entries: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct KeyCount {
    pub(crate) lasting: u64,
    /// The servers also count keys whose time has passed, until they have removed them.
    pub(crate) expiring: u64,
}

pub(crate) struct Player {
    target: Arc<Deployment>,
    /// They have all slots. Empty after an error.
    shards: Vec<Shard>,
    holder: Option<Holder>,
}

impl Player {
    pub(crate) fn new(target: &Arc<Deployment>) -> Player {
        Player { target: Arc::clone(target), shards: Vec::new(), holder: None }
    }

    /// The servers refuse this player when another process has taken charge of its link.
    pub(crate) fn for_holder(target: &Arc<Deployment>, holder: Holder) -> Player {
        Player { holder: Some(holder), ..Player::new(target) }
    }

    /// Asks the target for the positions again.
    pub(crate) fn refresh_positions(&mut self) -> Result<()> {
        let mut old_shards = std::mem::take(&mut self.shards);
        let mut shards = Vec::new();
        for primary in self.target.primaries_of_all_slots()? {
            let address = &primary.address;
            let remedy = "It must run this release of Quorate";
            ensure!(
                primary.has_journal_command,
                LastingError(format!("{address} lacks the command JOURNAL. {remedy}"))
            );
            let kept = old_shards.extract_if(.., |shard| shard.primary.run_id == primary.run_id).next();
            let mut connection = match kept {
                Some(shard) => shard.connection,
                None => self.target.connect(&primary, TIMEOUT)?,
            };
            connection.send(&["JOURNAL", "POSITIONS"])?;
            let reply = receive(&self.target, &primary, &mut connection)?;
            let (database_count, positions) = Wire::decode(&reply).context("JOURNAL POSITIONS has an unknown form")?;
            shards.push(Shard { primary, connection, database_count, positions, is_loading: None });
        }
        let served: Slots = shards.iter().flat_map(|shard| &shard.positions).map(|(_, slots)| slots).sum();
        self.target.require_all_slots(&served)?;
        self.shards = shards;
        Ok(())
    }

    fn refresh_if_needed(&mut self) -> Result<()> {
        if self.shards.is_empty() {
            self.refresh_positions()?;
        }
        Ok(())
    }

    /// The positions that slots have, in ascending order. There is at least one.
    pub(crate) fn positions(&mut self) -> Result<Vec<Option<Position>>> {
        self.refresh_if_needed()?;
        let all = self.shards.iter().flat_map(|shard| &shard.positions).map(|(position, _)| *position);
        Ok(Vec::from_iter(BTreeSet::from_iter(all)))
    }

    /// `None` if a slot is open.
    pub(crate) fn lowest_position(&mut self) -> Result<Option<Position>> {
        Ok(self.positions()?[0])
    }

    /// Fails if the target can't take batches with these needs.
    pub(crate) fn require_support(&mut self, database_count: u32, spans_slots: bool) -> Result<()> {
        self.refresh_if_needed()?;
        ensure!(!spans_slots || self.shards.len() == 1, LastingError(SPANS_SLOTS_ERROR.to_owned()));
        let Some(Shard { primary, .. }) = self.shards.iter().find(|shard| shard.database_count < database_count) else {
            return Ok(());
        };
        let directive = if primary.cluster.is_some() { "cluster-databases" } else { "databases" };
        let remedy = format!("Start the target with `{directive} {database_count}` or more");
        bail!(LastingError(format!("{} has too few databases. {remedy}", primary.address)))
    }

    /// Fails with `remedy` if a shard is open, and has keys.
    pub(crate) fn require_empty(&mut self, remedy: &str) -> Result<()> {
        self.refresh_if_needed()?;
        let is_used = |shard: &&Shard| shard.is_open() && shard.primary.info.keys() > 0;
        if let Some(Shard { primary, .. }) = self.shards.iter().find(is_used) {
            let address = &primary.address;
            let keys = primary.info.keys();
            bail!(LastingError(format!("{address} has {keys} keys, and the target must be empty. {remedy}")));
        }
        Ok(())
    }

    /// For each primary, whether the link of this journal may write there.
    pub(crate) fn verdicts(&mut self, journal: u64) -> Result<Vec<(Arc<Facts>, Verdict)>> {
        self.refresh_if_needed()?;
        let newest = self.target.primaries();
        let mut verdicts = Vec::new();
        for shard in &self.shards {
            let primary = newest.iter().find(|it| it.run_id == shard.primary.run_id).unwrap_or(&shard.primary);
            let occupancy = Occupancy {
                rivals: primary.rivals_of(&self.target.name),
                has_our_registration: primary.registration.is_some(),
                has_keys: primary.info.keys() > 0,
                positions: shard.positions.iter().filter_map(|(position, _)| *position).collect(),
            };
            verdicts.push((Arc::clone(primary), occupancy.verdict(journal)));
        }
        Ok(verdicts)
    }

    /// As of the last look at the positions.
    pub(crate) fn has_keys(&self) -> bool {
        self.shards.iter().any(|shard| shard.primary.info.keys() > 0)
    }

    pub(crate) fn count_keys(&mut self) -> Result<KeyCount> {
        self.refresh_positions()?;
        let mut count = KeyCount::default();
        for mut shard in std::mem::take(&mut self.shards) {
            let info = Info::read(&shard.connection.call(&["INFO", "keyspace"])?);
            let expiring = info
                .numbered("db")
                .filter_map(|(_, db)| part(db, "expires")?.parse().ok())
                .fold(0, u64::saturating_add);
            count.lasting += info.keys().saturating_sub(expiring);
            count.expiring += expiring;
        }
        Ok(count)
    }

    /// Makes the shards refuse reads, or answer them again.
    pub(crate) fn set_loading(&mut self, is_loading: bool) -> Result<()> {
        self.refresh_if_needed()?;
        let mut shards = std::mem::take(&mut self.shards);
        for shard in shards.iter_mut().filter(|shard| shard.is_loading != Some(is_loading)) {
            shard.connection.send(&["JOURNAL", "LOADING", if is_loading { "1" } else { "0" }])?;
            match receive(&self.target, &shard.primary, &mut shard.connection) {
                // Version 0.2.0 always answers reads.
                Err(error) if !error.to_string().contains("unknown subcommand") => return Err(error),
                _ => shard.is_loading = Some(is_loading),
            }
        }
        self.shards = shards;
        Ok(())
    }

    /// Closes the open slots at `position`, unless they have keys.
    pub(crate) fn start_empty_slots_at(&mut self, position: Position) -> Result<()> {
        self.refresh_if_needed()?;
        self.apply(self.steps_to(|from| from.or(Some(position))), EMPTY_WORD)
    }

    /// Closes the open slots at `position`, even if they have keys.
    pub(crate) fn close_open_slots(&mut self, position: Position) -> Result<()> {
        self.shift_positions(|from| from.or(Some(position)))
    }

    /// Gives all closed slots this position. Open ones stay open.
    pub(crate) fn move_closed_slots(&mut self, position: Position) -> Result<()> {
        self.shift_positions(|from| from.and(Some(position)))
    }

    /// Lets clients write to all slots.
    pub(crate) fn open_all(&mut self) -> Result<()> {
        self.shift_positions(|_| None)
    }

    /// Gives slots another position without changing their keys.
    pub(crate) fn shift_positions(&mut self, to: impl Fn(Option<Position>) -> Option<Position>) -> Result<()> {
        self.refresh_if_needed()?;
        self.apply(self.steps_to(to), OPEN_WORD)
    }

    /// Applies consecutive batches to the slots that stand right before them. It stops where other slots stand, so that all go on together.
    /// It also stops before and behind a batch that needs the keys of one shard at another one.
    pub(crate) fn play(&mut self, frames: &[Frame]) -> Result<()> {
        let Some(first) = frames.first().map(|frame| frame.position) else { return Ok(()) };
        let from = Position { batch: first.batch - 1, ..first };
        let positions = self.positions()?;
        let mut steps = self.steps_to(|position| if position == Some(from) { Some(first) } else { position });
        let slots = Vec::from_iter(steps.iter().map(|step| self.shards[step.shard].slots_at(step.from)));
        for frame in frames {
            self.require_support(frame.header.database_count, frame.header.spans_slots)?;
            let bytes = frame.entries()?;
            let entries = Entry::parse_all(&bytes).context(LastingError("a batch has an unknown entry".to_owned()))?;
            if let Some(divided) = entries.first().and_then(|entry| Divided::find(entry, &slots)) {
                if frame.position != first {
                    break;
                }
                add_entries(&mut steps, &slots, &entries[1..]);
                return self.play_divided(&divided, from, steps);
            }
            add_entries(&mut steps, &slots, &entries);
            for step in &mut steps {
                step.to = Some(frame.position);
            }
            if positions.contains(&Some(frame.position)) {
                break;
            }
        }
        self.apply(steps, OPEN_WORD)
    }

    /// Gives the replicas a moment to get all that this player has applied.
    pub(crate) fn await_replicas(&mut self) -> Result<()> {
        let mut shards = std::mem::take(&mut self.shards);
        let limit_ms = (HEARTBEAT / 2).as_millis().to_string();
        for Shard { primary, connection, .. } in &mut shards {
            let replicas = primary.info.numbered("slave");
            let online_replicas = replicas.filter(|(_, replica)| replica.contains("state=online")).count();
            connection.send(&["WAIT", &online_replicas.to_string(), &limit_ms])?;
        }
        for shard in &mut shards {
            receive(&self.target, &shard.primary, &mut shard.connection)?;
        }
        self.shards = shards;
        Ok(())
    }

    /// A step without entries for each group of slots whose position changes.
    fn steps_to(&self, new_position: impl Fn(Option<Position>) -> Option<Position>) -> Vec<Step> {
        let mut steps = Vec::new();
        for (shard, Shard { positions, .. }) in self.shards.iter().enumerate() {
            for &(from, _) in positions {
                let to = new_position(from);
                if from != to {
                    steps.push(Step { shard, from, to, entries: Vec::new() });
                }
            }
        }
        steps
    }

    /// The shards work at the same time. `open_word` is the word for slots without a position.
    fn apply(&mut self, steps: Vec<Step>, open_word: &str) -> Result<()> {
        let mut shards = std::mem::take(&mut self.shards);
        let word_of =
            |position: Option<Position>| position.map_or(open_word.to_owned(), |position| position.to_string());
        let holder = self.holder.map(|holder| holder.encode());
        for Step { shard, from, to, entries } in &steps {
            let from_word = word_of(*from);
            let to_word = word_of(*to);
            let slots = shards[*shard].slots_at(*from).encode();
            let mut words = vec![b"JOURNAL".as_slice(), b"APPLY", &slots, from_word.as_bytes(), to_word.as_bytes()];
            if let Some(holder) = &holder
                && shards[*shard].primary.keeps_sites
            {
                words.extend([b"AS", self.target.name.as_bytes(), holder]);
            }
            // No server has a lower `proto-max-bulk-len`.
            words.extend(entries.chunks(Batch::USUAL_BYTES));
            shards[*shard].connection.send(&words)?;
        }
        for step in &steps {
            let shard = &mut shards[step.shard];
            receive(&self.target, &shard.primary, &mut shard.connection)?;
            let slots = shard.slots_at(step.from).union(&shard.slots_at(step.to));
            shard.positions.retain(|(position, _)| *position != step.from && *position != step.to);
            shard.positions.push((step.to, slots));
        }
        self.shards = shards;
        Ok(())
    }
}

/// Gives each step the entries for its slots.
fn add_entries(steps: &mut [Step], slots: &[Slots], entries: &[Entry<'_>]) {
    for entry in entries {
        for (step, slots) in steps.iter_mut().zip(slots) {
            let is_for_step = match entry {
                Entry::Write { slot, .. } => slots.has(*slot),
                Entry::Clear { .. } | Entry::Swap { .. } => true,
            };
            if is_for_step {
                entry.put(&mut step.entries);
            }
        }
    }
}

impl Shard {
    fn is_open(&self) -> bool {
        matches!(self.positions[..], [(None, _)])
    }

    fn slots_at(&self, position: Option<Position>) -> Slots {
        self.positions.iter().filter(|(at, _)| *at == position).map(|(_, slots)| slots).sum()
    }
}

/// `None` if no reply has come within `limit`.
fn receive_within(connection: &mut Connection, limit: Duration) -> Result<Option<Reply>> {
    match connection.client.receive_within(limit) {
        Ok(Some(reply)) => connection.require_success(reply).map(Some),
        Ok(None) => Ok(None),
        Err(error) => Err(connection.describe_io_error(&error)),
    }
}

/// Waits for a reply, but not for a primary that has been replaced.
fn receive(target: &Deployment, primary: &Facts, connection: &mut Connection) -> Result<Vec<u8>> {
    let started_at = Instant::now();
    loop {
        match receive_within(connection, HEARTBEAT / 4) {
            Ok(Some(reply)) => return Ok(crate::connection::bytes(reply)),
            // Both silence and an error may mean a failover.
            Ok(None) => target.refresh_topology_soon(),
            Err(error) => {
                target.refresh_topology_soon();
                return Err(error);
            }
        }
        let is_among = |primaries: &[Arc<Facts>]| primaries.iter().any(|present| present.run_id == primary.run_id);
        let is_replaced = target.primaries_of_all_slots().is_ok_and(|primaries| !is_among(&primaries));
        ensure!(!is_replaced && started_at.elapsed() < TIMEOUT, "{} doesn't answer", primary.address);
    }
}
