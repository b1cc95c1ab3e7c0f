//! The directives of cluster nodes.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;
use std::time::Duration;

use crate::choice::Choice;
use crate::config::{Config, from_millis, millis};
use crate::quantity::{INT, LONG, decimal, memory};
use crate::spec::{
    Apply, Flags, Form, How, Lines, NO_UNIT, Refusal, Spec, checked_text, choice, kept, number, special, switch, text,
};
use crate::text::{Secret, Text, shown};

#[derive(Debug, Clone, PartialEq)]
pub struct Cluster {
    /// `cluster-enabled`.
    pub enabled: bool,
    /// `cluster-config-file`: the file with this node's view of the cluster (nodes.conf).
    pub file: Text,
    /// `cluster-port`: the port of the cluster bus; 0 for the data port plus 10000.
    pub port: u16,
    /// `cluster-databases`: the number of databases that SELECT accepts in a cluster.
    pub databases: u32,
    /// `cluster-node-timeout`: time after which a silent node may be down.
    pub node_timeout: Duration,
    /// `cluster-replica-validity-factor`: limits how stale the data of a candidate in an election may be; 0 is no
    /// limit.
    pub replica_validity_factor: u32,
    /// `cluster-migration-barrier`: replicas that a primary must keep when one of them moves to another primary.
    pub migration_barrier: u32,
    /// `cluster-allow-replica-migration`.
    pub replica_migration: bool,
    /// `cluster-require-full-coverage`: serve no slot while any slot is uncovered.
    pub full_coverage: bool,
    /// `cluster-replica-no-failover`: never stand for election.
    pub no_failover: bool,
    /// `cluster-allow-reads-when-down`.
    pub reads_when_down: bool,
    /// `cluster-allow-pubsubshard-when-down`.
    pub pubsub_when_down: bool,
    /// `cluster-link-sendbuf-limit`: size limit of a link's send buffer, in bytes; 0 is no limit.
    pub link_limit: u64,
    /// `cluster-join`: where this node looks for others, to form a cluster with them or to join theirs.
    pub join: Vec<JoinAddress>,
    /// `cluster-shards`: number of primaries in a cluster that forms by itself.
    pub shards: u16,
    /// `cluster-replicas`: number of replicas of each primary in a cluster that forms by itself.
    pub replicas: u16,
    /// `cluster-secret`: proves to other nodes that this one belongs to the cluster. Of several words, the first one
    /// seals packets, and each is accepted.
    pub secret: Option<Secret>,
    /// `cluster-announce-ip`.
    pub announce_ip: Option<Text>,
    /// `cluster-announce-port`; 0 for the port that the node listens on.
    pub announce_port: u16,
    /// `cluster-announce-tls-port`.
    pub announce_tls_port: u16,
    /// `cluster-announce-bus-port`.
    pub announce_bus_port: u16,
    /// `cluster-announce-client-ipv4`: the address for clients that use IPv4; `None` for that of the node.
    pub client_ipv4: Option<Ipv4Addr>,
    /// `cluster-announce-client-ipv6`: the address for clients that use IPv6; `None` for that of the node.
    pub client_ipv6: Option<Ipv6Addr>,
    /// `cluster-announce-client-port`: the port for clients without TLS; 0 for that of the node.
    pub client_port: u16,
    /// `cluster-announce-client-tls-port`: the port for clients with TLS; 0 for that of the node.
    pub client_tls_port: u16,
    /// `cluster-announce-hostname`.
    pub announce_hostname: Option<Text>,
    /// `cluster-announce-human-nodename`.
    pub announce_name: Option<Text>,
    /// `cluster-slot-stats-enabled`: count the resources that each slot uses.
    pub slot_stats: SlotStats,
    /// `cluster-preferred-endpoint-type`: the kind of address that redirections contain.
    pub endpoint: EndpointKind,
    /// `cluster-vote`
    pub vote: Vote,
    /// `cluster-quick-failover`
    pub quick_failover: bool,
    /// `cluster-balance`: the cluster gives its nodes their work by itself.
    pub balance: bool,
    /// `cluster-balance-by`
    pub balance_by: BalanceBy,
    /// `cluster-balance-evicts`
    pub balance_evicts: bool,
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster {
            enabled: false,
            file: "nodes.conf".into(),
            port: 0,
            databases: 1,
            node_timeout: Duration::from_secs(15),
            replica_validity_factor: 10,
            migration_barrier: 1,
            replica_migration: true,
            full_coverage: true,
            no_failover: false,
            reads_when_down: false,
            pubsub_when_down: true,
            link_limit: 0,
            join: Vec::new(),
            shards: 3,
            replicas: 1,
            secret: None,
            announce_ip: None,
            announce_port: 0,
            announce_tls_port: 0,
            announce_bus_port: 0,
            client_ipv4: None,
            client_ipv6: None,
            client_port: 0,
            client_tls_port: 0,
            announce_hostname: None,
            announce_name: None,
            slot_stats: SlotStats::default(),
            endpoint: EndpointKind::Ip,
            vote: Vote::Primary,
            quick_failover: false,
            balance: false,
            balance_by: BalanceBy::Slots,
            balance_evicts: false,
        }
    }
}

