//! Access control lists: users, their passwords, and the commands, keys and channels that they may use.
//!
//! Rules have the syntax of Redis' ACL SETUSER, ACL files and `user` lines. [`User::rules`] writes the same syntax, and
//! its output makes an equal user.
//!
//! This crate doesn't know the server. The commands come as a [`Catalog`]. A [`Request`] has a command, its keys with
//! the access to them, and its channels. The log gets the time as an argument.
//!
//! **Theory.** A user has a *root* selector and perhaps others. A request is allowed if a single selector allows all of
//! it. For commands, a selector keeps two things: one bit for each command, which checks read, and the rules in order,
//! which ACL LIST shows. The bits follow from the rules, but not the rules from the bits: `+@all -@dangerous` must also
//! hold for commands that a later version adds.

#![forbid(unsafe_code)]

mod absent;
mod catalog;
mod file;
mod log;
mod password;
mod request;
mod rule;
mod selector;
mod user;
mod users;

pub use catalog::{Catalog, CommandId, Listed};
pub use file::{FileError, parse as parse_file, text as file_text};
pub use log::{Context, Entry, Log, Reason};
pub use password::Digest;
pub use request::{Channel, Denied, Key, Need, Request};
pub use rule::{RuleError, merge, shown};
pub use selector::Selector;
pub use user::User;
pub use users::{DEFAULT, Users, is_valid_name};

/// The context that gives a rule its meaning, except for the user.
#[derive(Debug, Clone, Copy)]
pub struct Terms<'a> {
    pub catalog: &'a Catalog,
    /// Whether new users and selectors may use all channels (`acl-pubsub-default`).
    pub all_channels: bool,
}

#[cfg(test)]
mod testing;
