//! Turns the requests of a replication stream into the recorder's events.

use std::collections::{HashMap, VecDeque};
use std::sync::LazyLock;

use quorate_commands::{Args, Keys, Spec, Split, TABLE};
use quorate_formats::{dump, rdb};
use quorate_journal::expiry::made_absolute;
use quorate_journal::{Derivation, Event, Op, Place};
use quorate_keyspace::Slot;
use quorate_resp::{Limits, Parsed, RequestParser, encode_request};
use quorate_stdx::{SLOTS, Slots, UnixMs};

use super::records::ops_of;

/// Most bytes of one command or value.
pub(super) const MAX_COMMAND_BYTES: usize = crate::frame::MAX_BATCH_BYTES / 2;

/// A request is unknown or malformed.
struct CantReplay;

#[derive(Clone, Copy)]
pub(super) struct SourceKind {
    pub(super) is_clustered: bool,
    /// It is a server of ours, which logs a derivation between slots only if its result is large. Redis logs all, and a batch for each
    /// would be too slow.
    pub(super) has_few_derivations: bool,
}

pub(super) struct Decoder {
    place: Place,
    source: SourceKind,
    partial_request: Vec<u8>,
    parser: RequestParser,
    ops: VecDeque<Op>,
    is_in_transaction: bool,
    pub(super) has_changed_functions: bool,
    /// The primary waits for its replicas, perhaps to shut down.
    pub(super) is_ack_wanted: bool,
    /// The request that can't be replayed looks like a FLUSHALL under another name.
    pub(super) may_have_flushed: bool,
    /// The new and the original names of commands.
    renamed: Vec<(String, String)>,
}

pub(crate) fn spec_of(words: &[&[u8]]) -> Option<&'static Spec> {
    static SPECS: LazyLock<HashMap<&[u8], &Spec>> =
        LazyLock::new(|| TABLE.iter().map(|spec| (spec.name.as_bytes(), *spec)).collect());
    let name = words.first()?.to_ascii_lowercase();
    let spec = *SPECS.get(name.as_slice())?;
    let spec = if spec.subcommands.is_empty() { spec } else { spec.subcommand(words.get(1)?)? };
    spec.arity.accepts(words.len()).then_some(spec)
}

/// Whether a target knows the command of a write, and the type of a value in it.
pub(crate) fn can_replay(words: &[&[u8]]) -> bool {
    spec_of(words).is_some_and(|spec| has_known_value(spec, words))
}

fn has_known_value(spec: &Spec, words: &[&[u8]]) -> bool {
    let options = || rdb::ReadOptions { sanitize: rdb::Sanitize::No, ..Default::default() };
    !spec.name.starts_with("restore") || dump::decode(words[3], &options()).is_ok()
}

/// The keys that a write of the journal names.
pub(crate) fn keys_of<'w>(words: &'w [&'w [u8]]) -> impl Iterator<Item = &'w [u8]> {
    spec_of(words).into_iter().flat_map(|spec| spec.keys_of(Args::new(words)))
}

pub(crate) fn slot_of(key: &[u8]) -> u16 {
    Slot::of(key).index() as u16
}

/// A write whose first argument is its only key, and its bytes.
pub(super) fn write(db: u16, words: &[&[u8]]) -> (Op, usize) {
    let mut request = Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum());
    encode_request(&mut request, words);
    let length = request.len();
    (Op::Write { slot: slot_of(words[1]), db, request, spans_slots: false }, length)
}

impl Decoder {
    pub(super) fn new(place: Place, source: SourceKind, renamed: Vec<(String, String)>) -> Decoder {
        Decoder {
            place,
            source,
            partial_request: Vec::new(),
            parser: RequestParser::default(),
            ops: VecDeque::new(),
            is_in_transaction: false,
            has_changed_functions: false,
            is_ack_wanted: false,
            may_have_flushed: false,
            renamed,
        }
    }

