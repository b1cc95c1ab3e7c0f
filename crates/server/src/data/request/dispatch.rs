//! Finds the command of a request, checks it, and runs, queues, postpones or refuses it.

mod replicated;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_commands::{Args, CommandError, Flags, Origin, Special};
use quorate_keyspace::{Place, Scope, SlotSet};

use crate::data::clients::client::{Blocked, Client, Closing, Kind, ReplyMode, Session, Watch, WatchedKey};
use crate::data::clients::output_limit;
use crate::data::clients::sessions::SessionMut;
use crate::data::clients::transaction::Queued;
use crate::data::mailbox::ThreadMessage;
use crate::data::memory::evict::Room;
use crate::data::network::thread::{OnBusyScript, Thread};
use crate::data::request::call::{Access, After, Cx, Local, Parts, Request};
use crate::data::request::gates::{self, Asked, Gate};
use crate::data::request::guard;
use crate::data::request::reply_room;
use crate::data::request::route;
use crate::data::request::shares;
use crate::data::request::shutdown::ends_scripts;
use crate::data::request::{shown, stream};
use crate::data::state::Data;
use crate::data::table::{Command, Runner, table};
use crate::data::txn::intents;

pub use replicated::{apply, replicated};

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// It is finished: answered, queued, or its client is blocked.
    Done,
    /// Nothing was done. It has to be tried again later.
    Postponed,
}

/// Handles one request of a client of this thread. `place` is the place of its first argument, if that is known and a
/// key of the selected database.
#[inline]
pub fn request(
    thread: &mut Thread,
    client: &Arc<Client>,
    words: &[&[u8]],
    raw: Option<&[u8]>,
    place: Option<Place>,
) -> Step {
    let args = Args::new(words);
    match resolve(args) {
        Ok(command) => resolved(thread, client, Request { command, args, raw, place }),
        Err(error) => {
            let (mut session, locker) = thread.presence.split(client);
            let step = refuse_unresolved(&mut thread.local, &mut session, args, &error);
            if named(args).is_some_and(|command| command.spec.special == Special::Exec) {
                forget_watched(&mut session, &mut Access::Active(locker), &thread.scope);
            }
            step
        }
    }
}

/// As [`request`], if the command is known and takes this number of arguments.
#[inline(always)]
pub fn resolved(thread: &mut Thread, client: &Arc<Client>, request: Request<'_>) -> Step {
    let Thread { data, presence, local, scope, now, net, .. } = thread;
    let (mut session, locker) = presence.split(client);
    let Request { command, args, .. } = request;
    session.command_count += 1;
    session.last_command = Some(command);
    if local.saw_busy_script
        && let Some(error) = kept_by_busy_script(data, command, args)
    {
        return reject(local, &mut session, command, &error);
    }
    let room = local.make_room(data, locker, scope);
    local.is_out_of_memory = room == Room::None;
    let was_asking = session.routing.asking;
    let if_present = match admit(data, client, local, &mut session, command, args) {
        Ok(if_present) => if_present,
        Err(step) => {
            if step == Step::Done && command.spec.special == Special::Exec {
                forget_watched(&mut session, &mut Access::Active(locker), scope);
            }
            return step;
        }
    };
    if is_queued(&session, command) {
        queue(local, &mut session, command, args);
        return Step::Done;
    }
    if !needs_exclusive(&session, command, args) && !if_present {
        let may_wait_less = data.replog.last_writes().is_some() && !session.durability.shows_data;
        let shown_slots = if may_wait_less { shown::slots_of_read(&session, request) } else { None };
        let parts = Parts { data, local, scope, now: *now, net: Some(net) };
        run(parts, client, session, Access::Active(locker), request);
        if let Some(slots) = shown_slots {
            shown::wait_only_for(&thread.data, &mut thread.presence.session(client), &slots);
        }
        if thread.local.after_command != After::Again {
            return Step::Done;
        }
        thread.local.after_command = After::Nothing;
        let session = thread.presence.session(client);
        if matches!(session.blocked, Some(Blocked::OnPause)) || session.claim.is_cut {
            return Step::Postponed;
        }
    }
    run_exclusively(thread, client, request, was_asking)
}

