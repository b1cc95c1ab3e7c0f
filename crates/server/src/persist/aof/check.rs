//! `quorate check-aof FILE`, also under the name redis-check-aof: checks an append-only file, or all files that a
//! manifest names. It reports the first error and how far the file is valid. It can also cut off the invalid end, or
//! everything after a given time. The lines have the form of Redis' tool, for scripts that read them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use quorate_formats::aof::{Annotation, Audit, Error, Item, Manifest, Reader, Rest};
use quorate_formats::rdb;
use quorate_stdx::UnixMs;

use super::directory::Directory;
use super::zeros::filled_length;
use crate::os::process::plain;
use crate::persist::check::check_snapshot;
use crate::persist::file::cut;

/// The action that the command line selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    /// Only report errors.
    Look,
    /// Cut off the invalid end, after a confirmation.
    Fix,
    /// Cut off everything after this time, in seconds since the Unix epoch.
    Truncate(i64),
}

/// The result for one file. A text is the last line of its report.
enum Verdict {
    Valid,
    Invalid(String),
    Empty,
    /// Its end has been cut off.
    Cut(String),
}

/// A check of one file, or of all files of a manifest.
pub struct Check<'a> {
    pub task: Task,
    /// The current time, to recognise expired keys.
    pub now: UnixMs,
    /// Where to read the answer to the confirmation.
    pub answers: &'a mut dyn BufRead,
    /// Where to write the report.
    pub out: &'a mut dyn Write,
}

