//! The reasons for which a primary takes no writes, as INFO tells them. `quorate status`, the dashboard, the probe `/ready` and the
//! alerts all judge by them.

use std::fmt;

use crate::info::{Info, part};
use crate::kind::{Finding, Kind};

/// The reason for which a primary takes no writes at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    Loads,
    CannotSave,
    /// With `sync-replication`, it needs a replica whose disk is full.
    ReplicasFull,
    DiskHangs,
    /// An operator holds its clients back (CLIENT PAUSE). The short pauses of a failover don't count.
    Paused,
    /// It may have been replaced without its knowledge.
    Unconfirmed,
    /// With `sync-replication`, it needs a first replica.
    NeedsReplica,
    /// With `sync-replication`, it may not lead before a majority of its voters agrees.
    CutOff,
    /// With `sync-replication`, another server may have acknowledged writes that it lacks.
    Incomplete,
    /// With `sync-replication`, it has the votes, but its predecessor may still answer.
    AwaitsPromises,
    /// With `sync-replication`, replies wait for a replica that is silent or syncs.
    Lags,
    /// Another server leads, and it has not followed that server yet.
    Deposed,
}

impl Refusal {
    /// Reads the fields of INFO. None for a replica, and for a primary that takes writes.
    pub fn of(info: &Info) -> Option<Refusal> {
        // A failed snapshot stops writes only with `stop-writes-on-bgsave-error yes`, so its own status says too little.
        let reasons = [
            (info.flag("loading"), Refusal::Loads),
            (info.flag("replica_disks_full"), Refusal::ReplicasFull),
            (info.says("aof_last_write_status", "err") || info.flag("writes_refused"), Refusal::CannotSave),
            (info.says("disk_status", "blocks_writes"), Refusal::DiskHangs),
            (info.says("paused_reason", "client_pause"), Refusal::Paused),
            (info.says("tenure", "held"), Refusal::Unconfirmed),
        ];
        let found = reasons.into_iter().find_map(|(holds, refusal)| holds.then_some(refusal));
        found.or(Refusal::of_sync_set(info)).filter(|_| info.says("role", "master") || info.says("role", "primary"))
    }

    /// The reason for which its sync set holds a primary back.
    pub(crate) fn of_sync_set(info: &Info) -> Option<Refusal> {
        match info.get("sync_repl_wait_reason")? {
            "needs_replica" => Some(Refusal::NeedsReplica),
            "no_majority" => Some(Refusal::CutOff),
            "incomplete" => Some(Refusal::Incomplete),
            "awaits_promises" => Some(Refusal::AwaitsPromises),
            "lagging_member" => Some(Refusal::Lags),
            "deposed" => Some(Refusal::Deposed),
            _ => None,
        }
    }
}

/// What the primary does or lacks, for the end of a sentence.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Loads => "loads its dataset",
            Refusal::CannotSave => "can't save them to its disk",
            Refusal::ReplicasFull => "needs a replica with room on its disk",
            Refusal::DiskHangs => "waits for a disk that hangs",
            Refusal::Paused => "is paused (CLIENT PAUSE)",
            Refusal::Unconfirmed => "waits for a majority of its Sentinels",
            Refusal::NeedsReplica => "needs a replica for durable writes",
            Refusal::CutOff => "reaches no majority of the voters for durable writes",
            Refusal::Incomplete => "may lack acknowledged writes that another server has",
            Refusal::AwaitsPromises => "waits until the lease of the previous primary has ended",
            Refusal::Lags => "waits for a replica, as durable writes require",
            Refusal::Deposed => "has been replaced by another server",
        })
    }
}

/// A limit in its own settings at which a primary rejects writes. Unlike with a [`Refusal`], it stays ready, because the remedy needs
/// connections to it: from clients that delete keys, or from replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// It is at `maxmemory`, and can evict nothing.
    Memory,
    /// It has fewer good replicas than `min-replicas-to-write`.
    Replicas,
}

impl Limit {
    /// Reads the fields of INFO. None for a replica, and for a primary within its limits.
    pub(crate) fn of(info: &Info) -> Option<Limit> {
        if !info.is_primary() {
            None
        } else if info.number("min_slaves_good_slaves") < info.number("min_slaves_to_write") {
            Some(Limit::Replicas)
        } else if is_at_maxmemory(info) && !can_evict(info) {
            Some(Limit::Memory)
        } else {
            None
        }
    }

