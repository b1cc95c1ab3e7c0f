//! Slot migrations. Operators use MIGRATESLOTS, GETSLOTMIGRATIONS and CANCELSLOTMIGRATIONS, which have the syntax of
//! Valkey 9, or MIGRATION of Redis 8.4. The two nodes use SYNCSLOTS between them.

use quorate_cluster::{Answer, Epoch, NodeId, Order, Slots, TransferId, TransferView};
use quorate_commands::{Args, CommandError, Outcome};
use quorate_keyspace::Slot;

use super::order::{give, named};
use super::{error, node, slot};
use crate::admin::reply::Compound;
use crate::data::clients::client::{Kind, ReplyMode};
use crate::data::request::call::Cx;

/// SLOTSRANGE start end [start end ...] NODE id [SLOTSRANGE ... NODE id ...]
pub(super) fn begin(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    let mut offers: Vec<(Slots, NodeId)> = Vec::new();
    let mut at = 2;
    while at < args.len() {
        if !args.is(at, "slotsrange") {
            return Err(CommandError::Syntax);
        }
        let (slots, next) = ranges(args, at + 1)?;
        if !args.is(next, "node") || next + 1 >= args.len() {
            return Err(CommandError::Syntax);
        }
        let to = named(args, next + 1, "Invalid node name:")?;
        if offers.iter().any(|(known, _)| slots.iter().any(|slot| known.has(slot))) {
            return Err(error("Slot ranges in migrations overlap"));
        }
        offers.push((slots, to));
        at = next + 2;
    }
    give(cx, Order::ExportSlots(offers))
}

/// Parses pairs of first and last slots from `at` on. Also returns the index of the argument after them.
fn ranges(args: Args<'_>, mut at: usize) -> Result<(Slots, usize), CommandError> {
    let mut slots = Slots::none();
    let mut known: Vec<(u16, u16)> = Vec::new();
    while at < args.len() && args.int(at).is_ok() {
        let first = slot(args, at)?;
        if at + 1 >= args.len() || args.is(at + 1, "node") {
            return Err(error("No end slot for final slot range"));
        }
        let last = slot(args, at + 1)?;
        if first > last {
            return Err(error(format!("Start slot number {first} is greater than end slot number {last}")));
        }
        if let Some((from, to)) = known.iter().find(|(from, to)| first <= *to && last >= *from) {
            return Err(error(format!("Slot range {first}-{last} overlaps with previous range {from}-{to}")));
        }
        known.push((first, last));
        for slot in first..=last {
            slots.insert(slot);
        }
        at += 2;
    }
    match known.is_empty() {
        true => Err(error("No slot ranges specified")),
        false => Ok((slots, at)),
    }
}

pub(super) fn list(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let views = node(cx.server())?.look(|machine| machine.transfers());
    let mut reply = cx.reply();
    reply.array(views.len());
    for view in views {
        reply.map(12);
        reply.field("name").bulk(&view.id.digits());
        reply.field("operation").bulk(if view.exports { b"EXPORT" } else { b"IMPORT" });
        reply.field("slot_ranges").bulk(words_of(&view.slots).as_bytes());
        reply.field("target_node").bulk(&view.target.digits());
        reply.field("source_node").bulk(&view.source.digits());
        reply.field("create_time").int(view.created.seconds());
        reply.field("last_update_time").int(view.updated.seconds());
        reply.field("last_ack_time").int(view.heard.seconds());
        reply.field("state").bulk(view.state.as_bytes());
        reply.field("message").bulk(view.message.as_bytes());
        // There is no fork, so nothing is copied on write.
        reply.field("cow_size").int(0);
        reply.field("remaining_repl_size").int(i64::try_from(view.behind).unwrap_or(i64::MAX));
    }
    Ok(())
}

/// MIGRATION IMPORT start end [start end ...], CANCEL ID id|ALL, STATUS ID id|ALL
pub(super) fn migration(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let node = node(cx.server())?;
    if args.is(2, "import") {
        let (slots, end) = ranges(args, 3)?;
        if end != args.len() {
            return Err(CommandError::Syntax);
        }
        let id = word_for(cx, Order::RequestImport(slots))?;
        cx.reply().bulk(id.as_bytes());
        return Ok(());
    }
    let is_all = args.is(3, "all") && args.len() == 4;
    let is_one = args.is(3, "id") && args.len() == 5;
    if !(is_all || is_one) || !(args.is(2, "status") || args.is(2, "cancel")) {
        return Err(error("unknown argument"));
    }
    let mut views = node.look(|machine| machine.transfers());
    views.retain(|view| is_all || view.id.digits() == args.at(4));
    if args.is(2, "status") {
        show_status(cx, &views);
        return Ok(());
    }
    let count = match views.first() {
        Some(view) => word_for(cx, Order::CancelTransfers(is_one.then_some(view.id)))?.parse().unwrap_or(0),
        None => 0,
    };
    cx.reply().int(count);
    Ok(())
}

