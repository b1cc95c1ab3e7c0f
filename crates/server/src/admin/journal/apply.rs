//! The writes of a journal to its target. They are logged in one MULTI with the slots' new position, so a failover or a restart
//! keeps both or neither.

use quorate_commands::{Args, CommandError, Origin, Outcome, Readers};
use quorate_journal::{Entry, Holder, Position, Record, Role};
use quorate_keyspace::{Db, Expiry, Scope, Slot};
use quorate_resp::{Protocol, Requests};
use quorate_stdx::Slots;
use quorate_stdx::codec::Wire as _;

use super::{REPLACED, require_writable, term, word};
use crate::admin::cluster::remove_keys;
use crate::data::journal;
use crate::data::request::call::{
    After, Cx, End, Job, gather, gather_effects, gather_notices, log_total_effects, run_data,
};
use crate::data::request::nested::run_nested;
use crate::data::request::{dispatch, gates};
use crate::data::table::Runner;
use crate::data::txn::intents;
use crate::data::waiters;

pub(super) const CHANGED: CommandError = CommandError::text("TRYAGAIN The slots have another owner or position");

/// APPLY slots from to [AS name holder] [entries ...]
///
/// Changes nothing unless all slots are at `from`. Both are positions or OPEN. `from` may also be EMPTY: open and without keys.
pub(super) fn apply(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let slots = Slots::decode(args.at(2)).ok_or(CommandError::Syntax)?;
    let from = position_argument(args, 3)?;
    let to = position_argument(args, 4)?;
    let first_entry = check_holder(cx, args, to)?;
    // Batches without writes come each second, and would use up the disk's reserve.
    let is_batch = to.is_some_and(|to| to.batch > 0);
    if is_batch && let Some(refusal) = cx.local.published.disk_room.refusal() {
        return Err(refusal);
    }
    let bytes = args.from(first_entry).concat();
    let entries = Entry::parse_all(&bytes).ok_or(CommandError::Syntax)?;
    check(cx, &slots, from, &entries)?;
    // A switch of the sites must tear no pipeline.
    if from.is_none() && to.is_some() && !cx.data.shares.drain(cx.now.mono) {
        intents::postpone_briefly(cx.data, cx.client, &mut cx.session);
        cx.local.after_command = After::Again;
        return Ok(());
    }
    let mut view = cx.access.exclusive().view(cx.scope);
    if args.is(3, "empty") && each_slot(&slots).any(|slot| view.count_in_all(slot) > 0) {
        return Err(CommandError::text("ERR The target has keys"));
    }
    drop(view);
    let scope =
        Scope { expiry: Expiry::Ignore, rng: cx.scope.rng.clone(), acting: cx.scope.acting.clone(), ..*cx.scope };
    cx.local.total_effects.clear();
    cx.local.logs_by_slot = cx.data.is_clustered;
    let played = play_all(cx, &scope, &slots, &entries);
    cx.local.logs_by_slot = false;
    let reached = if played.is_ok() { to } else { Some(Position::VOID) };
    log_position(cx, slots, reached);
    played.map_err(|why| CommandError::Bytes(format!("DIVERGED {}", why.trim_end()).into_bytes()))?;
    cx.ok()
}

/// Returns the index of the entries. None of them begins like the word AS.
fn check_holder(cx: &Cx<'_, '_>, args: Args<'_>, to: Option<Position>) -> Result<usize, CommandError> {
    let journal = cx.data.journal.lock();
    if args.len() < 8 || !args.is(5, "as") {
        return if to.is_none() && journal.logged.has_yielded() { Err(REPLACED) } else { Ok(5) };
    }
    let holder = Holder::decode(args.at(7)).ok_or(CommandError::Syntax)?;
    if journal.logged.admits(&word(args.at(6))?, holder) { Ok(8) } else { Err(REPLACED) }
}

/// `None` for OPEN and EMPTY.
fn position_argument(args: Args<'_>, at: usize) -> Result<Option<Position>, CommandError> {
    if args.is(at, "open") || args.is(at, "empty") {
        return Ok(None);
    }
    let position = Position::parse(args.at(at)).ok_or(CommandError::Syntax)?;
    Ok(Some(position))
}