/// An element of `cluster-join`: `host[:port[@bus port]]`. Brackets stand around an IPv6 address with a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinAddress {
    /// As it was written.
    text: Text,
    /// An address, or a name that may have several.
    pub host: String,
    /// Port for clients; `None` for the port of this node.
    pub port: Option<u16>,
    /// Port of the cluster bus. `None` for `port` plus 10000, or for that of this node if `port` is `None` too.
    pub bus_port: Option<u16>,
}

impl JoinAddress {
    pub(super) fn parse(word: &[u8]) -> Option<JoinAddress> {
        let text = std::str::from_utf8(word).ok()?;
        let number = |digits: &str| digits.parse::<u16>().ok().filter(|port| *port > 0);
        let (place, bus_port) = match text.rsplit_once('@') {
            Some((place, digits)) => (place, Some(number(digits)?)),
            None => (text, None),
        };
        let in_brackets = place.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        let (host, port) = match (in_brackets, place.split_once(':')) {
            (Some((host, "")), _) => (host, None),
            (Some((host, rest)), _) => (host, Some(number(rest.strip_prefix(':')?)?)),
            (None, Some((host, digits))) if !digits.contains(':') => (host, Some(number(digits)?)),
            // An IPv6 address without a port has several colons.
            (None, _) => (place, None),
        };
        let is_host = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:%".contains(&byte);
        let is_complete = !host.is_empty() && host.bytes().all(is_host) && (bus_port.is_none() || port.is_some());
        is_complete.then(|| JoinAddress { text: word.into(), host: host.to_owned(), port, bus_port })
    }
}

/// When a node votes in failure detection and elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Vote {
    /// While it has slots.
    Primary,
    Always,
    /// Always, and it takes no data.
    Witness,
}

impl Choice for Vote {
    const WORDS: &'static [(&'static str, Vote)] =
        &[("primary", Vote::Primary), ("always", Vote::Always), ("witness", Vote::Witness)];
}

/// The measure by which `cluster-balance` shares the slots out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BalanceBy {
    Slots,
    Keys,
    /// Processor time of the commands.
    Load,
    /// Bytes of requests and replies.
    Traffic,
}

impl Choice for BalanceBy {
    const WORDS: &'static [(&'static str, BalanceBy)] = &[
        ("slots", BalanceBy::Slots),
        ("keys", BalanceBy::Keys),
        ("load", BalanceBy::Load),
        ("traffic", BalanceBy::Traffic),
    ];
}

/// The kind of address that clients get for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointKind {
    /// The IP address.
    Ip,
    /// The host name.
    Hostname,
    /// None: clients connect to the host that they already use.
    Unknown,
}

impl Choice for EndpointKind {
    const WORDS: &'static [(&'static str, EndpointKind)] =
        &[("ip", EndpointKind::Ip), ("hostname", EndpointKind::Hostname), ("unknown-endpoint", EndpointKind::Unknown)];
}

