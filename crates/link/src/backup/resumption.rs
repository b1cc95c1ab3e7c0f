//! Reads and writes the registration in which a target keeps the end of its restore.

use anyhow::Result;
use quorate_access::Connection;
use quorate_journal::restoration::KIND;
use quorate_topology::{Info, part};

use crate::deployment::Deployment;
use crate::timing::GRACE;

fn names(info: &Info) -> impl Iterator<Item = &str> {
    let entries = info.numbered("journal").filter(|(_, entry)| part(entry, "kind") == Some(KIND));
    entries.filter_map(|(_, entry)| part(entry, "name"))
}

pub(super) fn recall(target: &Deployment) -> Vec<String> {
    target.primaries().iter().flat_map(|primary| names(&primary.info)).map(str::to_owned).collect()
}

pub(super) fn remember(target: &Deployment, name: &str) -> Result<()> {
    for primary in target.primaries_of_all_slots()? {
        let mut connection = target.connect(&primary, GRACE)?;
        forget_all_but(&mut connection, name)?;
        connection.call(&["JOURNAL", "REGISTER", name, KIND, "0"])?;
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
