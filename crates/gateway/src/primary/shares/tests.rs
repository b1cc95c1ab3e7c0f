//! Tests the order of shares, and their records.

use super::*;

const LIMIT: Duration = Duration::from_secs(4);

fn share(id: u64, slots: &[u16]) -> Share {
    Share {
        id: ShareId(id),
        slot: slots[0],
        addresses: Vec::new(),
        prepared_at: UnixMs(0),
        db: 0,
        is_resp3: false,
        slots: slots.to_vec(),
        requests: Vec::new(),
    }
}

fn prepare(shares: &mut Shares, id: u64, slots: &[u16]) -> ShareSerial {
    shares.follow(ShareRecord::Prepared(Arc::new(share(id, slots))), 0, Mono(0));
    shares.horizon()
}

fn run(shares: &mut Shares, id: u64) {
    shares.follow(ShareRecord::ran(ShareId(id), b"*0\r\n"), 0, Mono(0));
}

#[test]
fn a_request_waits_only_for_earlier_shares_on_its_slots() {
    let mut shares = Shares::default();
    let first = prepare(&mut shares, 2, &[1, 2]);
    let second = prepare(&mut shares, 4, &[2, 3]);
    assert_eq!(shares.obstacle(Some(&[2]), second), Some(second));
    assert_eq!(shares.obstacle(Some(&[2]), first), Some(first));
    assert_eq!(shares.obstacle(Some(&[3, 4]), first), None);
    assert_eq!(shares.obstacle(None, first), Some(first));
    assert_eq!(shares.obstacle_of_share(ShareId(2)), None);
    assert_eq!(shares.obstacle_of_share(ShareId(4)), Some(first));
    run(&mut shares, 2);
    assert_eq!(shares.obstacle(None, first), None);
    assert_eq!(shares.obstacle_of_share(ShareId(4)), None);
}

#[test]
fn the_records_of_a_snapshot_bring_the_shares_back() {
    let mut shares = Shares::default();
    prepare(&mut shares, 9, &[1, 2]);
    prepare(&mut shares, 5, &[3, 4]);
    prepare(&mut shares, 7, &[5]);
    run(&mut shares, 5);
    shares.follow(ShareRecord::Ended(vec![ShareId(7)]), 0, Mono(0));
    let mut loaded = Shares::default();
    for record in shares.records() {
        loaded.follow(record, 0, Mono(0));
    }
    let states = [9, 5, 7].map(|id| loaded.state(ShareId(id)));
    assert_eq!(states, [ShareState::Prepared, ShareState::Ran, ShareState::Absent]);
    assert!(matches!(loaded.run(ShareId(5), 3), ShareRun::Reply(reply) if reply == b"*0\r\n"));
    assert!(matches!(loaded.run(ShareId(5), 1), ShareRun::Reply(reply) if reply == b"$-1\r\n"));
    assert_eq!(Vec::from_iter(loaded.pins()), [3, 1, 1, 2]);
    let overdue_count = |age| loaded.overdue(0, Mono(0) + age, LIMIT).len();
    assert_eq!([Duration::ZERO, LIMIT, 2 * LIMIT].map(overdue_count), [0, 1, 2]);
}

#[test]
fn a_transaction_has_its_slots_alone_and_overtakes_a_request_only_once() {
    let mut shares = Shares::default();
    let horizon = prepare(&mut shares, 2, &[1]);
    let lock = prepare(&mut shares, 3, &[2]);
    let admits = |shares: &Shares, id, slot, age| shares.admits(&share(id, &[slot]), Mono(0) + age);
    let at_once = Duration::ZERO;
    let admissions = [(4, 1), (4, 2), (5, 1), (5, 2), (5, 3)].map(|(id, slot)| admits(&shares, id, slot, at_once));
    assert_eq!(admissions, [true, false, false, false, true]);

    assert_eq!(shares.queue_behind(Some(&[2, 3]), horizon, Mono(0)), Some(lock));
    run(&mut shares, 3);
    assert_eq!(shares.obstacle(Some(&[2, 3]), lock), None);
    assert_eq!([at_once, RESERVATION].map(|age| admits(&shares, 5, 3, age)), [false, true]);
}
