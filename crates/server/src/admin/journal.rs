//! JOURNAL: the requests of `quorate backup` and `quorate link`. Slots and entries have the binary form of `quorate-journal`.

mod apply;

use std::time::Duration;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, Arity, CommandError, Flags, Origin, Outcome};
use quorate_journal::{Details, Piece, PollReply, Position, PromotionAge, Record, Registration, SiteRecord};
use quorate_keyspace::{Db, Slot};
use quorate_stdx::codec::Wire as _;

use crate::admin::declaration::{ANY_STATE, Declaration, command, container, help};
use crate::control::cluster::read_piece;
use crate::data::clients::client::Kind;
use crate::data::journal::Report;
use crate::data::published::disk_room::DISK_FULL;
use crate::data::request::call::Cx;
use crate::data::request::call::functions::ServerRun;
use crate::data::table::table;

/// Most backups and links of one deployment.
const MOST_NAMES: usize = 64;
/// Most bytes of a name, and most characters of a problem.
const LONGEST_TEXT: usize = 1000;
/// Most bytes of a record, apart from its memo. A set of slots has the most.
const LONGEST_RECORD: u64 = 33 << 10;

const NO_PRIMARY: CommandError = CommandError::text("TRYAGAIN This server is no primary now");
const REPLACED: CommandError = CommandError::text("REPLACED A later process of this link serves the site");

const LOOKS: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::NO_MULTI);
const LOGS: Flags = LOOKS.and(Flags::EXCLUSIVE).and(Flags::MAY_REPLICATE);

/// It waits until no transaction over shards has a lock here. It lacks the flag WRITE, so that `+@write` doesn't grant it.
const fn writing(name: &'static str, arity: Arity, run: ServerRun) -> Declaration {
    command(Server, name, arity, LOGS.and(Flags::SKIP_SLOWLOG), run).reaches(|_| true)
}

pub(super) static COMMANDS: &[Declaration] =
    &[container(Server, "journal", SUBCOMMANDS)
        .about("7.2.0", "A container for the commands of backups and standbys.")];

static SUBCOMMANDS: &[Declaration] = &[
    writing("apply", AtLeast(5), apply::apply)
        .about("7.2.0", "Applies batches of a journal to slots, exactly once.")
        .arguments("slots from to entries?*"),
    writing("fence", Exactly(4), apply::fence)
        .about("7.2.0", "Stops the writes of a site whose standby was promoted.")
        .arguments("name term"),
    command(Server, "forget", Exactly(3), LOGS, register)
        .about("7.2.0", "Makes this shard forget a backup or a link.")
        .arguments("name"),
    writing("functions", Exactly(3), apply::functions)
        .about("7.2.0", "Replaces the function libraries of a standby.")
        .arguments("payload"),
    help(Server, "7.2.0", |cx, _| cx.help(HELP)),
    command(Server, "loading", Exactly(3), LOGS, loading)
        .about("7.2.0", "Makes a standby refuse reads during a copy.")
        .arguments("flag"),
    command(Server, "poll", AtLeast(2), LOOKS, poll)
        .about("7.2.0", "Returns the offset and the slots of this primary.")
        .arguments("details?"),
    command(Server, "positions", Exactly(2), LOOKS, positions)
        .about("7.2.0", "Returns the last batch that each slot has got."),
    command(Server, "register", AtLeast(5), LOGS, register)
        .about("7.2.0", "Makes this shard expect a backup or a link.")
        .arguments("name kind term derivations?"),
    writing("release", Exactly(2), apply::release).about("7.2.0", "Lets clients write to this shard of a standby."),
    command(Server, "report", Exactly(5), LOOKS.and(ANY_STATE), report)
        .about("7.2.0", "Tells this server the lag of a backup or a link.")
        .arguments("name lag problem"),
    command(Server, "site", Exactly(3), LOGS, site)
        .about("7.2.0", "Stores the role of this site for a link.")
        .arguments("record"),
    command(Server, "sites", Exactly(2), LOOKS, sites).about("7.2.0", "Returns the roles that links have stored."),
    command(Server, "value", Exactly(7), LOOKS, value)
        .about("7.2.0", "Returns a piece of a key of a standby.")
        .arguments("position db key name cursor"),
];

