//! Plays careless clients, which must harm only themselves.

use std::collections::BTreeMap;

use quorate_client::{Client, Reply};

use super::{DANGER_TIME, FAULT_TIME, ask_each_tag, read, write};
use crate::days::dataset::key;
use crate::days::day::Step;
use crate::days::site::{Done, NODE_TIMEOUT, Site};

/// The size of the value that a stalled reader asks for, bytes.
const PAGE_LEN: usize = 200_000;
/// It sends this many pipelines of as many requests. Their replies have twice the size of `maxmemory`.
const PIPELINES: u32 = 32;
/// `maxclients` while connections leak.
const CLIENTS_MAX: usize = 100;

impl Site {
    /// A client of a primary's data port, or of any client port, keeps asking for a value and reads no reply.
    pub(in crate::days) fn stall_reader(&mut self, step: Step) -> Done {
        let (direct, tag) = self.connect_primary(step)?;
        let mut client = if step.is_quick() { direct } else { self.connect_plain(self.target(step, true)?)? };
        let page = key(tag, "page");
        self.note(format!("# Left out: a client asks for {PAGE_LEN} bytes again and again, and reads no reply."));
        let stored = client.call(&["SET", &page, &"x".repeat(PAGE_LEN)]);
        if !matches!(stored, Ok(Reply::Simple(_))) {
            return Err(format!("the write of a page gets {stored:?}").into());
        }
        self.schedule_destruction(step, DANGER_TIME)?;
        for _ in 0..PIPELINES {
            for _ in 0..PIPELINES {
                client.push(&["GET", &page]);
            }
            // The server may disconnect this client.
            if client.flush().is_err() {
                break;
            }
            self.sleep(FAULT_TIME / 2 / PIPELINES)?;
        }
        self.hold(FAULT_TIME / 2)?;
        self.demand("writes go on beside a stalled reader", |site| site.check_plain_ports(&site.survivors(), write))
    }

    /// Idle connections fill all client ports. Then a machine is destroyed, or the operator hands over. Earlier clients must go on.
    pub(in crate::days) fn leak_connections(&mut self, step: Step) -> Done {
        let primary = self.primary(step)?;
        let mut earlier = BTreeMap::new();
        for host in self.deployment.servers() {
            earlier.insert(host, self.connect_plain(host)?);
            self.order(host, &format!("CONFIG SET maxclients {CLIENTS_MAX}"))?;
        }
        self.schedule_destruction(step, NODE_TIMEOUT)?;
        self.note("# Left out: idle connections fill all client ports.");
        let mut leaked = self.fill_plain_ports();
        self.hold(NODE_TIMEOUT)?;
        leaked.extend(self.fill_plain_ports());
        if !step.destroys() {
            self.hand_over(primary)?;
        }
        earlier.retain(|host, _| !self.destroyed().contains(host));
        self.demand("earlier clients go on beside leaked connections", |site| {
            leaked.extend(site.fill_plain_ports());
            for (host, client) in &mut earlier {
                // A read comes first, because a write with an unknown outcome closes its connection.
                ask_each_tag(client, *host, read)?;
                ask_each_tag(client, *host, write)?;
            }
            Ok(())
        })?;
        drop(leaked);
        for host in self.survivors() {
            self.wait("a server takes clients again", |site| {
                site.deployment.order(host, "CONFIG SET maxclients 10000")
            })?;
        }
        Ok(())
    }

    /// Connects to each client port until it refuses.
    fn fill_plain_ports(&self) -> Vec<Client> {
        let mut clients = Vec::new();
        for host in self.survivors() {
            for _ in 0..CLIENTS_MAX {
                let Ok(mut client) = self.connect_plain(host) else { break };
                let Ok(Reply::Simple(_)) = client.call(&["PING"]) else { break };
                clients.push(client);
            }
        }
        clients
    }
}
