//! Describes a day: a topology, the settings that are switched on, and the operator's steps.
//!
//! A day has a text form, such as `sentinel durable,always handover:0,restart-each:9+kill`, which `--day` plays again.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;

use crate::harness::Topology;
use crate::harness::runs::name;

/// Anything that a day can switch on: a directive, a mix of builds, a kind of data or a kind of client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Setting {
    /// `sync-replication yes`
    Durable,
    /// Snapshots without an append-only file.
    Rdb,
    /// `appendfsync everysec`
    Everysec,
    /// `appendfsync always`
    Always,
    /// One password for all servers.
    Password,
    /// Users with the least rights for each role.
    Users,
    /// Sentinels have a password of their own.
    SentinelPassword,
    /// TLS without a client port.
    Tls,
    /// TLS beside a client port.
    TlsBesidePlain,
    /// Processes announce host names.
    Names,
    /// Hosts have only IPv6 addresses.
    Ipv6,
    /// Four network threads instead of one.
    Threads,
    /// A limit of memory that the data stay below.
    Maxmemory,
    /// A round trip of 10 ms between hosts.
    Delay,
    /// A round trip of 120 ms between hosts.
    LongDelay,
    /// `cluster-vote always`
    VotingReplicas,
    /// Every second process runs the last release.
    SomeReleased,
    /// All processes run the last release.
    AllReleased,
    /// Every second server runs Redis.
    SomeRedis,
    /// Every second server runs Valkey.
    SomeValkey,
    /// Keys of every type.
    Types,
    /// Keys that expire during the day, and keys that expire later.
    Expiries,
    /// A library of functions.
    Functions,
    /// Values that are larger than a request may be.
    LargeValue,
    /// A long list that a client changes all the time.
    BusyList,
    /// A dataset that takes seconds to load.
    SlowLoad,
    /// A client reads what another one writes.
    Readers,
    /// A client writes in transactions.
    Transactions,
    /// A client writes with a script that it loads once for each connection.
    Scripts,
    /// A client scans a set.
    Scans,
    /// A client waits for the elements that another one pushes.
    BlockingPops,
    /// A client receives the messages that another one publishes.
    Subscribers,
    /// Each server has a client port, and a client writes and reads through that of a replica.
    PlainClient,
    /// Some keys are in database 3. A cluster has `cluster-databases`.
    Databases,
    /// `primary-lease-wait 90`, as in the chart.
    LongLeaseWait,
    /// `quorate backup run` records the day, which ends with a restore.
    Backup,
    /// Two links keep a standby at a second site.
    Standby,
    /// A real Prometheus with the shipped rules watches a store and two proxies.
    Prometheus,
    /// A cache at `maxmemory`. A client keeps writing to it, with values of changing sizes.
    Cache,
    /// `timeout 2`, and workers that wait longer for their jobs.
    IdleTimeout,
    /// An output limit for clients, and a client that asks for far more.
    OutputLimit,
    /// Many fields of a hash expire at once, and a client writes to one of them just then.
    ExpiringFields,
    /// A client makes keys permanent just before they expire.
    PermanentKeys,
    /// A client sends inline commands and empty lines, as `redis-cli --pipe` does.
    Pipes,
    /// `ttl-clock steady`
    SteadyClock,
}

impl Setting {
    pub fn is_pressure(self) -> bool {
        self >= Setting::Cache
    }
}

/// What the operator does, or what happens to the deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Action {
    /// Restart one process.
    Restart,
    /// Restart each process in turn.
    RestartEach,
    /// Stop all processes, and start them again.
    RestartAll,
    /// Let a replica take over.
    Handover,
    /// Add a server.
    AddNode,
    /// Remove a server.
    RemoveNode,
    /// Add a server, and remove another one.
    ReplaceNode,
    /// Add a primary and its replica to a cluster.
    AddShard,
    /// Remove a primary and its replica from a cluster.
    RemoveShard,
    /// Let two replicas exchange their primaries.
    MoveReplica,
    /// Move slots.
    Rebalance,
    /// Choose another kind of persistence.
    ChangePersistence,
    /// Replace the password.
    ChangePassword,
    /// Replace the certificate.
    ChangeCertificate,
    /// Switch durable writes on or off.
    SwitchDurable,
    /// Take a backup, and restore it.
    Restore,
    /// Restart each process with the build under test.
    Upgrade,
    /// kill -9 of one process.
    Kill,
    /// kill -9 of all processes.
    KillAll,
    /// Like `KillAll`, but the processes return slowly and in any order, and some servers have lost files or have old ones.
    Outage,
    /// All servers lose power.
    PowerLoss,
    /// A server returns without its data. In a cluster, it keeps its identity.
    LoseData,
    /// A server returns with an empty directory.
    LoseDirectory,
    /// A server returns with an earlier copy of its directory.
    OldDirectory,
    /// A server returns at another address.
    NewAddress,
    /// All processes stop, and return at other addresses.
    NewAddresses,
    /// A process stands still.
    Pause,
    /// A process gets a fifth of the time.
    CpuLimit,
    /// Packets between some hosts are lost.
    Partition,
    /// A server's disk is full.
    FullDisk,
    /// Each fsync of one host, or of all, takes 200 ms longer, and a server takes a snapshot.
    SlowDisk,
    /// No fsync of a server ends, or none of any Sentinel.
    HungDisk,
    /// The clock of one host jumps by two days, or the host boots with such a clock.
    WrongClock,
    /// A machine of a store vanishes with its disk, and an empty one replaces it later.
    Destroy,
    /// A store takes no writes until its operator is paged.
    Standstill,
    /// All disks of a store are full.
    FullDisks,
    /// Each fsync of a store takes 200 or 400 ms longer.
    SlowDisks,
    /// One command keeps a primary busy, and then its replicas.
    SlowCommand,
    /// A client sends a long pipe of writes or of short scripts, a large RENAME or a large SET.
    HeavyClient,
    /// Packets for the data port or the bus port are lost in one direction.
    BlockedPort,
    /// A client asks for more than `maxmemory`, and reads no reply.
    StalledReader,
    /// Idle connections fill all client ports.
    LeakedConnections,
    /// All certificates expire, and the operator only copies new files.
    ExpiredCertificates,
    /// Restart each server in turn, and wait only for READY=1.
    RollingRestart,
}

