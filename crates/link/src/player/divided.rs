//! Plays a derivation, such as RENAME or SUNIONSTORE, whose keys were in one shard of the source and are in several here.
//!
//! The derivation begins its batch, so its inputs have the right values while their slots stand before that batch.
//!
//! 1. Copy each input of another shard, piece by piece, to a temporary key in the slot of the destination.
//! 2. Apply the batch at that shard, with the temporary keys in place of those inputs.
//! 3. Apply it at the other shards.
//!
//! Step 1 changes no position, so an interrupted run repeats it. A temporary key has expired from the start: readers don't see it,
//! and it vanishes if the target is opened meanwhile.

use anyhow::{Context as _, Result, bail};
use quorate_commands::{Args, Derivation};
use quorate_journal::{Entry, Piece, Position};
use quorate_resp::{Requests, encode_request};
use quorate_stdx::codec::Wire as _;
use quorate_stdx::{Slots, UnixMs};

use super::{OPEN_WORD, Player, Step, receive};
use crate::recording::{slot_of, spec_of};
use crate::timing::LastingError;

pub(super) struct Divided {
    words: Vec<Vec<u8>>,
    db: u16,
    /// The slot of the destination.
    slot: u16,
    /// The index of the step that has this slot.
    step: usize,
    /// The indices of the words that are inputs outside of that step.
    distant_inputs: Vec<usize>,
}

impl Divided {
    /// `slots` has the slots of each step. `None` unless a step has to run this entry, and lacks one of its inputs.
    pub(super) fn find(entry: &Entry<'_>, slots: &[Slots]) -> Option<Divided> {
        let Entry::Write { slot, db, request } = *entry else { return None };
        let step = slots.iter().position(|slots| slots.has(slot))?;
        let mut requests = Requests::new(request);
        let words = requests.read()?.words;
        let Derivation { inputs, .. } = spec_of(&words)?.derivation(Args::new(&words))?;
        let distant_inputs = Vec::from_iter(inputs.into_iter().filter(|at| !slots[step].has(slot_of(words[*at]))));
        if distant_inputs.is_empty() {
            return None;
        }
        let words = words.iter().map(|word| word.to_vec()).collect();
        Some(Divided { words, db, slot, step, distant_inputs })
    }

    /// Appends a write to the slot of the destination.
    fn put(&self, words: &[&[u8]], entries: &mut Vec<u8>) {
        let mut request = Vec::new();
        encode_request(&mut request, words);
        Entry::Write { slot: self.slot, db: self.db, request: &request }.put(entries);
    }

    /// The temporary key for the input at this index. It is the same in each run.
    fn temporary_key(&self, input: usize) -> Vec<u8> {
        let tag =
            (0_u32..).find(|tag| slot_of(tag.to_string().as_bytes()) == self.slot).expect("each slot has a number");
        format!("{{{tag}}}quorate-journal-input-{input}").into_bytes()
    }
}

impl Player {
    /// `steps` have the other entries of the batch, which follows `from`.
    pub(super) fn play_divided(&mut self, divided: &Divided, from: Position, mut steps: Vec<Step>) -> Result<()> {
        let mut own_step = steps.remove(divided.step);
        let names = Vec::from_iter(divided.distant_inputs.iter().map(|input| divided.temporary_key(*input)));
        let mut words = Vec::from_iter(divided.words.iter().map(Vec::as_slice));
        let mut entries = Vec::new();
        for (input, name) in divided.distant_inputs.iter().zip(&names) {
            match self.copy_input(divided, from, own_step.shard, words[*input], name)? {
                Some(at) => divided.put(&[b"PEXPIREAT", name, at.0.to_string().as_bytes()], &mut entries),
                None => divided.put(&[b"PERSIST", name], &mut entries),
            }
            words[*input] = name;
        }
        divided.put(&words, &mut entries);
        for name in &names {
            divided.put(&[b"UNLINK", name], &mut entries);
        }
        entries.append(&mut own_step.entries);
        self.apply(vec![Step { entries, ..own_step }], OPEN_WORD)?;
        // The inputs may change next, and a failover that loses the result could then not make it again.
        self.await_replicas()?;
        self.apply(steps, OPEN_WORD)
    }

    /// Copies `key` to `name` at the shard with the index `receiver`. Returns its expiry.
    fn copy_input(
        &mut self,
        divided: &Divided,
        from: Position,
        receiver: usize,
        key: &[u8],
        name: &[u8],
    ) -> Result<Option<UnixMs>> {
        let Some(owner) = self.shards.iter().position(|shard| shard.slots_at(Some(from)).has(slot_of(key))) else {
            self.move_closed_slots(Position::VOID)?;
            bail!(
                "a shard of the target has lost a result whose input has changed since, so all keys are copied again"
            );
        };
        let mut entries = Vec::new();
        let mut cursor = Vec::new();
        divided.put(&[b"UNLINK", name], &mut entries);
        loop {
            let words =
                [from.to_string().into_bytes(), divided.db.to_string().into_bytes(), key.into(), name.into(), cursor];
            let Piece { requests, expiry, next } = self.read_piece(owner, &words)?;
            let mut requests = Requests::new(&requests);
            while let Some(request) = requests.read() {
                Entry::Write { slot: divided.slot, db: divided.db, request: request.bytes }.put(&mut entries);
            }
            divided.put(&[b"PEXPIREAT", name, b"1"], &mut entries);
            let step =
                Step { shard: receiver, from: Some(from), to: Some(from), entries: std::mem::take(&mut entries) };
            self.apply(vec![step], OPEN_WORD)?;
            let Some(next) = next else { return Ok(expiry) };
            cursor = next;
        }
    }

    /// Sends JOURNAL VALUE with these arguments.
    fn read_piece(&mut self, shard: usize, arguments: &[Vec<u8>]) -> Result<Piece> {
        let mut shards = std::mem::take(&mut self.shards);
        let shard = &mut shards[shard];
        shard.connection.send(&[&[b"JOURNAL".to_vec(), b"VALUE".to_vec()], arguments].concat())?;
        let reply = match receive(&self.target, &shard.primary, &mut shard.connection) {
            Err(error) if error.to_string().contains("unknown subcommand") => {
                let address = &shard.primary.address;
                bail!(LastingError(format!("{address} can't copy a key to another shard. Upgrade it")));
            }
            reply => reply?,
        };
        self.shards = shards;
        Piece::decode(&reply).context("JOURNAL VALUE has an unknown form")
    }
}
