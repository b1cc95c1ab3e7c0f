//! Runs a deployment with Sentinels. Its servers and Sentinels, ours or Redis', are processes that tests kill, freeze
//! and restart.

use std::fmt::Write as _;

use quorate_client::Reply;

use crate::{Make, Server, await_that, is_redis_installed};

/// The name by which the Sentinels know the primary.
pub const NAME: &str = "mymaster";

/// Questions to a Sentinel.
impl Server {
    /// The port of the primary that this Sentinel names.
    pub fn named_primary(&self) -> Option<u16> {
        let Some(Reply::Array(items)) = self.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME]) else { return None };
        let [_, Reply::Bulk(port)] = &items[..] else { return None };
        std::str::from_utf8(port).ok()?.parse().ok()
    }

    /// Reads a field of this Sentinel's reply to SENTINEL MASTER.
    pub fn field(&self, name: &str) -> Option<String> {
        let Some(Reply::Array(items)) = self.call(&["SENTINEL", "MASTER", NAME]) else { return None };
        let texts: Vec<String> = items
            .into_iter()
            .filter_map(|item| match item {
                Reply::Bulk(text) => Some(String::from_utf8_lossy(&text).into_owned()),
                _ => None,
            })
            .collect();
        texts.chunks(2).find(|pair| pair[0] == name).map(|pair| pair[1].clone())
    }
}

#[derive(Debug)]
pub struct Deployment {
    /// The first one is the primary at the beginning.
    pub servers: Vec<Server>,
    pub sentinels: Vec<Server>,
}

impl Deployment {
    /// Starts a deployment, and waits until all processes know each other. Each Sentinel gets `lines` in its
    /// configuration. If this needs Redis and it is not installed, prints a line and returns `None`.
    ///
    /// # Panics
    /// If the processes do not find each other.
    pub fn start(servers: &[Make], sentinels: &[Make], lines: &str) -> Option<Deployment> {
        Deployment::start_with(servers, "", sentinels, lines)
    }

    /// Like [`Deployment::start`], with `server_lines` in the configuration of each server.
    ///
    /// # Panics
    /// If the processes do not find each other.
    pub fn start_with(servers: &[Make], server_lines: &str, sentinels: &[Make], lines: &str) -> Option<Deployment> {
        if servers.iter().chain(sentinels).any(|make| *make == Make::Redis) && !is_redis_installed() {
            return None;
        }
        let options = format!("repl-diskless-sync-delay 0\nenable-debug-command yes\n{server_lines}");
        let mut all: Vec<Server> = vec![Server::configured(servers[0], &options)];
        let port = all[0].port();
        for make in &servers[1..] {
            all.push(Server::configured(*make, &format!("{options}\nreplicaof 127.0.0.1 {port}")));
        }
        let quorum = sentinels.len() / 2 + 1;
        let mut text = String::new();
        write!(text, "sentinel monitor {NAME} 127.0.0.1 {port} {quorum}\n{lines}").expect("strings accept all text");
        // A Sentinel of ours that starts without an ID abstains from elections for a while, because it may have lost
        // its state.
        let id = |number: usize| format!("{:040x}", u128::from(port) << 8 | number as u128);
        let start =
            |(number, make): (usize, &Make)| Server::sentinel(*make, &format!("sentinel myid {}\n{text}", id(number)));
        let sentinels = sentinels.iter().enumerate().map(start).collect();
        let deployment = Deployment { servers: all, sentinels };
        deployment.await_discovery();
        Some(deployment)
    }

    /// Waits until every Sentinel knows all others and all replicas, and the replicas are linked.
    ///
    /// # Panics
    /// If a step takes more than 60 s.
    pub fn await_discovery(&self) {
        let (others, replicas) = ((self.sentinels.len() - 1).to_string(), (self.servers.len() - 1).to_string());
        for sentinel in &self.sentinels {
            await_that("the Sentinels know each other", || {
                let field = |name| sentinel.field(name);
                (field("num-other-sentinels"), field("num-slaves")) == (Some(others.clone()), Some(replicas.clone()))
                    && field("flags").as_deref() == Some("master")
                    && matches!(sentinel.call(&["SENTINEL", "CKQUORUM", NAME]), Some(Reply::Simple(_)))
            });
        }
        self.await_links();
    }

    /// Waits until all servers but one are linked replicas.
    ///
    /// # Panics
    /// If that takes more than 60 s.
    pub fn await_links(&self) {
        let wanted = self.servers.len() - 1;
        await_that("the replicas are linked", || {
            self.servers.iter().filter(|server| server.is_linked()).count() == wanted
        });
    }

    /// Waits until all Sentinels name the same new primary, and that server leads. `old` is the port of the old one.
    /// Returns the new one's index in `servers`.
    ///
    /// # Panics
    /// If that takes more than 60 s.
    pub fn await_successor(&self, old: u16) -> usize {
        let mut found = None;
        await_that("all Sentinels name the same new primary", || {
            let mut named: Vec<Option<u16>> = self.sentinels.iter().map(Server::named_primary).collect();
            named.dedup();
            let [Some(port)] = named[..] else { return false };
            found = self.servers.iter().position(|server| server.port() == port);
            let leads = |index: usize| self.servers[index].info("role") == "master";
            port != old && found.is_some_and(leads)
        });
        found.expect("the primary was found")
    }

    /// Waits until all Sentinels name the same primary, and all other servers follow it. Returns its index in
    /// `servers`.
    ///
    /// # Panics
    /// If a step takes more than 60 s.
    pub fn await_stable_roles(&self) -> usize {
        let mut found = None;
        let replicas = (self.servers.len() - 1).to_string();
        await_that("one server leads all others, and all Sentinels name it", || {
            let mut named: Vec<Option<u16>> = self.sentinels.iter().map(Server::named_primary).collect();
            named.dedup();
            let [Some(port)] = named[..] else { return false };
            found = self.servers.iter().position(|server| server.port() == port);
            let leads = |index: usize| {
                let info = |field| self.servers[index].info(field);
                info("role") == "master" && info("connected_slaves") == replicas
            };
            found.is_some_and(leads)
        });
        self.await_links();
        found.expect("the primary was found")
    }
}
