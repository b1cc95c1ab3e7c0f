//! MODULE. Modules are not supported, so the list is empty and none can be loaded.

use quorate_commands::{Args, Arity, CommandError, Flags, Group, Outcome, Run, Spec};

use crate::data::request::call::Cx;
use crate::data::request::call::functions::ServerRun;

const LISTING: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT);
const CHANGING: Flags = LISTING.and(Flags::NO_ASYNC_LOADING);

const fn sub(name: &'static str, arity: Arity, flags: Flags, since: &'static str, summary: &'static str) -> Spec {
    Spec { name, group: Group::Server, arity, flags, since, summary, run: Run::Server, ..Spec::BLANK }
}

static HELP: Spec =
    sub("help", Arity::Exactly(2), Flags::LOADING.and(Flags::STALE), "5.0.0", "Explains the subcommands.");
static LIST: Spec = sub("list", Arity::Exactly(2), LISTING, "4.0.0", "Lists the loaded modules: always none.")
    .with_tips(&["nondeterministic_output_order"]);
static LOAD: Spec = sub("load", Arity::AtLeast(3), CHANGING, "4.0.0", "Fails: modules are not supported.");
static LOADEX: Spec = sub("loadex", Arity::AtLeast(3), CHANGING, "7.0.0", "Fails: modules are not supported.");
static UNLOAD: Spec = sub("unload", Arity::Exactly(3), CHANGING, "4.0.0", "Fails: no module is loaded.");

pub(super) static MODULE: Spec = Spec {
    name: "module",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    subcommands: &[&HELP, &LIST, &LOAD, &LOADEX, &UNLOAD],
    since: "4.0.0",
    complexity: "Depends on subcommand.",
    summary: "A container for module commands.",
    ..Spec::BLANK
};

pub(super) static FUNCTIONS: [(&str, ServerRun); 5] =
    [("help", help), ("list", list), ("load", load), ("loadex", load), ("unload", unload)];

fn list(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.reply().array(0);
    Ok(())
}

fn load(_: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let path = String::from_utf8_lossy(args.at(2));
    crate::os::log::warning(&format!("Module {path} failed to load: modules are not supported"));
    Err(CommandError::text("ERR Error loading the extension. Please check the server logs."))
}

fn unload(_: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    Err(CommandError::text("ERR Error unloading module: no such module with that name"))
}

fn help(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.help(&[
        "LIST",
        "    List the loaded modules. Modules are not supported, so there are none.",
        "LOAD <path> [<arg> ...], LOADEX <path> [options ...], UNLOAD <name>",
        "    Fail.",
    ])
}
