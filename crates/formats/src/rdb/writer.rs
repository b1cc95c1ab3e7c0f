//! Writes a file: one record after another, and the checksum over all of them.

use std::io::{self, Write};

use quorate_stdx::UnixMs;
use quorate_values::ValueRef;

use super::Access;
use super::record::{
    Preamble, WriteOptions, write_end, write_entry, write_function, write_header, write_preamble, write_resize_db,
    write_select_db,
};
use crate::crc64::Digest;

/// Pending bytes that are worth a write to the output.
const FLUSH_AT: usize = 64 * 1024;

/// Writes a file, record by record.
///
/// The records reach the output in pieces of about 64 KiB. After an error the file is broken, and the writer must not
/// be used any more.
#[derive(Debug)]
pub struct Writer<W> {
    output: W,
    options: WriteOptions,
    /// Records that are not yet in the checksum and the output.
    pending: Vec<u8>,
    /// The checksum of the bytes written to the output; `None` if the file gets none.
    digest: Option<Digest>,
}

impl<W: Write> Writer<W> {
    /// Begins a file with its header and its preamble.
    pub fn new(output: W, options: WriteOptions, preamble: &Preamble<'_>) -> Writer<W> {
        let mut pending = Vec::with_capacity(FLUSH_AT + FLUSH_AT / 4);
        write_header(&mut pending, options.version);
        write_preamble(&mut pending, preamble);
        Writer { output, options, pending, digest: options.checksum.then(Digest::new) }
    }

    /// Writes the source code of a function library.
    pub fn function(&mut self, code: &[u8]) -> io::Result<()> {
        write_function(&mut self.pending, code, &self.options);
        self.flush_if_worth()
    }

    /// Selects a database with `keys` keys, `expires` of which expire. Both numbers are hints, by which a reader sizes
    /// its tables.
    pub fn select_db(&mut self, number: u32, keys: u64, expires: u64) -> io::Result<()> {
        write_select_db(&mut self.pending, number);
        write_resize_db(&mut self.pending, keys, expires);
        self.flush_if_worth()
    }

    /// Writes a key with its value, expiry and last access.
    pub fn entry(
        &mut self,
        key: &[u8],
        value: ValueRef<'_>,
        expire_at: Option<UnixMs>,
        access: Option<Access>,
    ) -> io::Result<()> {
        write_entry(&mut self.pending, key, value, expire_at, access, &self.options, &mut |_| {});
        self.flush_if_worth()
    }

    /// Ends the file, flushes the output and returns it.
    pub fn finish(mut self) -> io::Result<W> {
        self.flush_pending()?;
        write_end(&mut self.pending, self.digest.take());
        self.flush_pending()?;
        self.output.flush()?;
        Ok(self.output)
    }

    fn flush_if_worth(&mut self) -> io::Result<()> {
        if self.pending.len() < FLUSH_AT { Ok(()) } else { self.flush_pending() }
    }

    fn flush_pending(&mut self) -> io::Result<()> {
        if let Some(digest) = &mut self.digest {
            digest.update(&self.pending);
        }
        self.output.write_all(&self.pending)?;
        self.pending.clear();
        Ok(())
    }
}
