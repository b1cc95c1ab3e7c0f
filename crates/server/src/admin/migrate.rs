//! MIGRATE: moves keys to another server.
//!
//! At any time, every client finds a key on one of the two servers. So the keys' slots stay locked from the dump of the
//! values until the keys are removed that the other server has confirmed. Otherwise a client could change a value in
//! between, and the change would be removed with the key. Clients that need one of these slots wait for that long. So
//! do the other clients of this network thread, and threads that want exclusive access. In Redis, all clients wait. The
//! request's timeout limits every wait for the other server, and the connection is made before any slot is locked.
//!
//! With `sync-replication`, values leave only when they are committed. Until then the request is postponed.
//!
//! If replies stop coming, unconfirmed keys stay here. They may have arrived there as well.

mod link;

use std::time::Duration;

use quorate_commands::Arity::AtLeast;
use quorate_commands::Group::Generic;
use quorate_commands::{Access, Args, Class, CommandError, Flags, Indices, Keys, Origin, Outcome, Special};
use quorate_formats::dump;
use quorate_formats::rdb::{Version, WriteOptions};
use quorate_keyspace::{Db, KeyView, SlotSet};
use quorate_stdx::{Mono, UnixMs};

use crate::admin::declaration::{Declaration, command};
use crate::data::clients::client::{Blocked, Session};
use crate::data::request::call::{self, After, Cx, Local};
use crate::data::state::Data;
use crate::data::stats::secrets::{FIRST_MIGRATE_OPTION, credentials_len};
use crate::data::txn::intents;
use link::{Broken, Link};

/// The longest time for which other writes are held back, so that the earlier ones are committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) static COMMANDS: &[Declaration] = &[
    // MIGRATE host port key|"" destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password]
    // [KEYS key ...]
    command(Generic, "migrate", AtLeast(6), Flags::WRITE.and(Flags::MOVABLE_KEYS).and(Flags::DANGEROUS), migrate)
        .about("2.6.0", "Moves or copies keys to another server.")
        .arguments(
            "host port=integer key-selector( key=key#0 | empty-string=token`` ) destination-db=integer \
             timeout=integer copy=token`COPY`@3.0.0? replace=token`REPLACE`@3.0.0? authentication?( \
             auth\"password\"`AUTH`@4.0.7 | auth2`AUTH2`@6.0.0{ username password } ) \
             keys\"key\"=key#1`KEYS`@3.0.6?*",
        )
        .complexity("O(N) for values of N bytes, plus their transfer to the other server.")
        .keys(&[(Keys::Parsed(find_keys), Access::READ_DELETE)])
        .special(Special::Migrate)
        .tips(&["nondeterministic_output"]),
];

/// Finds the keys: after KEYS, or at their usual index.
fn find_keys(args: Args<'_>, indices: &mut Indices) {
    let mut at = FIRST_MIGRATE_OPTION;
    while at < args.len() {
        if args.is(at, "KEYS") {
            indices.extend(at + 1..args.len());
            return;
        }
        at += 1 + credentials_len(args, at);
    }
    if args.len() > 3 {
        indices.push(3);
    }
}

/// The parsed arguments.
struct Request<'a> {
    host: &'a [u8],
    port: &'a [u8],
    /// The database on the other server. Only that server knows whether it exists.
    db: i64,
    timeout: Duration,
    keeps: bool,
    replaces: bool,
    /// The command that creates the keys. In a cluster it is RESTORE-ASKING, because their slot is still moving.
    restore: &'static [u8],
    /// The arguments of AUTH; empty without credentials.
    credentials: &'a [&'a [u8]],
    keys: &'a [&'a [u8]],
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>, is_clustered: bool) -> Result<Request<'a>, CommandError> {
        const NOT_EMPTY: CommandError =
            CommandError::text("ERR When using MIGRATE KEYS option, the key argument must be set to the empty string");
        let mut keeps = false;
        let mut replaces = false;
        let mut credentials: &[&[u8]] = &[];
        let mut keys = &args.words()[3..4];
        let mut at = FIRST_MIGRATE_OPTION;
        while at < args.len() {
            let len = credentials_len(args, at);
            if args.is(at, "COPY") {
                keeps = true;
            } else if args.is(at, "REPLACE") {
                replaces = true;
            } else if len > 0 && at + len < args.len() {
                credentials = &args.words()[at + 1..=at + len];
            } else if args.is(at, "KEYS") {
                if !args.at(3).is_empty() {
                    return Err(NOT_EMPTY);
                }
                keys = args.from(at + 1);
                break;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1 + len;
        }
        let timeout = args.int(5)?;
        let timeout = u64::try_from(timeout).ok().filter(|millis| *millis > 0).unwrap_or(1000);
        let timeout = Duration::from_millis(timeout);
        let restore: &[u8] = if is_clustered { b"RESTORE-ASKING" } else { b"RESTORE" };
        let host = args.at(1);
        let port = args.at(2);
        let db = args.int(4)?;
        Ok(Request { host, port, db, timeout, keeps, replaces, restore, credentials, keys })
    }
}

