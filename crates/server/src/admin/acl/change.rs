//! ACL SETUSER, DELUSER, LOAD and SAVE: the commands that change users or their file.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_acl::{DEFAULT, Terms, User, Users};
use quorate_commands::{Args, CommandError, Outcome};
use quorate_config::Config;
use quorate_config::shared::Subject;

use crate::admin::shared_settings::share;
use crate::data::request::call::Cx;
use crate::data::request::user_changes;
use crate::data::users;
use crate::os::log;
use crate::os::process::plain;

const NO_FILE: CommandError = CommandError::text(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command \
     and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis \
     configuration.",
);

fn joined(parts: &[&[u8]]) -> CommandError {
    CommandError::Bytes(parts.concat())
}

/// Puts other users in force; see [`user_changes::put_in_force`].
fn put_in_force(cx: &mut Cx<'_, '_>, users: Users) {
    let data = cx.data;
    let own = cx.client.id;
    user_changes::put_in_force(data, &mut cx.everyone(), own, users);
}

pub(super) fn setuser(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let terms = users::terms(&cx.data.config.load());
    let users = with_user(&cx.data.published().users, args, terms)?;
    put_in_force(cx, users);
    share(cx, [Subject::User(args.at(2).to_vec())]);
    cx.ok()
}

pub(super) fn deluser(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let (users, count) = without_users(&cx.data.published().users, args)?;
    if count > 0 {
        put_in_force(cx, users);
    }
    // Another node may have a user that this one lacks.
    share(cx, args.from(2).iter().map(|name| Subject::User(name.to_vec())));
    cx.count(count)
}

/// The users after ACL SETUSER with these arguments.
pub(crate) fn with_user(users: &Users, args: Args<'_>, terms: Terms<'_>) -> Result<Users, CommandError> {
    let name = args.at(2);
    let words = args.from(3);
    if !quorate_acl::is_valid_name(name) {
        return Err(CommandError::text("ERR Usernames can't contain spaces or null characters"));
    }
    let rules = quorate_acl::merge(words)
        .map_err(|begun| joined(&[b"ERR Unmatched parenthesis in acl selector starting at '", words[begun], b"'."]))?;
    let user = users.get(name).map_or_else(|| User::new(name, terms), |user| User::clone(user));
    let user = user.with(&rules, terms).map_err(|(rule, why)| {
        joined(&[b"ERR Error in ACL SETUSER modifier '", rule, b"': ", why.to_string().as_bytes()])
    })?;
    let mut users = users.clone();
    users.insert(user);
    Ok(users)
}

/// The users after ACL DELUSER with these arguments, and the number of users removed.
pub(crate) fn without_users(users: &Users, args: Args<'_>) -> Result<(Users, usize), CommandError> {
    let names = args.from(2);
    if names.contains(&DEFAULT) {
        return Err(CommandError::text("ERR The 'default' user cannot be removed"));
    }
    let mut users = users.clone();
    let count = names.iter().filter(|name| users.remove(name)).count();
    Ok((users, count))
}

pub(super) fn load(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let config = cx.data.config.load_full();
    let before = Arc::clone(&cx.data.published().users);
    let users = read_file(&config, users::terms(&config))?;
    let names = BTreeSet::from_iter(before.iter().chain(users.iter()).map(|user| user.name()));
    let changed =
        Vec::from_iter(names.into_iter().filter(|name| before.get(name) != users.get(name)).map(<[u8]>::to_vec));
    put_in_force(cx, users);
    let server = cx.server();
    server.shared.on_new_sources();
    if cx.session.client_session().is_some() && !changed.is_empty() {
        // The other nodes read their own files first. They get these users a moment later.
        server.shared.record(server, changed.into_iter().map(Subject::User));
    }
    cx.ok()
}

pub(super) fn save(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let config = cx.data.config.load_full();
    let users = Arc::clone(&cx.data.published().users);
    write_file(&config, &users)?;
    cx.server().shared.on_new_sources();
    cx.ok()
}

/// Reads the users from the ACL file, for ACL LOAD.
pub(crate) fn read_file(config: &Config, terms: Terms<'_>) -> Result<Users, CommandError> {
    if !users::have_file(config) {
        return Err(NO_FILE);
    }
    users::load(config, terms).map_err(|why| {
        log::warning(&why);
        joined(&[b"ERR ", why.as_bytes()])
    })
}

/// Writes the users to the ACL file, for ACL SAVE.
pub(crate) fn write_file(config: &Config, users: &Users) -> Outcome {
    if !users::have_file(config) {
        return Err(NO_FILE);
    }
    users::save(config, users).map_err(|error| {
        log::warning(&format!("Opening temp ACL file for ACL SAVE: {}", plain(&error)));
        CommandError::text(
            "ERR There was an error trying to save the ACLs. Please check the server logs for more information",
        )
    })
}
