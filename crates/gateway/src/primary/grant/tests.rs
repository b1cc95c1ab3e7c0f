//! Each reason for a fence, and the positions that a gateway learns.

use quorate_stdx::{ReplId, Rng};

use super::*;

fn at(millis: u64) -> Mono {
    Mono(millis * 1000)
}

fn position(branch: u64, offset: u64) -> Option<LogPosition> {
    Some(LogPosition { shard: ReplId::NONE, branch: ReplId::random(&mut Rng::new(branch)), offset })
}

fn tag(incarnation: u64) -> Tag {
    Tag { incarnation, number: 1 }
}

/// A link with incarnation 1, at offset 100 of branch 1.
fn granted() -> (Grantor, Incarnations) {
    let incarnations = Incarnations::default();
    let mut grantor = Grantor::new(at(0));
    assert!(grantor.is_fenced() && grantor.take_news().is_none());
    grantor.renew(position(1, 100), || incarnations.open(1));
    assert_eq!(grantor.take_news(), Some(Grant { incarnation: 1, receipts_from: position(1, 100) }));
    (grantor, incarnations)
}

#[test]
fn a_fenced_incarnation_admits_nothing_and_ends_with_its_last_batch() {
    for fence in [Incarnations::fence_all, |incarnations: &Incarnations| incarnations.fence(1)] {
        let (mut grantor, incarnations) = granted();
        incarnations.fence(2);
        let batch = grantor.admit(tag(1)).expect("it is open");
        fence(&incarnations);
        assert!(batch.is_fenced() && grantor.admit(tag(1)).is_none());
        grantor.renew(position(1, 200), || incarnations.open(2));
        assert!(grantor.admit(tag(1)).is_none() && grantor.admit(tag(2)).is_some());
        assert!(!incarnations.has_ended(1));
        drop(batch);
        assert!(incarnations.has_ended(1) && !incarnations.has_ended(2));
    }
}

#[test]
fn the_end_of_a_link_fences_its_batches() {
    let (grantor, _) = granted();
    let batch = grantor.admit(tag(1)).expect("it is open");
    drop(grantor);
    assert!(batch.is_fenced());
}

#[test]
fn a_new_incarnation_keeps_the_position_for_the_batches_of_the_last_one() {
    let (mut grantor, incarnations) = granted();
    incarnations.fence_all();
    grantor.renew(position(1, 200), || incarnations.open(2));
    assert_eq!(grantor.take_news(), Some(Grant { incarnation: 2, receipts_from: position(1, 100) }));
    grantor.advance(50);
    assert_eq!(grantor.take_news(), None);
    grantor.advance(150);
    assert_eq!(grantor.take_news(), Some(Grant { incarnation: 2, receipts_from: position(1, 150) }));
}

#[test]
fn an_incarnation_has_one_branch() {
    for receipts_from in [position(2, 30), None] {
        let (mut grantor, incarnations) = granted();
        let batch = grantor.admit(tag(1)).expect("it is open");
        grantor.renew(receipts_from, || incarnations.open(2));
        assert!(batch.is_fenced());
        assert_eq!(grantor.has_receipts(), receipts_from.is_some());
        assert_eq!(grantor.take_news(), Some(Grant { incarnation: 2, receipts_from }));
    }
}

#[test]
fn a_batch_behind_a_long_silence_goes_back() {
    let (mut grantor, _) = granted();
    grantor.on_heard(at(2000));
    grantor.on_heard(at(4000));
    assert!(grantor.admit(tag(1)).is_some());
    grantor.on_heard(at(4000) + STALE_SILENCE);
    assert!(grantor.admit(tag(1)).is_none());
}

#[test]
fn blocked_requests_end_after_a_silence_of_the_gateway_but_not_after_a_stall_of_the_owner() {
    let (mut grantor, _) = granted();
    grantor.on_blocked(at(2000));
    grantor.on_heard(at(2000));
    for millis in [2250, 2500, 2750, 3000] {
        assert!(!grantor.is_fenced(), "at {millis} ms");
        grantor.on_blocked(at(millis));
    }
    assert!(grantor.is_fenced());
}
