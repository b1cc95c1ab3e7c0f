//! Adds servers to a deployment, removes them, and moves replicas, as the manual says.

use super::day::{Step, Target};
use super::site::{Done, Site};
use crate::harness::Topology;
use crate::harness::deployment::Role;
use crate::sentinels::NAME;

impl Site {
    /// Prepares a new machine with an empty directory, and returns its host.
    pub(super) fn provide(&mut self, role: Role, primary: usize) -> Done<usize> {
        let free = (0..self.deployment.client_host()).find(|host| !self.deployment.nodes.contains_key(host));
        let host = free.ok_or_else(|| "the day has no spare host".to_owned())?;
        let program = self.program(host, role)?;
        self.deployment.nodes.insert(host, (role, program));
        // A new machine does not inherit the address of the one that has left this host.
        if self.deployment[host].directory().exists() {
            self.deployment.remove_files(host, |_| true);
            if self.model.topology != Topology::StorePairs {
                self.deployment.renumber(host)?;
            }
        }
        self.configure(host, primary);
        Ok(host)
    }

    /// Starts a server that becomes a replica of `primary`, unless the balancer decides otherwise.
    pub(super) fn add_replica(&mut self, primary: usize) -> Done {
        let host = self.provide(Role::Server, primary)?;
        self.start(&[host])?;
        self.introduce(host, primary)?;
        self.deployment.tell_clients(primary);
        if self.deployment.sentinels().is_empty() {
            return Ok(());
        }
        // howto/sentinels.md: Sentinels miss a replica that first connects to a primary which they have replaced.
        self.outlast_interruption()?;
        if self.was_interrupted {
            let primary = self.wait("the Sentinels' primary leads", |site| {
                let named = site.deployment.named_by(site.deployment.sentinels()[0]);
                named.filter(|host| site.deployment.primaries() == [*host]).ok_or_else(|| "none does".to_owned())
            })?;
            if primary != host {
                self.follow(host, primary)?;
            }
        }
        Ok(())
    }

    /// Makes an empty node a replica in a cluster that does not find it by itself.
    pub(super) fn introduce(&mut self, host: usize, primary: usize) -> Done {
        // The table in an old directory would name nodes that have left.
        self.old_directories.clear();
        if self.model.topology != Topology::Cluster {
            return Ok(());
        }
        let new = self.deployment.endpoint(host);
        let entry = self.deployment.endpoint(primary);
        let id = self.id(primary)?;
        self.tool(&format!("cluster add-node {new} {entry} --replica-of {id}"))
    }

    /// Takes a server out of the deployment, and stops it for good.
    fn remove(&mut self, host: usize) -> Done {
        self.old_directories.clear();
        let topology = self.model.topology;
        if topology.forms_itself() {
            self.tool(&format!("cluster leave {} --timeout 60", self.deployment.endpoint(host)))?;
            self.stop(&[host])?;
        } else if topology.is_cluster() {
            let entry = self.entry(host);
            let id = self.id(host)?;
            self.tool(&format!("cluster del-node {entry} {id}"))?;
            self.stop(&[host])?;
        } else {
            self.take_down(host)?;
            self.retire(host)?;
        }
        self.deployment.nodes.remove(&host);
        if topology.is_cluster() {
            self.deployment.tell_clients(host);
        }
        self.reset_sentinels()
    }

    /// durable.md: takes the vote from a server that has stopped for good. The last release has no command for that.
    fn retire(&mut self, host: usize) -> Done {
        if !self.deployment.layout.is_durable {
            return Ok(());
        }
        self.outlast_interruption()?;
        let orders = [self.deployment.endpoint(host), self.deployment.address(host).to_string()]
            .map(|name| format!("SYNCSET RETIRE {name}"));
        self.wait("the primary retires the server", |site| {
            let primary = *site.deployment.primaries().first().ok_or("no server leads")?;
            match site.deployment.order(primary, &orders[0]).or_else(|_| site.deployment.order(primary, &orders[1])) {
                Err(why) if why.to_lowercase().contains("unknown subcommand") => Ok(()),
                // A shard with enough other voters has removed it already.
                Err(why) if why.contains("No voter has this address") => Ok(()),
                done => done,
            }
        })
    }

