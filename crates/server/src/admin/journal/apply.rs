//! The writes of a journal to its target. They are logged in one MULTI with the slots' new position, so a failover or a restart
//! keeps both or neither.

use quorate_commands::{Args, CommandError, Origin, Outcome, Readers};
use quorate_journal::{Entry, Position, Record};
use quorate_keyspace::{Db, Expiry, Scope, Slot};
use quorate_resp::{Protocol, Requests};
use quorate_stdx::Slots;
use quorate_stdx::codec::Wire as _;

use super::{require_lead, term, word};
use crate::admin::cluster::remove_keys;
use crate::data::journal;
use crate::data::request::call::{Cx, End, Job, gather, gather_effects, gather_notices, log_total, run_data};
use crate::data::request::nested::run_nested;
use crate::data::request::{dispatch, gates};
use crate::data::table::Runner;
use crate::data::waiters;

const CHANGED: CommandError = CommandError::text("TRYAGAIN The slots have another owner or position");

/// APPLY slots from to [entries ...]
///
/// Changes nothing unless all slots are at `from`. Both are positions or OPEN. `from` may also be EMPTY: open and without keys.
pub(super) fn apply(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let slots = Slots::decode(args.at(2)).ok_or(CommandError::Syntax)?;
    let position = |at| match args.is(at, "open") || args.is(at, "empty") {
        true => Ok(None),
        false => Position::parse(args.at(at)).map(Some).ok_or(CommandError::Syntax),
    };
    let from = position(3)?;
    let to = position(4)?;
    let bytes = args.from(5).concat();
    let entries = Entry::parse_all(&bytes).ok_or(CommandError::Syntax)?;
    check(cx, &slots, from, &entries)?;
    let mut view = cx.access.exclusive().view(cx.scope);
    if args.is(3, "empty") && each(&slots).any(|slot| view.count_in_all(slot) > 0) {
        return Err(CommandError::text("ERR The target has keys"));
    }
    drop(view);
    let scope =
        Scope { expiry: Expiry::Ignore, rng: cx.scope.rng.clone(), acting: cx.scope.acting.clone(), ..*cx.scope };
    cx.local.total.clear();
    cx.local.by_slot = cx.data.is_clustered;
    let played = entries.iter().try_for_each(|entry| play(cx, &scope, &slots, entry));
    cx.local.by_slot = false;
    reach(cx, slots, if played.is_ok() { to } else { Some(Position::VOID) });
    played.map_err(|why| CommandError::Bytes(format!("DIVERGED {}", why.trim_end()).into_bytes()))?;
    cx.ok()
}

pub(super) fn release(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    require_lead(cx, true)?;
    reach(cx, Slots::all(), None);
    cx.ok()
}

/// FENCE name term
///
/// Closes the open slots, if the shard knows this link from an earlier term. The reply is their number.
pub(super) fn fence(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_lead(cx, true)?;
    let name = word(args.at(2))?;
    let term = term(args, 3)?;
    let journal = cx.data.journal.lock();
    let served = if journal.logged.yields_to(&name, term) { journal.service.serves.clone() } else { Slots::none() };
    let positions = journal.logged.positions_of(&served);
    drop(journal);
    let open: Slots = positions.iter().filter(|(position, _)| position.is_none()).map(|(_, slots)| slots).sum();
    let count = open.len();
    reach(cx, open, Some(Position::VOID));
    cx.int(count as i64)
}

/// FUNCTIONS payload
pub(super) fn functions(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_lead(cx, true)?;
    let restored = run(cx, 0, &[b"FUNCTION", b"RESTORE", args.at(2), b"FLUSH"]);
    cx.local.effects.clear();
    log_total(cx.data, cx.local);
    restored.map_err(|why| CommandError::Bytes(why.trim_end().into()))?;
    cx.ok()
}

fn each(slots: &Slots) -> impl Iterator<Item = Slot> {
    slots.iter().filter_map(|slot| Slot::new(slot.into()))
}

