//! CONFIG: reads, changes and saves the configuration.

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Flags, Outcome, Special};
use quorate_config::shared::Subject;
use quorate_config::{Change, Conditions, Scope, directives};

use crate::admin::declaration::{ANY_STATE, Declaration, OPERATOR, TO_ALL_NODES, command, container};
use crate::admin::{config_file, shared_settings};
use crate::control::apply;
use crate::data::published::Loading;
use crate::data::request::call::Cx;
use crate::data::request::user_changes;

pub(super) static COMMANDS: &[Declaration] =
    &[container(Server, "config", SUBCOMMANDS).about("2.0.0", "A container for server configuration commands.")];

static SUBCOMMANDS: &[Declaration] = &[
    command(Server, "get", AtLeast(3), OPERATOR, get)
        .about("2.0.0", "Returns the values of directives.")
        .arguments("parameter*")
        .complexity("O(N) where N is the number of directives times that of patterns"),
    command(Server, "help", Exactly(2), ANY_STATE, |cx, _| cx.help(HELP)).about("5.0.0", "Describes the subcommands."),
    command(Server, "resetstat", Exactly(2), OPERATOR.and(Flags::EXCLUSIVE), resetstat)
        .about("2.0.0", "Sets the statistics of INFO to zero.")
        .tips(TO_ALL_NODES),
    command(Server, "rewrite", Exactly(2), OPERATOR, rewrite)
        .about("2.8.0", "Saves the current configuration to the configuration file.")
        .tips(TO_ALL_NODES),
    command(Server, "set", AtLeast(4), OPERATOR.and(Flags::EXCLUSIVE), set)
        .about("2.0.0", "Changes directives while the server runs.")
        .arguments("data*{ parameter value }")
        .complexity("O(N) where N is the number of directives")
        .special(Special::ConfigSet)
        .tips(TO_ALL_NODES),
];

fn get(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let found = quorate_config::get(&cx.data.config.load(), args.from(2));
    let mut reply = cx.reply();
    reply.map(found.len());
    for (name, value) in found {
        // A client looks the value up by the name that it has sent.
        let as_sent = args.from(2).iter().find(|pattern| pattern.eq_ignore_ascii_case(name.as_bytes()));
        reply.bulk(as_sent.copied().unwrap_or(name.as_bytes()));
        reply.bulk(&value);
    }
    Ok(())
}

fn set(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let (pairs, rest) = args.from(2).as_chunks::<2>();
    if !rest.is_empty() {
        return Err(CommandError::Syntax);
    }
    let pairs: Vec<(&[u8], &[u8])> = pairs.iter().map(|&[name, value]| (name, value)).collect();
    let conditions =
        Conditions { loading: cx.local.published.loading != Loading::No, local: cx.session.peer.is_local() };
    let change = Change::of(&cx.data.config.load(), &pairs, conditions);
    change
        .and_then(|change| apply::apply(cx.server(), &change))
        .map_err(|error| CommandError::Bytes(error.to_string().into_bytes()))?;
    if pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(b"requirepass")) {
        let server = cx.server();
        let own = cx.client.id;
        user_changes::bring_up_to_date(server, &mut cx.everyone(), own);
    }
    let names = pairs.iter().filter_map(|(name, _)| directives::find(name)).map(|spec| spec.name.into());
    shared_settings::share(cx, names.map(Subject::Directive));
    shared_settings::enforce_limits(cx);
    cx.ok()
}

fn rewrite(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    config_file::rewrite(cx.server(), Scope::Changed)?;
    cx.ok()
}

fn resetstat(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.data.reset_statistics();
    cx.server().control.counts.reset();
    cx.ok()
}

static HELP: &[&str] = &[
    "GET <pattern>",
    "    Return the directives that match a glob pattern, with their values.",
    "SET <directive> <value>",
    "    Change a directive while the server runs.",
    "RESETSTAT",
    "    Reset the statistics of INFO to zero.",
    "REWRITE",
    "    Save the current configuration to the configuration file.",
];