    /// Lets each Sentinel in turn forget the replicas that are gone.
    pub(super) fn reset_sentinels(&mut self) -> Done {
        for sentinel in self.deployment.sentinels() {
            self.outlast_interruption()?;
            self.wait("the Sentinels know the primary", |site| site.deployment.check_roles())?;
            // howto/replace.md: in the middle of its failover, a Sentinel of Redis would keep the old primary for good.
            self.wait("the failover has ended", |site| match site.deployment.view_of(sentinel).get("flags") {
                Some(flags) if !flags.contains("failover_in_progress") => Ok(()),
                flags => Err(format!("the Sentinel on host {sentinel} has the flags {flags:?}")),
            })?;
            self.note("sleep 3");
            self.order(sentinel, &format!("SENTINEL RESET {NAME}"))?;
            self.wait("a Sentinel finds the others again", |site| site.deployment.check_sentinel(sentinel))?;
        }
        Ok(())
    }

    /// Removes a server whose shard stays.
    fn remove_from_shard(&mut self, host: usize) -> Done {
        if self.model.topology == Topology::Cluster && self.deployment.leads(host) {
            self.hand_over(host)?;
            self.settle()?;
        }
        self.remove(host)
    }

    pub(super) fn remove_node(&mut self, step: Step) -> Done {
        let largest = self.heal()?.into_iter().max_by_key(|(_, replicas)| replicas.len());
        let (primary, replicas) = largest.unwrap_or_default();
        let replica = step.choose(&replicas).filter(|_| step.target() != Target::Primary);
        self.remove_from_shard(replica.unwrap_or(primary))
    }

    pub(super) fn replace_node(&mut self, step: Step) -> Done {
        let old = self.target(step, true)?;
        let primary = self.primary_of(old)?;
        self.add_replica(primary)?;
        self.settle()?;
        self.remove_from_shard(old)
    }

    /// The primary of a server's shard, in a deployment that is whole.
    pub(super) fn primary_of(&mut self, host: usize) -> Done<usize> {
        Ok(self.heal()?.into_iter().find(|(_, replicas)| replicas.contains(&host)).map_or(host, |shard| shard.0))
    }

    /// durable.md: a primary needs its replica before it can take writes. Otherwise the slots may come first.
    pub(super) fn add_shard(&mut self, step: Step) -> Done {
        if self.model.topology.has_profile() {
            // hosts.md: three further hosts become a shard.
            for _ in 0..self.model.copies() {
                self.add_replica(0)?;
            }
            return Ok(());
        }
        let primary = self.provide(Role::Server, 0)?;
        self.start(&[primary])?;
        let new = self.deployment.endpoint(primary);
        let entry = self.entry(primary);
        let has_slots_first = step.is_quick() && !self.deployment.layout.is_durable;
        self.tool(&format!("cluster add-node {new} {entry}{}", if has_slots_first { "" } else { " --no-rebalance" }))?;
        self.add_replica(primary)?;
        self.heal()?;
        self.tool(&format!("cluster rebalance {entry}"))
    }

    /// The primary leaves first, and its replica follows another one until it leaves, too.
    pub(super) fn remove_shard(&mut self, step: Step) -> Done {
        if self.model.topology.has_profile() {
            for _ in 0..self.model.copies() {
                self.remove_node(step)?;
            }
            return Ok(());
        }
        let shards = self.heal()?;
        let pairs = Vec::from_iter(shards.iter().filter(|(_, replicas)| replicas.len() == 1));
        let (primary, replicas) = step.choose(&pairs).ok_or_else(|| "no shard has exactly one replica".to_owned())?;
        self.remove(*primary)?;
        self.settle()?;
        self.remove_from_shard(replicas[0])
    }

    pub(super) fn move_replica(&mut self, step: Step) -> Done {
        let shards = step.rotate(Vec::from_iter(self.heal()?));
        let (first, first_replicas) = &shards[0];
        let (second, second_replicas) = &shards[1];
        let first_id = self.id(*first)?;
        let second_id = self.id(*second)?;
        self.order(first_replicas[0], &format!("CLUSTER REPLICATE {second_id}"))?;
        self.order(second_replicas[0], &format!("CLUSTER REPLICATE {first_id}"))
    }
}
