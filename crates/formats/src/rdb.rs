//! RDB: the format of snapshots, of full synchronisations and, for single values, of DUMP payloads.
//!
//! A file consists of a magic with a version, records, and a checksum:
//!
//! ```text
//! "REDIS" and four digits, or "VALKEY" and three
//! fa  name, value          information about the whole file (AUX)
//! f5  code                 a function library
//! fe  number               the keys that follow are in this database
//! fb  keys, expiring       number of keys in it, and of those that expire
//! fc  i64 milliseconds  |  fd  i32 seconds         when the next key expires
//! f8  seconds idle      |  f9  u8 frequency        how the next key was accessed
//! f3  ...                      data of modules about the next key (Redis), or slots that are being imported (Valkey)
//! t   key, body            a key and its value of type t
//! f7  module, ...          data that a module has saved beside the keys
//! ff  u64 checksum         the end; no checksum before version 5, and 0 if there is none
//! ```
//!
//! Names, keys and codes are strings, numbers are lengths (`string.rs`). `decode.rs` describes the bodies of the types.
//!
//! Valkey 9 has the version 80. Its types up to 21 are those of Redis 7.2. It numbers its own types from 22 on, as Redis
//! does, so the same number means two types. A DUMP payload has no magic, but its version tells them apart.
//!
//! [`Reader`] reads the files of Redis up to 8.8 and of Valkey up to 9.1, and later ones as long as it knows every type
//! and opcode in them. [`Writer`] writes files for the servers that [`Version`] names. Hashes with expiring fields always
//! need Redis 7.4 or Valkey 9, and streams may need Redis 8.6 or 8.8 (`stream.rs`). See
//! <https://rdb.fnordig.de/file_format.html> for the older parts of the format.

mod decode;
mod encode;
mod error;
mod expiring;
mod pieces;
mod reader;
mod record;
mod source;
mod stream;
mod string;
#[cfg(test)]
mod tests;
mod writer;

pub use encode::Spill;
pub use error::Error;
pub(crate) use error::{Malformed, require};
pub(crate) use reader::read_functions;
pub use reader::{ChecksumResult, Checksums, Entry, Item, ReadOptions, Reader, Sanitize};
pub use record::{
    Preamble, ReplicationPoint, Version, WriteOptions, write_aux, write_end, write_entry, write_function, write_header,
    write_preamble, write_resize_db, write_select_db,
};
pub use writer::Writer;

/// The auxiliary field of a snapshot that has its lineage.
pub const LINEAGE: &str = "quorate-lineage";
/// The one after it, with the term of a durable log.
pub const TERM: &str = "quorate-term";
/// The newest version of Redis' format that is known.
pub const NEWEST_VERSION: u32 = 14;

/// The first version of Valkey's format, and the newest that is known. All lower numbers are those of Redis.
pub const VALKEY_VERSION: u32 = 80;

/// The greatest version that fits into Valkey's header.
pub(crate) const VERSION_MAX: u32 = 999;

/// The beginning of a file that Valkey 9.2 has compressed as a whole.
const COMPRESSED: &[u8] = b"VCS";

/// Whether a file that begins with `bytes` is an RDB file. The base of an append-only file may also begin with requests.
pub fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(b"REDIS") || bytes.starts_with(b"VALKEY") || bytes.starts_with(COMPRESSED)
}

/// Values without a key and a file, as in DUMP payloads.
pub(crate) mod payload {
    use quorate_values::{Value, ValueRef};

    use super::source::Source;
    use super::stream::Form;
    use super::{Error, ReadOptions, Type, VALKEY_VERSION, Version, WriteOptions, decode, encode, opcode, reader};

    /// Appends type and body of `value`.
    pub(crate) fn write(out: &mut Vec<u8>, value: ValueRef<'_>, options: &WriteOptions) {
        out.push(encode::type_byte(value, options.version));
        encode::push_body(out, value, options, &mut |_| {});
    }

    /// The first version of the format with the type that `value` gets in `version`; 0 if all servers know the type.
    pub(crate) fn first_version(value: ValueRef<'_>, version: Version) -> u16 {
        match value {
            ValueRef::Hash(hash) if hash.expiring() > 0 => Version::Twelve.number(),
            ValueRef::Stream(stream) => match Form::of(stream, version) {
                Form::Five => 14,
                Form::Four => 13,
                Form::One | Form::Two | Form::Three => 0,
            },
            _ => 0,
        }
    }

