//! LEASE: confirmations from Quorate's Sentinels that this server is the primary. They arrive a few dozen times a second,
//! and renew its leader lease; see `replication/lease.rs`.
//!
//! TENURE is the same command under its first name. Sentinels send that one, because servers of every version know it.

use std::net::IpAddr;
use std::time::Duration;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::{Args, CommandError, Flags, Group, Outcome};
use quorate_replication::lease::{Confirmation, Input};
use quorate_stdx::{Mono, ReplId};

use crate::admin::declaration::{Declaration, OPERATOR, command, container};
use crate::control::server::Server;
use crate::data::request::call::Cx;

const ANYTIME: Flags = OPERATOR.and(Flags::FAST);

pub(super) static COMMANDS: &[Declaration] = &[
    container(Group::Server, "lease", SUBCOMMANDS)
        .about("7.2.0", "A container for commands on a primary's leader lease.")
        .complexity("O(N) in the number of Sentinels."),
    container(Group::Server, "tenure", SUBCOMMANDS)
        .about("7.2.0", "A container for commands on a primary's leader lease.")
        .complexity("O(N) in the number of Sentinels."),
];

static SUBCOMMANDS: &[Declaration] = &[
    command(Group::Server, "confirm", AtLeast(7), ANYTIME, confirm)
        .about("7.2.0", "Confirms this server as primary for a short time.")
        .arguments("monitor-id monitors=integer term=integer timeout=integer stamp=integer replicas=integer?")
        .arguments("monitor-id monitors=integer term=integer timeout=integer stamp=integer replicas=integer?"),
    command(Group::Server, "help", Exactly(2), ANYTIME, |cx, _| cx.help(HELP))
        .about("7.2.0", "Explains the subcommands."),
];

/// Processes LEASE CONFIRM from this other `host`. Returns the ID of the sender, and the stamp that it must send the next time.
///
/// # Errors
/// An argument is invalid.
pub fn take_confirmation(
    server: &Server,
    host: Option<IpAddr>,
    args: Args<'_>,
) -> Result<(ReplId, Mono), CommandError> {
    let by = ReplId::parse(args.at(2)).ok_or(CommandError::text("ERR monitor-id must have 40 hexadecimal digits"))?;
    let number = |index| args.int_within(index, 0, i64::MAX, CommandError::NotInteger).map(|number| number as u64);
    let replicas = match args.len() {
        7 => None,
        8 => Some(usize::try_from(number(7)?).unwrap_or(usize::MAX)),
        _ => return Err(CommandError::Syntax),
    };
    let confirmation = Confirmation {
        by,
        sentinels: u32::try_from(number(3)?).unwrap_or(u32::MAX),
        term: Duration::from_millis(number(4)?),
        timeout: Duration::from_millis(number(5)?),
        stamp: Mono(number(6)?),
        replicas,
        host,
    };
    server.lease.submit(server, Input::Confirmed(confirmation));
    Ok((by, server.mono()))
}

fn confirm(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let (_, stamp) = take_confirmation(cx.server(), cx.session.peer.other_host(), args)?;
    cx.int(stamp.0 as i64)
}

static HELP: &[&str] = &[
    "CONFIRM <monitor-id> <monitors> <term-ms> <timeout-ms> <stamp> [<replicas>]",
    "    Confirm this server as primary until <term-ms> after <stamp>.",
    "    <stamp> is the reply to the sender's last CONFIRM, or 0. <monitors> is the number of Sentinels.",
    "    The sender closes a silent connection only after <timeout-ms>. With 0 <monitors>, it stops watching.",
    "    <replicas> is the number of replicas that it does not find down.",
];
