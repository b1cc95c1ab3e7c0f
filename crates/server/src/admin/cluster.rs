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

use quorate_cluster::Order;
use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Cluster;
use quorate_commands::{Args, Arity, CommandError, Flags, Group, Outcome, Special};

pub(super) use self::flush::remove_keys;
pub(super) use self::order::rejoin;
use crate::admin::declaration::{Declaration, command, container};
use crate::admin::reply::error;
use crate::control::cluster::state::Node;
use crate::control::server::Server;
use crate::data::request::call::Cx;
use crate::data::request::call::functions::ServerRun;

const LOOK: Flags = Flags::LOADING.and(Flags::STALE);
const ORDER: Flags = Flags::ADMIN.and(Flags::STALE).and(Flags::NO_ASYNC_LOADING).and(Flags::EXCLUSIVE);
const MIGRATION: Flags = Flags::ADMIN.and(Flags::STALE).and(Flags::NO_ASYNC_LOADING);
const STEER: Flags = LOOK.and(Flags::ADMIN).and(Flags::NO_SCRIPT);
const FLUSH: Flags = Flags::WRITE.and(Flags::ADMIN).and(Flags::NO_ASYNC_LOADING).and(Flags::EXCLUSIVE);
const TRIM: Flags = Flags::WRITE.and(Flags::DANGEROUS).and(Flags::EXCLUSIVE);
const SYNC: Flags =
    Flags::ADMIN.and(Flags::STALE).and(Flags::NO_ASYNC_LOADING).and(Flags::NO_SCRIPT).and(Flags::NO_MULTI);
const CLIENTS: Flags = Flags::FAST.and(Flags::LOADING).and(Flags::STALE);

const fn sub(name: &'static str, arity: Arity, flags: Flags, run: ServerRun) -> Declaration {
    command(Cluster, name, arity, flags, run)
}

/// A subcommand that shows the state of the cluster to any client.
const fn showing(name: &'static str, arity: Arity, run: ServerRun) -> Declaration {
    sub(name, arity, LOOK, run).tips(VARIES)
}

/// A command that prepares a connection.
const fn preparing(name: &'static str, flags: Flags, run: ServerRun) -> Declaration {
    command(Cluster, name, Exactly(1), flags, run).categories(&["connection"])
}

pub(super) static COMMANDS: &[Declaration] = &[
    container(Cluster, "cluster", SUBCOMMANDS).about("3.0.0", "A container for cluster commands.").complexity("O(1)"),
    // CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]
    command(Cluster, "clusterscan", AtLeast(2), Flags::READONLY, scan::cluster_scan)
        .about("9.1.0", "Iterates over the keys of the cluster.")
        .arguments("cursor match-pattern=pattern`MATCH`? count=integer`COUNT`? type`TYPE`? slot=integer`SLOT`?")
        .complexity("O(N) where N is the number of keys to look at")
        .categories(&["keyspace"])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
    // TRIMSLOTS RANGES count first last [first last ...]
    command(Group::Server, "trimslots", AtLeast(5), TRIM, flush::trim_slots)
        .about("8.4.0", "Removes the keys of slots that this node does not serve.")
        .arguments("ranges`RANGES`{ numranges=integer slots*{ startslot=integer endslot=integer } }")
        .complexity("O(N) where N is the number of keys in the slots")
        .categories(&["keyspace"]),
    preparing("asking", Flags::FAST, asking).about("3.0.0", "Allows the next request after an ASK redirection."),
    preparing("readonly", CLIENTS, |cx, _| set_readonly(cx, true))
        .about("3.0.0", "Lets this connection read from a replica.")
        .special(Special::ReadMode),
    preparing("readwrite", CLIENTS, |cx, _| set_readonly(cx, false))
        .about("3.0.0", "Ends READONLY for this connection.")
        .special(Special::ReadMode),
];

/// The tips of subcommands that show the state of the cluster.
const VARIES: &[&str] = &["nondeterministic_output"];

