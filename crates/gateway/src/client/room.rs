//! The gateway's part in offers (`wire/frame.rs`). The driver decides when a reply has room.

use crate::client::driver::ClientId;
use crate::client::links::{Links, OWN};
use crate::client::session::{ClientSession, Task};
use crate::wire::frame::PING_STREAM;
use crate::wire::message::Message;

/// A large request or reply that waits at the other end of a link.
#[derive(Debug, Clone, Copy)]
pub struct ClientOffer {
    pub link: u64,
    pub stream: u64,
    /// The client session or remote session for which it is; `None` if that is closed.
    pub client: Option<ClientId>,
    /// In bytes.
    pub len: usize,
}

/// The memory of requests and replies that is in links and in no session, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkBytes {
    pub large_requests: usize,
    pub large_replies: usize,
    pub small_replies: usize,
}

impl ClientSession {
    /// Whether its part of a read has come ahead of this offer.
    pub fn has_ended_part(&self, offer: ClientOffer) -> bool {
        let Task::Reading(reading) = &self.task else { return false };
        reading.shares.iter().all(|share| share.remote != Some(offer.stream))
    }

    /// The driver takes an offer without room.
    pub fn on_taken_without_room(&mut self, offer: ClientOffer) {
        if let Task::Reading(reading) = &mut self.task {
            reading.on_part_without_room(offer.stream);
        }
    }
}

impl Links {
    /// Tells the owners the longest reply that this gateway can hold, in bytes; 0 is no limit.
    pub fn tell_limit(&mut self, limit: u64) {
        for link in self.outgoing.iter_mut().skip(OWN + 1) {
            if link.is_ready() && link.told_limit != Some(limit) {
                link.told_limit = Some(limit);
                link.send(PING_STREAM, &Message::Room { limit });
            }
        }
    }

    /// The longest request that each primary can hold, in bytes; `None` if none has named a limit.
    pub fn limit_of_primaries(&self) -> Option<usize> {
        let links = self.topology.primaries.iter().filter_map(|primary| self.find(primary));
        links.filter_map(|link| self.outgoing[link].outbox.peer_limit()).min()
    }

    #[inline]
    pub fn may_have_offers(&self) -> bool {
        self.may_have_offers
    }

    /// The replies that wait for [`Links::take_offer`].
    pub fn find_offers(&mut self) -> Vec<ClientOffer> {
        let mut offers = Vec::new();
        for (index, link) in self.outgoing.iter().enumerate() {
            for offer in link.inbox.offers() {
                let client = link.clients.get(&offer.stream).copied();
                offers.push(ClientOffer { link: index as u64, stream: offer.stream, client, len: offer.len });
            }
        }
        self.may_have_offers = !offers.is_empty();
        offers
    }

    /// Lets a reply come. One of more than `limit` bytes counts as if it had not been offered.
    pub fn take_offer(&mut self, offer: ClientOffer, limit: usize) {
        let link = &mut self.outgoing[offer.link as usize];
        if offer.client.is_none() {
            link.inbox.drop_unfinished(offer.stream);
        }
        link.inbox.take(offer.stream, limit, &mut link.outbox);
    }

    /// A request counts for its client, unless that is gone.
    #[inline]
    pub fn count_bytes(&self, bytes: &mut LinkBytes) {
        for link in &self.outgoing {
            bytes.large_replies += link.inbox.large_bytes();
            if link.outbox.large_bytes() > 0 {
                bytes.large_requests += link.outbox.heap_bytes_of(|stream| !link.clients.contains_key(&stream));
            }
        }
    }
}
