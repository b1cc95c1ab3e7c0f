//! Stops the writes of single primaries. A promoted link also does this at the other site, because the link there may be dead.

use anyhow::Result;
use quorate_journal::Position;
use quorate_stdx::Slots;
use quorate_stdx::codec::Wire as _;
use quorate_topology::{Address, Info};

use super::message::Servers;
use crate::connection::{Access, Connection};
use crate::process::log;
use crate::timing::SILENCE;

pub(super) fn close(server: &mut Connection) -> Result<()> {
    let (_, positions): (u32, Vec<(Option<Position>, Slots)>) = server.journal("POSITIONS")?;
    for (_, slots) in positions.iter().filter(|(position, _)| position.is_none()) {
        server.call(&[
            b"JOURNAL".as_slice(),
            b"APPLY",
            &slots.encode(),
            b"OPEN",
            Position::VOID.to_string().as_bytes(),
        ])?;
        log(format_args!("Fenced {}", server.address));
    }
    Ok(())
}

/// Tries each server once. An address may mean another server at this site, so only those count that know the other link's name.
pub(super) fn close_all(access: &Access, (addresses, name): &Servers) {
    let close_one = |address: Address| {
        let mut server = access.connect(&address, SILENCE)?;
        let info = Info::read(&server.call(&["INFO", "replication"])?);
        let is_theirs = info.numbered("journal").any(|(_, entry)| entry.starts_with(&format!("name={name},")));
        if is_theirs { close(&mut server) } else { Ok(()) }
    };
    // Most attempts fail while the site is lost, and the next round repeats them.
    std::thread::scope(|scope| {
        addresses
            .iter()
            .filter_map(|address| Address::parse(address))
            .for_each(|address| drop(scope.spawn(|| close_one(address))));
    });
}
