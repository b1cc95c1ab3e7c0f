//! Replaces the text of a small file atomically: after a crash, the file has the old text or the new one.
//!
//! **The usual way.** The text is written to a temporary file in the same directory and synced. Then a rename replaces the
//! old file.
//!
//! **In place.** Some files can be written but not replaced: a single file mounted into a container, or a file in a
//! directory that belongs to another user. The new text is first appended to such a file as a *journal*: comment lines
//! with a length, a checksum and the text in hexadecimal. When the journal is on disk, the text itself is overwritten,
//! and then the journal is cut off. After a crash, [`read`] finds a complete journal, which holds the new text, or an
//! incomplete one. Before an incomplete journal, the old text is untouched. Each journal line has 64 bytes and begins
//! at a multiple of 64, so that each sector holds whole lines only.
//!
//! **A full disk.** Each file keeps some blocks reserved after its end, so that a journal has room even on a full disk.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_stdx::file::{self as text_file, LONGEST_TEXT};
use rustix::fs::{FallocateFlags, fallocate};

/// Length of a journal line in bytes, with its newline.
const LINE: usize = 64;
/// The beginning of a journal line. The `#` makes the line a comment in redis.conf.
const MARK: &[u8] = b"#journal ";
/// Payload of a journal line in bytes. Each byte is written as two hexadecimal digits.
const CARRIED: usize = (LINE - MARK.len() - 1) / 2;
/// The longest file in bytes: the longest text with the journal of another.
const LONGEST_FILE: u64 = 4 * LONGEST_TEXT as u64;
/// Permissions of a new file.
const MODE: u32 = 0o644;

/// Reads a file that [`write()`] replaces, in any form in which an editor may have saved it. If a crash has interrupted a
/// write in place, this call completes or undoes the write.
///
/// # Errors
/// The file can't be read.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    if length > LONGEST_FILE {
        return Err(text_file::too_long());
    }
    // A pipe or a device has no length.
    let raw = text_file::read_bytes(&file, LONGEST_TEXT.max(length as usize))?;
    let Some(text) = recovered(&raw) else { return text_file::text(&raw) };
    let text = text_file::text(&text)?;
    // A file that can't be written keeps its journal, and the next reader recovers the same text.
    let _ = OpenOptions::new().read(true).write(true).open(path).and_then(|file| {
        file.try_lock()?;
        settle(&file)
    });
    Ok(text)
}

/// Like [`read`], for a caller that has locked the file.
///
/// # Errors
/// The file can't be read.
pub fn read_locked(file: &File) -> io::Result<Vec<u8>> {
    let raw = content(file)?;
    let Some(text) = recovered(&raw) else { return text_file::text(&raw) };
    let text = text_file::text(&text)?;
    let _ = settle(file);
    Ok(text)
}

/// Replaces the text of the file at `path`, or creates the file. When this function returns, the text is on disk.
///
/// # Errors
/// The file can neither be replaced nor written. The old text is still there.
pub fn write(path: &Path, text: &[u8]) -> io::Result<()> {
    replace(path, text, None).map(drop)
}

/// Like [`write()`], for a caller that has locked the file. The new file is locked before it replaces the old one.
///
/// # Errors
/// The file can neither be replaced nor written. The old text is still there.
pub fn write_locked(path: &Path, text: &[u8], locked: &mut File) -> io::Result<()> {
    if let Some(new) = replace(path, text, Some(locked))? {
        *locked = new;
    }
    Ok(())
}

/// Returns the new file, or `None` if the old file was overwritten in place.
fn replace(path: &Path, text: &[u8], locked: Option<&File>) -> io::Result<Option<File>> {
    if text.len() > LONGEST_TEXT {
        return Err(text_file::too_long());
    }
    // Follow a symbolic link, so that its target is replaced and not the link.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let lock = lock_of(&path);
    let _writing = lock.lock().unwrap_or_else(PoisonError::into_inner);
    let temporary = temporary(&path);
    let error = match beside(&path, &temporary, text, locked.is_some()) {
        Ok(file) => return sync_name(&path, &file).map(|()| Some(file)),
        Err(error) => error,
    };
    // The error may have come before the temporary file existed, so a failure here is fine.
    let _ = fs::remove_file(&temporary);
    if !path.is_file() {
        return Err(error);
    }
    match locked {
        Some(file) => in_place(file, text)?,
        None => {
            let file = OpenOptions::new().read(true).write(true).open(&path)?;
            file.try_lock()?;
            in_place(&file, text)?;
        }
    }
    Ok(None)
}

