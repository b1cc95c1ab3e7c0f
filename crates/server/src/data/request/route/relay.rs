//! Decides which requests a former primary relays.
//!
//! After a FAILOVER, clients still send requests to the old primary. Some client libraries pass READONLY on to the
//! application, and without Sentinels they find no other server. So for `failover-relay-time` the old primary passes their
//! requests for data on to the new one (`worker/relayed.rs`, `control/relay.rs`). A client that was relayed once stays so.
//!
//! The decision is made for each request, and the session stays here. So a command about a server or a connection always
//! reaches the server that the client has connected to. State that belongs to one process is handled like this:
//!
//! | state | handling |
//! | --- | --- |
//! | login, subscriptions, name, protocol, database | They stay here. The relay's connection gets the settings that it needs |
//! | an open transaction | It is queued here, and sent as a whole with EXEC |
//! | watched keys | WATCH is relayed. If keys were watched here, EXEC fails, and the client repeats its transaction |
//! | scripts | Both servers get each script that the client loads or uses |
//! | cursors | A cursor is valid in one process only, so scans run here. A scan begins when this server has caught up |
//! | the offset of WAIT | The new primary waits at least for the offset at which it was promoted |
//! | tracked keys | Clients with CLIENT TRACKING are not relayed |

use std::sync::atomic::Ordering;

use quorate_commands::{Args, CommandError, Flags, Special};
use quorate_config::Config;
use quorate_resp::Protocol;
use quorate_stdx::Mono;
use quorate_values::parse_u64_leniently;

use crate::data::clients::client::{Kind, Session};
use crate::data::clients::transaction::Transaction;
use crate::data::published::{Following, Published, Role};
use crate::data::request::gates::Gate;
use crate::data::state::Data;
use crate::data::table::Command;

/// The server that runs a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    Here,
    Primary,
    /// First the new primary, and then this server, which replies.
    Both,
    /// This server, when it has all that the new primary has written so far.
    HereCaughtUp,
}

