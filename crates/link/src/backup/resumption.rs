//! Stores the end of a restore at its target. A running backup adds instants and flushes, so a second choice could differ.
//!
//! The end is in the name of a registration, which the target logs and replicates like its positions.

use anyhow::Result;
use quorate_journal::Position;
use quorate_topology::{Info, part};

use super::Restore;
use crate::connection::Connection;
use crate::deployment::Deployment;
use crate::timing::GRACE;

const KIND: &str = "restore";

/// Begins the name for a restore with these options.
fn prefix(options: &Restore) -> String {
    let rule = if options.before_flush { "before-flush" } else { "at" };
    format!("{KIND}/{rule}/{}/", options.at.map_or("newest".to_owned(), |at| at.0.to_string()))
}

fn names(info: &Info) -> impl Iterator<Item = &str> {
    let entries = info.numbered("journal").filter(|(_, entry)| part(entry, "kind") == Some(KIND));
    entries.filter_map(|(_, entry)| part(entry, "name"))
}

/// The last batch that an earlier run of the same command has chosen.
pub(super) fn recall(target: &Deployment, options: &Restore) -> Option<Position> {
    let prefix = prefix(options);
    let primaries = target.primaries();
    let mut all = primaries.iter().flat_map(|primary| names(&primary.info));
    all.find_map(|name| Position::parse(name.strip_prefix(&prefix)?.as_bytes()))
}

pub(super) fn remember(target: &Deployment, options: &Restore, end: Position) -> Result<()> {
    let name = format!("{}{end}", prefix(options));
    for primary in target.primaries_of_all_slots()? {
        let mut connection = target.connect(&primary, GRACE)?;
        forget_all_but(&mut connection, &name)?;
        connection.call(&["JOURNAL", "REGISTER", &name, KIND, "0"])?;
    }
    Ok(())
}

pub(super) fn forget(target: &Deployment) -> Result<()> {
    for primary in target.primaries_of_all_slots()? {
        forget_all_but(&mut target.connect(&primary, GRACE)?, "")?;
    }
    Ok(())
}

fn forget_all_but(connection: &mut Connection, kept_name: &str) -> Result<()> {
    let info = Info::read(&connection.call(&["INFO", "replication"])?);
    for name in names(&info).filter(|name| *name != kept_name) {
        connection.call(&["JOURNAL", "FORGET", name])?;
    }
    Ok(())
}