    pub(crate) fn problem(self) -> Finding {
        match self {
            Limit::Memory => {
                Kind::MemoryFull.says("refuses writes that need memory: it is at maxmemory, and has no key to evict")
            }
            Limit::Replicas => {
                Kind::TakesNoWrites.says("refuses writes: it has fewer good replicas than min-replicas-to-write")
            }
        }
    }
}

fn is_at_maxmemory(info: &Info) -> bool {
    let most = info.number("maxmemory");
    // Small buffers come and go, so a full server stays a little below its limit at times.
    let margin = (most / 50).min(1 << 20);
    most > 0 && info.counted_memory() >= most - margin
}

fn can_evict(info: &Info) -> bool {
    match info.get("maxmemory_policy") {
        Some("noeviction") => false,
        Some(policy) if policy.starts_with("volatile") => {
            info.numbered("db").any(|(_, counts)| part(counts, "expires") != Some("0"))
        }
        _ => info.keys() > 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_is_at_a_limit_only_if_it_rejects_writes() {
        for (fields, limit) in [
            ("used_memory:1000000001 maxmemory_policy:noeviction", Some(Limit::Memory)),
            ("used_memory:999900000 maxmemory_policy:noeviction", Some(Limit::Memory)),
            ("used_memory:990000000 maxmemory_policy:noeviction", None),
            ("used_memory:1100000000 mem_not_counted_for_evict:200000000 maxmemory_policy:noeviction", None),
            ("used_memory:1000000001 maxmemory_policy:allkeys-lru db0:keys=9,expires=0", None),
            ("used_memory:1000000001 maxmemory_policy:allkeys-lru", Some(Limit::Memory)),
            ("used_memory:1000000001 maxmemory_policy:volatile-lru db0:keys=9,expires=1", None),
            ("used_memory:1000000001 maxmemory_policy:volatile-lru db0:keys=9,expires=0", Some(Limit::Memory)),
            ("min_slaves_good_slaves:1 min_slaves_to_write:2", Some(Limit::Replicas)),
            ("min_slaves_good_slaves:2 min_slaves_to_write:2", None),
        ] {
            let info = |role: &str| Info::of(&format!("role:{role} maxmemory:1000000000 {fields}").replace(' ', "\n"));
            assert_eq!(Limit::of(&info("master")), limit, "{fields}");
            assert_eq!(Limit::of(&info("slave")), None, "{fields}");
        }
    }

    #[test]
    fn only_a_primary_refuses_writes_and_each_for_its_reason() {
        for (fields, refusal) in [
            ("loading:0\r\npaused_reason:none\r\ntenure:confirmed", None),
            ("loading:1", Some(Refusal::Loads)),
            ("aof_last_write_status:err", Some(Refusal::CannotSave)),
            ("rdb_last_bgsave_status:err", None),
            ("writes_refused:1", Some(Refusal::CannotSave)),
            ("disk_status:hangs", None),
            ("disk_status:blocks_writes", Some(Refusal::DiskHangs)),
            ("paused_reason:client_pause", Some(Refusal::Paused)),
            ("paused_reason:failover_in_progress", None),
            ("tenure:held", Some(Refusal::Unconfirmed)),
            ("sync_repl_wait_reason:none", None),
            ("sync_repl_wait_reason:awaits_promises", Some(Refusal::AwaitsPromises)),
            ("sync_repl_wait_reason:needs_replica", Some(Refusal::NeedsReplica)),
            ("sync_repl_wait_reason:no_majority", Some(Refusal::CutOff)),
            ("sync_repl_wait_reason:incomplete", Some(Refusal::Incomplete)),
            ("sync_repl_wait_reason:lagging_member", Some(Refusal::Lags)),
            ("sync_repl_wait_reason:deposed", Some(Refusal::Deposed)),
        ] {
            assert_eq!(Refusal::of(&Info::of(&format!("role:master\r\n{fields}\r\n"))), refusal, "{fields}");
            assert_eq!(Refusal::of(&Info::of(&format!("role:slave\r\n{fields}\r\n"))), None, "{fields}");
        }
    }
}