/// Sends a request through the gates. Returns whether it may run only if its keys are here. A request that may not run
/// is answered or postponed.
#[inline]
fn admit(
    data: &Data,
    client: &Client,
    local: &mut Local,
    session: &mut Session,
    command: &Command,
    args: Args<'_>,
) -> Result<bool, Step> {
    // Hardly any command has these flags, and those that the configuration can forbid have both.
    if command.spec.flags.has(Flags::ADMIN.and(Flags::NO_SCRIPT))
        && let Some(error) = gates::refuse_protected(data, &local.published, session, command)
    {
        return Err(reject(local, session, command, &error));
    }
    let asked = Asked { args, is_out_of_memory: local.is_out_of_memory && shares::running_share(session).is_none() };
    match gates::pass(data, &local.published, session, command, asked) {
        Gate::Open | Gate::OpenIfPresent
            if data.shares.has_prepared()
                && shares::postpones(data, &local.published, client, session, command, args) =>
        {
            Err(Step::Postponed)
        }
        Gate::Open => Ok(false),
        Gate::OpenIfPresent => Ok(!route::checks_its_own_keys(command)),
        Gate::Elsewhere(error) => {
            local.stats.rejected(command);
            send_elsewhere(local, session, command, &error);
            Err(Step::Done)
        }
        Gate::Refused(error) => Err(reject(local, session, command, &error)),
        Gate::Denied(refusal) => {
            let context = guard::context_of(session);
            let error = guard::explain(data, client, session, command, args, refusal, context);
            Err(reject(local, session, command, &error))
        }
        Gate::Wait => {
            data.maintenance.note_wait(&local.published);
            session.blocked = Some(Blocked::OnPause);
            Err(Step::Postponed)
        }
        Gate::Relay => {
            session.blocked = Some(Blocked::OnPause);
            data.send_to_worker(client.worker, ThreadMessage::Relay(client.id));
            Err(Step::Postponed)
        }
    }
}

/// Ends WATCH after a refused EXEC.
#[cold]
fn forget_watched(session: &mut Session, access: &mut Access<'_, '_>, scope: &Scope) {
    if let Some(watch) = session.watch.take() {
        unwatch(&watch, access, scope);
    }
}

/// Refuses a command that did not pass the gates.
#[cold]
fn reject(local: &mut Local, session: &mut Session, command: &Command, error: &CommandError) -> Step {
    local.stats.rejected(command);
    refuse(local, session, Some(command), error);
    Step::Done
}

/// Refuses a request that names no command or has the wrong number of arguments. An HTTP request ends the connection.
#[cold]
pub(crate) fn refuse_unresolved(
    local: &mut Local,
    session: &mut Session,
    args: Args<'_>,
    error: &CommandError,
) -> Step {
    if gates::is_http(args.at(0)) {
        gates::warn_of_http(&session.peer.remote());
        session.closing = Some(Closing::Now);
        // While a script is busy, the thread closes no connection itself.
        session.socket.shut();
        return Step::Done;
    }
    let command = named(args);
    if let Some(command) = command {
        local.stats.rejected(command);
    }
    refuse(local, session, command, error);
    Step::Done
}

/// The BUSY error for a client, if a script is busy. Only commands with `ALLOW_BUSY` still run, and SHUTDOWN NOSAVE,
/// which ends the scripts.
#[cold]
fn kept_by_busy_script(data: &Data, command: &Command, args: Args<'_>) -> Option<CommandError> {
    let is_shutdown = command.spec.special == Special::Shutdown;
    let is_allowed = command.spec.flags.has(Flags::ALLOW_BUSY) && !is_shutdown;
    if ends_scripts(data, command, args) || is_allowed || !data.scripts.is_busy() {
        return None;
    }
    Some(data.scripts.busy_error())
}

