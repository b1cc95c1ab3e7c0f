//! CLUSTER, and the commands with which clients of a cluster prepare a connection: ASKING, READONLY, READWRITE.
//!
//! Orders run with exclusive access, so their effect on clients is in force when they are answered. Subcommands that
//! only read ask the machine under its lock.

mod balance;
mod flush;
pub(super) mod health;
mod migrate;
mod order;
pub(crate) mod read;
mod scan;
mod stats;
mod valkey;

use quorate_commands::{Args, Arity, CommandError, Flags, Group, Outcome, Run, Spec, Special};

pub(super) use self::flush::remove_keys;
pub(super) use self::order::rejoin;
use crate::admin::reply::error;
use crate::control::cluster::state::Node;
use crate::control::server::Server;
use crate::data::request::call::Cx;
use crate::data::request::call::functions::Entry;

const LOOK: Flags = Flags::LOADING.and(Flags::STALE);
const ORDER: Flags = Flags::ADMIN.and(Flags::STALE).and(Flags::NO_ASYNC_LOADING).and(Flags::EXCLUSIVE);
const STEER: Flags = LOOK.and(Flags::ADMIN).and(Flags::NO_SCRIPT);
const FLUSH: Flags = Flags::WRITE.and(Flags::ADMIN).and(Flags::NO_ASYNC_LOADING).and(Flags::EXCLUSIVE);
const SYNC: Flags =
    Flags::ADMIN.and(Flags::STALE).and(Flags::NO_ASYNC_LOADING).and(Flags::NO_SCRIPT).and(Flags::NO_MULTI);
const CLIENTS: Flags = Flags::FAST.and(Flags::LOADING).and(Flags::STALE);

const fn of(name: &'static str, arity: Arity, flags: Flags, since: &'static str, summary: &'static str) -> Spec {
    Spec { name, group: Group::Cluster, arity, flags, since, summary, run: Run::Server, ..Spec::BLANK }
}

use Arity::{AtLeast, Exactly};

/// The tips of subcommands that show the state of the cluster.
const VARIES: &[&str] = &["nondeterministic_output"];

