//! Routing on a node of a cluster: whether a request's keys are here. It is checked before all other gates except
//! authentication. A replica outside of a cluster sends clients to its primary, if they have asked for that.
//!
//! The slot map is published while all network threads are quiet. So a request that was admitted has ended before the
//! map changes. The keys matter too only while their slot is being migrated. Then they are looked up under the locks
//! under which the command runs, so that none can move in between.

pub mod relay;

use std::borrow::Cow;
use std::sync::Arc;

use quorate_cluster::{Asked, Route};
use quorate_commands::{Args, CommandError, Flags, Indices, Keys, Origin, Spec, Special};
use quorate_keyspace::{Db, KeyView, Scope, Slot, SlotSet};

use crate::data::clients::client::{Kind, Session};
use crate::data::published::{Published, Role};
use crate::data::request::call::{Access, Local};
use crate::data::routing::{Routing, TRY_AGAIN, error};
use crate::data::scripts::script_flags::flags_of;
use crate::data::state::Data;
use crate::data::table::{Command, Runner};
use crate::data::waiters;

/// The result of routing a request.
pub enum Verdict {
    Here,
    /// It may run if its keys are here, which must be checked under their locks.
    IfPresent,
    /// It has to wait: its slot is about to move, or a newer map is about to be published.
    Held,
    /// It may not run here.
    Refused(CommandError),
}

const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
/// While a slot moves key by key, the keys of one name may be at two nodes.
pub const ONE_DATABASE: CommandError =
    CommandError::text("TRYAGAIN A request can use only one database during rehashing of slot");

/// Routes a client's request by the slot map. Clears the client's ASKING flag.
pub fn judge(data: &Data, routing: &Routing, session: &mut Session, command: &Command, args: Args<'_>) -> Verdict {
    // A script may use keys that it doesn't declare, and can't wait once it has begun.
    if routing.map.holds_any() && runs_script(session, command) {
        return Verdict::Held;
    }
    let spec = command.spec;
    let was_asking = session.routing.asking;
    let asking = was_asking || spec.flags.has(Flags::ASKING);
    let ends_transaction = spec.special.ends_transaction();
    let is_outside_transaction = session.transaction.is_none() && spec.special != Special::Multi;
    if is_outside_transaction || ends_transaction {
        session.routing.asking = false;
    }
    let mut asked = Asked {
        writes: writes(data, command, args),
        readonly: session.routing.readonly,
        asking,
        moves_keys: spec.special == Special::Migrate,
    };
    let mut key_slots = KeySlots::default();
    let mut changes_database = false;
    if spec.special == Special::Exec {
        let is_only_pubsub =
            session.queued_commands().iter().all(|queued| queued.command.spec.flags.has(Flags::PUBSUB));
        asked.readonly |= is_only_pubsub;
        for queued in session.queued_commands() {
            let words = queued.words();
            let queued_args = Args::new(&words);
            asked.writes |= writes(data, queued.command, queued_args);
            changes_database |= uses_other_database(queued.command, queued_args);
            key_slots.add(queued.command, queued_args);
            if key_slots.is_split {
                break;
            }
        }
    } else {
        key_slots.add(command, args);
    }
    let Some(slot) = key_slots.first else { return Verdict::Here };
    if key_slots.is_split && session.port_session.is_some() {
        return judge_plain(routing, session, command, args);
    }
    if key_slots.is_split {
        return Verdict::Refused(CommandError::text(CROSS_SLOT));
    }
    let may_write = asked.writes || spec.flags.has(Flags::MAY_REPLICATE);
    // The target may have the slot already. Durable writes promise that no read is old.
    let may_wait = may_write || data.commit_point.is_on();
    let needs_other_port = routing.speaks_otherwise(&session.socket);
    let verdict = match decide(routing, command, slot, asked, needs_other_port) {
        Verdict::Refused(_) if session.port_session.is_some() => judge_plain(routing, session, command, args),
        // A node that has sent the client here may know the next map already. Both would redirect it to each other.
        Verdict::Refused(_) if data.drivers().await_newer_map() => Verdict::Held,
        Verdict::Here if may_wait && routing.map.is_held(slot.index() as u16) => Verdict::Held,
        Verdict::IfPresent if data.space.databases() > 1 => {
            let uses_several = changes_database || uses_other_database(command, args);
            if uses_several { Verdict::Refused(ONE_DATABASE) } else { Verdict::IfPresent }
        }
        verdict => verdict,
    };
    // A request that waits is routed again.
    if was_asking && matches!(verdict, Verdict::Held) {
        session.routing.asking = true;
    }
    verdict
}

/// The slots of a request's keys, as far as routing needs them.
#[derive(Default)]
struct KeySlots {
    first: Option<Slot>,
    /// A later key has another slot.
    is_split: bool,
}

