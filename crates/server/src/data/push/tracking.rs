//! Client-side caching (CLIENT TRACKING): tells clients which of their copies of keys have become stale.
//!
//! The keyspace records which client has read which key, and which copies are stale (`keyspace/tracking.rs`). It does
//! so under the lock under which the key is read or changed. This file passes the invalidation messages on: at the end
//! of each network thread's turn, before any reply of that turn is sent, and also from the upkeep thread and after
//! evictions. Each message goes to its client's queue (`clients/tracking.rs`). The client's thread empties that queue before and
//! after each request of the client, and when a message wakes it.
//!
//! So the place of a message does not depend on the thread that passes it on:
//!
//! - It comes behind the reply with the copy, because that reply was in the buffer before the key could change.
//! - It comes before the reply to any request that starts after the change was acknowledged.
//! - It comes at the latest right behind the reply to a request that makes or shows the change.
//!
//! The last rule does not hold in broadcast mode (BCAST). These clients get the changed keys with their prefixes once per
//! turn, or more often beside other tracking clients.
//!
//! Unsent invalidation messages don't count for `maxmemory`, because evicting keys makes more of them.
//!
//! The records of a closed client stay, as in Redis. They are dropped when their keys change.

use quorate_commands::{Args, Flags, Group};
use quorate_keyspace::{Holder, KeyView, Locker, Scope, SlotSet};
use quorate_resp::{Protocol, ReplyWriter};

use crate::data::clients::client::{Client, ClientId, Session};
use crate::data::clients::tracking::{Note, Queue};
use crate::data::mailbox::ThreadMessage;
use crate::data::state::Data;
use crate::data::table::Command;

/// The Pub/Sub channel on which a RESP2 client gets invalidation messages for another client.
const CHANNEL: &[u8] = b"__redis__:invalidate";
/// Most keys whose records are dropped in one go.
const MOST_FORGOTTEN: usize = 100;

/// Ends a client's tracking, if it has any.
pub fn end(data: &Data, session: &mut Session) {
    if let Some(tracking) = session.tracking.take() {
        data.trackers.end(tracking.queue.client, &tracking.prefixes);
    }
}

/// Counts a client's messages as sent, after its output buffer was emptied or freed.
#[cold]
pub fn sent(data: &Data, session: &mut Session) {
    data.trackers.release(std::mem::take(&mut session.invalidation_bytes));
}

/// Writes the message that these keys are stale; `None` means all keys. Writes nothing to a client whose protocol has
/// no such message.
fn write(data: &Data, session: &mut Session, is_redirected: bool, keys: Option<&[&[u8]]>) {
    let before = session.out.capacity();
    let about = (if session.remote().is_some() { Protocol::Resp3 } else { session.protocol }, session.is_subscriber());
    write_to(&mut session.out, about, is_redirected, keys);
    let grown = session.out.capacity() - before;
    session.invalidation_bytes += grown;
    data.trackers.charge(grown);
}

fn write_to(out: &mut Vec<u8>, (protocol, subscribes): (Protocol, bool), is_redirected: bool, keys: Option<&[&[u8]]>) {
    let mut reply = ReplyWriter::new(out, protocol);
    match protocol {
        Protocol::Resp3 => {
            reply.push(2);
            reply.bulk(b"invalidate");
        }
        Protocol::Resp2 if is_redirected && subscribes => {
            reply.push(3);
            reply.bulk(b"message");
            reply.bulk(CHANNEL);
        }
        Protocol::Resp2 => return,
    }
    match keys {
        None => reply.null(),
        Some(keys) => {
            reply.array(keys.len());
            for key in keys {
                reply.bulk(key);
            }
        }
    }
}

/// Tells a client of this thread which keys are stale. With REDIRECT it tells the thread of the other client.
pub fn tell(data: &Data, session: &mut Session, note: &Note) {
    // A client session hears of all changes from its remote sessions.
    let Some(tracking) = session.tracking.as_ref().filter(|_| session.client_session().is_none()) else { return };
    let keys = tracking.keys_of(note);
    if !keys.as_ref().is_some_and(Vec::is_empty) {
        session.durability.shows_data = true;
        tell_keys(data, session, keys.as_deref());
    }
}

/// As [`tell`], for these keys; `None` means all keys. Does nothing if the client tracks none.
pub fn tell_keys(data: &Data, session: &mut Session, keys: Option<&[&[u8]]>) {
    let protocol = session.protocol;
    let Some(tracking) = &mut session.tracking else { return };
    let Some(target) = tracking.redirect else {
        return write(data, session, false, keys);
    };
    match data.clients.get(target) {
        Some(target) => {
            let keys = keys.map(|keys| keys.iter().copied().map(Box::from).collect());
            data.send_to_worker(target.worker, ThreadMessage::Redirected { client: target.id, keys });
        }
        None => {
            tracking.is_redirect_broken = true;
            if protocol == Protocol::Resp3 {
                let id = tracking.redirect.map_or(0, |id| id.0);
                let mut reply = ReplyWriter::new(&mut session.out, protocol);
                reply.push(2);
                reply.bulk(b"tracking-redir-broken");
                reply.int(id as i64);
            }
        }
    }
}

/// Writes a message that concerns another client, for which this client gets the messages (REDIRECT).
pub fn tell_redirected(data: &Data, session: &mut Session, keys: Option<&[Box<[u8]>]>) {
    let keys: Option<Vec<&[u8]>> = keys.map(|keys| keys.iter().map(|key| &**key).collect());
    write(data, session, true, keys.as_deref());
}

/// Passes the stale copies of the keyspace on to the clients' queues.
#[inline]
pub fn pass_on(data: &Data) {
    pass_on_serving(data, None);
}