impl Check<'_> {
    /// Checks the file or manifest at `path`. Returns whether it is valid.
    ///
    /// # Errors
    /// The output can't be written.
    pub fn run(&mut self, path: &Path) -> io::Result<bool> {
        match is_manifest(path) {
            Ok(true) => self.all(path),
            Ok(false) => {
                writeln!(self.out, "Start checking Old-Style AOF")?;
                let name = path.display().to_string();
                let verdict = self.file(path, &name, true)?;
                self.conclude(&verdict, "AOF", &name)
            }
            Err(error) => {
                writeln!(self.out, "Cannot open file {}: {}", path.display(), plain(&error))?;
                Ok(false)
            }
        }
    }

    /// Checks all files that a manifest names.
    fn all(&mut self, path: &Path) -> io::Result<bool> {
        writeln!(self.out, "Start checking Multi Part AOF")?;
        let manifest = match quorate_stdx::file::read_text(path).map(|bytes| Manifest::parse(&bytes)) {
            Ok(Ok(manifest)) => manifest,
            Ok(Err(error)) => {
                writeln!(self.out, "\n*** FATAL AOF MANIFEST FILE ERROR ***")?;
                writeln!(self.out, "Reading the manifest file, at line {}", error.line)?;
                writeln!(self.out, ">>> '{}'", String::from_utf8_lossy(&error.text).trim_end())?;
                writeln!(self.out, "{}", error.why)?;
                return Ok(false);
            }
            Err(error) => {
                writeln!(self.out, "Cannot open file {}: {}", path.display(), plain(&error))?;
                return Ok(false);
            }
        };
        let directory = Directory::of_manifest(path);
        let last = manifest.parts().count();
        for (index, part) in manifest.parts().enumerate() {
            let path = directory.part(part);
            let name = String::from_utf8_lossy(&part.name).into_owned();
            let is_base = index == 0 && manifest.base.is_some();
            if is_base {
                let form = if begins_with_snapshot(&path) { "RDB" } else { "RESP" };
                writeln!(self.out, "Start to check BASE AOF ({form} format).")?;
            } else if index == usize::from(manifest.base.is_some()) {
                writeln!(self.out, "Start to check INCR files.")?;
            }
            if !path.is_file() {
                writeln!(self.out, "Cannot open file {}: No such file or directory, aborting...", path.display())?;
                return Ok(false);
            }
            let verdict = self.file(&path, &name, index + 1 == last)?;
            if !self.conclude(&verdict, if is_base { "BASE AOF" } else { "INCR AOF" }, &name)? {
                return Ok(false);
            }
        }
        writeln!(self.out, "All AOF files and manifest are valid")?;
        Ok(true)
    }

    /// Reports the result for one file. Returns whether the file is valid.
    fn conclude(&mut self, verdict: &Verdict, kind: &str, name: &str) -> io::Result<bool> {
        match verdict {
            Verdict::Valid => writeln!(self.out, "{kind} {name} is valid")?,
            Verdict::Empty => writeln!(self.out, "{kind} {name} is empty")?,
            Verdict::Cut(text) | Verdict::Invalid(text) => writeln!(self.out, "{text}")?,
        }
        Ok(!matches!(verdict, Verdict::Invalid(_)))
    }

    /// Checks one file, and cuts off its end if the task says so.
    fn file(&mut self, path: &Path, name: &str, is_last: bool) -> io::Result<Verdict> {
        let size = fs::metadata(path).map_or(0, |metadata| metadata.len());
        if size == 0 {
            return Ok(Verdict::Empty);
        }
        let mut file = match File::open(path) {
            Ok(file) => BufReader::with_capacity(1 << 20, file),
            Err(error) => {
                let text = format!("Cannot open file {}: {}, aborting...", path.display(), plain(&error));
                return Ok(Verdict::Invalid(text));
            }
        };
        let mut begin = 0;
        if begins_with_snapshot(path) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let Some(end) = check_snapshot(&mut file, &name, self.now, self.out)? else {
                return Ok(Verdict::Invalid("RDB preamble of AOF file is not sane, aborting.".to_owned()));
            };
            writeln!(self.out, "RDB preamble is OK, proceeding with AOF tail...")?;
            begin = end;
            file.seek(SeekFrom::Start(begin))?;
        }
        // The check meets the same error at its place.
        let filled = if is_last && begin == 0 { filled_length(file.get_ref(), size).unwrap_or(size) } else { size };
        let mut found = look(file.take(filled.saturating_sub(begin)), begin, self.task);
        if let Task::Truncate(moment) = self.task {
            return self.truncate(path, name, is_last, (moment, found.behind_moment, begin));
        }
        if let Some(complaint) = &found.complaint {
            writeln!(self.out, "{}", complaint.replace("{name}", name))?;
        }
        // A write with a missing page may still parse, so only its checksum tells.
        let flaw = if begin == 0 { find_unconfirmed_write(path, &found, filled)? } else { None };
        if let Some(Unconfirmed { at, is_torn }) = flaw {
            if is_torn {
                writeln!(self.out, "0x{at:16x}: The write that begins here is unfinished")?;
            } else if found.complaint.is_some() {
                writeln!(
                    self.out,
                    "0x{at:16x}: The write that begins here is damaged, and may have been acknowledged"
                )?;
            } else {
                // A cut here would hide from the server that it has lost writes.
                let remedy =
                    "A server with sync-replication cuts it there at its start, and gets the rest from its peers.";
                return Ok(Verdict::Invalid(format!(
                    "AOF {name} is not valid: the write at byte {at} has a wrong checksum. {remedy}"
                )));
            }
            found = look(BufReader::new(File::open(path)?).take(at), begin, self.task);
        }
        let upto = found.valid;
        let line = found.lines + 1;
        let diff = size - found.valid;
        writeln!(
            self.out,
            "AOF analyzed: filename={name}, size={size}, ok_up_to={upto}, ok_up_to_line={line}, diff={diff}"
        )?;
        if diff == 0 {
            return Ok(Verdict::Valid);
        }
        if self.task != Task::Fix && found.has_announcements && upto == filled {
            writeln!(self.out, "AOF {name} ends with zeros for durable writes. Redis reads it only after --fix.")?;
            return Ok(Verdict::Valid);
        }
        if self.task != Task::Fix {
            return Ok(Verdict::Invalid(format!("AOF {name} is not valid. Use the --fix option to try fixing it.")));
        }
        self.fix(path, name, is_last, (size, upto))
    }

    fn fix(&mut self, path: &Path, name: &str, is_last: bool, (size, upto): (u64, u64)) -> io::Result<Verdict> {
        if !is_last {
            return Ok(Verdict::Invalid(format!("Failed to truncate AOF {name} because it is not the last file")));
        }
        let diff = size - upto;
        writeln!(self.out, "This will shrink the AOF {name} from {size} bytes, with {diff} bytes, to {upto} bytes")?;
        write!(self.out, "Continue? [y/N]: ")?;
        self.out.flush()?;
        let mut answer = String::new();
        (&mut *self.answers).take(16).read_line(&mut answer)?;
        if !answer.trim_start().to_ascii_lowercase().starts_with('y') {
            return Ok(Verdict::Invalid("Aborting...".to_owned()));
        }
        if let Err(error) = cut(path, upto) {
            return Ok(Verdict::Invalid(format!("Failed to truncate AOF {name}: {}", plain(&error))));
        }
        Ok(Verdict::Cut(format!("Successfully truncated AOF {name}")))
    }

    /// Cuts off everything from the first timestamp after `moment`.
    fn truncate(
        &mut self,
        path: &Path,
        name: &str,
        is_last: bool,
        (moment, behind, begin): (i64, Option<u64>, u64),
    ) -> io::Result<Verdict> {
        let Some(at) = behind else {
            writeln!(self.out, "Truncate nothing in AOF {name} to timestamp {moment}")?;
            return Ok(Verdict::Valid);
        };
        if !is_last {
            writeln!(
                self.out,
                "Failed to truncate AOF {name} to timestamp {moment} to offset {at} because it is not the last file."
            )?;
            let remedy = "If you insist, please delete all files after this file according to the manifest file and \
                                delete the corresponding records in manifest file manually. Then re-run redis-check-aof.";
            return Ok(Verdict::Invalid(remedy.to_owned()));
        }
        if at == begin {
            return Ok(Verdict::Invalid(format!("AOF {name} has nothing before timestamp {moment}, aborting...")));
        }
        if let Err(error) = cut(path, at) {
            let text = format!("Failed to truncate AOF {name} to timestamp {moment}: {}", plain(&error));
            return Ok(Verdict::Invalid(text));
        }
        Ok(Verdict::Cut(format!("Successfully truncated AOF {name} to timestamp {moment}")))
    }
}

