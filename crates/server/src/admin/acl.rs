//! ACL: manages users and their rights. `quorate-acl` interprets the rules, and `user_changes.rs` puts changes into force.

pub(crate) mod change;
pub(crate) mod show;

use quorate_acl::Catalog;
use quorate_commands::{Args, Arity, CommandError, Flags, Group, Outcome, Run, Spec};

use crate::admin::reply::error;
use crate::data::request::call::Cx;
use crate::data::request::call::functions::{Entry, ServerRun};
use crate::data::request::dispatch::bad_subcommand;
use crate::data::table::table;

const TELLS: Flags = Flags::NO_SCRIPT.and(Flags::LOADING).and(Flags::STALE);
const HELPS: Flags = Flags::LOADING.and(Flags::STALE);
const RULES: Flags = TELLS.and(Flags::ADMIN);
const CHANGES: Flags = RULES.and(Flags::EXCLUSIVE);

const fn sub(name: &'static str, arity: Arity, flags: Flags, summary: &'static str) -> Spec {
    Spec { name, group: Group::Server, arity, flags, since: "6.0.0", summary, run: Run::Server, ..Spec::BLANK }
}

static CAT: Spec = sub("cat", Arity::AtLeast(2), TELLS, "Lists the command categories, or the commands in one.");
static DELUSER: Spec = Spec {
    tips: TO_ALL_NODES,
    ..sub("deluser", Arity::AtLeast(3), CHANGES, "Removes users, and closes their connections.")
};
static DRYRUN: Spec =
    Spec { since: "7.0.0", ..sub("dryrun", Arity::AtLeast(4), RULES, "Checks whether a user may run a command.") };
static GENPASS: Spec = sub("genpass", Arity::AtLeast(2), TELLS, "Generates a password.");
static GETUSER: Spec = sub("getuser", Arity::Exactly(3), RULES, "Returns the rules of a user.");
static HELP: Spec = sub("help", Arity::Exactly(2), HELPS, "Explains the subcommands.");
static LIST: Spec = sub("list", Arity::Exactly(2), RULES, "Lists all users with their rules.");
static LOAD: Spec = sub("load", Arity::Exactly(2), CHANGES, "Reloads the users from the ACL file.");
static LOG: Spec = sub("log", Arity::AtLeast(2), RULES, "Lists denied commands and logins.");
static SAVE: Spec =
    Spec { tips: TO_ALL_NODES, ..sub("save", Arity::Exactly(2), RULES, "Saves the users to the ACL file.") };
static SETUSER: Spec = Spec {
    tips: TO_ALL_NODES,
    ..sub("setuser", Arity::AtLeast(3), CHANGES, "Creates a user, or changes the rules of a user.")
};
static USERS: Spec = sub("users", Arity::Exactly(2), RULES, "Lists the names of all users.");
static WHOAMI: Spec = sub("whoami", Arity::Exactly(2), TELLS, "Returns the user of the connection.");

const TO_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

#[rustfmt::skip]
pub static ACL: Spec = Spec {
    name: "acl",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[
        &CAT, &DELUSER, &DRYRUN, &GENPASS, &GETUSER, &HELP, &LIST, &LOAD, &LOG, &SAVE, &SETUSER, &USERS, &WHOAMI,
    ],
    since: "6.0.0",
    complexity: "Depends on subcommand.",
    summary: "A container for commands on users.",
    ..Spec::BLANK
};

pub(super) static RUNS: [Entry; 1] = [(&ACL, &SUBCOMMANDS)];

static SUBCOMMANDS: [(&str, ServerRun); 13] = [
    ("cat", cat),
    ("deluser", change::deluser),
    ("dryrun", show::dryrun),
    ("genpass", genpass),
    ("getuser", show::getuser),
    ("help", help),
    ("list", show::list),
    ("load", change::load),
    ("log", show::log),
    ("save", change::save),
    ("setuser", change::setuser),
    ("users", show::users),
    ("whoami", show::whoami),
];

/// Most bits of a password from GENPASS.
const MOST_BITS: i64 = 4096;

fn cat(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let names = names(table().catalog(), args)?;
    cx.strings(&names)
}

/// The names that ACL CAT lists.
pub(crate) fn names<'c>(catalog: &'c Catalog, args: Args<'_>) -> Result<Vec<&'c str>, CommandError> {
    match args.get(2) {
        None => Ok(catalog.categories().to_vec()),
        Some(_) if args.len() > 3 => Err(bad_subcommand(args)),
        Some(wanted) => catalog
            .names_in(wanted)
            .ok_or_else(|| error(format!("Unknown category '{}'", String::from_utf8_lossy(wanted)))),
    }
}

fn genpass(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let password = password(args)?;
    cx.reply().bulk(password.as_bytes());
    Ok(())
}

/// Creates the password for ACL GENPASS.
pub(crate) fn password(args: Args<'_>) -> Result<String, CommandError> {
    let bits = match args.get(2) {
        None => 256,
        Some(_) if args.len() > 3 => return Err(bad_subcommand(args)),
        Some(_) => args.int(2)?,
    };
    if !(1..=MOST_BITS).contains(&bits) {
        return Err(CommandError::text(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
        ));
    }
    Ok((0..(bits as usize).div_ceil(4)).map(|_| format!("{:x}", rand::random::<u8>() % 16)).collect())
}

fn help(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.help(&HELP_LINES)
}

/// The subcommands, for HELP.
pub(crate) static HELP_LINES: [&str; 24] = [
    "CAT [<category>]",
    "    List the command categories, or the commands in one.",
    "DELUSER <username> [<username> ...]",
    "    Remove users, and close their connections.",
    "DRYRUN <username> <command> [<arg> ...]",
    "    Check whether a user may run a command, without running it.",
    "GENPASS [<bits>]",
    "    Generate a password of <bits> bits (default: 256, maximum: 4096).",
    "GETUSER <username>",
    "    Return the rules of a user.",
    "LIST",
    "    List all users, as lines of a configuration file.",
    "LOAD",
    "    Reload the users from the ACL file.",
    "LOG [<count> | RESET]",
    "    List denied commands and logins. RESET clears the list.",
    "SAVE",
    "    Save the users to the ACL file.",
    "SETUSER <username> <attribute> [<attribute> ...]",
    "    Create a user, or change its rules.",
    "USERS",
    "    List the names of all users.",
    "WHOAMI",
    "    Return the user of this connection.",
];
