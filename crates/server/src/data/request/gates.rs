//! The checks that a request must pass before its command runs (gates), in their order.
//!
//! They read only the published state. That changes only while every network thread is quiet, so the result of a check
//! holds until the command is done. A thread is quiet while it waits for exclusive access, so `dispatch.rs` repeats the checks then.

use std::borrow::Cow;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_commands::{Args, CommandError, Flags, Special, Split};

use crate::data::clients::client::{Closing, Kind, Session};
use crate::data::clients::transaction::Queued;
use crate::data::published::disk_room::{DOES_NOT_FIT, DiskRoom};
use crate::data::published::{Loading, Published, Role};
use crate::data::request::guard::{self, Refusal};
use crate::data::request::route::relay;
use crate::data::request::route::{self, Verdict};
use crate::data::request::shares;
use crate::data::routing::Routing;
use crate::data::scripts::script_flags::flags_of;
use crate::data::state::Data;
use crate::data::table::Command;
use crate::os::clock::unix_now;

/// Bytes sent to an unauthenticated client before it is disconnected. That is enough for about a hundred thousand
/// NOAUTH errors. A client that reads none of them can't leave more than that in the sockets on the way.
const STRANGERS_TOTAL_BYTES: u64 = 4 << 20;

/// Shortest time between two warnings about HTTP requests. A web page can send any number of them.
const HTTP_WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub const OUT_OF_MEMORY: CommandError = CommandError::text("OOM command not allowed when used memory > 'maxmemory'.");
pub const PRIMARY_DOWN: CommandError =
    CommandError::text("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.");

pub const STANDBY: CommandError = CommandError::text(
    "READONLY You can't write against a standby, or during a restore. quorate status shows the reason",
);

pub const STANDBY_LOADS: &str = "LOADING The standby is loading a copy of its source. See quorate link status";

pub const VALKEY_IGNORES_SWAP: &str =
    "ERR A replica runs Valkey, which would ignore SWAPDB in a cluster. Nothing was done";

/// Whether an unknown command is a line of an HTTP request. A web page can make a browser send one to any address that
/// the browser reaches, with commands in its body. A proxy may omit the space behind `Host:`.
#[cold]
pub fn is_http(name: &[u8]) -> bool {
    let starts_with = |text: &[u8]| name.get(..text.len()).is_some_and(|start| start.eq_ignore_ascii_case(text));
    name.eq_ignore_ascii_case(b"post") || starts_with(b"host:")
}

/// Warns that the connection from `address` is closed because of an HTTP request.
#[cold]
pub fn warn_of_http(address: &str) {
    static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned_at = WARNED_AT.lock();
    if warned_at.is_some_and(|at| at.elapsed() < HTTP_WARNING_INTERVAL) {
        return;
    }
    *warned_at = Some(Instant::now());
    crate::os::log::warning(&format!(
        "Possible SECURITY ATTACK detected: {address} sent an HTTP request (POST or Host:), and its connection is closed. A web \
         page may be using a browser to run commands here. Let only trusted hosts reach this port, and set a password."
    ));
}

/// The result of the gates.
pub enum Gate {
    Open,
    /// It is refused with this error.
    Refused(CommandError),
    /// The ACL rules of the client's user forbid it.
    Denied(Refusal),
    /// It has to wait while CLIENT PAUSE, a failover or the leader lease holds it back.
    Wait,
    /// Its slot is being migrated: it may run if its keys are here.
    OpenIfPresent,
    /// Another node serves its slot, or none does.
    Elsewhere(CommandError),
    /// The new primary has to answer it: see `relay.rs`.
    Relay,
}

#[derive(Clone, Copy)]
pub struct Asked<'a> {
    pub args: Args<'a>,
    /// Memory is over `maxmemory`, and nothing can be evicted.
    pub is_out_of_memory: bool,
}

