//! Creates hosts and cables. Each host is a network namespace, and each pair of hosts has a cable (a veth pair).
//!
//! Each end of a cable can silently drop all packets sent into it, as if a switch had died. A set of such ends makes
//! any partition, or a loss in one direction. An end can also drop a random share of the packets. That models a bad
//! plug, which loses packets but no connections. Dropping the [`Lan`] removes the hosts and cables.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::fault::Fault;
use super::journal::{Journal, run};
use super::latency;
use crate::traffic::Crew;

pub struct Lan {
    pub(super) names: Vec<String>,
    /// The present address of each host.
    addresses: Vec<IpAddr>,
    /// For each host, the one whose namespace and address it uses. That is usually itself.
    machines: Vec<usize>,
    pub(crate) journal: Journal,
    /// The threads that delay packets.
    relays: Crew,
}

/// Whether this process can create hosts; if not, prints the reason.
pub fn are_possible() -> bool {
    Lan::create(2).inspect_err(|why| println!("SKIPPED network faults: {why}")).is_ok()
}

impl Lan {
    /// Creates `hosts` hosts, each of which reaches all others.
    ///
    /// # Errors
    /// The reason if this process lacks the privilege, or the system has no `ip` or no `tc`.
    pub fn create(hosts: usize) -> Result<Lan, String> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        remove_stale_namespaces();
        let tag = format!("qf{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let addresses = (0..hosts).map(|host| Lan::ip(host).into()).collect();
        let mut lan = Lan {
            names: Vec::new(),
            addresses,
            machines: (0..hosts).collect(),
            journal: Journal::default(),
            relays: Crew::default(),
        };
        lan.journal.abbreviate(&tag, "$NET");
        for host in 0..hosts {
            let name = format!("{tag}-{host}");
            lan.journal.run(&["ip", "netns", "add", &name], "")?;
            lan.names.push(name);
        }
        let mut cables = String::new();
        for (one, other) in pairs(hosts) {
            let from = &lan.names[one];
            let to = &lan.names[other];
            let near = end(one, other);
            let far = end(other, one);
            cables += &format!("link add {near} netns {from} type veth peer name {far} netns {to}\n");
        }
        lan.journal.run(&["ip", "-batch", "-"], &cables)?;
        for host in 0..hosts {
            let mut lines = format!("link set lo up\naddress add {}/32 dev lo\n", Lan::ip(host));
            for other in (0..hosts).filter(|other| *other != host) {
                lines += &format!("link set {} up\n{}", end(host, other), lan.route(host, other));
            }
            lan.configure(host, &lines)?;
        }
        // Find out now whether cables can be cut, not in the middle of a measurement.
        lan.journal.run(&["tc", "-n", &lan.names[0], "-batch", "-"], &(cut(&end(0, 1)) + &mend(&end(0, 1))))?;
        Ok(lan)
    }

