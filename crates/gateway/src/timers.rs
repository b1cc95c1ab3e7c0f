//! The durations of the gateway.

use std::time::Duration;

/// The time between two regular sweeps while requests wait.
pub const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// A longer time between two sweeps means that the thread has stood still, which says nothing about a gateway.
pub(crate) const SWEEP_GAP_MAX: Duration = Duration::from_secs(2);
/// The longest turn during a drain or a status query. They are short, and clients wait for them.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A script that has become busy answers pings within this time.
pub(crate) const BUSY_MARGIN: Duration = Duration::from_secs(1);
/// A request that waits for a barrier looks at its time limit so often.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Longest time for the connection and the login.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before the next try doubles with each failure, between these bounds.
pub(crate) const RETRY_MIN: Duration = Duration::from_millis(10);
pub(crate) const RETRY_MAX: Duration = Duration::from_millis(500);
/// The place of a link that nobody has wanted for this long is used again.
pub(crate) const REUSED_AFTER: Duration = Duration::from_secs(60);
/// A client that always has requests under way can send further ones for this long.
pub(crate) const PIPELINE_WAIT: Duration = Duration::from_secs(1);
/// After this time, blocked requests are recalled although other requests are still under way.
pub(crate) const RECALL_WAIT: Duration = Duration::from_secs(2);
/// A recall has no effect if it arrives before its request has blocked.
pub(crate) const RECALL_INTERVAL: Duration = Duration::from_millis(50);
/// The server stops after this time, even if replies are missing.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(3);
/// The delay before a node is asked again that doesn't lead yet.
pub(crate) const FEED_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The delay before a node is asked again that doesn't lead yet. It adds to the pause of a failover.
pub(crate) const ASK_INTERVAL: Duration = Duration::from_millis(5);
/// The same for a node of another shard. One that has just started may not know its shard yet.
pub(crate) const OTHER_SHARD_INTERVAL: Duration = Duration::from_millis(500);
/// Both ends of a link with blocked requests look at it at least this often.
pub const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The blocked requests of a gateway end after this silence. They would take elements that nobody gets.
pub(crate) const BLOCKED_SILENCE: Duration = Duration::from_secs(1);
/// A batch that comes after this silence may be old, whichever end has stood still. Idle gateways ping every 1 to 2 s.
pub(crate) const STALE_SILENCE: Duration = Duration::from_secs(3);
/// A longer time between two turns of a thread is a stall. An idle thread has a turn each second.
pub(crate) const STALL: Duration = Duration::from_millis(1500);
/// Input that a thread finds this soon after a stall may be as old as the stall.
pub(crate) const FIRST_LOOK: Duration = Duration::from_millis(50);
/// After a shorter wait, the requests of a client that has closed its side still run, as on one server.
pub(crate) const NOTICEABLE_WAIT: Duration = Duration::from_millis(500);
/// Silence before a ping, while a request waits for the owner.
pub(crate) const PING_BUSY: Duration = Duration::from_millis(200);
/// Time between two pings otherwise. They also tell the owner that the gateway lives.
pub(crate) const PING_IDLE: Duration = Duration::from_secs(1);
/// A proxy lets a link rest that it has not used for this long.
pub(crate) const REST_AFTER: Duration = Duration::from_secs(2);
/// Time between two pings of a resting link. It must stay well below [`GATEWAY_SILENCE_MAX`].
pub(crate) const PING_RESTING: Duration = Duration::from_secs(5);
/// A gateway that is silent for this long may miss messages. It pings each second.
pub const GAP_AFTER: Duration = Duration::from_secs(2);
/// An owner closes the link of a gateway that is silent for this long. For a gateway of 0.2.0, only this ends blocked requests.
pub const GATEWAY_SILENCE_MAX: Duration = Duration::from_secs(15);
/// The delay doubles each time, between these bounds. A new map or link ends it early.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(1);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// An owner's stamp counts for this long, because clocks drift apart. Several pings fit into it.
pub(crate) const STAMP_VALIDITY: Duration = Duration::from_secs(3);
/// An owner finishes a share itself that has been prepared for this long. Requests on its slots wait meanwhile.
pub(crate) const SHARE_OVERDUE: Duration = Duration::from_millis(200);
/// A gateway gives a transaction's shares up if only some are prepared after this time. It looks at each sweep.
pub(crate) const WITHDRAWAL_AFTER: Duration = Duration::from_millis(150);
/// [`SHARE_OVERDUE`] for a transaction. Its withdrawal must come first.
pub(crate) const LOCK_OVERDUE: Duration = Duration::from_millis(400);
/// A request that a transaction's share has overtaken keeps further ones from its slots for this long. It spans several commits.
pub(crate) const RESERVATION: Duration = Duration::from_millis(100);
/// A request that waits longer for a share goes back to its gateway, which keeps the time.
pub const SHARE_WAIT_MAX: Duration = Duration::from_millis(500);
