//! Runs a deployment with Sentinels. Its servers and Sentinels, ours or Redis', are processes that tests kill, freeze
//! and restart.

use quorate_client::Reply;

use crate::{Make, Server, await_that, is_redis_installed, shown};

/// The name by which the Sentinels know the primary.
pub const NAME: &str = "mymaster";
/// Lines with which Sentinels fail over within seconds. Those of Redis would take half a minute.
pub const QUICK: &str = "sentinel down-after-milliseconds mymaster 1000\nsentinel failover-timeout mymaster 10000";

/// Questions to a Sentinel.
impl Server {
    /// The port of the primary that this Sentinel names.
    pub fn named_primary(&self) -> Option<u16> {
        let reply = self.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME])?;
        let [_, port @ Reply::Bulk(_)] = reply.items() else { return None };
        port.text().parse().ok()
    }

    /// Reads a field of this Sentinel's reply to SENTINEL MASTER.
    pub fn field(&self, name: &str) -> Option<String> {
        self.call(&["SENTINEL", "MASTER", NAME])?.field(name).map(shown)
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
        let text = format!("sentinel monitor {NAME} 127.0.0.1 {port} {quorum}\n{lines}");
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
        let others = self.sentinels.len().saturating_sub(1).to_string();
        let replicas = (self.servers.len() - 1).to_string();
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
        self.await_leader("all Sentinels name the same new primary", |leader| leader.port() != old)
    }

    /// Kills the first server, and returns the index of its successor.
    pub fn kill_primary(&mut self) -> usize {
        self.servers[0].kill();
        self.await_successor(self.servers[0].port())
    }

    /// Waits until all Sentinels name the same server, which leads and `is_wanted`. Returns its index in `servers`.
    fn await_leader(&self, what: &str, is_wanted: impl Fn(&Server) -> bool) -> usize {
        let mut found = None;
        await_that(what, || {
            let mut named: Vec<Option<u16>> = self.sentinels.iter().map(Server::named_primary).collect();
            named.dedup();
            found = self.servers.iter().position(|server| named == [Some(server.port())]);
            found.is_some_and(|index| is_wanted(&self.servers[index]) && self.servers[index].is_primary())
        });
        found.expect("the primary was found")
    }

    /// Waits until all Sentinels name the same primary, and all other servers follow it. Returns its index in
    /// `servers`.
    ///
    /// # Panics
    /// If a step takes more than 60 s.
    pub fn await_stable_roles(&self) -> usize {
        let replicas = (self.servers.len() - 1).to_string();
        let leads_all = |leader: &Server| leader.info("connected_slaves") == replicas;
        let index = self.await_leader("one server leads all others, and all Sentinels name it", leads_all);
        self.await_links();
        index
    }
}
