//! The one check of a deployment: whether all hosts agree. Each step returns the first flaw that it finds.
//!
//! [`Hosts::check_agreement`] includes [`Hosts::check_roles`], and that includes [`Hosts::check_links`]. An operator who is about to
//! start or reset Sentinels can wait only for these first steps.

use std::collections::{BTreeMap, BTreeSet};

use super::questions::Info;
use super::sentinels::NAME;
use super::{Hosts, Origin};
use crate::harness::deployment::Program;
use crate::router::Discovery;
use crate::{Server, await_result, field};

type Verdict = Result<(), String>;

/// The hosts of the primaries, each with those of its linked replicas.
pub(crate) type Shards = BTreeMap<usize, Vec<usize>>;

fn require(is_so: bool, host: usize, flaw: &str) -> Verdict {
    if is_so { Ok(()) } else { Err(format!("host {host} {flaw}")) }
}

impl Hosts {
    /// Waits until each server leads or follows, and all hosts and Sentinels report the same roles.
    ///
    /// # Panics
    /// If that takes more than 60 s. The message has the last flaw.
    #[track_caller]
    pub fn await_agreement(&self) {
        let check = || match &self.origin {
            Origin::Store => self.check_store(),
            Origin::Trial(_) => self.tool("status").result().map(drop),
            Origin::Joining(seeds) => {
                self.check_whole()?;
                self.check_agreement()?;
                let count = self.hosts().len().to_string();
                let counts_all = |node: &Server| !seeds.do_all_vote() || node.cluster_info("cluster_voters") == count;
                if self.running().all(counts_all) { Ok(()) } else { Err("a node counts other voters".to_owned()) }
            }
            Origin::Given | Origin::Machines(_) => self.check_agreement().map(drop),
        };
        drop(await_result("the hosts agree", check, Result::is_ok));
    }

    /// Checks the roles, and that all Sentinels, or all nodes of a cluster, know the same deployment.
    pub(crate) fn check_agreement(&self) -> Result<Shards, String> {
        let shards = self.check_roles()?;
        for host in self.sentinels() {
            self.check_sentinel(host)?;
            let quorum = self.say(host, &format!("SENTINEL CKQUORUM {NAME}"))?;
            require(quorum.starts_with("OK"), host, "has no quorum")?;
        }
        if self.is_cluster() {
            let mut first = None;
            for host in self.servers() {
                let view = shared_part(&self.say(host, "CLUSTER NODES")?);
                require(!view.iter().any(|line| line.contains("handshake")), host, "still greets a node")?;
                let first = first.get_or_insert_with(|| view.clone());
                require(*first == view, host, &format!("reports {view:#?}, and another {first:#?}"))?;
            }
        }
        Ok(shards)
    }

    /// Checks that a Sentinel knows all other Sentinels and all replicas, and has no doubt about the primary.
    pub(crate) fn check_sentinel(&self, host: usize) -> Verdict {
        // Sentinels remember a process that a test has killed.
        let known = if self.has_machines() {
            [self.sentinels().len(), self.servers().len()]
        } else {
            [self.sentinels.len(), self.servers.len()]
        };
        let [others, replicas] = known.map(|count| (count - 1).to_string());
        let view = self.view_of(host);
        for (name, wanted) in [("num-other-sentinels", &*others), ("num-slaves", &replicas), ("flags", "master")] {
            let found = view.get(name);
            require(found == Some(wanted), host, &format!("has {name} {found:?} instead of {wanted}"))?;
        }
        Ok(())
    }

    /// Checks the links, and that clients can find the primaries.
    pub(crate) fn check_roles(&self) -> Result<Shards, String> {
        let shards = self.check_links()?;
        if self.is_cluster() {
            for host in self.servers() {
                let info = self.info(host, "CLUSTER INFO");
                let lacks_slots = self.has_machines() && info.number("cluster_slots_ok") != Some(16384);
                require(info.get("cluster_state") == Some("ok") && !lacks_slots, host, "reports the cluster as down")?;
            }
            return Ok(shards);
        }
        let [&primary] = Vec::from_iter(shards.keys())[..] else {
            return Err(format!("the hosts {:?} lead", shards.keys()));
        };
        let directory = self.directory.get();
        if directory.discovery == Discovery::Configured {
            require(directory.seeds[0] == self.process(primary).address(), primary, "is unknown to the clients")?;
        }
        let mut dissenters = self.sentinels();
        dissenters.retain(|host| self.named_by(*host) != Some(primary));
        // A Sentinel of Redis that ends its failover after a newer one takes the new epoch for its own choice. It
        // disagrees until the next failover.
        match dissenters[..] {
            [] => Ok(shards),
            [host] if matches!(self.nodes.get(&host), Some((_, Program::Other(_)))) => Ok(shards),
            _ => Err(format!("the hosts {dissenters:?} don't know the primary")),
        }
    }

