//! A proxy without requests, beside a client that writes through a host. The hosts must do almost nothing for it.

use quorate_sim::{MS, SECOND};

use super::Store;
use super::clients::Command;

/// A proxy may take this long to find that it is idle.
const SETTLING: u64 = 3 * SECOND;
const WATCHED: u64 = 5 * SECOND;
/// Of each host during `WATCHED`: an answer at each end of that time, which TCP may cut in two.
const PACKETS_MAX: u64 = 4;

impl Store {
    pub(super) fn idle(&mut self) -> Result<(), String> {
        let time = SETTLING + self.world.draw_time(5 * SECOND);
        self.world.pass(time)?;
        let count_before = self.packets_to_proxy();
        let host = self.world.draw(self.hosts);
        let writer = self.world.env.clients.connect(host);
        for _ in 0..WATCHED / (250 * MS) {
            self.world.env.clients.send(self.world.env.now, writer, self.topics[0], Command::Incr);
            self.world.at_server(host, |_, _| ());
            self.world.pass(250 * MS)?;
        }
        self.world.env.clients.close(writer, super::Fate::Unknown);
        let count = self.packets_to_proxy() - count_before;
        if count > PACKETS_MAX * self.hosts as u64 {
            return Err(format!("the hosts have sent {count} packets to an idle proxy"));
        }
        Ok(())
    }

    fn packets_to_proxy(&self) -> u64 {
        self.world.proxy.as_ref().map_or(0, |proxy| proxy.received_count)
    }
}
