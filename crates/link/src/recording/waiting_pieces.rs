//! Keeps the pieces of a value in a file without a name. All pieces are pushed before the first one is popped.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use quorate_formats::{dump, rdb};
use quorate_values::Value;

pub(super) struct WaitingPieces {
    file: File,
    /// The sizes of the pieces that are left, in bytes.
    sizes: std::collections::VecDeque<usize>,
    /// The offset of the next piece in the file.
    next_offset: u64,
}

impl WaitingPieces {
    pub(super) fn create(directory: &Path) -> Result<WaitingPieces> {
        let path = directory.join(format!("pieces-{:x}.tmp", rand::random::<u64>()));
        let file = File::create_new(&path).with_context(|| format!("can't create {}", path.display()))?;
        fs::remove_file(&path)?;
        Ok(WaitingPieces { file, sizes: Default::default(), next_offset: 0 })
    }

    pub(super) fn push(&mut self, piece: &Value) -> Result<()> {
        let mut payload = Vec::new();
        dump::encode(&mut payload, piece.as_ref(), &rdb::WriteOptions::default());
        self.sizes.push_back(payload.len());
        self.file.write_all(&payload).context("can't keep a large stream in --dir until its end. Make room there")
    }

    /// The oldest piece; `None` if none is left.
    pub(super) fn pop(&mut self) -> Result<Option<Value>> {
        let Some(size) = self.sizes.pop_front() else { return Ok(None) };
        let mut payload = vec![0; size];
        self.file.read_exact_at(&mut payload, self.next_offset).context("can't read a large stream from --dir")?;
        self.next_offset += size as u64;
        let options = rdb::ReadOptions { sanitize: rdb::Sanitize::No, ..Default::default() };
        Ok(Some(dump::decode(&payload, &options)?))
    }
}
