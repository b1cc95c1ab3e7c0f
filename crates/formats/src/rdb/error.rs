//! Errors in RDB files: one enum, with the position of each error.

use std::io;

/// Most bytes of a key's name in an error.
const KEY_SHOWN: usize = 128;

/// Why reading an RDB file, or a value in its format, stopped.
///
/// `at` is the number of bytes before the position where the error was noticed: from the beginning of the file, header
/// included, or of the payload. For data that is packed into one string, such as a listpack, it is the end of that
/// string.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The underlying reader failed. Reading can't be resumed; the caller has to start over.
    #[error("byte {at}: can't read {expected}: {source}")]
    Io { at: u64, expected: &'static str, source: io::Error },
    /// The data ends too early.
    #[error("byte {at}: the data ends where {expected} was expected")]
    Truncated { at: u64, expected: &'static str },
    /// The bytes violate the format.
    #[error("byte {at}: expected {expected}")]
    Malformed { at: u64, expected: &'static str },
    /// The file does not begin with an RDB file's magic.
    #[error("byte {at}: this is not an RDB file")]
    NotRdb { at: u64 },
    /// No release of the server that the magic names can have this version.
    #[error("byte {at}: RDB version {version} is not supported")]
    Version { at: u64, version: u32 },
    /// The whole file is compressed.
    #[error(
        "byte {at}: Valkey has compressed this snapshot as a whole, which is not supported; set 'rdbcompression yes' \
         there, and save or sync again"
    )]
    Compressed { at: u64 },
    /// A key in a file has a type that this reader lacks. `key` is as in [`Error::ModuleKey`].
    #[error("byte {at}: the key '{key}' has a value of type {byte}, {what}, and can't be loaded; delete the key first")]
    UnknownKey { at: u64, key: String, byte: u8, what: &'static str },
    /// The byte is neither a value type nor an opcode.
    #[error("byte {at}: unknown value type or opcode {byte}")]
    UnknownType { at: u64, byte: u8 },
    /// A value that belongs to a module. Without the module its meaning is unknown. In the form from before Redis 4.0
    /// even its length is unknown.
    #[error("byte {at}: a value of module {module:?}, which can't be loaded")]
    Module { at: u64, module: String },
    /// As [`Error::Module`], in a file. `key` is the escaped name of the key, or its beginning.
    #[error("byte {at}: the key '{key}' has a value of module {module:?}, which can't be loaded; delete the key first")]
    ModuleKey { at: u64, key: String, module: String },
    /// A function in the form of the release candidates of Redis 7.0, which no release reads.
    #[error("byte {at}: a function library from a release candidate of Redis 7.0, which no release can load")]
    PreReleaseFunction { at: u64 },
    /// The file was changed since it was written.
    #[error("byte {at}: the checksum in the file is {stored:016x}, but its content has {computed:016x}")]
    Checksum { at: u64, stored: u64, computed: u64 },
}

impl Error {
    /// Number of bytes before the position where the error was noticed.
    pub fn at(&self) -> u64 {
        match *self {
            Error::Io { at, .. }
            | Error::Truncated { at, .. }
            | Error::Malformed { at, .. }
            | Error::NotRdb { at }
            | Error::Version { at, .. }
            | Error::Compressed { at }
            | Error::UnknownKey { at, .. }
            | Error::UnknownType { at, .. }
            | Error::Module { at, .. }
            | Error::ModuleKey { at, .. }
            | Error::PreReleaseFunction { at }
            | Error::Checksum { at, .. } => at,
        }
    }

    /// Names the key whose value could not be read, if only a user can help.
    pub(super) fn with_key(self, key: &[u8]) -> Error {
        match self {
            Error::Module { at, module } => Error::ModuleKey { at, key: shown(key), module },
            other => other,
        }
    }
}

/// The name of a key in an error.
pub(super) fn shown(key: &[u8]) -> String {
    key[..key.len().min(KEY_SHOWN)].escape_ascii().to_string()
}

/// The element that was expected instead. Decoders that see a single string return it, because they don't know their
/// position in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) &'static str);

/// Fails with the `expected` element unless the input `is_valid`.
#[inline]
pub(crate) fn require(is_valid: bool, expected: &'static str) -> Result<(), Malformed> {
    if is_valid { Ok(()) } else { Err(Malformed(expected)) }
}

/// The name of a module's data type, which a file holds as a 64-bit id: nine characters of six bits, from the top. The last ten
/// bits are the version of the type's encoding.
pub(super) fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|index| char::from(LETTERS[(id >> (58 - 6 * index)) as usize & 63])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_id_spells_its_name() {
        // "AAAAAAAAA" is all zeros; each letter takes six bits, the first the highest.
        assert_eq!(module_name(0x3ff), "AAAAAAAAA");
        assert_eq!(module_name(1 << 58 | 63 << 10), "BAAAAAAA_");
    }

    #[test]
    fn an_error_says_where_and_what() {
        let error = Error::Malformed { at: 12, expected: "a listpack" };
        assert_eq!((error.at(), error.to_string()), (12, "byte 12: expected a listpack".to_owned()));
    }
}
