//! The directives of replication, for primaries and replicas.

use std::fmt;
use std::time::Duration;

use super::cluster::JoinAddress;
use crate::choice::Choice;
use crate::config::{Config, from_millis, from_seconds, millis, seconds, unless_zero};
use crate::quantity::{INT, LONG, decimal, memory};
use crate::spec::{
    Apply, Flags, Form, How, Lines, NO_UNIT, Refusal, Spec, choice, kept, number, special, switch, text,
};
use crate::text::{Secret, Text, shown};

#[derive(Debug, Clone, PartialEq)]
pub struct Replication {
    /// `replicaof`: the primary of this server; `None` if it is a primary. REPLICAOF and failovers change this value,
    /// too.
    pub primary: Option<Primary>,
    /// `masteruser`: the user for AUTH at the primary; `None` for the default user.
    pub user: Option<Text>,
    /// `masterauth`: the password for AUTH at the primary, if it requires one.
    pub password: Option<Secret>,
    /// `replica-refuse-empty-primary`: keep the dataset if the primary has another one, or lacks most of its keys.
    pub refuse_empty_primary: bool,
    /// `set-aside`: save the writes that the primary lacks, before its dataset replaces ours.
    pub set_aside: bool,
    /// `primary-lease`: hold writes back while too many of the Sentinels that have confirmed this primary are silent.
    pub lease: bool,
    /// `primary-lease-wait`: the longest wait of a restarted primary for the first of its Sentinels.
    pub lease_wait: Duration,
    /// `max-unreplicated-age`: how long a replica may lack a write before the primary has to show that it is not cut
    /// off. Until it can, writes wait. Zero never holds writes back. Only primaries in a cluster obey it.
    pub unreplicated_max: Duration,
    /// `failover-relay-time`: time for which a primary that hands over by FAILOVER relays clients to the new primary.
    pub relay_time: Duration,
    /// `failover-send-moving`: such a primary tells the clients that listen to notifications to connect to the new one.
    pub sends_moving: bool,
    /// `replica-serve-stale-data`: answer reads while the primary is unreachable.
    pub serve_stale_data: bool,
    /// `replica-read-only`.
    pub read_only: bool,
    /// `repl-diskless-sync`: send a snapshot to replicas while it is taken.
    pub diskless_sync: bool,
    /// `repl-diskless-sync-delay`: time to wait for more replicas before a snapshot for them starts.
    pub diskless_sync_delay: Duration,
    /// `repl-diskless-sync-max-replicas`: number of waiting replicas that ends this wait early; 0 never does.
    pub diskless_sync_max_replicas: u32,
    /// `repl-diskless-load`: whether a replica loads a snapshot while it arrives, or from a file.
    pub diskless_load: DisklessLoad,
    /// `import-mode`: a tool copies another server's writes to this primary, and that server decides when keys expire.
    pub import_mode: bool,
    /// `repl-ping-replica-period`: time between a primary's pings to its replicas.
    pub ping_period: Duration,
    /// `repl-timeout`: time after which a silent link is closed.
    pub timeout: Duration,
    /// `repl-disable-tcp-nodelay`: send fewer and larger packets to replicas.
    pub disable_tcp_nodelay: bool,
    /// `repl-backlog-size`: bytes of the replication stream that are kept for replicas that reconnect; at least 16 KiB.
    pub backlog_size: u64,
    /// `repl-backlog-ttl`: time for which the backlog is kept without a replica; `None` means forever.
    pub backlog_ttl: Option<Duration>,
    /// `replica-priority`: Sentinel prefers the replica with the lowest value. It never promotes a replica with 0.
    pub priority: u32,
    /// `replica-announced`: whether Sentinel reports this replica to clients.
    pub announced: bool,
    /// `replica-announce-ip`: the address that this replica announces. `None` for the source address of its connection.
    pub announce_ip: Option<Text>,
    /// `replica-announce-port`: the port that this replica announces; 0 for the port that it listens on.
    pub announce_port: u16,
    /// `min-replicas-to-write`: good replicas that a write requires; 0 disables the check.
    pub min_replicas: u32,
    /// `sync-replication`: send a reply only when the replicas of the sync set have the write.
    pub sync: bool,
    /// `min-sync-replicas`: replicas that the sync set keeps even if they are silent. Writes wait for them.
    pub min_sync_replicas: u32,
    /// `sync-witnesses`: servers and Sentinels that can vote in the sync set without having its data.
    pub witnesses: Vec<Witness>,
    /// `min-replicas-max-lag`: time for which a good replica may be silent; `None` disables the check.
    pub max_lag: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Primary {
    /// A host name or an IP address.
    pub host: Text,
    pub port: u16,
}

/// An element of `sync-witnesses`: `host:port`. Brackets stand around an IPv6 address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Witness {
    /// A host name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

impl Witness {
    fn parse(word: &[u8]) -> Option<Witness> {
        let JoinAddress { host, port, bus_port: None, .. } = JoinAddress::parse(word)? else { return None };
        Some(Witness { host, port: port? })
    }
}

impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl Default for Replication {
    fn default() -> Replication {
        Replication {
            primary: None,
            user: None,
            password: None,
            refuse_empty_primary: true,
            set_aside: true,
            lease: true,
            lease_wait: Duration::from_secs(10),
            unreplicated_max: Duration::from_millis(100),
            relay_time: Duration::from_secs(10),
            sends_moving: false,
            serve_stale_data: true,
            read_only: true,
            diskless_sync: true,
            diskless_sync_delay: Duration::ZERO,
            diskless_sync_max_replicas: 0,
            diskless_load: DisklessLoad::OnEmptyDb,
            import_mode: false,
            ping_period: Duration::from_secs(10),
            timeout: Duration::from_secs(60),
            disable_tcp_nodelay: false,
            backlog_size: 10 << 20,
            backlog_ttl: Some(Duration::from_secs(3600)),
            priority: 100,
            announced: true,
            announce_ip: None,
            announce_port: 0,
            min_replicas: 0,
            sync: false,
            min_sync_replicas: 0,
            witnesses: Vec::new(),
            max_lag: Some(Duration::from_secs(10)),
        }
    }
}

/// When a replica loads a snapshot while it arrives. Otherwise it stores the snapshot in a file first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisklessLoad {
    /// Never.
    Disabled,
    /// If the replica has no data that it could lose.
    OnEmptyDb,
    /// Always. The replica serves its old dataset until the new one is complete.
    SwapDb,
    /// Always. The replica drops its old dataset first.
    FlushBeforeLoad,
}

