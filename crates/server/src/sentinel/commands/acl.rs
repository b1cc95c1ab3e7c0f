//! ACL, and the check of each request against the ACL rules of its user.

use quorate_acl::{Channel, CommandId, Context, Denied, Reason, Request};
use quorate_commands::{Args, CommandError};
use quorate_resp::ReplyWriter;

use super::{Command, Cx, Outcome, client, unknown_subcommand, wrong_number};
use crate::admin::acl::{HELP, change, names, password, show};
use crate::admin::reply::Compound;
use crate::data::request::guard;
use crate::data::table::table;
use crate::os::clock::unix_now;
use crate::sentinel::users::{self, catalog, terms};

pub(super) fn acl(cx: &mut Cx<'_>) -> Outcome {
    // A Sentinel has all subcommands of a server.
    let Some(sub) = table().by_own_name("acl").subcommand(cx.word(1)) else { return Err(unknown_subcommand(cx)) };
    if !sub.spec.arity.accepts(cx.words.len()) {
        return Err(wrong_number(&sub.full_name));
    }
    run(cx, sub.spec.name, Args::new(cx.words)).map_err(|error| String::from_utf8_lossy(&error.wire()).into_owned())
}

fn run(cx: &mut Cx<'_>, name: &str, args: Args<'_>) -> Result<(), CommandError> {
    let terms = terms(&cx.shell.context.config);
    let client = cx.shell.clients.get_mut(cx.id).expect("a client that asks is there");
    let doors = &mut cx.shell.context.doors;
    let mut reply = ReplyWriter::new(&mut client.out, client.protocol);
    match name {
        "setuser" | "load" => {
            let users = match name {
                "setuser" => change::with_user(&doors.users, args, terms)?,
                _ => change::read_file(&cx.shell.context.config, terms)?,
            };
            reply.ok();
            users::put_in_force(doors, &mut cx.shell.clients, users);
        }
        "deluser" => {
            let (users, count) = change::without_users(&doors.users, args)?;
            reply.count(count);
            users::put_in_force(doors, &mut cx.shell.clients, users);
        }
        "whoami" => reply.bulk(client.user.name()),
        "users" => reply.strings(&Vec::from_iter(doors.users.iter().map(|user| user.name()))),
        "list" => reply.strings(&Vec::from_iter(doors.users.lines())),
        "getuser" => show::write_user(&mut reply, doors.users.get(args.at(2)).map(|user| &**user)),
        "log" => show::answer_log(&mut reply, &mut doors.log, args)?,
        "genpass" => reply.bulk(password(args)?.as_bytes()),
        "save" => {
            change::write_file(&cx.shell.context.config, &doors.users)?;
            reply.ok();
        }
        "cat" => reply.strings(&names(catalog(), args)?),
        "dryrun" => return dryrun(cx, args),
        _ => {
            reply.array(HELP.len());
            for line in HELP {
                reply.simple(line);
            }
        }
    }
    Ok(())
}

fn dryrun(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), CommandError> {
    let users = &cx.shell.context.doors.users;
    let user = users.get(args.at(2)).cloned().ok_or_else(|| show::not_found("User", args.at(2)))?;
    let words = args.from(3);
    let command = super::find(words[0]).ok_or_else(|| show::not_found("Command", words[0]))?;
    if !command.arity.accepts(words.len()) {
        return Err(CommandError::Arity(command.name.to_owned()));
    }
    let (name, checked) = check(&user, command, words);
    show::write_verdict(&mut cx.reply(), &user, name, Args::new(words), checked.err());
    Ok(())
}

/// The command of a request as ACL rules name it: with its subcommand, if it has one.
pub(super) fn identify(command: &Command, first_argument: Option<&[u8]>) -> CommandId {
    let with_subcommand = first_argument.and_then(|sub| catalog().find(&[command.name.as_bytes(), b"|", sub].concat()));
    let id = with_subcommand.or_else(|| catalog().find(command.name.as_bytes()));
    id.expect("the catalog is made of the commands")
}

/// Checks whether a user may send this request. Also returns the name of the command in ACL rules.
fn check(user: &quorate_acl::User, command: &Command, words: &[&[u8]]) -> (&'static str, Result<(), Denied>) {
    let first_argument = words.get(1).copied();
    let id = identify(command, first_argument);
    let is_pattern = command.name == "psubscribe";
    let named = match command.name {
        "subscribe" | "psubscribe" => words.len(),
        "publish" => 2,
        _ => 0,
    };
    let channels: Vec<Channel<'_>> =
        (1..named).map(|index| Channel { index, name: words[index], is_pattern }).collect();
    let request = Request { command: id, is_free: command.is_first, first_argument, keys: &[], channels: &channels };
    (catalog().name(id), user.check(&request))
}

/// Fails if the client's user may not send this request. That is also recorded in ACL LOG.
pub(super) fn permit(cx: &mut Cx<'_>, command: &Command) -> Outcome {
    let user = std::sync::Arc::clone(&cx.client().user);
    if user.is_unrestricted() {
        return Ok(());
    }
    let (name, Err(denied)) = check(&user, command, cx.words) else { return Ok(()) };
    let (reason, object) = match denied {
        Denied::Command => (Reason::Command, name.as_bytes()),
        Denied::Key(index) => (Reason::Key, cx.words[index]),
        Denied::Channel(index) => (Reason::Channel, cx.words[index]),
    };
    note(cx, reason, object, user.name());
    let sentence = guard::sentence(denied, user.name(), name, None);
    Err(format!("NOPERM {}", String::from_utf8_lossy(&sentence)))
}

/// Adds an entry to ACL LOG.
pub(super) fn note(cx: &mut Cx<'_>, reason: Reason, object: &[u8], user: &[u8]) {
    let description = client::line(cx.client()).trim_end().to_owned();
    let most = usize::try_from(cx.shell.context.config.security.acl_log_len_max).unwrap_or(usize::MAX);
    let now = u64::try_from(unix_now().0).unwrap_or(0);
    cx.shell.context.doors.log.note((reason, Context::TopLevel), object, user, description, now, most);
}