/// Follows a record from our primary, or from the source of a slot migration.
pub(super) fn on_ping(cx: &mut Cx<'_, '_>, text: &[u8]) {
    match Record::parse(text) {
        Some(record) if cx.origin == Origin::Replication => {
            let mut journal = cx.data.journal.lock();
            journal.logged.follow(&record);
            cx.data.journal.settle_record(&mut journal);
        }
        Some(record @ (Record::Take { .. } | Record::Reach { .. } | Record::Inherit { .. }))
            if cx.session.kind == Kind::Importer =>
        {
            cx.data.journal.lock().log(&cx.data.replog, &record);
        }
        _ => {}
    }
}

/// A request may have waited for exclusive access since it passed the gates.
fn require_lead(cx: &Cx<'_, '_>) -> Outcome {
    if cx.local.published.leads() { Ok(()) } else { Err(NO_PRIMARY) }
}

/// As [`require_lead`], writes must not be paused, and the log must have room for a record.
fn require_writable(cx: &Cx<'_, '_>) -> Outcome {
    require_lead(cx)?;
    if cx.local.published.is_paused(true) {
        return Err(NO_PRIMARY);
    }
    require_room(cx, LONGEST_RECORD)
}

fn require_room(cx: &Cx<'_, '_>, bytes: u64) -> Outcome {
    if !cx.data.admits_own_record(bytes) {
        return Err(DISK_FULL);
    }
    Ok(())
}

/// SITE record
fn site(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_writable(cx)?;
    require_room(cx, LONGEST_RECORD + args.at(2).len() as u64)?;
    let record = SiteRecord::decode(args.at(2)).ok_or(CommandError::Syntax)?;
    let name = word(record.link_name.as_bytes())?;
    let mut journal = cx.data.journal.lock();
    match journal.logged.sites.get(&name) {
        Some(stored) if !stored.gives_way_to(&record) => return Err(REPLACED),
        None if journal.logged.sites.len() >= MOST_NAMES => {
            return Err(CommandError::text("ERR 64 links have stored a role. Remove one with JOURNAL FORGET"));
        }
        _ => journal.log(&cx.data.replog, &Record::Site { name, record: Some(record) }),
    }
    drop(journal);
    cx.ok()
}

fn sites(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    require_lead(cx)?;
    let records = Vec::from_iter(cx.data.journal.lock().logged.sites.values().cloned());
    cx.bulk(&records.encode())
}

/// With `sync-replication`, the reply waits until the offset is committed. So a journal has no write that can be lost.
fn poll(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_lead(cx)?;
    if args.len() > 2 {
        return details(cx, args);
    }
    let data = cx.data;
    let history = cx.server().history.load().id();
    let journal = data.journal.lock();
    let keys = data.keys();
    let promoted = journal.promoted.map(|promotion| PromotionAge {
        micros: data.mono().since(promotion.at).as_micros() as u64,
        offset: promotion.offset,
    });
    let reply = PollReply { history, offset: data.replog.end(), promoted, service: journal.service.clone(), keys };
    cx.bulk(&reply.encode())
}

/// POLL DETAILS
fn details(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() != 3 || !args.is(2, "details") {
        return Err(CommandError::Syntax);
    }
    let journal = cx.data.journal.lock();
    let inherited = journal.logged.inherited.clone();
    cx.bulk(&Details { leaving_slots: journal.leaving_slots(), inherited, renamed: table().renamed_writes() }.encode())
}

/// LOADING 0|1
fn loading(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_writable(cx)?;
    let is_wanted = args.int_within(2, 0, 1, CommandError::Syntax)? == 1;
    let mut journal = cx.data.journal.lock();
    let is_loading = is_wanted && journal.is_standby();
    journal.log(&cx.data.replog, &Record::Loading { is_loading });
    cx.data.journal.settle(&mut journal);
    drop(journal);
    cx.ok()
}

fn positions(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    require_lead(cx)?;
    let journal = cx.data.journal.lock();
    let databases = cx.data.space.databases() as u32;
    let positions = journal.logged.positions_of(&journal.service.serves);
    cx.bulk(&(databases, positions).encode())
}

