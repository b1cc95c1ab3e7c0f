//! Carries the clocks of the nodes over the bus. A PONG has those of its sender, and counts if it answers our PING in time.

use quorate_cluster::packet::{Body, Extension, Heartbeat, Packet};
use quorate_replication::clock::{Distance, LONGEST_ROUND_TRIP, Reading, VALIDITY};
use quorate_stdx::Mono;

use crate::data::state::Data;
use crate::os::clock::unix_now;

/// The state of one link.
#[derive(Default)]
pub(super) struct ClockExchange {
    /// When the oldest PING without an answer was sent.
    pinged: Option<Mono>,
}

impl ClockExchange {
    /// Returns the packet with our clocks, if it must have them.
    pub(super) fn on_send(&mut self, data: &Data, packet: &Packet) -> Option<Packet> {
        let Body::Heartbeat { kind, entries, extensions } = &packet.body else { return None };
        if *kind != Heartbeat::Pong {
            self.pinged.get_or_insert(data.mono());
            return None;
        }
        // Only nodes of ours get a zone.
        extensions.iter().find(|extension| matches!(extension, Extension::Zone(_)))?;
        let clocks = Extension::Clocks { wall: unix_now(), time: data.ttl_clock.shared(data.mono()) };
        let extensions = extensions.iter().cloned().chain([clocks]).collect();
        let body = Body::Heartbeat { kind: *kind, entries: entries.clone(), extensions };
        Some(Packet { header: packet.header.clone(), body })
    }

    pub(super) fn on_received(&mut self, data: &Data, packet: &Packet) {
        let (Some(header), Body::Heartbeat { kind: Heartbeat::Pong, extensions, .. }) = (&packet.header, &packet.body)
        else {
            return;
        };
        let now = data.mono();
        if self.pinged.take().is_none_or(|sent| now.since(sent) > LONGEST_ROUND_TRIP) {
            return;
        }
        for extension in extensions {
            if let Extension::Clocks { wall, time } = *extension {
                let until = now + data.config.load().cluster.node_timeout.max(VALIDITY);
                let wall = Distance::of(wall, now);
                let time = time.map(|time| Distance::of(time, now));
                data.change_clock(|clock| {
                    clock.on_reading(now, header.sender.to_string(), Reading { wall, time, until })
                });
            }
        }
    }
}
