//! Tests the order of shares, and their records.

use super::*;

const LIMIT: Duration = Duration::from_secs(4);

fn prepare(shares: &mut Shares, id: u64, slots: &[u16]) -> ShareSerial {
    let share = Share {
        id: PipelineId(id),
        slot: slots[0],
        addresses: Vec::new(),
        db: 0,
        is_resp3: false,
        slots: slots.to_vec(),
        requests: Vec::new(),
    };
    shares.follow(ShareRecord::Prepared(Arc::new(share)), 0, Mono(0));
    shares.horizon()
}

fn run(shares: &mut Shares, id: u64) {
    shares.follow(ShareRecord::ran(PipelineId(id), b"*0\r\n"), 0, Mono(0));
}

#[test]
fn a_request_waits_only_for_earlier_shares_on_its_slots() {
    let mut shares = Shares::default();
    let first = prepare(&mut shares, 1, &[1, 2]);
    let second = prepare(&mut shares, 2, &[2, 3]);
    assert_eq!(shares.obstacle(Some(&[2]), second), Some(second));
    assert_eq!(shares.obstacle(Some(&[2]), first), Some(first));
    assert_eq!(shares.obstacle(Some(&[3, 4]), first), None);
    assert_eq!(shares.obstacle(None, first), Some(first));
    assert_eq!(shares.obstacle_of_share(PipelineId(1)), None);
    assert_eq!(shares.obstacle_of_share(PipelineId(2)), Some(first));
    run(&mut shares, 1);
    assert_eq!(shares.obstacle(None, first), None);
    assert_eq!(shares.obstacle_of_share(PipelineId(2)), None);
}

#[test]
fn the_records_of_a_snapshot_bring_the_shares_back() {
    let mut shares = Shares::default();
    prepare(&mut shares, 9, &[1, 2]);
    prepare(&mut shares, 5, &[3, 4]);
    prepare(&mut shares, 7, &[5]);
    run(&mut shares, 5);
    shares.follow(ShareRecord::Ended(vec![PipelineId(7)]), 0, Mono(0));
    let mut loaded = Shares::default();
    for record in shares.records() {
        loaded.follow(record, 0, Mono(0));
    }
    let states = [9, 5, 7].map(|id| loaded.state(PipelineId(id)));
    assert_eq!(states, [ShareState::Prepared, ShareState::Ran, ShareState::Absent]);
    assert!(matches!(loaded.run(PipelineId(5), 3), ShareRun::Reply(reply) if reply == b"*0\r\n"));
    assert!(matches!(loaded.run(PipelineId(5), 1), ShareRun::Reply(reply) if reply == b"$-1\r\n"));
    assert_eq!(Vec::from_iter(loaded.pins()), [3, 1, 1, 2]);
    let overdue_count = |age| loaded.overdue(0, Mono(0) + age, LIMIT).len();
    assert_eq!([Duration::ZERO, LIMIT, 2 * LIMIT].map(overdue_count), [0, 1, 2]);
}
