//! Checks the ACL rules of a client's user before a request runs. A session whose user may do everything skips this.
//!
//! `quorate-acl` has the rules. This file turns a command and its arguments into the form that rules check. It turns a
//! refusal into an error and an entry of ACL LOG. `user_changes.rs` changes the users.

use std::sync::Arc;

use quorate_acl::{Channel, CommandId, Context, Denied, Key, Need, Reason, Request, User};
use quorate_commands::{Access, Args, CommandError, Flags, Special};
use quorate_sentinel::{handover, hello};
use smallvec::SmallVec;

use crate::data::clients::client::{Client, Session};
use crate::data::clients::client_list::describe;
use crate::data::state::Data;
use crate::data::table::{Command, table};
use crate::os::clock::unix_now;

/// The reason why a request is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// The user's rules forbid it.
    Denied(Denied),
    /// It would read keys that are not among its arguments, and the user may not read every key. Has the error's text.
    Reaches(&'static str),
}

/// Returns the refusal if the session's user may not run this command; `None` if it may.
#[cold]
pub fn judge(session: &Session, command: &Command, args: Args<'_>) -> Option<Refusal> {
    let user = session.user.as_deref()?;
    match check(user, command, args) {
        Err(denied) => Some(Refusal::Denied(denied)),
        Ok(()) => reaches_too_far(user, command, args).map(Refusal::Reaches),
    }
}

/// Checks a command against the user's rules, as far as its arguments show what it does.
///
/// # Errors
/// The command, key or channel that is denied.
pub fn check(user: &User, command: &Command, args: Args<'_>) -> Result<(), Denied> {
    if user.is_unrestricted() {
        return Ok(());
    }
    let keys = keys_of(command, args);
    let channels = channels_of(command, args);
    // A gateway sends these for a command that it has checked. No client may send them.
    let is_free = command.spec.flags.has(Flags::NO_AUTH) || command.spec.special == Special::OfGateway;
    user.check(&Request {
        command: CommandId(command.index),
        is_free,
        first_argument: args.get(1),
        keys: &keys,
        channels: &channels,
    })?;
    match channels.first() {
        Some(channel) if channel.name == hello::CHANNEL.as_bytes() => check_hello(user, command, args),
        _ => Ok(()),
    }
}

/// DIFFERS: A hello needs the right to SLAVEOF, which each Sentinel has. Sentinels and voters log in at the addresses in it.
/// A farewell and a request for a handover need the same right.
#[cold]
fn check_hello(user: &User, command: &Command, args: Args<'_>) -> Result<(), Denied> {
    let is_publish = table().catalog().name(CommandId(command.index)) == "publish";
    let steers_sentinels = |text: &[u8]| {
        let starts_handover = handover::Request::parse(text).is_some_and(|request| request.to.is_some());
        starts_handover || hello::parse(text).is_ok() || hello::parse_farewell(text).is_some()
    };
    if !is_publish || !args.get(2).is_some_and(steers_sentinels) {
        return Ok(());
    }
    let may_run = |name| {
        let command = CommandId(table().by_own_name(name).index);
        user.check(&Request { command, is_free: false, first_argument: None, keys: &[], channels: &[] })
    };
    may_run("slaveof").or_else(|_| may_run("replicaof")).map_err(|_| Denied::Channel(1))
}

fn keys_of<'a>(command: &Command, args: Args<'a>) -> SmallVec<Key<'a>, 8> {
    let spec = command.spec;
    let mut all = SmallVec::new();
    for (keys, access) in spec.keys {
        let mut indices = quorate_commands::Indices::new();
        keys.find(args, &mut indices);
        let access = match spec.precisely {
            Some(access_of) => access_of(args),
            None => *access,
        };
        let need = need(access);
        all.extend(indices.into_iter().map(|index| Key { index, name: args.at(index), need }));
    }
    all
}

/// The permissions that a user needs for this access to a key.
fn need(access: Access) -> Need {
    let has = |flag| access.flags().contains(&flag);
    Need { read: has("access"), write: has("insert") || has("update") || has("delete") }
}

