//! Reads a tail or a snapshot as a sequence of writes.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use quorate_formats::{aof, dump, rdb};

pub(super) type Words = Vec<Vec<u8>>;

pub(super) enum Write {
    /// One command, or a transaction from MULTI to EXEC.
    Commands(Vec<Words>),
    /// `payload` is the argument of RESTORE, and `expires_at` is in milliseconds since the Unix epoch.
    Key { name: Vec<u8>, payload: Vec<u8>, expires_at: Option<i64> },
    /// The source of a function library.
    Library(Vec<u8>),
}

/// Calls `each` with every write, and the database in which it begins.
pub(super) fn read(path: &Path, each: impl FnMut(u32, Write) -> Result<()>) -> Result<()> {
    let mut input = BufReader::new(File::open(path).with_context(|| format!("can't open {}", path.display()))?);
    let is_snapshot = rdb::has_magic(input.fill_buf().with_context(|| format!("can't read {}", path.display()))?);
    if is_snapshot { read_snapshot(input, each) } else { read_tail(input, each) }
}

fn read_snapshot(input: impl BufRead, mut each: impl FnMut(u32, Write) -> Result<()>) -> Result<()> {
    const DAMAGED: &str = "the snapshot is damaged";
    let mut reader = rdb::Reader::new(input, rdb::ReadOptions::default()).context(DAMAGED)?;
    let mut db = 0;
    loop {
        match reader.next().context(DAMAGED)? {
            rdb::Item::SelectDb(number) => db = number,
            rdb::Item::Entry(entry) => {
                let mut payload = Vec::new();
                dump::encode(&mut payload, entry.value.as_ref(), &rdb::WriteOptions::default());
                each(db, Write::Key { name: entry.key.to_vec(), payload, expires_at: entry.expire_at.map(|at| at.0) })?;
            }
            rdb::Item::Function(code) => each(db, Write::Library(code.to_vec()))?,
            rdb::Item::End { .. } => return Ok(()),
            _ => {}
        }
    }
}

fn read_tail(input: impl BufRead, mut each: impl FnMut(u32, Write) -> Result<()>) -> Result<()> {
    let mut reader = aof::Reader::new(input, 0);
    let mut commands = Vec::<Words>::new();
    let mut db = 0;
    let mut first_db = 0;
    let mut is_in_transaction = false;
    while let Some(item) = reader.next().context("the file is neither a tail nor a snapshot, or it is damaged")? {
        let aof::Item::Request(request) = item else { continue };
        if !is_in_transaction {
            first_db = db;
        }
        if request.is("select") {
            let number = request.words().nth(1).and_then(|word| std::str::from_utf8(word).ok()?.parse().ok());
            db = number.context("the tail selects an invalid database")?;
            if !is_in_transaction {
                continue;
            }
        }
        is_in_transaction = request.is("multi") || (is_in_transaction && !request.is("exec"));
        commands.push(request.words().map(<[u8]>::to_vec).collect());
        if !is_in_transaction {
            each(first_db, Write::Commands(std::mem::take(&mut commands)))?;
        }
    }
    if is_in_transaction {
        bail!("the tail ends within a transaction");
    }
    Ok(())
}
