//! INFO host, for `quorate doctor`. It reads many files of the kernel, so not even INFO everything includes it.

use super::{Lines, Subject};
use crate::control::reach;
use crate::data::clients::client::ClientId;
use crate::os::pressure::{self, TcpPath};

pub(super) fn host(lines: &mut Lines, Subject { server, .. }: &Subject<'_>) {
    lines.section("Host");
    lines.field("swapped_bytes", pressure::swapped_bytes());
    lines.field("cpu_throttled_usec", pressure::throttled_micros());
    let scheduling = pressure::scheduling();
    lines.field("network_threads_running_usec", scheduling.running_micros);
    lines.field("network_threads_waiting_usec", scheduling.waiting_micros);
    for (index, peer) in reach::peers(server).iter().enumerate() {
        let Some(view) = peer.view.as_ref().filter(|view| !view.has_failed) else { continue };
        let place = format!("ip={},port={}", peer.address.host, peer.address.port);
        lines.named(format!("bus_path{index}"), format!("{place},round_trip_usec={}", view.round_trip.as_micros()));
        if let Some(contact) = server.contacts.lock().get(&peer.address) {
            lines.named(format!("data_path{index}"), format!("{place},round_trip_usec={}", contact.handshake_micros));
        }
    }
    for (index, replica) in server.control.view(server).replicas.iter().enumerate() {
        let Some(link) = server.replicas.get(ClientId(replica.id.0)) else { continue };
        let TcpPath { sent_packets, resent_packets, round_trip_micros } = link.tcp_path();
        let place = format!("ip={},port={}", replica.addr.host, replica.addr.port);
        let figures = format!("round_trip_usec={round_trip_micros},sent={sent_packets},resent={resent_packets}");
        lines.named(format!("replica_path{index}"), format!("{place},{figures}"));
    }
}
