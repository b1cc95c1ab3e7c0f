//! Founds a cluster that forms by itself (`cluster-join`). Its hosts keep their ports when they lose their directories.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Hosts, Origin};
use crate::{Make, Server, await_data, free_port, localhost};

pub(crate) struct Seeds {
    /// The options of every node, without its ports.
    options: String,
    /// The arguments of `cluster-join`.
    addresses: String,
    bus_ports: BTreeMap<usize, u16>,
}

impl Seeds {
    pub(super) fn do_all_vote(&self) -> bool {
        self.options.contains("--cluster-vote always")
    }
}

impl Hosts {
    /// Starts no node yet. `cluster-join` names the hosts below `count`.
    pub fn with_seeds(count: usize, options: &str) -> Hosts {
        let options = format!("--cluster-enabled yes --network-threads 1 --cluster-node-timeout 3000 {options}");
        let seeds = Seeds { options, addresses: String::new(), bus_ports: BTreeMap::new() };
        let mut cluster = Hosts { origin: Origin::Joining(seeds), ..Hosts::of(Vec::new()) };
        cluster.name_seeds(count);
        cluster
    }

    /// Starts `count` nodes that are all seeds, and waits until they agree.
    pub fn joined(count: usize, options: &str) -> Hosts {
        let mut cluster = Hosts::with_seeds(count, options);
        cluster.start_all(0..count);
        cluster.agreed()
    }

    fn seeds(&mut self) -> &mut Seeds {
        let Origin::Joining(seeds) = &mut self.origin else { panic!("these hosts have no seeds") };
        seeds
    }

    /// The port of a host, and that of its bus. A new host gets them now.
    fn ports_of(&mut self, host: usize) -> (u16, u16) {
        let count = self.servers.len().max(host + 1);
        self.servers.resize_with(count, || Server::prepare(localhost(free_port())));
        (self.servers[host].port(), *self.seeds().bus_ports.entry(host).or_insert_with(free_port))
    }

    /// Lets `cluster-join` name the present addresses of the hosts below `count`, from each node's next start on.
    pub fn name_seeds(&mut self, count: usize) {
        let ports = (0..count).map(|host| self.ports_of(host));
        self.seeds().addresses = ports.map(|(port, bus)| format!(" 127.0.0.1:{port}@{bus}")).collect();
    }

    /// Like [`Hosts::start`], with more options.
    pub fn start_with(&mut self, host: usize, more: &str) {
        let (_, bus) = self.ports_of(host);
        let Seeds { options, addresses, .. } = self.seeds();
        let options = format!("--cluster-join{addresses} {options} --cluster-port {bus} {more}");
        self.servers[host].restart_as(Make::Ours, &Vec::from_iter(options.split_whitespace()));
    }

    /// Kills a host, and gives it an empty directory.
    pub(crate) fn lose_directory(&mut self, host: usize) {
        self.kill(host);
        self.servers[host] = Server::prepare(self.servers[host].address());
    }

    /// Kills a host, and gives it other ports.
    pub(crate) fn lose_address(&mut self, host: usize) {
        self.kill(host);
        self.servers[host].address.set_port(free_port());
        self.seeds().bus_ports.remove(&host);
    }

    /// The running hosts that own slots, and all others.
    pub fn owners_and_others(&self) -> (Vec<usize>, Vec<usize>) {
        self.hosts().into_iter().partition(|host| !self.node(*host).own_slots().is_empty())
    }

    /// Like [`Server::write_keys`], and waits until all replicas have the keys.
    pub fn write(&self, numbers: Range<usize>) {
        self.node(self.hosts()[0]).write_keys(numbers);
        for replica in self.hosts() {
            let Some(primary) = self.server_at("localhost", &self[replica].info("master_port")) else { continue };
            let written = self.offset(primary);
            await_data("the replica has the keys", || self.offset(replica) >= written);
        }
    }

    /// Fails the test if a key of [`Hosts::write`] lacks its value.
    #[track_caller]
    pub fn require_keys(&self, numbers: Range<usize>) {
        assert_eq!(self.node(self.hosts()[0]).lost_keys(numbers), [""; 0], "keys are lost");
    }
}