/// Runs a command with exclusive access. `was_asking` is the client's ASKING flag from before the gates.
///
/// Other threads may publish a new state during the wait for that access. The request must then pass its checks again.
fn run_exclusively(thread: &mut Thread, client: &Arc<Client>, request: Request<'_>, was_asking: bool) -> Step {
    let Request { command, args, .. } = request;
    let ends_scripts = ends_scripts(&thread.data, command, args);
    if ends_scripts {
        thread.data.scripts.end_all();
    }
    let on_busy = if ends_scripts { OnBusyScript::Wait } else { OnBusyScript::GiveUp };
    let checked_state = Arc::clone(&thread.local.published);
    let mut must_be_routed_again = false;
    let step = thread.exclusively(on_busy, |parts, everyone| {
        let (mut session, exclusive) = everyone.split(client);
        let mut access = Access::Exclusive(exclusive);
        if !Arc::ptr_eq(&checked_state, &parts.local.published) {
            // The session of a deleted user keeps its former rules until it is closed.
            if session.user.is_some() && client.is_condemned.load(Ordering::Acquire) {
                session.closing = Some(Closing::Now);
                return Step::Done;
            }
            // The gates trust the gateway's choice of this node.
            if session.port_session.is_some() && !checked_state.routes_as(&parts.local.published) {
                session.command_count -= 1;
                must_be_routed_again = true;
                return Step::Postponed;
            }
            session.routing.asking = was_asking;
            if let Err(step) = admit(parts.data, client, parts.local, &mut session, command, args) {
                if step == Step::Done && command.spec.special == Special::Exec {
                    forget_watched(&mut session, &mut access, parts.scope);
                }
                return step;
            }
        }
        run(parts, client, session, access, Request { place: None, ..request });
        Step::Done
    });
    thread.is_interrupted |= must_be_routed_again;
    let Some(step) = step else {
        let mut session = thread.presence.session(client);
        refuse(&mut thread.local, &mut session, Some(command), &thread.data.scripts.busy_error());
        return Step::Done;
    };
    let after = std::mem::take(&mut thread.local.after_command);
    if after == After::Again { Step::Postponed } else { step }
}

/// Runs a command that has passed all checks, and puts its reply into the session.
#[inline]
fn run(
    parts: Parts<'_>,
    client: &Arc<Client>,
    mut session: SessionMut<'_>,
    mut access: Access<'_, '_>,
    request: Request<'_>,
) {
    let Parts { data, local, scope, now, net } = parts;
    let Request { command, args, raw, place } = request;
    if matches!(access, Access::Exclusive(_)) {
        let is_postponed =
            intents::postpones_exclusive(data, &local.published, client, &mut session, (command.spec, args));
        if is_postponed {
            local.after_command = After::Again;
            return;
        }
    }
    if !local.published.fast_path
        && let Some(error) = route::absent_exclusively(&local.published, &mut access, scope, &session, command, args)
    {
        if command.spec.special == Special::Exec {
            forget_watched(&mut session, &mut access, scope);
        }
        send_elsewhere(local, &mut session, command, &error);
        return;
    }
    let mut out = std::mem::take(&mut session.out);
    let start = out.len();
    let mode = session.reply_mode;
    let is_import = session.kind == Kind::Importer || (local.published.imports && session.is_import_source);
    let import_scope;
    // The source of slots or of an import reports when one of its keys has expired.
    let scope = if is_import {
        import_scope = Scope { expiry: stream::EXPIRY, rng: scope.rng.clone(), acting: scope.acting.clone(), ..*scope };
        &import_scope
    } else {
        scope
    };
    let client_limit = output_limit::of(&local.published, &session);
    let output_limit = client_limit.min(start.saturating_add(reply_room::of_read(&local.published, &session, command)));
    let mut cx = Cx {
        data,
        client,
        session: session.reborrow(),
        access,
        scope,
        local,
        net,
        out: &mut out,
        output_limit,
        now,
        origin: Origin::Client,
        command,
    };
    cx.call_at(args, raw, place);
    if local.after_command != After::Again {
        drop_unwanted_reply(&mut session, command, mode, &mut out, start);
    }
    session.out = out;
    if session.out.len() <= output_limit {
        return;
    }
    if output_limit < client_limit {
        reply_room::remove_read(&local.published, &mut session, start);
    } else {
        output_limit::replace_cut(&local.published, &mut session, start);
    }
}