/// The first write with requests that its checksum doesn't confirm.
struct Unconfirmed {
    at: u64,
    /// A crash explains it.
    is_torn: bool,
}

/// Audits the part that parses, in a file with `size` bytes.
fn find_unconfirmed_write(path: &Path, found: &Found, size: u64) -> io::Result<Option<Unconfirmed>> {
    let mut file = BufReader::new(File::open(path)?);
    let mut audit = Audit::default();
    let Some(at) = audit.find_flaw((&mut file).take(found.valid), found.valid)? else { return Ok(None) };
    let mut rest = Rest::default();
    file.seek(SeekFrom::Start(at))?;
    rest.add(file.take(size - at), at)?;
    let is_torn = audit.is_torn(&rest);
    // --truncate-to-timestamp may leave an announcement without requests.
    let is_harmless = is_torn && found.last_request_end <= at;
    Ok((!is_harmless).then_some(Unconfirmed { at, is_torn }))
}

/// The result of reading a file's requests.
#[derive(Default)]
struct Found {
    /// Offset where the last complete request or transaction ends, and the number of lines up to there.
    valid: u64,
    lines: u64,
    last_request_end: u64,
    /// The error after that; `{name}` stands for the file's name.
    complaint: Option<String>,
    /// Offset of the first timestamp after the requested time.
    behind_moment: Option<u64>,
    /// A member of a sync set has written to the file.
    has_announcements: bool,
}

/// Reads requests up to the end or the first error.
fn look(input: impl BufRead, begin: u64, task: Task) -> Found {
    let mut reader = Reader::new(input, begin);
    let mut found = Found { valid: begin, ..Found::default() };
    let mut lines = 0;
    let mut transaction = None;
    loop {
        let at = reader.position();
        match reader.next() {
            Ok(Some(Item::Annotation(said))) => {
                lines += 1;
                found.has_announcements |= matches!(said, Annotation::Synced(_));
                if let (Annotation::Time(time), Task::Truncate(moment)) = (said, task)
                    && time > moment
                {
                    found.behind_moment = Some(at);
                    return found;
                }
            }
            Ok(Some(Item::Request(request))) => {
                lines += 1 + 2 * request.words().len() as u64;
                found.last_request_end = at + request.bytes().len() as u64;
                if request.is("multi") {
                    if transaction.replace(at).is_some() {
                        found.complaint = Some(format!("0x{at:16x}: Unexpected MULTI in AOF {{name}}"));
                        return found;
                    }
                } else if request.is("exec") && transaction.take().is_none() {
                    found.complaint = Some(format!("0x{at:16x}: Unexpected EXEC in AOF {{name}}"));
                    return found;
                }
            }
            Ok(None) => {
                if transaction.is_some() {
                    found.complaint = Some(format!("0x{at:16x}: Reached EOF before reading EXEC for MULTI"));
                }
                return found;
            }
            Err(error) => {
                found.complaint = Some(match error {
                    Error::Truncated { at } => format!("0x{at:16x}: Reached EOF within the entry that begins here"),
                    Error::Malformed { at, expected } => {
                        format!("AOF {{name}} format error\n0x{at:16x}: Expected {expected}")
                    }
                    Error::Io { at, source } => format!("0x{at:16x}: {}", plain(&source)),
                });
                return found;
            }
        }
        if transaction.is_none() {
            found.valid = reader.position();
            found.lines = lines;
        }
    }
}