static SUBCOMMANDS: &[&Spec] = &[
    &of("addslots", AtLeast(3), ORDER, "3.0.0", "Assigns slots to this node."),
    &of("addslotsrange", AtLeast(4), ORDER, "7.0.0", "Assigns ranges of slots to this node."),
    &of("balance", Exactly(2), LOOK, "7.2.0", "Returns the state and the plan of the automatic balance.")
        .with_tips(VARIES),
    &of("bumpepoch", Exactly(2), ORDER, "3.0.0", "Gives this node the greatest configuration epoch.").with_tips(VARIES),
    &of("cancelslotmigrations", Exactly(2), ORDER, "9.0.0", "Cancels all slot migrations from this node."),
    &of("count-failure-reports", Exactly(3), LOOK, "3.0.0", "Counts the nodes that report a node as failing.")
        .with_tips(VARIES),
    &of("countkeysinslot", Exactly(3), Flags::STALE, "3.0.0", "Counts the keys of a slot."),
    &of("delslots", AtLeast(3), ORDER, "3.0.0", "Removes the owners of slots in this node's view."),
    &of("delslotsrange", AtLeast(4), ORDER, "7.0.0", "Removes the owners of slot ranges in this node's view."),
    &of("failover", AtLeast(2), ORDER, "3.0.0", "Promotes this replica in place of its primary."),
    &Spec {
        categories: &["keyspace"],
        complexity: "O(N) where N is the number of keys in the slot",
        ..of("flushslot", AtLeast(3), FLUSH, "9.0.0", "Removes all keys of a slot.")
    },
    &of("flushslots", Exactly(2), ORDER, "3.0.0", "Removes all slots from this node."),
    &of("forget", Exactly(3), ORDER, "3.0.0", "Removes a node from the cluster."),
    &of("getkeysinslot", Exactly(4), Flags::STALE, "3.0.0", "Returns keys of a slot.").with_tips(VARIES),
    &of("getslotmigrations", Exactly(2), LOOK.and(Flags::ADMIN), "9.0.0", "Lists slot migrations."),
    &of("help", Exactly(2), LOOK, "5.0.0", "Describes the subcommands."),
    &of("info", Exactly(2), LOOK, "3.0.0", "Returns the state of the cluster.").with_tips(VARIES),
    &of("keyslot", Exactly(3), LOOK, "3.0.0", "Returns the slot of a key."),
    &of("leave", AtLeast(2), STEER, "7.2.0", "Announces that this node will leave the cluster."),
    &of("links", Exactly(2), LOOK, "7.0.0", "Lists the links to and from other nodes.").with_tips(VARIES),
    &of("meet", AtLeast(4), ORDER, "3.0.0", "Joins another node's cluster."),
    &of("migrateslots", AtLeast(5), ORDER, "9.0.0", "Moves slots and their keys to other nodes."),
    &of("myid", Exactly(2), LOOK, "3.0.0", "Returns the ID of this node."),
    &of("myshardid", Exactly(2), LOOK, "7.2.0", "Returns the ID of this node's shard.").with_tips(VARIES),
    &of("nodes", Exactly(2), LOOK, "3.0.0", "Lists all nodes in the format of nodes.conf.").with_tips(VARIES),
    &of("replicas", Exactly(3), LOOK.and(Flags::ADMIN), "5.0.0", "Lists the replicas of a primary.").with_tips(VARIES),
    &of("replicate", AtLeast(3), ORDER, "3.0.0", "Makes this node a replica of a primary, or an empty primary."),
    &of("reset", AtLeast(2), ORDER.and(Flags::NO_SCRIPT), "3.0.0", "Resets this node: forgets all other nodes."),
    &of("saveconfig", Exactly(2), ORDER, "3.0.0", "Writes nodes.conf."),
    &of("set-config-epoch", Exactly(3), ORDER, "3.0.0", "Sets the configuration epoch of a new node."),
    &of("setbalance", AtLeast(3), STEER, "7.2.0", "Pauses, resumes or limits the automatic balance."),
    &of("setslot", AtLeast(4), ORDER, "3.0.0", "Sets the owner or the migration state of a slot.")
        .with_special(Special::SetSlot),
    &of("shards", Exactly(2), LOOK, "7.0.0", "Lists the shards with their slots and nodes.").with_tips(VARIES),
    &of("slaves", Exactly(3), LOOK.and(Flags::ADMIN), "3.0.0", "Lists the replicas of a primary.")
        .with_tips(VARIES)
        .replaced_by("5.0.0", "CLUSTER REPLICAS"),
    &of(
        "slot-stats",
        AtLeast(4),
        Flags::STALE.and(Flags::LOADING),
        "8.0.0",
        "Returns statistics of the slots that this node serves.",
    )
    .with_tips(&["nondeterministic_output", "request_policy:all_shards"]),
    &of("slots", Exactly(2), LOOK, "3.0.0", "Lists slot ranges with their nodes.").with_tips(VARIES),
    &Spec {
        reaches: Some(migrate::needs_exclusive),
        special: Special::SyncSlots,
        ..of("syncslots", AtLeast(3), SYNC, "9.0.0", "Coordinates the two nodes of a slot migration.")
    },
];

/// The specification of a command that prepares a connection.
const fn talk(name: &'static str, flags: Flags, summary: &'static str) -> Spec {
    Spec { categories: &["connection"], ..of(name, Exactly(1), flags, "3.0.0", summary) }
}

static CLUSTER: Spec = Spec {
    subcommands: SUBCOMMANDS,
    summary: "A container for cluster commands.",
    run: Run::Container,
    ..of("cluster", AtLeast(2), Flags::NONE, "3.0.0", "")
};

static ASKING: Spec = talk("asking", Flags::FAST, "Allows the next request after an ASK redirection.");
static READONLY: Spec =
    talk("readonly", CLIENTS, "Lets this connection read from a replica.").with_special(Special::ReadMode);
static READWRITE: Spec =
    talk("readwrite", CLIENTS, "Ends READONLY for this connection.").with_special(Special::ReadMode);

