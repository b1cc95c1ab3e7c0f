//! The problems of a server's disk space and of its append-only files, from INFO.

use crate::info::Info;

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

pub(crate) fn complaints(info: &Info) -> Vec<String> {
    let mut complaints = Vec::new();
    if info.flag("disk_full") {
        complaints.push("its disk is full. Free space, or enlarge the disk".to_owned());
    }
    if let Some(problem) = info.get("aof_problem") {
        complaints.push(format!("its files no longer follow its data: {problem}"));
    }
    if complaints.is_empty() && info.says("aof_last_write_status", "err") {
        complaints.push("it can't write its append-only file".to_owned());
    }
    complaints
}
