//! Causes the faults that hit all hosts of a store at once, or only a part of one host. Checks what the store must do meanwhile.

mod careless;
mod heavy;
mod rolling;
mod slowness;

use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};

use super::clients::LIMITS;
use super::dataset::{TAGS, key};
use super::day::Step;
use super::oracles::{Oracle, Truth, Upheaval, Violation};
use super::services::ask_all;
use super::site::{Done, NODE_TIMEOUT, Site};
use crate::harness::fault::Fault;

/// The least duration of a fault. It is long enough for each kind of failover.
const FAULT_TIME: Duration = NODE_TIMEOUT.saturating_mul(2);
/// The time in which a machine may be destroyed. Its last part hits the store just when the fault ends.
const DANGER_TIME: Duration = Duration::from_secs(5);
/// The time that a store gets to adapt to a fault.
const ADAPTATION_MAX: Duration = Duration::from_secs(15);
/// The time that a certificate has left when the servers get it.
const CERTIFICATE_LIFE: Duration = Duration::from_secs(5);
/// The distance from the data port of a node to its bus port.
const BUS_OFFSET: u16 = 10_000;

/// The packets that a firewall drops, as seen from the host of the step.
#[derive(Clone, Copy)]
enum Direction {
    FromAll,
    FromOne,
    ToAll,
}

/// Sends a request for each tag. An error among the replies is a failure.
fn ask_each_tag(client: &mut Client, host: usize, line: fn(usize) -> String) -> Result<(), String> {
    ask_all(client, &Vec::from_iter((0..TAGS.len()).map(line))).map(drop).map_err(|why| format!("host {host} {why}"))
}

fn read(tag: usize) -> String {
    format!("GET {}", key(tag, "plain1"))
}

pub(super) fn write(tag: usize) -> String {
    format!("SET {} 1", key(tag, "probe"))
}

impl Site {
    /// Connects from the clients' host.
    fn connect(&self, address: std::net::SocketAddr) -> Result<Client, String> {
        let connected = self.deployment.as_client(|| self.deployment.directory.get().connect(address, LIMITS));
        connected.map_err(|error| format!("can't connect to {address}: {error}"))
    }

    pub(super) fn connect_plain(&self, host: usize) -> Result<Client, String> {
        self.connect(self.deployment.plain_address(host))
    }

    /// Connects to a primary, and finds a tag that it serves.
    fn connect_primary(&mut self, step: Step) -> Done<(Client, usize)> {
        self.wait("a primary answers", |site| {
            let host = site.primary(step).map_err(|violation| violation.text)?;
            let tag = (0..TAGS.len()).find(|tag| site.deployment.say(host, &read(*tag)).is_ok());
            let tag = tag.ok_or_else(|| format!("host {host} serves no tag"))?;
            Ok((site.connect(site.deployment.address(host))?, tag))
        })
    }

    /// Checks that the client port of each of these hosts answers a request for all shards.
    pub(super) fn check_plain_ports(&self, hosts: &[usize], line: fn(usize) -> String) -> Result<(), String> {
        for host in hosts {
            ask_each_tag(&mut self.connect_plain(*host)?, *host, line)?;
        }
        Ok(())
    }

    fn check_reads(&self) -> Result<(), String> {
        self.check_plain_ports(&self.survivors(), read)
    }

    /// Waits until the next reply tells the success of `command`, or a machine is destroyed.
    fn await_success(&mut self, client: &mut Client, command: &str) -> Done {
        let failed = |why: String| format!("{command} fails: {why}");
        let deadline = Instant::now() + ADAPTATION_MAX;
        while self.destroyed().is_empty() {
            let reply = client.receive_within(Duration::from_millis(10));
            match reply.map_err(|error| failed(error.to_string()))?.map(|reply| reply.error()) {
                Some(None) => break,
                Some(Some(error)) => return Err(failed(error).into()),
                None if Instant::now() > deadline => return Err(failed("no reply".to_owned()).into()),
                None => self.sleep(Duration::ZERO)?,
            }
        }
        Ok(())
    }

