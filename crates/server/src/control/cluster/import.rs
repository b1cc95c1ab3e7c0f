//! The target's side of a slot migration from a Valkey 9 node, in the protocol that `export/valkey.rs` describes.
//!
//! The source connects as a client. Its keys and writes are ordinary requests without replies. To each step of the
//! protocol this node answers with a request of its own. The machine sees no difference from a Quorate source, except
//! that this node chooses the epoch of its claim.

use std::time::Duration;

use quorate_cluster::{Answer, Epoch, NodeId, Order, SLOTS, Slots, TransferId};
use quorate_commands::{Args, CommandError, Outcome};
use quorate_keyspace::{Db, Slot};
use quorate_resp::encode_request;
use quorate_stdx::Mono;

use super::state::{Node, Source};
use crate::control::server::Server;
use crate::data::clients::client::{Closing, Kind, ReplyMode};
use crate::data::clients::mail::Mail;
use crate::data::request::call::Cx;

/// How often the source hears from us. It gives up after its `repl-timeout`.
const PERIOD: Duration = Duration::from_secs(1);

/// Processes a CLUSTER SYNCSLOTS of Valkey's protocol. Returns `None` if the request is one of ours.
pub fn sync(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Option<Outcome> {
    if args.is(2, "establish") {
        return (!args.is(5, "slotsrange")).then(|| establish(cx, args));
    }
    let steps: [(&str, &[u8]); 3] =
        [("ack", b"ACK"), ("snapshot-eof", b"REQUEST-PAUSE"), ("paused", b"REQUEST-FAILOVER")];
    let is = |word: &str| args.len() == 3 && args.is(2, word);
    let answer = steps.iter().find(|(word, _)| is(word)).map(|(_, answer)| *answer);
    if answer.is_none() && !is("failover-granted") {
        return None;
    }
    let Some(id) = cx.session.import else { return Some(Err(error("There is no such migration"))) };
    let Some(answer) = answer else { return Some(take(cx, id)) };
    if is("snapshot-eof") {
        // The writes that follow the copy begin in database 0, without a SELECT.
        cx.session.db = Db(0);
    }
    if let Some(node) = cx.server().node() {
        let source = Source { client: cx.client.id, worker: cx.client.worker, told: cx.now.mono };
        node.sources.lock().insert(id, source);
    }
    let mut reply = cx.reply();
    reply.array(3);
    reply.bulk(b"CLUSTER");
    reply.bulk(b"SYNCSLOTS");
    reply.bulk(answer);
    Some(Ok(()))
}

fn error(text: impl std::fmt::Display) -> CommandError {
    CommandError::Bytes(format!("ERR {text}").into_bytes())
}

/// An offer of slots.
#[derive(Debug, PartialEq, Eq)]
struct Offer {
    id: TransferId,
    from: NodeId,
    slots: Slots,
}

impl Offer {
    /// ESTABLISH SOURCE id NAME id SLOTSRANGE start end [start end ...], in any order.
    fn parse(args: Args<'_>) -> Option<Offer> {
        let slot = |index: usize| {
            let word = std::str::from_utf8(args.get(index)?).ok()?;
            word.parse().ok().filter(|slot: &u16| *slot < SLOTS)
        };
        let (mut id, mut from, mut slots) = (None, None, Slots::none());
        let mut at = 3;
        while at < args.len() {
            if args.is(at, "source") {
                from = Some(args.get(at + 1).and_then(NodeId::parse)?);
                at += 2;
            } else if args.is(at, "name") {
                id = Some(args.get(at + 1).and_then(TransferId::parse)?);
                at += 2;
            } else if args.is(at, "slotsrange") {
                at += 1;
                while let (Some(first), Some(last)) = (slot(at), slot(at + 1)) {
                    slots = slots.and(&Slots::of_range(first, last));
                    at += 2;
                }
            } else {
                return None;
            }
        }
        Some(Offer { id: id?, from: from?, slots })
    }
}

/// Accepts an offer. From now on this connection may write to the slots.
fn establish(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let Offer { id, from, slots } = Offer::parse(args).ok_or(CommandError::Syntax)?;
    if cx.session.kind != Kind::Normal {
        return Err(error("This connection serves another purpose"));
    }
    let Some(node) = cx.server().node() else { return Err(error("This instance has cluster support disabled")) };
    let mut view = cx.view(std::iter::empty());
    let numbers = slots.iter().filter_map(|slot| Slot::new(usize::from(slot)));
    let is_empty = numbers.into_iter().all(|slot| view.count_in_all(slot) == 0);
    drop(view);
    let order = Order::ImportSlots { id, from, slots, is_empty };
    let answer = super::order(cx.server(), node, &mut cx.everyone(), order);
    cx.local.published = cx.data.published();
    if let Answer::Refused(why) = answer {
        return Err(error(why));
    }
    cx.session.kind = Kind::Importer;
    cx.session.import = Some(id);
    cx.session.replies = ReplyMode::Off;
    cx.reply().ok();
    Ok(())
}

/// Claims the slots, with a greater epoch than any that this node knows. The source hears of it on the bus.
fn take(cx: &mut Cx<'_, '_>, id: TransferId) -> Outcome {
    let Some(node) = cx.server().node() else { return Ok(()) };
    let mut epoch = Epoch(0);
    loop {
        match node.order_later(cx.server(), Order::Granted { id, epoch }) {
            Answer::Outdated(greatest) => epoch = Epoch(greatest.0 + 1),
            Answer::Ok | Answer::Word(_) => return Ok(()),
            Answer::Refused(why) => {
                // This ends the migration on both sides.
                cx.session.closing = Some(Closing::AfterReplies);
                return Err(error(why));
            }
        }
    }
}

/// Tells the sources that this node is alive. While a source copies its keys, it sends no request that we could answer.
pub(super) fn acknowledge(server: &Server, node: &Node, now: Mono) {
    let mut sources = node.sources.lock();
    if sources.is_empty() {
        return;
    }
    let routing = server.published().cluster.clone();
    sources.retain(|id, _| routing.as_ref().is_some_and(|routing| routing.map.has_import(*id)));
    for source in sources.values_mut().filter(|source| now.since(source.told) >= PERIOD) {
        source.told = now;
        let mut bytes = Vec::new();
        encode_request(&mut bytes, &[b"CLUSTER".as_slice(), b"SYNCSLOTS", b"ACK"]);
        server.mail(source.worker, Mail::Output { client: source.client, bytes: bytes.into() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_is_read_in_any_order_and_an_incomplete_one_is_refused() {
        let (id, from) = ("1".repeat(40), "2".repeat(40));
        let parse = |line: String| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            Offer::parse(Args::new(&words))
        };
        let offer = parse(format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {from} NAME {id} SLOTSRANGE 5 7 9 9"));
        let offer = offer.expect("this is what Valkey 9.1 sends");
        assert_eq!((offer.id.to_string(), offer.from.to_string()), (id.clone(), from.clone()));
        assert_eq!(offer.slots, Slots::of_range(5, 7).and(&Slots::of_range(9, 9)));
        let other = parse(format!("CLUSTER SYNCSLOTS ESTABLISH SLOTSRANGE 5 7 9 9 name {id} source {from}"));
        assert_eq!(other, Some(offer));
        for bad in [
            format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {from} SLOTSRANGE 5 7"),
            format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {from} NAME {id} SLOTSRANGE 5"),
            format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {from} NAME {id} SLOTSRANGE 5 16384"),
            format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE NAME {id} SLOTSRANGE 5 7"),
            "CLUSTER SYNCSLOTS ESTABLISH".to_owned(),
        ] {
            assert_eq!(parse(bad.clone()), None, "{bad}");
        }
    }
}
