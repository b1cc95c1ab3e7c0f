//! Tells the gateway where this node finds its primaries.

use quorate_config::Config;
use quorate_gateway::{Address, Standing, Target};

use crate::data::forward::placement::basis;
use crate::data::published::{Published, Role};
use crate::data::state::Data;

pub(super) fn follow(links: &mut quorate_gateway::Links, data: &Data, published: &Published) {
    let basis = basis(published);
    links.follow_topology(basis, || {
        let config = data.config.load();
        match basis.standing {
            Standing::Primary if !config.cluster.enabled => Some(Target::Own),
            Standing::Primary | Standing::Replica => followed(&config).map(Target::At),
            Standing::Refusing => None,
        }
    });
}

/// The server that this one follows, outside of a cluster.
pub fn followed(config: &Config) -> Option<Address> {
    let primary = config.replication.primary.as_ref()?;
    Some(Address { host: primary.host.to_string().into(), port: primary.port })
}

/// Checks the process that a login has found at an address. At that of our primary, it must be the one that replication accepts.
///
/// # Errors
/// The reason for the log.
pub fn check_process(data: &Data, address: &Address, run_id: &[u8]) -> Result<(), &'static str> {
    let Role::Replica(following) = &data.published().role else { return Ok(()) };
    // In a cluster, the bus verifies addresses. A new node must get the users before it can replicate.
    let is_our_primary = !data.is_clustered && followed(&data.config.load()).as_ref() == Some(address);
    if is_our_primary && !following.accepted.includes(run_id) {
        return Err("this replica has not accepted that server as its primary");
    }
    Ok(())
}
