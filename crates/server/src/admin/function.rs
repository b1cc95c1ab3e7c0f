//! FCALL and FUNCTION: call functions, and manage their libraries.

use std::sync::Arc;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Scripting;
use quorate_commands::{Args, CommandError, Flags, Outcome, Special};
use quorate_formats::dump;
use quorate_formats::rdb::{ReadOptions, WriteOptions};
use quorate_resp::ReplyWriter;
use quorate_scripting::Library;
use quorate_values::{Case, glob_matches};

use crate::admin::command::describe::words;
use crate::admin::declaration::{Declaration, TO_ALL_SHARDS, command, container, help};
use crate::admin::reply::{Compound, error};
use crate::admin::script::{self, Program};
use crate::data::request::call::Cx;
use crate::data::request::dispatch::bad_subcommand;
use crate::data::scripts::Kind;
use crate::data::scripts::functions::{LibrarySet, Reader, Taken, options};

const CHANGE: Flags = Flags::NO_SCRIPT.and(Flags::WRITE).and(Flags::EXCLUSIVE);

pub(super) static COMMANDS: &[Declaration] = &[
    // FCALL function numkeys [key ...] [arg ...]
    script::running("fcall", false, Special::Fcall, fcall)
        .about("7.0.0", "Calls a function.")
        .arguments("function numkeys=integer key=key#0?* arg?*"),
    // FCALL_RO function numkeys [key ...] [arg ...]
    script::running("fcall_ro", true, Special::Fcall, fcall)
        .about("7.0.0", "Calls a read-only function.")
        .arguments("function numkeys=integer key=key#0?* arg?*"),
    container(Scripting, "function", SUBCOMMANDS).about("7.0.0", "A container for commands on functions."),
];

static SUBCOMMANDS: &[Declaration] = &[
    command(Scripting, "delete", Exactly(3), CHANGE, delete)
        .about("7.0.0", "Removes a library.")
        .arguments("library-name")
        .tips(TO_ALL_SHARDS),
    command(Scripting, "dump", Exactly(2), Flags::NO_SCRIPT, dump_all)
        .about("7.0.0", "Returns all libraries as a payload for RESTORE."),
    command(Scripting, "flush", AtLeast(2), CHANGE, flush)
        .about("7.0.0", "Removes all libraries.")
        .arguments("flush-type?( async=token`ASYNC` | sync=token`SYNC` )")
        .tips(TO_ALL_SHARDS),
    help(Scripting, "7.0.0", |cx, _| cx.help(HELP)),
    command(Scripting, "kill", Exactly(2), Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY), kill)
        .about("7.0.0", "Kills running functions that have not written data.")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    command(Scripting, "list", AtLeast(2), Flags::NO_SCRIPT, list)
        .about("7.0.0", "Lists the libraries.")
        .arguments("library-name-pattern`LIBRARYNAME`? withcode=token`WITHCODE`?")
        .tips(&["nondeterministic_output_order"]),
    command(Scripting, "load", AtLeast(3), CHANGE.and(Flags::DENY_OOM), load)
        .about("7.0.0", "Adds a library.")
        .arguments("replace=token`REPLACE`? function-code")
        .tips(TO_ALL_SHARDS),
    command(Scripting, "restore", AtLeast(3), CHANGE.and(Flags::DENY_OOM), restore)
        .about("7.0.0", "Adds the libraries in a payload of DUMP.")
        .arguments("serialized-value policy?( flush=token`FLUSH` | append=token`APPEND` | replace=token`REPLACE` )")
        .tips(TO_ALL_SHARDS),
    command(Scripting, "stats", Exactly(2), Flags::NO_SCRIPT.and(Flags::ALLOW_BUSY), stats)
        .about("7.0.0", "Returns the busy function, if any.")
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
];

fn fcall(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    script::with_interpreter(cx, |cx, interpreter| {
        let found = interpreter.find_function(&cx.data.libraries, args.at(1));
        let found = found.ok_or(CommandError::text("ERR Function not found"))?;
        let keys = args.int(2).map_err(|_| CommandError::text("ERR Bad number of keys provided"))?;
        let keys = script::check_key_count(keys, args)?;
        interpreter.make_ready(&found).map_err(error)?;
        script::run(cx, interpreter, &Program::Function(found), args, keys)
    })
}

/// Replaces the libraries, and propagates the command.
fn change(cx: &mut Cx<'_, '_>, library_set: LibrarySet) {
    cx.data.libraries.set(library_set);
    cx.local.effects.changed(1);
}

fn load(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let replaces = args.len() > 3 && args.is(2, "REPLACE");
    let option = if replaces { 3 } else { 2 };
    if args.len() > option + 1 {
        return Err(error(format_args!("Unknown option given: {}", String::from_utf8_lossy(args.at(option)))));
    }
    let library = Reader::new(options(&cx.data.config.load())).read(args.at(option)).map_err(error)?;
    let name = library.name.clone();
    let mut library_set = LibrarySet::clone(&cx.data.libraries.library_set());
    library_set.add(library, replaces).map_err(error)?;
    change(cx, library_set);
    cx.bulk(&name)
}

fn delete(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut library_set = LibrarySet::clone(&cx.data.libraries.library_set());
    if !library_set.remove(args.at(2)) {
        return Err(CommandError::text("ERR Library not found"));
    }
    change(cx, library_set);
    cx.ok()
}

