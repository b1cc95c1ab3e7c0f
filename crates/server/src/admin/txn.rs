//! TXN: a message of a transaction over shards, from another node (`control/txn/links.rs`).

use quorate_commands::Arity::AtLeast;
use quorate_commands::Group::Cluster;
use quorate_commands::{Args, CommandError, Flags, Outcome};

use crate::admin::declaration::{Declaration, OPERATOR, command};
use crate::data::request::call::Cx;
use crate::data::txn::{Event, Sender};

const OF_NODES: Flags =
    OPERATOR.and(Flags::NO_MULTI).and(Flags::ALLOW_BUSY).and(Flags::SKIP_SLOWLOG).and(Flags::SYSTEM);

pub(super) static COMMANDS: &[Declaration] = &[command(Cluster, "txn", AtLeast(3), OF_NODES, txn)
    .about("7.2.0", "Carries a message of a transaction over shards between two nodes.")
    .arguments("number=integer message")
    .complexity("Depends on the message.")];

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