/// Runs all checks.
#[inline]
pub fn pass(data: &Data, published: &Published, session: &mut Session, command: &Command, asked: Asked<'_>) -> Gate {
    if !session.unrestricted
        && let Some(refused) = pass_guard(published, session, command, asked)
    {
        return refused;
    }
    // On a healthy primary there is usually nothing else to check.
    if published.fast_path && is_ordinary(session, asked) {
        return Gate::Open;
    }
    if let Some(routing) = &published.cluster
        && session.kind != Kind::Primary
    {
        return pass_in_cluster(data, published, routing, session, command, asked);
    }
    if session.routing.redirect {
        match route::judge_on_replica(data, published, session, command, asked.args) {
            Verdict::Refused(error) => return Gate::Elsewhere(error),
            Verdict::Held => return Gate::Wait,
            Verdict::Here | Verdict::IfPresent => {}
        }
    }
    pass_slowly(data, published, session, command, asked)
}

/// Whether neither a lack of memory nor the kind of its client can keep a request from running.
#[inline(always)]
fn is_ordinary(session: &Session, asked: Asked<'_>) -> bool {
    !asked.is_out_of_memory && !session.is_subscriber() && session.kind == Kind::Normal
}

/// The error for a command that a directive forbids.
macro_rules! not_allowed {
    ($name:literal, $directive:literal) => {
        concat!(
            "ERR ",
            $name,
            " command not allowed. If the ",
            $directive,
            " option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in ",
            "the configuration file, and then restart the server."
        )
    };
}

pub const DEBUG_NOT_ALLOWED: &str = not_allowed!("DEBUG", "enable-debug-command");
const MODULE_NOT_ALLOWED: &str = not_allowed!("MODULE", "enable-module-command");

/// The error if the configuration forbids the command to this client.
#[cold]
pub fn refuse_protected(
    data: &Data,
    published: &Published,
    session: &Session,
    command: &Command,
) -> Option<CommandError> {
    let (permission, text) = match command.full_name.as_str() {
        "debug" => (published.debug_command, DEBUG_NOT_ALLOWED),
        "module|load" | "module|loadex" | "module|unload" => {
            (data.config.load().general.module_command, MODULE_NOT_ALLOWED)
        }
        _ => return None,
    };
    if permission.allows(session.peer.is_local()) { None } else { Some(CommandError::text(text)) }
}

/// The error for a client that must log in first. Also closes the connection if it has had too many of them.
pub fn turn_away(published: &Published, session: &mut Session, command: &Command) -> Option<CommandError> {
    if !session.is_stranger(published) || command.spec.flags.has(Flags::NO_AUTH) {
        return None;
    }
    if session.traffic.bytes_out > STRANGERS_TOTAL_BYTES {
        session.closing = Some(Closing::AfterReplies);
    }
    Some(CommandError::text("NOAUTH Authentication required."))
}

/// Checks the login and the ACL rules of the user.
#[cold]
fn pass_guard(published: &Published, session: &mut Session, command: &Command, asked: Asked<'_>) -> Option<Gate> {
    if let Some(error) = turn_away(published, session, command) {
        return Some(Gate::Refused(error));
    }
    match guard::judge(session, command, asked.args)? {
        // Queued commands are checked again when they run.
        Refusal::Reaches(_) if session.transaction.is_some() => None,
        refusal => Some(Gate::Denied(refusal)),
    }
}

/// Checks on a node of a cluster: first, which node serves the request's slot.
fn pass_in_cluster(
    data: &Data,
    published: &Published,
    routing: &Routing,
    session: &mut Session,
    command: &Command,
    asked: Asked<'_>,
) -> Gate {
    if session.kind == Kind::Importer {
        return pass_import(data, published, routing, session, command, asked);
    }
    let open = match route::judge(data, routing, session, command, asked.args) {
        Verdict::Here => Gate::Open,
        Verdict::IfPresent => Gate::OpenIfPresent,
        // The migration waits for the share.
        Verdict::Held if shares::running_share(session).is_some() => Gate::Open,
        Verdict::Held => return Gate::Wait,
        Verdict::Refused(error) => return Gate::Elsewhere(error),
    };
    if published.gates_open && is_ordinary(session, asked) {
        return open;
    }
    match pass_slowly(data, published, session, command, asked) {
        Gate::Open => open,
        other => other,
    }
}

/// Whether over 90 % of `maxmemory` are in use, and no keys are evicted to make room for slots.
fn lacks_room(data: &Data, published: &Published) -> bool {
    let limit = published.memory.max;
    let used = data.memory.used().saturating_sub(data.memory.of_clients());
    limit > 0 && used > limit / 10 * 9 && !data.config.load().evicts_for_slots()
}

