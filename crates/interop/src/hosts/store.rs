//! Founds a store with `quorate init shop`, and runs the operator's commands. `#` stands for the network in all lines.
//!
//! Host N has the address `#.N` and the directory `hostN`. Host 0 has no server: the operator and the clients work there.

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_client::Client;

use super::{Hosts, Origin};
use crate::harness::Lan;
use crate::{Process, Ran, Server, TIMEOUT, Talk as _, await_data, await_that, binary, is_redis_installed};

/// Whether `quorate status` has found no problem and no warning, and has printed `wanted`.
pub fn is_healthy(status: &Ran, wanted: &str) -> bool {
    status.is_ok() && status.out.contains(wanted) && !status.out.contains("with warnings")
}

/// Founding.
impl Hosts {
    /// A loopback network without a store.
    pub fn empty() -> Hosts {
        Hosts { origin: Origin::Store, ..Hosts::of(Vec::new()) }
    }

    /// The same with a network namespace for each of `count` hosts, and one for host 0.
    pub fn apart(count: usize) -> Hosts {
        let mut lan = Lan::create(count + 1).unwrap_or_else(|why| panic!("{why}"));
        // The first namespace has the address `#.1`.
        for host in 0..=count {
            lan.share(host, (host + count) % (count + 1));
        }
        let network = Lan::ip(0).to_string().trim_end_matches(".1").to_owned();
        Hosts { network, lan: Some(lan.into()), ..Hosts::empty() }
    }

    /// Starts a store on `count` hosts, with these options of `quorate init`. It may not have formed yet.
    #[must_use]
    pub fn found(mut self, count: usize, options: &str) -> Hosts {
        self.init(&format!("--hosts{} {options}", String::from_iter((1..=count).map(|host| format!(" #.{host}")))));
        self.start_all(1..=count);
        self
    }

    /// Three healthy hosts with TLS. `None` without redis-cli, which [`Hosts::ask`] needs.
    pub fn store(options: &str) -> Option<Hosts> {
        let shop = is_redis_installed().then(|| Hosts::empty().found(3, options))?;
        shop.await_health("3 nodes");
        Some(shop)
    }

    /// Three healthy hosts without TLS, with two network threads each.
    pub fn unencrypted() -> Hosts {
        let shop = Hosts { network_threads: "2", ..Hosts::empty() }.found(3, "--no-tls");
        shop.roles();
        shop
    }

    /// Runs `quorate init shop`, and returns its output.
    #[track_caller]
    pub fn init(&self, line: &str) -> String {
        let init = self.tool(&format!("init shop {line}"));
        init.require(0, "");
        init.said()
    }

    /// Like [`Hosts::start`], with another build.
    pub fn start_build(&mut self, host: usize, program: &OsStr) {
        let mut command = Command::new(program);
        command.arg("server").arg(self.home(host).join("quorate.conf"));
        self.start_as(host, command.args(["--network-threads", self.network_threads]));
    }

    /// Starts any command as the server of a host. Its output goes to the host's log.
    pub fn start_as(&mut self, host: usize, command: &mut Command) {
        self.server_of(host).kill();
        let process = self.within(host, || self.servers[host].launch_logged(command));
        self.adopt(host, process);
    }

    /// Takes a running program as the server of a host.
    pub fn adopt(&mut self, host: usize, process: Process) {
        self.server_of(host).process = Some(process);
    }

    fn server_of(&mut self, host: usize) -> &mut Server {
        for next in self.servers.len()..=host {
            let server = Server::in_directory(self.socket_address(next, 6380), self.path(&format!("host{next}")));
            self.servers.push(server);
        }
        &mut self.servers[host]
    }
}

/// The files.
impl Hosts {
    /// Replaces `#` by the network.
    pub fn expand(&self, text: &str) -> String {
        text.replace('#', &self.network)
    }

    /// The operator's working directory.
    pub fn place(&self) -> &Path {
        self.place.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.place.path().join(self.expand(name))
    }

    /// The directory of a host. The first call moves it away from the place where `quorate init` has written it.
    pub fn home(&self, host: usize) -> PathBuf {
        let home = self.path(&format!("host{host}"));
        if !home.exists() {
            let places = [format!("shop/#.{host}"), format!("shop/db{host}"), format!("west/#.{host}")];
            let written = places.map(|name| self.path(&name)).into_iter().find(|path| path.exists());
            fs::rename(written.expect("the host has a directory"), &home).expect("the directory can be moved");
        }
        home
    }

