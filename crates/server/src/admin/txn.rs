//! TXN: a message of a transaction over shards, from another node (`control/txn/links.rs`).

use quorate_commands::{Args, Arity, CommandError, Flags, Group, Outcome, Run, Spec};

use crate::data::request::call::Cx;
use crate::data::request::call::functions::Entry;
use crate::data::txn::{Event, Sender};

pub static TXN: Spec = Spec {
    name: "txn",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN
        .and(Flags::NO_SCRIPT)
        .and(Flags::NO_MULTI)
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::ALLOW_BUSY)
        .and(Flags::SKIP_SLOWLOG)
        .and(Flags::SYSTEM),
    since: "7.2.0",
    complexity: "Depends on the message.",
    summary: "Carries a message of a transaction over shards between two nodes.",
    run: Run::Server,
    ..Spec::BLANK
};

pub(super) static RUNS: [Entry; 1] = [(&TXN, &[("", txn)])];

/// The driver sends the response later, when the replicas have what it shows.
fn txn(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if !cx.session.is_peer() || !cx.data.is_clustered {
        return Err(CommandError::text("ERR Only the nodes of a cluster send TXN"));
    }
    let number = quorate_values::parse_u64(args.at(1)).ok_or(CommandError::NotInteger)?;
    let sender = Sender { worker: cx.client.worker, client: cx.client.id, number };
    cx.data.txn.send(cx.data, Event::Message(args.from(2).concat(), sender));
    Ok(())
}
