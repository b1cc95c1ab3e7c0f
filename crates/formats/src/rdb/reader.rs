//! Reads a file, from its magic to its checksum, one record at a time.

use std::io::BufRead;

use quorate_stdx::UnixMs;
use quorate_values::{Limits, Value};

use super::error::{Error, Malformed, module_name, shown};
use super::pieces::Rest;
use super::source::Source;
use super::{Access, COMPRESSED, NEWEST_VERSION, Type, VALKEY_VERSION, VERSION_MAX, decode, opcode};

#[derive(Debug, Clone, Default)]
pub struct ReadOptions {
    /// Sizes up to which values stay in their compact encodings.
    pub limits: Limits,
    pub sanitize: Sanitize,
    pub checksums: Checksums,
}

/// How strictly values are checked. Data that could do harm here is refused in either case: broken packed encodings,
/// duplicate fields and members, references to missing entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sanitize {
    /// The bytes come from a server; its small mistakes are tolerated.
    No,
    /// The bytes may come from any client. Data that could harm only later readers of the value is refused too.
    #[default]
    Yes,
}

/// Whether to verify checksums.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Checksums {
    #[default]
    Verify,
    /// Compute no checksum (`rdbchecksum no`).
    Ignore,
}

/// One record of a file.
#[derive(Debug)]
pub enum Item<'a> {
    /// Information about the whole file: `redis-ver`, `ctime`, `repl-id`, `repl-offset`, `aof-base` and others. Ignore
    /// unknown keys.
    Aux { key: Vec<u8>, value: Vec<u8> },
    /// The database of the keys that follow.
    SelectDb(u32),
    /// Number of keys in the database, and of those that expire. Both are hints and may be wrong.
    ResizeDb { keys: u64, expires: u64 },
    /// A key with its value.
    Entry(Entry<'a>),
    /// A key with an empty collection. Servers before 7.0 could write such keys by mistake; leave them out, and count
    /// them.
    EmptyKey { key: &'a [u8] },
    /// The source code of a function library.
    Function(Vec<u8>),
    /// The name of a module that has saved data beside the keys. The data were skipped.
    ModuleAux(String),
    /// The end of the file, with the result for its checksum. Further calls return it again.
    End { checksum: ChecksumResult },
}

/// A key with its value, expiry and last access.
#[derive(Debug)]
pub struct Entry<'a> {
    /// Valid until the next record is read.
    pub key: &'a [u8],
    pub value: Value,
    /// When it expires, possibly in the past; `None` if never.
    pub expire_at: Option<UnixMs>,
    pub access: Option<Access>,
    /// The value is only the first piece of a collection. See [`Reader::in_pieces`].
    pub has_more_pieces: bool,
}

/// The result of comparing a file's checksum with its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChecksumResult {
    /// The checksum is right.
    Verified,
    /// The file has no checksum: it is older than version 5, or was written with checksums off.
    Absent,
    /// The checksum was not verified, as [`Checksums::Ignore`] asks.
    Ignored,
}

/// Reads a file record by record. It stops exactly behind the file's last byte, because a replication stream or the
/// commands of an AOF may follow in the input.
///
/// The input has to block until it has bytes: an error, `WouldBlock` included, ends the reading. Memory grows only as
/// bytes arrive, whatever lengths the file announces. It grows at most by a fixed factor: the 88 of LZF's best
/// compression, times the overhead of the encodings of `quorate-values`.
#[derive(Debug)]
pub struct Reader<R> {
    source: Source<R>,
    options: ReadOptions,
    version: u32,
    /// The key of the current entry; kept to reuse its memory.
    key: Vec<u8>,
    ended: Option<ChecksumResult>,
    keys_with_module_data: u64,
    piece_bytes: Option<usize>,
    /// That of the current entry.
    rest: Option<Rest>,
}

impl<R: BufRead> Reader<R> {
    /// Reads the file's header.
    pub fn new(input: R, options: ReadOptions) -> Result<Reader<R>, Error> {
        let mut source = Source::new(input, options.checksums == Checksums::Verify);
        let version = read_version(&mut source)?;
        if version < 5 {
            source.forget_checksum();
        }
        Ok(Reader {
            source,
            options,
            version,
            key: Vec::new(),
            ended: None,
            keys_with_module_data: 0,
            piece_bytes: None,
            rest: None,
        })
    }

    /// Lets large collections come in pieces of about this many bytes. Strings stay whole.
    #[must_use]
    pub fn in_pieces(self, bytes: usize) -> Reader<R> {
        Reader { piece_bytes: Some(bytes.max(1)), ..self }
    }

