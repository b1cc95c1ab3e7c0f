//! Drives the feeds that a thread gets as a gateway: performs the decisions of `feed::Receiver`, and writes messages to subscribers.

pub(crate) mod pending;
pub(crate) mod receiver;

use quorate_stdx::Mono;

use crate::client::context::Client;
use crate::client::feeds::receiver::Place;
use crate::client::host::{Audience, Gateway, Host};
use crate::client::links::{Links, OWN};
use crate::client::messages::Push;
use crate::client::proxy::path::Target;
use crate::client::session::Origin;
use crate::feed::{LoggedMessage, Output, Primaries, Reply, Request};
use crate::wire::frame::FEED_STREAM;
use crate::wire::message::Message;

/// A turn writes about this many messages to subscribers, and each of them counts once more for each KiB.
const TURN_DELIVERIES: usize = 20_000;

impl Links {
    /// Adds a barrier, and sends it behind all that the links have so far.
    pub(crate) fn send_barrier(&mut self) {
        self.feed_receiver.add_barrier();
        self.send_last_barrier();
    }

    pub(crate) fn send_last_barrier(&mut self) {
        let Links { feed_receiver, outgoing, .. } = self;
        feed_receiver.send_barriers(|link| outgoing[link].outbox.is_past_marks());
        while let Some((link, request)) = self.feed_receiver.poll_request() {
            self.send_feed_request(link, request);
        }
    }

    fn send_feed_request(&mut self, link: usize, mut request: Request) {
        let link = &mut self.outgoing[link];
        if let Request::StartBarrier { start } = &mut request {
            let read_at = Mono(start.read_at_micros);
            let owner_time = match link.clock_id {
                _ if link.target == Target::Own => Some(read_at),
                Some(clock_id) => self.owner_clocks.translate(clock_id, read_at),
                None => None,
            };
            match owner_time {
                Some(time) => start.read_at_micros = time.0,
                // An owner of 0.5.0 sends no stamps.
                None => request = Request::Barrier { number: start.number },
            }
        }
        if link.is_ready() {
            link.send(FEED_STREAM, &Message::FeedRequest(request));
        }
    }

    fn primaries_with_feeds(&self) -> Primaries {
        let mut primaries =
            Primaries { links: Vec::new(), lacks_link: self.welcome.has_feed && self.topology.primaries.is_empty() };
        for primary in &self.topology.primaries {
            match self.find(primary).filter(|link| self.outgoing[*link].is_ready()) {
                Some(link) if self.offers_feed(link) => primaries.links.push(link),
                Some(_) => {}
                None => primaries.lacks_link |= self.welcome.has_feed,
            }
        }
        primaries
    }
}

impl<H: Host> Gateway<'_, H> {
    /// Runs in each turn while there are subscribers.
    pub(crate) fn run_feed_receiver(&mut self) {
        let now = self.host.now().mono;
        let links = self.host.links();
        let passed_before = links.feed_receiver.passed_barrier();
        links.feed_receiver.on_primaries(links.primaries_with_feeds());
        if links.feed_receiver.passed_barrier() > passed_before {
            links.resumed_clients.extend(&links.changing_subscribers);
        }
        for link in links.feed_receiver.due_links(now) {
            if link != OWN {
                self.for_subscribers(|client| _ = client.ensure_remote_at(link));
            }
            let links = self.host.links();
            if links.outgoing[link].outbox.is_past_marks() {
                links.feed_receiver.start(link);
            }
        }
        self.host.links().send_last_barrier();
        self.perform_feed_outputs();
    }

    pub(crate) fn on_feed_reply(&mut self, link: usize, reply: Reply) {
        self.host.links().pending_feeds.push(link, reply);
        self.take_pending_feeds();
    }

    /// Delivers the share of this turn.
    pub(crate) fn take_pending_feeds(&mut self) {
        let now = self.host.clock();
        while self.host.links().deliveries < TURN_DELIVERIES || self.host.links().pending_feeds.is_full() {
            let links = self.host.links();
            let Some((link, reply)) = links.pending_feeds.take_part() else { return };
            links.feed_receiver.on_reply(now, link, reply);
            self.perform_feed_outputs();
        }
    }

    pub(crate) fn perform_feed_outputs(&mut self) {
        while let Some(output) = self.host.links().feed_receiver.poll_output() {
            match output {
                Output::Send { link, request } => self.host.links().send_feed_request(link, request),
                Output::Deliver { messages, place } => {
                    for message in &messages {
                        self.deliver(message, place);
                    }
                }
                Output::CloseSubscribers => self.for_subscribers(|client| client.close_subscriber()),
            }
        }
    }

    pub(crate) fn for_subscribers(&mut self, mut work: impl FnMut(&mut Client<'_, H::Session<'_>>)) {
        for id in self.host.links().subscribers.clone() {
            self.host.serve_client(id, |client| {
                if !client.state().is_closing {
                    work(client);
                }
            });
        }
    }

    /// The message is committed, so it waits for nothing at this node.
    fn deliver(&mut self, logged: &LoggedMessage, place: Place) {
        let origin = Origin { place, offset: logged.offset };
        for Audience { pattern, clients } in self.host.audiences(logged) {
            self.host.links().deliveries += clients.len() * (1 + logged.payload.len() / 1024);
            for id in clients {
                self.host
                    .serve_client(id, |client| client.take_message(Push::of(logged, pattern.as_deref()), Some(origin)));
            }
        }
    }
}
