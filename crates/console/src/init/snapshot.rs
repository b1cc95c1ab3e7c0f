//! Checks that a store can load a dump.rdb, before `quorate init --from` writes anything.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use quorate_formats::rdb::{Item, ReadOptions, Reader};

/// `cluster-databases` of a profile.
const DATABASES: u32 = 16;
const UNREADABLE: &str = "it is no snapshot that Quorate can load (see quorate check-rdb)";

pub(super) fn check(path: &Path) -> Result<()> {
    let mut reader = Reader::new(BufReader::new(File::open(path)?), ReadOptions::default()).context(UNREADABLE)?;
    loop {
        match reader.next().context(UNREADABLE)? {
            Item::SelectDb(db @ DATABASES..) => {
                bail!("it has keys in database {db}; move them to one below {DATABASES}")
            }
            Item::ModuleAux(name) => eprintln!("quorate init: the data of the module {name} are left out"),
            Item::End { .. } => return Ok(()),
            _ => {}
        }
    }
}