    /// Checks that each server leads, or is linked to a primary.
    pub(crate) fn check_links(&self) -> Result<Shards, String> {
        let mut shards = Shards::new();
        let mut replicas = Vec::new();
        for host in self.servers() {
            let info = Info(self.say(host, "INFO replication")?);
            if let Some((name, port)) = info.get("master_host").zip(info.get("master_port")) {
                require(info.get("master_link_status") == Some("up"), host, "has no link")?;
                replicas.push((host, self.server_at(name, port)));
            } else {
                shards.insert(host, Vec::new());
            }
        }
        for (host, leader) in replicas {
            let followers = leader.and_then(|leader| shards.get_mut(&leader));
            followers.ok_or_else(|| format!("host {host} follows no primary"))?.push(host);
        }
        for (&host, replicas) in &shards {
            // Each topology on machines has replicas.
            require(!replicas.is_empty() || !self.has_machines(), host, "has no replica")?;
            // Backups and links count as replicas, too.
            let online = self.say(host, "INFO replication")?.matches("state=online").count();
            require(online >= replicas.len(), host, "does not lead all its replicas yet")?;
        }
        Ok(shards)
    }

    /// A Sentinel that names a replica as the primary, although all have ended their failovers with the same epoch.
    pub(crate) fn stuck_sentinel(&self) -> Option<usize> {
        let epoch = |host: &usize| {
            let view = self.view_of(*host);
            view.number("config-epoch").filter(|_| view.get("flags").is_some_and(|flags| !flags.contains("failover")))
        };
        let sentinels = self.sentinels();
        let shards = self.check_links().ok()?;
        let epochs: BTreeSet<i64> = sentinels.iter().map(epoch).collect::<Option<_>>()?;
        let is_right = |host: &usize| self.named_by(*host).is_some_and(|named| shards.contains_key(&named));
        let (right, wrong): (Vec<usize>, Vec<usize>) = sentinels.into_iter().partition(is_right);
        wrong.first().copied().filter(|_| epochs.len() == 1 && right.len() > wrong.len())
    }

    fn is_cluster(&self) -> bool {
        self.servers().into_iter().any(|host| self.info(host, "INFO cluster").get("cluster_enabled") == Some("1"))
    }

    /// Checks that every node serves all slots, has slots or a copy, and knows exactly the running nodes.
    ///
    /// # Errors
    /// The first flaw.
    pub fn check_whole(&self) -> Verdict {
        let count = self.running().count().to_string();
        for host in self.hosts() {
            let node = self.node(host);
            require(!node.own_slots().is_empty() || node.is_linked(), host, "has no work")?;
            let info = node.ask("CLUSTER INFO");
            for (name, wanted) in
                [("cluster_known_nodes", &*count), ("cluster_slots_ok", "16384"), ("cluster_state", "ok")]
            {
                require(field(&info, name) == wanted, host, &format!("lacks {name} {wanted}"))?;
            }
        }
        Ok(())
    }

    /// Each three hosts are a shard. The status may have a warning, because a former primary has set its last writes aside.
    fn check_store(&self) -> Verdict {
        let status = self.status();
        let is_whole = status.is_ok() && 3 * status.out.matches("sync set of 3").count() == self.running().count();
        if is_whole { Ok(()) } else { Err(status.said()) }
    }
}

/// CLUSTER NODES without the parts that differ from node to node: `myself`, the times of the last heartbeats, and its moving slots.
fn shared_part(nodes: &str) -> BTreeSet<String> {
    let line = |line: &str| {
        let mut words: Vec<String> = line.replace("myself,", "").split(' ').map(str::to_owned).collect();
        words.drain(4..6);
        words.retain(|word| !word.ends_with(']'));
        words.join(" ")
    };
    nodes.lines().map(line).collect()
}
