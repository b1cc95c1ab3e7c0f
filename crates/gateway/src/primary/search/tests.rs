//! Logs with the receipts of a real `Recorder`: whole, cut at any request, in pieces, and damaged.

use quorate_resp::encode_request;
use quorate_stdx::{Rng, seeds};

use quorate_stdx::ReplId;

use super::*;
use crate::wire::query::LogPosition;
use crate::wire::receipt::{Recorder, Tag, fence_record, follows_record};
use crate::wire::receipt_copy::copy_receipt;

const INCARNATION: u64 = 7;
const INCR: &[u8] = b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n";
const SELECT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n";

fn id(number: u64) -> ReplId {
    ReplId::random(&mut Rng::new(number))
}

fn recorder(number: u64) -> Recorder {
    Recorder::new(Tag { incarnation: INCARNATION, number })
}

/// The only receipt of batch 0.
fn receipt(reply: &[u8], follows: Follows) -> Vec<u8> {
    let mut bytes = Vec::new();
    recorder(0).write(reply, follows, &mut bytes);
    bytes
}

fn ran(replies: &[u8]) -> BatchOutcome {
    BatchOutcome::Ran { replies: replies.to_vec() }
}

/// A primary that was promoted behind `old`, and a status query about the batches of that branch.
struct Case {
    log: Vec<u8>,
    lineage: Lineage,
    query: StatusQuery,
    backlog_start: Offset,
}

impl Case {
    fn new(old: &[&[u8]], new: &[&[u8]]) -> Case {
        let mut log = Vec::new();
        let mut lineage = Lineage::default();
        for (branch, bytes) in [(id(1), old.concat()), (id(2), [new.concat(), fence_record()].concat())] {
            lineage.begin(branch, Offset(log.len() as u64));
            log.extend(bytes);
            lineage.advance(Offset(log.len() as u64), Offset(0));
        }
        let from = LogPosition { shard: id(0), branch: id(1), offset: 0 };
        let query =
            StatusQuery { id: 1, incarnation: INCARNATION, numbers: vec![0, 1, 2], is_about_decisions: false, from };
        Case { log, lineage, query, backlog_start: Offset(0) }
    }

    fn search(&self, mut piece_len: impl FnMut() -> usize) -> Vec<BatchOutcome> {
        let log_from = |from: Offset| {
            if from < self.backlog_start {
                return None;
            }
            let mut rest = self.log.get(from.0 as usize..)?;
            let mut pieces = Vec::new();
            while !rest.is_empty() {
                pieces.extend(rest.split_off(..piece_len().min(rest.len())));
            }
            Some(pieces.into_iter())
        };
        self.query.search(&self.lineage, log_from, |_| None)
    }

    /// The outcomes with copies of all receipts, and a backlog that begins at this offset.
    fn search_copies(&self, backlog_start: u64) -> Vec<BatchOutcome> {
        let mut copies = Vec::new();
        let mut log = Scanner::new([&self.log[..]].into_iter(), Offset(0));
        while log.has_request().unwrap() {
            copy_receipt(&self.log[log.at.0 as usize..], log.at, &mut copies);
            log.read_request(0).unwrap();
        }
        let log_from = |from: Offset| (from.0 >= backlog_start).then(|| self.log[from.0 as usize..].chunks(9));
        self.query.search(&self.lineage, log_from, |_| Some(copies))
    }

    /// The outcome about batch 0.
    fn outcome(&self) -> BatchOutcome {
        self.search(|| usize::MAX).remove(0)
    }
}

#[test]
fn a_receipt_counts_only_with_its_effects() {
    let write = &receipt(b":1\r\n", Follows::Effects)[..];
    assert_eq!(Case::new(&[write, INCR], &[]).outcome(), ran(b":1\r\n"));
    assert_eq!(Case::new(&[write], &[]).outcome(), BatchOutcome::NotRun);
    assert_eq!(Case::new(&[write], &[SELECT, INCR]).outcome(), BatchOutcome::NotRun);
    assert_eq!(Case::new(&[write, INCR, write], &[]).outcome(), ran(b":1\r\n"));
    assert_eq!(Case::new(&[&receipt(b":0\r\n", Follows::Nothing)], &[]).outcome(), ran(b":0\r\n"));
}