/// Checks for a node that sends us slots: the migration must still be under way.
fn pass_import(
    data: &Data,
    published: &Published,
    routing: &Routing,
    session: &Session,
    command: &Command,
    asked: Asked<'_>,
) -> Gate {
    if let Some(error) = route::refuse_import(routing, session, command, asked.args) {
        return Gate::Refused(error);
    }
    if data.txn.awaits_flush(data) {
        let text = "ERR The node is about to flush or swap a database, and takes no slots now";
        return Gate::Refused(CommandError::text(text));
    }
    if routing.is_balanced && command.spec.flags.has(Flags::DENY_OOM) && lacks_room(data, published) {
        return Gate::Refused(CommandError::text("OOM The node uses 90 % of its maxmemory, and takes no more slots"));
    }
    pass_slowly(data, published, session, command, asked)
}

#[cold]
fn pass_slowly(data: &Data, published: &Published, session: &Session, command: &Command, asked: Asked<'_>) -> Gate {
    if session.kind == Kind::Primary {
        return Gate::Open;
    }
    let Asked { args, is_out_of_memory } = asked;
    let flags = effective_flags(data, command, args);
    let has = |flag| flags.has(flag) || exec_runs_any(data, session, command, flag);
    let writes = has(Flags::WRITE);
    let uses_keys = !flags.any(Flags::ADMIN) && flags.any(Flags::WRITE.and(Flags::READONLY));
    if matches!(session.kind, Kind::Monitor | Kind::Replica) && uses_keys {
        return Gate::Refused(CommandError::text("ERR Replica can't interact with the keyspace"));
    }
    if published.is_standby && changes_standby(data, session, command, args) {
        return Gate::Refused(STANDBY);
    }
    if is_out_of_memory && has(Flags::DENY_OOM) && !runs_nothing(session, command) {
        return Gate::Refused(OUT_OF_MEMORY);
    }
    let only_listens = session.protocol == quorate_resp::Protocol::Resp2 && session.is_subscriber();
    // On a replica, and while loading, the client port lets only requests without data get this far.
    let needs_no_data =
        session.port_session.is_some() && (published.role != Role::Primary || published.loading != Loading::No);
    if let Some(error) = refuse_any_write(data, published, command, writes)
        && !(needs_no_data && only_listens)
    {
        return relay::divert(data, published, session, command, args).unwrap_or(Gate::Refused(error));
    }
    if only_listens && !allowed_in_subscription(command) {
        return Gate::Refused(not_in_subscription(command));
    }
    if let Role::Replica(replica) = &published.role
        && !replica.gates_open
        && !needs_no_data
    {
        if let Some(diverted) = relay::divert(data, published, session, command, args) {
            return diverted;
        }
        if published.refuses_stale()
            && !always_has(session, command, flags, Flags::STALE)
            && !is_download(session, command)
        {
            return Gate::Refused(PRIMARY_DOWN);
        }
    }
    if is_kept_by_loading(published, session, command, flags) && !needs_no_data {
        return Gate::Refused(CommandError::text("LOADING Redis is loading the dataset in memory"));
    }
    // Monitors count the keys to watch the copy.
    if data.journal.is_loading() && has(Flags::READONLY) && !needs_no_data && command.spec.name != "dbsize" {
        return Gate::Refused(CommandError::text(STANDBY_LOADS));
    }
    let may_write = writes || has(Flags::MAY_REPLICATE);
    if may_write && published.disk_room != DiskRoom::Ample && exceeds_disk(data, published, session, command, args) {
        return Gate::Refused(DOES_NOT_FIT);
    }
    pass_pauses(data, published, session, command, may_write, || has(Flags::READONLY))
}

/// Whether an operator asks for a snapshot, as with `redis-cli --rdb`.
fn is_download(session: &Session, command: &Command) -> bool {
    command.spec.name == "sync" && session.introduction.as_ref().is_some_and(|introduction| introduction.rdb_only)
}