    /// Reads the next elements of the last entry; `None` if it has no more.
    pub fn next_piece(&mut self) -> Result<Option<Value>, Error> {
        let Some(rest) = &mut self.rest else { return Ok(None) };
        let piece = rest.read_piece(&mut self.source, &self.options).map_err(|error| error.with_key(&self.key))?;
        self.rest.take_if(|rest| rest.is_empty());
        Ok(piece)
    }

    /// The file's format version.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Whether the file's version is newer than any that this reader knows.
    pub fn is_newer(&self) -> bool {
        self.version > NEWEST_VERSION && self.version != VALKEY_VERSION
    }

    /// Number of keys so far to which modules had attached data. These data were skipped.
    pub fn keys_with_module_data(&self) -> u64 {
        self.keys_with_module_data
    }

    /// Number of bytes read so far, including the header.
    pub fn position(&self) -> u64 {
        self.source.position()
    }

    /// Reads the next record. After an error no more can be read.
    // This is not an Iterator, because an entry borrows its key from the reader.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Item<'_>, Error> {
        assert!(self.rest.is_none(), "all pieces of an entry are read before the next record");
        // The records before a key that belong to it.
        let mut expire_at = None;
        let mut access = None;
        loop {
            if let Some(checksum) = self.ended {
                return Ok(Item::End { checksum });
            }
            let source = &mut self.source;
            source.expected = "a value type or an opcode";
            let byte = source.byte()?;
            match byte {
                opcode::EXPIRE_MS => expire_at = Some(UnixMs(i64::from_le_bytes(source.array()?))),
                opcode::EXPIRE_SECONDS => {
                    let seconds = i32::from_le_bytes(source.array()?);
                    expire_at = Some(UnixMs(i64::from(seconds) * 1000));
                }
                opcode::IDLE => access = Some(Access::Idle { seconds: source.length()? }),
                opcode::FREQUENCY => access = Some(Access::Frequency(source.byte()?)),
                opcode::SELECT_DB => return self.select_db(),
                opcode::RESIZE_DB => {
                    return Ok(Item::ResizeDb { keys: source.length()?, expires: source.length()? });
                }
                opcode::AUX => return self.aux(),
                opcode::FUNCTION => return self.function(),
                opcode::FUNCTION_PRE_RELEASE => return Err(Error::PreReleaseFunction { at: source.position() }),
                opcode::MODULE_AUX => return Ok(Item::ModuleAux(skip_module_aux(source)?)),
                opcode::SLOT_INFO => {
                    for _ in 0..3 {
                        source.length()?;
                    }
                }
                opcode::SLOT_IMPORT if self.version >= VALKEY_VERSION => skip_slot_import(source)?,
                opcode::KEY_METADATA => {
                    skip_key_metadata(source)?;
                    self.keys_with_module_data += 1;
                }
                opcode::END => self.ended = Some(self.end()?),
                byte => return self.entry(byte, expire_at, access),
            }
        }
    }

    fn select_db(&mut self) -> Result<Item<'_>, Error> {
        self.source.expected = "the number of a database";
        let number = u32::try_from(self.source.length()?);
        Ok(Item::SelectDb(number.map_err(|_| self.source.malformed(Malformed("the number of a database")))?))
    }

    fn aux(&mut self) -> Result<Item<'_>, Error> {
        self.source.expected = "an auxiliary field";
        Ok(Item::Aux { key: self.source.new_string()?, value: self.source.new_string()? })
    }

    fn function(&mut self) -> Result<Item<'_>, Error> {
        self.source.expected = "a function library";
        Ok(Item::Function(self.source.new_string()?))
    }

    fn entry(&mut self, byte: u8, expire_at: Option<UnixMs>, access: Option<Access>) -> Result<Item<'_>, Error> {
        let Some(kind) = Type::from_byte(byte, self.version) else { return Err(self.unknown(byte)) };
        let source = &mut self.source;
        source.expected = "a key";
        source.string_into(&mut self.key)?;
        source.expected = "a value";
        if let Some(piece_bytes) = self.piece_bytes {
            self.rest = Rest::begin(source, kind, piece_bytes).map_err(|error| error.with_key(&self.key))?;
        }
        let value = match self.rest {
            Some(_) => self.next_piece()?,
            None => decode::value(&mut self.source, kind, &self.options).map_err(|error| error.with_key(&self.key))?,
        };
        let has_more_pieces = self.rest.is_some();
        Ok(match value {
            None => Item::EmptyKey { key: &self.key },
            Some(value) => Item::Entry(Entry { key: &self.key, value, expire_at, access, has_more_pieces }),
        })
    }

    /// The error for a record that begins with an unknown byte. It names the key, if one follows.
    #[cold]
    fn unknown(&mut self, byte: u8) -> Error {
        let at = self.source.position();
        self.key.clear();
        // In the versions before Redis 8.8 all types are known, so the file is damaged.
        if self.version < 14 || byte >= opcode::LOWEST || self.source.string(&mut self.key).is_err() {
            return Error::UnknownType { at, byte };
        }
        Error::UnknownKey { at, key: shown(&self.key), byte, what: Type::describe_unknown(byte, self.version) }
    }

    fn end(&mut self) -> Result<ChecksumResult, Error> {
        let source = &mut self.source;
        source.expected = "the file's checksum";
        let computed = source.checksum();
        let result = if self.version < 5 {
            ChecksumResult::Absent
        } else {
            match (u64::from_le_bytes(source.array()?), computed) {
                (0, _) => ChecksumResult::Absent,
                (_, None) => ChecksumResult::Ignored,
                (stored, Some(computed)) if stored == computed => ChecksumResult::Verified,
                (stored, Some(computed)) => {
                    return Err(Error::Checksum { at: source.position(), stored, computed });
                }
            }
        };
        // Consumes the file's last bytes, so that an input that was only lent is positioned behind them too.
        source.settle();
        Ok(result)
    }
}