const EACH_SECOND: &str = "a node pings one node per second, and others depending on `cluster-node-timeout`";
const HOLDS: &str = "a migration holds writes back for at most 2 s at a time";
const NEAR: &str = "a migration holds writes back when the target is at most 256 KiB behind";
const PORT: crate::quantity::Bounds = decimal(0, 65535);

/// The resources that `cluster-slot-stats-enabled` names. Valkey has only `yes` and `no`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SlotStats(u8);

impl SlotStats {
    const WORDS: [(&str, u8); 5] = [("yes", 0b111), ("no", 0), ("cpu", 0b001), ("net", 0b010), ("mem", 0b100)];

    /// Whether slots count their time and traffic. They count both or neither, and never their memory.
    pub fn counts_load(self) -> bool {
        self.0 & 0b011 != 0
    }

    fn text(self) -> Vec<u8> {
        if let Some((word, _)) = Self::WORDS.iter().find(|(_, bits)| *bits == self.0) {
            return word.as_bytes().to_vec();
        }
        let named = Self::WORDS[2..].iter().filter(|(_, bit)| self.0 & bit != 0);
        named.map(|(word, _)| *word).collect::<Vec<_>>().join(" ").into_bytes()
    }
}

fn set_slot_stats(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let refusal = || crate::choice::none_of(&SlotStats::WORDS.map(|(word, _)| word));
    if arguments.is_empty() {
        return Err(refusal());
    }
    let mut stats = SlotStats::default();
    for word in arguments.iter().flat_map(|argument| argument.split(|&byte| byte == b' ')) {
        let known = SlotStats::WORDS.iter().find(|(own, _)| own.as_bytes().eq_ignore_ascii_case(word));
        stats.0 |= known.ok_or_else(refusal)?.1;
    }
    config.cluster.slot_stats = stats;
    Ok(())
}