impl KeySlots {
    #[inline(always)]
    fn add(&mut self, command: &Command, args: Args<'_>) {
        for index in routed_keys(command, args) {
            let slot = Slot::of(args.at(index));
            let first = *self.first.get_or_insert(slot);
            self.is_split |= slot != first;
        }
    }
}

/// Whether a request is a script or a function, or an EXEC with one.
#[cold]
fn runs_script(session: &Session, command: &Command) -> bool {
    let is_script = |command: &Command| command.spec.flags.has(Flags::SCRIPT);
    match &session.transaction {
        Some(transaction) => {
            command.spec.special == Special::Exec && transaction.queue.iter().any(|queued| is_script(queued.command))
        }
        None => is_script(command),
    }
}

/// Routes a request of the client port that the data port would refuse. It may use several slots, and needs no other shard to work.
#[cold]
fn judge_plain(routing: &Routing, session: &Session, command: &Command, args: Args<'_>) -> Verdict {
    let map = &routing.map;
    let slots = slots_of(session, command, args);
    let numbers = || slots.iter().map(|slot| slot.index() as u16);
    if session.client_session().is_some() {
        // The client session has routed it by the same map.
        Verdict::Here
    } else if !map.may_serve || numbers().any(|slot| !map.is_ours(slot) || map.is_moving(slot)) {
        Verdict::Refused(CommandError::text(TRY_AGAIN))
    } else if numbers().any(|slot| map.is_held(slot)) {
        Verdict::Held
    } else {
        Verdict::Here
    }
}

/// The slots that decide where a request belongs. For EXEC, they are those of the queued commands.
pub fn slots_of(session: &Session, command: &Command, args: Args<'_>) -> SlotSet {
    if command.spec.special != Special::Exec {
        return SlotSet::of_keys(routed_keys(command, args).into_iter().map(|index| args.at(index)));
    }
    let queue = session.queued_commands().iter();
    SlotSet::of_keys(queue.flat_map(|queued| {
        let words = queued.words();
        routed_keys(queued.command, Args::new(&words)).into_iter().map(move |index| words[index])
    }))
}

/// Whether a request names a database.
fn uses_other_database(command: &Command, args: Args<'_>) -> bool {
    command.spec.special == Special::Select || named_destination(command.spec, args).is_some()
}

/// The database to which MOVE or COPY writes, as the request names it, and the key there.
pub fn named_destination<'a>(spec: &Spec, args: Args<'a>) -> Option<(&'a [u8], &'a [u8])> {
    match spec.special {
        Special::Move => {
            let key = args.get(1)?;
            let database = args.get(2)?;
            Some((database, key))
        }
        Special::Copy => {
            let key = args.get(2)?;
            let option = (3..args.len()).rfind(|at| args.is(*at, "DB"))?;
            let database = args.get(option + 1)?;
            Some((database, key))
        }
        _ => None,
    }
}

/// The two databases that SWAPDB names, among this number of databases.
pub fn swapped_databases(args: Args<'_>, databases: usize) -> Result<[Db; 2], CommandError> {
    let first = args.int32(1).map_err(|_| CommandError::text("ERR invalid first DB index"))?;
    let second = args.int32(2).map_err(|_| CommandError::text("ERR invalid second DB index"))?;
    let database = |number: i32| match usize::try_from(number) {
        Ok(index) if index < databases => Ok(Db(index as u16)),
        _ => Err(CommandError::text("ERR DB index is out of range")),
    };
    Ok([database(first)?, database(second)?])
}

/// Routes a request of a client that has sent CLIENT CAPA redirect, outside of a cluster. A replica sends it to the
/// primary: writes always, and reads unless the client has sent READONLY.
pub fn judge_on_replica(
    data: &Data,
    published: &Published,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Verdict {
    if published.role == Role::Primary || session.kind == Kind::Primary {
        return Verdict::Here;
    }
    let belongs_there = |command: &Command, args: Args<'_>| {
        writes(data, command, args) || (command.spec.flags.has(Flags::READONLY) && !session.routing.readonly)
    };
    let is_for_primary = match &session.transaction {
        Some(transaction) if command.spec.special == Special::Exec => transaction.queue.iter().any(|queued| {
            let words = queued.words();
            belongs_there(queued.command, Args::new(&words))
        }),
        _ => belongs_there(command, args),
    };
    if !is_for_primary {
        return Verdict::Here;
    }
    // During a failover, the new primary may still be a replica, and would send the client back.
    if published.handover {
        return Verdict::Held;
    }
    to_primary(data).map_or(Verdict::Here, Verdict::Refused)
}

