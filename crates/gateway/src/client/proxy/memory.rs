//! Charges the memory of a proxy to the clients that cause it, so that the driver can close the right ones.
//!
//! The buffers of all clients get half of the memory. The other half is for the one copy of each request and reply in a link.
//! A client whose bytes have more copies is charged for the further ones.

use crate::client::context::Client;
use crate::client::driver::{Command, SessionDriver};
use crate::client::host::{Gateway, Host};
use crate::client::links::{Action, Level};
use crate::client::policy::Policy;
use crate::client::session::{ClientSession, RequestOutcome, Task};
use crate::wire::frame::{FEED_STREAM, PING_STREAM, QUERY_STREAM, Unfinished};

pub(crate) const TOO_LARGE: &str = "ERR The request is too large for --max-memory of the proxy";
/// Copies of a byte that is parsed, merged and written anew: the reply of several nodes, or a message for subscribers.
const REWRITTEN_COPIES: usize = 4;
/// Memory for the place of a word in a list, in bytes.
const WORD_BYTES: usize = 32;

impl ClientSession {
    /// The memory that a proxy needs for this client beyond its buffers and [`ClientSession::held_bytes`].
    pub fn further_bytes(&self) -> usize {
        let arriving: usize = self.arriving.iter().map(|reply| reply.len).sum();
        let of_task = match &self.task {
            Task::Gather(gather) => {
                let replies: usize =
                    gather.parts.iter().filter_map(|part| part.answer.reply.as_ref()).map(Vec::len).sum();
                gather.request.len() * gather.parts.len() + (arriving + replies) * REWRITTEN_COPIES
            }
            _ => arriving,
        };
        let of_outcome = match &self.attempt.outcome {
            Some(RequestOutcome::Reply(bytes) | RequestOutcome::Refused(bytes)) => bytes.len(),
            None => 0,
        };
        let blocking_request: usize = self.blocking_request.iter().map(|word| word.len() + WORD_BYTES).sum();
        of_task + of_outcome + blocking_request + self.profile.len()
    }

    /// The large message of a remote session is complete, or no longer awaited.
    #[inline]
    pub(crate) fn end_arrival(&mut self, remote: u64) {
        if !self.arriving.is_empty() {
            self.arriving.retain(|reply| reply.stream != remote);
        }
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// Whether the copies of a request would not fit. One that goes in a batch has only one, but another may go to all hosts.
    #[inline]
    pub(crate) fn is_too_large(&self, command: S::Command, policy: Policy, words: &[&[u8]]) -> bool {
        let Some(limit) = self.links.buffer_limit else { return false };
        if policy == Policy::Keys && !command.is_blocking() {
            return false;
        }
        let bytes: usize = words.iter().map(|word| word.len() + WORD_BYTES).sum();
        let host_count = self.links.topology.primaries.len() + self.links.topology.replicas.len();
        bytes * (REWRITTEN_COPIES + host_count) > limit
    }
}

impl<H: Host> Gateway<'_, H> {
    /// Runs after each read from a link of a proxy.
    pub(crate) fn charge_unfinished(&mut self, index: usize, limit: usize) {
        for message in self.host.links().outgoing[index].inbox.unfinished() {
            let link = &mut self.host.links().outgoing[index];
            if let Some(&id) = link.clients.get(&message.stream) {
                self.host.serve_client(id, |client| {
                    client.session.end_arrival(message.stream);
                    client.session.arriving.push(message);
                });
            } else if !may_arrive(message, limit) {
                link.inbox.drop_unfinished(message.stream);
                if message.stream == FEED_STREAM {
                    self.on_feed_too_large();
                }
            }
        }
    }

    /// Only the whole message would tell whose it is.
    fn on_feed_too_large(&mut self) {
        let text = "Closing all subscribers, because a message is too large. Raise --max-memory of the proxy";
        self.host.links().actions.push_back(Action::Log(Level::Warning, text.to_owned()));
        self.for_subscribers(|client| client.close_subscriber());
    }
}

/// Whether a message that is for no present remote session may go on growing.
fn may_arrive(message: Unfinished, limit: usize) -> bool {
    match message.stream {
        PING_STREAM => true,
        FEED_STREAM | QUERY_STREAM => message.len * REWRITTEN_COPIES <= limit,
        _ => false,
    }
}
