//! The one wait for a deployment: until all running hosts agree. Each check returns the first flaw that it finds.

use std::collections::BTreeSet;

use super::sentinels::{NAME, check_view};
use super::{Hosts, Origin};
use crate::{Server, await_result, field};

type Verdict = Result<(), String>;

fn require(is_so: bool, server: &Server, flaw: &str) -> Verdict {
    if is_so { Ok(()) } else { Err(format!("port {} {flaw}", server.port())) }
}

impl Hosts {
    /// Waits until each server leads or follows, and all hosts and Sentinels report the same roles. In a cluster, no slot may be
    /// moving key by key, because only its two nodes report that.
    ///
    /// # Panics
    /// If that takes more than 60 s. The message has the last flaw.
    #[track_caller]
    pub fn await_agreement(&self) {
        drop(await_result("the hosts agree", || self.check_agreement(), Result::is_ok));
    }

    fn check_agreement(&self) -> Verdict {
        match &self.origin {
            Origin::Store => self.check_store(),
            Origin::Trial(_) => self.tool("status").result().map(drop),
            Origin::Joining(seeds) => {
                self.check_whole()?;
                self.check_cluster()?;
                if seeds.do_all_vote() { self.check_voters() } else { Ok(()) }
            }
            Origin::Given if self.running().any(|server| server.info("cluster_enabled") == "1") => self.check_cluster(),
            Origin::Given => self.check_replicas(),
            Origin::Machines(_) => panic!("only their Deployment has the login of these hosts"),
        }
    }

    /// One server leads all others, and all Sentinels name it.
    fn check_replicas(&self) -> Verdict {
        let primary = self.running().find(|server| server.is_primary()).ok_or("no server leads")?;
        let replicas = Vec::from_iter(self.running().filter(|server| server.address() != primary.address()));
        let online = primary.try_ask("INFO replication").matches("state=online").count();
        require(online == replicas.len(), primary, "does not lead all others")?;
        for replica in &replicas {
            require(replica.is_linked(), replica, "has no link")?;
        }
        // With `tls-replication`, replicas and Sentinels know the primary by its TLS port.
        let port = replicas.first().map_or(Some(primary.port()), |replica| replica.info("master_port").parse().ok());
        for sentinel in self.sentinels.iter().filter(|sentinel| sentinel.is_started()) {
            require(sentinel.named_primary() == port, sentinel, "names another primary")?;
            check_view(self.sentinels.len(), self.servers.len(), |name| sentinel.field(name))
                .map_err(|flaw| format!("port {} {flaw}", sentinel.port()))?;
            let quorum = sentinel.try_ask(&format!("SENTINEL CKQUORUM {NAME}"));
            require(quorum.starts_with("OK"), sentinel, "has no quorum")?;
        }
        Ok(())
    }

    /// All nodes serve clients, and report the same cluster.
    fn check_cluster(&self) -> Verdict {
        let first = self.running().next().map(view_of);
        for node in self.running() {
            require(node.is_cluster_ok(), node, "reports the cluster as down")?;
            require(node.is_primary() || node.is_linked(), node, "has no link")?;
            let view = view_of(node);
            let is_known = |other: &Server| view.iter().any(|line| line.starts_with(&other.id()));
            require(self.running().all(is_known), node, "does not know all nodes")?;
            require(!view.iter().any(|line| line.contains("handshake")), node, "still greets a node")?;
            require(first.as_ref() == Some(&view), node, &format!("reports {view:#?}, and another {first:#?}"))?;
        }
        Ok(())
    }

    /// Checks that every node serves all slots, has slots or a copy, and knows exactly the running nodes.
    ///
    /// # Errors
    /// The first flaw.
    pub fn check_whole(&self) -> Verdict {
        let count = self.running().count().to_string();
        for node in self.running() {
            require(!node.own_slots().is_empty() || node.is_linked(), node, "has no work")?;
            let info = node.ask("CLUSTER INFO");
            for (name, wanted) in
                [("cluster_known_nodes", &*count), ("cluster_slots_ok", "16384"), ("cluster_state", "ok")]
            {
                require(field(&info, name) == wanted, node, &format!("lacks {name} {wanted}"))?;
            }
        }
        Ok(())
    }

    fn check_voters(&self) -> Verdict {
        let count = self.running().count().to_string();
        self.running()
            .try_for_each(|node| require(node.cluster_info("cluster_voters") == count, node, "counts other voters"))
    }

    /// Each three hosts are a shard. The status may have a warning, because a former primary has set its last writes aside.
    fn check_store(&self) -> Verdict {
        let status = self.status();
        let is_whole = status.is_ok() && 3 * status.out.matches("sync set of 3").count() == self.running().count();
        if is_whole { Ok(()) } else { Err(status.said()) }
    }
}

/// CLUSTER NODES without the parts that differ from node to node: `myself`, and the times of the last heartbeats.
fn view_of(node: &Server) -> BTreeSet<String> {
    let line = |line: &str| {
        let mut words: Vec<String> = line.replace("myself,", "").split(' ').map(str::to_owned).collect();
        words.drain(4..6);
        words.join(" ")
    };
    node.ask("CLUSTER NODES").lines().map(line).collect()
}
