//! SAVE, BGSAVE and LASTSAVE for the RDB file, and BGREWRITEAOF for the append-only file.

use quorate_commands::{Args, Arity, CommandError, Flags, Group, Origin, Outcome, Run, Spec, Special};

use crate::data::request::call::Cx;
use crate::data::request::call::functions::Entry;
use crate::persist::aof::rewriter::Asked;

const SAVING: Spec = Spec {
    group: Group::Server,
    flags: Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::NO_ASYNC_LOADING).and(Flags::EXCLUSIVE),
    complexity: "O(N) for N keys",
    run: Run::Server,
    ..Spec::BLANK
};

pub static SAVE: Spec = Spec {
    name: "save",
    arity: Arity::Exactly(1),
    flags: SAVING.flags.and(Flags::NO_MULTI),
    summary: "Saves the dataset while all clients wait.",
    ..SAVING
};

/// BGSAVE [SCHEDULE | CANCEL]
pub static BGSAVE: Spec = Spec {
    name: "bgsave",
    arity: Arity::AtLeast(1),
    complexity: "O(1)",
    special: Special::BgSave,
    summary: "Saves the dataset in the background.",
    ..SAVING
};

pub static LASTSAVE: Spec = Spec {
    name: "lastsave",
    group: Group::Server,
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
    categories: &["admin", "dangerous"],
    tips: &["nondeterministic_output"],
    summary: "Returns the Unix time of the last successful save.",
    run: Run::Server,
    ..Spec::BLANK
};

pub static BGREWRITEAOF: Spec = Spec {
    name: "bgrewriteaof",
    arity: Arity::Exactly(1),
    flags: SAVING.flags,
    complexity: "O(1)",
    summary: "Rewrites the append-only file in the background.",
    ..SAVING
};

pub(super) static RUNS: [Entry; 4] = [
    (&SAVE, &[("", save)]),
    (&BGSAVE, &[("", bgsave)]),
    (&LASTSAVE, &[("", last_save)]),
    (&BGREWRITEAOF, &[("", rewrite_append_only_file)]),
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
        cx.reply().simple("Background saving scheduled");
    } else if persistence.begin(cx.server(), cx.access.exclusive()) {
        cx.reply().simple("Background saving started");
    } else if cx.server().aof.has_current() {
        return Err(CommandError::text(
            "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a \
             BGSAVE whenever possible.",
        ));
    } else {
        return Err(IN_PROGRESS);
    }
    Ok(())
}

fn cancel(cx: &mut Cx<'_, '_>) -> Outcome {
    let persistence = &cx.server().persistence;
    if persistence.is_saving() {
        persistence.drop_current();
        cx.reply().simple("Background saving cancelled");
    } else if persistence.unschedule() {
        cx.reply().simple("Scheduled background saving cancelled");
    } else {
        return Err(CommandError::text("ERR Background saving is currently not in progress or scheduled"));
    }
    Ok(())
}

fn rewrite_append_only_file(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    match cx.server().aof.ask(cx.server(), cx.origin == Origin::Transaction) {
        Asked::Started => cx.reply().simple("Background append only file rewriting started"),
        Asked::Scheduled => cx.reply().simple("Background append only file rewriting scheduled"),
        Asked::Already => {
            return Err(CommandError::text("ERR Background append only file rewriting already in progress"));
        }
    }
    Ok(())
}

fn last_save(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let seconds = cx.server().persistence.last_save().seconds();
    cx.reply().int(seconds);
    Ok(())
}