pub(super) static TABLE: &[Spec] = &[
    switch("cluster-enabled", |c| c.cluster.enabled, |c, on| c.cluster.enabled = on)
        .is(Flags::IMMUTABLE)
        .means("Run as a node of a cluster."),
    text("cluster-config-file", |c| c.cluster.file.as_bytes(), |c, text| c.cluster.file = text.into())
        .is(Flags::IMMUTABLE)
        .takes("path")
        .means("The file in which the node stores its ID and its view of the cluster. Each node needs its own."),
    number("cluster-port", PORT, |c| c.cluster.port.into(), |c, n| c.cluster.port = n as u16)
        .is(Flags::IMMUTABLE)
        .takes(NO_UNIT)
        .means("The port of the cluster bus. 0 is the clients' port plus 10000."),
    number(
        "cluster-node-timeout",
        decimal(0, LONG),
        |c| millis(c.cluster.node_timeout),
        |c, n| c.cluster.node_timeout = from_millis(n),
    )
    .takes("milliseconds")
    .means("Suspect a node that is silent for this time. A node whose process has died is suspected at once."),
    number(
        "cluster-replica-validity-factor",
        decimal(0, INT),
        |c| c.cluster.replica_validity_factor.into(),
        |c, n| {
            c.cluster.replica_validity_factor = n as u32;
        },
    )
    .also(&["cluster-slave-validity-factor"])
    .takes("node timeouts")
    .means("A replica does not stand for election if its link has been down for longer than this. 0 is no limit."),
    number(
        "cluster-migration-barrier",
        decimal(0, INT),
        |c| c.cluster.migration_barrier.into(),
        |c, n| {
            c.cluster.migration_barrier = n as u32;
        },
    )
    .takes("replicas")
    .means("A replica moves to a primary without replicas only if its own primary keeps this many."),
    switch(
        "cluster-allow-replica-migration",
        |c| c.cluster.replica_migration,
        |c, on| c.cluster.replica_migration = on,
    )
    .means("Let this node move by itself: to a primary without replicas, or to the primary that took its last slot."),
    switch("cluster-require-full-coverage", |c| c.cluster.full_coverage, |c, on| c.cluster.full_coverage = on)
        .means("Serve no slot while any slot has no working primary."),
    switch("cluster-replica-no-failover", |c| c.cluster.no_failover, |c, on| c.cluster.no_failover = on)
        .also(&["cluster-slave-no-failover"])
        .applies(Apply::ClusterFailover)
        .reads(&[("if-empty", "no")])
        .means("Never take over from the primary, except after CLUSTER FAILOVER. `if-empty` of Valkey means `no`."),
    kept(
        "cluster-replica-priority",
        Form::Number(decimal(0, LONG)),
        "0",
        "the replica with the most data asks for votes first",
    )
    .later(),
    switch("cluster-allow-reads-when-down", |c| c.cluster.reads_when_down, |c, on| c.cluster.reads_when_down = on)
        .means("Answer reads of this node's slots while the cluster is down."),
    switch(
        "cluster-allow-pubsubshard-when-down",
        |c| c.cluster.pubsub_when_down,
        |c, on| c.cluster.pubsub_when_down = on,
    )
    .means("Serve sharded Pub/Sub of this node's slots while the cluster is down."),
    number(
        "cluster-link-sendbuf-limit",
        memory(0, LONG),
        |c| c.cluster.link_limit.into(),
        |c, n| {
            c.cluster.link_limit = n as u64;
        },
    )
    .means("Close a link of the bus whose unsent packets need more. 0 is no limit."),
    special(
        "cluster-join",
        |c| c.cluster.join.iter().map(|address| address.text.as_bytes()).collect::<Vec<_>>().join(&b' '),
        set_join,
        Lines::Words,
    )
    .is(Flags::MANY)
    .ours()
    .takes("`HOST[:PORT[@BUSPORT]]` ...")
    .means("Form a cluster with the nodes at these addresses, or join theirs. A name may have several addresses."),
    number("cluster-shards", decimal(1, 16384), |c| c.cluster.shards.into(), |c, n| c.cluster.shards = n as u16)
        .ours()
        .takes("primaries")
        .means("The number of shards of a cluster that `cluster-join` forms."),
    number("cluster-replicas", decimal(0, 100), |c| c.cluster.replicas.into(), |c, n| c.cluster.replicas = n as u16)
        .ours()
        .takes("replicas")
        .means("The replicas of each shard of a cluster that `cluster-join` forms."),
    text(
        "cluster-secret",
        |c| Secret::shown(&c.cluster.secret),
        |c, text| c.cluster.secret = Secret::unless_empty(text.trim_ascii()),
    )
    .is(Flags::SENSITIVE)
    .ours()
    .takes("words")
    .means(
        "Refuse nodes that don't know this secret. Of several words, the first one proves this node, and each is \
         accepted.",
    ),
    kept(
        "cluster-bus-port-protected-mode",
        Form::Switch,
        "no",
        "`cluster-secret` and `tls-cluster` authenticate the nodes",
    )
    .later(),
    checked_text(
        "cluster-announce-ip",
        |name| check_name(name, "%", "cluster-announce-ip contains invalid character"),
        |c| shown(&c.cluster.announce_ip),
        |c, text| c.cluster.announce_ip = Text::unless_empty(text),
    )
    .applies(Apply::ClusterAnnounce)
    .takes("IP address")
    .means("The address at which clients and nodes reach this node, for example behind NAT."),
    number(
        "cluster-announce-port",
        PORT,
        |c| c.cluster.announce_port.into(),
        |c, n| {
            c.cluster.announce_port = n as u16;
        },
    )
    .applies(Apply::ClusterAnnounce)
    .takes(NO_UNIT)
    .means("The port at which others reach `port`. 0 is `port` itself."),
    number(
        "cluster-announce-tls-port",
        PORT,
        |c| c.cluster.announce_tls_port.into(),
        |c, n| {
            c.cluster.announce_tls_port = n as u16;
        },
    )
    .applies(Apply::ClusterAnnounce)
    .takes(NO_UNIT)
    .means("The port at which others reach `tls-port`. 0 is `tls-port` itself."),
    number(
        "cluster-announce-bus-port",
        PORT,
        |c| c.cluster.announce_bus_port.into(),
        |c, n| {
            c.cluster.announce_bus_port = n as u16;
        },
    )
    .applies(Apply::ClusterAnnounce)
    .takes(NO_UNIT)
    .means("The port at which other nodes reach the bus. 0 is the port of the bus itself."),
    special(
        "cluster-announce-client-ipv4",
        |c| shown_address(c.cluster.client_ipv4),
        |c, arguments, _| parse_address(arguments, "Invalid IPv4 address").map(|ip| c.cluster.client_ipv4 = ip),
        Lines::Words,
    )
    .applies(Apply::ClusterAnnounce)
    .later()
    .takes("IPv4 address")
    .means("The address for clients that use IPv4, if it differs from that for nodes."),
    special(
        "cluster-announce-client-ipv6",
        |c| shown_address(c.cluster.client_ipv6),
        |c, arguments, _| parse_address(arguments, "Invalid IPv6 address").map(|ip| c.cluster.client_ipv6 = ip),
        Lines::Words,
    )
    .applies(Apply::ClusterAnnounce)
    .later()
    .takes("IPv6 address")
    .means("The address for clients that use IPv6, if it differs from that for nodes."),
    number(
        "cluster-announce-client-port",
        PORT,
        |c| c.cluster.client_port.into(),
        |c, n| {
            c.cluster.client_port = n as u16;
        },
    )
    .applies(Apply::ClusterAnnounce)
    .later()
    .takes(NO_UNIT)
    .means("The port for clients without TLS. 0 is the one that nodes use."),
    number(
        "cluster-announce-client-tls-port",
        PORT,
        |c| c.cluster.client_tls_port.into(),
        |c, n| {
            c.cluster.client_tls_port = n as u16;
        },
    )
    .applies(Apply::ClusterAnnounce)
    .later()
    .takes(NO_UNIT)
    .means("The port for clients with TLS. 0 is the one that nodes use."),
    checked_text(
        "cluster-announce-hostname",
        check_host_name,
        |c| shown(&c.cluster.announce_hostname),
        |c, text| c.cluster.announce_hostname = Text::unless_empty(text),
    )
    .applies(Apply::ClusterAnnounce)
    .takes("host name")
    .means("The name of this node's host in CLUSTER SLOTS, SHARDS and NODES."),
    checked_text(
        "cluster-announce-human-nodename",
        |name| check_name(name, "", "Announced human node name contained invalid character"),
        |c| shown(&c.cluster.announce_name),
        |c, text| c.cluster.announce_name = Text::unless_empty(text),
    )
    .applies(Apply::ClusterAnnounce)
    .takes("name")
    .means("A name by which people recognize this node."),
    choice(
        "cluster-preferred-endpoint-type",
        EndpointKind::words,
        |c| c.cluster.endpoint.as_word(),
        |c, word| c.cluster.endpoint = Choice::named(word),
    )
    .means("The kind of address in redirections and CLUSTER SLOTS. With `unknown-endpoint`, clients keep their host."),
    number("cluster-databases", decimal(1, INT), |c| c.cluster.databases.into(), |c, n| c.cluster.databases = n as u32)
        .is(Flags::IMMUTABLE)
        .later()
        .takes("databases")
        .means("The number of databases that SELECT accepts in a cluster. Give all nodes the same number."),
    kept("cluster-ping-interval", Form::Number(decimal(0, LONG)), "1000", EACH_SECOND).is(Flags::HIDDEN).later(),
    kept(
        "cluster-message-gossip-perc",
        Form::Number(decimal(1, 100)),
        "10",
        "a heartbeat describes a tenth of the nodes, and all that may be down",
    )
    .is(Flags::HIDDEN)
    .later(),
    kept(
        "cluster-blacklist-ttl",
        Form::Number(decimal(i64::MIN as i128, LONG)),
        "60",
        "CLUSTER FORGET always keeps a node away for 60 s",
    )
    .later(),
    kept(
        "cluster-config-save-behavior",
        Form::Choice(&["sync", "best-effort"]),
        "sync",
        "a node never votes before its vote is on disk",
    )
    .later(),
    kept(
        "cluster-manual-failover-timeout",
        Form::Number(decimal(1, INT)),
        "5000",
        "a replica gives up a manual failover after 5 s",
    )
    .later(),
    kept(
        "cluster-compatibility-sample-ratio",
        Form::Number(decimal(0, 100)),
        "0",
        "the server does not count requests that a cluster would refuse",
    )
    .later(),
    kept(
        "cluster-slot-migration-log-max-len",
        Form::Number(decimal(0, LONG)),
        "1000",
        "a node remembers the last 1000 migrations",
    )
    .later(),
    kept(
        "cluster-slot-migration-max-archived-tasks",
        Form::Number(decimal(1, INT)),
        "32",
        "a node remembers the last 1000 migrations",
    )
    .is(Flags::HIDDEN)
    .later(),
    kept("slot-migration-max-failover-repl-bytes", Form::Number(memory(-1, LONG)), "0", NEAR).later(),
    kept("cluster-slot-migration-handoff-max-lag-bytes", Form::Number(memory(0, LONG)), "1048576", NEAR).later(),
    kept("cluster-slot-migration-write-pause-timeout", Form::Number(decimal(0, LONG)), "10000", HOLDS).later(),
    kept("cluster-slot-migration-sync-buffer-drain-timeout", Form::Number(decimal(0, LONG)), "60000", HOLDS)
        .is(Flags::HIDDEN)
        .later(),
    special("cluster-slot-stats-enabled", |c| c.cluster.slot_stats.text(), set_slot_stats, Lines::Words)
        .is(Flags::MANY)
        .later()
        .takes("`yes`, `no`, or some of `cpu` `net` `mem`")
        .means("Count the CPU time and the traffic of each slot, for CLUSTER SLOT-STATS and for a balance by load."),
    choice("cluster-vote", Vote::words, |c| c.cluster.vote.as_word(), |c, word| c.cluster.vote = Choice::named(word))
        .ours()
        .means(
            "When this node votes in failovers: while it has slots, also as a replica, or as a witness without data.",
        ),
    switch("cluster-quick-failover", |c| c.cluster.quick_failover, |c, on| c.cluster.quick_failover = on)
        .ours()
        .means("Replace a silent primary within a fraction of a second, without the node timeout. It needs `sync-replication`."),
    switch("cluster-balance", |c| c.cluster.balance, |c, on| c.cluster.balance = on)
        .ours()
        .means("Let the cluster give this node its role and its slots."),
    choice(
        "cluster-balance-by",
        BalanceBy::words,
        |c| c.cluster.balance_by.as_word(),
        |c, word| c.cluster.balance_by = Choice::named(word),
    )
    .ours()
    .means("The measure by which `cluster-balance` shares out the slots. `load` is CPU time."),
    switch("cluster-balance-evicts", |c| c.cluster.balance_evicts, |c, on| c.cluster.balance_evicts = on)
        .ours()
        .means("Evict keys by `maxmemory-policy` to make room for slots that move here. A full cache needs it to shrink."),
];