    /// The events that these bytes complete. The error says what the primary has sent.
    pub(super) fn read(&mut self, bytes: &[u8], now: UnixMs) -> Result<Vec<Event>, String> {
        let mut input = std::mem::take(&mut self.partial_request);
        let mut parser = std::mem::take(&mut self.parser);
        let mut events = Vec::new();
        let mut parsed_bytes = 0;
        input.extend_from_slice(bytes);
        loop {
            let length = match parser.parse(&input[parsed_bytes..], &Limits::authenticated(MAX_COMMAND_BYTES)) {
                Parsed::Request(length) if length <= MAX_COMMAND_BYTES => length,
                Parsed::Incomplete(_) if input.len() - parsed_bytes <= MAX_COMMAND_BYTES => break,
                Parsed::Error(error) => return Err(format!("bytes that are no command: {error}")),
                _ => return Err("a command of more than 1 GiB".to_owned()),
            };
            let request = &input[parsed_bytes..parsed_bytes + length];
            let words = Vec::from_iter(parser.arguments(request));
            let decoded = self.decode_renamed(&words, request, now);
            if let Err(CantReplay) = decoded {
                let is_flush_option =
                    |word: &&[u8]| word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync");
                self.may_have_flushed = words[1..].iter().all(is_flush_option);
                let shown_length = words[0].len().min(64);
                let name = words[0][..shown_length].escape_ascii();
                return Err(format!("the command {name}, which Quorate can't replay"));
            }
            parser.clear();
            parsed_bytes += length;
            self.place.offset = self.place.offset.advance(length);
            if !self.is_in_transaction {
                let ops = std::mem::take(&mut self.ops);
                events.push(Event { end: self.place.offset, db: self.place.db, ops });
            }
        }
        self.partial_request = if parsed_bytes == 0 { input } else { input[parsed_bytes..].to_vec() };
        self.parser = parser;
        Ok(events)
    }

    /// The journal has each command under its original name.
    fn decode_renamed(&mut self, words: &[&[u8]], request: &[u8], now: UnixMs) -> Result<(), CantReplay> {
        let Some(name) = words.first() else { return Ok(()) };
        let Some((_, original)) = self.renamed.iter().find(|(new, _)| name.eq_ignore_ascii_case(new.as_bytes())) else {
            return self.decode_request(words, request, now);
        };
        let mut changed = Vec::from_iter(words.iter().map(|word| word.to_vec()));
        changed[0] = original.clone().into_bytes();
        self.decode_changed(&changed, now)
    }

    fn decode_changed(&mut self, words: &[Vec<u8>], now: UnixMs) -> Result<(), CantReplay> {
        let words = Vec::from_iter(words.iter().map(Vec::as_slice));
        let mut request = Vec::new();
        encode_request(&mut request, &words);
        self.decode_request(&words, &request, now)
    }

    fn decode_request(&mut self, words: &[&[u8]], request: &[u8], now: UnixMs) -> Result<(), CantReplay> {
        let Some(spec) = spec_of(words) else { return self.decode_keyless_request(words) };
        if let Some(changed) = made_absolute(spec.name, words, now) {
            return self.decode_changed(&changed, now);
        }
        if !has_known_value(spec, words) {
            return Err(CantReplay);
        }
        let args = Args::new(words);
        let db = self.place.db;
        let mut slots = spec.keys_of(args).map(slot_of);
        let slot = slots.next().ok_or(CantReplay)?;
        let has_other_slots = slots.any(|other| other != slot);
        let reaches_unnamed_keys = !self.source.is_clustered && spec.reaches.is_some_and(|reaches| reaches(args));
        let spans_slots = has_other_slots || reaches_unnamed_keys;
        if spans_slots && spec.split == Split::Sum {
            for key in &words[1..] {
                let (op, _) = write(db, &[words[0], key]);
                self.ops.push_back(op);
            }
        } else if spans_slots && matches!(spec.keys, [(Keys::Span { step: 2, .. }, _)]) {
            // The arguments are pairs of a key and a value, as those of MSET.
            for pair in words[1..].as_chunks::<2>().0 {
                let (op, _) = write(db, &[b"SET", pair[0], pair[1]]);
                self.ops.push_back(op);
            }
        } else if spans_slots
            && self.source.has_few_derivations
            && let Some(keys) = spec.derivation(args)
        {
            let slot = slot_of(words[keys.destination]);
            let input_slots = keys.inputs.iter().map(|at| slot_of(words[*at])).collect();
            self.ops.push_back(Op::Derive(Box::new(Derivation { slot, db, request: request.to_vec(), input_slots })));
            if keys.removes_input {
                let (removal, _) = write(db, &[b"UNLINK", words[keys.inputs[0]]]);
                self.ops.push_back(removal);
            }
        } else {
            // Most events have one write, and a first push would make room for four.
            if self.ops.is_empty() {
                self.ops.reserve_exact(1);
            }
            self.ops.push_back(Op::Write { slot, db, request: request.to_vec(), spans_slots });
        }
        Ok(())
    }