/// VALUE position db key name cursor
///
/// The requests of the reply build a copy of the key under `name`. The first cursor is empty. The key's slot must be at `position`,
/// so all pieces are of one value. An expired key counts, because only the journal removes it.
fn value(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_lead(cx)?;
    let position = Position::parse(args.at(2)).ok_or(CommandError::Syntax)?;
    let db = Db(args.int_within(3, 0, cx.data.space.databases() as i64 - 1, CommandError::Syntax)? as u16);
    let key = args.at(4);
    let data = cx.data;
    let view = cx.view(std::iter::once(key));
    let slot = Slot::of(key).index() as u16;
    let journal = data.journal.lock();
    let positions = journal.logged.positions_of(&journal.service.serves);
    drop(journal);
    if !positions.iter().any(|(at, slots)| *at == Some(position) && slots.has(slot)) {
        return Err(apply::CHANGED);
    }
    let piece = match view.peek_raw(db, key) {
        Some(entry) => read_piece(entry, args.at(5), args.at(6)).ok_or(CommandError::Syntax)?,
        None => Piece::default(),
    };
    drop(view);
    cx.bulk(&piece.encode())
}

/// A word that can stand in a line of INFO.
fn word(bytes: &[u8]) -> Result<String, CommandError> {
    let has_valid_length = (1..=LONGEST_TEXT).contains(&bytes.len());
    let is_valid = has_valid_length && bytes.iter().all(|byte| byte.is_ascii_graphic() && *byte != b',');
    if !is_valid {
        return Err(CommandError::text("ERR A name has 1 to 1000 printable characters, without spaces and commas"));
    }
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

fn term(args: Args<'_>, at: usize) -> Result<u64, CommandError> {
    Ok(args.int_within(at, 0, i64::MAX, CommandError::NotInteger)? as u64)
}

/// REGISTER name kind term [DERIVATIONS], and FORGET name. The reply is 1 if the name was known.
fn register(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_writable(cx)?;
    let is_able = args.len() > 5;
    if is_able && (args.len() > 6 || !args.is(5, "derivations")) {
        return Err(CommandError::Syntax);
    }
    let name = word(args.at(2))?;
    let registration = match args.get(3) {
        Some(kind) => Some(Registration { kind: word(kind)?, term: term(args, 4)? }),
        None => None,
    };
    let mut journal = cx.data.journal.lock();
    if registration.as_ref().is_some_and(|new| journal.logged.outdates(&name, new.term)) {
        return Err(REPLACED);
    }
    let is_known = journal.logged.registered.contains_key(&name);
    let is_new = registration.is_some() && !is_known;
    if is_new && journal.logged.registered.len() >= MOST_NAMES {
        return Err(CommandError::text(
            "ERR 64 backups and links are registered. Remove one with quorate backup forget",
        ));
    }
    if is_new {
        journal.reports.insert(name.clone(), Report { at: cx.now.mono, lag: Duration::ZERO, problem: String::new() });
    }
    journal.log(&cx.data.replog, &Record::Register { name: name.clone(), registration });
    journal.log(&cx.data.replog, &Record::ReadsDerivations { name, is_able });
    drop(journal);
    cx.data.publish(|_| {});
    cx.int(is_known.into())
}

/// REPORT name lag-ms problem
fn report(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let name = word(args.at(2))?;
    let lag = args.int_within(3, 0, 1 << 50, CommandError::NotInteger)?;
    let problem = String::from_utf8_lossy(args.at(4));
    let problem = problem.chars().take(LONGEST_TEXT).map(|c| if c.is_control() { ' ' } else { c }).collect();
    let journal = &mut *cx.data.journal.lock();
    journal.reports.insert(name, Report { at: cx.now.mono, lag: Duration::from_millis(lag as u64), problem });
    journal.reports.retain(|name, _| journal.logged.registered.contains_key(name));
    cx.ok()
}

static HELP: &[&str] = &[
    "RELEASE",
    "    Let clients write to this primary of a standby or of an unfinished restore, with the data that it has.",
    "FORGET <name>",
    "    Stop expecting the backup or link that INFO REPLICATION shows under this name.",
    "APPLY, FENCE, FUNCTIONS, LOADING, POLL, POSITIONS, REGISTER, REPORT, SITE, SITES, VALUE",
    "    Used by quorate backup and quorate link.",
];