/// As [`pass_on`]. The caller empties the queue of `served` next, so that client needs no message.
#[inline]
pub fn pass_on_serving(data: &Data, served: Option<ClientId>) {
    let tracking = data.space.tracking();
    if tracking.has_stale() {
        let wake = |queue: &Queue| {
            if served != Some(queue.client) {
                data.send_to_worker(queue.thread, ThreadMessage::Stale(queue.client));
            }
        };
        tracking.pass_on(|stale| data.trackers.distribute(stale, wake));
    }
}

/// Records that a client has read the keys of a command. The locks under which it read them are still held.
#[cold]
pub fn remember(view: &mut KeyView<'_>, client: &Client, session: &Session, command: &Command, args: Args<'_>) {
    let is_script = command.spec.group == Group::Scripting;
    let remembers = session.tracking.as_ref().is_some_and(|tracking| tracking.remembers_reads());
    // The commands of a script are recorded one by one.
    if is_script || !remembers || !command.spec.flags.has(Flags::READONLY) {
        return;
    }
    for key in command.spec.keys_of(args) {
        view.remember(key, Holder(client.id.0));
    }
}

/// Whether more keys are recorded than `tracking-table-max-keys` allows.
pub fn are_too_many(data: &Data, most: usize) -> bool {
    most > 0 && data.space.tracking().keys() > most
}

/// Drops the records of random keys until the limit is met, but of at most [`MOST_FORGOTTEN`] keys. `visit` drops the
/// record of one key in a slot.
fn forget(data: &Data, scope: &Scope, most: usize, mut visit: impl FnMut(quorate_keyspace::Slot) -> bool) {
    let tracking = data.space.tracking();
    for _ in 0..MOST_FORGOTTEN {
        if !are_too_many(data, most) {
            return;
        }
        let from = scope.rng.borrow_mut().below(quorate_keyspace::SLOTS as u64) as usize;
        let Some(slot) = tracking.next_slot(from).or_else(|| tracking.next_slot(0)) else { return };
        visit(slot);
    }
}

/// Enforces `tracking-table-max-keys`.
pub fn limit(data: &Data, locker: &mut Locker, scope: &Scope, most: usize) {
    if are_too_many(data, most) {
        forget(data, scope, most, |slot| locker.view(SlotSet::One(slot), scope).forget_some(slot));
    }
}

/// As [`limit`], for a thread with exclusive access. It continues until the limit is met.
pub fn limit_exclusively(data: &Data, exclusive: &mut quorate_keyspace::Exclusive<'_>, scope: &Scope, most: usize) {
    while are_too_many(data, most) && data.space.tracking().next_slot(0).is_some() {
        let mut view = exclusive.view(scope);
        forget(data, scope, most, |slot| view.forget_some(slot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clients::prefixes::Prefixes;
    use crate::data::clients::tracking::{Mode, StaleKey, Tracking};
    use crate::data::push::trackers::Trackers;

    fn tracking(client: u64, mode: Mode, noloop: bool) -> Tracking {
        let prefixes = Prefixes::default();
        let queue = Trackers::default().begin(ClientId(client), 0, &prefixes);
        Tracking { mode, redirect: None, is_redirect_broken: false, noloop, has_sent_caching: false, prefixes, queue }
    }

    #[test]
    fn a_client_hears_of_what_its_mode_is_about_and_not_of_its_own_changes_unless_it_wants_to() {
        let stale = |key: &[u8], changed_by| StaleKey { key: key.into(), changed_by };
        let read = Note::Read(stale(b"k", 1));
        let changed = Note::Changed(vec![stale(b"a", 1), stale(b"b", 2), stale(b"c", 0)]);
        let hears = |note: &Note, client, mode, noloop| -> Option<Vec<String>> {
            let keys = tracking(client, mode, noloop).keys_of(note);
            keys.map(|keys| keys.into_iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect())
        };
        let some = |keys: &[&str]| Some(keys.iter().map(|&key| key.to_owned()).collect::<Vec<_>>());
        assert_eq!(hears(&read, 1, Mode::OptIn, false), some(&["k"]));
        assert_eq!(hears(&read, 1, Mode::Read, true), some(&[]));
        assert_eq!(hears(&read, 2, Mode::Broadcast, false), some(&[]));
        assert_eq!(hears(&changed, 1, Mode::Broadcast, false), some(&["a", "b", "c"]));
        assert_eq!(hears(&changed, 1, Mode::Broadcast, true), some(&["b", "c"]));
        assert_eq!(hears(&changed, 1, Mode::Read, true), some(&[]));
        assert_eq!(hears(&Note::All, 1, Mode::Read, true), None);
    }

    #[test]
    fn the_form_of_a_message_is_that_of_who_gets_it() {
        let form = |protocol, subscribes, is_redirected, keys: Option<&[&[u8]]>| {
            let mut out = Vec::new();
            write_to(&mut out, (protocol, subscribes), is_redirected, keys);
            String::from_utf8(out).unwrap().replace("\r\n", " ")
        };
        let key: Option<&[&[u8]]> = Some(&[b"k"]);
        assert_eq!(form(Protocol::Resp3, false, false, key), ">2 $10 invalidate *1 $1 k ");
        assert_eq!(form(Protocol::Resp3, false, true, None), ">2 $10 invalidate _ ");
        assert_eq!(form(Protocol::Resp2, true, true, key), "*3 $7 message $20 __redis__:invalidate *1 $1 k ");
        assert_eq!(form(Protocol::Resp2, true, true, None), "*3 $7 message $20 __redis__:invalidate $-1 ");
        assert_eq!(form(Protocol::Resp2, true, false, key), "");
        assert_eq!(form(Protocol::Resp2, false, true, key), "");
    }
}
