//! Reads the state of a resource on each server, for diagnosis.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;

use super::node::Node;
use super::wire::{counter_of, text};
use crate::Fault;

/// The time limit for the answers of one server.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a resource on one server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    /// The address of the server.
    pub address: String,
    /// The state, or the reason why it is unknown.
    pub view: Result<ResourceView, Fault>,
}

/// The state of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResourceView {
    /// The token of the holder. None if the resource is free.
    pub token: Option<String>,
    /// The time until the lock expires. None if it never does; then it is not a lock of this library.
    pub ttl: Option<Duration>,
    /// The counter from which fencing tokens are made.
    pub fence: Option<u64>,
}

pub(crate) async fn look(node: &Arc<Node>, resource: &str) -> NodeView {
    let view = tokio::time::timeout(INSPECTION_TIMEOUT, ask(node, resource)).await.unwrap_or(Err(Fault::Silent));
    NodeView { address: node.address.clone(), view }
}

async fn ask(node: &Arc<Node>, resource: &str) -> Result<ResourceView, Fault> {
    let bulk = |value: Value| text(&value).filter(|_| matches!(value, Value::BulkString(_)));
    let token = bulk(node.query(redis::cmd("GET").arg(resource)).await?);
    let ttl = match node.query(redis::cmd("PTTL").arg(resource)).await? {
        Value::Int(ms) => u64::try_from(ms).ok().map(Duration::from_millis),
        _ => None,
    };
    let fence = bulk(node.query(redis::cmd("GET").arg(counter_of(resource))).await?);
    Ok(ResourceView { token, ttl, fence: fence.and_then(|digits| digits.parse().ok()) })
}
