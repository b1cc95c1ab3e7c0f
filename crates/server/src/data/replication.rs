//! The replication stream as network threads use it: sent to our replicas, and applied from our primary.

pub mod appender;
pub mod apply_buffer;
pub mod commit_point;
pub mod disk_marks;
pub mod disk_watch;
pub mod replicas;
pub mod stream;
