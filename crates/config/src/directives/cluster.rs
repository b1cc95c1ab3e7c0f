//! The directives of cluster nodes.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;
use std::time::Duration;

use crate::choice::Choice;
use crate::config::Config;
use crate::declaration::directives;
use crate::quantity::{INT, LONG, decimal, memory};
use crate::spec::{Apply, Flags, Form, How, Lines, Refusal, kept};
use crate::text::{Secret, Text, TextField};

directives! {
    pub struct Cluster in Config.cluster;

    /// Run as a node of a cluster.
    pub enabled: bool = false,
        switch("cluster-enabled").is(Flags::IMMUTABLE);

    /// The file in which the node stores its ID and its view of the cluster. Each node needs its own.
    pub file: Text = "nodes.conf".into(),
        text("cluster-config-file").is(Flags::IMMUTABLE).takes("path");

    /// The port of the cluster bus. 0 is the clients' port plus 10000.
    pub port: u16 = 0,
        port("cluster-port").is(Flags::IMMUTABLE);

    /// Suspect a node that is silent for this time. A node whose process has died is suspected at once.
    pub node_timeout: Duration = Duration::from_secs(15),
        milliseconds("cluster-node-timeout", 0, LONG);

    /// A replica does not stand for election if its link has been down for longer than this. 0 is no limit.
    ///
    /// In node timeouts. It limits how stale the data of a candidate may be.
    pub replica_validity_factor: u32 = 10,
        number("cluster-replica-validity-factor", decimal(0, INT))
            .also(&["cluster-slave-validity-factor"])
            .takes("node timeouts");

    /// A replica moves to a primary without replicas only if its own primary keeps this many.
    pub migration_barrier: u32 = 1,
        number("cluster-migration-barrier", decimal(0, INT)).takes("replicas");

    /// Let this node move by itself: to a primary without replicas, or to the primary that took its last slot.
    pub replica_migration: bool = true,
        switch("cluster-allow-replica-migration");

    /// Serve no slot while any slot has no working primary.
    pub full_coverage: bool = true,
        switch("cluster-require-full-coverage");

    /// Never take over from the primary, except after CLUSTER FAILOVER. `if-empty` of Valkey means `no`.
    pub no_failover: bool = false,
        switch("cluster-replica-no-failover")
            .also(&["cluster-slave-no-failover"])
            .applies(Apply::ClusterFailover)
            .reads(&[("if-empty", "no")]);

    kept(
        "cluster-replica-priority",
        Form::Number(decimal(0, LONG)),
        "0",
        "the replica with the most data asks for votes first",
    )
    .later();

    /// Answer reads of this node's slots while the cluster is down.
    pub reads_when_down: bool = false,
        switch("cluster-allow-reads-when-down");

    /// Serve sharded Pub/Sub of this node's slots while the cluster is down.
    pub pubsub_when_down: bool = true,
        switch("cluster-allow-pubsubshard-when-down");

    /// Close a link of the bus whose unsent packets need more. 0 is no limit.
    ///
    /// In bytes.
    pub link_limit: u64 = 0,
        number("cluster-link-sendbuf-limit", memory(0, LONG));

    /// Form a cluster with the nodes at these addresses, or join theirs. A name may have several addresses.
    pub join: Vec<JoinAddress> = Vec::new(),
        special(
            "cluster-join",
            |c| c.cluster.join.iter().map(|address| address.text.as_bytes()).collect::<Vec<_>>().join(&b' '),
            set_join,
            Lines::Words,
        )
        .is(Flags::MANY)
        .ours()
        .takes("`HOST[:PORT[@BUSPORT]]` ...");

    /// The number of shards of a cluster that `cluster-join` forms.
    pub shards: u16 = 3,
        number("cluster-shards", decimal(1, 16384)).ours().takes("primaries");

    /// The replicas of each shard of a cluster that `cluster-join` forms.
    pub replicas: u16 = 1,
        number("cluster-replicas", decimal(0, 100)).ours().takes("replicas");

    /// Refuse nodes that don't know this secret. Of several words, the first one proves this node, and each is
    /// accepted.
    ///
    /// The first word seals the packets.
    pub secret: Option<Secret> = None,
        text(
            "cluster-secret",
            |c| c.cluster.secret.shown(),
            |c, text| c.cluster.secret = TextField::from_bytes(text.trim_ascii()),
        )
        .is(Flags::SENSITIVE)
        .ours()
        .takes("words");

    kept(
        "cluster-bus-port-protected-mode",
        Form::Switch,
        "no",
        "`cluster-secret` and `tls-cluster` authenticate the nodes",
    )
    .later();

    /// The address at which clients and nodes reach this node, for example behind NAT.
    pub announce_ip: Option<Text> = None,
        checked_text(
            "cluster-announce-ip",
            |name| check_name(name, "%", "cluster-announce-ip contains invalid character"),
        )
        .applies(Apply::ClusterAnnounce)
        .takes("IP address")
        .is(Flags::ONE_NODE);

    /// The port at which others reach `port`. 0 is `port` itself.
    pub announce_port: u16 = 0,
        port("cluster-announce-port").applies(Apply::ClusterAnnounce).is(Flags::ONE_NODE);

    /// The port at which others reach `tls-port`. 0 is `tls-port` itself.
    pub announce_tls_port: u16 = 0,
        port("cluster-announce-tls-port").applies(Apply::ClusterAnnounce).is(Flags::ONE_NODE);

    /// The port at which other nodes reach the bus. 0 is the port of the bus itself.
    pub announce_bus_port: u16 = 0,
        port("cluster-announce-bus-port").applies(Apply::ClusterAnnounce).is(Flags::ONE_NODE);

    /// The address for clients that use IPv4, if it differs from that for nodes.
    ///
    /// `None` for the address of the node.
    pub client_ipv4: Option<Ipv4Addr> = None,
        special(
            "cluster-announce-client-ipv4",
            |c| shown_address(c.cluster.client_ipv4),
            |c, arguments, _| parse_address(arguments, "Invalid IPv4 address").map(|ip| c.cluster.client_ipv4 = ip),
            Lines::Words,
        )
        .applies(Apply::ClusterAnnounce)
        .later()
        .takes("IPv4 address")
        .is(Flags::ONE_NODE);

    /// The address for clients that use IPv6, if it differs from that for nodes.
    ///
    /// `None` for the address of the node.
    pub client_ipv6: Option<Ipv6Addr> = None,
        special(
            "cluster-announce-client-ipv6",
            |c| shown_address(c.cluster.client_ipv6),
            |c, arguments, _| parse_address(arguments, "Invalid IPv6 address").map(|ip| c.cluster.client_ipv6 = ip),
            Lines::Words,
        )
        .applies(Apply::ClusterAnnounce)
        .later()
        .takes("IPv6 address")
        .is(Flags::ONE_NODE);

    /// The port for clients without TLS. 0 is the one that nodes use.
    pub client_port: u16 = 0,
        port("cluster-announce-client-port").applies(Apply::ClusterAnnounce).later().is(Flags::ONE_NODE);

    /// The port for clients with TLS. 0 is the one that nodes use.
    pub client_tls_port: u16 = 0,
        port("cluster-announce-client-tls-port").applies(Apply::ClusterAnnounce).later().is(Flags::ONE_NODE);

    /// The name of this node's host in CLUSTER SLOTS, SHARDS and NODES.
    pub announce_hostname: Option<Text> = None,
        checked_text("cluster-announce-hostname", check_host_name).applies(Apply::ClusterAnnounce).takes("host name")
            .is(Flags::ONE_NODE);

    /// A name by which people recognize this node.
    pub announce_name: Option<Text> = None,
        checked_text(
            "cluster-announce-human-nodename",
            |name| check_name(name, "", "Announced human node name contained invalid character"),
        )
        .applies(Apply::ClusterAnnounce)
        .takes("name")
        .is(Flags::ONE_NODE);

    /// The kind of address in redirections and CLUSTER SLOTS. With `unknown-endpoint`, clients keep their host.
    pub endpoint: EndpointKind = EndpointKind::Ip,
        choice("cluster-preferred-endpoint-type");

    /// The number of databases that SELECT accepts in a cluster. Give all nodes the same number.
    pub databases: u32 = 1,
        number("cluster-databases", decimal(1, INT)).is(Flags::IMMUTABLE).later().takes("databases");

    kept("cluster-ping-interval", Form::Number(decimal(0, LONG)), "1000", EACH_SECOND).is(Flags::HIDDEN).later();
    kept(
        "cluster-message-gossip-perc",
        Form::Number(decimal(1, 100)),
        "10",
        "a heartbeat describes a tenth of the nodes, and all that may be down",
    )
    .is(Flags::HIDDEN)
    .later();
    kept(
        "cluster-blacklist-ttl",
        Form::Number(decimal(i64::MIN as i128, LONG)),
        "60",
        "CLUSTER FORGET always keeps a node away for 60 s",
    )
    .later();
    kept(
        "cluster-config-save-behavior",
        Form::Choice(&["sync", "best-effort"]),
        "sync",
        "a node never votes before its vote is on disk",
    )
    .later();
    kept(
        "cluster-manual-failover-timeout",
        Form::Number(decimal(1, INT)),
        "5000",
        "a replica gives up a manual failover after 5 s",
    )
    .later();
    kept(
        "cluster-compatibility-sample-ratio",
        Form::Number(decimal(0, 100)),
        "0",
        "the server does not count requests that a cluster would refuse",
    )
    .later();
    kept(
        "cluster-slot-migration-log-max-len",
        Form::Number(decimal(0, LONG)),
        "1000",
        "a node remembers the last 1000 migrations",
    )
    .later();
    kept(
        "cluster-slot-migration-max-archived-tasks",
        Form::Number(decimal(1, INT)),
        "32",
        "a node remembers the last 1000 migrations",
    )
    .is(Flags::HIDDEN)
    .later();
    kept("slot-migration-max-failover-repl-bytes", Form::Number(memory(-1, LONG)), "0", NEAR).later();
    kept("cluster-slot-migration-handoff-max-lag-bytes", Form::Number(memory(0, LONG)), "1048576", NEAR).later();
    kept("cluster-slot-migration-write-pause-timeout", Form::Number(decimal(0, LONG)), "10000", HOLDS).later();
    kept("cluster-slot-migration-sync-buffer-drain-timeout", Form::Number(decimal(0, LONG)), "60000", HOLDS)
        .is(Flags::HIDDEN)
        .later();

    /// Count the CPU time and the traffic of each slot, for CLUSTER SLOT-STATS and for a balance by load.
    pub slot_stats: SlotStats = SlotStats::default(),
        special("cluster-slot-stats-enabled", |c| c.cluster.slot_stats.text(), set_slot_stats, Lines::Words)
            .is(Flags::MANY)
            .later()
            .takes("`yes`, `no`, or some of `cpu` `net` `mem`");

    /// When this node votes in failovers: while it has slots, also as a replica, or as a witness without data.
    pub vote: Vote = Vote::Primary,
        choice("cluster-vote").ours();

    /// Replace a primary before the node timeout if it has crashed, or has restarted with less data than a replica.
    /// `sync-replication` always does.
    pub crash_evidence: bool = true,
        switch("cluster-crash-evidence").ours();

    /// Replace a silent primary within a fraction of a second, without the node timeout. It needs `sync-replication`.
    pub quick_failover: bool = false,
        switch("cluster-quick-failover").ours();

    /// Let the cluster give this node its role and its slots.
    pub balance: bool = false,
        switch("cluster-balance").ours();

    /// The measure by which `cluster-balance` shares out the slots. `load` is CPU time.
    pub balance_by: BalanceBy = BalanceBy::Slots,
        choice("cluster-balance-by").ours();

    /// Evict keys by `maxmemory-policy` to make room for slots that move here. A full cache needs it to shrink.
    pub balance_evicts: bool = false,
        switch("cluster-balance-evicts").ours();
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
        let (_, bits) = known.ok_or_else(refusal)?;
        stats.0 |= bits;
    }
    config.cluster.slot_stats = stats;
    Ok(())
}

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