    #[track_caller]
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// Empty before `quorate init`.
    pub fn password(&self) -> String {
        fs::read_to_string(self.path("shop/password")).unwrap_or_default().trim().to_owned()
    }

    /// Adds lines to the config file in a directory.
    pub fn configure(&self, directory: &str, lines: &str) {
        let name = format!("{directory}/quorate.conf");
        fs::write(self.path(&name), self.read(&name) + &self.expand(lines) + "\n").expect("the file can be written");
    }

    /// Deletes the append-only files of a host.
    pub fn lose_data(&self, host: usize) {
        fs::remove_dir_all(self.servers[host].directory().join("appendonlydir")).expect("the host has such files");
    }
}

/// The operator and the clients.
impl Hosts {
    /// Runs a program with the store's password in its environment.
    pub fn run(&self, program: impl AsRef<Path>, line: &str) -> Ran {
        let mut command = Command::new(program.as_ref());
        command.args(self.expand(line).trim_end().split(' ')).current_dir(self.place());
        command.env_remove("REDISCLI_AUTH").env_remove("QUORATE_AUTH");
        if self.path("shop/password").exists() {
            command.env("REDISCLI_AUTH", self.password());
        }
        self.within(0, || Ran::of(&mut command))
    }

    /// The same for `quorate`.
    pub fn tool(&self, line: &str) -> Ran {
        self.run(binary(), line)
    }

    /// Like [`Hosts::tool`], for a command that must succeed. Returns its standard output.
    #[track_caller]
    pub fn must(&self, line: &str) -> String {
        self.tool(line).must()
    }

    /// Sends a request with redis-cli over TLS.
    pub fn ask(&self, host: usize, port: u16, line: &str) -> String {
        let line = format!("--tls --cacert shop/ca.crt -h #.{host} -p {port} {line}");
        self.run("redis-cli", &line).said().trim().to_owned()
    }

    /// Repeats a request at the client port until it gets this reply.
    #[track_caller]
    pub fn await_reply(&self, host: usize, line: &str, reply: &str) {
        await_data(&format!("{line} gives {reply} at host {host}"), || self.ask(host, 6379, line) == reply);
    }

    /// Repeats a write at the client port until the store takes it.
    #[track_caller]
    pub fn await_write(&self, host: usize, line: &str) {
        await_that(&format!("host {host} takes {line}"), || self.ask(host, 6379, line) == "OK");
    }

    pub fn socket_address(&self, host: usize, port: u16) -> SocketAddr {
        format!("{}.{host}:{port}", self.network).parse().expect("the network has such an address")
    }

    /// Connects without TLS, and logs in.
    pub fn client_at(&self, host: usize, port: u16) -> Client {
        self.log_in(self.socket_address(host, port))
    }

    /// The same at any address, such as that of a proxy.
    pub fn log_in(&self, address: SocketAddr) -> Client {
        let mut client = self.within(0, || Client::connect(address, TIMEOUT)).expect("the port is open");
        client.order(&format!("AUTH {}", self.password()));
        client
    }

    /// Starts a proxy with the directory for applications, and waits until it listens.
    pub fn proxy(&self, options: &str) -> Server {
        self.within(0, || Server::proxy(&format!("{} {options}", self.path("shop/application").display())))
    }

    fn has_tls(&self) -> bool {
        self.path("shop/ca.crt").exists()
    }

    pub fn status(&self) -> Ran {
        self.tool(if self.has_tls() { "status --tls --cacert shop/ca.crt #.1:6380" } else { "status shop" })
    }

    /// Waits until `quorate status` has no warning either, and prints `wanted`.
    #[track_caller]
    pub fn await_health(&self, wanted: &str) {
        await_that(&format!("the deployment is healthy, with {wanted}"), || is_healthy(&self.status(), wanted));
    }

    pub(super) fn reply_to_role(&self, host: usize) -> String {
        if self.has_tls() { self.ask(host, 6380, "role") } else { self.client_at(host, 6380).info("role") }
    }

    /// Waits for three healthy hosts. Returns the primary, and then the replicas.
    #[track_caller]
    pub fn roles(&self) -> [usize; 3] {
        self.await_health("sync set of 3");
        let mut hosts = [1, 2, 3];
        hosts.sort_by_cached_key(|host| !self.leads(*host));
        hosts
    }
}
