//! One simulated world: whole servers and Sentinels on one network, with disks, clients and an operator. It has only tests.
//!
//! The machines and the node that joins them are the real ones. This crate replaces what the server has around them: threads,
//! sockets, files and the keyspace. A seed determines all events.
//!
//! | file | content |
//! | --- | --- |
//! | `day.rs` | one shard, with or without Sentinels and durable writes, through maintenance and accidents |
//! | `day/outage.rs` | the same shard after an outage of all processes, with an operator who follows `quorate status` |
//! | `year.rs` | a cluster that forms, balances and repairs itself |
//! | `year/zones.rs` | a store that grows in several zones, and loses each of them |
//! | `copies.rs` | copies of directories that start at other addresses, in a shard or a cluster |
//! | `client_port.rs`, `client_port/` | clients at the client ports of a store, whose requests must run exactly once |
//! | `swarm/` | random faults in quick succession, each swarm aimed at one machine |
//! | `world.rs` | hosts, their faults, and the loop of events |
//! | `env.rs` | what a process sees of the world: the time, timers and connections |
//! | `server.rs`, `server/` | the driver of a node, with a model of its data |
//! | `sentinel.rs`, `witness.rs` | the drivers of a Sentinel, and of a voter without data |
//! | `directory.rs` | the settings and the files of a process |
//! | `keys.rs` | datasets, and the writes that must survive |
//! | `history.rs` | checks that the replies to reads and writes are strictly serializable |
//! | `registers.rs` | checks that reads of single keys at all hosts are linearizable |
//! | `elections.rs` | checks the votes of Sentinels, and records the steps of their failovers |

#![forbid(unsafe_code)]
#![cfg(test)]

mod client_port;
mod copies;
mod day;
mod directory;
mod elections;
mod env;
mod history;
mod keys;
mod old_disk;
mod registers;
mod sentinel;
mod server;
mod swarm;
mod tests;
mod witness;
mod world;
mod year;

/// A deliberate bug in one of the real machines, in the node, or in a driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    Cluster(quorate_cluster::Planted),
    Node(quorate_node::Planted),
    /// Both ends of a replication link guard against the fault, so it takes two bugs.
    Link(quorate_node::Planted, quorate_replication::Planted),
    Gateway(quorate_gateway::Planted),
    Reads(registers::ReadMistake),
    /// Sentinels get no lineages, so they neither compare a primary nor recognise a stranger.
    SentinelsSeeNoLineage,
    /// The plan of `quorate status` has REPLICAOF for every server.
    AdvisesReplicaof,
    /// A server that doesn't lead sends its snapshot to members of the sync set.
    ReplacesFreely,
    Replication(quorate_replication::Planted),
    Sentinel(quorate_sentinel::Planted),
    SyncSet(quorate_syncset::Planted),
}
