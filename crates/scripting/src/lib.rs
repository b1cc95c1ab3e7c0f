//! The engine behind EVAL and FCALL: runs Lua scripts in a sandbox, with the libraries and rules of Redis.
//!
//! The engine knows neither keys nor sockets. A script reaches the server through the [`Host`] that runs it, and its
//! result is written as the bytes of a reply. The Lua implementation is Luau. `docs/differences.md` lists the
//! differences that scripts can see.
//!
//! **Theory.** Each [`Engine`] has one Lua state, in which it compiles each script once. No script can change this
//! state: the globals, and all tables that can be reached from them, are readonly. Only `KEYS` and `ARGV` change with
//! each call.
//!
//! Read in this order: `host` and `engine` (the interface), `sandbox` (the globals of scripts), `api`,
//! `reply` and `answer` (the way to the server and back), `lua` (the only module that calls Luau).

mod answer;
mod api;
mod bit;
mod cjson;
mod cmsgpack;
mod dialect;
mod engine;
mod host;
mod library;
mod lua;
mod number;
mod packing;
mod random;
mod reply;
mod sandbox;
mod session;
mod sha;
mod shebang;
#[cfg(test)]
mod trial;
mod varargs;

pub use engine::{Call, Engine, LoadError, Options, Outcome};
pub use host::{Host, InvalidRequest, LogLevel, Replicate, Stop};
pub use library::{Function, Functions, Library, LibraryError};
pub use lua::Held;
pub use sha::ScriptId;
pub use shebang::{Flags, ShebangError, declared_flags};