impl Config {
    /// Whether this node makes room for the keys of slots that it gets, as it does for the writes of clients.
    pub fn evicts_for_slots(&self) -> bool {
        self.cluster.balance_evicts && self.memory.policy != crate::Policy::NoEviction
    }
}

fn set_join(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let addresses = arguments.iter().filter(|argument| !argument.is_empty());
    let addresses = addresses.map(|argument| JoinAddress::parse(argument)).collect::<Option<Vec<_>>>();
    config.cluster.join = addresses.ok_or("Invalid address; write HOST, HOST:PORT or HOST:PORT@BUSPORT")?;
    Ok(())
}

fn check_host_name(name: &[u8]) -> Result<(), Refusal> {
    if name.len() > 255 {
        return Err("Hostnames must be less than 256 characters".into());
    }
    if !name.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.')) {
        return Err("Hostnames may only contain alphanumeric characters, hyphens or dots".into());
    }
    Ok(())
}

/// Checks a name that stands in the lines of nodes.conf. As in Valkey, it may contain letters, digits, the characters
/// `` -./:_` `` and everything beyond ASCII except spaces, and here also those in `others`.
fn check_name(name: &[u8], others: &str, refusal: &'static str) -> Result<(), Refusal> {
    let may_have = |c: char| match c.is_ascii() {
        true => c.is_ascii_alphanumeric() || "-./:_`".contains(c) || others.contains(c),
        false => !c.is_whitespace() && !c.is_control(),
    };
    let is_clean = std::str::from_utf8(name).is_ok_and(|name| name.chars().all(may_have));
    if is_clean { Ok(()) } else { Err(refusal.into()) }
}

