//! Makes the nodes' caches of scripts look like one.
//!
//! Before a request runs, its gateway gives new scripts to all nodes, and asks them for those that it lacks (`GATEWAY SCRIPTS`).
//! So a script outlasts any node. An owner that has missed it gets it from the gateway, with the batch.

use quorate_resp::{Reply, parse_reply};

use crate::client::context::Client;
use crate::client::driver::SessionDriver;
use crate::client::merge::Merge;
use crate::client::proxy::path::Target;
use crate::client::session::{Gather, GatherKind};

impl<S: SessionDriver> Client<'_, S> {
    /// Returns whether the request has to wait for other nodes. It is routed again afterwards.
    #[inline]
    pub(crate) fn try_share_scripts(&mut self, command: S::Command, words: &[&[u8]]) -> bool {
        if std::mem::replace(&mut self.session.attempt.has_shared_scripts, true) {
            return false;
        }
        let Some(request) = self.driver.scripts_to_share(command, words) else { return false };
        let words = Vec::from_iter(request.iter().map(Vec::as_slice));
        let mut gather = self.new_gather(GatherKind::Scripts, Merge::Any, &words);
        gather.add(self.links.topology.primaries.iter().filter(|target| **target != Target::Own).cloned());
        gather.add(self.other_nodes());
        self.advance_gather(Box::new(gather));
        true
    }

    /// Whether a late part gets more time. Without its remote session, the client's next WAIT could confirm nothing.
    pub(crate) fn awaits_primary_for_scripts(&self, gather: &Gather, part: usize) -> bool {
        gather.kind == GatherKind::Scripts
            && self.links.topology.primaries.contains(&gather.parts[part].target)
            && self.now.since(gather.began_at) < self.wait_limit()
    }

    /// Keeps the sources that other nodes have sent. A node of 0.2.0 answers with an error.
    pub(crate) fn finish_sharing_scripts(&mut self, gather: &Gather) {
        for reply in gather.parts.iter().filter_map(|part| part.answer.reply.as_ref()) {
            let Ok(Some((Reply::Array(sources), _))) = parse_reply(reply) else { continue };
            for source in sources {
                if let Reply::Bulk(source) = source {
                    self.driver.remember_script(&source);
                }
            }
        }
        self.route_again();
    }
}
