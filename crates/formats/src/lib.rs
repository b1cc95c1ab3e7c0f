//! The formats in which data leaves the process: RDB files, DUMP payloads and append-only files.
//!
//! The crate has only codecs, over byte slices and `std::io`. It opens no file, starts no thread and reads no clock. It
//! knows which values (`quorate-values`) the bytes encode, not where the values live.
//!
//! - [`rdb`]: snapshots, full synchronisations, the base file of an AOF. [`rdb::Reader`] reads the files of all Redis
//!   versions up to 8.6, and of Valkey up to 9.1. [`rdb::Writer`] writes files for Redis 7.0 and later, and for Valkey.
//! - [`dump`]: one value in the form of DUMP, RESTORE and MIGRATE.
//! - [`aof`]: append-only files, and the manifest that lists them.
//! - [`lzf`] and [`crc64`]: the compression and the checksum of RDB files and DUMP payloads.
//!
//! Input is untrusted. No input makes this crate panic. A length in the input reserves no memory before enough bytes
//! have arrived to make it plausible.

#![forbid(unsafe_code)]

pub mod aof;
mod crc64;
pub mod dump;
pub mod lzf;
pub mod rdb;
mod ziplist;
mod zipmap;

pub use crc64::{Digest, crc64};
