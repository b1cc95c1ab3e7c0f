//! Lets the gateway of each thread end its connections when the server stops.

use crossbeam_channel::Sender;
use quorate_gateway::DRAIN_LIMIT;

use crate::data::mailbox::ThreadMessage;
use crate::data::network::worker::Worker;
use crate::data::state::Data;

/// Returns when all client sessions are closed, or when their time is over.
pub fn run(data: &Data) {
    let (unfinished, finished) = crossbeam_channel::bounded(0);
    data.send_to_all(|| ThreadMessage::Drain(unfinished.clone()));
    drop(unfinished);
    // The server stops in either case.
    let _ = finished.recv_timeout(DRAIN_LIMIT);
}

impl Worker {
    #[cold]
    pub(crate) fn begin_drain(&mut self, unfinished: Sender<()>) {
        let now = self.thread.now.mono;
        let links = &mut self.thread.net.links;
        if links.is_used {
            links.gateway.begin_drain(now);
            links.unfinished_drain = Some(unfinished);
        }
    }
}