#[test]
fn a_branch_that_may_go_on_behind_its_known_end_proves_nothing() {
    let write = &receipt(b":1\r\n", Follows::Effects)[..];
    assert_eq!(Case::new(&[write], &[INCR]).outcome(), BatchOutcome::Unknown);
    assert_eq!(Case::new(&[INCR], &[write, INCR]).outcome(), BatchOutcome::Unknown);
}

#[test]
fn only_a_complete_log_proves_that_a_batch_has_not_run() {
    let mut case = Case::new(&[INCR, INCR], &[]);
    assert_eq!(case.outcome(), BatchOutcome::NotRun);
    case.backlog_start = Offset(1);
    assert_eq!(case.outcome(), BatchOutcome::Unknown);
    case.query.from.offset = INCR.len() as u64;
    assert_eq!(case.outcome(), BatchOutcome::NotRun);
    case.query.from.offset = u64::MAX;
    assert_eq!(case.outcome(), BatchOutcome::NotRun, "the old primary was ahead of its successor");
    case.query.from.branch = id(3);
    assert_eq!(case.outcome(), BatchOutcome::Unknown);
}

#[test]
fn filler_that_could_hide_a_receipt_proves_nothing() {
    let outcome = |len: usize| Case::new(&[INCR, &vec![b'\n'; len], INCR], &[]).outcome();
    assert_eq!(outcome(b"*1\r\n$4\r\nPING\r\n".len()), BatchOutcome::NotRun);
    assert_eq!(outcome(receipt(b"", Follows::Nothing).len()), BatchOutcome::Unknown);
}

#[test]
fn a_missing_reply_makes_the_whole_batch_unknown() {
    let longest = vec![b'x'; 1 << 20];
    assert!(Case::new(&[&receipt(&longest, Follows::Effects), INCR], &[]).outcome() == ran(&longest));
    let short = &receipt(b":1\r\n", Follows::Effects)[..];
    let too_long = &receipt(&longest.repeat(2), Follows::Effects)[..];
    assert_eq!(Case::new(&[short, INCR, too_long, INCR, short, INCR], &[]).outcome(), BatchOutcome::Unknown);

    for make_gap in [Recorder::note_gap, |recorder: &mut Recorder| recorder.note_read(&[b'x'; 16 << 10])] {
        let mut recorder = recorder(0);
        assert!(recorder.takes_write());
        make_gap(&mut recorder);
        recorder.note_read(b":0\r\n");
        assert!(!recorder.takes_write());
        let mut bytes = Vec::new();
        recorder.write(b":1\r\n", Follows::Effects, &mut bytes);
        assert_eq!(Case::new(&[&bytes, INCR], &[]).outcome(), BatchOutcome::Unknown);
    }
}

#[test]
fn a_replica_takes_only_a_ping_with_a_whole_head_for_a_receipt() {
    for follows in [Follows::Effects, Follows::Nothing] {
        let bytes = receipt(b"", follows);
        let mut requests = quorate_resp::Requests::new(&bytes);
        let words = requests.read().expect("a receipt is a request").words.to_vec();
        let text = words[1];
        assert_eq!(follows_record(&words), Some(follows));
        assert_eq!(follows_record(&[b"INCR", text]), None);
        assert!((0..text.len()).all(|len| follows_record(&[b"PING", &text[..len]]).is_none()));
    }
}