/// The redirection from a replica outside of a cluster to its primary.
pub fn to_primary(data: &Data) -> Option<CommandError> {
    let config = data.config.load();
    let primary = config.replication.primary.as_ref()?;
    let text = format!("REDIRECT {}:{}", primary.host, primary.port);
    Some(CommandError::Text(Cow::Owned(text)))
}

/// Whether a request writes, as far as that is known before it runs. A function, or a script whose first line declares
/// flags, writes unless it declares `no-writes`.
fn writes(data: &Data, command: &Command, args: Args<'_>) -> bool {
    let flags = command.spec.flags;
    let declared = if flags.has(Flags::MAY_REPLICATE) { flags_of(data, command, args) } else { None };
    declared.unwrap_or(flags).has(Flags::WRITE)
}

/// The error if a node that sends us slots may not send this request.
pub fn refuse_import(routing: &Routing, session: &Session, command: &Command, args: Args<'_>) -> Option<CommandError> {
    if command.spec.special == Special::SyncSlots {
        return None;
    }
    let map = &routing.map;
    let is_expected = match session.routing.import {
        Some(id) if map.has_import(id) => {
            command.spec.keys_of(args).all(|key| map.may_import(id, Slot::of(key).index() as u16))
        }
        _ => false,
    };
    if is_expected {
        return None;
    }
    Some(CommandError::text("ERR The slot migration has ended, or the key belongs to another slot"))
}

/// The indices of the arguments that decide where a request belongs.
fn routed_keys(command: &Command, args: Args<'_>) -> Indices {
    let Some(places) = routed_otherwise(command.spec) else { return command.spec.key_indices(args) };
    let mut indices = Indices::new();
    places.find(args, &mut indices);
    indices
}

/// The arguments that decide where a request belongs, if they are no keys: names of shard channels, and cursors of
/// CLUSTERSCAN.
pub fn routed_otherwise(spec: &Spec) -> Option<Keys> {
    match spec.name {
        "ssubscribe" | "sunsubscribe" => Some(Keys::Span { first: 1, last: -1, step: 1 }),
        "spublish" | "clusterscan" => Some(Keys::At(1)),
        _ => None,
    }
}

/// `needs_other_port` is [`Routing::speaks_otherwise`].
fn decide(routing: &Routing, command: &Command, slot: Slot, asked: Asked, needs_other_port: bool) -> Verdict {
    let number = slot.index() as u16;
    let is_pubsub = command.spec.flags.has(Flags::PUBSUB);
    if routing.map.owner(number).is_none() {
        return Verdict::Refused(routing.unserved(number, needs_other_port));
    }
    if !routing.map.is_ok {
        let is_allowed = if is_pubsub { routing.pubsub_when_down } else { routing.reads_when_down };
        if !is_allowed {
            return Verdict::Refused(CommandError::text("CLUSTERDOWN The cluster is down"));
        }
        if !is_pubsub && asked.writes {
            return Verdict::Refused(CommandError::text(
                "CLUSTERDOWN The cluster is down and only accepts read commands",
            ));
        }
    }
    // A replica may serve subscribers of its shard's channels.
    let asked = Asked { readonly: asked.readonly || is_pubsub, ..asked };
    match routing.map.route(number, asked) {
        Route::Here => Verdict::Here,
        Route::HereIfPresent if is_pubsub => Verdict::Here,
        Route::HereIfPresent => Verdict::IfPresent,
        elsewhere => Verdict::Refused(error(routing, number, elsewhere, needs_other_port)),
    }
}

/// The redirection if some of a request's keys are not here because their slot is being migrated. The view must cover
/// the keys.
pub fn absent<'k>(
    routing: &Routing,
    view: &KeyView<'_>,
    session: &Session,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Option<CommandError> {
    let mut slot = 0;
    let mut key_count = 0;
    let mut present_count = 0;
    for key in keys {
        slot = Slot::of(key).index() as u16;
        key_count += 1;
        if view.peek(session.db, key).is_some() {
            present_count += 1;
        }
    }
    if key_count == 0 || !routing.map.is_moving(slot) {
        return None;
    }
    match routing.map.route_moving(slot, key_count, present_count) {
        Route::Here => None,
        elsewhere => Some(error(routing, slot, elsewhere, routing.speaks_otherwise(&session.socket))),
    }
}

/// As [`absent`], for a data command of a client, under the locks under which it is about to run.
#[cold]
pub fn absent_here(
    local: &Local,
    view: &KeyView<'_>,
    origin: Origin,
    command: &Command,
    session: &Session,
    args: Args<'_>,
) -> Option<CommandError> {
    let routing = local.published.cluster.as_ref().filter(|routing| routing.map.has_moving())?;
    if origin != Origin::Client || command.spec.flags.has(Flags::ASKING) {
        return None; // RESTORE-ASKING may create a key that is not here yet.
    }
    absent(routing, view, session, command.spec.keys_of(args))
}