/// Returns the gate for a request that concerns the new primary; `None` if this replica answers it as usual.
#[cold]
pub fn divert(
    data: &Data,
    published: &Published,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Option<Gate> {
    let Role::Replica(following) = &published.role else { return None };
    let until = following.relays_until?;
    let state = session.relay.as_deref().filter(|state| state.relays_until == until);
    let flags = command.spec.flags;
    let is_relayed = is_relayed(data, session, until);
    // Durable writes promise a client of the primary that no read is old.
    let is_misled = !is_relayed
        && !session.is_observer
        && data.commit_point.is_on()
        && session.durability.waits_for_replicas != Some(false)
        && session.durability.role_changes != data.commit_point.role_changes();
    let shows_data = command.shows_data || command.spec.special == Special::Exec;
    if destination(session, command, args) == Destination::Here && !(is_misled && shows_data) {
        return None;
    }
    if published.handover {
        // The new primary has not confirmed its role. Until then, this server's data are the latest.
        let may_read_here = following.serves_stale && flags.has(Flags::READONLY);
        return if may_read_here { None } else { Some(Gate::Wait) };
    }
    if state.is_some_and(|state| state.local_request_number == Some(session.command_count)) {
        return None;
    }
    if !is_relayed {
        // Writes get the usual error of a replica.
        if !is_misled || flags.has(Flags::WRITE) {
            return None;
        }
        let text = "READONLY This server has handed over, and may have old data. Connect to the primary.";
        return Some(Gate::Refused(CommandError::text(text)));
    }
    let Some(transaction) = &session.transaction else { return Some(Gate::Relay) };
    let local_watch = session.watch.as_ref().filter(|watch| !watch.keys.is_empty());
    if let Some(watch) = local_watch {
        watch.changed_flag.store(true, Ordering::Release);
    }
    // Other commands are queued, and an EXEC that must fail does so here.
    let is_ready = command.spec.special == Special::Exec && !transaction.is_broken && local_watch.is_none();
    Some(if is_ready { Gate::Relay } else { Gate::Open })
}

/// Whether a client of a former primary can't mistake this replica's data for the latest: it is relayed, or only gets
/// messages. With durable writes, all other clients must connect again.
#[cold]
pub fn keeps_client(data: &Data, published: &Published, session: &Session) -> bool {
    let Role::Replica(Following { relays_until: Some(until), .. }) = published.role else { return false };
    (session.is_subscriber() && session.protocol == Protocol::Resp2) || is_relayed(data, session, until)
}

/// Whether a client is relayed after the handover whose `failover-relay-time` lasts `until` then.
fn is_relayed(data: &Data, session: &Session, until: Mono) -> bool {
    let state = session.relay.as_deref().filter(|state| state.relays_until == until);
    let is_offered = match state {
        Some(state) => !state.is_refused,
        None => data.mono() < until,
    };
    is_offered && may_leave(&data.config.load(), session)
}

/// The server that runs a request of a client that is relayed.
pub fn destination(session: &Session, command: &Command, args: Args<'_>) -> Destination {
    let flags = command.spec.flags;
    let name = command.full_name.as_str();
    match name {
        "exec" => {
            let Some(transaction) = &session.transaction else { return Destination::Here };
            return of_exec(session, transaction);
        }
        // An operator may want to empty this server. That must not empty the new primary.
        "flushall" | "flushdb" => return Destination::Here,
        "script|load" | "script|flush" => return Destination::Both,
        "watch" | "wait" | "waitaof" | "script|exists" | "function|list" | "function|dump" | "eval" | "evalsha"
        | "fcall" => return Destination::Primary,
        _ => {}
    }
    if flags.has(Flags::ADMIN) {
        return Destination::Here;
    }
    if !flags.has(Flags::READONLY) {
        let may_write = flags.any(Flags::WRITE.and(Flags::MAY_REPLICATE));
        return if may_write { Destination::Primary } else { Destination::Here };
    }
    if session.routing.readonly {
        return Destination::Here;
    }
    let cursor = match name {
        "scan" => args.at(1),
        "hscan" | "sscan" | "zscan" => args.at(2),
        _ => return Destination::Primary,
    };
    let begins_scan = parse_u64_leniently(cursor) == Some(0);
    if begins_scan { Destination::HereCaughtUp } else { Destination::Here }
}

/// A transaction goes to the new primary if it concerns data, and nothing about this server. Otherwise it runs here, where
/// its writes are refused.
fn of_exec(session: &Session, transaction: &Transaction) -> Destination {
    let mut concerns_data = session.watch.is_some();
    for queued in &transaction.queue {
        let words = queued.words();
        let spec = queued.command.spec;
        match destination(session, queued.command, Args::new(&words)) {
            Destination::Primary | Destination::Both => concerns_data = true,
            _ if spec.flags.has(Flags::READONLY) && !spec.flags.has(Flags::ADMIN) => {}
            _ if matches!(spec.name, "ping" | "echo" | "time" | "select" | "unwatch") => {}
            _ => return Destination::Here,
        }
    }
    if concerns_data { Destination::Primary } else { Destination::Here }
}

/// Whether the relay can act for this client. It can if the configuration has the password of its user. A Sentinel must never
/// take the new primary for this server.
fn may_leave(config: &Config, session: &Session) -> bool {
    session.kind == Kind::Normal
        && !session.is_observer
        && session.tracking.is_none()
        && !(session.is_subscriber() && session.protocol == Protocol::Resp2)
        && (session.user_name() == quorate_acl::DEFAULT || session.user_name() == login_user(config))
}

/// The user as which replication logs in.
pub fn login_user(config: &Config) -> &[u8] {
    let replication = &config.replication;
    match &replication.user {
        Some(user) if replication.password.is_some() => user.as_bytes(),
        _ => b"default",
    }
}
