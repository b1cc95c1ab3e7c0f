//! Passes maintenance notifications to the clients of a network thread.

use crate::data::network::worker::Worker;
use crate::data::push::maintenance::Notice;

impl Worker {
    /// Writes the message to each client that listens.
    #[cold]
    pub(super) fn pass_notice(&mut self, notice: &Notice) {
        let clients: Vec<_> = self.thread.net.clients.values().cloned().collect();
        for client in clients {
            let mut session = self.thread.presence.session(&client);
            if session.maintenance_endpoint.is_none() || session.is_set_aside {
                continue;
            }
            notice.write(&mut session);
            self.weigh_client(&client);
            self.queue_write(&client);
        }
    }
}
