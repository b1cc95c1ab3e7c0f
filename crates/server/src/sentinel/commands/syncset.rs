//! SYNCSET: data servers ask this Sentinel for its vote.

use quorate_syncset::Request;

use super::{Cx, Outcome, unknown_subcommand, wrong_number};

const HELP: [&str; 5] = [
    "SYNCSET <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "VOTE <request>",
    "    Ask this Sentinel for its vote. Servers with sync-replication do so.",
    "HELP",
    "    Print this help.",
];

pub(super) fn syncset(cx: &mut Cx<'_>) -> Outcome {
    let sub = cx.text(1).to_lowercase();
    match (sub.as_str(), cx.words.len()) {
        ("vote", 3) => vote(cx),
        ("help", 2) => cx.lines(&HELP),
        ("vote" | "help", _) => Err(wrong_number(&format!("syncset|{sub}"))),
        _ => Err(unknown_subcommand(cx)),
    }
}

/// The answer follows when the vote is on disk.
fn vote(cx: &mut Cx<'_>) -> Outcome {
    let request = Request::parse(&cx.text(2)).map_err(|error| format!("ERR invalid request for a vote: {error}"))?;
    cx.shell.votes.ask(cx.id, request)?;
    cx.client().awaits_answer = true;
    Ok(())
}
