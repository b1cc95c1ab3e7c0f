//! MODULE. Modules are not supported, so the list is empty and none can be loaded.

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Flags, Outcome};

use crate::admin::declaration::{Declaration, command, container, help};
use crate::data::request::call::Cx;

const LISTING: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT);
const CHANGING: Flags = LISTING.and(Flags::NO_ASYNC_LOADING);

pub(in crate::admin) static COMMANDS: &[Declaration] =
    &[container(Server, "module", SUBCOMMANDS).about("4.0.0", "A container for module commands.")];

static SUBCOMMANDS: &[Declaration] = &[
    help(Server, "5.0.0", |cx, _| cx.help(HELP)),
    command(Server, "list", Exactly(2), LISTING, list)
        .about("4.0.0", "Lists the loaded modules: always none.")
        .tips(&["nondeterministic_output_order"]),
    command(Server, "load", AtLeast(3), CHANGING, load)
        .about("4.0.0", "Fails: modules are not supported.")
        .arguments("path arg?*"),
    command(Server, "loadex", AtLeast(3), CHANGING, load)
        .about("7.0.0", "Fails: modules are not supported.")
        .arguments("path configs`CONFIG`?*+{ name value } args`ARGS`?*"),
    command(Server, "unload", Exactly(3), CHANGING, unload)
        .about("4.0.0", "Fails: no module is loaded.")
        .arguments("name"),
];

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

static HELP: &[&str] = &[
    "LIST",
    "    List the loaded modules. Modules are not supported, so there are none.",
    "LOAD <path> [<arg> ...], LOADEX <path> [options ...], UNLOAD <name>",
    "    Fail.",
];