/// As [`absent`], with exclusive access, for a request that does not check this itself.
pub fn absent_exclusively(
    published: &Published,
    access: &mut Access<'_, '_>,
    scope: &Scope,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Option<CommandError> {
    let routing = published.cluster.as_ref().filter(|routing| routing.map.has_moving())?;
    if matches!(session.kind, Kind::Primary | Kind::Importer)
        || checks_its_own_keys(command)
        || command.spec.special == Special::Migrate
    {
        return None;
    }
    let Access::Exclusive(exclusive) = access else { return None };
    absent_of_any(routing, &exclusive.view(scope), session, command, args)
}

fn absent_of_any(
    routing: &Routing,
    view: &KeyView<'_>,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Option<CommandError> {
    if command.spec.special != Special::Exec {
        return absent(routing, view, session, command.spec.keys_of(args));
    }
    let queue = session.queued_commands().iter();
    let keys: Vec<&[u8]> = queue
        .flat_map(|queued| {
            let words = queued.words();
            let indices = queued.command.spec.key_indices(Args::new(&words));
            indices.into_iter().map(move |index| words[index])
        })
        .collect();
    absent(routing, view, session, keys.into_iter())
}

/// Whether a command checks for its keys itself, under its own locks.
pub fn checks_its_own_keys(command: &Command) -> bool {
    matches!(command.runner, Runner::Data(_))
}

/// The error for a script that uses a key of another node.
pub const NOT_LOCAL: CommandError =
    CommandError::text("ERR Script attempted to access a non local key in a cluster node");

/// The error if a script may not call a command with these keys. `script_slot` is set if all of the script's keys must be in
/// one slot; it holds the slot of those used so far.
pub fn elsewhere_for_script(
    routing: &Routing,
    session: &Session,
    command: &Command,
    args: Args<'_>,
    script_slot: Option<&mut Option<Slot>>,
) -> Option<CommandError> {
    const CROSS: CommandError =
        CommandError::text("ERR Script attempted to access keys that do not hash to the same slot");
    let mut slots = routed_keys(command, args).into_iter().map(|index| Slot::of(args.at(index)));
    let slot = slots.next()?;
    if session.port_session.is_some() {
        let is_here = |slot: Slot| {
            let number = slot.index() as u16;
            routing.map.is_ours(number) || (routing.map.is_moving(number) && routing.map.is_ok)
        };
        let are_all_here = is_here(slot) && slots.all(is_here);
        return if are_all_here { None } else { Some(NOT_LOCAL) };
    }
    if slots.any(|later| later != slot) {
        return Some(CROSS);
    }
    let writes = command.spec.flags.has(Flags::WRITE);
    let readonly = session.routing.readonly || command.spec.flags.has(Flags::PUBSUB);
    let asked = Asked { writes, readonly, asking: true, moves_keys: false };
    if !routing.map.is_ok {
        if !routing.reads_when_down {
            return Some(CommandError::text("ERR Script attempted to execute a command while the cluster is down"));
        }
        if writes {
            let text = "ERR Script attempted to execute a write command while the cluster is down and readonly";
            return Some(CommandError::text(text));
        }
    }
    match routing.map.route(slot.index() as u16, asked) {
        Route::HereIfPresent if uses_other_database(command, args) => return Some(ONE_DATABASE),
        Route::Here | Route::HereIfPresent => {}
        _ => return Some(NOT_LOCAL),
    }
    let first_slot = *script_slot?.get_or_insert(slot);
    if slot == first_slot { None } else { Some(CROSS) }
}

/// Unblocks the clients that wait for keys which another node serves now, and all clients if the cluster is down.
/// Called after a change of the map.
pub fn after_change(data: &Arc<Data>) {
    let published = data.published();
    let Some(routing) = &published.cluster else { return };
    let is_down = !routing.map.is_ok && !routing.reads_when_down;
    // A primary that is about to follow its successor redirects all. The change of role would end them with an error.
    let stays =
        |slot| if published.role == Role::Primary { routing.map.is_ours(slot) } else { routing.map.is_held_here(slot) };
    waiters::redirect(data, |slots, is_encrypted| {
        if is_down {
            return Some(CommandError::text("CLUSTERDOWN The cluster is down"));
        }
        let moved = slots.iter().find(|slot| !stays(slot.index() as u16))?;
        let number = moved.index() as u16;
        let route = match routing.map.owner(number) {
            Some(node) => Route::Moved(node),
            None => Route::Unserved,
        };
        let needs_other_port = is_encrypted != routing.encrypted;
        Some(error(routing, number, route, needs_other_port))
    });
}