/// Keeps two threads from using the same temporary file. Files of other names don't wait for its fsyncs.
fn lock_of(path: &Path) -> Arc<Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<OsString, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    // The path of a new file is not canonical.
    let name = path.file_name().unwrap_or_default().to_owned();
    Arc::clone(locks.entry(name).or_default())
}

/// The name of the temporary file for `path`.
fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".tmp-{}", std::process::id()));
    PathBuf::from(name)
}

fn beside(path: &Path, temporary: &Path, text: &[u8], locks: bool) -> io::Result<File> {
    let old = fs::metadata(path).ok();
    // An earlier process with the same process id may have left this file behind.
    let _ = fs::remove_file(temporary);
    let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(temporary)?;
    let new = file.metadata()?;
    // Some filters of system calls kill a process for this call, so it is made only if it is needed.
    if let Some(old) = old.as_ref().filter(|old| (old.uid(), old.gid()) != (new.uid(), new.gid())) {
        // Only root may change the owner. Without root, the new file belongs to this process' user.
        let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
    }
    let mode = old.map_or(MODE, |old| old.permissions().mode() & 0o7777);
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    if locks {
        file.try_lock()?;
    }
    file.write_all_at(text, 0)?;
    reserve(&file, text.len());
    file.sync_all()?;
    fs::rename(temporary, path)?;
    Ok(file)
}

/// Syncs the directory, so that the rename is durable.
fn sync_name(path: &Path, file: &File) -> io::Result<()> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    match text_file::sync_directory(directory) {
        // The directory may be writable but not readable.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(rustix::fs::syncfs(file)?),
        synced => synced,
    }
}

/// Reserves blocks after the end of the file for a journal. Some file systems do not support this.
fn reserve(file: &File, length: usize) {
    let room = 4 * (length + LINE) as u64;
    let _ = fallocate(file, FallocateFlags::KEEP_SIZE, 0, room);
}

// ---- in place -------------------------------------------------------------------------------------------------

/// The steps of a write in place. Tests record them to simulate a crash between any two.
trait Medium {
    fn write_at(&self, bytes: &[u8], offset: usize) -> io::Result<()>;
    fn set_len(&self, length: usize) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

impl Medium for File {
    fn write_at(&self, bytes: &[u8], offset: usize) -> io::Result<()> {
        self.write_all_at(bytes, offset as u64)
    }

    fn set_len(&self, length: usize) -> io::Result<()> {
        File::set_len(self, length as u64)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }
}

fn content(file: &File) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    if length > LONGEST_FILE {
        return Err(text_file::too_long());
    }
    let mut raw = vec![0; length as usize];
    file.read_exact_at(&mut raw, 0)?;
    Ok(raw)
}

fn in_place(file: &File, text: &[u8]) -> io::Result<()> {
    settle(file)?;
    overwrite(file, content(file)?.len(), text)?;
    reserve(file, text.len());
    Ok(())
}

/// Overwrites a file of `old` bytes that has no journal.
fn overwrite(medium: &impl Medium, old: usize, text: &[u8]) -> io::Result<()> {
    let start = (old + 1).max(text.len()).next_multiple_of(LINE);
    let mut tail = vec![b'\n'; start - old];
    tail.extend(journal(text));
    if let Err(error) = medium.write_at(&tail, old).and_then(|()| medium.sync()) {
        // If this fails as well, the next reader recognises the incomplete journal.
        let _ = medium.set_len(old);
        return Err(error);
    }
    finish(medium, start, text)
}

/// Overwrites the text of a file with a complete journal that begins at `start`, then cuts the journal off.
fn finish(medium: &impl Medium, start: usize, text: &[u8]) -> io::Result<()> {
    let mut front = text.to_vec();
    front.resize(start, b'\n');
    medium.write_at(&front, 0)?;
    medium.sync()?;
    medium.set_len(text.len())
}

