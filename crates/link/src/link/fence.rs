//! Stops the writes of single primaries. A promoted link also does this at the other site, because the link there may be dead.

use anyhow::Result;
use quorate_client::Reply;
use quorate_topology::Address;

use super::message::Servers;
use crate::connection::Access;
use crate::process::log;
use crate::timing::SILENCE_LIMIT;

/// The server obeys only if it knows the link `name` from a term before `term`. So a stranger at its address is safe.
pub(super) fn close(access: &Access, address: &Address, name: &str, term: u64) -> Result<()> {
    let mut connection = access.connect(address, SILENCE_LIMIT)?;
    let closed_slots = connection.call(&["JOURNAL", "FENCE", name, &term.to_string()])?;
    if closed_slots != Reply::Int(0) {
        log(format_args!("Fenced {address}"));
    }
    Ok(())
}

/// Tries each server once. Most attempts fail while the site is lost, and the next round repeats them.
pub(super) fn close_all(access: &Access, servers: &Servers, term: u64) {
    std::thread::scope(|scope| {
        for address in servers.addresses.iter().filter_map(|address| Address::parse(address)) {
            scope.spawn(move || close(access, &address, &servers.link_name, term));
        }
    });
}
