//! The manifest of an AOF. Each line names a file: `file <name> seq <number> type <b|h|i>`. The base (`b`) comes first,
//! then the files to be removed (`h`), then the increments (`i`) in the order in which they are read.
//!
//! Its content is always replaced as a whole, so that it never describes a state that did not exist.

use quorate_resp::{always_quoted, split_words};

/// Longest line in bytes, including its end.
const LINE: usize = 1023;

/// One file of an AOF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// Its name, without a directory.
    pub name: Vec<u8>,
    /// Its number among the files of its type, from 1 on.
    pub seq: u64,
}

/// The list of an AOF's files; see the module's text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The file with the dataset at one moment.
    pub base: Option<Part>,
    /// The files with the later writes, in order.
    pub increments: Vec<Part>,
    /// Files that are not needed any more and are to be removed.
    pub history: Vec<Part>,
    /// The highest number of any base so far.
    last_base: u64,
    /// The highest number of any increment so far.
    last_increment: u64,
}

/// An error in a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct ManifestError {
    /// The line's number, from 1 on; 0 for an empty manifest.
    pub line: usize,
    pub text: Vec<u8>,
    pub why: &'static str,
}

impl Manifest {
    /// Parses a manifest.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn parse(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        let mut manifest = Manifest::default();
        if bytes.is_empty() {
            return Err(ManifestError { line: 0, text: Vec::new(), why: "Found an empty AOF manifest" });
        }
        for (index, line) in bytes.split_inclusive(|&byte| byte == b'\n').enumerate() {
            if line.starts_with(b"#") {
                continue;
            }
            manifest.take(line).map_err(|why| ManifestError { line: index + 1, text: line.to_vec(), why })?;
        }
        Ok(manifest)
    }

    fn take(&mut self, line: &[u8]) -> Result<(), &'static str> {
        const INVALID: &str = "Invalid AOF manifest file format";
        if !line.ends_with(b"\n") || line.len() > LINE {
            return Err("The AOF manifest file contains too long line");
        }
        let words = split_words(line).filter(|words| words.len() >= 6 && words.len().is_multiple_of(2));
        let mut name = None;
        let mut seq = 0;
        let mut kind = None;
        for pair in words.ok_or(INVALID)?.chunks(2) {
            let value = &pair[1];
            match pair[0].to_ascii_lowercase().as_slice() {
                b"file" => {
                    if value.is_empty() || value == b"." || value == b".." || value.contains(&b'/') {
                        return Err("File can't be a path, just a filename");
                    }
                    name = Some(value.clone());
                }
                b"seq" => seq = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(0),
                b"type" => kind = value.first().copied(),
                // Fields that only other versions know are ignored.
                _ => {}
            }
        }
        let (Some(name), Some(kind)) = (name, kind) else { return Err(INVALID) };
        if seq < 1 {
            return Err(INVALID);
        }
        let part = Part { name, seq };
        match kind {
            b'b' if self.base.is_some() => return Err("Found duplicate base file information"),
            b'b' => {
                self.last_base = seq;
                self.base = Some(part);
            }
            b'i' if seq <= self.last_increment => return Err("Found a non-monotonic sequence number"),
            b'i' => {
                self.last_increment = seq;
                self.increments.push(part);
            }
            b'h' => self.history.push(part),
            _ => return Err("Unknown AOF file type"),
        }
        Ok(())
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut text = Vec::new();
        let base = self.base.iter().map(|part| (part, 'b'));
        let rest = self.history.iter().map(|part| (part, 'h')).chain(self.increments.iter().map(|part| (part, 'i')));
        for (part, kind) in base.chain(rest) {
            text.extend_from_slice(b"file ");
            push_name(&mut text, &part.name);
            text.extend_from_slice(format!(" seq {} type {kind}\n", part.seq).as_bytes());
        }
        text
    }

    /// The files that make up the dataset, in the order in which they are read.
    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.base.iter().chain(&self.increments)
    }

    /// A manifest for a single AOF from before there were manifests; the file becomes the base.
    pub fn of_old_file(name: &[u8]) -> Manifest {
        let base = Part { name: name.to_vec(), seq: 1 };
        Manifest { base: Some(base), last_base: 1, ..Manifest::default() }
    }

    /// Names the next base; `prefix` is `appendfilename`.
    pub fn next_base(&self, prefix: &[u8], is_snapshot: bool) -> Part {
        let seq = self.last_base + 1;
        let end = if is_snapshot { "rdb" } else { "aof" };
        Part { name: [prefix, format!(".{seq}.base.{end}").as_bytes()].concat(), seq }
    }

    /// Names the next increment; `prefix` is `appendfilename`.
    pub fn next_increment(&self, prefix: &[u8]) -> Part {
        let seq = self.last_increment + 1;
        Part { name: [prefix, format!(".{seq}.incr.aof").as_bytes()].concat(), seq }
    }

    /// Adds an increment behind the others.
    pub fn add_increment(&mut self, part: Part) {
        self.last_increment = part.seq;
        self.increments.push(part);
    }

    /// Makes `part` the base and keeps only the last `kept` increments. The other files move to the history.
    pub fn rebase(&mut self, part: Part, kept: usize) {
        self.last_base = part.seq;
        let gone = self.increments.len().saturating_sub(kept);
        // The latest file comes first.
        let latest: Vec<Part> = self.increments.drain(..gone).chain(self.base.replace(part)).collect();
        self.history.splice(..0, latest);
    }
}

