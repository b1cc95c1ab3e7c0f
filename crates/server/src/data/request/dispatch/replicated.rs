//! Runs the requests of our primary's stream like those of a client, and appends them to our replication log.

use std::sync::Arc;

use quorate_commands::{Origin, Special};
use quorate_keyspace::{Scope, SlotSet};
use quorate_replog::LastWrites;

use super::{Step, is_queued, needs_exclusive, queue};
use crate::data::clients::client::{Client, Session};
use crate::data::clients::sessions::SessionMut;
use crate::data::network::thread::{OnBusyScript, Thread};
use crate::data::request::call::{Access, After, Cx, Parts, Request};
use crate::data::request::{route, stream};
use crate::data::state::Data;
use crate::data::table::Runner;

/// Applies one request of our primary's stream and appends it to the replication log. No gate can refuse it. It is
/// postponed if a busy script is in the way.
pub fn replicated(thread: &mut Thread, client: &Arc<Client>, request: Request<'_>) -> Step {
    let Thread { data, presence, local, scope, now, .. } = thread;
    let (mut session, locker) = presence.split(client);
    let Request { command, args, .. } = request;
    session.command_count += 1;
    session.last_command = Some(command);
    if is_queued(&session, command) || !needs_exclusive(&session, command, args) {
        let parts = Parts { data, local, scope, now: *now, net: None };
        let step = apply(parts, client, session, Access::Active(locker), request);
        if step == Step::Done {
            return Step::Done;
        }
        // A busy script is in the way, or this is a script that uses keys which it has not declared.
    }
    let step = thread.exclusively(OnBusyScript::GiveUp, |parts, everyone| {
        let (session, exclusive) = everyone.split(client);
        // Another thread had exclusive access before. It may have ended the link, and have applied the rest of the
        // stream.
        match session.closing {
            None => apply(parts, client, session, Access::Exclusive(exclusive), request),
            Some(_) => Step::Postponed,
        }
    });
    step.unwrap_or(Step::Postponed)
}

/// Runs or queues a request of our primary's stream, and appends it to the replication log. Does nothing if a busy
/// script is in the way. A request that fails ends the link.
pub fn apply(
    parts: Parts<'_>,
    client: &Arc<Client>,
    mut session: SessionMut<'_>,
    access: Access<'_, '_>,
    request: Request<'_>,
) -> Step {
    let Parts { data, local, scope, now, .. } = parts;
    let Request { command, args, raw, place } = request;
    let raw = raw.expect("a request of the stream is kept as it came");
    if is_queued(&session, command) {
        queue(local, &mut session, command, args);
        stream::append(data, &mut session, raw, stream::Matter::of(command, args));
        return Step::Done;
    }
    if let Some(last_writes) = data.replog.last_writes() {
        note_write(data, last_writes, &session, request);
    }
    let scope = &Scope { expiry: stream::EXPIRY, rng: scope.rng.clone(), acting: scope.acting.clone(), ..*scope };
    let mut replies = Vec::new();
    let mut cx = Cx {
        data,
        client,
        session: session.reborrow(),
        access,
        scope,
        local,
        net: None,
        out: &mut replies,
        output_limit: usize::MAX,
        now,
        origin: Origin::Replication,
        command,
    };
    // The request goes into the log below, and not as the command's effect.
    let raw_for_log = None;
    cx.call_at(args, raw_for_log, place);
    let after = std::mem::take(&mut local.after_command);
    if after == After::Again {
        return Step::Postponed;
    }
    let transaction = match &session.upstream {
        Some(upstream) => upstream.open_transaction.as_slice(),
        None => &[],
    };
    if let Some(mut failure) = stream::of_reply(command, &replies, transaction) {
        if !local.effects.is_none() {
            failure.is_partly_done = true;
        }
        stream::give_up(data, &mut session, failure);
        return Step::Done;
    }
    if replies.starts_with(b"-") {
        stream::pass_over(&command.full_name, &replies);
    }
    stream::append(data, &mut session, raw, stream::Matter::of(command, args));
    Step::Done
}

/// Notes a write before it is applied, because it enters the log only after its slots are unlocked.
#[inline(never)]
fn note_write(data: &Data, last_writes: &LastWrites, session: &Session, request: Request<'_>) {
    let Request { command, args, raw, .. } = request;
    let special = command.spec.special;
    if matches!(special, Special::Multi | Special::Ping) || stream::Matter::of(command, args) != stream::Matter::Data {
        return;
    }
    let names_its_keys = matches!(command.runner, Runner::Data(_)) || special == Special::Exec;
    let slots = if names_its_keys && !needs_exclusive(session, command, args) {
        route::slots_of(session, command, args)
    } else {
        SlotSet::None
    };
    let queued_len = session.upstream.as_ref().map_or(0, |upstream| upstream.open_transaction.len());
    last_writes.note(slots.as_slice(), data.replog.end().advance(queued_len + raw.map_or(0, <[u8]>::len)));
}
