//! The id of another Sentinel stays at its address while that answers and sends hellos. A second sender with the id is a *rival*.
//!
//! It may be the same process on another network card, so its configuration still counts. One that announces a new address sends no
//! more hellos from the old one, and moves then.

use crate::Planted;
use crate::core::Core;
use crate::hello::Hello;
use crate::primary::{Peer, Primary};

impl Peer {
    pub(crate) fn holds_its_address(&self, core: &Core) -> bool {
        let sends_hellos = self.heard.is_some_and(|at| core.mono().since(at) < core.periods.hello_validity());
        sends_hellos && self.node.is_reachable()
    }
}

impl Primary {
    pub(crate) fn is_rival(&self, core: &Core, hello: &Hello) -> bool {
        let Some(peer) = self.peers.get(&hello.id) else { return false };
        let is_elsewhere = !core.names.same_place(&peer.node.addr, &hello.from);
        is_elsewhere && peer.holds_its_address(core) && !Planted::FollowsRivals.is(core.planted)
    }
}