pub(super) fn release(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    require_writable(cx)?;
    let mut journal = cx.data.journal.lock();
    for (name, record) in journal.logged.sites.clone() {
        if record.site.role != Role::Source {
            journal.log(&cx.data.replog, &Record::Site { name, record: None });
        }
    }
    drop(journal);
    log_position(cx, Slots::all(), None);
    cx.ok()
}

/// FENCE name term
///
/// Closes the open slots, if the shard knows this link from an earlier term. The reply is their number.
pub(super) fn fence(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_writable(cx)?;
    let name = word(args.at(2))?;
    let term = term(args, 3)?;
    let journal = cx.data.journal.lock();
    let served = if journal.logged.yields_to(&name, term) { journal.service.serves.clone() } else { Slots::none() };
    let positions = journal.logged.positions_of(&served);
    drop(journal);
    let open: Slots = positions.iter().filter(|(position, _)| position.is_none()).map(|(_, slots)| slots).sum();
    let count = open.len();
    log_position(cx, open, Some(Position::VOID));
    cx.int(count as i64)
}

/// FUNCTIONS payload
pub(super) fn functions(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_writable(cx)?;
    let restored = run(cx, Db(0), &[b"FUNCTION", b"RESTORE", args.at(2), b"FLUSH"]);
    cx.local.effects.clear();
    log_total_effects(cx.data, cx.local);
    restored.map_err(|why| CommandError::Bytes(why.trim_end().into()))?;
    cx.ok()
}

fn each_slot(slots: &Slots) -> impl Iterator<Item = Slot> {
    slots.iter().filter_map(|slot| Slot::new(slot.into()))
}

