//! Where each command of a client on the client port runs.

use crate::client::merge::Merge;
use crate::wire::message::Topic;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// At the gateway. It is about the connection, or all nodes give the same reply.
    Here,
    /// Nowhere: it gets this error.
    Refused(&'static str),
    /// At the primary that has its keys, or at any primary if it has none.
    Keys,
    /// At the primary that has the slot of its cursor.
    Scan,
    /// At each primary. It only reads, so it can be repeated.
    ReadShards(Merge),
    /// At each primary, one by one.
    EachShard(Merge),
    /// At all shards as one step.
    AllShards,
    /// At the gateway, and then at each other node.
    EachNode(Merge),
    /// At the gateway, and then at those primaries that answer quickly.
    Info,
    /// At each primary at which the client has written.
    Wait,
    /// At the primaries that have its keys.
    Watch,
    /// At the gateway, if there is one shard.
    Snapshot,
    Exec,
    /// The primaries learn of the change first. Then it runs at the gateway.
    Listen {
        topic: Topic,
        is_on: bool,
    },
    /// At the gateway. The reply waits until the primaries know of the change.
    Tracking,
}

impl Policy {
    /// Whether such a request may run as one transaction on several shards.
    pub fn may_span(self) -> bool {
        matches!(self, Policy::Keys | Policy::AllShards | Policy::Exec)
    }

    /// Whether the gateway runs such a request itself, alone or beside other nodes.
    pub fn runs_at_gateway(self) -> bool {
        matches!(self, Policy::Here | Policy::Info | Policy::EachNode(_) | Policy::Listen { .. } | Policy::Tracking)
    }

    /// A standalone server has this error too, but queues the command in a transaction.
    pub const NO_CLUSTER: Policy = Policy::Refused("ERR This instance has cluster support disabled");
}

const DATA_PORT: Policy = Policy::Refused(
    "ERR This command is about one node, so the client port refuses it. Send it to that node's data port",
);

/// The policy for a command such as `get` or `client|list`. `is_about_keys` says whether it needs nothing but keys.
///
/// A command of the server without an entry is refused, so a new one can't show a node's role by accident.
pub fn policy_of(full_name: &str, is_about_keys: bool) -> Policy {
    let listen = |topic, is_on| Policy::Listen { topic, is_on };
    let (name, subcommand) = full_name.split_once('|').unwrap_or((full_name, ""));
    match (name, subcommand) {
        ("cluster" | "clusterscan" | "asking", _) => Policy::NO_CLUSTER,
        ("trimslots" | "restore-asking", _) | ("client", "maint_notifications" | "import-source") => DATA_PORT,
        ("gateway", "proxy") => Policy::Here,
        ("scan", _) => Policy::Scan,
        ("dbsize", _) => Policy::ReadShards(Merge::Sum),
        ("keys", _) => Policy::ReadShards(Merge::Join),
        ("randomkey", _) => Policy::ReadShards(Merge::Random),
        ("lastsave", _) => Policy::ReadShards(Merge::Min),
        ("save" | "bgsave" | "bgrewriteaof" | "debug", _)
        | ("function", "load" | "delete" | "flush" | "restore")
        | ("client", "pause" | "unpause") => Policy::EachShard(Merge::First),
        ("flushall" | "flushdb" | "swapdb", _) => Policy::AllShards,
        ("acl", "setuser" | "deluser" | "save" | "load")
        | ("config", "set" | "rewrite" | "resetstat")
        | ("script", "flush") => Policy::EachNode(Merge::First),
        // A primary that lacks a script gets it from the gateway.
        ("script", "load") | ("script" | "function", "kill") => Policy::EachNode(Merge::Any),
        ("client", "list") => Policy::EachNode(Merge::Lines),
        ("client", "kill" | "unblock") => Policy::EachNode(Merge::Kills),
        ("client", "tracking") => Policy::Tracking,
        ("info", _) => Policy::Info,
        ("wait" | "waitaof", _) => Policy::Wait,
        ("sync" | "replconf", _) => Policy::Snapshot,
        ("watch", _) => Policy::Watch,
        ("exec", _) => Policy::Exec,
        ("subscribe" | "unsubscribe", _) => listen(Topic::Channel, name == "subscribe"),
        ("psubscribe" | "punsubscribe", _) => listen(Topic::Pattern, name == "psubscribe"),
        ("ssubscribe" | "sunsubscribe", _) => listen(Topic::ShardChannel, name == "ssubscribe"),
        ("monitor", _) => listen(Topic::Commands, true),
        ("acl" | "client" | "command" | "config" | "module" | "script", _) => Policy::Here,
        ("auth" | "discard" | "echo" | "hello" | "lolwut" | "multi" | "ping" | "quit" | "reset", _) => Policy::Here,
        ("readonly" | "readwrite" | "role" | "select" | "time" | "unwatch", _) => Policy::Here,
        ("eval" | "eval_ro" | "evalsha" | "evalsha_ro" | "fcall" | "fcall_ro" | "function", _) => Policy::Keys,
        ("publish" | "spublish" | "pubsub" | "migrate" | "object", _) => Policy::Keys,
        ("commandlog" | "hotkeys" | "latency" | "memory" | "slowlog", _) => Policy::Keys,
        _ if is_about_keys => Policy::Keys,
        _ => DATA_PORT,
    }
}

/// The same at a proxy, which has neither the settings nor the users of the hosts.
pub fn policy_at_proxy(full_name: &str, is_about_keys: bool) -> Policy {
    const FOR_HOSTS: Policy =
        Policy::Refused("ERR This command administers the hosts, so the proxy refuses it. Send it with quorate cli");
    match full_name.split_once('|').unwrap_or((full_name, "")) {
        ("acl", "setuser" | "deluser" | "save" | "load")
        | ("config", "rewrite" | "resetstat")
        | ("module", "load" | "loadex" | "unload")
        | ("script" | "function", "kill")
        | ("debug" | "gateway" | "sync" | "replconf", _) => FOR_HOSTS,
        ("config", "set") => Policy::EachNode(Merge::Majority),
        ("acl" | "config" | "module" | "time", _) => Policy::Keys,
        _ => policy_of(full_name, is_about_keys),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_show_or_change_the_role_of_a_node_are_refused() {
        for name in ["replicaof", "psync", "failover", "shutdown", "syncset|info", "cluster|help", "a-new-command"] {
            assert!(matches!(policy_of(name, false), Policy::Refused(_)), "{name}");
        }
        assert_eq!(policy_of("a-new-command", true), Policy::Keys);
    }
}
