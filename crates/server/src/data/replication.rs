//! The replication stream as network threads use it, and the offsets for which replies wait.

pub mod appender;
pub mod commit_point;
pub mod disk_marks;
pub mod disk_watch;
pub mod group_commit;
pub mod read_leases;
pub mod replicas;
pub mod stream_position;