/// Finds all that can be refused before a key changes.
fn check(cx: &Cx<'_, '_>, slots: &Slots, from: Option<Position>, entries: &[Entry<'_>]) -> Outcome {
    require_writable(cx)?;
    if let Some(error) = gates::refuse_any_write(cx.data, &cx.local.published, cx.command, !entries.is_empty()) {
        return Err(error);
    }
    let journal = cx.data.journal.lock();
    let swaps = entries.iter().any(|entry| matches!(entry, Entry::Swap { .. }));
    let swaps_part_of_shard = swaps && *slots != journal.shard;
    let is_at_from = journal.logged.positions_of(slots).iter().all(|(position, _)| *position == from);
    if !slots.are_in(&journal.service.serves) || !is_at_from || swaps_part_of_shard {
        return Err(CHANGED);
    }
    if entries.iter().any(|entry| entry.databases() as usize > cx.data.space.databases()) {
        return Err(CommandError::text(
            "ERR The source uses more databases. Raise databases or cluster-databases here",
        ));
    }
    let limit = cx.local.published.memory.max;
    let used = cx.data.memory.used().saturating_sub(cx.data.memory.of_clients());
    let is_far_over_limit = limit > 0 && used > limit + limit / 4;
    // The source of a full cache evicts at its own limit, and its deletions must get through.
    let begins_with_write = matches!(entries, [Entry::Write { .. }, ..]);
    if is_far_over_limit && begins_with_write {
        return Err(CommandError::text("OOM The data of the source don't fit. Raise maxmemory here, or add shards"));
    }
    Ok(())
}

/// Logs the gathered effects with the new position.
fn log_position(cx: &mut Cx<'_, '_>, slots: Slots, position: Option<Position>) {
    let record = Record::Reach { slots, position };
    let mut journal = cx.data.journal.lock();
    if journal.logged.follow(&record) {
        let last_db = cx.local.total_effects.recorded().last().map(|(db, _)| db);
        let db = last_db.or(cx.data.replog.selected()).unwrap_or_default();
        cx.local.total_effects.record_wire(db, &journal::request(&record));
    }
    cx.data.journal.settle_record(&mut journal);
    let is_standby = journal.is_standby();
    drop(journal);
    cx.local.effects.clear();
    if is_standby {
        // A fence can't wait for them. They would run when the site opens again, over newer writes.
        cx.data.shares.drop_prepared(cx.data, cx.local.worker);
    }
    log_total_effects(cx.data, cx.local);
    if is_standby != cx.local.published.is_standby {
        cx.local.stats.dirty.add(1);
        cx.data.publish(|_| {});
        // A blocked client would take the elements that the journal brings.
        waiters::redirect(cx.data, |_, _| is_standby.then_some(gates::STANDBY));
    }
}

/// Stops at the first entry that fails.
fn play_all(cx: &mut Cx<'_, '_>, scope: &Scope, slots: &Slots, entries: &[Entry<'_>]) -> Result<(), String> {
    for entry in entries {
        match entry {
            Entry::Write { db, request, .. } => write(cx, scope, slots, Db(*db), request)?,
            Entry::Swap { dbs: (first, second) } => {
                run(cx, Db(0), &[b"SWAPDB", first.to_string().as_bytes(), second.to_string().as_bytes()])?
            }
            Entry::Clear { slots: cleared, db } => clear(cx, &cleared.intersection(slots), db.map(Db))?,
        }
    }
    Ok(())
}

/// Removes the keys of these slots from one database, or from all.
fn clear(cx: &mut Cx<'_, '_>, slots: &Slots, only_db: Option<Db>) -> Result<(), String> {
    let space = &cx.data.space;
    let mut dbs = Vec::from_iter((0..space.databases()).map(|number| Db(number as u16)));
    dbs.retain(|db| only_db.is_none_or(|only| only == *db) && space.len(*db) > 0);
    let journal = cx.data.journal.lock();
    let is_whole_shard = *slots == journal.shard;
    // The backup would take a flush that a restore repeats for a new one, and `--before-flush` would end in the middle of that restore.
    let may_flush = dbs.is_empty() || !journal.logged.is_backed_up_source();
    drop(journal);
    if is_whole_shard && may_flush && dispatch::is_known(Args::new(&[b"FLUSHDB"])) {
        for db in dbs {
            run(cx, db, &[b"FLUSHDB"])?;
        }
        return Ok(());
    }
    cx.local.effects.clear();
    let lazily = true;
    for slot in each_slot(slots) {
        remove_keys(cx, slot, dbs.iter().copied(), lazily);
    }
    cx.local.stats.dirty.add(cx.local.effects.dirty() as i64);
    gather(cx.local, Db(0), Args::new(&[b"DEL"]));
    Ok(())
}

/// Runs a command on keys as a replica would.
fn write(cx: &mut Cx<'_, '_>, scope: &Scope, slots: &Slots, db: Db, request: &[u8]) -> Result<(), String> {
    let mut requests = Requests::new(request);
    let words = match requests.read() {
        Some(parsed) if request.starts_with(b"*") && parsed.bytes.len() == request.len() => parsed.words,
        _ => return Err("An entry is no request".to_owned()),
    };
    let args = Args::new(&words);
    let command = dispatch::resolve(args).map_err(|error| error.to_string())?;
    let spec = command.spec;
    let keys = command.spec.key_indices(args);
    let is_within = keys.iter().all(|at| slots.has(Slot::of(args.at(*at)).index() as u16));
    let run = match command.runner {
        Runner::Data(run) if is_within => run,
        _ => return Err(format!("{} needs more than the keys of these slots", command.full_name)),
    };
    let job =
        Job { spec, run, args, db, protocol: Protocol::Resp2, origin: Origin::Replication, output_limit: usize::MAX };
    let start = cx.out.len();
    let mut view = cx.access.exclusive().view(scope);
    let end = run_data(&mut view, cx.local, &job, cx.out);
    if matches!(end, End::Failed) {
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
            cx.local.total_effects.record_wire(db, request);
        }
    }
    cx.local.ready_keys.extend(view.take_ready());
    Ok(())
}

/// Runs a command of the server as a replica would.
fn run(cx: &mut Cx<'_, '_>, db: Db, words: &[&[u8]]) -> Result<(), String> {
    let command = dispatch::resolve(Args::new(words)).map_err(|error| error.to_string())?;
    let start = cx.out.len();
    let selected = std::mem::replace(&mut cx.session.db, db);
    run_nested(cx, command, Args::new(words), Origin::Replication, Readers::All);
    cx.session.db = selected;
    let reply = cx.out.split_off(start);
    match reply.strip_prefix(b"-") {
        Some(error) => Err(String::from_utf8_lossy(error).into_owned()),
        None => Ok(()),
    }
}