    /// Reads type and body of a value in the format `version`, and returns the value with its length in bytes. `None`
    /// stands for an empty collection.
    pub(crate) fn read(bytes: &[u8], version: u32, options: &ReadOptions) -> Result<(Option<Value>, u64), Error> {
        let mut source = Source::new(bytes, false);
        source.expected = "a value";
        let mut byte = source.byte()?;
        if byte == opcode::KEY_METADATA && version < VALKEY_VERSION {
            reader::skip_key_metadata(&mut source)?;
            source.expected = "a value";
            byte = source.byte()?;
        }
        let kind = Type::from_byte(byte, version).ok_or(Error::UnknownType { at: source.position(), byte })?;
        let value = decode::value(&mut source, kind, options)?;
        Ok((value, source.position()))
    }
}

/// How a key was last accessed. The writer's eviction policy decides which of the two a file has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Time since the last access.
    Idle { seconds: u64 },
    /// The logarithmic access counter of the LFU policies.
    Frequency(u8),
}

/// The bytes that begin a record other than a key.
mod opcode {
    /// Types are numbered upward from 0, and opcodes downward from 255. Unknown bytes from here on count as opcodes.
    pub(super) const LOWEST: u8 = 192;
    /// Data of modules about the next key; from Redis 8.6.
    pub(super) const KEY_METADATA: u8 = 243;
    /// Slots that the writer is importing; from Valkey 9.
    pub(super) const SLOT_IMPORT: u8 = 243;
    /// Sizes of one slot's tables, as hints; from Redis 7.4 and Valkey 8.
    pub(super) const SLOT_INFO: u8 = 244;
    pub(super) const FUNCTION: u8 = 245;
    pub(super) const FUNCTION_PRE_RELEASE: u8 = 246;
    pub(super) const MODULE_AUX: u8 = 247;
    pub(super) const IDLE: u8 = 248;
    pub(super) const FREQUENCY: u8 = 249;
    pub(super) const AUX: u8 = 250;
    pub(super) const RESIZE_DB: u8 = 251;
    pub(super) const EXPIRE_MS: u8 = 252;
    pub(super) const EXPIRE_SECONDS: u8 = 253;
    pub(super) const SELECT_DB: u8 = 254;
    pub(super) const END: u8 = 255;
}

/// A value's type and layout. The numbers are those in Redis' files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Type {
    String = 0,
    List = 1,
    Set = 2,
    /// Scores are decimal text.
    ZSetText = 3,
    Hash = 4,
    /// Scores are binary.
    ZSet = 5,
    /// A module's value. Without the module even its length is unknown.
    ModulePreRelease = 6,
    Module = 7,
    HashZipmap = 9,
    ListZiplist = 10,
    SetIntset = 11,
    ZSetZiplist = 12,
    HashZiplist = 13,
    /// Nodes are ziplists.
    ListQuicklist = 14,
    Stream1 = 15,
    HashListpack = 16,
    ZSetListpack = 17,
    /// Nodes are listpacks or single large elements.
    ListQuicklist2 = 18,
    Stream2 = 19,
    SetListpack = 20,
    Stream3 = 21,
    /// The layouts of Redis 7.4 before its release.
    HashMetadataEarly = 22,
    HashListpackExEarly = 23,
    /// Fields may expire.
    HashMetadata = 24,
    HashListpackEx = 25,
    Stream4 = 26,
    Stream5 = 27,
    /// Fields may expire. Only Valkey has this type, under the number 22.
    Hash2,
}

impl Type {
    /// The type with this number in the format `version`.
    fn from_byte(byte: u8, version: u32) -> Option<Type> {
        Some(match byte {
            22 if version >= VALKEY_VERSION => Type::Hash2,
            22.. if version >= VALKEY_VERSION => return None,
            0 => Type::String,
            1 => Type::List,
            2 => Type::Set,
            3 => Type::ZSetText,
            4 => Type::Hash,
            5 => Type::ZSet,
            6 => Type::ModulePreRelease,
            7 => Type::Module,
            9 => Type::HashZipmap,
            10 => Type::ListZiplist,
            11 => Type::SetIntset,
            12 => Type::ZSetZiplist,
            13 => Type::HashZiplist,
            14 => Type::ListQuicklist,
            15 => Type::Stream1,
            16 => Type::HashListpack,
            17 => Type::ZSetListpack,
            18 => Type::ListQuicklist2,
            19 => Type::Stream2,
            20 => Type::SetListpack,
            21 => Type::Stream3,
            22 => Type::HashMetadataEarly,
            23 => Type::HashListpackExEarly,
            24 => Type::HashMetadata,
            25 => Type::HashListpackEx,
            26 => Type::Stream4,
            27 => Type::Stream5,
            _ => return None,
        })
    }

    /// Describes a type that [`Type::from_byte`] does not know, for an error.
    fn describe_unknown(byte: u8, version: u32) -> &'static str {
        match byte {
            28 if version < VALKEY_VERSION => "an array of Redis 8.8",
            _ => "which is newer than this server",
        }
    }

    /// Its number in a file.
    fn number(self) -> u8 {
        if self == Type::Hash2 { 22 } else { self as u8 }
    }
}