pub(super) static RUNS: [Entry; 6] = [
    (
        &CLUSTER,
        &[
            ("addslots", order::add_slots),
            ("addslotsrange", order::add_slots),
            ("balance", balance::show),
            ("bumpepoch", order::bump_epoch),
            ("cancelslotmigrations", migrate::cancel),
            ("count-failure-reports", read::count_failure_reports),
            ("countkeysinslot", read::count_keys),
            ("delslots", order::add_slots),
            ("delslotsrange", order::add_slots),
            ("failover", order::failover),
            ("flushslot", flush::flush_slot),
            ("flushslots", order::flush_slots),
            ("forget", order::forget),
            ("getkeysinslot", read::get_keys),
            ("getslotmigrations", migrate::list),
            ("help", help),
            ("info", read::info),
            ("keyslot", read::key_slot),
            ("leave", balance::leave),
            ("links", read::links),
            ("meet", order::meet),
            ("migrateslots", migrate::begin),
            ("myid", read::my_id),
            ("myshardid", read::my_shard_id),
            ("nodes", read::nodes),
            ("replicas", read::replicas),
            ("replicate", order::replicate),
            ("reset", order::reset),
            ("saveconfig", order::save_config),
            ("set-config-epoch", order::set_config_epoch),
            ("setbalance", balance::set),
            ("setslot", order::set_slot),
            ("shards", read::shards),
            ("slaves", read::replicas),
            ("slot-stats", stats::slot_stats),
            ("slots", read::slots),
            ("syncslots", migrate::sync),
        ],
    ),
    (&scan::CLUSTERSCAN, &[("", scan::cluster_scan)]),
    (&flush::TRIMSLOTS, &[("", flush::trim_slots)]),
    (&ASKING, &[("", asking)]),
    (&READONLY, &[("", |cx, _| set_readonly(cx, true))]),
    (&READWRITE, &[("", |cx, _| set_readonly(cx, false))]),
];

const DISABLED: CommandError = CommandError::text("ERR This instance has cluster support disabled");

/// This server's node of the cluster.
fn node(server: &Server) -> Result<&Node, CommandError> {
    server.node().ok_or(DISABLED)
}

/// Parses a slot number.
pub(super) fn slot(args: Args<'_>, index: usize) -> Result<u16, CommandError> {
    let number = args.int(index).ok().and_then(|number| u16::try_from(number).ok());
    number.filter(|&number| number < quorate_cluster::SLOTS).ok_or_else(|| error("Invalid or out of range slot"))
}

/// Parses the first and the last slot of a range.
fn range(args: Args<'_>, index: usize) -> Result<(u16, u16), CommandError> {
    match (slot(args, index)?, slot(args, index + 1)?) {
        (first, last) if first > last => {
            Err(error(format!("start slot number {first} is greater than end slot number {last}")))
        }
        range => Ok(range),
    }
}

fn asking(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    node(cx.server())?;
    cx.session.routing.asking = true;
    cx.ok()
}

/// READONLY and READWRITE. Outside of a cluster they concern clients that have sent CLIENT CAPA redirect.
fn set_readonly(cx: &mut Cx<'_, '_>, on: bool) -> Outcome {
    cx.session.routing.readonly = on;
    cx.ok()
}

/// DEBUG CLUSTERLINK KILL to|from|all node
pub(super) fn debug_link(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let (to, from) = (args.is(3, "to"), args.is(3, "from"));
    let all = args.is(3, "all");
    if !args.is(2, "kill") || !(to || from || all) {
        return Err(CommandError::Syntax);
    }
    let node = order::named(args, 4, "Unknown node")?;
    order::give_later(cx, quorate_cluster::Order::KillLinks { node, to: to || all, from: from || all })?;
    cx.ok()
}

/// DEBUG DROP-CLUSTER-PACKET-FILTER type. It has no effect outside a cluster.
pub(super) fn debug_drop(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let kind = args.int(2)?;
    if let Some(node) = cx.server().node() {
        node.dropped_type.store(kind, std::sync::atomic::Ordering::Relaxed);
    }
    cx.ok()
}

fn help(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    node(cx.server())?;
    let mut lines = Vec::new();
    for spec in SUBCOMMANDS.iter().filter(|spec| spec.name != "help") {
        lines.push(spec.name.to_uppercase());
        lines.push(format!("    {}", spec.summary));
    }
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    cx.help(&lines)
}
