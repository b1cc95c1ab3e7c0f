//! Knows what the manual allows and promises for a deployment. Each rule names the page that it follows.

use std::collections::BTreeSet;

use super::day::Action::{self, *};
use super::day::Setting::{self, *};
use super::day::{Day, Step, Target};
use super::oracles::Upheaval;
use crate::harness::Topology;
use crate::harness::runs::name;
use crate::router::Discovery;

/// A day has at most one setting of each group.
pub(super) const ALTERNATIVES: [&[Setting]; 5] = [
    &[Rdb, Everysec, Always],
    &[Password, Users],
    &[Tls, TlsBesidePlain],
    &[Delay, LongDelay],
    &[SomeReleased, AllReleased, SomeRedis, SomeValkey],
];
/// production.md: what `profile store` switches on.
pub(super) const OF_PROFILE: [Setting; 4] = [Durable, Always, VotingReplicas, PlainClient];
const PERSISTENCE: &[Setting] = ALTERNATIVES[0];
const BUILDS: &[Setting] = ALTERNATIVES[4];

/// The acknowledged writes that a step may lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    Nothing,
    /// Those since the step began. Before such a step, all earlier ones have reached the replicas and the disks.
    Recent,
    Everything,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Promise {
    pub(super) loss: Loss,
    /// Whether writes are durable before, in and after the step. Then no client sees a value that is lost later.
    pub(super) is_durable: bool,
    /// Whether clients get no errors, except for those that the next two fields allow.
    pub(super) is_unnoticed: bool,
    pub(super) may_close_connections: bool,
    /// Whether an old primary may refuse requests, because it does not relay them.
    pub(super) may_refuse: bool,
    /// Whether a scan may miss elements, because its cursor passes between Quorate and another server.
    pub(super) may_break_scans: bool,
}

/// The state of a deployment between two steps.
#[derive(Debug, Clone)]
pub(super) struct Model {
    pub(super) topology: Topology,
    pub(super) settings: BTreeSet<Setting>,
    /// Single servers that were added.
    extra_servers: usize,
    has_extra_shard: bool,
    /// protocols/cluster.md: Redis and Valkey know no secret. An upgrade gives the cluster none.
    pub(super) has_secret: bool,
}

/// Checks that the manual allows the settings and all steps of a day.
pub(super) fn check(day: &Day) -> Result<(), String> {
    let mut model = Model::new(day.topology, day.settings.clone());
    if let Some(why) = model.conflict() {
        return Err(why.to_owned());
    }
    for step in &day.steps {
        if !model.allows(*step) {
            return Err(format!("{step} is not possible at this point of a day of {}", name(day.topology)));
        }
        model.apply(*step);
    }
    Ok(())
}

/// The number of hosts that a day needs for more servers.
pub(super) fn spare_hosts(day: &Day) -> usize {
    let mut model = Model::new(day.topology, day.settings.clone());
    let needs = day.steps.iter().map(|step| {
        model.apply(*step);
        let meanwhile = step.action == ReplaceNode || step.action == Restore && day.topology.is_cluster();
        model.extra_servers + model.copies() * usize::from(model.has_extra_shard) + usize::from(meanwhile)
    });
    needs.max().unwrap_or(0)
}

impl Model {
    pub(super) fn new(topology: Topology, settings: BTreeSet<Setting>) -> Model {
        let has_secret = !settings.contains(&SomeRedis) && !settings.contains(&SomeValkey);
        Model { topology, settings, extra_servers: 0, has_extra_shard: false, has_secret }
    }

    pub(super) fn has(&self, setting: Setting) -> bool {
        self.settings.contains(&setting)
    }

    pub(super) fn has_tls(&self) -> bool {
        self.has(Tls) || self.has(TlsBesidePlain)
    }

    /// Whether some servers run Redis or Valkey.
    pub(super) fn has_foreign_servers(&self) -> bool {
        self.has(SomeRedis) || self.has(SomeValkey)
    }

    pub(super) fn has_only_this_build(&self) -> bool {
        !BUILDS.iter().any(|setting| self.has(*setting))
    }

    pub(super) fn has_pressure(&self) -> bool {
        self.settings.iter().any(|setting| setting.is_pressure())
    }

