//! Tests one server: its connections, commands, memory and files.

pub(crate) mod acl;
mod blocking;
mod byte_streams;
mod connections;
mod descriptors;
mod durability;
mod eviction;
mod expiry;
mod files;
mod full_cache;
mod growth;
mod http_requests;
pub(crate) mod idle;
mod idle_clients;
mod linearizability;
mod logs;
mod memory;
mod migrate;
mod neighbours;
mod output_limits;
mod refusals;
pub(crate) mod scripts;
mod soak;
mod socket_io;
mod text_files;
mod tracking;