/// Gives an order whose answer is a word.
fn word_for(cx: &Cx<'_, '_>, order: Order) -> Result<String, CommandError> {
    match node(cx.server())?.order_later(cx.server(), order) {
        Answer::Word(word) => Ok(word),
        Answer::Refused(why) => Err(error(why)),
        Answer::Ok | Answer::Outdated(_) => unreachable!("these orders are answered with a word"),
    }
}

fn show_status(cx: &mut Cx<'_, '_>, views: &[TransferView]) {
    let mut reply = cx.reply();
    reply.array(views.len());
    for view in views {
        reply.map(12);
        reply.field("id").bulk(&view.id.digits());
        reply.field("slots").bulk(words_of(&view.slots).as_bytes());
        reply.field("source").bulk(&view.source.digits());
        reply.field("dest").bulk(&view.target.digits());
        reply.field("operation").bulk(if view.exports { b"migrate" } else { b"import" });
        reply.field("state").bulk(view.outcome().unwrap_or(view.state).as_bytes());
        reply.field("last_error").bulk(view.message.as_bytes());
        reply.field("retries").int(0);
        reply.field("create_time").int(view.created.0);
        reply.field("start_time").int(view.created.0);
        reply.field("end_time").int(if view.outcome().is_some() { view.updated.0 } else { -1 });
        reply.field("write_pause_ms").int(0);
    }
}

/// `0-5 7-7`
fn words_of(slots: &Slots) -> String {
    Vec::from_iter(slots.ranges().iter().map(|(first, last)| format!("{first}-{last}"))).join(" ")
}

/// Whether a SYNCSLOTS request may change what clients see, and so must run with exclusive access.
pub(super) fn needs_exclusive(args: Args<'_>) -> bool {
    args.is(2, "establish") || args.is(2, "verdict")
}

/// SYNCSLOTS ESTABLISH|VERDICT name source SLOTSRANGE ..., MARK, TAKE name epoch
pub(super) fn sync(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    if let Some(outcome) = super::valkey::sync(cx, args) {
        return outcome;
    }
    // Redis tells its replicas the state of its own migrations. Ours need only the keys.
    if args.is(2, "conf") && cx.origin == quorate_commands::Origin::Replication {
        return cx.ok();
    }
    if args.is(2, "mark") && args.len() == 3 {
        return if cx.session.routing.import.is_some() { cx.ok() } else { Err(error("There is no such migration")) };
    }
    let id = || args.get(3).and_then(TransferId::parse).ok_or(CommandError::Syntax);
    if args.is(2, "take") && args.len() == 5 {
        let epoch = args.int(4).ok().and_then(|epoch| u64::try_from(epoch).ok()).ok_or(CommandError::Syntax)?;
        return take(cx, id()?, Epoch(epoch));
    }
    let asks = args.is(2, "verdict");
    if !(asks || args.is(2, "establish")) || args.len() < 8 || !args.is(5, "slotsrange") {
        return Err(CommandError::Syntax);
    }
    let from = NodeId::parse(args.at(4)).ok_or(CommandError::Syntax)?;
    let (slots, end) = ranges(args, 6)?;
    if end != args.len() {
        return Err(CommandError::Syntax);
    }
    if asks {
        return give(cx, Order::Verdict { id: id()?, from, slots });
    }
    establish(cx, id()?, from, slots)
}

/// Accepts an offer of slots. From now on this connection may write to them, and only its SYNCSLOTS requests get
/// replies.
pub(super) fn establish(cx: &mut Cx<'_, '_>, id: TransferId, from: NodeId, slots: Slots) -> Outcome {
    if cx.session.kind != Kind::Normal {
        return Err(error("This connection serves another purpose"));
    }
    let mut view = cx.view(std::iter::empty());
    let numbers = slots.iter().filter_map(|slot| Slot::new(usize::from(slot)));
    let is_empty = numbers.into_iter().all(|slot| view.count_in_all(slot) == 0);
    drop(view);
    give(cx, Order::ImportSlots { id, from, slots, is_empty })?;
    cx.session.kind = Kind::Importer;
    cx.session.routing.import = Some(id);
    cx.session.reply_mode = ReplyMode::Off;
    Ok(())
}

/// Claims the slots. On success there is no reply: the whole cluster hears of it when the claim is on disk.
fn take(cx: &mut Cx<'_, '_>, id: TransferId, epoch: Epoch) -> Outcome {
    if cx.session.routing.import != Some(id) {
        return Err(error("There is no such migration"));
    }
    match node(cx.server())?.order_later(cx.server(), Order::Granted { id, epoch }) {
        Answer::Outdated(epoch) => Err(CommandError::Bytes(format!("EPOCH {epoch}").into_bytes())),
        Answer::Refused(why) => Err(error(why)),
        Answer::Ok | Answer::Word(_) => Ok(()),
    }
}
