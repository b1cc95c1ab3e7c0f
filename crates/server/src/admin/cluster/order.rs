//! The subcommands of CLUSTER that change something. They are parsed here and decided by the machine.

use std::time::Duration;

use quorate_cluster::{Address, Answer, NodeId, Order, SlotOrder, Slots};
use quorate_commands::{Args, CommandError, Outcome};
use quorate_keyspace::Slot;

use super::{error, node, range, slot};
use crate::admin::reply::timeout_millis;
use crate::control::cluster;
use crate::data::request::call::Cx;

pub(super) fn give(cx: &mut Cx<'_, '_>, order: Order) -> Outcome {
    let answer = cluster::order(cx.server(), node(cx.server())?, &mut cx.everyone(), order);
    // Later commands of this turn must see the change.
    cx.local.published = cx.data.published();
    match answer {
        Answer::Ok => cx.ok(),
        Answer::Word(word) => cx.simple(&word),
        Answer::Outdated(epoch) => Err(error(format!("Epoch {epoch} is as great"))),
        Answer::Refused(why) => Err(error(why)),
    }
}

/// Gives an order whose effect on clients may come later, and writes no reply.
pub(super) fn give_later(cx: &Cx<'_, '_>, order: Order) -> Outcome {
    match node(cx.server())?.order_later(cx.server(), order) {
        Answer::Refused(why) => Err(error(why)),
        Answer::Ok | Answer::Word(_) | Answer::Outdated(_) => Ok(()),
    }
}

/// SAVECONFIG, which answers when nodes.conf is on disk.
pub(super) fn save_config(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    /// All commands wait meanwhile, and after 2 s a primary would report itself as failed.
    const LIMIT: Duration = Duration::from_millis(1500);
    give_later(cx, Order::SaveConfig)?;
    if !node(cx.server())?.await_file(LIMIT) {
        return Err(error(
            "The cluster config file is not saved yet: the disk is full or slow. Check it, and try again",
        ));
    }
    cx.ok()
}

/// REJOIN in a cluster, where a replica knows its primary.
pub(crate) fn rejoin(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() == 2 && args.is(1, "newcluster") {
        return give(cx, Order::JoinSecondCluster);
    }
    if args.len() > 1 {
        return Err(error("In a cluster, REJOIN takes no arguments but NEWCLUSTER. It follows the node's own primary"));
    }
    give(cx, Order::Rejoin)
}

/// Parses a node's ID. `otherwise` is the beginning of the error.
pub(super) fn named(args: Args<'_>, index: usize, otherwise: &str) -> Result<NodeId, CommandError> {
    let name = args.at(index);
    NodeId::parse(name).ok_or_else(|| error(format!("{otherwise} {}", String::from_utf8_lossy(name))))
}

/// ADDSLOTS, ADDSLOTSRANGE, DELSLOTS and DELSLOTSRANGE.
pub(super) fn add_slots(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    let name = cx.command.spec.name;
    let mut slots = Slots::none();
    let mut add = |slot: u16| match slots.insert(slot) {
        true => Ok(()),
        false => Err(error(format!("Slot {slot} specified multiple times"))),
    };
    if name.ends_with("range") {
        if !args.len().is_multiple_of(2) {
            return Err(CommandError::Arity(cx.command.full_name.clone()));
        }
        for index in (2..args.len()).step_by(2) {
            let (first, last) = range(args, index)?;
            for slot in first..=last {
                add(slot)?;
            }
        }
    } else {
        for index in 2..args.len() {
            add(slot(args, index)?)?;
        }
    }
    give(cx, if name.starts_with("add") { Order::AddSlots(slots) } else { Order::DelSlots(slots) })
}

pub(super) fn flush_slots(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let is_empty = cx.data.space.is_empty();
    give(cx, Order::FlushSlots { is_empty })
}

pub(super) fn set_config_epoch(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    give(cx, Order::SetConfigEpoch(args.int(2)?))
}

pub(super) fn forget(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    give(cx, Order::Forget(named(args, 2, "Unknown node")?))
}

pub(super) fn replicate(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    match args.len() {
        3 => {}
        4 if args.is(2, "no") && args.is(3, "one") => return give(cx, Order::Detach),
        _ => return Err(CommandError::Syntax),
    }
    let is_empty = cx.data.space.is_empty();
    give(cx, Order::Replicate { primary: named(args, 2, "Unknown node")?, is_empty })
}

pub(super) fn failover(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let order = match args.len() {
        2 => Order::Failover,
        3 if args.is(2, "force") => Order::FailoverForce,
        3 if args.is(2, "takeover") => Order::FailoverTakeover,
        3 if args.is(2, "unclean") => Order::FailoverUnclean,
        _ => return Err(CommandError::Syntax),
    };
    give(cx, order)
}

pub(super) fn reset(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let hard = match args.len() {
        2 => false,
        3 if args.is(2, "hard") => true,
        3 if args.is(2, "soft") => false,
        _ => return Err(CommandError::Syntax),
    };
    let is_empty = cx.data.space.is_empty();
    give(cx, Order::Reset { hard, is_empty })
}

pub(super) fn meet(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    let shown = |index: usize| String::from_utf8_lossy(args.at(index)).into_owned();
    if args.len() > 5 {
        return Err(CommandError::Arity(cx.command.full_name.clone()));
    }
    let port = args.int(3).map_err(|_| error(format!("Invalid base port specified: {}", shown(3))))?;
    let bus_port = match args.len() {
        5 => args.int(4).map_err(|_| error(format!("Invalid bus port specified: {}", shown(4))))?,
        _ => port.saturating_add(10000),
    };
    let ports = u16::try_from(port).ok().zip(u16::try_from(bus_port).ok()).filter(|(port, bus)| *port > 0 && *bus > 0);
    let is_address = shown(2).parse::<std::net::IpAddr>().is_ok();
    let Some((port, bus_port)) = ports.filter(|_| is_address) else {
        return Err(error(format!("Invalid node address specified: {}:{}", shown(2), shown(3))));
    };
    give(cx, Order::Meet { address: Address { ip: Some(shown(2).into()), port, second_port: 0, bus_port } })
}

pub(super) fn set_slot(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    let number = slot(args, 2)?;
    // Valkey waits this long for its replicas before it changes the slot. Ours learn the change from the stream.
    let args = match args.len() - 2 {
        at @ 4.. if args.is(at, "timeout") => {
            timeout_millis(args, at + 1)?;
            Args::new(&args.words()[..at])
        }
        _ => args,
    };
    let unknown = "I don't know about node";
    let order = match args.len() {
        4 if args.is(3, "stable") => SlotOrder::Stable,
        5 if args.is(3, "migrating") => SlotOrder::Migrating(named(args, 4, unknown)?),
        5 if args.is(3, "importing") => SlotOrder::Importing(named(args, 4, unknown)?),
        5 if args.is(3, "node") => SlotOrder::Node(named(args, 4, "Unknown node")?),
        _ => return Err(error("Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP")),
    };
    let of = Slot::new(usize::from(number)).expect("it was checked");
    let is_empty = cx.view(std::iter::empty()).count_in_all(of) == 0;
    give(cx, Order::SetSlot { slot: number, order, is_empty })
}