/// Completes or undoes an interrupted write.
fn settle(medium: &File) -> io::Result<()> {
    let raw = content(medium)?;
    if let Some((start, text)) = complete_journal(&raw) {
        return finish(medium, start, &text);
    }
    match recovered(&raw) {
        Some(text) => {
            // The last newline may be in a block that was never written.
            Medium::write_at(medium, b"\n", text.len().saturating_sub(1))?;
            Medium::set_len(medium, text.len())
        }
        None => Ok(()),
    }
}

/// The text of a file in which a write was interrupted; `None` if no write was.
fn recovered(raw: &[u8]) -> Option<Vec<u8>> {
    if let Some((_, text)) = complete_journal(raw) {
        return Some(text);
    }
    let end = end_of_text(raw);
    let was_interrupted = raw[end..].iter().any(|byte| *byte != b'\n');
    was_interrupted.then(|| if end == 0 { Vec::new() } else { [&raw[..end], b"\n"].concat() })
}

/// The position at which the text ends and blank lines or an incomplete journal begin. Blocks that were never written
/// are zeros.
fn end_of_text(raw: &[u8]) -> usize {
    let mut end = raw.len();
    loop {
        let is_blank = |byte: &u8| matches!(byte, b'\n' | 0);
        let last = raw[..end].iter().rposition(|byte| !is_blank(byte)).map_or(0, |last| last + 1);
        if is_journal(raw, last) {
            end = (last - 1) / LINE * LINE;
            continue;
        }
        // Zeros that cut a line off, without a journal after them, are damage that no write here causes. Leave them.
        let is_damaged = end == raw.len() && last > 0 && raw.get(last) == Some(&0);
        return if is_damaged { end } else { last };
    }
}

/// Whether the line that ends at `end` is a journal line. The last line of the file may be incomplete.
fn is_journal(raw: &[u8], end: usize) -> bool {
    let line = &raw[end.saturating_sub(1) / LINE * LINE..end];
    let is_whole = line.len() == LINE - 1 || end == raw.len();
    is_whole && line.strip_prefix(MARK).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}

/// The journal for `text`. Its first line has the length and the checksum.
fn journal(text: &[u8]) -> Vec<u8> {
    let mut header = [0; CARRIED];
    header[..8].copy_from_slice(&(text.len() as u64).to_le_bytes());
    header[8..16].copy_from_slice(&checksum(text).to_le_bytes());
    let mut lines = Vec::new();
    for chunk in std::iter::once(&header[..]).chain(text.chunks(CARRIED)) {
        lines.extend(MARK);
        for index in 0..CARRIED {
            let byte = chunk.get(index).copied().unwrap_or(0);
            lines.extend([byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]));
        }
        lines.push(b'\n');
    }
    lines
}

/// The position and the text of the complete journal at the end of a file.
fn complete_journal(raw: &[u8]) -> Option<(usize, Vec<u8>)> {
    if !raw.len().is_multiple_of(LINE) {
        return None;
    }
    let carried = raw.chunks(LINE).rev().map_while(carried);
    let mut carried: Vec<u8> = carried.flat_map(|bytes| bytes.into_iter().rev()).collect();
    carried.reverse();
    // Lines of an earlier journal may precede those of the last one.
    (0..carried.len()).step_by(CARRIED).find_map(|at| {
        let (header, text) = carried[at..].split_at(CARRIED);
        let number = |at: usize| header[at..at + 8].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let length = usize::try_from(number(0)).ok()?;
        let is_whole = length <= text.len() && text.len() - length < CARRIED && checksum(&text[..length]) == number(8);
        is_whole.then(|| (raw.len() - (carried.len() - at) / CARRIED * LINE, text[..length].to_vec()))
    })
}

/// The payload of a journal line; `None` for any other line.
fn carried(line: &[u8]) -> Option<[u8; CARRIED]> {
    let digits = line.strip_prefix(MARK)?.strip_suffix(b"\n")?;
    let digit = |digit: u8| char::from(digit).to_digit(16).map(|digit| digit as u8);
    let mut bytes = [0; CARRIED];
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks(2)) {
        *byte = digit(pair[0])? << 4 | digit(pair[1])?;
    }
    Some(bytes)
}

/// FNV-1a with 64 bits.
fn checksum(text: &[u8]) -> u64 {
    text.iter().fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests;
