//! Forms a cluster of our nodes or Redis' with plain CLUSTER commands.

use crate::cluster::{call, join};
use crate::deployment::Make;
use crate::peers::Newer;
use crate::server::{Server, free_port};

/// The slots of three primaries with equal shares.
pub const EVEN: [&str; 3] = ["0 5460", "5461 10922", "10923 16383"];

/// Starts a node that knows no other node, and returns it with its bus port. If this needs Redis and it is not
/// installed, prints a line and returns `None`.
///
/// # Panics
/// If the node does not answer.
pub fn node(make: Make) -> Option<(Server, u16)> {
    let bus = free_port();
    let text = bus.to_string();
    let options = ["--cluster-enabled", "yes", "--cluster-port", &text, "--cluster-node-timeout", "5000"];
    let server = match make {
        Make::Ours => Server::start(&[&options[..], &["--network-threads", "1"]].concat()),
        Make::Redis => Server::start_redis(&options, None)?,
        Make::Valkey => Server::start_newer(Newer::Valkey9, &options, None)?,
    };
    Some((server, bus))
}

/// Sends the words of `line` to a node and returns the reply as text.
///
/// # Panics
/// If the node does not answer, or not with text.
pub fn ask(node: &Server, line: &str) -> String {
    call(&mut node.connect(), line)
}

/// Forms a cluster: a primary for each element of `slots`, then a replica of each in the same order. `None` as for
/// [`node`].
///
/// # Panics
/// If the cluster does not form.
pub fn form<const N: usize>(make: Make, slots: [&str; N]) -> Option<Vec<Server>> {
    let started = (0..2 * N).map(|_| node(make)).collect::<Option<_>>()?;
    Some(join(started, &slots))
}
