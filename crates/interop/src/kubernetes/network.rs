//! The node and each pod have a network namespace. A cable joins each pod to the node, which routes between them. No pod gets the
//! address of an earlier one, and packets to such an address vanish.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicU16, Ordering};

use rustix::thread::{UnshareFlags, unshare_unsafe};

use crate::harness::journal::run;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

/// The ranges of addresses.
const NODE: u8 = 1;
const SERVICES: u8 = 96;
const PODS: u8 = 244;

pub(super) struct Network {
    family: Family,
    /// The number of pods so far.
    pods: AtomicU16,
}

/// The network of a pod.
pub(super) struct Sandbox {
    namespace: File,
    cable: String,
    pub(super) ip: IpAddr,
}

impl Network {
    /// Moves this thread to a new node. Its later threads, processes and sockets belong to that node, too.
    pub(super) fn enter(family: Family) -> Network {
        enter_new_namespace();
        let network = Network { family, pods: AtomicU16::new(0) };
        let forwarding = if family == Family::V4 { "ipv4/ip_forward" } else { "ipv6/conf/all/forwarding" };
        fs::write(format!("/proc/sys/net/{forwarding}"), "1").expect("root may configure its own namespace");
        ip(&format!("link set lo up\nroute add blackhole {}\n", network.range(PODS)));
        network.add_address(network.node());
        network
    }

    fn address(&self, range: u8, number: u16) -> IpAddr {
        let [high, low] = number.to_be_bytes();
        match self.family {
            Family::V4 => Ipv4Addr::new(10, range, high, low).into(),
            Family::V6 => Ipv6Addr::new(0xfd00, range.into(), 0, 0, 0, 0, 0, number).into(),
        }
    }

    fn range(&self, range: u8) -> String {
        format!("{}/{}", self.address(range, 0), if self.family == Family::V4 { 16 } else { 112 })
    }

    /// The address of the API server and of DNS.
    pub(super) fn node(&self) -> IpAddr {
        self.address(NODE, 1)
    }

    pub(super) fn service_range(&self) -> String {
        self.range(SERVICES)
    }

    /// The address of the Service `kubernetes`.
    pub(super) fn api_service(&self) -> IpAddr {
        self.address(SERVICES, 1)
    }

    pub(super) fn add_address(&self, address: IpAddr) {
        ip(&format!("address replace {address} dev lo{}\n", self.no_dad()));
    }

    /// Makes an address of IPv6 usable at once.
    fn no_dad(&self) -> &'static str {
        if self.family == Family::V4 { "" } else { " nodad" }
    }

    pub(super) fn add_pod(&self) -> Sandbox {
        let number = self.pods.fetch_add(1, Ordering::Relaxed) + 1;
        let address = self.address(PODS, number);
        let cable = format!("pod{number}");
        let no_dad = self.no_dad();
        let gateway = if self.family == Family::V4 { "169.254.1.1" } else { "fe80::1" };
        let node = File::open("/proc/thread-self/ns/net").expect("a thread has a network namespace");
        let create = || {
            enter_new_namespace();
            ip(&format!(
                "link set lo up\nlink add eth0 type veth peer name {cable} netns {}\naddress add {address} dev eth0{no_dad}\n\
                 link set eth0 up\nroute add {gateway} dev eth0\nroute add default via {gateway} dev eth0\n",
                path(&node)
            ));
            File::open("/proc/thread-self/ns/net").expect("a thread has a network namespace")
        };
        let namespace = std::thread::scope(|scope| scope.spawn(create).join()).expect("the pod gets its network");
        ip(&format!(
            "address add {gateway} dev {cable}{no_dad}\nlink set {cable} up\nroute add {address} dev {cable} src {}\n",
            self.node()
        ));
        Sandbox { namespace, cable, ip: address }
    }
}

impl Sandbox {
    /// The path by which other processes enter the namespace.
    pub(super) fn path(&self) -> String {
        path(&self.namespace)
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Sockets that are still closing would keep the namespace and its cable. A failure only leaves them a little longer.
        let _ = run(&["ip", "link", "delete", &self.cable], "");
    }
}

fn path(namespace: &File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd())
}

fn enter_new_namespace() {
    // SAFETY: The call is unsafe only with the flag FILES, which would give this thread other descriptors than the rest.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.expect("root may create network namespaces");
}

fn ip(lines: &str) {
    run(&["ip", "-batch", "-"], lines).unwrap_or_else(|error| panic!("{lines}{error}"));
}