/// Appends a name in the form of a manifest line: quoted, unless it has only plain printable characters.
fn push_name(text: &mut Vec<u8>, name: &[u8]) {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
    if !name.is_empty() && name.iter().all(is_plain) {
        text.extend_from_slice(name);
    } else {
        text.extend(always_quoted(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrong(text: &str) -> (usize, &'static str) {
        let error = Manifest::parse(text.as_bytes()).unwrap_err();
        (error.line, error.why)
    }

    #[test]
    fn a_manifest_is_read_as_it_was_written() {
        let mut manifest = Manifest::default();
        let prefix = b"a \"file\"\n";
        manifest.rebase(manifest.next_base(prefix, true), 0);
        for _ in 0..3 {
            manifest.add_increment(manifest.next_increment(prefix));
        }
        manifest.rebase(manifest.next_base(prefix, false), 1);
        assert_eq!((manifest.base.as_ref().unwrap().seq, manifest.increments[0].seq), (2, 3));
        assert_eq!(manifest.history.iter().map(|part| part.seq).collect::<Vec<_>>(), [1, 2, 1]);
        let again = Manifest::parse(&manifest.to_bytes()).unwrap();
        assert_eq!(again, manifest);
        assert_eq!(again.next_increment(b"x").name, b"x.4.incr.aof");
        assert_eq!(again.next_base(b"x", true).name, b"x.3.base.rdb");
        manifest.rebase(manifest.next_base(prefix, true), 0);
        assert_eq!(manifest.history.iter().map(|part| part.seq).collect::<Vec<_>>(), [3, 2, 1, 2, 1]);
        assert!(manifest.to_bytes().starts_with(b"file \"a \\\"file\\\"\\n.3.base.rdb\" seq 3 type b\n"));
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        assert_eq!(wrong(""), (0, "Found an empty AOF manifest"));
        assert_eq!(wrong("\n"), (1, "Invalid AOF manifest file format"));
        assert_eq!(wrong("file a seq 1 type b"), (1, "The AOF manifest file contains too long line"));
        assert_eq!(wrong("file a seq 1 type b\nfile b seq 2 type b\n"), (2, "Found duplicate base file information"));
        assert_eq!(wrong("file a seq 2 type i\nfile b seq 2 type i\n"), (2, "Found a non-monotonic sequence number"));
        assert_eq!(wrong("file a seq 1 type x\n"), (1, "Unknown AOF file type"));
        assert_eq!(wrong("file a seq 0 type i\n"), (1, "Invalid AOF manifest file format"));
        assert_eq!(wrong("file a seq 1 type\n"), (1, "Invalid AOF manifest file format"));
        assert_eq!(wrong("file ../a seq 1 type i\n"), (1, "File can't be a path, just a filename"));
        let long = format!("file {} seq 1 type i\n", "a".repeat(2000));
        assert_eq!(wrong(&long), (1, "The AOF manifest file contains too long line"));
    }

    #[test]
    fn remarks_and_what_we_do_not_know_are_passed_over() {
        let text = b"# a remark\nfile a seq 1 type b startoffset 7\n";
        let manifest = Manifest::parse(text).unwrap();
        assert_eq!(manifest.parts().map(|part| part.name.clone()).collect::<Vec<_>>(), [b"a".to_vec()]);
    }
}
