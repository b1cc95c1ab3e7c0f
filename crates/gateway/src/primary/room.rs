//! The owner's part in offers (`wire/frame.rs`). The driver decides when a request has room.

use std::time::Duration;

use quorate_resp::Framer;

use crate::client::room::{ClientOffer, LinkBytes};
use crate::primary::links::{Link, Primary};
use crate::primary::session::RemoteSession;
use crate::wire::frame::{Contents, PING_STREAM};
use crate::wire::message::Message;

/// The unsent messages of a link may take this part of the limit, and at least as much as a socket takes at once.
const FEED_DIVISOR: usize = 8;
const FEED_MIN_BYTES: usize = 4 << 20;
const TOO_LARGE_FOR_PROXY: &[u8] =
    b"-ERR The request has run, but its reply is too large for --max-memory of the proxy\r\n";
const TOO_LARGE_FOR_NODE: &[u8] = b"-ERR The request has run, but its reply is too large for maxmemory-clients\r\n";

impl Link {
    #[inline]
    pub(super) fn tell_limit(&mut self, limit: u64) {
        if self.knows_offers && self.told_limit != Some(limit) {
            self.told_limit = Some(limit);
            self.send(PING_STREAM, &Message::Room { limit });
        }
    }

    #[inline]
    pub(super) fn send_output(&mut self, remote: &RemoteSession, output: &[u8]) {
        let mut bytes = output;
        let fitting;
        let limit = self.outbox.peer_limit().unwrap_or(usize::MAX);
        if bytes.len() > limit {
            let error = if self.proxy.is_some() { TOO_LARGE_FOR_PROXY } else { TOO_LARGE_FOR_NODE };
            fitting = replace_long_replies(bytes, limit, error);
            bytes = &fitting;
        }
        let contents = match remote.batch.receipts_from {
            // An invalidation must not wait.
            _ if remote.has_pushes => Contents::Other,
            Some(_) => Contents::Replies,
            None => Contents::RepliesToReads,
        };
        let message = Message::Output { has_pushes: remote.has_pushes, bytes };
        self.outbox.send_as(contents, remote.stream, |out| message.encode(out));
    }
}

#[cold]
fn replace_long_replies(output: &[u8], limit: usize, error: &[u8]) -> Vec<u8> {
    let mut fitting = Vec::new();
    let mut start = 0;
    Framer::of_replies().feed(output, |frame| {
        let bytes = &output[start..frame.end];
        start = frame.end;
        let is_push = frame.kind == b'>';
        fitting.extend_from_slice(if bytes.len() > limit && !is_push { error } else { bytes });
    });
    fitting
}

impl<W> Primary<W> {
    /// Tells the gateways the longest request that this node can hold, in bytes; 0 is no limit.
    pub fn tell_limit(&mut self, limit: u64) {
        self.limit = limit;
        for link in self.links.active.values_mut() {
            link.tell_limit(limit);
            link.outbox.feed_limit = (limit > 0).then_some(FEED_MIN_BYTES.max(limit as usize / FEED_DIVISOR));
        }
    }

    #[inline]
    pub fn may_have_offers(&self) -> bool {
        self.may_have_offers
    }

    /// The requests that wait for [`Primary::take_offer`]. It follows [`Owner::run`](crate::Owner::run), which opens their sessions.
    pub fn find_offers(&mut self) -> Vec<ClientOffer> {
        let mut offers = Vec::new();
        if !self.arrived.is_empty() {
            return offers;
        }
        for (&id, link) in &self.links.active {
            for offer in link.inbox.offers() {
                let client = link.remotes.get(&offer.stream).copied();
                offers.push(ClientOffer { link: id, stream: offer.stream, client, len: offer.len });
            }
        }
        self.may_have_offers = !offers.is_empty();
        offers
    }

    /// Lets a request come. One of more than `limit` bytes counts as if it had not been offered.
    pub fn take_offer(&mut self, offer: ClientOffer, limit: usize) {
        let Some(link) = self.links.get_mut(&offer.link) else { return };
        if offer.client.is_none() {
            link.inbox.drop_unfinished(offer.stream);
        }
        link.inbox.take(offer.stream, limit, &mut link.outbox);
    }

    #[inline]
    pub fn count_bytes(&self, bytes: &mut LinkBytes) {
        for link in self.links.active.values() {
            bytes.large_requests += link.inbox.large_bytes();
            bytes.large_replies += link.outbox.large_bytes();
            bytes.small_replies += link.outbox.small_bytes();
        }
        for arrived in &self.arrived {
            bytes.large_requests += arrived.message.len();
        }
    }

    /// Closes the links that hold at least `least_bytes`, and have been silent for `patience`. Their gateways lose no request by that.
    pub fn break_stalled_links(&mut self, least_bytes: usize, patience: Duration) {
        for link in self.links.active.values_mut() {
            let bytes = link.inbox.large_bytes() + link.outbox.large_bytes() + link.outbox.small_bytes();
            link.is_broken |= link.silent_for >= patience && bytes >= least_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reply_that_is_too_long_by_itself_becomes_an_error() {
        let output = b"+OK\r\n*2\r\n$3\r\nabc\r\n:1\r\n>1\r\n$5\r\nhello\r\n$3\r\nabc\r\n";
        assert_eq!(replace_long_replies(output, 9, b"-E\r\n"), b"+OK\r\n-E\r\n>1\r\n$5\r\nhello\r\n$3\r\nabc\r\n");
    }
}