impl Choice for DisklessLoad {
    const WORDS: &'static [(&'static str, DisklessLoad)] = &[
        ("disabled", DisklessLoad::Disabled),
        ("on-empty-db", DisklessLoad::OnEmptyDb),
        ("swapdb", DisklessLoad::SwapDb),
        ("flush-before-load", DisklessLoad::FlushBeforeLoad),
        // The same in the words of Redis 8.
        ("flushdb", DisklessLoad::FlushBeforeLoad),
    ];
}

const LOG_KEEPS_ALL: &str = "the primary's replication log keeps all writes while a snapshot is sent";

/// Bytes. A smaller `repl-backlog-size` is raised to this value.
const BACKLOG_MIN: u64 = 16 << 10;

pub(super) static TABLE: &[Spec] = &[
    special("replicaof", get_replicaof, set_replicaof, Lines::As(replicaof_lines))
        .also(&["slaveof"])
        .is(Flags::IMMUTABLE.and(Flags::MANY))
        .takes("`HOST PORT`")
        .means("Start as a replica of this server. The command REPLICAOF changes it at run time."),
    text("masteruser", |c| shown(&c.replication.user), |c, text| c.replication.user = Text::unless_empty(text))
        .also(&["primaryuser"])
        .is(Flags::SENSITIVE)
        .takes("user name")
        .means("The user as which this server logs in to its primary and to other servers."),
    text(
        "masterauth",
        |c| Secret::shown(&c.replication.password),
        |c, text| c.replication.password = Secret::unless_empty(text),
    )
    .also(&["primaryauth"])
    .is(Flags::SENSITIVE)
    .takes("password")
    .means("The password for that login. Set it on a primary too, which may become a replica."),
    switch(
        "replica-refuse-empty-primary",
        |c| c.replication.refuse_empty_primary,
        |c, on| c.replication.refuse_empty_primary = on,
    )
    .ours()
    .means("Keep the data if the primary has another dataset, or has lost most keys."),
    switch("set-aside", |c| c.replication.set_aside, |c, on| c.replication.set_aside = on)
        .ours()
        .means("Save the writes that the primary lacks, before its dataset replaces them."),
    switch("primary-lease", |c| c.replication.lease, |c, on| c.replication.lease = on)
        .also(&["primary-tenure"])
        .ours()
        .means(
            "Hold writes back while so many of Quorate's Sentinels are silent that they could elect another primary.",
        ),
    number(
        "primary-lease-wait",
        decimal(0, INT),
        |c| seconds(c.replication.lease_wait),
        |c, n| c.replication.lease_wait = from_seconds(n),
    )
    .ours()
    .takes("seconds")
    .means(
        "After a restart, a primary that had Quorate's Sentinels holds writes back this long if none of them reports.",
    ),
    number(
        "max-unreplicated-age",
        decimal(0, LONG),
        |c| millis(c.replication.unreplicated_max),
        |c, n| c.replication.unreplicated_max = from_millis(n),
    )
    .ours()
    .takes("milliseconds")
    .means(
        "A cluster's primary that may be cut off holds writes back when a replica lacks one of this age. 0 never \
         does.",
    ),
    switch("sync-replication", |c| c.replication.sync, |c, on| c.replication.sync = on)
        .is(Flags::IMMUTABLE.and(Flags::HIDDEN))
        .ours()
        .means("Reply only when the replicas have the write, so that a failover loses no acknowledged write."),
    number(
        "min-sync-replicas",
        decimal(0, INT),
        |c| c.replication.min_sync_replicas.into(),
        |c, n| c.replication.min_sync_replicas = n as u32,
    )
    .is(Flags::IMMUTABLE.and(Flags::HIDDEN))
    .ours()
    .takes("replicas")
    .means(
        "With `sync-replication`, wait for this many replicas even if they have failed, and don't go on without \
         them.",
    ),
    special("sync-witnesses", get_witnesses, set_witnesses, Lines::Words)
        .is(Flags::MANY)
        .ours()
        .takes("`HOST:PORT` ...")
        .means("With `sync-replication`, further servers or Sentinels of Quorate that vote without having the data."),
    number(
        "failover-relay-time",
        decimal(0, INT),
        |c| seconds(c.replication.relay_time),
        |c, n| c.replication.relay_time = from_seconds(n),
    )
    .ours()
    .takes("seconds")
    .means("After FAILOVER, pass the requests of clients on to the new primary for this time. 0 answers READONLY."),
    switch("failover-send-moving", |c| c.replication.sends_moving, |c, on| c.replication.sends_moving = on)
        .ours()
        .means("After FAILOVER, send `MOVING` to clients that listen to maintenance notifications."),
    switch("replica-serve-stale-data", |c| c.replication.serve_stale_data, |c, on| c.replication.serve_stale_data = on)
        .also(&["slave-serve-stale-data"])
        .means("A replica answers reads while it has no link to its primary. Otherwise it answers MASTERDOWN."),
    switch("replica-read-only", |c| c.replication.read_only, |c, on| c.replication.read_only = on)
        .also(&["slave-read-only"])
        .is(Flags::DEBUG)
        .means("A replica refuses writes of its own clients."),
    switch("repl-diskless-sync", |c| c.replication.diskless_sync, |c, on| c.replication.diskless_sync = on)
        .is(Flags::DEBUG)
        .means("Send the snapshot of a full sync while it is taken, and not from a file."),
    number(
        "repl-diskless-sync-delay",
        decimal(0, INT),
        |c| seconds(c.replication.diskless_sync_delay),
        |c, n| c.replication.diskless_sync_delay = from_seconds(n),
    )
    .takes("seconds")
    .means("Wait for further replicas before such a snapshot starts."),
    number(
        "repl-diskless-sync-max-replicas",
        decimal(0, INT),
        |c| c.replication.diskless_sync_max_replicas.into(),
        |c, n| c.replication.diskless_sync_max_replicas = n as u32,
    )
    .takes("replicas")
    .means("End that wait when this many replicas wait. 0 never ends it early."),
    choice(
        "repl-diskless-load",
        DisklessLoad::words,
        |c| c.replication.diskless_load.as_word(),
        |c, word| c.replication.diskless_load = Choice::named(word),
    )
    .is(Flags::DEBUG.and(Flags::NOT_WHILE_LOADING))
    .means(
        "When a replica loads a snapshot while it arrives: never, if it has no data, beside its old data \
         (`swapdb`), or after it has dropped them.",
    ),
    kept("dual-channel-replication-enabled", Form::Switch, "no", LOG_KEEPS_ALL).later(),
    kept("repl-rdb-channel", Form::Switch, "yes", LOG_KEEPS_ALL).is(Flags::HIDDEN).later(),
    kept("replica-full-sync-buffer-limit", Form::Number(memory(0, LONG)), "0", LOG_KEEPS_ALL).later(),
    kept("repl-mptcp", Form::Switch, "no", "connections are plain TCP").is(Flags::IMMUTABLE).later(),
    number(
        "repl-ping-replica-period",
        decimal(1, INT),
        |c| seconds(c.replication.ping_period),
        |c, n| c.replication.ping_period = from_seconds(n),
    )
    .also(&["repl-ping-slave-period"])
    .takes("seconds")
    .means("The time between a primary's pings to its replicas."),
    number(
        "repl-timeout",
        decimal(1, INT),
        |c| seconds(c.replication.timeout),
        |c, n| c.replication.timeout = from_seconds(n),
    )
    .takes("seconds")
    .means("Close a replication link that is silent for this time. It must exceed `repl-ping-replica-period`."),
    switch(
        "repl-disable-tcp-nodelay",
        |c| c.replication.disable_tcp_nodelay,
        |c, on| c.replication.disable_tcp_nodelay = on,
    )
    .means("Send fewer and larger packets to replicas, which delays them."),
    number(
        "repl-backlog-size",
        memory(1, LONG),
        |c| c.replication.backlog_size.into(),
        |c, n| c.replication.backlog_size = (n as u64).max(BACKLOG_MIN),
    )
    .applies(Apply::Backlog)
    .means(
        "The part of the stream that is kept, so that a replica can reconnect without a full sync. At least 16 \
         KiB are kept.",
    ),
    number(
        "repl-backlog-ttl",
        decimal(0, LONG),
        |c| c.replication.backlog_ttl.map_or(0, seconds),
        |c, n| c.replication.backlog_ttl = unless_zero(from_seconds(n)),
    )
    .takes("seconds")
    .means("Free the backlog when no replica has been connected for this time. 0 is never."),
    number(
        "replica-priority",
        decimal(0, INT),
        |c| c.replication.priority.into(),
        |c, n| {
            c.replication.priority = n as u32;
        },
    )
    .also(&["slave-priority"])
    .takes(NO_UNIT)
    .means("Sentinels and handovers prefer the replica with the lowest value. They never promote one with 0."),
    kept(
        "propagation-error-behavior",
        Form::Choice(&["ignore", "panic", "panic-on-replicas"]),
        "ignore",
        "a replica that can't apply a write always closes the link and requests a full sync",
    ),
    kept(
        "replica-ignore-disk-write-errors",
        Form::Switch,
        "no",
        "a replica with a failing disk always continues to replicate, and reports the error",
    ),
    switch("replica-announced", |c| c.replication.announced, |c, on| c.replication.announced = on)
        .means("Let Sentinels name this replica to clients."),
    text(
        "replica-announce-ip",
        |c| shown(&c.replication.announce_ip),
        |c, text| c.replication.announce_ip = Text::unless_empty(text),
    )
    .also(&["slave-announce-ip"])
    .takes("address or name")
    .means("The address at which others reach this server, for example behind NAT."),
    number(
        "replica-announce-port",
        decimal(0, 65535),
        |c| c.replication.announce_port.into(),
        |c, n| {
            c.replication.announce_port = n as u16;
        },
    )
    .also(&["slave-announce-port"])
    .takes(NO_UNIT)
    .means("The port at which others reach this server. 0 is the one that it listens on."),
    number(
        "min-replicas-to-write",
        decimal(0, INT),
        |c| c.replication.min_replicas.into(),
        |c, n| {
            c.replication.min_replicas = n as u32;
        },
    )
    .also(&["min-slaves-to-write"])
    .applies(Apply::GoodReplicas)
    .takes("replicas")
    .means("Refuse writes with NOREPLICAS while fewer replicas are within `min-replicas-max-lag`. 0 is off."),
    number(
        "min-replicas-max-lag",
        decimal(0, INT),
        |c| c.replication.max_lag.map_or(0, seconds),
        |c, n| c.replication.max_lag = unless_zero(from_seconds(n)),
    )
    .also(&["min-slaves-max-lag"])
    .applies(Apply::GoodReplicas)
    .takes("seconds")
    .means(
        "A replica that is silent for longer does not count for `min-replicas-to-write`. 0 switches the check \
         off.",
    ),
    switch("import-mode", |c| c.replication.import_mode, |c, on| c.replication.import_mode = on)
        .later()
        .means("Neither expire nor evict keys, because a tool copies another server's writes to this primary."),
    // Redis has a level here, and Valkey a word.
    kept("repl-compression", Form::Text, "no", UNCOMPRESSED).later(),
    kept("repl-compression-max-latency", Form::Number(decimal(0, INT)), "100", UNCOMPRESSED).later(),
    kept("repl-throttling-enabled", Form::Switch, "no", "writes are not slowed down for a replica that lags").later(),
];

