//! A proxy's side of its links. A proxy has client sessions as any gateway does, but neither a slot map nor users of its own.
//!
//! The hosts tell it their layout (`hosts.rs`), and judge the requests that it answers itself (`checks.rs`) and its scripts
//! (`scripts.rs`). `memory.rs` finds the clients that take its memory. `rest.rs` quiets the links that it doesn't use.

mod checks;
mod hosts;
pub(crate) mod memory;
pub(crate) mod path;
pub(crate) mod rest;
mod scripts;
