//! Answers a read of the client port from a replica's own memory, if a lease covers it (`quorate_node::reads`).
//!
//! A client session is blocked while a request of its own is at the primary, so no read overtakes a write of its connection.

use std::sync::Arc;

use quorate_commands::{Args, Flags, Origin};
use quorate_gateway::Counter;
use quorate_keyspace::{Db, KeyView, Place, SlotSet};
use quorate_node::reads::Read;
use quorate_stdx::UnixMs;
use quorate_values::ValueRef;

use crate::data::clients::client::{Client, Kind, ReplyMode, Session};
use crate::data::clients::output_limit;
use crate::data::network::thread::Thread;
use crate::data::published::{Loading, Published, Role};
use crate::data::request::call::{self, Began, End, Job};
use crate::data::request::guard;
use crate::data::stats::Verdict;
use crate::data::stats::member_reads::Calls;
use crate::data::table::{Command, Runner, table};

/// A command that may walk through more elements runs at the primary. Here it would delay the acknowledgements of all writes.
const MOST_ELEMENTS: usize = 10_000;
/// So does one whose reply grows beyond this many bytes on the way.
const MOST_REPLY_BYTES: usize = 1 << 20;

/// Returns false, with nothing done, if the request must take the usual way. `place` is that of its first argument.
#[inline]
pub(super) fn try_answer(thread: &mut Thread, client: &Arc<Client>, args: Args<'_>, place: Option<Place>) -> bool {
    if !is_reading_member(&thread.local.published) || thread.net.links.gateway.primaries().len() != 1 {
        return false;
    }
    let Some(command) = table().find(args.at(0)) else { return false };
    if !command.is_member_read || !command.spec.arity.accepts(args.len()) || thread.local.saw_busy_script {
        return false;
    }
    let is_suitable = suits(&thread.local.published, &thread.presence.session(client), command, args);
    if !is_suitable || thread.data.read_leases.use_lease() <= thread.now.mono {
        return false;
    }
    run_if_covered(thread, client, command, args, place)
}

#[inline]
fn is_reading_member(published: &Published) -> bool {
    let has_stream = matches!(&published.role, Role::Replica(replica) if replica.link_up && replica.read_only);
    has_stream && published.loading == Loading::No && published.lets_members_read()
}

/// Whether the connection has no state that the primary keeps, and may send this request.
fn suits(published: &Published, session: &Session, command: &Command, args: Args<'_>) -> bool {
    let is_ordinary = session.kind == Kind::Normal
        && session.client_session().is_some_and(|client| client.is_first_try())
        && session.transaction.is_none()
        && session.watch.is_none()
        && session.tracking.is_none()
        && session.reply_mode == ReplyMode::On
        && session.durability.waits_for_replicas != Some(false)
        && !session.is_subscriber();
    let is_allowed = || !session.is_stranger(published) && guard::judge(session, command, args).is_none();
    is_ordinary && (session.unrestricted || is_allowed())
}

fn run_if_covered(
    thread: &mut Thread,
    client: &Arc<Client>,
    command: &'static Command,
    args: Args<'_>,
    place: Option<Place>,
) -> bool {
    let Thread { data, presence, local, scope, .. } = thread;
    let (mut session, locker) = presence.split(client);
    let (Runner::Data(run), Some(last_writes)) = (command.runner, data.replog.last_writes()) else { return false };
    let spec = command.spec;
    let db = session.db;
    let place = place.filter(|place| command.has_one_key_first && place.db == db);
    let slots = place.map_or_else(|| SlotSet::of_keys(spec.keys_of(args)), |place| SlotSet::One(place.slot));
    let hits_before = locker.counters().hits.get();
    let misses_before = locker.counters().misses.get();

    let Some(mut view) = locker.view_unless(slots, scope, || data.scripts.is_busy()) else { return false };
    if let Some(place) = place {
        view.set_known_hash(args.at(1), place);
    }
    let values = survey(&view, db, spec.keys_of(args));
    let read = Read {
        lease_until: data.read_leases.use_lease(),
        now: data.mono(),
        last_write: last_writes.end_of(view.locked_slots()),
        committed: data.commit_point.committed_offset().unwrap_or_default(),
        key_time: scope.now,
        soonest_expiry: values.soonest_expiry,
    };
    let walks_values = !spec.flags.has(Flags::FAST);
    let is_for_primary = walks_values && (values.elements > MOST_ELEMENTS || values.has_hash_table);
    if is_for_primary || !read.is_covered() {
        return false;
    }
    let started_at = local.last_command_ended_at.take().unwrap_or_else(|| local.ticker.now());
    let origin = Origin::Client;
    let output_limit = output_limit::of(&local.published, &session);
    let start = session.out.len();
    let own_limit =
        start.saturating_add(if walks_values { MOST_REPLY_BYTES } else { local.published.first_reply_bytes });
    let job =
        Job { spec, run, args, db, protocol: session.protocol, origin, output_limit: output_limit.min(own_limit) };
    let end = call::run_data(&mut view, local, &job, &mut session.out);
    view.end();
    if session.out.len() > own_limit {
        session.out.truncate(start);
        return false;
    }

    session.command_count += 1;
    session.last_command = Some(command);
    let verdict = if matches!(end, End::Failed) { Verdict::Failed } else { Verdict::Done };
    let began = Began { command, args, origin, started_at, append_count: local.appender.append_count };
    let nanos = call::account(data, &mut session, local, began, verdict);
    if session.out.len() > output_limit {
        output_limit::replace_cut(&local.published, &mut session, start);
    }
    local.stats.gateway.counter(Counter::ReplicaReads).add(1);
    let mut unreported = local.stats.unreported_reads.lock();
    unreported.hits += locker.counters().hits.get() - hits_before;
    unreported.misses += locker.counters().misses.get() - misses_before;
    unreported.add(Calls { command, count: 1, nanos: nanos as i64 });
    true
}

/// The values of a request's keys, taken together.
#[derive(Default)]
struct Values {
    soonest_expiry: Option<UnixMs>,
    elements: usize,
    /// Each process has such elements in another order, and a client must always get the same one.
    has_hash_table: bool,
}

fn survey<'k>(view: &KeyView<'_>, db: Db, keys: impl Iterator<Item = &'k [u8]>) -> Values {
    let mut values = Values::default();
    for entry in keys.filter_map(|key| view.peek_raw(db, key)) {
        let value = entry.value();
        let of_fields = if let ValueRef::Hash(hash) = value { hash.soonest_expiry() } else { None };
        values.soonest_expiry = [values.soonest_expiry, entry.expiry(), of_fields].into_iter().flatten().min();
        values.elements += value.elements();
        values.has_hash_table |= value.encoding() == "hashtable";
    }
    values
}
