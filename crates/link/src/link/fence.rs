//! Stops the writes of single primaries. A promoted link also does this at the other site, because the link there may be dead.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, ensure};
use quorate_access::{Connection, Login};
use quorate_client::Reply;
use quorate_topology::{Address, Info};

use super::message::Servers;
use crate::deployment::{read_cluster, registration_in};
use crate::process::log;

/// No server knows a link from before this term.
const TRIAL_TERM: u64 = 0;

/// The server obeys only if it knows the link `name` from a term before `term`. So a stranger at its address is safe.
pub(super) fn close(login: &Login, address: &Address, name: &str, term: u64) -> Result<()> {
    close_at(&mut Connection::open(address, login)?, name, term)
}

fn close_at(connection: &mut Connection, name: &str, term: u64) -> Result<()> {
    let closed_slots = connection.call(&["JOURNAL", "FENCE", name, &term.to_string()])?;
    if closed_slots != Reply::Int(0) {
        log(format_args!("Fenced {}", connection.address));
    }
    Ok(())
}

/// Returns the other primaries in the cluster of a server that has obeyed, by their IDs.
fn close_known(login: &Login, address: &Address, name: &str, term: u64) -> Result<BTreeMap<String, Address>> {
    let mut connection = Connection::open(address, login)?;
    close_at(&mut connection, name, term)?;
    let info = Info::read(&connection.call(&["INFO"])?);
    let registration = registration_in(&info, name);
    // A trial may come before the link has registered.
    ensure!(registration.is_some() || term == TRIAL_TERM, "{address} doesn't know their link");
    let has_obeyed = registration.is_some_and(|link| link.term < term);
    if !has_obeyed || !info.flag("cluster_enabled") {
        return Ok(BTreeMap::new());
    }
    let others =
        read_cluster(&mut connection)?.members.into_iter().filter(|it| !it.has("myself") && !it.slots.is_empty());
    Ok(others.filter_map(|member| Some((member.id, member.address?))).collect())
}

/// A shard that was added while the link was down has never heard its name.
fn close_neighbour(login: &Login, node_id: &str, address: &Address, name: &str, term: u64) -> Result<()> {
    let mut connection = Connection::open(address, login)?;
    let is_same = read_cluster(&mut connection)?.myself().is_some_and(|myself| myself.id == node_id);
    ensure!(is_same, "{address} is another node now");
    if registration_in(&Info::read(&connection.call(&["INFO"])?), name).is_none() {
        connection.call(&["JOURNAL", "REGISTER", name, "link", &(term - 1).to_string()])?;
    }
    close_at(&mut connection, name, term)
}

/// Tries each server once, and fails if none obeys. That is usual while the site is lost, and the next round repeats it.
pub(super) fn close_all(login: &Login, servers: &Servers, term: u64) -> Result<()> {
    let name = &servers.link_name;
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for address in servers.addresses.iter().filter_map(|address| Address::parse(address)) {
            threads.push(scope.spawn(move || close_known(login, &address, name, term)));
        }
        let results = Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("a fence doesn't panic")));
        let neighbours: BTreeMap<String, Address> = results.iter().flatten().flat_map(BTreeMap::clone).collect();
        for (node_id, address) in neighbours {
            scope.spawn(move || close_neighbour(login, &node_id, &address, name, term));
        }
        let best = results.into_iter().reduce(|first, next| next.or(first));
        best.unwrap_or_else(|| Err(anyhow!("their addresses are unknown"))).map(drop)
    })
}

/// Sends a fence that changes nothing.
pub(super) fn try_out(login: &Login, servers: &Servers) -> Result<()> {
    close_all(login, servers, TRIAL_TERM)
}
