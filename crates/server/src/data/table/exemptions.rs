//! The commands whose replies don't wait for replicas (`sync-replication`). Every other command waits, so a new one needs no
//! entry. docs/durable.md has the same list, and a test runs all commands against it.

/// These change the state of their connection. A name stands for its subcommands, too.
const ABOUT_THE_CONNECTION: &[&str] = &[
    "asking",
    "auth",
    "client",
    "hello",
    "monitor",
    "psubscribe",
    "punsubscribe",
    "readonly",
    "readwrite",
    "reset",
    "select",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "unsubscribe",
];

/// Replicas and Sentinels need most of these to repair a shard, and operators to look at it.
const ABOUT_THE_SERVER: &[&str] = &[
    "acl",
    "cluster",
    "command",
    "config",
    "echo",
    "eventlog",
    "failover",
    "gateway",
    "hotkeys",
    "info",
    "journal|report",
    "latency",
    "lease",
    "lolwut",
    "ping",
    "psync",
    "pubsub",
    "quit",
    "replconf",
    "rejoin",
    "replicaof",
    "role",
    "shutdown",
    "slaveof",
    "slowlog",
    "sync",
    "syncset",
    "tenure",
    "time",
    "txn",
];

/// These only prepare a transaction.
const BEFORE_EXEC: &[&str] = &["discard", "multi", "unwatch", "watch"];

/// These wait unless their function finds a reason: a refused transaction, one that only changes the role, the hello of a
/// Sentinel, or a node that is in no shard yet.
const BY_THEIR_FUNCTION: &[&str] = &["exec", "publish", "cluster|countkeysinslot", "cluster|getkeysinslot"];

/// Subcommands that wait although their container is exempt.
const EXCEPTIONS: &[&str] = &["cluster|flushslot"];

fn lists(list: &[&str], full_name: &str) -> bool {
    list.contains(&full_name) || full_name.split_once('|').is_some_and(|(container, _)| list.contains(&container))
}

/// Whether the reply of a command may show data, or confirm a change.
pub(super) fn shows_data(full_name: &str) -> bool {
    let exempt = [ABOUT_THE_CONNECTION, ABOUT_THE_SERVER, BEFORE_EXEC, BY_THEIR_FUNCTION];
    lists(EXCEPTIONS, full_name) || !exempt.iter().any(|list| lists(list, full_name))
}

/// Whether a client must know the outcome of a command to go on with its connection.
pub(super) fn changes_session(full_name: &str) -> bool {
    lists(ABOUT_THE_CONNECTION, full_name)
}