    fn decode_keyless_request(&mut self, words: &[&[u8]]) -> Result<(), CantReplay> {
        let word = |index: usize| words.get(index).ok_or(CantReplay);
        let number = |index: usize| -> Result<u16, CantReplay> {
            let text = std::str::from_utf8(word(index)?).map_err(|_| CantReplay)?;
            text.parse().map_err(|_| CantReplay)
        };
        let trim = |first_index, last_index| {
            let first = number(first_index)?;
            let last = number(last_index)?;
            if last < SLOTS { Ok(Op::Trim(Slots::of_range(first, last))) } else { Err(CantReplay) }
        };
        match &words[0].to_ascii_lowercase()[..] {
            b"select" => self.place.db = number(1)?,
            b"multi" => self.is_in_transaction = true,
            b"exec" => self.is_in_transaction = false,
            b"ping" => self.ops.extend(words.get(1).into_iter().flat_map(|text| ops_of(text))),
            b"flushall" => self.ops.push_back(Op::Flush(None)),
            b"flushdb" => self.ops.push_back(Op::Flush(Some(self.place.db))),
            b"swapdb" => self.ops.push_back(Op::Swap(number(1)?, number(2)?)),
            b"function" => self.has_changed_functions = true,
            b"trimslots" => {
                // TRIMSLOTS RANGES count first last [first last ...]
                for at in (3..words.len()).step_by(2) {
                    self.ops.push_back(trim(at, at + 1)?);
                }
            }
            b"cluster" if word(1)?.eq_ignore_ascii_case(b"flushslot") => self.ops.push_back(trim(2, 2)?),
            b"replconf" => self.is_ack_wanted = true,
            b"cluster" | b"publish" | b"spublish" | b"script" => {}
            _ => return Err(CantReplay),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Offset, ReplId};

    use super::*;

    fn read(requests: &str, piece: usize) -> Result<Vec<Vec<Op>>, String> {
        read_from(SourceKind { is_clustered: false, has_few_derivations: false }, requests, piece)
    }

    fn read_from(source: SourceKind, requests: &str, piece: usize) -> Result<Vec<Vec<Op>>, String> {
        let mut bytes = Vec::new();
        for request in requests.split("; ") {
            encode_request(&mut bytes, &Vec::from_iter(request.split(' ')));
        }
        let renamed = vec![("wipe".to_owned(), "flushall".to_owned())];
        let mut decoder = Decoder::new(Place { history: ReplId::NONE, offset: Offset(5), db: 0 }, source, renamed);
        let events =
            bytes.chunks(piece).map(|piece| decoder.read(piece, UnixMs(0))).collect::<Result<Vec<_>, _>>()?.concat();
        assert_eq!(events.last().unwrap().end, Offset(5).advance(bytes.len()));
        Ok(events.into_iter().map(|event| event.ops.into()).collect())
    }

    #[test]
    fn a_transaction_is_one_event_and_simple_commands_are_split_by_slots_however_the_bytes_arrive() {
        let op = |db, request: &str| write(db, &Vec::from_iter(request.split(' ').map(str::as_bytes))).0;
        let transaction = vec![op(0, "SET a 1"), op(0, "SET b 2"), op(3, "del a"), op(3, "del b")];
        for piece in 1..40 {
            let events = read("MULTI; MSET a 1 b 2; SELECT 3; del a b; EXEC; PUBLISH c m; FLUSHDB", piece);
            assert_eq!(events, Ok(vec![transaction.clone(), vec![], vec![Op::Flush(Some(3))]]));
        }
    }

    #[test]
    fn a_rename_of_our_servers_is_a_derivation_and_the_removal_of_its_input() {
        let ours = SourceKind { is_clustered: true, has_few_derivations: true };
        let events = read_from(ours, "RENAME a b; SDIFFSTORE a b c", 99).unwrap();
        let [Op::Derive(rename), removal] = &events[0][..] else { panic!("{events:?}") };
        assert_eq!((rename.slot, &rename.input_slots), (slot_of(b"b"), &vec![slot_of(b"a")]));
        assert_eq!(*removal, write(0, &[b"UNLINK", b"a"]).0);
        let [Op::Derive(store)] = &events[1][..] else { panic!("{events:?}") };
        assert_eq!((store.slot, &store.input_slots), (slot_of(b"a"), &vec![slot_of(b"b"), slot_of(b"c")]));
    }

    #[test]
    fn other_commands_on_several_slots_are_marked_and_unknown_ones_are_named() {
        assert!(matches!(read("RENAME a b", 99).unwrap()[0][..], [Op::Write { spans_slots: true, .. }]));
        assert!(matches!(read("RENAME {a}1 {a}2", 99).unwrap()[0][..], [Op::Write { spans_slots: false, .. }]));
        assert_eq!(read("WIPE async", 99), Ok(vec![vec![Op::Flush(None)]]));
        assert!(read("RESTORE a 0 unknown", 99).unwrap_err().contains("RESTORE"));
        assert!(read("JSON.SET a . 1", 99).unwrap_err().contains("JSON.SET"));
    }
}