    pub fn ip(host: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, u8::try_from(host + 1).unwrap_or(u8::MAX))
    }

    pub(crate) fn address(&self, host: usize) -> IpAddr {
        self.addresses[self.machines[host]]
    }

    /// Lets the process of `host` run in the namespace of `machine`, and share its address and its cables.
    pub(crate) fn share(&mut self, host: usize, machine: usize) {
        self.journal.note(format!("# Left out: the process of host {host} runs on host {machine}."));
        self.machines[host] = machine;
    }

    pub(crate) fn machine(&self, host: usize) -> usize {
        self.machines[host]
    }

    /// Gives a host its next address, and takes the old one away.
    pub(crate) fn renumber(&mut self, host: usize) -> Result<(), String> {
        let old = self.addresses[host];
        self.addresses[host] = match old {
            IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() + (1 << 8)).into(),
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() + (1 << 16)).into(),
        };
        let new = self.addresses[host];
        let mut own = format!("address add {new} dev lo\n");
        for other in (0..self.names.len()).filter(|other| *other != host) {
            own += &self.route(host, other);
            self.configure(other, &self.route(other, host))?;
        }
        let bits = if old.is_ipv4() { 32 } else { 128 };
        self.configure(host, &format!("{own}address del {old}/{bits} dev lo\n"))
    }

    /// The command of `ip` that lets `host` reach `other`. With IPv6, only the addresses of a cable answer on it.
    fn route(&self, host: usize, other: usize) -> String {
        match (self.addresses[host], self.addresses[other], end(host, other)) {
            (own, IpAddr::V4(to), end) => format!("route replace {to} dev {end} src {own}\n"),
            (_, to, end) => format!("route replace {to} via fe80::{:x} dev {end}\n", other + 1),
        }
    }

    /// Replaces the addresses of all hosts by those of IPv6.
    pub(crate) fn use_ipv6(&mut self) -> Result<(), String> {
        let hosts = 0..self.names.len();
        self.addresses =
            hosts.clone().map(|host| Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 1, host as u16 + 1).into()).collect();
        for host in hosts.clone() {
            let mut lines =
                format!("address del {}/32 dev lo\naddress add {} dev lo\n", Lan::ip(host), self.addresses[host]);
            for other in hosts.clone().filter(|other| *other != host) {
                lines += &format!("address add fe80::{:x}/64 dev {} nodad\n", host + 1, end(host, other));
                lines += &self.route(host, other);
            }
            self.configure(host, &lines)?;
        }
        Ok(())
    }

    /// Delays each packet between two hosts, unless one of them is `near`.
    pub(crate) fn delay(&mut self, near: usize, delay: Duration) -> Result<(), String> {
        let device = latency::DEVICE;
        let to_near = self.addresses[near];
        let family = if to_near.is_ipv4() { "-4" } else { "-6" };
        self.journal.note(format!("# Left out: each packet between two hosts takes {delay:?}, as with tc's netem."));
        for host in (0..self.names.len()).filter(|host| *host != near && self.machines[*host] == *host) {
            let tun =
                self.within(host, latency::create).map_err(|error| format!("can't create a TUN device: {error}"))?;
            self.relays.repeat(latency::relay(tun, delay));
            let lines = format!(
                "link set {device} up\nroute add default dev {device} table 1\nroute add throw {to_near} table 1\n\
                 rule add iif lo lookup 1\n"
            );
            run(&["ip", family, "-n", &self.names[host], "-batch", "-"], &lines)?;
        }
        Ok(())
    }

    /// Runs commands of `ip` on a host.
    fn configure(&self, host: usize, lines: &str) -> Result<(), String> {
        self.journal.run(&["ip", "-n", &self.names[host], "-batch", "-"], lines)
    }

    /// Causes a fault of cables. The hosts are changed one by one, and the returned time is that of the first change.
    ///
    /// The filters are BPF programs, which return 2 to drop a packet, and -1 to let it pass. The receiver drops the packets of a
    /// port, so the sender's kernel notices nothing.
    pub(super) fn cause(&self, fault: &Fault) -> Instant {
        // The places of the protocol and of the receiver's port in an Ethernet frame.
        let (family, protocol_at, port_at) =
            if self.addresses[0].is_ipv4() { ("ip", 23, 36) } else { ("ipv6", 20, 56) };
        let ingress = format!("ingress protocol {family}");
        let filter = |ends: &[_], place: &str, program: String| {
            self.at_each(ends, |end| {
                format!("qdisc add dev {end} clsact\nfilter add dev {end} {place} bpf da bytecode '{program}'\n")
            })
        };
        match fault {
            Fault::Cut(ends) => self.at_each(ends, cut),
            Fault::Lossy(ends, percent) => {
                // A packet passes if a random number is above the limit.
                let limit = u64::from(u32::MAX) * u64::from(*percent) / 100;
                filter(ends, "egress", format!("4,32 0 0 4294963256,37 0 1 {limit},6 0 0 4294967295,6 0 0 2"))
            }
            Fault::BlockedPort(ends, port) => {
                // The protocol 6 is TCP.
                let match_port = format!("48 0 0 {protocol_at},21 0 3 6,40 0 0 {port_at},21 0 1 {port}");
                filter(&reversed(ends), &ingress, format!("6,{match_port},6 0 0 2,6 0 0 4294967295"))
            }
            Fault::SmallPackets(ends, port) => {
                let skip_small = "128 0 0 0,37 0 5 1400";
                let match_ports = format!("40 0 0 {},21 2 0 {port},40 0 0 {port_at},21 0 1 {port}", port_at - 2);
                filter(&reversed(ends), &ingress, format!("8,{skip_small},{match_ports},6 0 0 2,6 0 0 4294967295"))
            }
            _ => panic!("{fault:?} is no fault of cables"),
        }
    }

    /// Undoes [`Lan::cause`].
    pub(super) fn heal(&self, fault: &Fault) {
        let unfilter = |ends: &[_]| self.at_each(ends, |end| format!("qdisc del dev {end} clsact\n"));
        match fault {
            Fault::Cut(ends) => self.at_each(ends, mend),
            Fault::Lossy(ends, _) => unfilter(ends),
            Fault::BlockedPort(ends, _) | Fault::SmallPackets(ends, _) => unfilter(&reversed(ends)),
            _ => panic!("{fault:?} is no fault of cables"),
        };
    }

    fn at_each(&self, ends: &[(usize, usize)], line: impl Fn(&str) -> String) -> Instant {
        let ends = ends.iter().map(|(from, to)| (self.machines[*from], self.machines[*to]));
        // Hosts may share a cable. The order must stay, because callers cut the clients off first.
        let mut seen = std::collections::BTreeSet::new();
        let mut first = None;
        let ends = Vec::from_iter(ends.filter(|(from, to)| from != to && seen.insert((*from, *to))));
        for (host, name) in self.names.iter().enumerate() {
            let own = ends.iter().filter(|(from, _)| *from == host);
            let lines: String = own.map(|(from, to)| line(&end(*from, *to))).collect();
            if !lines.is_empty() {
                self.journal.run(&["tc", "-n", name, "-batch", "-"], &lines).unwrap_or_else(|why| panic!("{why}"));
                first.get_or_insert_with(Instant::now);
            }
        }
        first.unwrap_or_else(Instant::now)
    }

    /// Runs `work` in a thread on a host. The sockets, threads and processes that it creates belong to that host.
    pub fn within<R: Send>(&self, host: usize, work: impl FnOnce() -> R + Send) -> R {
        within_network(&format!("/run/netns/{}", self.names[self.machines[host]]), work)
    }
}

