//! The directives of replication, for primaries and replicas.

use std::time::Duration;

use quorate_stdx::Addr;

use super::cluster::JoinAddress;
use crate::choice::Choice;
use crate::config::Config;
use crate::declaration::directives;
use crate::quantity::{INT, LONG, decimal, memory};
use crate::spec::{Apply, Flags, Form, How, Lines, NO_UNIT, Refusal, kept};
use crate::text::{Secret, Text};

directives! {
    pub struct Replication in Config.replication;

    /// Start as a replica of this server. The command REPLICAOF changes it at run time.
    ///
    /// `None` if this server is a primary. Failovers change the value, too.
    pub primary: Option<Primary> = None,
        special("replicaof", get_replicaof, set_replicaof, Lines::As(replicaof_lines))
            .also(&["slaveof"])
            .is(Flags::IMMUTABLE.and(Flags::MANY))
            .takes("`HOST PORT`");

    /// The user as which this server logs in to its primary and to other servers.
    ///
    /// `None` for the default user.
    pub user: Option<Text> = None,
        text("masteruser").also(&["primaryuser"]).is(Flags::SENSITIVE).takes("user name");

    /// The password for that login. Set it on a primary too, which may become a replica.
    ///
    /// `None` if the primary requires none.
    pub password: Option<Secret> = None,
        text("masterauth").also(&["primaryauth"]).is(Flags::SENSITIVE).takes("password");

    /// Keep the data while the primary is empty and has taken no write. If you set `yes`, also keep them from any other dataset.
    ///
    /// `None` until it is set, which shows as `yes`.
    pub refuse_empty_primary: Option<bool> = None,
        switch(
            "replica-refuse-empty-primary",
            |c| c.replication.refuse_empty_primary != Some(false),
            |c, on| c.replication.refuse_empty_primary = Some(on),
        ).ours();

    /// Save the writes that the primary lacks, before its dataset replaces them.
    pub set_aside: bool = true,
        switch("set-aside").ours();

    /// Hold writes back while so many of Quorate's Sentinels are silent that they could elect another primary.
    ///
    /// Only Sentinels that have confirmed this primary count.
    pub lease: bool = true,
        switch("primary-lease").also(&["primary-tenure"]).ours();

    /// After a restart, a primary that had Quorate's Sentinels holds writes back this long if none of them reports.
    pub lease_wait: Duration = Duration::from_secs(10),
        seconds("primary-lease-wait", 0, INT).ours();

    /// A cluster's primary that may be cut off holds writes back when a replica lacks one of this age. 0 never does.
    ///
    /// Writes wait until the primary shows that it is not cut off.
    pub unreplicated_max: Duration = Duration::from_millis(100),
        milliseconds("max-unreplicated-age", 0, LONG).ours();

    /// Reply only when the replicas have the write, so that a failover loses no acknowledged write.
    ///
    /// Only the replicas of the sync set count.
    pub sync: bool = false,
        switch("sync-replication").is(Flags::IMMUTABLE.and(Flags::HIDDEN)).ours();

    /// With `sync-replication`, wait for this many replicas even if they have failed, and don't go on without them.
    ///
    /// The sync set keeps them even if they are silent.
    pub min_sync_replicas: u32 = 0,
        number("min-sync-replicas", decimal(0, INT)).is(Flags::IMMUTABLE.and(Flags::HIDDEN)).ours().takes("replicas");

    /// With `sync-replication`, acknowledge no write that only the primary has, unless SYNCSET ALONE allows it.
    pub requires_second_copy: bool = false,
        switch("sync-require-second-copy").is(Flags::IMMUTABLE.and(Flags::HIDDEN)).ours();

    /// With `sync-replication`, wait only 5 s for missing members, and then go on without their data. This suits a cache.
    pub accepts_loss: bool = false,
        switch("sync-accept-loss").is(Flags::IMMUTABLE.and(Flags::HIDDEN)).ours();

    /// With `sync-replication`, further servers or Sentinels of Quorate that vote without having the data.
    pub witnesses: Vec<Addr> = Vec::new(),
        special("sync-witnesses", get_witnesses, set_witnesses, Lines::Words)
            .is(Flags::MANY)
            .ours()
            .takes("`HOST:PORT` ...");

    /// After FAILOVER, pass the requests of clients on to the new primary for this time. 0 answers READONLY.
    pub relay_time: Duration = Duration::from_secs(10),
        seconds("failover-relay-time", 0, INT).ours();

    /// After FAILOVER, send `MOVING` to clients that listen to maintenance notifications.
    pub sends_moving: bool = false,
        switch("failover-send-moving").ours();

    /// A replica answers reads while it has no link to its primary. Otherwise it answers MASTERDOWN.
    pub serve_stale_data: bool = true,
        switch("replica-serve-stale-data").also(&["slave-serve-stale-data"]);

    /// A replica refuses writes of its own clients.
    pub read_only: bool = true,
        switch("replica-read-only").also(&["slave-read-only"]);

    /// Send the snapshot of a full sync while it is taken, and not from a file.
    pub diskless_sync: bool = true,
        switch("repl-diskless-sync");

    /// Wait for further replicas before such a snapshot starts.
    pub diskless_sync_delay: Duration = Duration::ZERO,
        seconds("repl-diskless-sync-delay", 0, INT);

    /// End that wait when this many replicas wait. 0 never ends it early.
    pub diskless_sync_max_replicas: u32 = 0,
        number("repl-diskless-sync-max-replicas", decimal(0, INT)).takes("replicas");

    /// When a replica loads a snapshot while it arrives: never, if it has no data, beside its old data (`swapdb`), or
    /// after it has dropped them.
    pub diskless_load: DisklessLoad = DisklessLoad::OnEmptyDb,
        choice("repl-diskless-load").is(Flags::NOT_WHILE_LOADING);

    kept("dual-channel-replication-enabled", Form::Switch, "no", LOG_KEEPS_ALL).later();
    kept("repl-rdb-channel", Form::Switch, "yes", LOG_KEEPS_ALL).is(Flags::HIDDEN).later();
    kept("replica-full-sync-buffer-limit", Form::Number(memory(0, LONG)), "0", LOG_KEEPS_ALL).later();
    kept("repl-mptcp", Form::Switch, "no", "connections are plain TCP").is(Flags::IMMUTABLE).later();

    /// The time between a primary's pings to its replicas.
    pub ping_period: Duration = Duration::from_secs(10),
        seconds("repl-ping-replica-period", 1, INT).also(&["repl-ping-slave-period"]);

    /// Close a replication link that is silent for this time. It must exceed `repl-ping-replica-period`.
    pub timeout: Duration = Duration::from_secs(60),
        seconds("repl-timeout", 1, INT);

    /// Send fewer and larger packets to replicas, which delays them.
    pub disable_tcp_nodelay: bool = false,
        switch("repl-disable-tcp-nodelay");

    /// The part of the stream that is kept, so that a replica can reconnect without a full sync. At least 16 KiB are
    /// kept.
    ///
    /// In bytes.
    pub backlog_size: u64 = 10 << 20,
        number(
            "repl-backlog-size",
            memory(1, LONG),
            |c| c.replication.backlog_size.into(),
            |c, n| c.replication.backlog_size = (n as u64).max(BACKLOG_MIN),
        )
        .applies(Apply::Backlog);

    /// Free the backlog when no replica has been connected for this time. 0 is never.
    ///
    /// `None` keeps it forever.
    pub backlog_ttl: Option<Duration> = Some(Duration::from_secs(3600)),
        seconds("repl-backlog-ttl", 0, LONG);

    /// Sentinels and handovers prefer the replica with the lowest value. They never promote one with 0.
    pub priority: u32 = 100,
        number("replica-priority", decimal(0, INT)).also(&["slave-priority"]).takes(NO_UNIT);

    kept(
        "propagation-error-behavior",
        Form::Choice(&["ignore", "panic", "panic-on-replicas"]),
        "ignore",
        "a replica that can't apply a write always closes the link and requests a full sync",
    );
    kept(
        "replica-ignore-disk-write-errors",
        Form::Switch,
        "no",
        "a replica with a failing disk always continues to replicate, and reports the error",
    );

    /// Let Sentinels name this replica to clients.
    pub announced: bool = true,
        switch("replica-announced");

    /// The address at which others reach this server, for example behind NAT.
    ///
    /// `None` for the source address of this replica's connection.
    pub announce_ip: Option<Text> = None,
        text("replica-announce-ip").also(&["slave-announce-ip"]).takes("address or name").is(Flags::ONE_NODE);

    /// The port at which others reach this server. 0 is the one that it listens on.
    pub announce_port: u16 = 0,
        port("replica-announce-port").also(&["slave-announce-port"]).is(Flags::ONE_NODE);

    /// Refuse writes with NOREPLICAS while fewer replicas are within `min-replicas-max-lag`. 0 is off.
    pub min_replicas: u32 = 0,
        number("min-replicas-to-write", decimal(0, INT))
            .also(&["min-slaves-to-write"])
            .applies(Apply::GoodReplicas)
            .takes("replicas");

    /// A replica that is silent for longer does not count for `min-replicas-to-write`. 0 switches the check off.
    ///
    /// `None` disables the check.
    pub max_lag: Option<Duration> = Some(Duration::from_secs(10)),
        seconds("min-replicas-max-lag", 0, INT).also(&["min-slaves-max-lag"]).applies(Apply::GoodReplicas);

    /// Neither expire nor evict keys, because a tool copies another server's writes to this primary.
    ///
    /// The other server decides when keys expire.
    pub import_mode: bool = false,
        switch("import-mode").later();

    // Redis has a level here, and Valkey a word.
    kept("repl-compression", Form::Text, "no", UNCOMPRESSED).later();
    kept("repl-compression-max-latency", Form::Number(decimal(0, INT)), "100", UNCOMPRESSED).later();
    kept("repl-throttling-enabled", Form::Switch, "no", "writes are not slowed down for a replica that lags").later();
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Primary {
    /// A host name or an IP address.
    pub host: Text,
    pub port: u16,
}

/// Parses an element of `sync-witnesses`: `host:port`, with brackets around an IPv6 address.
fn parse_witness(word: &[u8]) -> Option<Addr> {
    let JoinAddress { host, port, bus_port: None, .. } = JoinAddress::parse(word)? else { return None };
    Some(Addr { host, port: port? })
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
    config.replication.witnesses.iter().map(Addr::to_string).collect::<Vec<_>>().join(" ").into_bytes()
}

fn set_witnesses(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let addresses = arguments.iter().filter(|argument| !argument.is_empty());
    let witnesses = addresses.map(|argument| parse_witness(argument)).collect::<Option<Vec<_>>>();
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
    use crate::{Change, Conditions, Mode, Scope, Source, UserLines, get, load, rewritten};

    #[test]
    fn witnesses_have_a_host_and_a_port() {
        let set = |value: &str| {
            let conditions = Conditions { loading: false, local: true };
            let pair = (b"sync-witnesses".as_slice(), value.as_bytes());
            let changed = Change::of(&crate::Config::default(), &[pair], conditions);
            changed.map(|change| change.config.replication.witnesses.clone())
        };
        let witness = quorate_stdx::Addr::new;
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