fn shown_address<A: ToString>(address: Option<A>) -> Vec<u8> {
    address.map(|address| address.to_string().into_bytes()).unwrap_or_default()
}

/// An empty argument removes the address.
fn parse_address<A: FromStr>(arguments: &[&[u8]], refusal: &'static str) -> Result<Option<A>, Refusal> {
    let &[argument] = arguments else { return Err("wrong number of arguments".into()) };
    if argument.is_empty() {
        return Ok(None);
    }
    let address = std::str::from_utf8(argument).ok().and_then(|text| text.parse().ok());
    address.map(Some).ok_or_else(|| refusal.into())
}

#[cfg(test)]
mod tests {
    use super::JoinAddress;
    use crate::{Change, Conditions, Config, get};

    fn set(name: &str, value: &str) -> Result<String, String> {
        let conditions = Conditions { loading: false, local: true };
        let pairs = [(name.as_bytes(), value.as_bytes())];
        let change = Change::of(&Config::default(), &pairs, conditions).map_err(|error| error.to_string())?;
        let (_, shown) = get(&change.config, &[name.as_bytes()]).remove(0);
        Ok(String::from_utf8(shown).unwrap())
    }

    #[test]
    fn names_in_nodes_conf_can_not_leave_their_word() {
        for name in ["cluster-announce-ip", "cluster-announce-human-nodename"] {
            for good in ["", "10.0.0.1", "fe80::1", "rack:7/a_b`-c", "b\u{fc}ro"] {
                assert_eq!(set(name, good).as_deref(), Ok(good), "{name}");
            }
            for bad in ["a b", "a,b", "a=b", "a@b", "a\n", "\u{a0}"] {
                assert!(set(name, bad).unwrap_err().ends_with("invalid character"), "{name}: {bad:?}");
            }
        }
        assert!(set("cluster-announce-ip", "fe80::1%eth0").is_ok());
    }