    /// Lets a fault last. Meanwhile a machine may be destroyed, or a service killed.
    pub(super) fn hold(&mut self, time: Duration) -> Done {
        const TICK: Duration = Duration::from_millis(20);
        self.note(format!("sleep {}", time.as_secs_f32()));
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.sleep(TICK)?;
        }
        Ok(())
    }

    /// Notes a violation unless `check` succeeds soon.
    fn demand(&mut self, what: &str, check: impl FnMut(&Site) -> Result<(), String>) -> Done {
        match self.wait_for(ADAPTATION_MAX, what, check) {
            Err(Violation { oracle: Oracle::Healing, text }) => {
                self.violations.push(Violation { oracle: Oracle::Service, text });
                Ok(())
            }
            done => done,
        }
    }

    /// Like [`Site::demand`], until a machine is destroyed. With two faults at once, a store only has to keep its data.
    fn demand_of_all_hosts(&mut self, what: &str, check: impl Fn(&Site) -> Result<(), String>) -> Done {
        self.demand(what, |site| if site.destroyed().is_empty() { check(site) } else { Ok(()) })
    }

    fn demand_report(&mut self, flaw: &str) -> Done {
        if self.destroyed().is_empty() {
            self.demand_status(Truth::Broken(flaw), &self.deployment.endpoints(&self.deployment.servers()))?;
        }
        Ok(())
    }

    /// Counts an event in the logs of all hosts.
    pub(super) fn count(&self, upheaval: Upheaval) -> Done<usize> {
        let line = upheaval.log_line();
        match self.deployment.count_in_logs(line) {
            // The first start of each store has the other events.
            0 if upheaval != Upheaval::Failover => {
                Err(format!("no log has {line:?}; correct Upheaval::log_line").into())
            }
            count => Ok(count),
        }
    }

    /// persistence.md: with full disks, a store refuses writes and serves reads. The operator only makes room.
    pub(super) fn fill_disks(&mut self, step: Step) -> Done {
        let gateway = self.target(step, true)?;
        self.schedule_destruction(step, DANGER_TIME)?;
        let hosts = step.rotate(self.deployment.servers());
        self.deployment.cause_all(hosts.into_iter().map(Fault::FullDisk));
        // Small writes still fit into the last block of a file.
        let large = ["SET".to_owned(), key(0, "filling"), "x".repeat(200_000)];
        self.demand_of_all_hosts("full disks refuse writes", |site| match site.connect_plain(gateway)?.call(&large) {
            Ok(Reply::Error(_)) => Ok(()),
            other => Err(format!("a write gets {other:?}")),
        })?;
        self.hold(FAULT_TIME)?;
        self.demand_of_all_hosts("full disks serve reads", Site::check_reads)?;
        self.demand_report("all disks are full")?;
        self.deployment.mend();
        Ok(())
    }

    /// A firewall between the hosts drops the packets for the data port or the bus port, in one direction. Or the network drops
    /// only the large ones of the data port.
    pub(super) fn block_port(&mut self, step: Step) -> Done {
        use Direction::*;
        let host = self.target(step, true)?;
        let port = self.deployment.address(host).port() + if step.is_quick() { BUS_OFFSET } else { 0 };
        self.schedule_destruction(step, DANGER_TIME)?;
        let lan = self.deployment.lan();
        let mut bystanders = step.rotate(self.deployment.servers());
        bystanders.retain(|other| lan.machine(*other) != lan.machine(host));
        let ends = match step.choose(&[FromAll, ToAll, FromOne]).unwrap_or(FromAll) {
            FromAll => Vec::from_iter(bystanders.iter().map(|other| (*other, host))),
            ToAll => Vec::from_iter(bystanders.iter().map(|other| (host, *other))),
            FromOne => {
                let sender = bystanders[0];
                bystanders.retain(|other| lan.machine(*other) != lan.machine(sender));
                vec![(sender, host)]
            }
        };
        let passes_small_packets = !step.is_quick() && step.pick % 5 > 2;
        let fault = if passes_small_packets { Fault::SmallPackets(ends, port) } else { Fault::BlockedPort(ends, port) };
        let flaw = format!("the network has the fault {fault:?}");
        self.deployment.cause(&fault);
        self.hold(FAULT_TIME)?;
        let fill_packets = |site: &Site| site.check_plain_ports(&bystanders, |tag| write(tag) + &"0".repeat(2000));
        self.demand_of_all_hosts(&format!("writes go on while {flaw}"), fill_packets)?;
        self.demand_report(&flaw)?;
        self.deployment.mend();
        Ok(())
    }

    /// tls.md: all certificates expire. The operator then copies new files, and does nothing else.
    pub(super) fn expire_certificates(&mut self, step: Step) -> Done {
        self.schedule_destruction(step, CERTIFICATE_LIFE + FAULT_TIME)?;
        self.note(format!("# Left out: the certificates expire in {CERTIFICATE_LIFE:?}, and are replaced later."));
        self.copy_certificates(Some(CERTIFICATE_LIFE))?;
        // This only prepares the fault: the servers must use these files before they expire.
        self.reload_certificate()?;
        self.hold(CERTIFICATE_LIFE + NODE_TIMEOUT)?;
        if let Some(host) = self.survivors().into_iter().find(|host| self.connect_plain(*host).is_ok()) {
            return Err(format!("the certificate of host {host} has not expired").into());
        }
        self.judge_page(Instant::now())?;
        self.issue_certificate()?;
        self.wait("the servers use the new certificates", Site::check_reads)
    }
}
