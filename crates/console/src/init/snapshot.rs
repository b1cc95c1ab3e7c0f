//! Checks that a store can load a snapshot, before `quorate init --from` writes anything.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use quorate_formats::rdb::{Item, ReadOptions, Reader};

const UNREADABLE: &str = "it is no snapshot that Quorate can load (see quorate check-rdb)";

/// `databases` is `cluster-databases` of the new store.
pub(super) fn check(path: &Path, databases: u32) -> Result<()> {
    let mut reader = Reader::new(BufReader::new(File::open(path)?), ReadOptions::default()).context(UNREADABLE)?;
    loop {
        match reader.next().context(UNREADABLE)? {
            Item::SelectDb(db) if db >= databases => {
                bail!("it has keys in database {db}; add --set 'cluster-databases {}'", u64::from(db) + 1)
            }
            Item::ModuleAux(name) => eprintln!("quorate init: the data of the module {name} are left out"),
            Item::End { .. } => return Ok(()),
            _ => {}
        }
    }
}