/// Whether the log would no longer fit on the disk with this request.
#[cold]
fn exceeds_disk(data: &Data, published: &Published, session: &Session, command: &Command, args: Args<'_>) -> bool {
    /// About the bytes that RESP adds to a word.
    const FRAMING: usize = 8;
    // With full replicas, our own disk may not be measured.
    if published.role != Role::Primary || published.disk_room == DiskRoom::ReplicasFull || session.is_observer {
        return false;
    }
    let size = |words: &[&[u8]]| words.iter().map(|word| (word.len() + FRAMING) as u64).sum::<u64>();
    // The file has only the length of a message.
    let own = if matches!(command.spec.split, Split::Message { .. }) { 0 } else { size(args.words()) };
    let queued: u64 = run_by_exec(session, command).iter().map(|queued| size(&queued.words())).sum();
    !data.fits_on_disk(own + queued)
}

/// The last checks: whether the sync set, a failover, the clock or CLIENT PAUSE holds a request back.
#[inline]
fn pass_pauses(
    data: &Data,
    published: &Published,
    session: &Session,
    command: &Command,
    may_write: bool,
    is_read: impl Fn() -> bool,
) -> Gate {
    // The hello message of a Sentinel may be what ends the pause.
    let is_hello = session.is_observer && command.spec.split == Split::Message { is_sharded: false };
    // Clients whose replies don't wait may read old data.
    let reads = session.durability.waits_for_replicas != Some(false) && is_read();
    if published.held
        && let Some(gate) = pass_sync_set(data, may_write && !is_hello, reads)
    {
        return gate;
    }
    // A change of roles would make the outcome of a read unknown whose reply waits for replicas.
    let may_be_held =
        published.handover && reads && session.durability.waits_for_replicas.unwrap_or(data.commit_point.is_on());
    // A primary that has returned empty would deny keys that its replicas have.
    let may_lack_data = published.held && reads && data.is_unconfirmed.load(Ordering::Relaxed) && data.space.is_empty();
    let may_hide_keys = published.awaits_clock() && is_read();
    let waits_like_a_write = may_write || may_be_held || may_lack_data || may_hide_keys;
    if !published.is_paused(waits_like_a_write) {
        return Gate::Open;
    }
    let is_exempt = session.kind == Kind::Replica || is_hello || is_held_for_own_migrate(data, published, session);
    if is_exempt { Gate::Open } else { Gate::Wait }
}

/// The flags that a script or function declares, or else those of the command.
#[inline]
fn effective_flags(data: &Data, command: &Command, args: Args<'_>) -> Flags {
    flags_of(data, command, args).unwrap_or(command.spec.flags)
}

fn is_kept_by_loading(published: &Published, session: &Session, command: &Command, flags: Flags) -> bool {
    match published.loading {
        Loading::No => false,
        Loading::Blocking => !always_has(session, command, flags, Flags::LOADING),
        Loading::Async => flags.has(Flags::NO_ASYNC_LOADING),
    }
}

/// The verdict for a request about data, if the sync set doesn't let this primary lead.
fn pass_sync_set(data: &Data, writes: bool, reads: bool) -> Option<Gate> {
    match data.commit_point.refusal(data) {
        Some(error) if writes || reads => Some(Gate::Refused(error)),
        // The reply would wait anyway, and could no longer become a refusal.
        _ if reads && data.commit_point.closed_reason().is_some() => Some(Gate::Wait),
        _ if writes || reads => {
            let error = data.commit_point.missing_copy(data)?;
            let can_answer = !writes && data.commit_point.may_show_log(data, data.replog.end());
            if can_answer { None } else { Some(Gate::Refused(error)) }
        }
        _ => None,
    }
}

/// Whether writes are held back only for the MIGRATE of this client.
fn is_held_for_own_migrate(data: &Data, published: &Published, session: &Session) -> bool {
    session.durability.export_deadline.is_some()
        && session.last_command.is_some_and(|command| command.spec.special == Special::Migrate)
        && !published.handover
        && published.pause.is_none_or(|pause| unix_now() >= pause.until)
        && data.fence.is_held_only_by(quorate_keyspace::HoldReason::Export)
}

