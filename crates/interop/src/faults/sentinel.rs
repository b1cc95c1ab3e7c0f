//! Tests a primary, two replicas and three Sentinels under network faults.

mod cases;
mod table;
mod writers;

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use quorate_client::Reply;

pub use cases::{CASES, Case, Plan, run};
pub use table::{Row, table};

use super::hosts::Hosts;
use super::{Lan, mode, text};

/// The name by which the Sentinels know the primary.
const NAME: &str = "faults";
const SERVERS: usize = 3;
const SENTINELS: usize = 3;
/// The host on which only clients run.
const CLIENTS: usize = SERVERS + SENTINELS;
const HOSTS: usize = CLIENTS + 1;
const SERVER_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;
/// Maximum time until new Sentinels must be able to handle a fault.
const EARLY: Duration = Duration::from_secs(3);

pub struct Deployment {
    hosts: Hosts,
    down_after: Duration,
}

impl Deployment {
    /// Starts the processes, each on a host of its own, and waits until they know each other.
    ///
    /// # Errors
    /// The reason if this process can't create namespaces, or the deployment does not work within the time limits.
    pub fn start(plan: &Plan, lines: &str) -> Result<Deployment, String> {
        let mut deployment = Deployment { hosts: Hosts::create(HOSTS)?, down_after: plan.down_after };
        for index in 0..SERVERS {
            let follows = if index == 0 { String::new() } else { format!("replicaof {} {SERVER_PORT}\n", Lan::ip(0)) };
            deployment.hosts.configure_server(
                index,
                SERVER_PORT,
                &format!("{follows}{}{lines}", mode(plan.is_durable)),
            )?;
            deployment.start_server(index)?;
        }
        for index in 0..SENTINELS {
            deployment.start_sentinel(index, &format!("sentinel myid {:040x}\n", index + 1))?;
        }
        deployment.hosts.await_that("the servers and Sentinels know each other", || deployment.is_ready())?;
        if plan.is_durable {
            let has_all = || deployment.hosts.sync_set(0, SERVER_PORT) == Some((SERVERS, 5));
            deployment.hosts.await_that("the shard has five voters", has_all)?;
        }
        Ok(deployment)
    }

    fn start_server(&mut self, index: usize) -> Result<(), String> {
        self.hosts.start(index, "server")?;
        self.hosts.await_that("a server answers", || self.server(index, &["PING"]).is_some())
    }

    /// Starts a Sentinel without earlier state, with `lines` in its configuration. If they contain no ID, it first has
    /// to hear from all other Sentinels, because it may have lost a vote.
    fn start_sentinel(&mut self, index: usize, lines: &str) -> Result<(), String> {
        let text = format!(
            "port {SENTINEL_PORT}\nbind {}\nprotected-mode no\n{lines}sentinel monitor {NAME} {} {SERVER_PORT} 2\n\
             sentinel down-after-milliseconds {NAME} {}\nsentinel failover-timeout {NAME} 20000\n",
            Lan::ip(SERVERS + index),
            Lan::ip(0),
            self.down_after.as_millis()
        );
        self.hosts.configure(SERVERS + index, &text)?;
        self.hosts.start(SERVERS + index, "sentinel")
    }

    /// Replaces all Sentinels by new ones, and waits until all of these take part in elections.
    fn renew_sentinels(&mut self) -> Result<(), String> {
        (0..SENTINELS).for_each(|index| self.hosts.kill(SERVERS + index));
        let begun = Instant::now();
        (0..SENTINELS).try_for_each(|index| self.start_sentinel(index, ""))?;
        let can_vote = |index| {
            let told = self.sentinel(index, &["SENTINEL", "CKQUORUM", NAME]).and_then(text);
            told.is_some_and(|told| told.starts_with("OK 3 usable"))
        };
        let are_ready = || (0..SENTINELS).all(can_vote) && self.is_ready();
        self.hosts.await_that("the new Sentinels guard the primary", are_ready)?;
        let time = begun.elapsed().as_millis();
        if time > EARLY.as_millis() {
            return Err(format!("new Sentinels need {time} ms to guard the primary"));
        }
        Ok(())
    }

    fn server(&self, index: usize, words: &[&str]) -> Option<Reply> {
        self.hosts.ask(index, SERVER_PORT, words)
    }

    fn info(&self, index: usize, field: &str) -> Option<String> {
        self.hosts.info(index, SERVER_PORT, "replication", field)
    }

    fn sentinel(&self, index: usize, words: &[&str]) -> Option<Reply> {
        self.hosts.ask(SERVERS + index, SENTINEL_PORT, words)
    }

    /// The server that a Sentinel names as the primary.
    fn named_by(&self, index: usize) -> Option<usize> {
        let reply = self.sentinel(index, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME])?;
        let address = address(&reply)?;
        (0..SERVERS).find(|server| Lan::ip(*server) == address)
    }

    fn field(&self, index: usize, name: &str) -> Option<String> {
        field(self.sentinel(index, &["SENTINEL", "MASTER", NAME])?, name)
    }

    fn is_ready(&self) -> bool {
        let knows = |index| {
            self.field(index, "num-other-sentinels").as_deref() == Some("2")
                && self.field(index, "num-slaves").as_deref() == Some("2")
                && self.field(index, "flags").as_deref() == Some("master")
        };
        (0..SENTINELS).all(knows) && self.is_healed() && self.info(0, "tenure").as_deref() == Some("confirmed")
    }

    /// Whether all Sentinels name the same primary, and the other servers follow it.
    fn is_healed(&self) -> bool {
        let Some(primary) = self.named_by(0) else { return false };
        let follows = |index| {
            self.info(index, "master_host") == Some(Lan::ip(primary).to_string())
                && self.info(index, "master_link_status").as_deref() == Some("up")
        };
        (1..SENTINELS).all(|index| self.named_by(index) == Some(primary))
            && self.info(primary, "role").as_deref() == Some("master")
            && (0..SERVERS).filter(|index| *index != primary).all(follows)
    }
}

/// The value of a field in a reply to SENTINEL MASTER.
pub(crate) fn field(reply: Reply, name: &str) -> Option<String> {
    let Reply::Array(items) = reply else { return None };
    let texts: Vec<String> = items.into_iter().filter_map(text).collect();
    texts.chunks(2).find(|pair| pair[0] == name).map(|pair| pair[1].clone())
}

/// The IP address in a reply to GET-MASTER-ADDR-BY-NAME.
pub(crate) fn address(reply: &Reply) -> Option<Ipv4Addr> {
    let Reply::Array(items) = reply else { return None };
    let [Reply::Bulk(host), _] = &items[..] else { return None };
    std::str::from_utf8(host).ok()?.parse().ok()
}
