//! Tells whether the processes of a deployment work together. Each check returns the first flaw that it finds.

use std::collections::{BTreeMap, BTreeSet};

use super::Topology;
use super::deployment::Deployment;
use crate::router::{Discovery, texts};
use crate::sentinels::{NAME, check_view};

/// The reply to INFO or CLUSTER INFO; empty if there was none.
pub(crate) struct Info(String);

impl Info {
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        quorate_stdx::info::field(&self.0, name)
    }

    pub(crate) fn number(&self, name: &str) -> Option<i64> {
        self.get(name)?.parse().ok()
    }
}

/// The hosts of the primaries, each with those of its linked replicas.
pub(crate) type Shards = BTreeMap<usize, Vec<usize>>;

impl Deployment {
    pub(crate) fn info(&self, host: usize, request: &str) -> Info {
        Info(self.say(host, request).unwrap_or_default())
    }

    pub(crate) fn leads(&self, host: usize) -> bool {
        self.info(host, "INFO replication").get("role") == Some("master")
    }

    /// The servers that say that they are primaries.
    pub(crate) fn primaries(&self) -> Vec<usize> {
        self.servers().into_iter().filter(|host| self.leads(*host)).collect()
    }

    /// The other servers, also those that don't answer.
    pub(crate) fn replicas(&self) -> Vec<usize> {
        self.servers().into_iter().filter(|host| !self.leads(*host)).collect()
    }

    /// A server's offset in the replication log.
    pub(crate) fn offset(&self, host: usize) -> Option<i64> {
        self.info(host, "INFO replication").number("master_repl_offset")
    }

    /// The fields of a Sentinel's reply to SENTINEL MASTER; empty if there was none.
    pub(crate) fn view_of(&self, sentinel: usize) -> Info {
        let fields = self.call(sentinel, &["SENTINEL", "MASTER", NAME]).map(texts).unwrap_or_default();
        Info(fields.chunks(2).map(|pair| pair.join(":") + "\n").collect())
    }

    /// Whether the Sentinels have given a primary its leader lease.
    pub(crate) fn is_confirmed(&self, host: usize) -> bool {
        self.info(host, "INFO replication").get("tenure") == Some("confirmed")
    }

    /// The server that a Sentinel names as the primary.
    pub(crate) fn named_by(&self, sentinel: usize) -> Option<usize> {
        let reply = self.call(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME])?;
        let address = self.directory.lock().named_primary(reply)?;
        self.servers().into_iter().find(|server| self.address(*server) == address)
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

    /// The number of members and of voters in the sync set of a primary.
    pub(crate) fn sync_set(&self, host: usize) -> Option<(usize, usize)> {
        let info = self.call(host, &["SYNCSET", "INFO"])?;
        Some((info.field("sync-set")?.items().len(), info.field("voters")?.items().len()))
    }

    pub(crate) fn check_sentinels(&self) -> Result<(), String> {
        for host in self.sentinels() {
            self.check_sentinel(host)?;
        }
        Ok(())
    }

    pub(crate) fn check_sentinel(&self, host: usize) -> Result<(), String> {
        let view = self.view_of(host);
        let checked =
            check_view(self.sentinels().len(), self.servers().len(), |name| view.get(name).map(str::to_owned));
        checked.map_err(|flaw| format!("the Sentinel on host {host} {flaw}"))
    }

    /// Checks the links, and that clients can find the primaries.
    pub(crate) fn check_roles(&self) -> Result<Shards, String> {
        let shards = self.check_links()?;
        self.check_discovery(&shards).map(|()| shards)
    }

    /// Checks that each server leads or is linked to a primary, and that each primary has a replica.
    pub(crate) fn check_links(&self) -> Result<Shards, String> {
        let mut shards = Shards::new();
        let mut replicas = Vec::new();
        for host in self.servers() {
            let info = Info(self.say(host, "INFO replication")?);
            let leader = info.get("master_host").zip(info.get("master_port"));
            match leader.map(|(name, port)| self.directory.lock().resolve(name, port)) {
                None => drop(shards.insert(host, Vec::new())),
                Some(leader) if info.get("master_link_status") == Some("up") => replicas.push((host, leader)),
                Some(_) => return Err(format!("the replica on host {host} has no link")),
            }
        }
        for (host, leader) in replicas {
            let shard = shards.iter_mut().find(|(primary, _)| Some(self.address(**primary)) == leader);
            let (_, followers) = shard.ok_or_else(|| format!("the replica on host {host} follows no primary"))?;
            followers.push(host);
        }
        if let Some((host, _)) = shards.iter().find(|(_, replicas)| replicas.is_empty()) {
            return Err(format!("the primary on host {host} has no replica"));
        }
        Ok(shards)
    }

    fn check_discovery(&self, shards: &Shards) -> Result<(), String> {
        let topology = self.layout.topology;
        let primary = shards.keys().next().copied();
        let dissenters: Vec<usize> = match topology.discovery() {
            Discovery::Nodes => {
                let works = |info: Info| {
                    info.get("cluster_state") == Some("ok") && info.number("cluster_slots_ok") == Some(16384)
                };
                let down = self.servers().into_iter().find(|host| !works(self.info(*host, "CLUSTER INFO")));
                return down.map_or(Ok(()), |host| Err(format!("the cluster is down for host {host}")));
            }
            _ if shards.len() != 1 => return Err(format!("the hosts {:?} all lead", shards.keys())),
            Discovery::Sentinels => {
                self.sentinels().into_iter().filter(|host| self.named_by(*host) != primary).collect()
            }
            _ if self.directory.lock().seeds.first().copied() == primary.map(|host| self.address(host)) => Vec::new(),
            _ => vec![self.client_host()],
        };
        // A Sentinel of Redis that ends its failover after a newer one takes the new epoch for its own choice. It
        // disagrees until the next failover.
        match dissenters.len() <= usize::from(topology == Topology::RedisSentinel) {
            true => Ok(()),
            false => Err(format!("the hosts {dissenters:?} don't know the primary")),
        }
    }

    /// Checks the roles, and that all servers are in a sync set if writes are durable. A replica that was silent repeatedly has to
    /// wait for that.
    pub(crate) fn check_shards(&self) -> Result<Shards, String> {
        let shards = self.check_roles()?;
        let members = |host| self.info(host, "INFO replication").number("sync_repl_members");
        let count = || self.primaries().into_iter().filter_map(members).sum::<i64>();
        match self.layout.is_durable.then(count).filter(|count| *count != self.servers().len() as i64) {
            Some(count) => Err(format!("{count} of {} servers are in a sync set", self.servers().len())),
            None => Ok(shards),
        }
    }
}
