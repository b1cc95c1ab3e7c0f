//! Reads a snapshot without loading it. A snapshot may have types or databases that this server lacks. So it is
//! checked before our data are given up for it.

use std::io::BufRead;
use std::time::Instant;

use quorate_formats::rdb::{Item, ReadOptions, Reader, Sanitize};
use quorate_replication::wire::Request;

use super::{Job, PROGRESS_INTERVAL};
use crate::data::scripts::functions;
use crate::persist::load::LoadError;

/// Checks that the snapshot can be loaded, and counts its keys. Meanwhile the primary gets keep-alive messages, as during loading.
pub(super) fn check(job: &Job<'_>, input: impl BufRead) -> Result<u64, LoadError> {
    let databases = job.server.space.databases();
    let options = ReadOptions {
        limits: job.server.published().settings.limits,
        sanitize: Sanitize::No,
        ..ReadOptions::default()
    };
    let mut reader = Reader::new(input, options)?;
    let mut libraries = functions::Reader::new(functions::options(&job.server.config.load()));
    let mut told = Instant::now();
    let mut keys = 0;
    loop {
        let at = reader.position();
        match reader.next()? {
            Item::SelectDb(number) if number as usize >= databases => {
                return Err(LoadError::Database { at, number, databases });
            }
            Item::Function(code) => {
                let read = libraries.read(&code);
                read.map_err(|error| LoadError::Function { at, why: error.to_string() })?;
            }
            Item::Entry(_) => keys += 1,
            Item::End { .. } => return Ok(keys),
            _ => {}
        }
        if told.elapsed() >= PROGRESS_INTERVAL {
            told = Instant::now();
            job.upstream.send(&Request::KeepAlive);
        }
    }
}