const UNCOMPRESSED: &str = "the replication stream is never compressed";

fn get_replicaof(config: &Config) -> Vec<u8> {
    match &config.replication.primary {
        Some(primary) => [primary.host.as_bytes(), primary.port.to_string().as_bytes()].join(&b' '),
        None => Vec::new(),
    }
}

fn set_replicaof(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let &[host, port] = arguments else { return Err("wrong number of arguments".into()) };
    if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
        config.replication.primary = None;
        return Ok(());
    }
    let Ok(port) = decimal(0, 65535).parse(port) else { return Err("Invalid master port".into()) };
    if host.is_empty() {
        return Err("Invalid master host".into());
    }
    config.replication.primary = Some(Primary { host: host.into(), port: port as u16 });
    Ok(())
}

fn get_witnesses(config: &Config) -> Vec<u8> {
    config.replication.witnesses.iter().map(Witness::to_string).collect::<Vec<_>>().join(" ").into_bytes()
}

fn set_witnesses(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let addresses = arguments.iter().filter(|argument| !argument.is_empty());
    let witnesses = addresses.map(|argument| Witness::parse(argument)).collect::<Option<Vec<_>>>();
    config.replication.witnesses = witnesses.ok_or("Invalid address; write HOST:PORT")?;
    Ok(())
}

