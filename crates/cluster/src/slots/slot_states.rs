//! The slot states that a primary shares with its replicas, so that a replica can continue in its place: slots that move key by
//! key, and slots whose keys are out of date.
//!
//! The primary sends them as the argument of a PING in its replication stream. So a replica gets them in order with the data, and
//! replicas that run Redis or Valkey ignore them.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::nodes_conf::{read_slot, read_slots, split_once};
use crate::{NodeId, Slots};

/// First word of the text. It distinguishes the text from any other PING.
const NAME: &str = "quorate:slot-states";

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SlotStates {
    /// Slots in state MIGRATING, with the primary that their keys move to.
    pub migrating: BTreeMap<u16, NodeId>,
    /// Slots in state IMPORTING, with the primary that their keys come from.
    pub importing: BTreeMap<u16, NodeId>,
    /// Slots of other shards whose keys here, if there are any, are out of date: their owner has all of them. Only the keys of
    /// these slots may be deleted as leftovers.
    pub dirty: Slots,
}

impl SlotStates {
    /// The argument of the PING.
    pub fn to_text(&self) -> String {
        let mut text = NAME.to_owned();
        for (name, slots) in [("migrating", &self.migrating), ("importing", &self.importing)] {
            for (slot, node) in slots {
                // Writing to a string can't fail.
                let _ = write!(text, " {name} {slot}:{node}");
            }
        }
        if !self.dirty.is_empty() {
            let _ = write!(text, " dirty {}", self.dirty.to_words(","));
        }
        text
    }

    /// Parses the argument of a PING; `None` if it is about something else or damaged.
    pub fn parse(text: &[u8]) -> Option<SlotStates> {
        let mut words = text.split(|&byte| byte == b' ');
        if words.next()? != NAME.as_bytes() {
            return None;
        }
        let mut states = SlotStates::default();
        while let Some(name) = words.next() {
            let value = words.next()?;
            match name {
                b"migrating" => states.migrating.extend([moving(value)?]),
                b"importing" => states.importing.extend([moving(value)?]),
                b"dirty" => states.dirty = read_slots(value).ok()?,
                _ => {} // A later version may share more.
            }
        }
        Some(states)
    }
}

/// `slot:node`
fn moving(word: &[u8]) -> Option<(u16, NodeId)> {
    let (slot, node) = split_once(word, b':')?;
    Some((read_slot(slot).ok()?, NodeId::parse(node)?))
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn states_are_read_as_they_were_written() {
        let mut rng = Rng::new(1);
        for _ in 0..200 {
            let mut slots = || (0..rng.below(5)).map(|_| rng.below(16384) as u16).collect::<Vec<_>>();
            let migrating = slots();
            let importing = slots();
            let dirty = slots();
            let mut named = |slots: Vec<u16>| slots.into_iter().map(|slot| (slot, NodeId::random(&mut rng))).collect();
            let states = SlotStates {
                migrating: named(migrating),
                importing: named(importing),
                dirty: dirty.into_iter().collect(),
            };
            assert_eq!(SlotStates::parse(states.to_text().as_bytes()), Some(states));
        }
    }

    #[test]
    fn damaged_text_and_other_pings_are_no_states() {
        let node = "07c37dfeb235213a872192d90877d0cd55635b91";
        let whole = format!("{NAME} migrating 5:{node} dirty 0-7,9");
        assert!(SlotStates::parse(whole.as_bytes()).is_some());
        for text in ["", "hello", "quorate:slot-states dirty", "quorate:slot-states dirty 9-16384"] {
            assert_eq!(SlotStates::parse(text.as_bytes()), None, "{text}");
        }
        let mut rng = Rng::new(2);
        for _ in 0..5000 {
            // No text may cause a panic.
            let mut bytes = whole.clone().into_bytes();
            let place = rng.below(bytes.len() as u64) as usize;
            bytes[place] = rng.below(256) as u8;
            bytes.truncate(1 + rng.below(bytes.len() as u64) as usize);
            let _ = SlotStates::parse(&bytes);
        }
    }
}
