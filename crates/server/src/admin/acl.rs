//! ACL: manages users and their rights. `quorate-acl` interprets the rules, and `user_changes.rs` puts changes into force.

pub(crate) mod change;
pub(crate) mod show;

use quorate_acl::Catalog;
use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Flags, Outcome};

use crate::admin::declaration::{ANY_STATE, Declaration, TO_ALL_NODES, command, container, help};
use crate::admin::reply::error;
use crate::data::request::call::Cx;
use crate::data::request::dispatch::bad_subcommand;
use crate::data::table::table;

const TELLS: Flags = Flags::NO_SCRIPT.and(ANY_STATE);
const RULES: Flags = TELLS.and(Flags::ADMIN);
const CHANGES: Flags = RULES.and(Flags::EXCLUSIVE);

pub(super) static COMMANDS: &[Declaration] =
    &[container(Server, "acl", SUBCOMMANDS).about("6.0.0", "A container for commands on users.")];

static SUBCOMMANDS: &[Declaration] = &[
    command(Server, "cat", AtLeast(2), TELLS, cat)
        .about("6.0.0", "Lists the command categories, or the commands in one.")
        .arguments("category?"),
    command(Server, "deluser", AtLeast(3), CHANGES, change::deluser)
        .about("6.0.0", "Removes users, and closes their connections.")
        .arguments("username*")
        .tips(TO_ALL_NODES),
    command(Server, "dryrun", AtLeast(4), RULES, show::dryrun)
        .about("7.0.0", "Checks whether a user may run a command.")
        .arguments("username command arg?*"),
    command(Server, "genpass", AtLeast(2), TELLS, genpass)
        .about("6.0.0", "Generates a password.")
        .arguments("bits=integer?"),
    command(Server, "getuser", Exactly(3), RULES, show::getuser)
        .about("6.0.0", "Returns the rules of a user.")
        .arguments("username"),
    help(Server, "6.0.0", |cx, _| cx.help(HELP)),
    command(Server, "list", Exactly(2), RULES, show::list).about("6.0.0", "Lists all users with their rules."),
    command(Server, "load", Exactly(2), CHANGES, change::load).about("6.0.0", "Reloads the users from the ACL file."),
    command(Server, "log", AtLeast(2), RULES, show::log)
        .about("6.0.0", "Lists denied commands and logins.")
        .arguments("operation?( count=integer | reset=token`RESET` )"),
    command(Server, "save", Exactly(2), RULES, change::save)
        .about("6.0.0", "Saves the users to the ACL file.")
        .tips(TO_ALL_NODES),
    command(Server, "setuser", AtLeast(3), CHANGES, change::setuser)
        .about("6.0.0", "Creates a user, or changes the rules of a user.")
        .arguments("username rule?*")
        .tips(TO_ALL_NODES),
    command(Server, "users", Exactly(2), RULES, show::users).about("6.0.0", "Lists the names of all users."),
    command(Server, "whoami", Exactly(2), TELLS, show::whoami).about("6.0.0", "Returns the user of the connection."),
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
    cx.bulk(password(args)?.as_bytes())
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

/// The subcommands, for HELP.
pub(crate) static HELP: &[&str] = &[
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