/// A cluster node writes no `replicaof` line. Its primary is in nodes.conf, and a start in cluster mode refuses the
/// directive.
fn replicaof_lines(config: &Config) -> Vec<Vec<Vec<u8>>> {
    let primary = config.replication.primary.as_ref().filter(|_| !config.cluster.enabled);
    let line = |primary: &Primary| vec![primary.host.as_bytes().to_vec(), primary.port.to_string().into_bytes()];
    primary.map(line).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use crate::{Change, Conditions, Mode, Scope, Source, UserLines, Witness, get, load, rewritten};

    #[test]
    fn witnesses_have_a_host_and_a_port() {
        let set = |value: &str| {
            let conditions = Conditions { loading: false, local: true };
            let pair = (b"sync-witnesses".as_slice(), value.as_bytes());
            let changed = Change::of(&crate::Config::default(), &[pair], conditions);
            changed.map(|change| change.config.replication.witnesses.clone())
        };
        let witness = |host: &str, port| Witness { host: host.to_owned(), port };
        assert_eq!(set("w.example:26379 [::1]:7000"), Ok(vec![witness("w.example", 26379), witness("::1", 7000)]));
        assert_eq!(set(""), Ok(Vec::new()));
        for bad in ["w.example", "::1", "a:1 b", "a:0", "a:1@2", "[::1]"] {
            assert!(set(bad).is_err(), "{bad}");
        }
        let file = b"sync-witnesses w.example:26379 [::1]:7000\n";
        let config = load(Mode::Server, &[Source::Text(file.to_vec())]).unwrap().config;
        let shown = get(&config, &[b"sync-witnesses".as_slice()]);
        assert_eq!(shown, [("sync-witnesses", b"w.example:26379 [::1]:7000".to_vec())]);
    }

    #[test]
    fn the_leader_lease_has_two_names_for_one_value() {
        let names = ["primary-lease", "primary-tenure"];
        for name in names {
            let file = format!("{name} no\n").into_bytes();
            let config = load(Mode::Server, &[Source::Text(file.clone())]).unwrap().config;
            assert!(!config.replication.lease, "{name} in a file");
            assert_eq!(get(&config, &names.map(str::as_bytes)), names.map(|name| (name, b"no".to_vec())));
            let conditions = Conditions { loading: false, local: true };
            let config = Change::of(&config, &[(name.as_bytes(), b"yes".as_slice())], conditions).unwrap().config;
            assert!(config.replication.lease, "{name} at runtime");
            let written = rewritten(&file, &config, Scope::Changed, UserLines::default());
            assert_eq!(written, b"primary-lease yes\n");
        }
    }
}