fn migrate(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let request = Request::parse(args, cx.data.is_clustered)?;
    let db = cx.session.db;
    let deadline = cx.session.durability.export_deadline.take();
    let data = cx.data;
    let local = &mut *cx.local;
    let slots = || SlotSet::of_keys(request.keys.iter().copied());
    let gives_up = || cx.origin == Origin::Client && data.scripts.is_busy();
    let view = cx.access.view_unless(slots(), cx.scope, gives_up).ok_or_else(|| data.scripts.busy_error())?;
    let any = request.keys.iter().any(|key| view.peek(db, key).is_some());
    drop(view);
    if !any {
        return cx.simple("NOKEY");
    }
    // Encrypted if the connections between the nodes of a cluster are.
    let contexts = data.tls.load();
    let tls = contexts.as_ref().filter(|_| data.config.load().tls.cluster).map(|contexts| contexts.outgoing());
    let mut link = Link::to(&data.migrations, &request, tls).map_err(Broken::into_error)?;
    let mut view = cx.access.view_unless(slots(), cx.scope, gives_up).ok_or_else(|| data.scripts.busy_error())?;
    let is_locked = intents::postpones(data, &local.published, cx.client, &mut cx.session, || view.held_slots());
    local.after_command = if is_locked { After::Again } else { local.after_command };
    let is_committed =
        if is_locked { Ok(false) } else { is_committed(data, local, &mut cx.session, cx.origin, deadline) };
    if !matches!(is_committed, Ok(true)) {
        link.give_back(&data.migrations, false);
        return is_committed.map(drop);
    }
    let parcels = pack(&mut view, data.now().unix, db, request.keys, Version::Ten);
    let mut delivery = link::deliver(&mut link, &request, tls, &parcels);
    if !delivery.unread.is_empty() && delivery.broken.is_none() {
        // Valkey 9 has its own format for hashes with expiring fields.
        let unread: Vec<&[u8]> = delivery.unread.iter().map(|&index| parcels[index].key).collect();
        let again = pack(&mut view, data.now().unix, db, &unread, Version::Eighty);
        delivery.complete(link::deliver(&mut link, &request, tls, &again));
    }
    if !request.keeps {
        let taken = parcels.iter().zip(&delivery.taken).filter(|(_, taken)| **taken).map(|(parcel, _)| parcel.key);
        remove(&mut view, local, db, taken);
    }
    if cx.origin == Origin::Client {
        // The changes must be in the log before the slots are unlocked.
        call::log_effects(data, &mut view, local, db, args, None);
        data.own_expiries.note(&local.published, &view, cx.origin, db, request.keys.iter().copied());
        local.effects.clear();
    } else {
        call::gather_notices(&mut view, local);
    }
    drop(view);
    if let Some(broken) = delivery.broken {
        return Err(broken.into_error());
    }
    link.give_back(&data.migrations, delivery.refusal.is_some());
    match delivery.refusal {
        Some(text) => {
            Err(CommandError::Bytes([b"ERR Target instance replied with error: ".as_slice(), &text].concat()))
        }
        None if parcels.is_empty() => {
            // All keys have disappeared while the connection was made.
            cx.simple("NOKEY")
        }
        None => cx.ok(),
    }
}

