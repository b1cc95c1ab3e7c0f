//! The problems of a server's disk space and of its append-only files, from INFO.

use std::time::Duration;

use crate::Address;
use crate::info::Info;
use crate::kind::{Finding, Kind};
use crate::node::Topology;

pub(crate) const FULL: &str = "its disk is full. Free space, or enlarge the disk";
pub(crate) const HANGS: &str = "its disk hangs. Repair the disk, or move this server to another one";

/// Even a spinning disk is faster than this.
pub const SLOW_FSYNC: Duration = Duration::from_millis(25);
/// From this time on, a disk is also slow if that of another host is several times as fast.
const NOTABLE_FSYNC: Duration = Duration::from_millis(8);
const TIMES_SLOWER: u32 = 4;

impl Topology {
    /// The finding and its advice, if this node's own recent fsyncs were slow.
    pub fn slow_disk(&self, address: &Address) -> Option<String> {
        let time = self.facts_of(address)?.fsync?;
        let (best, host) = self.live().filter_map(|(node, facts)| Some((facts.fsync?, &node.address))).min()?;
        let stands_out = time >= NOTABLE_FSYNC && time / TIMES_SLOWER >= best;
        if !stands_out && time < SLOW_FSYNC {
            return None;
        }
        let mut text = format!("its disk is slow: an fsync takes {} ms", time.as_millis());
        if stands_out {
            text += &format!(", against {:.1} ms at {host}", best.as_secs_f64() * 1e3);
        }
        Some(text + ". Check the volume's limits and its other users, or move to a faster disk")
    }
}

pub(crate) fn warning(info: &Info) -> Option<String> {
    if info.says("aof_follows_data", "0") && !info.flag("aof_enabled") {
        return Some("it is a store, but keeps no writes on its disk. Set appendonly yes".to_owned());
    }
    if !info.flag("disk_space_low") || info.flag("disk_full") {
        return None;
    }
    let free = info.number("disk_free_bytes");
    let needed = info.number("disk_needed_bytes");
    if free >= needed {
        return Some("its disk is nearly full: it has hardly any inodes left. Remove files".to_owned());
    }
    Some(format!(
        "its disk is nearly full: {} MiB are free, but the next rewrite and further writes need {} MiB. Free space, or enlarge the disk",
        free >> 20,
        needed.div_ceil(1 << 20)
    ))
}

pub(crate) fn fsync_warning(info: &Info) -> Option<String> {
    const TEXT: &str = "it is a store, but acknowledges writes before its disk has them. After a crash of all hosts, writes may be lost, \
                        and all must return. Set appendfsync always and no-appendfsync-on-rewrite no";
    (info.flag("aof_enabled") && info.says("aof_syncs_each_write", "0")).then(|| TEXT.to_owned())
}

pub(crate) fn complaints(info: &Info) -> Vec<Finding> {
    let mut complaints = Vec::new();
    if info.flag("disk_full") {
        complaints.push(Kind::AppendOnlyFile.says(FULL));
    }
    if let Some(problem) = info.get("aof_problem") {
        complaints.push(format!("its files no longer follow its data: {problem}").into());
    }
    if complaints.is_empty() && info.says("aof_last_write_status", "err") {
        complaints.push(Kind::AppendOnlyFile.says("it can't write its append-only file"));
    }
    complaints
}
