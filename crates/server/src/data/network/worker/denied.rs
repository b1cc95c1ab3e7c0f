//! Logs that the user of a blocked client may no longer run its command; see `data/request/blocked.rs`.

use quorate_acl::{Context, Reason, User};

use crate::data::clients::client::ClientId;
use crate::data::network::worker::Worker;
use crate::data::request::guard;

impl Worker {
    /// Adds an entry to ACL LOG.
    #[cold]
    pub(super) fn note_denied(&mut self, client: ClientId, reason: Reason, object: &[u8], user: &User) {
        let Some(client) = self.thread.client(client) else { return };
        let session = self.thread.presence.session(&client);
        guard::note(&self.thread.data, &client, &session, reason, Context::TopLevel, object, user.name());
    }
}