/// Three batches among other requests, and the right outcomes. The branch may end between a receipt and its effects.
fn draw(dice: &mut Rng) -> (Case, Vec<BatchOutcome>) {
    let mut recorders = [0, 1, 2].map(recorder);
    let mut replies: [Vec<u8>; 3] = Default::default();
    let mut outcomes = vec![BatchOutcome::NotRun; 3];
    let mut log = Vec::new();
    for _ in 0..dice.below(30) {
        let batch = dice.below(3) as usize;
        let reply = Vec::from_iter((0..1 + dice.below(20)).map(|_| b"\r\n*$1\0\xff"[dice.below(7) as usize]));
        match dice.below(6) {
            0 => {
                recorders[batch].note_read(&reply);
                replies[batch].extend(reply);
            }
            1 => encode_request(&mut log, &[&b"SET"[..], b"", &receipt(&reply, Follows::Nothing)]),
            2 => {
                Recorder::new(Tag { incarnation: INCARNATION + 1, number: 0 }).write(&reply, Follows::Nothing, &mut log)
            }
            3 => log.extend([b"\n\n\n", SELECT].concat()),
            kind => {
                let (follows, effects) = if kind == 4 { (Follows::Effects, INCR) } else { (Follows::Nothing, &[][..]) };
                recorders[batch].write(&reply, follows, &mut log);
                log.extend(effects);
                replies[batch].extend(reply);
                outcomes[batch] = ran(&replies[batch]);
            }
        }
    }
    if let Some(torn) = recorders.get_mut(dice.below(6) as usize) {
        torn.write(b"+OK\r\n", Follows::Effects, &mut log);
    }
    (Case::new(&[&log], &[SELECT, INCR][..dice.below(3) as usize]), outcomes)
}

#[test]
fn the_search_finds_the_surviving_replies_in_any_pieces() {
    for seed in seeds(500) {
        let mut dice = Rng::new(seed);
        let (case, outcomes) = draw(&mut dice);
        for bound in [2, 20, 2000] {
            assert_eq!(case.search(|| dice.below(bound) as usize), outcomes, "seed {seed}");
        }
        assert_eq!(case.search_copies(dice.below(2 * case.log.len() as u64)), outcomes, "seed {seed}");
    }
}

#[test]
fn copies_prove_nothing_about_a_long_reply_or_about_effects_that_redis_may_have_logged() {
    let outcome =
        |len: usize| Case::new(&[&receipt(&vec![b'x'; len], Follows::Effects), INCR], &[]).search_copies(u64::MAX);
    assert_eq!(outcome(4000)[0], ran(&[b'x'; 4000]));
    assert_eq!(outcome(5000)[..2], [BatchOutcome::Unknown, BatchOutcome::NotRun]);
    let replies = [&b"x"[..], &[b'x'; 5000]];
    let [short, long] = replies.map(|reply| receipt(reply, Follows::Nothing));
    assert!(Case::new(&[&short, &long], &[]).search_copies(1)[0] == ran(&replies.concat()), "the backlog has it");

    let mut case = Case::new(&[&receipt(b":1\r\n", Follows::Effects)], &[INCR]);
    case.lineage.begin(id(3), case.lineage.end());
    assert_eq!(case.search_copies(u64::MAX)[..2], [BatchOutcome::Unknown, BatchOutcome::NotRun]);
}

#[test]
fn a_damaged_log_gives_the_same_outcomes_in_any_pieces() {
    for seed in seeds(500) {
        let mut dice = Rng::new(seed);
        let (mut case, _) = draw(&mut dice);
        let last = case.log.pop();
        assert_eq!(case.search(|| 9), vec![BatchOutcome::Unknown; 3], "seed {seed}");
        case.log.extend(last);
        let at = dice.below(case.log.len() as u64) as usize;
        let damage = [&b""[..], b"\n", b"*", b"$", b"0", b"\xff", &[b'9'; 18], &[b'9'; 30]][dice.below(8) as usize];
        case.log.splice(at..=at, damage.iter().copied());
        assert_eq!(case.search(|| dice.below(9) as usize), case.search(|| usize::MAX), "seed {seed}");
    }
}