/// The channels that a request publishes or subscribes to. Unsubscribing is always allowed.
fn channels_of<'a>(command: &Command, args: Args<'a>) -> SmallVec<Channel<'a>, 4> {
    let is_pattern = match table().catalog().name(CommandId(command.index)) {
        "publish" | "spublish" => {
            let mut channels = SmallVec::new();
            if let Some(name) = args.get(1) {
                channels.push(Channel { index: 1, name, is_pattern: false });
            }
            return channels;
        }
        "subscribe" | "ssubscribe" => false,
        "psubscribe" => true,
        _ => return SmallVec::new(),
    };
    let names = args.words().iter().enumerate().skip(1);
    names.map(|(index, name)| Channel { index, name, is_pattern }).collect()
}

/// Checks the BY and GET options of SORT: the keys that they read depend on the data.
fn reaches_too_far(user: &User, command: &Command, args: Args<'_>) -> Option<&'static str> {
    let id = CommandId(command.index);
    let is_sort = matches!(table().catalog().name(id), "sort" | "sort_ro");
    if !is_sort || user.reads_all_keys_with(id, args.get(1)) {
        return None;
    }
    let mut at = 2;
    while at < args.len() {
        let left = args.len() - at - 1;
        let option_words = if args.is(at, "LIMIT") && left >= 2 {
            3
        } else if args.is(at, "STORE") && left >= 1 {
            2
        } else if args.is(at, "BY") && left >= 1 {
            if args.at(at + 1).contains(&b'*') {
                return Some("ERR BY option of SORT denied due to insufficient ACL permissions.");
            }
            2
        } else if args.is(at, "GET") && left >= 1 {
            return Some("ERR GET option of SORT denied due to insufficient ACL permissions.");
        } else if ["ASC", "DESC", "ALPHA"].iter().any(|word| args.is(at, word)) {
            1
        } else {
            // A syntax error, which the command reports before it reads anything.
            return None;
        };
        at += option_words;
    }
    None
}

/// The error for the client, in the words that fit the context. Also adds an entry to ACL LOG.
#[cold]
pub fn explain(
    data: &Data,
    client: &Client,
    session: &Session,
    command: &Command,
    args: Args<'_>,
    refusal: Refusal,
    context: Context,
) -> CommandError {
    let denied = match refusal {
        Refusal::Denied(denied) => denied,
        Refusal::Reaches(text) => return CommandError::text(text),
    };
    let name = table().catalog().name(CommandId(command.index));
    let (reason, object) = match denied {
        Denied::Command => (Reason::Command, name.as_bytes()),
        Denied::Key(index) => (Reason::Key, args.at(index)),
        Denied::Channel(index) => (Reason::Channel, args.at(index)),
    };
    let user = session.user_name();
    note(data, client, session, reason, context, object, user);
    let shown_object = None;
    let sentence = sentence(denied, user, name, shown_object);
    CommandError::Bytes(match context {
        Context::TopLevel => [b"NOPERM ", &*sentence].concat(),
        Context::Lua => [b"ERR ACL failure in script: ", &*sentence].concat(),
        Context::Multi if session.transaction.is_some() => [b"NOPERM ", &*sentence].concat(),
        Context::Multi => {
            let why = match denied {
                Denied::Command => "no permission to execute the command or subcommand",
                Denied::Key(_) => "no permission to touch the specified keys",
                Denied::Channel(_) => "no permission to access one of the channels used as arguments to the command",
            };
            format!(
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
                 command is no longer allowed for the following reason: {why}"
            )
            .into_bytes()
        }
    })
}

/// A sentence about the denial. It names the key or channel only if that is given as `object`.
pub fn sentence(denied: Denied, user: &[u8], command: &str, object: Option<&[u8]>) -> Vec<u8> {
    let (kind, short) = match denied {
        Denied::Command => {
            let end = format!(" has no permissions to run the '{command}' command");
            return [b"User ", user, end.as_bytes()].concat();
        }
        Denied::Key(_) => ("key", "No permissions to access a key"),
        Denied::Channel(_) => ("channel", "No permissions to access a channel"),
    };
    match object {
        None => short.as_bytes().to_vec(),
        Some(object) => {
            [b"User ", user, b" has no permissions to access the '", object, b"' ", kind.as_bytes()].concat()
        }
    }
}

/// Adds an entry to ACL LOG, and counts it.
pub fn note(
    data: &Data,
    client: &Client,
    session: &Session,
    reason: Reason,
    context: Context,
    object: &[u8],
    user: &[u8],
) {
    let unknown_request_len = 0;
    let description = describe(client, session, data.now(), unknown_request_len);
    let max_entries = usize::try_from(data.config.load().security.acl_log_len_max).unwrap_or(usize::MAX);
    let now_ms = u64::try_from(unix_now().0).unwrap_or(0);
    data.acl_log.lock().note((reason, context), object, user, description, now_ms, max_entries);
}

/// The ACL LOG context of this session.
pub fn context_of(session: &Session) -> Context {
    if session.transaction.is_some() { Context::Multi } else { Context::TopLevel }
}

/// The user whose rules apply while the observers' thread serves the client; `None` if the user may do everything.
pub fn restricted_user_of(session: &Session) -> Option<Arc<User>> {
    if session.unrestricted { None } else { session.user.clone() }
}

#[cfg(test)]
mod tests {
    use quorate_acl::{Terms, merge};

    use super::*;
    use crate::data::request::dispatch::resolve;

    fn told(rules: &str, line: &str) -> String {
        let terms = Terms { catalog: table().catalog(), all_channels: false };
        let rules = merge(&rules.split(' ').collect::<Vec<_>>()).unwrap();
        let user = User::new(b"u", terms).with(&rules, terms).unwrap();
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let args = Args::new(&words);
        let command = resolve(args).unwrap_or_else(|error| panic!("{line}: {error}"));
        match check(&user, command, args) {
            Ok(()) => reaches_too_far(&user, command, args).unwrap_or("OK").to_owned(),
            Err(Denied::Command) => "command".to_owned(),
            Err(Denied::Key(index) | Denied::Channel(index)) => line.split(' ').nth(index).unwrap().to_owned(),
        }
    }

    #[test]
    fn keys_are_allowed_by_what_is_done_to_them() {
        let rules = "+@all %R~read* %W~write* %RW~rw*";
        for (line, expected) in [
            ("GET read", "OK"),
            ("GET write", "write"),
            ("SET write x", "OK"),
            ("SET write x GET", "write"),
            ("COPY read write", "OK"),
            ("COPY write read", "write"),
            ("SORT read STORE write", "OK"),
            ("SORT read STORE read2", "read2"),
            ("EVAL x 1 rw", "OK"),
            ("EVAL x 1 read", "read"),
            ("EVAL_RO x 1 read", "OK"),
            ("EVAL x 3 read read", "OK"),
            ("MIGRATE h p  0 1 AUTH2 KEYS 1 KEYS read", "read"),
            ("GEORADIUS read 1 1 1 M STOREDIST write", "OK"),
            ("GEORADIUS write 1 1 1 M STOREDIST write", "write"),
            ("EXISTS read write", "OK"),
            ("EXISTS other", "other"),
            ("BITFIELD read GET u4 0", "OK"),
            ("BITFIELD read SET u4 0 1", "read"),
        ] {
            assert_eq!(told(rules, line), expected, "{line}");
        }
    }

    #[test]
    fn channels_are_allowed_by_name_and_to_stop_is_always_allowed() {
        let rules = "+@all &a &b:*";
        for (line, expected) in [
            ("PUBLISH a x", "OK"),
            ("SPUBLISH b:1 x", "OK"),
            ("SUBSCRIBE a c", "c"),
            ("SSUBSCRIBE b:1", "OK"),
            ("PSUBSCRIBE b:*", "OK"),
            ("PSUBSCRIBE b:1", "b:1"),
            ("UNSUBSCRIBE c", "OK"),
        ] {
            assert_eq!(told(rules, line), expected, "{line}");
        }
    }

    #[test]
    fn sort_reads_other_keys_only_for_who_may_read_all() {
        assert_eq!(told("+sort ~l", "SORT l BY nosort"), "OK");
        assert!(told("+sort ~l", "SORT l BY x*").starts_with("ERR BY"));
        assert!(told("+sort ~l %W~*", "SORT l LIMIT 0 1 GET x").starts_with("ERR GET"));
        assert_eq!(told("+sort ~l %R~*", "SORT l GET x BY y*"), "OK");
        assert!(told("+sort ~l (+get ~*)", "SORT l GET x").starts_with("ERR GET"));
    }
}
