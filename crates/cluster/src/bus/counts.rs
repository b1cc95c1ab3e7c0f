//! Counts the packets of the bus, for CLUSTER INFO.

use crate::bus::packet::Body;

/// Numbers of packets by type.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) sent: Vec<(&'static str, u64)>,
    pub(crate) received: Vec<(&'static str, u64)>,
}

impl Counts {
    pub(crate) fn sent(&mut self, body: &Body) {
        count(&mut self.sent, body.word());
    }

    pub(crate) fn received(&mut self, body: &Body) {
        self.received_word(body.word());
    }

    pub(crate) fn received_word(&mut self, word: &'static str) {
        count(&mut self.received, word);
    }
}

fn count(counts: &mut Vec<(&'static str, u64)>, word: &'static str) {
    match counts.iter_mut().find(|(counted, _)| *counted == word) {
        Some((_, count)) => *count += 1,
        None => counts.push((word, 1)),
    }
}
