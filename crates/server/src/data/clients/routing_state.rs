//! The state of a session that decides where and when its requests run in a cluster.

use quorate_cluster::TransferId;
use quorate_gateway::ShareSerial;

use crate::data::clients::client_port::ShareWait;

/// How a client wants to be routed.
#[derive(Default)]
pub struct RoutingState {
    /// Set by READONLY, in a cluster.
    pub readonly: bool,
    /// Set by ASKING, in a cluster; holds for the next request.
    pub asking: bool,
    /// The slot migration that a connection of kind `Importer` serves.
    pub import: Option<TransferId>,
    /// Set by CLIENT CAPA redirect.
    pub redirect: bool,
    /// The last time that one of its requests had to wait for the share of a pipeline.
    pub share_wait: Option<Box<ShareWait>>,
    /// Its present request follows the shares up to this one.
    pub share_horizon: ShareSerial,
}
