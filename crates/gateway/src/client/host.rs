//! All that the gateway needs from the thread that drives it.

use quorate_stdx::{Mono, Now};

use crate::client::context::Client;
use crate::client::driver::{ClientId, SessionDriver};
use crate::client::links::Links;
use crate::feed::LoggedMessage;
use crate::wire::query::BatchOutcome;

/// The clients that get a message in the same form.
pub struct Audience {
    /// `None` for the subscribers of the channel itself.
    pub pattern: Option<Box<[u8]>>,
    pub clients: Vec<ClientId>,
}

/// A network thread of a node or of a proxy.
pub trait Host {
    type Session<'s>: SessionDriver;

    /// The time of the turn.
    fn now(&self) -> Now;
    /// The present time, which may be later.
    fn clock(&self) -> Mono;
    fn links(&mut self) -> &mut Links;
    fn clients(&mut self) -> Vec<ClientId>;
    /// Calls `work` unless the client is gone. No command runs meanwhile.
    fn with_client<R>(&mut self, id: ClientId, work: impl FnOnce(&mut Client<'_, Self::Session<'_>>) -> R)
    -> Option<R>;
    /// The same if the client may get output or be closed.
    fn serve_client<R>(
        &mut self,
        id: ClientId,
        work: impl FnOnce(&mut Client<'_, Self::Session<'_>>) -> R,
    ) -> Option<R>;
    /// If [`ClientSession::end_wait`](crate::ClientSession::end_wait) agrees: unblocks a client, and lets [`Client::decide`] go on with its
    /// input.
    fn resume(&mut self, id: ClientId);
    fn audiences(&self, message: &LoggedMessage) -> Vec<Audience>;
    /// Takes the outcome if it is about a transaction that this node has coordinated, and returns whether it is.
    fn settle_decision(&mut self, id: ClientId, outcome: &BatchOutcome) -> bool;
    /// The owner at the end of a link has answered, so its grant is recent.
    fn on_owner_heard(&mut self, link: usize);
}

/// The gateway of one thread, with all its clients and links.
pub struct Gateway<'h, H> {
    pub host: &'h mut H,
}
