//! Whom the forwarder asks about a loss, and that each loss gets one outcome.

use quorate_stdx::{ReplId, Rng, UnixMs, seeds};

use super::*;

const WAIT_LIMIT: Duration = Duration::from_secs(4);

fn position(branch: u64, offset: u64) -> LogPosition {
    LogPosition { shard: ReplId::NONE, branch: ReplId::random(&mut Rng::new(branch)), offset }
}

fn granted(link: usize, incarnation: u64, from: LogPosition) -> Input {
    Input::Granted { link, grant: Grant { incarnation, receipts_from: Some(from) } }
}

/// Each batch has a client of the same number.
fn lost(sent: Sent) -> Input {
    Input::Lost { client: sent.number, sent, wait_limit: WAIT_LIMIT }
}

fn settled(sent: Sent, outcome: BatchOutcome) -> Output {
    Output::Settle { client: sent.number, number: sent.number, outcome }
}

fn tell(forwarder: &mut Forwarder, millis: u64, input: Input) -> Vec<Output> {
    forwarder.handle(Now { mono: Mono(millis * 1000), unix: UnixMs(0) }, input);
    std::iter::from_fn(|| forwarder.poll_output()).collect()
}

/// Links 0 to 2 have grants, and link 3 leads to an earlier release.
fn forwarder() -> Forwarder {
    let mut forwarder = Forwarder::default();
    for link in 0..3 {
        tell(&mut forwarder, 0, granted(link, link as u64, position(1, 100)));
    }
    forwarder
}

/// The links that get a status query while 1 to 3 lead to primaries, and those status queries.
fn ask(forwarder: &mut Forwarder, millis: u64) -> (Vec<usize>, Vec<StatusQuery>) {
    let question = |output| match output {
        Output::Ask { link, query } => (link, query),
        other => panic!("{other:?} comes too early"),
    };
    tell(forwarder, millis, Input::Timeout { primaries: vec![1, 2, 3] }).into_iter().map(question).unzip()
}

#[test]
fn a_batch_without_receipts_is_settled_at_once() {
    let mut forwarder = forwarder();
    tell(&mut forwarder, 0, Input::Granted { link: 1, grant: Grant { incarnation: 9, receipts_from: None } });
    for (link, effect, outcome) in [
        (0, Effect::None, BatchOutcome::NotRun),
        (0, Effect::Unlogged, BatchOutcome::Unknown),
        (1, Effect::Logged, BatchOutcome::Unknown),
        (3, Effect::Logged, BatchOutcome::Unknown),
    ] {
        let sent = forwarder.send(link, effect);
        assert_eq!(tell(&mut forwarder, 0, lost(sent)), [settled(sent, outcome)]);
    }
    assert_eq!(forwarder.poll_timeout(), None);
}

#[test]
fn the_old_owner_and_all_primaries_are_asked_until_one_knows() {
    let mut forwarder = forwarder();
    let batches = [0, 0].map(|link| forwarder.send(link, Effect::Logged));
    for sent in batches {
        assert_eq!(tell(&mut forwarder, 0, lost(sent)), []);
    }
    let (links, queries) = ask(&mut forwarder, 0);
    assert_eq!(links, [1, 2, 0]);
    let answered = |link, finding| Input::Answered { link, id: queries[0].id, finding };
    for (millis, input, asked_again) in [
        (10, answered(2, Finding::OtherShard), &[][..]),
        (20, answered(1, Finding::NotLeading), &[1]),
        (30, Input::LinkDown { link: 1 }, &[]),
        (510, granted(1, 9, position(2, 0)), &[1, 2]),
    ] {
        tell(&mut forwarder, millis, input);
        let (links, _) = ask(&mut forwarder, millis);
        assert_eq!(links, asked_again, "at {millis} ms");
    }
    let too_few = Finding::Outcomes { outcomes: vec![BatchOutcome::NotRun] };
    let outputs = tell(&mut forwarder, 600, answered(1, too_few));
    assert_eq!(outputs, [settled(batches[0], BatchOutcome::NotRun), settled(batches[1], BatchOutcome::Unknown)]);
}

#[test]
fn the_search_begins_at_the_last_position_in_the_branch_of_the_batch() {
    for (latest, from) in [(position(1, 900), position(1, 900)), (position(2, 900), position(1, 100))] {
        let mut forwarder = forwarder();
        let sent = forwarder.send(0, Effect::Logged);
        tell(&mut forwarder, 0, granted(0, 9, latest));
        tell(&mut forwarder, 0, lost(sent));
        // The owner has forgotten the batch, so this position may be behind its receipts.
        tell(&mut forwarder, 0, granted(0, 9, position(1, 2000)));
        let (_, queries) = ask(&mut forwarder, 0);
        assert_eq!((queries[0].incarnation, queries[0].from), (0, from));
    }
}

#[test]
fn a_lost_decision_is_unknown_after_the_wait_limit() {
    let mut forwarder = forwarder();
    let decision = PendingDecision { tag: Tag { incarnation: 8, number: 5 }, receipt_from: position(1, 50) };
    tell(&mut forwarder, 0, Input::LostDecision { client: 1, decision, wait_limit: WAIT_LIMIT });
    let (links, queries) = ask(&mut forwarder, 3999);
    assert!(links == [1, 2] && queries[0].is_about_decisions);
    let outputs = tell(&mut forwarder, 4000, Input::Timeout { primaries: Vec::new() });
    assert_eq!(outputs, [Output::Settle { client: 1, number: 5, outcome: BatchOutcome::Unknown }]);
}

#[test]
fn each_loss_gets_its_own_outcome_once_whatever_the_order_of_answers() {
    let outcome_of = |number: &u64| BatchOutcome::Ran { replies: number.to_le_bytes().to_vec() };
    for seed in seeds(200) {
        let mut dice = Rng::new(seed);
        let mut forwarder = forwarder();
        let mut unsettled = BTreeMap::new();
        let mut asked: Vec<StatusQuery> = Vec::new();
        for millis in (0..10_000).step_by(50).chain([20_000]) {
            let link = dice.below(3) as usize;
            let input = match dice.below(6) {
                _ if millis == 20_000 => Input::Timeout { primaries: Vec::new() },
                0 => Input::LinkDown { link },
                1 => granted(link, dice.next_u64(), position(dice.below(2), millis)),
                2 | 3 if forwarder.position(link).is_some() => {
                    let sent = forwarder.send(link, Effect::Logged);
                    unsettled.insert(sent.number, millis);
                    lost(sent)
                }
                4 if !asked.is_empty() => {
                    let query = &asked[dice.below(asked.len() as u64) as usize];
                    let outcomes = query.numbers.iter().map(outcome_of).collect();
                    Input::Answered { link, id: query.id, finding: Finding::Outcomes { outcomes } }
                }
                _ => Input::Timeout { primaries: vec![link] },
            };
            let is_answer = matches!(input, Input::Answered { .. });
            for output in tell(&mut forwarder, millis, input) {
                match output {
                    Output::Ask { query, .. } => asked.push(query),
                    Output::Settle { client, number, outcome } => {
                        assert!(client == number && unsettled.remove(&number).is_some(), "seed {seed}");
                        assert_eq!(
                            outcome,
                            if is_answer { outcome_of(&number) } else { BatchOutcome::Unknown },
                            "seed {seed}"
                        );
                    }
                }
            }
            assert_eq!(forwarder.poll_timeout().is_none(), unsettled.is_empty(), "seed {seed}");
        }
        assert!(unsettled.is_empty(), "seed {seed}: {unsettled:?}");
    }
}
