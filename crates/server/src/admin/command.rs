//! COMMAND: describes commands, their arguments and their keys, all from the specifications. And MODULE.

pub mod arguments;
pub(crate) mod describe;
pub(super) mod modules;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, Arity, CommandError, Flags, Indices, Keys, Outcome, categories};
use quorate_values::{Case, glob_matches};

use crate::admin::declaration::{ANY_STATE, Declaration, command};
use crate::data::request::call::Cx;
use crate::data::request::call::functions::ServerRun;
use crate::data::table::{Command, table};

const fn describing(name: &'static str, arity: Arity, run: ServerRun) -> Declaration {
    command(Server, name, arity, ANY_STATE.and(Flags::SENTINEL), run).categories(&["connection"])
}

pub(super) static COMMANDS: &[Declaration] = &[describing("command", AtLeast(1), all)
    .about("2.8.13", "Describes all commands.")
    .complexity("O(N) where N is the total number of commands")
    .tips(&["nondeterministic_output_order"])
    .subcommands(SUBCOMMANDS)];

static SUBCOMMANDS: &[Declaration] = &[
    describing("count", Exactly(2), count).about("2.8.13", "Returns the number of commands."),
    describing("docs", AtLeast(2), docs)
        .about("7.0.0", "Returns the documentation of commands.")
        .arguments("command-name?*")
        .complexity("O(N) where N is the number of commands to look up")
        .tips(&["nondeterministic_output_order"]),
    describing("getkeys", AtLeast(3), getkeys)
        .about("2.8.13", "Returns the keys among a command's arguments.")
        .arguments("command arg?*")
        .complexity("O(N) where N is the number of arguments to the command"),
    describing("getkeysandflags", AtLeast(3), getkeysandflags)
        .about("7.0.0", "Returns the keys among a command's arguments, with access flags.")
        .arguments("command arg?*")
        .complexity("O(N) where N is the number of arguments to the command"),
    describing("help", Exactly(2), |cx, _| cx.help(HELP)).about("5.0.0", "Describes the subcommands."),
    describing("info", AtLeast(2), info)
        .about("2.8.13", "Describes the given commands, or all.")
        .arguments("command-name?*")
        .complexity("O(N) where N is the number of commands to look up")
        .tips(&["nondeterministic_output_order"]),
    describing("list", AtLeast(2), list)
        .about("7.0.0", "Lists the names of commands.")
        .arguments("filterby`FILTERBY`?( module-name`MODULE` | category`ACLCAT` | pattern=pattern`PATTERN` )")
        .complexity("O(N) where N is the total number of commands")
        .tips(&["nondeterministic_output_order"]),
];

fn all(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let commands = table().commands();
    let mut reply = cx.reply();
    reply.array(commands.len());
    for command in commands {
        describe::info(&mut reply, command);
    }
    Ok(())
}

fn count(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.count(table().commands().len())
}

/// A command, followed by its subcommands.
pub(super) fn family(command: &'static Command) -> impl Iterator<Item = &'static Command> {
    std::iter::once(command).chain(command.subcommands.iter().copied())
}

/// Every command and subcommand.
pub(super) fn every() -> impl Iterator<Item = &'static Command> {
    table().commands().iter().copied().flat_map(family)
}

/// Finds a command, or a subcommand in the form `command|subcommand`.
pub(super) fn find(name: &[u8]) -> Option<&'static Command> {
    match name.iter().position(|&byte| byte == b'|') {
        None => table().find(name),
        Some(bar) => table().find(&name[..bar])?.subcommand(&name[bar + 1..]),
    }
}

fn info(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() == 2 {
        return all(cx, args);
    }
    let mut reply = cx.reply();
    reply.array(args.len() - 2);
    for name in args.from(2) {
        match find(name) {
            Some(command) => describe::info(&mut reply, command),
            None => reply.null(),
        }
    }
    Ok(())
}