/// Whether a file is a manifest: its first line that is no comment begins with `file`.
fn is_manifest(path: &Path) -> io::Result<bool> {
    let mut head = Vec::new();
    File::open(path)?.take(64 << 10).read_to_end(&mut head)?;
    let first = head.split(|&byte| byte == b'\n').find(|line| !line.starts_with(b"#"));
    Ok(first.is_some_and(|line| line.starts_with(b"file")))
}

fn begins_with_snapshot(path: &Path) -> bool {
    let mut head = Vec::new();
    File::open(path).and_then(|file| file.take(9).read_to_end(&mut head)).is_ok() && rdb::has_magic(&head)
}

/// Parses the arguments of `check-aof`; `None` if they are invalid.
pub fn arguments(words: &[Vec<u8>]) -> Option<(Task, PathBuf)> {
    let path = |word: &Vec<u8>| PathBuf::from(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(word));
    match words {
        [file] => Some((Task::Look, path(file))),
        [option, file] if option == b"--fix" => Some((Task::Fix, path(file))),
        [option, moment, file] if option == b"--truncate-to-timestamp" => {
            let moment = std::str::from_utf8(moment).ok()?.parse().ok()?;
            Some((Task::Truncate(moment), path(file)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: &[u8] = b"*3\r\n$3\r\nset\r\n$3\r\nfoo\r\n$5\r\nhello\r\n";
    const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
    const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

    struct Stand {
        directory: tempfile::TempDir,
    }

    impl Stand {
        fn new(files: &[(&str, &[u8])]) -> Stand {
            let directory = tempfile::tempdir().unwrap();
            for (name, bytes) in files {
                fs::write(directory.path().join(name), bytes).unwrap();
            }
            Stand { directory }
        }

        fn check(&self, name: &str, task: Task, answer: &str) -> (bool, String) {
            let mut answers = answer.as_bytes();
            let mut out = Vec::new();
            let mut check = Check { task, now: UnixMs(0), answers: &mut answers, out: &mut out };
            let is_fine = check.run(&self.directory.path().join(name)).unwrap();
            (is_fine, String::from_utf8(out).unwrap())
        }

        fn length(&self, name: &str) -> u64 {
            fs::metadata(self.directory.path().join(name)).unwrap().len()
        }
    }

    #[test]
    fn a_file_is_well_up_to_where_its_last_whole_request_or_transaction_ends() {
        let open = [WHOLE, MULTI, WHOLE].concat();
        let closed = [WHOLE, MULTI, WHOLE, EXEC, &WHOLE[..20]].concat();
        for (bytes, upto, line) in [
            (&WHOLE[..20], 0, 1),
            (&open, 33, 8),
            (&closed, closed.len() - 20, 1 + 7 + 3 + 7 + 3),
            (&[WHOLE, b"!!!"].concat(), 33, 8),
            (&[WHOLE, EXEC].concat(), 33, 8),
        ] {
            let stand = Stand::new(&[("a", bytes)]);
            let (is_fine, said) = stand.check("a", Task::Look, "");
            assert!(!is_fine && said.contains("is not valid. Use the --fix option"), "{said}");
            assert!(said.contains(&format!("ok_up_to={upto}, ok_up_to_line={line}, ")), "{said}");
            assert!(!stand.check("a", Task::Fix, "n\n").0);
            assert_eq!(stand.length("a"), bytes.len() as u64);
            let (is_fine, said) = stand.check("a", Task::Fix, "y\n");
            assert!(is_fine && said.contains("Successfully truncated AOF"), "{said}");
            assert_eq!(stand.length("a"), upto as u64);
        }
        let (is_fine, said) = Stand::new(&[("a", WHOLE)]).check("a", Task::Look, "");
        assert!(is_fine && said.contains("ok_up_to=33, ok_up_to_line=8, diff=0") && said.ends_with("is valid\n"));
    }

    #[test]
    fn prepared_zeros_are_valid_and_hide_no_wrong_checksum() {
        let mut unsealed = quorate_formats::aof::Unsealed::default();
        unsealed.add(WHOLE);
        let mut write = [b"#SYNCED:0\r\n", WHOLE].concat();
        Annotation::Seal(unsealed.seal(quorate_stdx::Offset(33))).write(&mut write);
        let with_zeros = |bytes: &[u8]| Stand::new(&[("a", &[bytes, &[0; 5000]].concat())]);
        let stand = with_zeros(&write);
        assert!(stand.check("a", Task::Look, "").0 && stand.check("a", Task::Fix, "y\n").0);
        assert_eq!(stand.length("a"), write.len() as u64);
        assert!(!with_zeros(WHOLE).check("a", Task::Look, "").0);
        let changed = String::from_utf8(write).unwrap().replace("hello", "hallo");
        assert!(with_zeros(changed.as_bytes()).check("a", Task::Fix, "y\n").1.contains("wrong checksum"));
    }

    #[test]
    fn whichever_sectors_of_the_last_write_are_missing_a_fix_keeps_all_of_it_or_nothing() {
        let sealed = |requests: &[u8], synced: usize, end: usize| {
            let mut unsealed = quorate_formats::aof::Unsealed::default();
            unsealed.add(requests);
            let mut write = [format!("#SYNCED:{synced}\r\n").as_bytes(), requests].concat();
            Annotation::Seal(unsealed.seal(quorate_stdx::Offset(end as u64))).write(&mut write);
            write
        };
        let mut requests = Vec::new();
        for length in [1300, 1100] {
            quorate_resp::encode_request(&mut requests, &["SET", "doc", &"n".repeat(length)]);
        }
        let first = sealed(WHOLE, 0, WHOLE.len());
        let whole = [&first[..], &sealed(&requests, first.len(), WHOLE.len() + requests.len())].concat();
        let sectors = whole.len().div_ceil(512);
        for missing in 0..1 << sectors {
            let mut bytes = [&whole[..], &[0; 2000]].concat();
            for sector in (0..sectors).filter(|sector| missing >> sector & 1 == 1) {
                bytes[first.len().max(sector * 512)..(sector + 1) * 512].fill(0);
            }
            let stand = Stand::new(&[("a", &bytes)]);
            let is_whole_or_gone = missing == 0 || missing == (1 << sectors) - 1;
            assert_eq!(stand.check("a", Task::Look, "").0, is_whole_or_gone, "{missing:b}");
            assert!(stand.check("a", Task::Fix, "y\n").0 && stand.check("a", Task::Look, "").0, "{missing:b}");
            let kept = fs::read(stand.directory.path().join("a")).unwrap();
            let has_last_write = kept.windows(3).any(|word| word == b"doc");
            assert!(kept.starts_with(&first) && (kept == whole || !has_last_write), "{missing:b}");
        }
    }

    #[test]
    fn a_base_may_begin_with_a_snapshot_of_redis_or_valkey() {
        for magic in ["REDIS0012", "VALKEY080"] {
            let bytes = [magic.as_bytes(), b"\x00\x01k\x01v\xff\0\0\0\0\0\0\0\0", WHOLE].concat();
            let (is_fine, said) = Stand::new(&[("a", &bytes)]).check("a", Task::Look, "");
            assert!(is_fine && said.contains("RDB preamble is OK"), "{magic}: {said}");
        }
    }

    #[test]
    fn of_several_files_only_the_last_is_cut() {
        let manifest = b"file b seq 1 type b\nfile i seq 1 type i\n";
        let stand = Stand::new(&[("m.manifest", manifest), ("b", &WHOLE[..9]), ("i", WHOLE)]);
        let (is_fine, said) = stand.check("m.manifest", Task::Fix, "y\n");
        assert!(!is_fine && said.contains("because it is not the last file"), "{said}");
        let stand = Stand::new(&[("m.manifest", manifest), ("b", WHOLE), ("i", &WHOLE[..9])]);
        let (is_fine, said) = stand.check("m.manifest", Task::Fix, "y\n");
        assert!(is_fine && said.ends_with("All AOF files and manifest are valid\n"), "{said}");
        assert_eq!(stand.length("i"), 0);
    }

    #[test]
    fn what_came_after_a_moment_is_cut_off() {
        let bytes = [b"#TS:100\r\n", WHOLE, b"#TS:200\r\n", WHOLE].concat();
        let stand = Stand::new(&[("a", &bytes)]);
        assert!(stand.check("a", Task::Truncate(200), "").1.contains("Truncate nothing"));
        assert!(stand.check("a", Task::Truncate(50), "").1.contains("has nothing before timestamp 50, aborting..."));
        assert!(stand.check("a", Task::Truncate(150), "").1.contains("Successfully truncated AOF"));
        assert_eq!(stand.length("a"), 42);
    }
}
