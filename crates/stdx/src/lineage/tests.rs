//! Compares lineages with copies that list all their writes.

use std::collections::BTreeSet;

use super::Relation::{Ahead, Covered, Diverged, Foreign, Unknown};
use super::*;
use crate::{Holding, Rng, Term, seeds};

fn id(letter: char) -> ReplId {
    ReplId::parse(&[letter as u8; 40]).unwrap()
}

/// A lineage in its text form, with one letter for each id.
fn of(text: &str) -> Lineage {
    let long = |word: &str| match word.as_bytes() {
        [letter] | [letter, b'/', ..] => format!("{}{}", id(*letter as char), &word[1..]),
        _ => word.to_owned(),
    };
    Lineage::parse(text.split(',').map(long).collect::<Vec<_>>().join(",").as_bytes()).unwrap()
}

#[test]
fn the_writes_after_the_fork_decide() {
    let promoted = "d,a/0/60,b/60/100,1@70";
    for (ours, theirs, relation, tail) in [
        ("d,a/0/50,0@50", promoted, Covered, Some(50)),
        ("d,a/0/90,0@60", promoted, Covered, Some(60)),
        ("d,a/0/90,0@80", promoted, Diverged, Some(60)),
        ("d,a/0/90,0@80", "d,a/0/60,b/60/100,0@60", Ahead, Some(60)),
        ("d,a/0/90,c/90/95,0@80", promoted, Diverged, Some(60)),
        // The writes without a backlog have no offsets.
        ("d,a/0/60,c/0/3,e/60/60,1@3", promoted, Diverged, None),
        ("e,c/0/9,blank", promoted, Covered, None),
        ("e,c/0/9,0@9", promoted, Foreign, None),
        ("d,c/0/9,0@9", promoted, Diverged, None),
        ("none,c/0/9,0@9", promoted, Unknown, None),
        ("d,a/0/50,0@50", "d,a/0/60,damaged,0@60", Diverged, None),
        ("d,a/0/50,damaged,0@50", promoted, Covered, None),
        ("d,a/0/0,earlier", "d,a/0/0,blank", Ahead, None),
        // This replica of Redis has the new id, but not the last write of the old one.
        ("d,a/0/60,b/60/60,0@58", "none,a/0/50,b/50/55,1@55", Ahead, Some(55)),
    ] {
        let own = of(ours);
        let other = of(theirs);
        assert_eq!((own.compare(&other), own.tail_start(&other)), (relation, tail.map(Offset)), "{ours} to {theirs}");
    }
}

#[test]
fn a_replica_enters_a_branch_when_it_reaches_its_start() {
    let mut replica = of("none,a/0/50,0@50");
    let primary = of("d,a/0/60,b/60/70,c/70/80,2@80");
    replica.continue_with(id('c'), Some(&primary));
    assert_eq!(replica, of("d,a/0/50,b/60,c/70,0@50"));
    replica.advance(Offset(65), Offset(60));
    assert_eq!(replica, of("d,a/0/60,b/60/65,c/70,0@60"));
}

#[test]
fn a_lineage_is_inferred_from_the_info_of_redis() {
    let info = |more: &str| {
        let ids = format!("master_replid:{}\r\nmaster_replid2:{}\r\n", id('b'), id('a'));
        Lineage::of_info_text(&format!("{ids}master_repl_offset:90\r\nsecond_repl_offset:61\r\n{more}"))
    };
    let unchanged = "rdb_changes_since_last_save:0\r\nrdb_saves:0\r\n";
    assert_eq!(info(""), Some(of("none,a/0/60,b/60/90,1@90")));
    assert_eq!(info(unchanged), Some(of("none,a/0/60,b/60/90,blank")));
    assert_eq!(info(&format!("{unchanged}db0:keys=1")), Some(of("none,a/0/60,b/60/90,0@60")));
    assert_eq!(info("lineage:none,blank"), Some(Lineage::default()));
    assert_eq!(info("loading:1"), None);
}

/// A copy, with the stream that it has applied: a number for each write, and 0 for other requests.
#[derive(Clone, Default)]
struct Copy {
    lineage: Lineage,
    stream: Vec<u64>,
    leads: bool,
}

impl Copy {
    fn writes(&self) -> BTreeSet<u64> {
        self.stream.iter().copied().filter(|write| *write > 0).collect()
    }

    fn apply(&mut self, request: u64) {
        self.stream.push(request);
        let end = Offset(self.stream.len() as u64);
        self.lineage.advance(end, if request > 0 { end } else { Offset(0) });
    }
}

/// Promotes, writes to and replicates four copies. With `are_told`, replicas learn the lineage of their primary.
fn play(seed: u64, are_told: bool, check: impl Fn(&Copy, &Copy)) {
    let mut rng = Rng::new(seed);
    let mut copies = vec![Copy::default(); 4];
    for number in 1..if are_told { 120 } else { 600 } {
        let other = copies[rng.below(4) as usize].clone();
        let copy = &mut copies[rng.below(4) as usize];
        let continues =
            other.stream.starts_with(&copy.stream)
                && copy.lineage.branches.last().is_some_and(|last| {
                    other.lineage.branches.iter().any(|its| its.id == last.id && its.end >= last.end)
                });
        match (rng.below(6), other.lineage.latest()) {
            (0, _) => {
                copy.lineage.begin(ReplId::random(&mut rng), Offset(copy.stream.len() as u64));
                copy.leads = true;
            }
            (1..=3, _) if copy.leads => copy.apply(number * rng.below(2)),
            (4 | 5, Some(id)) if continues => {
                copy.lineage.continue_with(id, are_told.then_some(&other.lineage));
                let missing = &other.stream[copy.stream.len()..];
                for request in missing.iter().take(rng.below(4) as usize) {
                    copy.apply(*request);
                }
                copy.leads = false;
            }
            (5, _) => *copy = Copy { leads: false, ..other },
            _ => {}
        }
        for ours in &copies {
            for theirs in &copies {
                check(ours, theirs);
            }
        }
    }
}

