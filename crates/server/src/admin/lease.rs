//! LEASE: confirmations from Quorate's Sentinels that this server is the primary. They arrive a few dozen times a second,
//! and renew its leader lease; see `replication/lease.rs`.
//!
//! TENURE is the same command under its first name. Sentinels send that one, because servers of every version know it.

use std::time::Duration;

use quorate_commands::{Args, Arity, CommandError, Flags, Group, Outcome, Run, Spec};
use quorate_replication::lease::{Confirmation, Input};
use quorate_stdx::{Mono, ReplId};

use crate::control::server::Server;
use crate::data::request::call::Cx;
use crate::data::request::call::functions::{Entry, ServerRun};

const ANYTIME: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE).and(Flags::FAST);

const fn sub(name: &'static str, arity: Arity, summary: &'static str) -> Spec {
    Spec { name, group: Group::Server, arity, flags: ANYTIME, since: "7.2.0", summary, run: Run::Server, ..Spec::BLANK }
}

static CONFIRM: Spec = sub("confirm", Arity::Exactly(7), "Confirms this server as primary for a short time.");
static HELP: Spec = sub("help", Arity::Exactly(2), "Explains the subcommands.");

const fn container(name: &'static str) -> Spec {
    Spec {
        name,
        group: Group::Server,
        arity: Arity::AtLeast(2),
        since: "7.2.0",
        complexity: "O(N) in the number of Sentinels.",
        summary: "A container for commands on a primary's leader lease.",
        ..Spec::BLANK
    }
}

pub static LEASE: Spec = Spec { subcommands: &[&CONFIRM, &HELP], ..container("lease") };
pub static TENURE: Spec = Spec { subcommands: &[&CONFIRM, &HELP], ..container("tenure") };

pub(super) static RUNS: [Entry; 2] = [(&LEASE, &FUNCTIONS), (&TENURE, &FUNCTIONS)];

static FUNCTIONS: [(&str, ServerRun); 2] = [("confirm", confirm), ("help", help)];

/// Processes LEASE CONFIRM. Returns the ID of the sender, and the stamp that it must send the next time.
///
/// # Errors
/// An argument is invalid.
pub fn take_confirmation(server: &Server, args: Args<'_>) -> Result<(ReplId, Mono), CommandError> {
    let by = ReplId::parse(args.at(2)).ok_or(CommandError::text("ERR monitor-id must have 40 hexadecimal digits"))?;
    let number = |index| args.int_within(index, 0, i64::MAX, CommandError::NotInteger).map(|number| number as u64);
    let confirmation = Confirmation {
        by,
        sentinels: u32::try_from(number(3)?).unwrap_or(u32::MAX),
        term: Duration::from_millis(number(4)?),
        timeout: Duration::from_millis(number(5)?),
        stamp: Mono(number(6)?),
    };
    server.lease.submit(server, Input::Confirmed(confirmation));
    Ok((by, server.mono()))
}

fn confirm(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let (_, stamp) = take_confirmation(cx.server(), args)?;
    cx.reply().int(stamp.0 as i64);
    Ok(())
}

fn help(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.help(&[
        "CONFIRM <monitor-id> <monitors> <term-ms> <timeout-ms> <stamp>",
        "    Confirm this server as primary until <term-ms> after <stamp>.",
        "    <stamp> is the reply to the sender's last CONFIRM, or 0. <monitors> is the number of Sentinels.",
        "    The sender closes a silent connection only after <timeout-ms>.",
    ])
}