/// Runs `work` in a thread that has entered the network namespace at `path`.
pub(crate) fn within_network<R: Send>(path: &str, work: impl FnOnce() -> R + Send) -> R {
    let namespace = File::open(path).expect("the namespace exists");
    let enter = || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).expect("root may enter");
        work()
    };
    std::thread::scope(|scope| scope.spawn(enter).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Drop for Lan {
    fn drop(&mut self) {
        for name in &self.names {
            // The cables are removed with their ends.
            if let Err(error) = run(&["ip", "netns", "del", name], "") {
                eprintln!("can't remove a network namespace: {error}");
            }
        }
    }
}

/// Whether a name has the form `PREFIX<process ID>-...`, and that process has ended.
pub(super) fn is_stale(name: &str, prefix: &str) -> bool {
    let owner = name.strip_prefix(prefix).and_then(|rest| rest.split_once('-')?.0.parse::<u32>().ok());
    owner.is_some_and(|pid| !std::path::Path::new(&format!("/proc/{pid}")).exists())
}

/// Removes the hosts of processes that were killed.
fn remove_stale_namespaces() {
    for entry in std::fs::read_dir("/run/netns").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if is_stale(&name, "qf") {
            // Another process may be removing it too.
            let _ = run(&["ip", "netns", "del", &name], "");
        }
    }
}

/// The command of `tc` that drops all packets which are sent into the end of a cable.
fn cut(end: &str) -> String {
    format!("qdisc replace dev {end} root blackhole\n")
}

fn mend(end: &str) -> String {
    format!("qdisc del dev {end} root\n")
}

fn reversed(ends: &[(usize, usize)]) -> Vec<(usize, usize)> {
    ends.iter().map(|(from, to)| (*to, *from)).collect()
}

/// All pairs of hosts.
fn pairs(hosts: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..hosts).flat_map(move |one| (one + 1..hosts).map(move |other| (one, other)))
}

/// Name of the device on `host` that leads to `other`.
fn end(host: usize, other: usize) -> String {
    format!("c{host}to{other}")
}
