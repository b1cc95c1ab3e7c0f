//! SAVE, BGSAVE and LASTSAVE for the RDB file, and BGREWRITEAOF for the append-only file.

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Flags, Origin, Outcome, Special};

use crate::admin::declaration::{ANY_STATE, Declaration, command};
use crate::data::request::call::Cx;
use crate::persist::aof::rewriter::Asked;

const SAVING: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::NO_ASYNC_LOADING).and(Flags::EXCLUSIVE);

pub(super) static COMMANDS: &[Declaration] = &[
    command(Server, "save", Exactly(1), SAVING.and(Flags::NO_MULTI), save)
        .about("1.0.0", "Saves the dataset while all clients wait.")
        .complexity("O(N) for N keys"),
    // BGSAVE [SCHEDULE | CANCEL]
    command(Server, "bgsave", AtLeast(1), SAVING, bgsave)
        .about("1.0.0", "Saves the dataset in the background.")
        .arguments("operation?( schedule=token`SCHEDULE`@3.2.2 | cancel=token`CANCEL`@8.1.0 )")
        .special(Special::BgSave),
    command(Server, "lastsave", Exactly(1), ANY_STATE.and(Flags::FAST), last_save)
        .about("1.0.0", "Returns the Unix time of the last successful save.")
        .categories(&["admin", "dangerous"])
        .tips(&["nondeterministic_output"]),
    command(Server, "bgrewriteaof", Exactly(1), SAVING, rewrite_append_only_file)
        .about("1.0.0", "Rewrites the append-only file in the background."),
];

const IN_PROGRESS: CommandError = CommandError::text("ERR Background save already in progress");

fn save(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    // A rewrite of the append-only file is no obstacle.
    if cx.server().persistence.figures(cx.server()).is_saving {
        return Err(IN_PROGRESS);
    }
    // The log has the reason. As in Redis, the client only learns that there was an error.
    cx.server().persistence.save_now(cx.server(), cx.access.exclusive()).map_err(|_| CommandError::text("ERR"))?;
    cx.ok()
}

fn bgsave(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let schedule = match args.len() {
        1 => false,
        2 if args.is(1, "SCHEDULE") => true,
        2 if args.is(1, "CANCEL") => return cancel(cx),
        _ => return Err(CommandError::Syntax),
    };
    let persistence = &cx.server().persistence;
    let waits = cx.origin == Origin::Transaction || (schedule && persistence.is_walking());
    if waits {
        persistence.schedule();
        cx.simple("Background saving scheduled")
    } else if persistence.begin(cx.server(), cx.access.exclusive()) {
        cx.simple("Background saving started")
    } else if cx.server().aof.has_current() {
        Err(CommandError::text(
            "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a \
             BGSAVE whenever possible.",
        ))
    } else {
        Err(IN_PROGRESS)
    }
}

fn cancel(cx: &mut Cx<'_, '_>) -> Outcome {
    let persistence = &cx.server().persistence;
    if persistence.is_saving() {
        persistence.drop_current();
        cx.simple("Background saving cancelled")
    } else if persistence.unschedule() {
        cx.simple("Scheduled background saving cancelled")
    } else {
        Err(CommandError::text("ERR Background saving is currently not in progress or scheduled"))
    }
}

fn rewrite_append_only_file(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    match cx.server().aof.ask(cx.server(), cx.origin == Origin::Transaction) {
        Asked::Started => cx.simple("Background append only file rewriting started"),
        Asked::Scheduled => cx.simple("Background append only file rewriting scheduled"),
        Asked::Already => Err(CommandError::text("ERR Background append only file rewriting already in progress")),
    }
}

fn last_save(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.int(cx.server().persistence.last_save().seconds())
}