impl Action {
    pub(super) fn is_accident(self) -> bool {
        self >= Action::Kill && self != Action::RollingRestart
    }

    pub fn is_pressure(self) -> bool {
        (Action::SlowDisk..=Action::WrongClock).contains(&self)
    }

    pub(super) fn is_shared_fault(self) -> bool {
        self >= Action::FullDisks
    }

    pub fn needs_store(self) -> bool {
        self >= Action::Destroy
    }
}

/// The kind of process that a step is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Primary,
    Replica,
    /// A Sentinel or a witness if there is one, otherwise a replica.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub action: Action,
    /// Below `Step::PICKS`. It chooses the process and the manner. Roles change during a day, so a step names no host.
    pub pick: u8,
    /// An accident in the middle of the action.
    pub accident: Option<Action>,
}

impl Step {
    pub(super) const PICKS: u8 = 64;
    pub(super) const QUICK: u8 = 4;

    pub(super) fn target(self) -> Target {
        [Target::Primary, Target::Primary, Target::Replica, Target::Other][usize::from(self.pick % 4)]
    }

    /// Chooses between the two manners of an action. A quick accident is over before a failover can end.
    pub(super) fn is_quick(self) -> bool {
        self.pick & Step::QUICK != 0
    }

    pub(super) fn destroys(self) -> bool {
        self.action == Action::Destroy || self.accident == Some(Action::Destroy)
    }

    /// Chooses one of several things; `None` if there are none.
    pub(super) fn choose<T: Copy>(self, things: &[T]) -> Option<T> {
        things.get(usize::from(self.pick / 8) % things.len().max(1)).copied()
    }

    /// Chooses the first of several things, and keeps their order from there on. There must be some.
    pub(super) fn rotate<T>(self, mut things: Vec<T>) -> Vec<T> {
        let first = usize::from(self.pick) % things.len();
        things.rotate_left(first);
        things
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Day {
    pub topology: Topology,
    pub settings: BTreeSet<Setting>,
    pub steps: Vec<Step>,
}

impl Day {
    pub(super) fn has_action(&self, action: Action) -> bool {
        self.steps.iter().any(|step| step.action == action)
    }
}

fn named<T: ValueEnum>(word: &str) -> Result<T, String> {
    T::from_str(word, true).map_err(|_| {
        let names: Vec<String> = T::value_variants().iter().cloned().map(name).collect();
        format!("{word:?} is unknown; choose from {}", names.join(", "))
    })
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", name(self.action), self.pick)?;
        self.accident.map_or(Ok(()), |accident| write!(f, "+{}", name(accident)))
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Step, String> {
        let (text, accident) = text.split_once('+').map_or((text, None), |(text, accident)| (text, Some(accident)));
        let (action, pick) = text.split_once(':').unwrap_or((text, "0"));
        let pick = pick.parse().ok().filter(|pick| *pick < Step::PICKS);
        let pick = pick.ok_or_else(|| format!("the number in {text:?} must be below {}", Step::PICKS))?;
        Ok(Step { action: named(action)?, pick, accident: accident.map(named).transpose()? })
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |words: Vec<String>| if words.is_empty() { "-".to_owned() } else { words.join(",") };
        let settings = list(self.settings.iter().copied().map(name).collect());
        write!(f, "{} {settings} {}", name(self.topology), list(self.steps.iter().map(Step::to_string).collect()))
    }
}

impl FromStr for Day {
    type Err = String;

    fn from_str(text: &str) -> Result<Day, String> {
        let [topology, settings, steps] = text.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err("expected TOPOLOGY SETTING,... STEP,... with - for an empty list".to_owned());
        };
        let day = Day {
            topology: named(topology)?,
            settings: settings.split(',').filter(|word| *word != "-").map(named).collect::<Result<_, _>>()?,
            steps: steps.split(',').filter(|word| *word != "-").map(str::parse).collect::<Result<_, _>>()?,
        };
        super::model::check(&day).map(|()| day)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_read_as_it_is_written() {
        for text in ["sentinel durable,always handover:0,restart-each:9+kill", "cluster - -"] {
            assert_eq!(text.parse::<Day>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn a_wrong_day_is_refused_with_the_reason() {
        let refusal = |text: &str| text.parse::<Day>().unwrap_err();
        assert!(refusal("sentinel").contains("expected TOPOLOGY"));
        assert!(refusal("sentinel durabel -").contains("choose from durable"));
        assert!(refusal("sentinel - kill:64").contains("below 64"));
        assert!(refusal("sentinel - rebalance").contains("rebalance:0"));
    }
}