/// Removes the reply behind `start` if the client must not get it. `mode` is that from before the command.
#[inline(always)]
fn drop_unwanted_reply(session: &mut Session, command: &Command, mode: ReplyMode, out: &mut Vec<u8>, start: usize) {
    if session.kind == Kind::Replica {
        // A replica's output goes through its link. SYNC has moved earlier replies there.
        if out.len() > start {
            answered_replica(session, Some(command), &out[start..]);
        }
        out.truncate(start.min(out.len()));
    }
    let mut kept_len = start;
    if session.kind == Kind::Importer {
        kept_len = answered_importer(session, command, out, start);
    }
    // Subscription messages are no replies, and are always sent.
    if command.spec.name.ends_with("subscribe") {
        kept_len = out.len();
    }
    // CLIENT REPLY ON is answered even if this reply was to be skipped.
    if mode == ReplyMode::On || session.reply_mode == ReplyMode::On {
        return;
    }
    out.truncate(kept_len);
    if mode == ReplyMode::Skip {
        session.reply_mode = ReplyMode::On;
    }
}

/// Disconnects a replica whose command has a reply. Within the stream the replica would take the reply for a command,
/// so we can't send it. But the replica may depend on it.
#[cold]
fn answered_replica(session: &mut Session, command: Option<&Command>, reply: &[u8]) {
    let name = command.map_or("(unknown)", |command| &command.full_name);
    if reply.starts_with(b"-") {
        crate::os::log::warning(&format!(
            "== CRITICAL == This master is sending an error to its replica: '{}' after processing the command '{name}'",
            String::from_utf8_lossy(&reply[1..]).trim_end()
        ));
    }
    crate::os::log::warning(&format!(
        "Replica generated a reply to command '{name}', disconnecting it: name={}",
        String::from_utf8_lossy(&session.name)
    ));
    session.closing = Some(Closing::Now);
}

/// Decides which replies go to a node that sends us slots: those to CLUSTER SYNCSLOTS, and errors. An error also ends
/// the connection. Returns the offset in `out` where the other replies begin.
#[cold]
fn answered_importer(session: &mut Session, command: &Command, out: &[u8], start: usize) -> usize {
    if command.spec.special == Special::SyncSlots {
        return out.len();
    }
    if !out[start..].starts_with(b"-") {
        return start;
    }
    let error = String::from_utf8_lossy(&out[start + 1..]).trim_end().to_owned();
    crate::os::log::warning(&format!(
        "Closing the connection of a slot migration: {} failed with {error}",
        command.full_name
    ));
    session.closing = Some(Closing::AfterReplies);
    out.len()
}

/// Appends the reply of a client that was blocked, unless CLIENT REPLY forbids it.
pub fn append_reply(session: &mut Session, reply: &[u8]) {
    if session.last_command.is_some_and(|command| command.shows_data) {
        session.durability.shows_data = true;
    }
    append_committed_reply(session, reply);
}

/// The same for a reply that shows only data which other nodes have committed.
pub fn append_committed_reply(session: &mut Session, reply: &[u8]) {
    if session.reply_mode == ReplyMode::On {
        session.out.extend_from_slice(reply);
    }
}