/// Reads function libraries, and nothing else, up to the end of `bytes`.
pub(crate) fn read_functions(bytes: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let mut source = Source::new(bytes, false);
    let mut codes = Vec::new();
    source.expected = "a function library";
    while source.position() < bytes.len() as u64 {
        if source.byte()? != opcode::FUNCTION {
            return Err(source.malformed(Malformed("a function library")));
        }
        codes.push(source.new_string()?);
    }
    Ok(codes)
}

fn read_version<R: BufRead>(source: &mut Source<R>) -> Result<u32, Error> {
    let magic: [u8; 5] = source.array()?;
    if magic.starts_with(COMPRESSED) {
        return Err(Error::Compressed { at: source.position() });
    }
    if magic != *b"REDIS" && magic != *b"VALKE" {
        return Err(Error::NotRdb { at: source.position() });
    }
    let rest: [u8; 4] = source.array()?;
    let (digits, known) = match magic == *b"REDIS" {
        true => (Some(&rest[..]), 1..=VALKEY_VERSION - 1),
        false => (rest.strip_prefix(b"Y"), VALKEY_VERSION..=VERSION_MAX),
    };
    let digits = digits.filter(|digits| digits.iter().all(u8::is_ascii_digit));
    let digits = digits.ok_or(Error::NotRdb { at: source.position() })?;
    let version = digits.iter().fold(0, |version, digit| version * 10 + u32::from(digit - b'0'));
    if known.contains(&version) { Ok(version) } else { Err(Error::Version { at: source.position(), version }) }
}

/// Skips the data of a module: its id, the time at which the module wants the data, and tagged values up to an end
/// mark. The tags make this possible without knowing the module.
fn skip_module_aux<R: BufRead>(source: &mut Source<R>) -> Result<String, Error> {
    source.expected = "the data of a module";
    let module = module_name(source.length()?);
    if source.length()? != UNSIGNED {
        return Err(source.malformed(Malformed("the loading time of a module's data")));
    }
    let _when = source.length()?;
    skip_tagged(source)?;
    Ok(module)
}

/// Skips the data of modules about the next key. Each module has its name and version in four bytes, and tagged values.
pub(super) fn skip_key_metadata<R: BufRead>(source: &mut Source<R>) -> Result<(), Error> {
    source.expected = "the data of modules about a key";
    for _ in 0..source.length()? {
        source.skip(4)?;
        skip_tagged(source)?;
    }
    Ok(())
}

/// Skips the slots that another node was sending to the writer: the name of the task, and ranges of slots. Their keys
/// are in the file like all others.
fn skip_slot_import<R: BufRead>(source: &mut Source<R>) -> Result<(), Error> {
    source.expected = "the slots that are being imported";
    source.skip_string()?;
    for _ in 0..source.length()? {
        source.length()?;
        source.length()?;
    }
    Ok(())
}

/// The tag of a module's unsigned integer.
const UNSIGNED: u64 = 2;

/// Skips a module's tagged values and their end mark.
fn skip_tagged<R: BufRead>(source: &mut Source<R>) -> Result<(), Error> {
    const END: u64 = 0;
    const SIGNED: u64 = 1;
    const FLOAT: u64 = 3;
    const DOUBLE: u64 = 4;
    const STRING: u64 = 5;

    loop {
        match source.length()? {
            END => return Ok(()),
            SIGNED | UNSIGNED => drop(source.length()?),
            FLOAT => source.skip(4)?,
            DOUBLE => source.skip(8)?,
            STRING => source.skip_string()?,
            _ => return Err(source.malformed(Malformed("the tag of a module's value"))),
        }
    }
}
