//! Stops the writes of single primaries. A promoted link also does this at the other site, because the link there may be dead.

use anyhow::{Result, anyhow};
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

/// Tries each server once, and fails if none obeys. That is usual while the site is lost, and the next round repeats it.
pub(super) fn close_all(access: &Access, servers: &Servers, term: u64) -> Result<()> {
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for address in servers.addresses.iter().filter_map(|address| Address::parse(address)) {
            threads.push(scope.spawn(move || close(access, &address, &servers.link_name, term)));
        }
        let results = threads.into_iter().map(|thread| thread.join().expect("a fence doesn't panic"));
        results.reduce(|first, next| next.or(first)).unwrap_or_else(|| Err(anyhow!("their addresses are unknown")))
    })
}

/// Sends a fence that changes nothing, because no server knows a link from before term 0.
pub(super) fn try_out(access: &Access, servers: &Servers) -> Result<()> {
    close_all(access, servers, 0)
}