fn flush(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(bad_subcommand(args));
    }
    if args.len() == 3 && !args.is(2, "SYNC") && !args.is(2, "ASYNC") {
        return Err(CommandError::text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
    }
    change(cx, LibrarySet::default());
    cx.ok()
}

fn dump_all(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let library_set = cx.data.libraries.library_set();
    let mut payload = Vec::new();
    let codes = library_set.libraries().map(|library| &*library.source);
    dump::encode_functions(&mut payload, codes, &WriteOptions::default());
    cx.bulk(&payload)
}

/// The type byte of a function library in a payload.
const LIBRARY: u8 = 245;

fn restore(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    const POLICY: CommandError =
        CommandError::text("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.");
    if args.len() > 4 {
        return Err(bad_subcommand(args));
    }
    let (flushes, replaces) = match args.get(3) {
        None => (false, false),
        Some(_) if args.is(3, "APPEND") => (false, false),
        Some(_) if args.is(3, "FLUSH") => (true, false),
        Some(_) if args.is(3, "REPLACE") => (false, true),
        Some(_) => return Err(POLICY),
    };
    let codes = dump::decode_functions(args.at(2), &ReadOptions::default()).map_err(|wrong| match wrong {
        dump::Error::Version | dump::Error::Checksum => {
            CommandError::text("ERR DUMP payload version or checksum are wrong")
        }
        _ if args.at(2).first() != Some(&LIBRARY) => CommandError::text("ERR given type is not a function"),
        _ => CommandError::text("ERR failed loading functions from payload"),
    })?;
    let mut library_set =
        if flushes { LibrarySet::default() } else { LibrarySet::clone(&cx.data.libraries.library_set()) };
    let mut reader = Reader::new(options(&cx.data.config.load()));
    for code in codes {
        let library = reader.read(&code).map_err(error)?;
        library_set.add(library, replaces).map_err(|taken| match taken {
            // Unlike the error of LOAD, this one has no quotes around the name.
            Taken::Library(name) => error(format_args!("Library {name} already exists")),
            taken @ Taken::Function(_) => error(taken),
        })?;
    }
    change(cx, library_set);
    cx.ok()
}

fn list(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut pattern = None;
    let mut with_code = false;
    let mut at = 2;
    while at < args.len() {
        if !with_code && args.is(at, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && args.is(at, "LIBRARYNAME") {
            at += 1;
            let name = args.get(at).ok_or(CommandError::text("ERR library name argument was not given"))?;
            pattern = Some(name);
        } else {
            return Err(error(format_args!("Unknown argument {}", String::from_utf8_lossy(args.at(at)))));
        }
        at += 1;
    }
    let library_set = cx.data.libraries.library_set();
    let is_meant =
        |library: &&Arc<Library>| pattern.is_none_or(|pattern| glob_matches(pattern, &library.name, Case::Insensitive));
    let shown: Vec<_> = library_set.libraries().filter(is_meant).collect();
    let mut reply = cx.reply();
    reply.array(shown.len());
    for library in shown {
        describe(&mut reply, library, with_code);
    }
    Ok(())
}

fn describe(reply: &mut ReplyWriter<'_>, library: &Library, with_code: bool) {
    reply.map(if with_code { 4 } else { 3 });
    reply.field("library_name").bulk(&library.name);
    reply.field("engine").bulk(b"LUA");
    reply.field("functions").array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        reply.field("name").bulk(&function.name);
        reply.field("description").bulk_or_null(function.description.as_deref());
        words(reply.field("flags"), &Vec::from_iter(function.flags.names()));
    }
    if with_code {
        reply.field("library_code").bulk(&library.source);
    }
}

fn stats(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let library_set = cx.data.libraries.library_set();
    let busy = cx.data.scripts.busy_function();
    let mut reply = cx.reply();
    reply.map(2);
    reply.bulk(b"running_script");
    match busy {
        Some(busy) => {
            reply.map(3);
            reply.field("name").bulk(&busy.name);
            reply.field("command").strings(&busy.words);
            reply.field("duration_ms").int(busy.since.elapsed().as_millis() as i64);
        }
        None => reply.null(),
    }
    reply.field("engines").map(1);
    reply.field("LUA").map(2);
    reply.field("libraries_count").int(library_set.libraries().len() as i64);
    reply.field("functions_count").int(library_set.functions() as i64);
    Ok(())
}

fn kill(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    script::end(cx.data, Kind::Function)?;
    cx.ok()
}

static HELP: &[&str] = &[
    "DELETE <library>",
    "    Remove a library.",
    "DUMP",
    "    Return all libraries as a payload for RESTORE.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove all libraries.",
    "KILL",
    "    Kill running functions that have not written data.",
    "LIST [LIBRARYNAME <pattern>] [WITHCODE]",
    "    List the libraries with their functions. WITHCODE adds the source code.",
    "LOAD [REPLACE] <source>",
    "    Add a library. With REPLACE, it replaces one of the same name.",
    "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
    "    Add the libraries in a payload of DUMP. FLUSH removes all existing libraries first. REPLACE replaces",
    "    those of the same name. APPEND (default) fails if a library exists.",
    "STATS",
    "    Return the busy function, if any, and the numbers of libraries and functions.",
];
