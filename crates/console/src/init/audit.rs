//! Checks that a server will load all of an append-only file, before `quorate init --from` takes it.
//!
//! An unfinished last write passes only if prepared zeros follow it, as after a crash. Without them, the copy may have been cut short.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use quorate_formats::aof::{Audit, Error, Manifest, Part, Reader, Rest, filled_length};
use quorate_formats::rdb;

use super::snapshot;
use crate::text::shell_path;

/// The place in the increments from which on they can't be used.
struct Flaw {
    file: usize,
    start: u64,
    /// The last file ends within a write.
    is_cut: bool,
}

/// The manifest's files are in the directory of `beside`.
pub(super) fn check(manifest: &Manifest, beside: &Path, databases: u32) -> Result<()> {
    let path = |part: &Part| beside.with_file_name(&*String::from_utf8_lossy(&part.name));
    if let Some(base) = manifest.base.as_ref().map(path) {
        check_base(&base, databases).with_context(|| format!("can't use {}", base.display()))?;
    }
    let increments = Vec::from_iter(manifest.increments.iter().map(path));
    let Some(Flaw { file, start, is_cut }) = find_damage(&increments)? else { return Ok(()) };
    let mut cuts = format!("  truncate -s {start} {}", shell_path(&increments[file]));
    for later in &increments[file + 1..] {
        cuts += &format!("\n  truncate -s 0 {}", shell_path(later));
    }
    let problem = if is_cut {
        format!(
            "ends within the write at byte {start}, as an interrupted copy does. Compare its size with the original's"
        )
    } else {
        format!(
            "is damaged from byte {start} on, as happens to the copy of a running server. \
             Copy a stopped server, or a snapshot of its volume"
        )
    };
    bail!(
        "{} {problem}. To give up all writes from that byte on, run this, and then repeat the command:\n\n{cuts}",
        increments[file].display()
    )
}

fn check_base(path: &Path, databases: u32) -> Result<()> {
    let mut input = BufReader::new(File::open(path)?);
    if rdb::has_magic(input.fill_buf()?) || path.extension().is_some_and(|extension| extension == "rdb") {
        return snapshot::check(path, databases);
    }
    let mut reader = Reader::new(input, 0);
    while reader.next()?.is_some() {}
    Ok(())
}

fn find_damage(increments: &[PathBuf]) -> Result<Option<Flaw>> {
    let mut audit = Audit::default();
    let mut rest = Rest::default();
    let mut flaw = None;
    let mut ends_with_zeros = false;
    for (index, path) in increments.iter().enumerate() {
        let file = File::open(path).with_context(|| format!("can't read {}", path.display()))?;
        let is_last = index + 1 == increments.len();
        let size = file.metadata()?.len();
        let filled = filled_length(&file, size)?;
        ends_with_zeros = is_last && filled < size;
        // Only the last file may have prepared zeros.
        let length = if is_last { filled } else { size };
        let read = |start: u64, end: u64| {
            (&file).seek(SeekFrom::Start(start)).map(|_| BufReader::new((&file).take(end - start)))
        };
        if flaw.is_some() {
            rest.add(read(0, length)?, 0)?;
        } else if let Some(start) = audit.find_flaw(read(0, filled)?, length)? {
            rest.add(read(start, length)?, start)?;
            flaw = Some(Flaw { file: index, start, is_cut: false });
        } else if let Some(bad) = find_bad_request(Reader::new(read(0, length)?, 0), index)?
            && !(bad.is_cut && ends_with_zeros)
        {
            return Ok(Some(bad));
        }
    }
    let Some(flaw) = flaw else { return Ok(None) };
    let is_cut = audit.is_torn(&rest);
    Ok(if is_cut && ends_with_zeros { None } else { Some(Flaw { is_cut, ..flaw }) })
}

/// The audit lets all requests without checksums pass.
fn find_bad_request(mut reader: Reader<impl std::io::BufRead>, file: usize) -> Result<Option<Flaw>> {
    loop {
        let start = reader.position();
        match reader.next() {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(None),
            Err(Error::Truncated { .. }) => return Ok(Some(Flaw { file, start, is_cut: true })),
            Err(Error::Malformed { .. }) => return Ok(Some(Flaw { file, start, is_cut: false })),
            Err(Error::Io { source, .. }) => return Err(source.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_formats::aof::{Annotation, Unsealed};
    use quorate_stdx::Offset;

    use super::*;

    const REQUEST: &[u8] = b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n";

    /// An increment with the writes of these numbers. Each has 50 requests.
    fn log(writes: std::ops::Range<u64>) -> Vec<u8> {
        let requests = REQUEST.repeat(50);
        let mut log = Vec::new();
        for number in writes {
            let mut unsealed = Unsealed::default();
            unsealed.add(&requests);
            Annotation::Synced(log.len() as u64).write(&mut log);
            log.extend(&requests);
            Annotation::Seal(unsealed.seal(Offset((number + 1) * requests.len() as u64))).write(&mut log);
        }
        log
    }

    fn damage_in(files: &[&[u8]]) -> Option<(usize, usize)> {
        let place = tempfile::tempdir().unwrap();
        let paths = Vec::from_iter((0..files.len()).map(|index| place.path().join(index.to_string())));
        for (path, bytes) in paths.iter().zip(files) {
            std::fs::write(path, bytes).unwrap();
        }
        find_damage(&paths).unwrap().map(|flaw| (flaw.file, flaw.start as usize))
    }

    #[test]
    fn a_copy_that_ends_within_a_write_is_refused() {
        let whole = log(0..5);
        let borders = Vec::from_iter((0..=5).map(|count| log(0..count).len()));
        for end in (0..=whole.len()).step_by(13).chain(borders.clone()) {
            let sound = *borders.iter().rfind(|border| **border <= end).unwrap();
            assert_eq!(damage_in(&[&whole[..end]]), (sound < end).then_some((0, sound)), "{end}");
        }
        assert_eq!(damage_in(&[&[REQUEST, &REQUEST[..9]].concat()]), Some((0, REQUEST.len())));
    }

    #[test]
    fn only_the_end_of_a_copy_may_be_missing() {
        let whole = log(0..5);
        for end in (0..=whole.len()).step_by(97) {
            assert_eq!(damage_in(&[&[&whole[..end], &[0; 600]].concat()]), None, "{end}");
        }
        assert_eq!(damage_in(&[&whole, &log(5..7)]), None);
        assert_eq!(damage_in(&[&whole, &log(6..8)]), Some((1, 0)));
        let sound = log(0..2).len();
        let mut with_hole = whole.clone();
        with_hole[sound..sound + 700].fill(0);
        assert_eq!(damage_in(&[&with_hole]), Some((0, sound)));
        assert_eq!(damage_in(&[&[REQUEST, b"\0\0", REQUEST].concat()]), Some((0, REQUEST.len())));
        assert_eq!(damage_in(&[&REQUEST[..9], REQUEST]), Some((0, 0)));
    }
}