    fn has_released_servers(&self) -> bool {
        self.has(SomeReleased) || self.has(AllReleased)
    }

    /// durable.md: servers without a password need that of the Sentinels for their votes.
    pub(super) fn needs_login_at_sentinels(&self) -> bool {
        self.has(SentinelPassword) && !self.has(Password) && !self.has(Users)
    }

    pub(super) fn persistence(&self) -> Option<Setting> {
        PERSISTENCE.iter().copied().find(|setting| self.has(*setting))
    }

    /// Whether a cluster or Sentinels of Quorate replace the primary.
    pub(super) fn has_our_failover(&self) -> bool {
        self.topology.discovery() != Discovery::Configured && self.topology != Topology::RedisSentinel
    }

    fn has_three_copies(&self) -> bool {
        matches!(self.topology, Topology::Replication | Topology::Sentinel | Topology::RedisSentinel)
            || self.topology.has_profile()
    }

    /// The servers of a shard.
    pub(super) fn copies(&self) -> usize {
        2 + usize::from(self.has_three_copies())
    }

    /// Why the settings don't fit together; `None` if they do.
    pub(super) fn conflict(&self) -> Option<&'static str> {
        let is_twice = |group: &&[Setting]| group.iter().filter(|setting| self.has(**setting)).count() > 1;
        let topology = self.topology;
        let is_foreign = self.has_foreign_servers();
        let is_released_and_durable = self.has_released_servers() && self.has(Durable);
        let rules = [
            (is_released_and_durable && self.has(LongDelay), "the last release gets no lease at this distance"),
            (is_released_and_durable && self.needs_login_at_sentinels(), "the last release can't log in at Sentinels"),
            (ALTERNATIVES.iter().any(is_twice), "two settings exclude each other"),
            (is_foreign && self.has(Durable), "durable writes need a directive that Redis and Valkey lack"),
            (is_foreign && topology.forms_itself(), "cluster-join is a directive that Redis and Valkey lack"),
            (is_foreign && self.has(VotingReplicas), "replicas don't vote beside Redis and Valkey"),
            (self.has(PlainClient) && !self.has_only_this_build(), "the client port needs this build on all servers"),
            (
                self.has(Databases) && topology.is_cluster() && !self.has_only_this_build(),
                "the last release and Redis have one database in a cluster",
            ),
            (self.has_pressure() && !self.has_only_this_build(), "only this build promises to bear pressure"),
            (self.has(Cache) && self.has(Maxmemory), "a cache has its own maxmemory"),
            (self.has(Cache) && self.has(Expiries), "a cache may evict each key with an expiry"),
            (self.has(Cache) && self.has(SlowLoad), "a cache has too many keys for a delay after each"),
            (
                topology.has_profile() && !OF_PROFILE.iter().all(|setting| self.has(*setting)),
                "the profile has these settings",
            ),
            (self.has(Prometheus) && !topology.has_profile(), "only the hosts of a store have a port for metrics"),
            (topology == Topology::Witness && !self.has(Durable), "a witness serves durable writes"),
            (self.has(VotingReplicas) && !topology.is_cluster(), "only a cluster has voting replicas"),
            (self.has(SentinelPassword) && topology.discovery() != Discovery::Sentinels, "there are no Sentinels"),
            (self.has(LongLeaseWait) && !self.has_only_this_build(), "only this build has primary-lease-wait"),
            (
                self.has(LongLeaseWait) && !matches!(topology, Topology::Sentinel | Topology::TwoNodes),
                "only our Sentinels give a lease",
            ),
        ];
        rules.into_iter().find(|(applies, _)| *applies).map(|(_, reason)| reason)
    }

    /// Whether the manual has a way to do the step now, or to recover from it.
    pub(super) fn allows(&self, step: Step) -> bool {
        let may_interrupt = |accident| match (step.action, accident) {
            (RestartAll | KillAll, LoseData) => self.allows_action(LoseData),
            (Restart | RestartEach | Upgrade | Handover | Rebalance | MoveReplica, Kill | Pause | Partition) => true,
            (AddNode | RemoveNode | ReplaceNode | AddShard | RemoveShard, Kill | Pause | Partition) => true,
            (action, Destroy) => action.is_shared_fault(),
            _ => false,
        };
        // upgrade.md: other maintenance waits until the upgrade has ended. The last release has faults in most of it.
        let fits_release = matches!(step.action, Upgrade | Handover | Pause | Partition) && step.accident.is_none();
        self.allows_action(step.action)
            && step.accident.is_none_or(may_interrupt)
            && (fits_release || !self.has_released_servers())
    }

    fn allows_action(&self, action: Action) -> bool {
        let topology = self.topology;
        // balance.md: a cluster that balances itself places its slots and replicas.
        let is_by_hand = topology == Topology::Cluster;
        match action {
            _ if action.needs_store() && !topology.has_profile() => false,
            Standstill => self.has(Prometheus),
            StalledReader => self.has(Maxmemory) || self.has(Cache),
            // A full cache has no room for its values, and a start would pause after each request of its pipe.
            HeavyClient => !self.has(Cache) && !self.has(SlowLoad),
            // The servers would close the idle connections.
            LeakedConnections => !self.has(IdleTimeout),
            AddNode => self.extra_servers < if topology == Topology::SmallCluster { 1 } else { 2 },
            RemoveNode => self.extra_servers > 0,
            AddShard => (is_by_hand || topology == Topology::Store) && !self.has_extra_shard,
            RemoveShard => self.has_extra_shard,
            MoveReplica | Rebalance => is_by_hand,
            ChangePassword => self.has(Password),
            ChangeCertificate | ExpiredCertificates => self.has_tls(),
            ChangePersistence => !topology.has_profile(),
            // The day gives no machine with two nodes another address.
            NewAddress | NewAddresses if topology == Topology::StorePairs => false,
            SwitchDurable => self.after(Step { action, pick: 0, accident: None }).conflict().is_none(),
            // The new cluster gets the shape of the first.
            Restore => !topology.is_cluster() || self.extra_servers == 0 && !self.has_extra_shard,
            Upgrade => !self.has_only_this_build(),
            // durable.md: a server with an empty directory must start as a replica. That is `LoseDirectory`.
            LoseData => topology.is_cluster() || !self.has(Durable),
            // protocols/cluster.md: only nodes with `cluster-join` find each other again.
            NewAddresses => !is_by_hand,
            SlowDisk | HungDisk => self.has_only_this_build(),
            WrongClock => self.has_only_this_build() && (self.has(Expiries) || self.has(Cache)),
            _ => true,
        }
    }

    pub(super) fn after(&self, step: Step) -> Model {
        let mut model = self.clone();
        model.apply(step);
        model
    }

    pub(super) fn apply(&mut self, step: Step) {
        match step.action {
            AddNode => self.extra_servers += 1,
            RemoveNode => self.extra_servers -= 1,
            AddShard | RemoveShard => self.has_extra_shard = step.action == AddShard,
            Upgrade => self.settings.retain(|setting| !BUILDS.contains(setting)),
            SwitchDurable if self.has(Durable) => drop(self.settings.remove(&Durable)),
            SwitchDurable => drop(self.settings.insert(Durable)),
            ChangePersistence => {
                let mut others = vec![None, Some(Rdb), Some(Everysec), Some(Always)];
                others.retain(|other| *other != self.persistence());
                self.settings.retain(|setting| !PERSISTENCE.contains(setting));
                self.settings.extend(step.choose(&others).flatten());
            }
            _ => {}
        }
    }

    /// What the manual promises for the next step.
    pub(super) fn promise(&self, step: Step) -> Promise {
        let action = step.action;
        let restarts_a_server = matches!(action, Restart | RestartEach | Upgrade | SwitchDurable | ChangePersistence);
        let stops_a_server =
            restarts_a_server || matches!(action, RollingRestart | RemoveNode | ReplaceNode | RemoveShard);
        let kills = action == RollingRestart && step.is_quick();
        // durable.md: a CPU limit is a short interruption, which only delays replies.
        let is_gentle = matches!(action, CpuLimit | SlowDisk | SlowDisks | SlowCommand | HeavyClient | StalledReader)
            || action == HungDisk && self.is_about_sentinels(step)
            || !action.is_accident() && !kills && !matches!(action, RestartAll | Restore);
        // durable.md: with only two servers, writes wait while one of them has the directive and the other does not.
        let stops_writes = action == SwitchDurable && !self.has_three_copies();
        Promise {
            loss: self.loss(step).max(step.accident.map_or(Loss::Nothing, |_| self.loss_by_interruption(step))),
            is_durable: self.has(Durable) && action != SwitchDurable,
            // upgrade.md: the last release gives errors in a handover.
            is_unnoticed: is_gentle && !stops_writes && step.accident.is_none() && !self.has_released_servers(),
            // maintenance.md: connections end with their server. Sentinels also close them when a role changes.
            // With `timeout`, a client's other connections become idle while it waits for one.
            may_close_connections: stops_a_server
                || self.has(IdleTimeout)
                || action == Handover
                    && (self.topology.discovery() == Discovery::Sentinels || self.has_foreign_servers()),
            // protocols/handover.md: only clients with the user of replication are relayed.
            may_refuse: !self.topology.is_cluster() && (self.has(Users) || self.has_foreign_servers()),
            // differences.md: only Quorate notices the cursor of another process.
            may_break_scans: self.has_foreign_servers(),
        }
    }

    /// production.md: the events that a step must not cause in a store.
    pub(super) fn needless_upheavals(&self, step: Step) -> &'static [Upheaval] {
        const ALL: &[Upheaval] = &[Upheaval::Failover, Upheaval::Readmission, Upheaval::FullSync];
        match step.action {
            _ if !self.topology.has_profile() || step.accident.is_some() => &[],
            SlowDisks | SlowCommand | HeavyClient => ALL,
            SlowDisk if !step.is_quick() => ALL,
            RollingRestart => &[Upheaval::FullSync],
            _ => &[],
        }
    }

    /// Whether the disks that hang are those of the Sentinels. Redis' own would stand still, and then stay in TILT mode for 30 s.
    pub(super) fn is_about_sentinels(&self, step: Step) -> bool {
        let are_ours = self.topology.discovery() == Discovery::Sentinels && self.topology != Topology::RedisSentinel;
        step.target() == Target::Other && are_ours
    }

    fn loss(&self, step: Step) -> Loss {
        let is_in_memory = self.persistence().is_none();
        match step.action {
            RestartAll | NewAddresses if is_in_memory => Loss::Everything,
            // howto/outage.md: Redis and Valkey set nothing aside, and one of them may have the only intact copy.
            Outage if self.has_foreign_servers() => Loss::Everything,
            KillAll | Outage | PowerLoss => self.loss_of_all_memory(),
            NewAddresses | CpuLimit | SlowDisk => Loss::Nothing,
            WrongClock if step.is_quick() => Loss::Nothing,
            // The clock adds nothing to the loss of a process that is killed and back at once.
            WrongClock => self.loss(Step { action: Kill, pick: step.pick | Step::QUICK, ..step }),
            action if !action.is_accident() || self.has(Durable) => Loss::Nothing,
            // A partition may separate any hosts.
            Partition => Loss::Recent,
            _ if step.target() != Target::Primary => Loss::Nothing,
            // howto/outage.md: replicas of Redis copy a primary that is back at once with nothing.
            Kill if self.has_foreign_servers() && step.is_quick() && is_in_memory => Loss::Everything,
            Kill if self.has_foreign_servers() || self.has(Delay) || self.has(LongDelay) => Loss::Recent,
            // protocols/replication.md: Redis' Sentinels give no lease, so a primary that returns takes writes until they demote it.
            Kill if self.topology == Topology::RedisSentinel => Loss::Recent,
            // protocols/replication.md: the replicas have all writes of a killed primary. But they accept its older files.
            Kill if !step.is_quick() || is_in_memory && self.has_our_failover() => Loss::Nothing,
            _ => Loss::Recent,
        }
    }

    /// persistence.md and durable.md: all servers of a shard end at once.
    fn loss_of_all_memory(&self) -> Loss {
        match self.persistence() {
            None => Loss::Everything,
            Some(Always) if self.has(Durable) => Loss::Nothing,
            Some(_) => Loss::Recent,
        }
    }

    fn loss_by_interruption(&self, step: Step) -> Loss {
        let keeps_all_copies = matches!(step.action, Handover | Rebalance | AddNode | AddShard);
        let is_unguarded = self.has_foreign_servers();
        match step.accident {
            Some(LoseData) if is_unguarded => Loss::Everything,
            Some(LoseData) => self.loss_of_all_memory(),
            Some(Kill) if is_unguarded || !self.has_three_copies() && !keeps_all_copies => self.loss_of_all_memory(),
            _ if self.has(Durable) => Loss::Nothing,
            _ => Loss::Recent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The promise for the last step of a day.
    fn promise(text: &str) -> Promise {
        let day: Day = text.parse().unwrap();
        let (last, earlier) = day.steps.split_last().unwrap();
        let mut model = Model::new(day.topology, day.settings.clone());
        for step in earlier {
            model.apply(*step);
        }
        model.promise(*last)
    }

    #[test]
    fn the_loss_follows_the_manual() {
        for (day, loss) in [
            ("replication - restart-each", Loss::Nothing),
            ("cluster rdb restart-all", Loss::Nothing),
            ("cluster durable restart-all", Loss::Everything),
            ("sentinel - kill:0", Loss::Nothing),
            ("sentinel - kill:4", Loss::Nothing),
            ("sentinel rdb kill:4", Loss::Recent),
            ("sentinel some-redis kill:4", Loss::Everything),
            ("sentinel - pause:0", Loss::Recent),
            ("sentinel - pause:2", Loss::Nothing),
            ("sentinel durable partition", Loss::Nothing),
            ("sentinel always slow-disk:0", Loss::Nothing),
            ("sentinel always hung-disk:0", Loss::Recent),
            ("sentinel rdb,expiries wrong-clock:4", Loss::Nothing),
            ("sentinel rdb,expiries wrong-clock:0", Loss::Recent),
            ("sentinel durable,everysec power-loss", Loss::Recent),
            ("sentinel durable,always power-loss", Loss::Nothing),
            ("sentinel always power-loss", Loss::Recent),
            ("sentinel durable restart+kill", Loss::Nothing),
            ("two-nodes durable restart+kill", Loss::Everything),
            ("two-nodes durable handover+kill", Loss::Nothing),
            ("store durable,always,voting-replicas,plain-client rolling-restart+destroy", Loss::Nothing),
            ("store durable,always,voting-replicas,plain-client full-disks+destroy", Loss::Nothing),
            ("cluster durable,always kill-all+lose-data", Loss::Nothing),
            // Steps change the promise for later ones.
            ("sentinel - switch-durable,partition", Loss::Nothing),
            ("sentinel durable switch-durable,partition", Loss::Recent),
            ("sentinel durable change-persistence:16,kill-all", Loss::Nothing),
            ("sentinel durable,always change-persistence:0,kill-all", Loss::Everything),
            ("sentinel some-redis upgrade,kill:4", Loss::Nothing),
        ] {
            assert_eq!(promise(day).loss, loss, "{day}");
        }
    }

    #[test]
    fn clients_notice_only_accidents_and_full_stops() {
        let handover = promise("cluster - handover");
        assert!(handover.is_unnoticed && !handover.may_close_connections && !handover.may_refuse);
        assert!(promise("cluster - restart").may_close_connections && promise("replication users handover").may_refuse);
        for day in ["cluster - kill", "cluster - restart-all", "cluster - handover+pause", "cluster - switch-durable"] {
            assert!(!promise(day).is_unnoticed, "{day}");
        }
    }

    #[test]
    fn impossible_days_are_refused() {
        for day in [
            "witness - -",
            "cluster rdb,always -",
            "cluster durable,some-redis -",
            "cluster some-redis switch-durable",
            "cluster - remove-node",
            "cluster - add-shard,add-shard",
            "cluster some-released upgrade,upgrade",
            "sentinel - kill+kill",
            "cluster durable,always full-disks",
        ] {
            assert!(day.parse::<Day>().is_err(), "{day}");
        }
    }

    #[test]
    fn a_day_gets_hosts_for_its_largest_size() {
        let spare = |text: &str| spare_hosts(&text.parse().unwrap());
        assert_eq!(spare("cluster - kill"), 0);
        assert_eq!(spare("cluster - add-node,add-shard,remove-shard,replace-node"), 3);
        assert_eq!(spare("sentinel - add-node,replace-node"), 2);
    }
}
