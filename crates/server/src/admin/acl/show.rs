//! ACL LIST, GETUSER, USERS, WHOAMI, DRYRUN and LOG: the commands that show users and their rights.

use quorate_acl::{CommandId, Denied, Entry, Log, Selector, User};
use quorate_commands::{Args, CommandError, Outcome};
use quorate_resp::ReplyWriter;

use crate::admin::reply::Compound;
use crate::data::request::call::Cx;
use crate::data::request::dispatch::{bad_subcommand, resolve};
use crate::data::request::guard;
use crate::data::table::table;
use crate::os::clock::unix_now;

/// Number of entries that ACL LOG returns by default.
const ENTRIES: usize = 10;

pub(super) fn whoami(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let name = cx.session.user.as_ref().map(|user| user.name().to_vec());
    cx.reply().bulk_or_null(name.as_deref());
    Ok(())
}

pub(super) fn users(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.strings(&Vec::from_iter(cx.data.published().users.iter().map(|user| user.name())))
}

pub(super) fn list(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.strings(&Vec::from_iter(cx.data.published().users.lines()))
}

pub(super) fn getuser(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let users = cx.data.published().users.clone();
    write_user(&mut cx.reply(), users.get(args.at(2)).map(|user| &**user));
    Ok(())
}

/// Writes the reply of ACL GETUSER.
pub(crate) fn write_user(reply: &mut ReplyWriter<'_>, user: Option<&User>) {
    let Some(user) = user else { return reply.null() };
    reply.map(6);
    let flags = user.flags();
    reply.field("flags").set(flags.len());
    for flag in flags {
        reply.bulk(flag.as_bytes());
    }
    reply.field("passwords").strings(&Vec::from_iter(user.passwords().iter().map(ToString::to_string)));
    describe(reply, user.root());
    reply.field("selectors").array(user.other_selectors().len());
    for selector in user.other_selectors() {
        reply.map(3);
        describe(reply, selector);
    }
}

/// Writes the three fields of a selector.
fn describe(reply: &mut ReplyWriter<'_>, selector: &Selector) {
    reply.field("commands").bulk(&selector.command_rules());
    reply.field("keys").bulk(&selector.key_rules());
    reply.field("channels").bulk(&selector.channel_rules());
}

pub(super) fn dryrun(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let user = cx.data.published().users.get(args.at(2)).cloned().ok_or_else(|| not_found("User", args.at(2)))?;
    let words = Args::new(args.from(3));
    let command = resolve(words).map_err(|error| match error {
        CommandError::Arity(name) => CommandError::Arity(name),
        _ => not_found("Command", words.at(0)),
    })?;
    let name = table().catalog().name(CommandId(command.index));
    write_verdict(&mut cx.reply(), &user, name, words, guard::check(&user, command, words).err());
    Ok(())
}

pub(crate) fn not_found(kind: &str, name: &[u8]) -> CommandError {
    CommandError::Bytes([format!("ERR {kind} '").as_bytes(), name, b"' not found"].concat())
}

/// Writes the reply of ACL DRYRUN for the request `words`. `name` is that of its command in ACL rules.
pub(crate) fn write_verdict(
    reply: &mut ReplyWriter<'_>,
    user: &User,
    name: &str,
    words: Args<'_>,
    denied: Option<Denied>,
) {
    let Some(denied) = denied else { return reply.ok() };
    let object = match denied {
        Denied::Command => None,
        Denied::Key(index) | Denied::Channel(index) => words.get(index),
    };
    reply.bulk(&guard::sentence(denied, user.name(), name, object));
}

pub(super) fn log(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut log = cx.data.acl_log.lock();
    answer_log(&mut ReplyWriter::within(cx.out, cx.session.protocol, cx.output_limit), &mut log, args)
}

/// Answers ACL LOG.
pub(crate) fn answer_log(reply: &mut ReplyWriter<'_>, log: &mut Log, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(bad_subcommand(args));
    }
    let most = match args.get(2) {
        None => ENTRIES,
        Some(_) if args.is(2, "RESET") => {
            log.reset();
            reply.ok();
            return Ok(());
        }
        Some(_) => usize::try_from(args.int(2)?).unwrap_or(0),
    };
    reply.array(log.entries().len().min(most));
    for entry in log.entries().take(most) {
        write_entry(reply, entry);
    }
    Ok(())
}

fn write_entry(reply: &mut ReplyWriter<'_>, entry: &Entry) {
    let age = u64::try_from(unix_now().0).unwrap_or(0).saturating_sub(entry.updated);
    reply.map(10);
    reply.field("count").int(entry.count as i64);
    reply.field("reason").bulk(entry.reason.name().as_bytes());
    reply.field("context").bulk(entry.context.name().as_bytes());
    reply.field("object").bulk(&entry.object);
    reply.field("username").bulk(&entry.user);
    reply.field("age-seconds").double_text(format!("{}.{:03}", age / 1000, age % 1000).as_bytes());
    reply.field("client-info").bulk(entry.client.as_bytes());
    reply.field("entry-id").int(entry.id as i64);
    reply.field("timestamp-created").int(entry.created as i64);
    reply.field("timestamp-last-updated").int(entry.updated as i64);
}
