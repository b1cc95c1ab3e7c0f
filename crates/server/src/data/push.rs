//! Messages that clients get without a request: Pub/Sub, invalidations, MONITOR and maintenance notifications.

pub mod bus_queue;
pub mod maintenance;
pub mod message_log;
pub mod monitors;
pub mod pubsub;
pub mod trackers;
pub mod tracking;