/// Finds all that can be refused before a key changes.
fn check(cx: &Cx<'_, '_>, slots: &Slots, from: Option<Position>, entries: &[Entry<'_>]) -> Outcome {
    require_lead(cx, true)?;
    if let Some(error) = gates::refuse_any_write(cx.data, &cx.local.published, cx.command, !entries.is_empty()) {
        return Err(error);
    }
    let journal = cx.data.journal.lock();
    let most = cx.local.published.memory.max;
    let swaps = entries.iter().any(|entry| matches!(entry, Entry::Swap { .. }));
    let is_there = journal.logged.positions_of(slots).iter().all(|(position, _)| *position == from);
    if !slots.are_in(&journal.service.serves) || !is_there || (swaps && *slots != journal.shard) {
        return Err(CHANGED);
    }
    if entries.iter().any(|entry| entry.databases() as usize > cx.data.space.databases()) {
        return Err(CommandError::text(
            "ERR The source uses more databases. Raise databases or cluster-databases here",
        ));
    }
    // The source of a full cache evicts at its own limit, and its deletions must get through.
    if most > 0 && cx.data.memory.used() > most + most / 4 && matches!(entries, [Entry::Write { .. }, ..]) {
        return Err(CommandError::text("OOM The data of the source don't fit. Raise maxmemory here, or add shards"));
    }
    Ok(())
}

/// Logs the gathered effects with the new position.
fn reach(cx: &mut Cx<'_, '_>, slots: Slots, position: Option<Position>) {
    let record = Record::Reach { slots, position };
    let mut journal = cx.data.journal.lock();
    if journal.logged.follow(&record) {
        let db = cx.local.total.recorded().last().map(|(db, _)| db).or(cx.data.replog.selected());
        cx.local.total.record_wire(db.unwrap_or_default(), &journal::request(&record));
    }
    let is_standby = journal.is_standby();
    drop(journal);
    cx.local.effects.clear();
    log_total(cx.data, cx.local);
    if is_standby != cx.local.published.is_standby {
        cx.local.stats.dirty.add(1);
        cx.data.publish(|_| {});
        // A blocked client would take the elements that the journal brings.
        waiters::redirect(cx.data, |_, _| is_standby.then_some(gates::STANDBY));
    }
}

fn play(cx: &mut Cx<'_, '_>, scope: &Scope, slots: &Slots, entry: &Entry<'_>) -> Result<(), String> {
    match entry {
        Entry::Write { db, request, .. } => write(cx, scope, slots, Db(*db), request),
        Entry::Swap { dbs } => run(cx, 0, &[b"SWAPDB", dbs.0.to_string().as_bytes(), dbs.1.to_string().as_bytes()]),
        Entry::Clear { slots: cleared, db } => {
            let cleared = cleared.common(slots);
            let space = &cx.data.space;
            let mut dbs = Vec::from_iter((0..space.databases()).map(|number| Db(number as u16)));
            dbs.retain(|other| db.is_none_or(|db| db == other.0) && space.len(*other) > 0);
            if cleared == cx.data.journal.lock().shard && dispatch::is_known(Args::new(&[b"FLUSHDB"])) {
                for db in dbs {
                    run(cx, db.0, &[b"FLUSHDB"])?;
                }
                return Ok(());
            }
            cx.local.effects.clear();
            for slot in each(&cleared) {
                remove_keys(cx, slot, dbs.iter().copied(), true);
            }
            cx.local.stats.dirty.add(cx.local.effects.dirty() as i64);
            gather(cx.local, Db(0), Args::new(&[b"DEL"]));
            Ok(())
        }
    }
}

/// Runs a command on keys as a replica would.
fn write(cx: &mut Cx<'_, '_>, scope: &Scope, slots: &Slots, db: Db, request: &[u8]) -> Result<(), String> {
    let mut requests = Requests::new(request);
    let parsed = requests.read().filter(|parsed| request.starts_with(b"*") && parsed.bytes.len() == request.len());
    let words = parsed.ok_or("An entry is no request")?.words;
    let args = Args::new(&words);
    let command = dispatch::resolve(args).map_err(|error| error.to_string())?;
    let spec = command.spec;
    let keys = command.spec.key_indices(args);
    let is_within = keys.iter().all(|at| slots.has(Slot::of(args.at(*at)).index() as u16));
    let (Runner::Data(run), true) = (command.runner, is_within) else {
        return Err(format!("{} needs more than the keys of these slots", command.full_name));
    };
    let job = Job { spec, run, args, db, protocol: Protocol::Resp2, origin: Origin::Replication, limit: usize::MAX };
    let start = cx.out.len();
    let mut view = cx.access.exclusive().view(scope);
    if matches!(run_data(&mut view, cx.local, &job, cx.out), End::Failed) {
        return Err(format!("{} fails: {}", command.full_name, String::from_utf8_lossy(&cx.out[start + 1..])));
    }
    cx.out.truncate(start);
    cx.local.stats.dirty.add(cx.local.effects.dirty() as i64);
    // The effects of a command on several slots are rewritten slot by slot.
    if keys.len() > 1 {
        gather_effects(&mut view, cx.local, db, args);
    } else {
        gather_notices(&mut view, cx.local);
        if cx.data.replog.is_on() {
            cx.local.total.record_wire(db, request);
        }
    }
    cx.local.ready.extend(view.take_ready());
    Ok(())
}

/// Runs a command of the server as a replica would.
fn run(cx: &mut Cx<'_, '_>, db: u16, words: &[&[u8]]) -> Result<(), String> {
    let command = dispatch::resolve(Args::new(words)).map_err(|error| error.to_string())?;
    let start = cx.out.len();
    let selected = std::mem::replace(&mut cx.session.db, Db(db));
    run_nested(cx, command, Args::new(words), Origin::Replication, Readers::All);
    cx.session.db = selected;
    cx.out.split_off(start).strip_prefix(b"-").map_or(Ok(()), |error| Err(String::from_utf8_lossy(error).into_owned()))
}