fn docs(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let commands: Vec<&Command> = match args.from(2) {
        [] => table().commands().to_vec(),
        names => names.iter().filter_map(|name| find(name)).collect(),
    };
    let mut reply = cx.reply();
    reply.map(commands.len());
    for command in commands {
        if reply.is_cut() {
            break;
        }
        reply.bulk(command.full_name.as_bytes());
        describe::documentation(&mut reply, command.spec, command.spec.subcommands);
    }
    Ok(())
}

fn list(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let wanted: Box<dyn Fn(&Command) -> bool + '_> = match args.len() {
        2 => Box::new(|_| true),
        5 if args.is(2, "FILTERBY") && args.is(3, "MODULE") => Box::new(|_| false),
        5 if args.is(2, "FILTERBY") && args.is(3, "ACLCAT") => Box::new(move |command: &Command| {
            categories(command.spec).iter().any(|category| category.as_bytes().eq_ignore_ascii_case(args.at(4)))
        }),
        5 if args.is(2, "FILTERBY") && args.is(3, "PATTERN") => {
            Box::new(move |command: &Command| glob_matches(args.at(4), command.full_name.as_bytes(), Case::Insensitive))
        }
        _ => return Err(CommandError::Syntax),
    };
    let names: Vec<&str> = every().filter(|command| wanted(command)).map(|command| &*command.full_name).collect();
    cx.strings(&names)
}

/// Finds the keys of the command that is given from the second argument on. Returns the index of each, and the flags of
/// its access.
fn keys_of(args: Args<'_>) -> Result<Vec<(usize, &'static [&'static str])>, CommandError> {
    let words = Args::new(args.from(2));
    let top = table().find(words.at(0)).ok_or(CommandError::text("ERR Invalid command specified"))?;
    let command = words.get(1).and_then(|name| top.subcommand(name)).unwrap_or(top);
    if command.spec.keys.is_empty() {
        return Err(CommandError::text("ERR The command has no key arguments"));
    }
    if !command.spec.arity.accepts(words.len()) {
        return Err(CommandError::text("ERR Invalid number of arguments specified for command"));
    }
    let mut found = Vec::new();
    let may_lack_keys = describe::may_lack_keys(command.spec);
    for (keys, access) in command.spec.keys {
        if let Keys::Counted { count_at } = keys
            && words.int(*count_at).map_or(true, |count| count < 0 || count > (words.len() - count_at - 1) as i64)
            && !may_lack_keys
        {
            return Err(CommandError::text("ERR Invalid arguments specified for command"));
        }
        let mut indices = Indices::new();
        keys.find(words, &mut indices);
        let access = command.spec.precisely.map_or(*access, |precisely| precisely(words));
        found.extend(indices.into_iter().map(|index| (index, access.flags())));
    }
    found.sort_by_key(|(index, _)| *index);
    if found.is_empty() && !may_lack_keys {
        return Err(CommandError::text("ERR Invalid arguments specified for command"));
    }
    Ok(found)
}

fn getkeys(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let found = keys_of(args)?;
    cx.strings(&Vec::from_iter(found.into_iter().map(|(index, _)| args.at(2 + index))))
}

fn getkeysandflags(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let found = keys_of(args)?;
    let mut reply = cx.reply();
    reply.array(found.len());
    for (index, flags) in found {
        reply.array(2);
        reply.bulk(args.at(2 + index));
        describe::words(&mut reply, flags);
    }
    Ok(())
}

static HELP: &[&str] = &[
    "(no subcommand)",
    "    Describe all commands.",
    "COUNT",
    "    Return the number of commands.",
    "LIST",
    "    List the names of all commands.",
    "INFO [<command-name> ...]",
    "    Describe these commands (default: all).",
    "DOCS [<command-name> ...]",
    "    Return the documentation of these commands (default: all).",
    "GETKEYS <full-command>",
    "    Return the keys among the arguments of a command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys among the arguments of a command, with their access flags.",
];