/// Finds the command that the words name, and checks the number of arguments.
#[inline]
pub fn resolve(args: Args<'_>) -> Result<&'static Command, CommandError> {
    let Some(mut command) = table().find(args.at(0)) else { return Err(unknown_command(args)) };
    if !command.subcommands.is_empty()
        && let Some(name) = args.get(1)
    {
        command = command.subcommand(name).ok_or_else(|| unknown_subcommand(command, name))?;
    }
    if matches!(command.runner, Runner::Container) || !command.spec.arity.accepts(args.len()) {
        return Err(CommandError::Arity(command.full_name.clone()));
    }
    Ok(command)
}

/// Whether the words name a command. The number of arguments doesn't matter.
pub(crate) fn is_known(args: Args<'_>) -> bool {
    table().find(args.at(0)).is_some()
}

/// The command that the words name. The number of arguments doesn't matter.
#[cold]
pub(crate) fn named(args: Args<'_>) -> Option<&'static Command> {
    let command = table().find(args.at(0))?;
    match args.get(1) {
        Some(name) if !command.subcommands.is_empty() => command.subcommand(name),
        _ => Some(command),
    }
}

#[cold]
fn unknown_command(args: Args<'_>) -> CommandError {
    let clip = |text: &[u8], most: usize| text[..text.len().min(most)].to_vec();
    let mut message = b"ERR unknown command '".to_vec();
    message.extend(clip(args.at(0), 128));
    message.extend_from_slice(b"', with args beginning with: ");
    let mut room = 128usize;
    for word in args.from(1) {
        if room == 0 {
            break;
        }
        let word = clip(word, room);
        room = room.saturating_sub(word.len() + 3);
        message.push(b'\'');
        message.extend(word);
        message.extend_from_slice(b"' ");
    }
    CommandError::Bytes(message)
}

#[cold]
fn unknown_subcommand(command: &Command, name: &[u8]) -> CommandError {
    wrong_subcommand("unknown subcommand", command.spec.name, name)
}

/// The error of commands that check the subcommand, or the number of its arguments, themselves.
#[cold]
pub fn bad_subcommand(args: Args<'_>) -> CommandError {
    let container = String::from_utf8_lossy(args.at(0));
    wrong_subcommand("unknown subcommand or wrong number of arguments for", &container, args.at(1))
}

fn wrong_subcommand(complaint: &str, container: &str, name: &[u8]) -> CommandError {
    let mut message = format!("ERR {complaint} '").into_bytes();
    message.extend_from_slice(&name[..name.len().min(128)]);
    message.extend_from_slice(format!("'. Try {} HELP.", container.to_uppercase()).as_bytes());
    CommandError::Bytes(message)
}

/// Answers with an error instead of running the command. An open transaction can't succeed afterwards, and a refused
/// EXEC ends it.
#[cold]
pub(crate) fn refuse(local: &mut Local, session: &mut Session, command: Option<&Command>, error: &CommandError) {
    let text = error.wire();
    if command.is_some_and(|command| command.spec.special == Special::Exec) {
        session.transaction = None;
        let why = text.strip_prefix(b"ERR ").unwrap_or(&text);
        let text = [b"EXECABORT Transaction discarded because of: ", why].concat();
        answer_error(local, session, command, &text);
        return;
    }
    answer_error(local, session, command, &text);
}

/// Redirects a request that belongs to another node. An open transaction can't succeed afterwards.
#[cold]
pub(crate) fn send_elsewhere(local: &mut Local, session: &mut Session, command: &Command, error: &CommandError) {
    if command.spec.special == Special::Exec {
        session.transaction = None;
    }
    if let Some(remote) = session.remote_mut() {
        remote.hand_back(quorate_gateway::Stop::Wait);
    }
    answer_error(local, session, Some(command), &error.wire());
}

fn answer_error(local: &mut Local, session: &mut Session, command: Option<&Command>, text: &[u8]) {
    local.stats.error(text);
    if session.kind == Kind::Replica {
        answered_replica(session, command, &[b"-", text].concat());
        return;
    }
    if let Some(transaction) = &mut session.transaction {
        transaction.is_broken = true;
    }
    let is_wanted = take_reply_mode(session);
    if is_wanted || session.kind == Kind::Importer {
        session.reply().error(text);
    }
    if session.kind == Kind::Importer {
        let name = command.map_or("a request", |command| &command.full_name);
        let error = String::from_utf8_lossy(text);
        crate::os::log::warning(&format!(
            "Closing the connection of a slot migration: {name} was refused with {error}"
        ));
        session.closing = Some(Closing::AfterReplies);
    }
    if command.is_some_and(|command| command.spec.special == Special::Quit) {
        session.closing = Some(Closing::AfterReplies);
    }
}

/// Whether the client gets this reply. Ends CLIENT REPLY SKIP.
fn take_reply_mode(session: &mut Session) -> bool {
    if session.reply_mode == ReplyMode::Skip {
        session.reply_mode = ReplyMode::On;
        return false;
    }
    session.reply_mode == ReplyMode::On && session.kind != Kind::Replica
}

/// Whether to queue a command: a transaction is open, and the command doesn't control it.
fn is_queued(session: &Session, command: &Command) -> bool {
    session.transaction.is_some() && !runs_inside_multi(command)
}

/// Whether a command runs at once within a transaction.
pub(crate) fn runs_inside_multi(command: &Command) -> bool {
    command.spec.special.is_never_queued()
}

/// Queues a command of a transaction, and replies QUEUED.
pub(crate) fn queue(local: &mut Local, session: &mut Session, command: &'static Command, args: Args<'_>) {
    if command.spec.flags.has(Flags::NO_MULTI) {
        let error = CommandError::text("ERR Command not allowed inside a transaction");
        reject(local, session, command, &error);
        return;
    }
    let transaction = session.transaction.as_mut().expect("the caller has checked");
    transaction.push(command, args.words());
    // EXEC needs a copy of the queue.
    let limit = local.published.client_memory.map_or(usize::MAX, |limit| limit as usize / 2);
    if transaction.bytes > limit
        && local.published.isolates_clients
        && !session.no_evict
        && output_limit::applies(session)
    {
        session.transaction = Some(Box::default());
        let name = output_limit::name_of_limit(&local.published);
        let error = format!("ERR The transaction is too large for {name}, which allows {limit} bytes");
        reject(local, session, command, &CommandError::Bytes(error.into_bytes()));
        return;
    }
    let is_wanted = take_reply_mode(session);
    if is_wanted {
        session.reply().simple("QUEUED");
    }
}

/// Whether the command needs exclusive access. That is so if its specification says it, or if its transaction has a
/// command that is no plain one on keys.
pub(crate) fn needs_exclusive(session: &Session, command: &Command, args: Args<'_>) -> bool {
    if command.spec.needs_exclusive(args) {
        return true;
    }
    if command.spec.special != Special::Exec {
        return false;
    }
    let Some(transaction) = &session.transaction else { return false };
    !transaction.queue.iter().all(stays_within_its_keys)
}

/// Whether a queued command needs nothing but the slots of its keys.
#[inline]
fn stays_within_its_keys(queued: &Queued) -> bool {
    let spec = queued.command.spec;
    let is_data = matches!(queued.command.runner, Runner::Data(_));
    if !is_data || spec.flags.any(Flags::EXCLUSIVE.and(Flags::WALKS)) {
        return false;
    }
    let reaches_further = spec.reaches.is_some() && spec.needs_exclusive(Args::new(&queued.words()));
    !reaches_further
}

/// Ends WATCH for all keys of `watch`.
pub fn unwatch(watch: &Watch, access: &mut Access<'_, '_>, scope: &Scope) {
    let slots = SlotSet::of_keys(watch.keys.iter().map(|watched| &*watched.key));
    let mut view = access.view(slots, scope);
    for WatchedKey { db, key, .. } in &watch.keys {
        view.unwatch(*db, key, &watch.changed_flag);
    }
}
