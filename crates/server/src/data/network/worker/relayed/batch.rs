//! Collects the requests at the start of a client's input that go to the new primary together.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_commands::{Args, Special};
use quorate_keyspace::Db;
use quorate_resp::{Limits, Request, Requests, encode_request};
use quorate_scripting::ScriptId;

use crate::data::clients::client::{Client, ReplyMode, Session};
use crate::data::clients::handoff::{Batch, ReplyUse};
use crate::data::clients::relay_state::{ConnectionSettings, RelayState, UnderWay};
use crate::data::forward::placement::is_repeatable;
use crate::data::published::{Following, Published, Role};
use crate::data::request::dispatch::resolve;
use crate::data::request::gates::Gate;
use crate::data::request::guard;
use crate::data::request::route::relay::{self, Destination};
use crate::data::state::Data;
use crate::data::table::Command;

/// No further request joins a batch of this size, in bytes. It is an eighth of the input if that is more, because the rest
/// of the input is moved after each batch.
const BATCH_MAX_BYTES: usize = 256 << 10;

/// Makes a batch, and records it in the session. `None` if the first request is not for the new primary.
pub(super) fn collect(
    data: &Data,
    published: &Published,
    client: &Arc<Client>,
    session: &mut Session,
) -> Option<Batch> {
    let Role::Replica(Following { relays_until: Some(relays_until), .. }) = published.role else { return None };
    let mut batch = Batch::new(client, settings_of(data, session), is_watching(session));
    let input = std::mem::take(&mut session.input);
    let mut requests = Requests::new(&input);
    let mut under_way = UnderWay::default();
    requests.limits = Limits::authenticated(published.settings.max_string);
    let max_len = BATCH_MAX_BYTES.max(input.len() / 8);
    while under_way.input_len < max_len {
        let Some(Request { words, bytes }) = requests.read() else { break };
        let args = Args::new(&words);
        let Some(command) = relayed_command(data, published, session, args) else { break };
        match relay::destination(session, command, args) {
            Destination::Primary if command.spec.special == Special::Exec => {
                add_transaction(data, session, &mut batch, &mut under_way)
            }
            Destination::Primary => add(data, &mut batch, command, &words, ReplyUse::Pass),
            _ if under_way.input_len > 0 => break,
            Destination::Both => {
                add(data, &mut batch, command, &words, ReplyUse::Drop);
                break;
            }
            Destination::Here | Destination::HereCaughtUp => {
                batch.push(&[b"ROLE"], ReplyUse::CatchUp);
                break;
            }
        }
        if command.spec.special == Special::Watch {
            // A watch without keys stands for those at the new primary. It fails an EXEC that runs here after all.
            session.watch.get_or_insert_default().changed_flag.store(true, Ordering::Release);
            batch.leaves_watch = true;
        }
        // The gates have counted the first request.
        if under_way.input_len > 0 {
            session.command_count += 1;
        }
        session.last_command = Some(command);
        under_way.input_len += bytes.len();
        if under_way.is_transaction || session.reply_mode == ReplyMode::Skip {
            break;
        }
    }
    session.input = input;
    if batch.replies.is_empty() {
        return None;
    }
    session.relay = Some(Box::new(RelayState {
        relays_until,
        is_refused: false,
        local_request_number: None,
        batch_under_way: Some(under_way),
    }));
    Some(batch)
}

/// The command of a request, if the gates would relay it.
fn relayed_command(data: &Data, published: &Published, session: &Session, args: Args<'_>) -> Option<&'static Command> {
    let command = resolve(args).ok()?;
    let is_allowed =
        session.unrestricted || (!session.is_stranger(published) && guard::judge(session, command, args).is_none());
    if !is_allowed {
        return None;
    }
    match relay::divert(data, published, session, command, args) {
        Some(Gate::Relay) => Some(command),
        _ => None,
    }
}

fn add(data: &Data, batch: &mut Batch, command: &Command, words: &[&[u8]], reply: ReplyUse) {
    let names = match command.spec.special {
        Special::EvalSha => &words[1..2],
        Special::ScriptExists => &words[2..],
        Special::Eval => {
            // The client may use the script's name after this server has become the primary again.
            data.scripts.remember(words[1]);
            &[]
        }
        _ => &[],
    };
    for name in names {
        if let Some(id) = ScriptId::parse(name)
            && let Some(source) = data.scripts.source(&id)
        {
            batch.scripts.push((id, source));
        }
    }
    if !is_repeatable(command) {
        batch.may_write = true;
    }
    encode_request(&mut batch.requests, words);
    batch.replies.push(reply);
}

/// Adds the client's transaction. The client has got the replies to all but EXEC from this server.
fn add_transaction(data: &Data, session: &Session, batch: &mut Batch, under_way: &mut UnderWay) {
    batch.push(&[b"MULTI"], ReplyUse::Drop);
    for queued in session.transaction.iter().flat_map(|transaction| &transaction.queue) {
        let words = queued.words();
        add(data, batch, queued.command, &words, ReplyUse::Drop);
        if queued.command.spec.special == Special::Select
            && let Some(db) = selected_database(data, Args::new(&words))
        {
            under_way.selected_db = Some(db);
        }
    }
    batch.push(&[b"EXEC"], ReplyUse::Pass);
    batch.leaves_watch = false;
    batch.may_select_db = under_way.selected_db.is_some();
    under_way.is_transaction = true;
}

/// The database that a SELECT names, if it exists.
fn selected_database(data: &Data, args: Args<'_>) -> Option<Db> {
    let number = u16::try_from(args.int(1).ok()?).ok()?;
    let exists = u64::from(number) < u64::from(data.config.load().general.databases);
    exists.then_some(Db(number))
}

/// Whether the client watches keys at the new primary.
fn is_watching(session: &Session) -> bool {
    session.watch.as_ref().is_some_and(|watch| watch.keys.is_empty())
}

fn settings_of(data: &Data, session: &Session) -> ConnectionSettings {
    let Session { protocol, db, no_touch, .. } = *session;
    let waits_for_replicas = session.durability.waits_for_replicas;
    let is_replication_user = session.user_name() == relay::login_user(&data.config.load());
    ConnectionSettings { is_replication_user, protocol, db, no_touch, waits_for_replicas, name: session.name.clone() }
}
