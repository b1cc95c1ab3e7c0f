//! SYNCSET: data servers ask this Sentinel for its vote, and other Sentinels look for their IDs.

use quorate_node::presence::Record;
use quorate_syncset::Request;

use super::{Cx, Outcome, unknown_subcommand, wrong_number};
use crate::control::presence;

const HELP: [&str; 7] = [
    "SYNCSET <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "LOCATE <request>",
    "    Tell a starting Sentinel where its ID runs.",
    "VOTE <request>",
    "    Ask this Sentinel for its vote. Servers with sync-replication do so.",
    "HELP",
    "    Print this help.",
];

pub(super) fn syncset(cx: &mut Cx<'_>) -> Outcome {
    let sub = cx.text(1).to_lowercase();
    match (sub.as_str(), cx.words.len()) {
        ("locate", 3) => locate(cx),
        ("vote", 3) => vote(cx),
        ("help", 2) => cx.lines(&HELP),
        ("locate" | "vote" | "help", _) => Err(wrong_number(&format!("syncset|{sub}"))),
        _ => Err(unknown_subcommand(cx)),
    }
}

fn locate(cx: &mut Cx<'_>) -> Outcome {
    let machine = &cx.shell.machine;
    let answer = presence::answer(cx.word(2), &[machine.id().to_string()], |question| {
        let (addr, is_reached) = question.ids.iter().find_map(|id| machine.place_of(id))?;
        Some(Record { addr, is_reached })
    })?;
    cx.bulk(answer)
}

/// The answer follows when the vote is on disk.
fn vote(cx: &mut Cx<'_>) -> Outcome {
    let request = Request::parse(&cx.text(2)).map_err(|error| format!("ERR invalid request for a vote: {error}"))?;
    cx.shell.votes.ask(cx.id, request)?;
    cx.client().awaits_answer = true;
    Ok(())
}
