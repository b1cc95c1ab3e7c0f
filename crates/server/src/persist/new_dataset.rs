//! The first start with data that `quorate init --from` has copied. They get a lineage of their own, so that no replica, backup or
//! standby takes them for a continuation of the original.

use std::path::Path;

use crate::persist::load::Loaded;

/// An empty file in `dir`.
const FILE: &str = "new-dataset";

pub fn forget_history(loaded: &mut Loaded) {
    if Path::new(FILE).exists() {
        loaded.replication = None;
        loaded.lineage = None;
        loaded.evidence = Default::default();
        loaded.tail = Default::default();
    }
}

/// The append-only file is open, and states the new lineage before its next write.
pub fn finish() {
    if std::fs::remove_file(FILE).is_ok() {
        // The first vote syncs this folder, too, and reports a failure.
        let _ = quorate_stdx::file::sync_folder(Path::new("."));
    }
}
