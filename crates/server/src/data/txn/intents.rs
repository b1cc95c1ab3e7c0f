//! Keeps ordinary requests out of the slots that a transaction over shards has locked.
//!
//! A request looks for intents under the slot locks with which it would run. If it finds one, it does nothing, and joins the queue
//! of the lock (`txn/locks.rs`). A replica has the intents too, but its clients and its primary's stream ignore them.

use quorate_commands::{Args, Flags, Group, Origin, Spec, Special, Split};
use quorate_keyspace::{Db, SlotSet};

use crate::data::clients::client::{Blocked, Client, Kind, Session};
use crate::data::clients::transaction::Transaction;
use crate::data::published::{Published, Role};
use crate::data::state::Data;
use crate::data::txn::{Event, Postponed};

/// Whether a transaction has locked one of `slots`, which the caller holds.
#[inline]
pub fn are_locked(data: &Data, published: &Published, slots: impl FnOnce() -> SlotSet) -> bool {
    let intents = data.space.intents();
    intents.any() && published.role == Role::Primary && slots().iter().any(|slot| intents.has(slot))
}

/// Postpones a client's request if a transaction has locked one of its slots, which the caller holds. Returns whether it did.
#[inline]
pub fn postpones(
    data: &Data,
    published: &Published,
    client: &Client,
    session: &mut Session,
    slots: impl Fn() -> SlotSet,
) -> bool {
    let is_locked = are_locked(data, published, &slots) && session.kind != Kind::Primary;
    if is_locked {
        postpone(data, client, session, Some(slots()));
    }
    is_locked
}

/// Postpones a client's request that counts or lists the keys of a new primary, until that has the outcomes of its votes.
#[inline]
pub fn postpones_scan(
    data: &Data,
    published: &Published,
    client: &Client,
    session: &mut Session,
    spec: &Spec,
    origin: Origin,
) -> bool {
    let is_scan = matches!(spec.split, Split::Shards(_)) && spec.only_reads() && origin == Origin::Client;
    let waits = is_scan && published.role == Role::Primary && data.txn.delays_scans(data);
    if waits {
        postpone_briefly(data, client, session);
    }
    waits
}

/// As [`postpones`], for a request with exclusive access. A command that may use keys which it doesn't name waits for all slots. A
/// script waits for its declared keys here, and for others when it meets them (`request/trial.rs`).
pub fn postpones_exclusive(
    data: &Data,
    published: &Published,
    client: &Client,
    session: &mut Session,
    (spec, args): (&Spec, Args<'_>),
) -> bool {
    if published.role != Role::Primary || session.kind == Kind::Primary {
        return false;
    }
    if spec.special == Special::SetSlot
        && let Ok(moved) = args.int(2)
        && (data.txn.pins(|slot| i64::from(slot) == moved) || data.shares.pins(|slot| i64::from(slot) == moved))
    {
        // A share stays open for a while after its run, so the shares on a busy slot overlap for ever.
        data.shares.drain(data.mono());
        postpone_briefly(data, client, session);
        return true;
    }
    if !data.space.intents().any() {
        return false;
    }
    let slots = match &session.transaction {
        Some(transaction) if spec.special == Special::Exec => slots_of_exec(session, transaction),
        _ => slots_of(spec, args),
    };
    match slots {
        Some(slots) => postpones(data, published, client, session, || slots.clone()),
        None => {
            let all_slots = None;
            postpone(data, client, session, all_slots);
            true
        }
    }
}

/// The slots that a command uses; `None` if they can be any.
fn slots_of(spec: &Spec, args: Args<'_>) -> Option<SlotSet> {
    let writes_databases = spec.flags.has(Flags::WRITE) && spec.keys.is_empty() && spec.group != Group::Scripting;
    let reaches_other_keys = spec.reaches.is_some_and(|reaches| reaches(args));
    if writes_databases || reaches_other_keys {
        return None;
    }
    Some(SlotSet::of_keys(spec.keys_of(args)))
}

/// The same for the queued commands and the watched keys of a client.
fn slots_of_exec(session: &Session, transaction: &Transaction) -> Option<SlotSet> {
    let watched = session.watch.iter().flat_map(|watch| &watch.keys).map(|watched| &*watched.key);
    let mut slots = SlotSet::of_keys(watched);
    for queued in &transaction.queue {
        let words = queued.words();
        slots = slots.union(slots_of(queued.command.spec, Args::new(&words))?);
    }
    Some(slots)
}

/// Lets a client try again when these slots are free. `None` stands for all.
#[cold]
pub fn postpone(data: &Data, client: &Client, session: &mut Session, slots: Option<SlotSet>) {
    block(data, client, session, |client| Event::Postponed(client, slots));
}

/// Lets a client try again in a few milliseconds.
#[cold]
pub fn postpone_briefly(data: &Data, client: &Client, session: &mut Session) {
    block(data, client, session, Event::Pinned);
}

/// Has the request of a remote session run on several shards. It has done nothing yet.
#[cold]
pub fn coordinate(session: &mut Session) {
    session.blocked = Some(Blocked::OnPause);
    if let Some(remote) = session.remote_mut() {
        remote.hand_back(quorate_gateway::Stop::Spans);
    }
}

#[cold]
fn block(data: &Data, client: &Client, session: &mut Session, event: impl FnOnce(Postponed) -> Event) {
    session.blocked = Some(Blocked::OnPause);
    data.txn.send(data, event(Postponed::Client { worker: client.worker, client: client.id }));
}

/// Has the clients that are blocked on `key` served when `slots` are free.
#[cold]
pub fn serve_later(data: &Data, db: Db, key: &[u8], slots: SlotSet) {
    data.txn.send(data, Event::Postponed(Postponed::Key(db, key.into()), Some(slots)));
}

/// Whether this node is in a cluster in which it doesn't have all slots, or is about to give some away.
pub fn has_other_shards(published: &Published) -> bool {
    published.cluster.as_ref().is_some_and(|routing| !routing.has_all)
}

/// Whether a script of this session runs on several shards if it needs their keys.
#[inline]
pub fn may_span(published: &Published, session: &Session) -> bool {
    session.remote().is_some() && has_other_shards(published)
}