/// Whether CLIENT PAUSE holds our primary's stream back at this command. A failover doesn't: a server that hands over
/// has no primary.
#[inline]
pub fn holds_stream(data: &Data, published: &Published, session: &Session, command: &Command, args: Args<'_>) -> bool {
    let Some(pause) = published.pause else { return false };
    let flags = effective_flags(data, command, args);
    let has = |flag| flags.has(flag) || exec_runs_any(data, session, command, flag);
    unix_now() < pause.until && (pause.all || has(Flags::WRITE) || has(Flags::MAY_REPLICATE))
}

/// Whether EXEC would run a command with this flag. Scripts may declare that they don't write.
fn exec_runs_any(data: &Data, session: &Session, command: &Command, flag: Flags) -> bool {
    let has_flag = |queued: &Queued| effective_flags(data, queued.command, Args::new(&queued.words())).has(flag);
    run_by_exec(session, command).iter().any(has_flag)
}

/// The queued commands that this command would run: none unless it is EXEC.
#[inline]
fn run_by_exec<'s>(session: &'s Session, command: &Command) -> &'s [Queued] {
    if command.spec.special == Special::Exec { session.queued_commands() } else { &[] }
}

/// Whether it is an EXEC after the change of a watched key.
fn runs_nothing(session: &Session, command: &Command) -> bool {
    let is_broken = session.watch.as_ref().is_some_and(|watch| watch.changed_flag.load(Ordering::Acquire));
    is_broken && command.spec.special == Special::Exec
}

/// Whether a command has a flag. EXEC has it only if all queued commands do.
fn always_has(session: &Session, command: &Command, flags: Flags, flag: Flags) -> bool {
    flags.has(flag) && run_by_exec(session, command).iter().all(|queued| queued.command.spec.flags.has(flag))
}

/// Whether a standby must refuse a request. A slot that moved key by key would leave its position behind.
#[cold]
pub(crate) fn changes_standby(data: &Data, session: &Session, command: &Command, args: Args<'_>) -> bool {
    if matches!(session.kind, Kind::Importer | Kind::Primary) {
        return false;
    }
    if command.spec.special == Special::SetSlot {
        return args.is(3, "migrating") || args.is(3, "importing");
    }
    effective_flags(data, command, args).has(Flags::WRITE) || exec_runs_any(data, session, command, Flags::WRITE)
}

/// The error if a client may not write now.
pub(crate) fn refuse_write(
    data: &Data,
    published: &Published,
    command: &Command,
    writes: bool,
) -> Option<CommandError> {
    if writes && published.is_standby {
        return Some(STANDBY);
    }
    refuse_any_write(data, published, command, writes)
}

/// The same for a journal or a slot migration.
pub(crate) fn refuse_any_write(
    data: &Data,
    published: &Published,
    command: &Command,
    writes: bool,
) -> Option<CommandError> {
    let is_primary = matches!(published.role, Role::Primary);
    let reports_disk_errors = is_primary && (writes || command.spec.special == Special::Ping);
    if reports_disk_errors && published.refuses_writes_after_failed_save() {
        return Some(CommandError::text(
            "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands \
             that may modify the data set are disabled, because this instance is configured to report errors during \
             writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for \
             details about the RDB error.",
        ));
    }
    if reports_disk_errors && let Some(why) = &published.append_failure {
        return Some(CommandError::Text(Cow::Owned(format!("MISCONF Errors writing to the AOF file: {why}"))));
    }
    // PING still works, because clients that check their connections with it must be able to read.
    if is_primary && writes && published.disk_room.stops_writes() {
        return published.disk_room.refusal();
    }
    if is_primary && writes && published.min_replicas > 0 && data.replicas.good_count() < published.min_replicas {
        return Some(CommandError::text("NOREPLICAS Not enough good replicas to write."));
    }
    if let Role::Replica(replica) = &published.role
        && replica.read_only
        && writes
    {
        return Some(CommandError::text("READONLY You can't write against a read only replica."));
    }
    None
}

#[cold]
fn not_in_subscription(command: &Command) -> CommandError {
    CommandError::Text(Cow::Owned(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        command.full_name
    )))
}

pub(crate) fn allowed_in_subscription(command: &Command) -> bool {
    matches!(
        command.full_name.as_str(),
        "ping"
            | "subscribe"
            | "ssubscribe"
            | "psubscribe"
            | "unsubscribe"
            | "sunsubscribe"
            | "punsubscribe"
            | "quit"
            | "reset"
    )
}