#[test]
fn covered_means_exactly_that_the_other_copy_has_all_writes() {
    for seed in seeds(200) {
        play(seed, true, |ours, theirs| {
            let is_covered = ours.lineage.compare(&theirs.lineage) == Covered;
            assert_eq!(
                is_covered,
                ours.writes().is_subset(&theirs.writes()),
                "seed {seed}: {} to {}",
                ours.lineage,
                theirs.lineage
            );
        });
    }
}

#[test]
fn the_order_of_two_copies_is_that_of_their_sets_of_writes() {
    let position = |copy: &Copy| copy.lineage.branch_ends().last().map(|(id, end)| Holding::at(id, end));
    for seed in seeds(50) {
        play(seed, true, |ours, theirs| {
            let has_theirs = ours.writes().is_superset(&theirs.writes());
            let expected: &[Order] = match (has_theirs, ours.writes().is_subset(&theirs.writes())) {
                (true, true) => &[Order::Equal],
                (true, false) => &[Order::Ahead],
                (false, true) => &[Order::Behind],
                (false, false) => &[Order::Diverged, Order::Unknown],
            };
            assert!(expected.contains(&ours.lineage.order(&theirs.lineage)), "seed {seed}");
            let by_position = position(ours).unwrap_or_default().order(&position(theirs).unwrap_or_default());
            assert!(has_theirs || !by_position.covers(), "seed {seed}");
        });
    }
}

#[test]
fn terms_decide_only_within_one_shard() {
    let deposed = of("d,a/0/900,0@900");
    let elected = of("d,a/0/60,b/60/100,1@100");
    let longer = of("d,a/0/60,b/60/100,c/100/120,2@120");
    let stranger = of("e,f/0/9,0@9");
    let led = |lineage, shard, number| {
        Holding::of(lineage).written_in(Term { shard: id(shard), number }, Lineage::end(lineage))
    };
    for (theirs, order, reverse) in [
        (led(&deposed, '1', 1), Order::Ahead, Order::Behind),
        (led(&elected, '1', 2), Order::Equal, Order::Equal),
        (led(&longer, '1', 1), Order::Behind, Order::Ahead),
        (led(&deposed, '2', 9), Order::Diverged, Order::Diverged),
        (Holding::of(&longer), Order::Diverged, Order::Diverged),
        (Holding::of(&stranger), Order::Foreign, Order::Foreign),
        (Holding::at(id('f'), Offset(900)), Order::Unknown, Order::Unknown),
        (Holding::default(), Order::Unknown, Order::Unknown),
    ] {
        let ours = led(&elected, '1', 2);
        assert_eq!((ours.order(&theirs), theirs.order(&ours)), (order, reverse), "{theirs:?}");
    }
}

#[test]
fn missing_facts_never_hide_a_write() {
    for seed in seeds(100) {
        play(seed, false, |ours, theirs| {
            let safe = match ours.lineage.compare(&theirs.lineage) {
                Covered => &ours.stream[..],
                _ => &ours.stream[..ours.lineage.tail_start(&theirs.lineage).map_or(0, |from| from.0 as usize)],
            };
            let has = theirs.writes();
            assert!(safe.iter().all(|write| *write == 0 || has.contains(write)), "seed {seed}");
        });
    }
}

#[test]
fn a_text_is_read_back_whole_or_not_at_all() {
    for seed in seeds(3) {
        play(seed, true, |copy, _| {
            let text = copy.lineage.to_string();
            assert_eq!(Lineage::parse(text.as_bytes()).as_ref(), Some(&copy.lineage));
            assert!(text.match_indices(',').all(|(at, _)| Lineage::parse(&text.as_bytes()[..at]).is_none()));
        });
    }
}

#[test]
fn no_text_makes_a_comparison_panic() {
    let text = of("d,a/0/60,b/60/65,c/70,1@62").to_string();
    for seed in seeds(3000) {
        let mut rng = Rng::new(seed);
        let mut bytes = text.clone().into_bytes();
        for _ in 0..3 {
            let at = bytes.len() - 1 - rng.below(110) as usize;
            bytes[at] = b"0169/,@a"[rng.below(8) as usize];
        }
        let Some(mut read) = Lineage::parse(&bytes) else { continue };
        let whole = of("d,a/0/60,b/60/90,1@90");
        let _ = (read.compare(&whole), whole.compare(&read), read.tail_start(&whole), read.last_write());
        read.continue_with(id('b'), Some(&whole));
        read.advance(Offset(80), Offset(75));
        assert_eq!(Lineage::parse(read.to_string().as_bytes()), Some(read), "seed {seed}");
    }
}
