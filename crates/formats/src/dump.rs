//! A single value, as DUMP returns it and RESTORE and MIGRATE take it.
//!
//! ```text
//! type and body, as in an RDB file | u16 version of the format | u64 CRC64 of all before; little-endian
//! ```
//!
//! A payload passes through clients, so it is checked more strictly than a file.

use quorate_values::{Value, ValueRef};

use crate::crc64::crc64;
use crate::rdb::{self, Checksums, ReadOptions, VERSION_MAX, Version, WriteOptions, payload};

/// Length of the version and the checksum in bytes.
const FOOTER: usize = 10;

/// Why bytes are not a valid payload. RESTORE has the same answer for the first two.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// They are not a payload at all. Payloads of newer servers are read if their type is known.
    #[error("the version of the payload is unknown")]
    Version,
    /// They were changed since they were dumped.
    #[error("the payload's checksum is wrong")]
    Checksum,
    /// The checksum is right, but a correct server would not have dumped such a value.
    #[error("the payload contains no valid value: {0}")]
    Value(#[from] rdb::Error),
    /// The value is an empty collection, which no key may have.
    #[error("the payload contains an empty collection")]
    Empty,
    /// There are bytes between the value and the footer.
    #[error("the value ends at byte {at}, but the footer begins later")]
    Trailing { at: u64 },
}

/// Appends the payload of `value`. It always has a checksum, whatever `options` say.
pub fn encode(out: &mut Vec<u8>, value: ValueRef<'_>, options: &WriteOptions) {
    let start = out.len();
    payload::write(out, value, options);
    // Servers that don't know the type refuse the payload by its version.
    let version = options.version.number().max(payload::first_version(value, options.version));
    seal(out, start, version);
}

/// Whether Redis 7.2 and later and all versions of Valkey can read a payload. They can't read each other's later
/// formats.
pub fn is_common(payload: &[u8]) -> bool {
    version_of(payload).is_some_and(|version| version <= Version::Eleven.number())
}

/// The version of a payload's format; `None` if it is too short to have one.
pub fn version_of(payload: &[u8]) -> Option<u16> {
    let at = payload.len().checked_sub(FOOTER)?;
    Some(u16::from_le_bytes([payload[at], payload[at + 1]]))
}

/// Appends the payload of function libraries, as FUNCTION DUMP returns it.
pub fn encode_functions<'a>(out: &mut Vec<u8>, codes: impl Iterator<Item = &'a [u8]>, options: &WriteOptions) {
    let start = out.len();
    for code in codes {
        rdb::write_function(out, code, options);
    }
    seal(out, start, options.version.number());
}

/// Appends the footer of the payload that begins at `start`.
fn seal(out: &mut Vec<u8>, start: usize, version: u16) {
    out.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64(&out[start..]);
    out.extend_from_slice(&checksum.to_le_bytes());
}

/// Reads the value of a payload.
pub fn decode(payload: &[u8], options: &ReadOptions) -> Result<Value, Error> {
    let (body, version) = unseal(payload, options)?;
    let (value, len) = payload::read(body, version, options)?;
    if len < body.len() as u64 {
        return Err(Error::Trailing { at: len });
    }
    value.ok_or(Error::Empty)
}

/// Reads the function libraries of a payload from FUNCTION DUMP.
pub fn decode_functions(payload: &[u8], options: &ReadOptions) -> Result<Vec<Vec<u8>>, Error> {
    let (body, _) = unseal(payload, options)?;
    Ok(rdb::read_functions(body)?)
}

/// Checks the footer, and returns the bytes before it and the version of the format.
fn unseal<'p>(payload: &'p [u8], options: &ReadOptions) -> Result<(&'p [u8], u32), Error> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(Error::Version)?;
    let (body, version) = checked.split_last_chunk().ok_or(Error::Version)?;
    let version = u32::from(u16::from_le_bytes(*version));
    if version > VERSION_MAX {
        return Err(Error::Version);
    }
    if options.checksums == Checksums::Verify && u64::from_le_bytes(*checksum) != crc64(checked) {
        return Err(Error::Checksum);
    }
    Ok((body, version))
}