static SUBCOMMANDS: &[Declaration] = &[
    sub("addslots", AtLeast(3), ORDER, order::add_slots)
        .about("3.0.0", "Assigns slots to this node.")
        .arguments("slot=integer*"),
    sub("addslotsrange", AtLeast(4), ORDER, order::add_slots)
        .about("7.0.0", "Assigns ranges of slots to this node.")
        .arguments("range*{ start-slot=integer end-slot=integer }"),
    showing("balance", Exactly(2), balance::show)
        .about("7.2.0", "Returns the state and the plan of the automatic balance."),
    sub("bumpepoch", Exactly(2), ORDER, |cx, _| order::give(cx, Order::BumpEpoch))
        .about("3.0.0", "Gives this node the greatest configuration epoch.")
        .tips(VARIES),
    sub("cancelslotmigrations", Exactly(2), ORDER, |cx, _| order::give(cx, Order::CancelExports))
        .about("9.0.0", "Cancels all slot migrations from this node."),
    showing("count-failure-reports", Exactly(3), read::count_failure_reports)
        .about("3.0.0", "Counts the nodes that report a node as failing.")
        .arguments("node-id"),
    sub("countkeysinslot", Exactly(3), Flags::STALE, read::count_keys)
        .about("3.0.0", "Counts the keys of a slot.")
        .arguments("slot=integer"),
    sub("delslots", AtLeast(3), ORDER, order::add_slots)
        .about("3.0.0", "Removes the owners of slots in this node's view.")
        .arguments("slot=integer*"),
    sub("delslotsrange", AtLeast(4), ORDER, order::add_slots)
        .about("7.0.0", "Removes the owners of slot ranges in this node's view.")
        .arguments("range*{ start-slot=integer end-slot=integer }"),
    sub("failover", AtLeast(2), ORDER, order::failover)
        .about("3.0.0", "Promotes this replica in place of its primary.")
        .arguments("options?( force=token`FORCE` | takeover=token`TAKEOVER` )"),
    sub("flushslot", AtLeast(3), FLUSH, flush::flush_slot)
        .about("9.0.0", "Removes all keys of a slot.")
        .arguments("slot=integer flush-type?( async=token`ASYNC` | sync=token`SYNC` )")
        .complexity("O(N) where N is the number of keys in the slot")
        .categories(&["keyspace"]),
    sub("flushslots", Exactly(2), ORDER, order::flush_slots).about("3.0.0", "Removes all slots from this node."),
    sub("forget", Exactly(3), ORDER, order::forget)
        .about("3.0.0", "Removes a node from the cluster.")
        .arguments("node-id"),
    sub("getkeysinslot", Exactly(4), Flags::STALE, read::get_keys)
        .about("3.0.0", "Returns keys of a slot.")
        .arguments("slot=integer count=integer")
        .tips(VARIES),
    sub("getslotmigrations", Exactly(2), LOOK.and(Flags::ADMIN), migrate::list)
        .about("9.0.0", "Lists slot migrations."),
    sub("help", Exactly(2), LOOK, help).about("5.0.0", "Describes the subcommands."),
    showing("info", Exactly(2), read::info).about("3.0.0", "Returns the state of the cluster."),
    sub("keyslot", Exactly(3), LOOK, read::key_slot).about("3.0.0", "Returns the slot of a key.").arguments("key"),
    sub("leave", AtLeast(2), STEER, balance::leave)
        .about("7.2.0", "Announces that this node will leave the cluster.")
        .arguments("cancel=token`CANCEL`?"),
    showing("links", Exactly(2), read::links).about("7.0.0", "Lists the links to and from other nodes."),
    sub("meet", AtLeast(4), ORDER, order::meet)
        .about("3.0.0", "Joins another node's cluster.")
        .arguments("ip port=integer cluster-bus-port=integer@4.0.0?"),
    sub("migrateslots", AtLeast(5), ORDER, migrate::begin)
        .about("9.0.0", "Moves slots and their keys to other nodes.")
        .arguments(
            "migration-group*{ slotsrange-token=token`SLOTSRANGE` range*{ start-slot=integer end-slot=integer } \
             node-token=token`NODE` node-id }",
        ),
    sub("migration", AtLeast(4), MIGRATION, migrate::migration)
        .about("8.4.0", "Moves slots and their keys to this node, or shows or cancels migrations.")
        .arguments(
            "subcommand( import`IMPORT`*{ start-slot=integer end-slot=integer } | cancel`CANCEL`( task-id`ID` | \
             all=token`ALL` ) | status`STATUS`( task-id`ID` | all=token`ALL` ) )",
        ),
    sub("myid", Exactly(2), LOOK, read::my_id).about("3.0.0", "Returns the ID of this node."),
    showing("myshardid", Exactly(2), read::my_shard_id).about("7.2.0", "Returns the ID of this node's shard."),
    showing("nodes", Exactly(2), read::nodes).about("3.0.0", "Lists all nodes in the format of nodes.conf."),
    sub("replicas", Exactly(3), LOOK.and(Flags::ADMIN), read::replicas)
        .about("5.0.0", "Lists the replicas of a primary.")
        .arguments("node-id")
        .tips(VARIES),
    sub("replicate", AtLeast(3), ORDER, order::replicate)
        .about("3.0.0", "Makes this node a replica of a primary, or an empty primary.")
        .arguments("args( node-id | no-one@9.0.0{ no=token`NO` one=token`ONE` } )"),
    sub("reset", AtLeast(2), ORDER.and(Flags::NO_SCRIPT), order::reset)
        .about("3.0.0", "Resets this node: forgets all other nodes.")
        .arguments("reset-type?( hard=token`HARD` | soft=token`SOFT` )"),
    sub("saveconfig", Exactly(2), ORDER, order::save_config).about("3.0.0", "Writes nodes.conf."),
    sub("set-config-epoch", Exactly(3), ORDER, order::set_config_epoch)
        .about("3.0.0", "Sets the configuration epoch of a new node.")
        .arguments("config-epoch=integer"),
    sub("setbalance", AtLeast(3), STEER, balance::set)
        .about("7.2.0", "Pauses, resumes or limits the automatic balance.")
        .arguments(
            "action( pause-block{ pause=token`PAUSE` seconds=integer? } | resume=token`RESUME` | forbid`FORBID`* \
             | allow`ALLOW`* )",
        ),
    sub("setslot", AtLeast(4), ORDER, order::set_slot)
        .about("3.0.0", "Sets the owner or the migration state of a slot.")
        .arguments(
            "slot=integer subcommand( importing\"node-id\"`IMPORTING` | migrating\"node-id\"`MIGRATING` | \
             node\"node-id\"`NODE` | stable=token`STABLE` ) timeout=integer`TIMEOUT`@8.0.0?",
        )
        .special(Special::SetSlot),
    showing("shards", Exactly(2), read::shards).about("7.0.0", "Lists the shards with their slots and nodes."),
    sub("slaves", Exactly(3), LOOK.and(Flags::ADMIN), read::replicas)
        .about("3.0.0", "Lists the replicas of a primary.")
        .arguments("node-id")
        .tips(VARIES)
        .replaced_by("5.0.0", "CLUSTER REPLICAS"),
    sub("slot-stats", AtLeast(4), LOOK, stats::slot_stats)
        .about("8.0.0", "Returns statistics of the slots that this node serves.")
        .arguments(
            "filter( slotsrange`SLOTSRANGE`{ start-slot=integer end-slot=integer } | orderby`ORDERBY`{ metric \
             limit=integer`LIMIT`? order?( asc=token`ASC` | desc=token`DESC` ) } )",
        )
        .tips(&["nondeterministic_output", "request_policy:all_shards"]),
    showing("slots", Exactly(2), read::slots).about("3.0.0", "Lists slot ranges with their nodes."),
    sub("syncslots", AtLeast(3), SYNC, migrate::sync)
        .about("9.0.0", "Coordinates the two nodes of a slot migration.")
        .arguments("step argument?*")
        .reaches(migrate::needs_exclusive)
        .special(Special::SyncSlots),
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
    let to = args.is(3, "to");
    let from = args.is(3, "from");
    let all = args.is(3, "all");
    if !args.is(2, "kill") || !(to || from || all) {
        return Err(CommandError::Syntax);
    }
    let node = order::named(args, 4, "Unknown node")?;
    order::give_later(cx, Order::KillLinks { node, to: to || all, from: from || all })?;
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
    for spec in SUBCOMMANDS.iter().map(|sub| &sub.spec).filter(|spec| spec.name != "help") {
        lines.push(spec.name.to_uppercase());
        lines.push(format!("    {}", spec.summary));
    }
    let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
    cx.help(&lines)
}