/// Whether the keys, whose slots are locked, may be sent. If not, the request is postponed until `deadline` at most.
fn is_committed(
    data: &Data,
    local: &mut Local,
    session: &mut Session,
    origin: Origin,
    deadline: Option<Mono>,
) -> Result<bool, CommandError> {
    const UNCONFIRMED: CommandError =
        CommandError::text("TRYAGAIN The replicas have not confirmed all writes yet, so no key was sent");
    if !data.commit_point.is_on() || session.durability.waits_for_replicas == Some(false) {
        return Ok(true);
    }
    if origin != Origin::Client {
        // A transaction or a script can't wait.
        let is_committed = local.total_effects.is_none() && data.commit_point.may_show_log(data, data.replog.end());
        return if is_committed { Ok(true) } else { Err(UNCONFIRMED) };
    }
    let deadline = deadline.unwrap_or(data.mono() + COMMIT_TIMEOUT);
    if data.commit_point.try_begin_export(data, deadline) {
        return Ok(true);
    }
    if data.mono() >= deadline {
        return Err(UNCONFIRMED);
    }
    session.durability.export_deadline = Some(deadline);
    session.blocked = Some(Blocked::OnPause);
    local.after_command = After::Again;
    Ok(false)
}

/// A key to send.
struct Parcel<'a> {
    key: &'a [u8],
    /// Time to live in milliseconds; 0 if the key does not expire.
    ttl: i64,
    payload: Vec<u8>,
}

fn pack<'a>(view: &mut KeyView<'_>, now: UnixMs, db: Db, keys: &[&'a [u8]], version: Version) -> Vec<Parcel<'a>> {
    let options = WriteOptions { version, ..WriteOptions::default() };
    let mut parcels = Vec::with_capacity(keys.len());
    for &key in keys {
        let Some(entry) = view.read(db, key) else { continue };
        // The key may have expired while this command waited. It is then sent with the shortest time to live.
        let ttl = entry.expiry().map_or(0, |at| (at.0 - now.0).max(1));
        let mut payload = Vec::new();
        dump::encode(&mut payload, entry.value(), &options);
        parcels.push(Parcel { key, ttl, payload });
    }
    parcels
}

/// Removes keys that are now on the other server.
fn remove<'k>(view: &mut KeyView<'_>, local: &mut Local, db: Db, keys: impl Iterator<Item = &'k [u8]>) {
    let mut words: Vec<&[u8]> = vec![b"DEL"];
    for key in keys {
        // A key may be named twice.
        let Some(entry) = view.remove(db, key) else { continue };
        view.discard(entry, view.scope().lazy.server_del);
        local.events.note(Class::GENERIC, "del", db, key);
        words.push(key);
    }
    if words.len() > 1 {
        local.effects.changed(words.len() - 1);
        local.effects.record(db, &words);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<&[u8]> {
        line.split(' ').map(|word| if word == "''" { "" } else { word }.as_bytes()).collect()
    }

    fn refusal(line: &str) -> String {
        Request::parse(Args::new(&words(line)), false).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_request_is_understood_or_refused() {
        let line = words("MIGRATE host 6379 '' 2 0 copy REPLACE AUTH2 KEYS secret keys a b");
        let request = Request::parse(Args::new(&line), false).unwrap();
        assert_eq!((request.db, request.timeout), (2, Duration::from_secs(1)));
        assert!(request.keeps && request.replaces);
        assert_eq!(request.credentials, [b"KEYS".as_slice(), b"secret"]);
        assert_eq!(request.keys, [b"a", b"b"]);
        for (line, expected) in [
            ("MIGRATE h 1 k 0 1", ""),
            (
                "MIGRATE h 1 k 0 1 KEYS a",
                "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
            ),
            ("MIGRATE h 1 k 0 1 AUTH", "ERR syntax error"),
            ("MIGRATE h 1 k 0 1 AUTH2 user", "ERR syntax error"),
            ("MIGRATE h 1 k 0 1 COPYING", "ERR syntax error"),
            ("MIGRATE h 1 k x 1", "ERR value is not an integer or out of range"),
            ("MIGRATE h 1 k 0 soon", "ERR value is not an integer or out of range"),
        ] {
            assert_eq!(refusal(line), expected, "{line}");
        }
    }

    #[test]
    fn keys_are_found_in_either_place() {
        let found = |line: &str| {
            let mut indices = Indices::new();
            find_keys(Args::new(&words(line)), &mut indices);
            indices.to_vec()
        };
        assert_eq!(found("MIGRATE h 1 k 0 1 COPY"), [3]);
        assert_eq!(found("MIGRATE h 1 '' 0 1 AUTH keys KEYS a b"), [9, 10]);
        assert_eq!(found("MIGRATE h 1 '' 0 1 AUTH keys"), [3]);
        assert!(found("MIGRATE h 1 '' 0 1 KEYS").is_empty());
    }
}
