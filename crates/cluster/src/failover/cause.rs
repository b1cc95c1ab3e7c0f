//! Tells the operator why this replica takes over. No decision depends on it.

use quorate_stdx::Mono;

use super::manual::Manual;
use crate::cluster::Cluster;
use crate::event::Event;
use crate::node::{Node, Stream};
use crate::timers::MANUAL_FAILOVER_TIME;

impl Cluster {
    pub(crate) fn announce_takeover(&mut self) {
        let Some(primary) = self.own_primary() else { return };
        let (cause, since) = match self.manual {
            Manual::Taking { final_offset: Some(_), gives_up_at, .. } => {
                let asked_at = Mono(gives_up_at.0.saturating_sub(MANUAL_FAILOVER_TIME.as_micros() as u64));
                ("which handed over on request", Some(asked_at))
            }
            _ if self.is_taking_over_manually() => ("by a forced failover", None),
            _ if !primary.is_failed() => ("which had failed, and returned during the election", None),
            _ if !primary.is_heard() => ("which had not returned after an outage", None),
            _ if primary.is_gone => ("whose process had ended", self.first_missed(primary)),
            _ if self.has_resigned(primary) && primary.has_bad_disk() => ("which gave up because of its disk", None),
            _ if self.has_resigned(primary) => ("which could not serve and asked to be replaced", None),
            _ => ("which had stopped answering", self.first_missed(primary)),
        };
        self.announce(Event::TookOver { from: primary.id, cause, since });
    }

    fn first_missed(&self, primary: &Node) -> Option<Mono> {
        let mut signs = vec![primary.missed_at, primary.ping_sent.map(|ping| ping.mono)];
        if let Stream::Ended { at } = self.stream {
            signs.push(Some(at));
        }
        signs.into_iter().flatten().min()
    }
}
