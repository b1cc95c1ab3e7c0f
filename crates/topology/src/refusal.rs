//! The reasons for which a primary takes no writes, as INFO tells them. `quorate status`, the dashboard, the probe `/ready` and the
//! alerts all judge by them.

use std::fmt;

use crate::info::Info;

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
            Refusal::Lags => "waits for a replica, as durable writes require",
            Refusal::Deposed => "has been replaced by another server",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            ("sync_repl_wait_reason:awaits_promises", None),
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
