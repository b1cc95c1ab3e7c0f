//! CLUSTER MIGRATION of Redis 8.4, which an operator sends to the target. The target asks the source over the bus, and the source
//! starts an ordinary migration (`transfer`) under the ID that the target has chosen.

use crate::bus::packet::Body;
use crate::cluster::Cluster;
use crate::nodes_conf::{read_slots, split_once};
use crate::orders::Answer;
use crate::slots::transfer::{Ending, Requested, TransferId, TransferView};
use crate::timers::REQUEST_TIME;
use crate::{NodeId, Slots};

/// Stands for the ID of a module, so that other servers ignore the messages.
const MODULE: &[u8] = b"quorateM";
const EXPORT: u8 = 1;
const CANCEL: u8 = 2;
const FAILED: u8 = 3;

const NO_ANSWER: &str = "The source node has not begun. It may be down, or run an earlier release";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    id: TransferId,
    kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    Export(Slots),
    Cancel,
    /// The source's answer, with the reason.
    Failed(String),
}

impl Message {
    /// The module's ID, the length, the type, and `id text`.
    fn encode(&self) -> Vec<u8> {
        let (kind, text) = match &self.kind {
            Kind::Export(slots) => (EXPORT, slots.to_words(",")),
            Kind::Cancel => (CANCEL, String::new()),
            Kind::Failed(why) => (FAILED, why.clone()),
        };
        let payload = format!("{} {text}", self.id);
        [MODULE, &(payload.len() as u32).to_be_bytes(), &[kind], payload.as_bytes()].concat()
    }

    /// `None` if it is another module's, or malformed.
    pub(crate) fn decode(data: &[u8]) -> Option<Message> {
        let ([_length @ .., kind], payload) = data.strip_prefix(MODULE)?.split_first_chunk::<5>()?;
        let (id, text) = split_once(payload, b' ')?;
        let kind = match *kind {
            EXPORT => Kind::Export(read_slots(text).ok()?),
            CANCEL => Kind::Cancel,
            FAILED => Kind::Failed(String::from_utf8_lossy(text).replace(char::is_control, " ")),
            _ => return None,
        };
        Some(Message { id: TransferId::parse(id)?, kind })
    }
}

impl Cluster {
    fn send_request(&mut self, to: NodeId, id: TransferId, kind: Kind) {
        if self.nodes.has(to) {
            self.send(to, Body::Module(Message { id, kind }.encode()));
        }
    }

    /// CLUSTER MIGRATION IMPORT. The answer is the ID of the migration.
    pub(crate) fn request_import(&mut self, slots: Slots) -> Answer {
        let source = match self.source_of(&slots) {
            Ok(source) => source,
            Err(why) => return Answer::Refused(why),
        };
        let id = TransferId::random(&mut self.rng);
        let view = TransferView::new(id, slots.clone(), source, self.me, self.now.unix);
        self.requested
            .insert(id, Requested { view: TransferView { state: "requested", ..view }, since: self.now.mono });
        self.send_request(source, id, Kind::Export(slots));
        Answer::Word(id.to_string())
    }

    /// The node that can give these slots to this one. The errors are those of Redis, except the last.
    fn source_of(&self, slots: &Slots) -> Result<NodeId, String> {
        if !self.myself().is_primary() {
            return Err("slot migration not allowed on replica.".into());
        }
        if !self.migrating.is_empty() || !self.importing.is_empty() {
            return Err("all slot states must be STABLE to start a slot migration task.".into());
        }
        if let Some(slot) = slots.iter().find(|slot| self.owner(*slot).is_none()) {
            return Err(format!("slot has no owner: {slot}"));
        }
        let [source] = self.nodes.owners_of(slots)[..] else {
            return Err("slots belong to different source nodes".into());
        };
        if source.id == self.me {
            return Err("this node is already the owner of the slot range".into());
        }
        let mut coming = self.imports.values().chain(self.requested.values().map(|requested| &requested.view));
        if let Some(import) = coming.find(|import| !import.slots.intersection(slots).is_empty()) {
            return Err(format!("overlapping import exists for slot range: {}", import.slots.to_words(" ")));
        }
        if source.counts_all_voters == Some(false) {
            return Err("the source node is no Quorate node. Move its slots with quorate cluster reshard".into());
        }
        Ok(source.id)
    }

    /// CLUSTER MIGRATION CANCEL, for one migration or all. The answer is the number of those that have ended.
    pub(crate) fn cancel_transfers(&mut self, only: Option<TransferId>) -> Answer {
        let mut count = 0;
        for view in self.transfers() {
            let id = view.id;
            if only.is_some_and(|only| only != id) {
                continue;
            }
            if self.imports.contains_key(&id) || self.requested.contains_key(&id) {
                self.send_request(view.source, id, Kind::Cancel);
                self.end_request(id, Ending::Cancelled);
                self.end_import(id, Ending::Cancelled);
                count += 1;
            } else if self.cancel_export(id) {
                count += 1;
            }
        }
        Answer::Word(count.to_string())
    }

    pub(crate) fn on_request(&mut self, sender: NodeId, message: Message) {
        let Message { id, kind } = message;
        match kind {
            Kind::Export(_) if self.exports.contains_key(&id) => {}
            Kind::Export(slots) => match self.may_export(&slots, sender) {
                Ok(()) => self.start_export(id, slots, sender),
                Err(why) => self.send_request(sender, id, Kind::Failed(why)),
            },
            Kind::Cancel => {
                self.cancel_export(id);
            }
            Kind::Failed(why) => self.end_request(id, Ending::Failed(why)),
        }
    }

    fn end_request(&mut self, id: TransferId, ending: Ending) {
        if let Some(requested) = self.requested.remove(&id) {
            self.end_transfer(requested.view, ending);
        }
    }

    /// Runs at each tick.
    pub(crate) fn tend_requests(&mut self) {
        let late = self.requested.values().filter(|requested| self.now.mono.since(requested.since) > REQUEST_TIME);
        for id in Vec::from_iter(late.map(|requested| requested.view.id)) {
            self.end_request(id, Ending::Failed(NO_ANSWER.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn a_message_is_read_as_it_was_written_and_damage_causes_no_panic() {
        let mut rng = Rng::new(1);
        for round in 0..3000 {
            let slots = (0..=rng.below(5)).map(|_| rng.below(16384) as u16).collect();
            let kind = [Kind::Export(slots), Kind::Cancel, Kind::Failed("no room".into())][round % 3].clone();
            let message = Message { id: TransferId::random(&mut rng), kind };
            let mut bytes = message.encode();
            assert_eq!(Message::decode(&bytes), Some(message));
            let place = rng.below(bytes.len() as u64) as usize;
            bytes[place] = rng.below(256) as u8;
            bytes.truncate(1 + rng.below(bytes.len() as u64) as usize);
            let _ = Message::decode(&bytes);
        }
    }
}
