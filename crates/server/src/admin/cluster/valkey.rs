//! The target's side of a slot migration from a Valkey 9 node, in the protocol that
//! `control/cluster/export/valkey.rs` describes.
//!
//! The source connects as a client. Its keys and writes are ordinary requests without replies. To each step of the
//! protocol this node answers with a request of its own. The machine sees no difference from a Quorate source, except
//! that this node chooses the epoch of its claim.

use quorate_cluster::{Answer, Epoch, NodeId, Order, SLOTS, Slots, TransferId};
use quorate_commands::{Args, CommandError, Outcome};
use quorate_keyspace::Db;

use super::migrate::establish;
use crate::admin::reply::error;
use crate::control::cluster::import;
use crate::data::clients::client::Closing;
use crate::data::request::call::Cx;

/// Processes a CLUSTER SYNCSLOTS of Valkey's protocol. Returns `None` if the request is one of ours.
pub(super) fn sync(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Option<Outcome> {
    if args.is(2, "establish") {
        return (!args.is(5, "slotsrange")).then(|| {
            let Offer { id, from, slots } = Offer::parse(args).ok_or(CommandError::Syntax)?;
            establish(cx, id, from, slots)
        });
    }
    let steps: [(&str, &[u8]); 3] =
        [("ack", b"ACK"), ("snapshot-eof", b"REQUEST-PAUSE"), ("paused", b"REQUEST-FAILOVER")];
    let is = |word: &str| args.len() == 3 && args.is(2, word);
    let answer = steps.iter().find(|(word, _)| is(word)).map(|(_, answer)| *answer);
    if answer.is_none() && !is("failover-granted") {
        return None;
    }
    let Some(id) = cx.session.routing.import else { return Some(Err(error("There is no such migration"))) };
    let Some(answer) = answer else { return Some(take(cx, id)) };
    if is("snapshot-eof") {
        // The writes that follow the copy begin in database 0, without a SELECT.
        cx.session.db = Db(0);
    }
    if let Some(node) = cx.server().node() {
        import::note_source(node, id, cx.client, cx.now.mono);
    }
    Some(cx.strings(&[&b"CLUSTER"[..], b"SYNCSLOTS", answer]))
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
        let mut id = None;
        let mut from = None;
        let mut slots = Slots::none();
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
                    slots = slots.union(&Slots::of_range(first, last));
                    at += 2;
                }
            } else {
                return None;
            }
        }
        Some(Offer { id: id?, from: from?, slots })
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offer_is_read_in_any_order_and_an_incomplete_one_is_refused() {
        let id = "1".repeat(40);
        let from = "2".repeat(40);
        let parse = |line: String| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            Offer::parse(Args::new(&words))
        };
        let offer = parse(format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {from} NAME {id} SLOTSRANGE 5 7 9 9"));
        let offer = offer.expect("this is what Valkey 9.1 sends");
        assert_eq!((offer.id.to_string(), offer.from.to_string()), (id.clone(), from.clone()));
        assert_eq!(offer.slots, Slots::of_range(5, 7).union(&Slots::of_range(9, 9)));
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