    #[test]
    fn the_addresses_of_cluster_join_may_lack_their_ports() {
        let parts = |word: &str| {
            JoinAddress::parse(word.as_bytes()).map(|address| (address.host, address.port, address.bus_port))
        };
        for (word, host, port, bus_port) in [
            ("quorate", "quorate", None, None),
            ("quorate.svc:7000", "quorate.svc", Some(7000), None),
            ("10.0.0.1:7000@7001", "10.0.0.1", Some(7000), Some(7001)),
            ("fe80::1%eth0", "fe80::1%eth0", None, None),
            ("[::1]", "::1", None, None),
            ("[::1]:7000@7001", "::1", Some(7000), Some(7001)),
        ] {
            assert_eq!(parts(word), Some((host.to_owned(), port, bus_port)), "{word}");
        }
        for bad in ["", ":7000", "a:0", "a:70000", "a:7000@", "a@7001", "[::1]7000", "a b", "a,b", "a:"] {
            assert_eq!(parts(bad), None, "{bad}");
        }
        assert_eq!(set("cluster-join", "a:1 [::1]:2@3").as_deref(), Ok("a:1 [::1]:2@3"));
        assert_eq!(set("cluster-join", "").as_deref(), Ok(""));
        assert!(set("cluster-join", "a:1 b:x").is_err());
    }

    #[test]
    fn clients_have_addresses_of_their_own() {
        for (name, good, bad) in [
            ("cluster-announce-client-ipv4", "10.0.0.1", "::1"),
            ("cluster-announce-client-ipv6", "2001:db8::1", "10.0.0.1"),
            ("cluster-announce-client-port", "7000", "70000"),
            ("cluster-announce-client-tls-port", "7001", "x"),
        ] {
            assert_eq!(set(name, good).as_deref(), Ok(good), "{name}");
            assert!(set(name, bad).is_err(), "{name}");
        }
        assert_eq!(set("cluster-announce-client-ipv4", "").as_deref(), Ok(""));
    }
}
