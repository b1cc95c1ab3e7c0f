//! Writes records: each function appends one record to a buffer.
//!
//! A snapshot serialises key by key while it holds a lock. So a record always goes to memory first, which can't fail.
//! Checksum and output come later and work on larger pieces ([`super::Writer`]).

use quorate_stdx::{Offset, ReplId, UnixMs};
use quorate_values::ValueRef;

use super::encode::{Spill, push_body, type_byte};
use super::string::{push_length, push_string};
use super::{Access, opcode};
use crate::crc64::Digest;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteOptions {
    pub version: Version,
    /// Whether to compress strings and the packed forms of collections where that saves space (`rdbcompression`).
    pub compress: bool,
    /// Whether to end the file with a checksum (`rdbchecksum`).
    pub checksum: bool,
}

impl Default for WriteOptions {
    /// Readable by Redis 7.0, compressed and with a checksum.
    fn default() -> WriteOptions {
        WriteOptions { version: Version::Ten, compress: true, checksum: true }
    }
}

/// The version of the format to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// For Redis 7.0 and later. It lacks the time at which a stream's consumer was last active; a reader takes the time
    /// at which it was last seen instead.
    Ten = 10,
    /// For Redis 7.2 and later, and for Valkey. It has that time, and packs small sets better.
    Eleven = 11,
    /// For Redis 7.4 and later. It has hashes with expiring fields. Files of older versions get these hashes too, in
    /// the same form, because Redis 7.4 doesn't compare types with the version.
    Twelve = 12,
    /// For Valkey 9 and later. It has hashes with expiring fields, in a form of its own.
    Eighty = 80,
}

impl Version {
    /// The number in the file's header.
    pub fn number(self) -> u16 {
        self as u16
    }
}

/// Information about the file, which stands before its first key.
#[derive(Debug, Clone)]
pub struct Preamble<'a> {
    /// The Redis version that the writer reports (`redis-ver`).
    pub redis_version: &'a str,
    /// Time of writing (`ctime`).
    pub created: UnixMs,
    /// Memory used by the writer, in bytes (`used-mem`).
    pub used_memory: u64,
    /// The point from which a replica that loads the file can follow its primary.
    pub replication: Option<ReplicationPoint>,
    /// Whether the file is the base of an AOF (`aof-base`).
    pub aof_base: bool,
}

/// The point in a replication history that a file reflects.
#[derive(Debug, Clone)]
pub struct ReplicationPoint {
    /// The database in which the stream's next command runs (`repl-stream-db`).
    pub selected_db: u32,
    /// The replication ID (`repl-id`).
    pub id: ReplId,
    /// The replication offset of the file's content (`repl-offset`).
    pub offset: Offset,
}

/// Appends the file's header.
pub fn write_header(out: &mut Vec<u8>, version: Version) {
    let magic = if version == Version::Eighty { "VALKEY0" } else { "REDIS00" };
    out.extend_from_slice(format!("{magic}{}", version.number()).as_bytes());
}

/// Appends an AUX field, which describes the whole file.
pub fn write_aux(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    out.push(opcode::AUX);
    push_string(out, name.as_bytes(), false);
    push_string(out, value, false);
}

/// Appends the fields of `preamble`, in the order of Redis.
pub fn write_preamble(out: &mut Vec<u8>, preamble: &Preamble<'_>) {
    write_aux(out, "redis-ver", preamble.redis_version.as_bytes());
    write_aux_number(out, "redis-bits", 64);
    write_aux_number(out, "ctime", preamble.created.seconds());
    write_aux_number(out, "used-mem", preamble.used_memory.cast_signed());
    if let Some(point) = &preamble.replication {
        write_aux_number(out, "repl-stream-db", point.selected_db.into());
        write_aux(out, "repl-id", point.id.as_bytes());
        write_aux_number(out, "repl-offset", point.offset.0.cast_signed());
    }
    write_aux_number(out, "aof-base", preamble.aof_base.into());
}

fn write_aux_number(out: &mut Vec<u8>, name: &str, value: i64) {
    write_aux(out, name, value.to_string().as_bytes());
}

/// Appends the number of the database that holds the keys that follow.
pub fn write_select_db(out: &mut Vec<u8>, number: u32) {
    out.push(opcode::SELECT_DB);
    push_length(out, number.into());
}

/// Appends the number of keys in the database, and of those that expire; both are hints for the reader.
pub fn write_resize_db(out: &mut Vec<u8>, keys: u64, expires: u64) {
    out.push(opcode::RESIZE_DB);
    push_length(out, keys);
    push_length(out, expires);
}

/// Appends the source code of a function library.
pub fn write_function(out: &mut Vec<u8>, code: &[u8], options: &WriteOptions) {
    out.push(opcode::FUNCTION);
    push_string(out, code, options.compress);
}

/// Appends a key with its value, expiry and last access.
pub fn write_entry(
    out: &mut Vec<u8>,
    key: &[u8],
    value: ValueRef<'_>,
    expire_at: Option<UnixMs>,
    access: Option<Access>,
    options: &WriteOptions,
    spill: &mut impl Spill,
) {
    if let Some(UnixMs(ms)) = expire_at {
        out.push(opcode::EXPIRE_MS);
        out.extend_from_slice(&ms.to_le_bytes());
    }
    match access {
        Some(Access::Idle { seconds }) => {
            out.push(opcode::IDLE);
            push_length(out, seconds);
        }
        Some(Access::Frequency(counter)) => out.extend_from_slice(&[opcode::FREQUENCY, counter]),
        None => {}
    }
    out.push(type_byte(value, options.version));
    push_string(out, key, options.compress);
    push_body(out, value, options, spill);
}

/// Appends the end of a file. `digest` has taken in all bytes before it. Without a digest, the file says that it has no
/// checksum.
pub fn write_end(out: &mut Vec<u8>, digest: Option<Digest>) {
    out.push(opcode::END);
    let checksum = digest.map_or(0, |mut digest| {
        digest.update(&[opcode::END]);
        digest.value()
    });
    out.extend_from_slice(&checksum.to_le_bytes());
}
