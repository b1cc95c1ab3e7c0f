//! Describes clients as CLIENT LIST does.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use quorate_resp::Protocol;
use quorate_stdx::Now;

use crate::data::clients::client::{Blocked, Client, Kind, Peer, Session};
use crate::data::clients::subscriptions;
use crate::data::clients::tracking::{self, Mode};

/// Whether `name` has only characters that CLIENT LIST can show.
pub fn is_printable(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// Size of the first reply buffer of a Redis client, in bytes. Redis puts further replies into a list.
const FIRST_BUFFER_BYTES: usize = 16 << 10;

/// Describes a client as a line of CLIENT LIST. `running_request_len` is the length in bytes of the request that is being run; 0
/// if it is unknown.
pub fn describe(client: &Client, session: &Session, now: Now, running_request_len: usize) -> String {
    let mut line = String::with_capacity(512);
    let address = session.peer.remote();
    let local = session.peer.local();
    let name = String::from_utf8_lossy(&session.name);
    let multi = session.transaction.as_ref().map_or(-1, |transaction| transaction.queue.len() as i64);
    // While a connection was set aside, another thread has recorded its last command.
    let aside = client.last_request_aside.lock().filter(|request| request.at > session.active_at);
    let active_at = aside.map_or(session.active_at, |request| request.at);
    let last_command = aside.map(|request| request.command).or(session.last_command);
    let command = last_command.map_or("NULL", |command| command.full_name.as_str());
    // A command counts when it has ended.
    let is_running = running_request_len > 0 || is_waiting(session);
    // Operators look for slow readers by `omem`. As in Redis, it is 0 while the first buffer has room for the replies.
    let fits_first_buffer = session.unsent_len() <= FIRST_BUFFER_BYTES;
    let buffered = if fits_first_buffer { session.unsent_len() } else { 0 };
    let listed = session.unsent_len() + session.shared.len() - buffered;
    let parsed = session.parser.parsed().min(session.input.len());
    let protocol = match session.protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    let _ = write!(
        line,
        "id={id} addr={address} laddr={local} fd={fd} name={name} age={age} idle={idle} flags={flags} db={db} sub={sub} \
         psub={psub} ssub={ssub} multi={multi} watch={watch} qbuf={qbuf} qbuf-free={qbuf_free} argv-mem={parsed} \
         multi-mem={multi_mem} rbs={capacity} rbp={capacity} obl={buffered} oll={oll} omem={listed} tot-mem={tot_mem} \
         events=r cmd={command} user={user} redir={redir} resp={protocol} lib-name={lib_name} lib-ver={lib_ver} \
         tot-net-in={net_in} tot-net-out={net_out} tot-cmds={commands}",
        id = client.id.0,
        fd = std::os::fd::AsRawFd::as_raw_fd(&session.socket),
        age = now.mono.since(session.connected_at).as_secs(),
        idle = now.mono.since(active_at).as_secs(),
        flags = flags(session),
        db = session.db.0,
        sub = session.subscriptions.of(subscriptions::Kind::Channel).len(),
        psub = session.subscriptions.of(subscriptions::Kind::Pattern).len(),
        ssub = session.subscriptions.of(subscriptions::Kind::Shard).len(),
        watch = session.watched_key_count(),
        qbuf = session.input.len() - parsed + running_request_len,
        qbuf_free = session.input.capacity() - session.input.len(),
        multi_mem = session.transaction.as_ref().map_or(0, |transaction| transaction.bytes),
        capacity = session.out.capacity(),
        oll = u8::from(listed > 0),
        tot_mem = session.heap_bytes(),
        user = quorate_stdx::printable::line(&String::from_utf8_lossy(session.user_name())),
        redir = tracking::redirect(session.tracking.as_deref()),
        lib_name = String::from_utf8_lossy(&session.library.name),
        lib_ver = String::from_utf8_lossy(&session.library.version),
        net_in = session.traffic.bytes_in,
        net_out = session.traffic.bytes_out,
        commands = session.command_count.saturating_sub(u64::from(is_running)),
    );
    line
}

/// Whether its last command waits for keys, replicas, the disk or another thread.
fn is_waiting(session: &Session) -> bool {
    matches!(session.blocked, Some(Blocked::OnKeys { .. } | Blocked::OnAnswer))
        || session.client_session().is_some_and(|client| client.is_blocked())
}

fn flags(session: &Session) -> String {
    let tracking = session.tracking.as_deref();
    let all = [
        ('S', session.kind == Kind::Replica),
        ('M', session.kind == Kind::Primary),
        ('O', session.kind == Kind::Monitor),
        ('o', session.kind == Kind::Importer),
        ('P', session.is_subscriber()),
        ('x', session.transaction.is_some()),
        ('b', is_waiting(session)),
        ('t', tracking.is_some()),
        ('R', tracking.is_some_and(|tracking| tracking.is_redirect_broken)),
        ('B', tracking.is_some_and(|tracking| tracking.mode == Mode::Broadcast)),
        ('d', session.watch.as_ref().is_some_and(|watch| watch.changed_flag.load(Ordering::Acquire))),
        ('c', session.closing.is_some()),
        ('U', matches!(session.peer, Peer::Unix(_))),
        ('r', session.routing.readonly),
        ('e', session.no_evict),
        ('I', session.is_import_source),
        ('T', session.no_touch),
    ];
    let flags: String = all.iter().filter(|(_, is_set)| *is_set).map(|(letter, _)| letter).collect();
    if flags.is_empty() { "N".to_owned() } else { flags }
}
