//! The two connections to a server or Sentinel: one for commands, and one that receives hellos.
//!
//! ```text
//!             opened                    closed
//!   Idle ──► Opening ──────────► Up ──────────────► Idle (reopened at once, then at intervals)
//!    ▲          │ failed or timed out
//!    └──────────┘
//! ```
//!
//! **Silence.** A link is silent since the oldest PING without a good answer. Without a connection, it is silent since
//! the last good answer.
//!
//! **Evidence.** If an open connection closes, it is reopened at once. If the server refuses this, no process listens
//! there any more. This proves a failure immediately, without waiting for `down-after-milliseconds`.

use std::net::IpAddr;
use std::time::Duration;

use quorate_stdx::{Addr, Mono, auth_request};

use crate::core::{Core, NodeId};
use crate::hello::{CHANNEL, Hello};
use crate::machine::{ConnId, LostReason, Output, Timer};
use crate::names::Known;
use crate::round_trips::RoundTrips;
use crate::settings::Watch;
use crate::signed::SignedHello;
use crate::timers::{BUSY_INFO_PERIOD, CONNECT_TIMEOUT, EAGER_CONNECT_PERIOD, EAGER_CONNECT_TIME};
use crate::wire::{self, Tag};

/// Number of unanswered requests on a connection from which on no PING, INFO or hello is sent.
const PENDING_MAX: u32 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conn {
    Idle { at: Mono },
    Opening { id: ConnId, since: Mono },
    Up { id: ConnId, since: Mono },
}

impl Conn {
    pub(crate) fn id(self) -> Option<ConnId> {
        match self {
            Conn::Idle { .. } => None,
            Conn::Opening { id, .. } | Conn::Up { id, .. } => Some(id),
        }
    }

    pub(crate) fn up(self) -> Option<ConnId> {
        match self {
            Conn::Up { id, .. } => Some(id),
            _ => None,
        }
    }
}

/// The user and the password for AUTH.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Credentials<'a> {
    pub(crate) user: Option<&'a [u8]>,
    pub(crate) password: Option<&'a [u8]>,
}

/// The settings for one call of [`Node::tend`].
pub(crate) struct Care<'a> {
    pub(crate) primary: &'a str,
    pub(crate) watch: &'a Watch,
    pub(crate) credentials: Credentials<'a>,
    /// Whether to open a second connection, which receives hellos.
    pub(crate) listens: bool,
    /// Time between INFO requests; `None` sends none.
    pub(crate) info_period: Option<Duration>,
    /// The hello to publish; `None` while the configuration is not durable.
    pub(crate) hello: Option<&'a Hello>,
    /// The password for a signed copy of that hello; `None` publishes none.
    pub(crate) signs_with: Option<&'a [u8]>,
}

/// The kind of connection that was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lost {
    /// The open connection for commands.
    Commands,
    /// The connection for hellos.
    Events,
    /// An attempt to open the connection for commands. `is_evidence` says whether its failure proves a crash.
    Attempt { is_evidence: bool },
}

/// The connections to one server or Sentinel, with their timing.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) commands: Conn,
    pub(crate) events: Conn,
    /// This Sentinel's own address, as the peer sees it.
    local: Option<IpAddr>,
    /// Whether the connection for commands was open, and no attempt to reopen it has failed since, except by a reset.
    was_up: bool,
    /// When the server began to refuse connections.
    pub(crate) refused: Option<Mono>,
    /// Number of requests without a reply.
    pub(crate) pending: u32,
    /// The time of the oldest PING without a good answer.
    pub(crate) waiting_since: Option<Mono>,
    pub(crate) last_ping: Mono,
    /// The time of the last good answer to a PING.
    pub(crate) last_ok: Mono,
    /// The time of the last answer of any kind to a PING.
    pub(crate) last_reply: Mono,
    /// The peer has answered a request that was sent at this time or later.
    pub(crate) alive_at: Mono,
    last_event: Mono,
    published: Option<Mono>,
    info_asked: Option<Mono>,
    /// Number of INFO requests without a reply on the present connection.
    infos_pending: u32,
    pub(crate) lease: LeaseRenewal,
    pub(crate) round_trips: RoundTrips,
}

/// The state of the primary's lease on this connection.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LeaseRenewal {
    /// The stamp in the last reply. The next renewal must contain it.
    pub(crate) stamp: i64,
    /// The time of the last renewal.
    pub(crate) confirmed: Option<Mono>,
    /// Whether the reply to it is still missing.
    pub(crate) waits: bool,
    /// Whether the ACL of the primary forbids it.
    pub(crate) is_refused: bool,
}

impl Link {
    pub(crate) fn new(now: Mono) -> Link {
        Link {
            commands: Conn::Idle { at: now },
            events: Conn::Idle { at: now },
            local: None,
            was_up: false,
            refused: None,
            pending: 0,
            waiting_since: Some(now),
            last_ping: Mono(0),
            last_ok: now,
            last_reply: now,
            alive_at: now,
            last_event: now,
            published: None,
            info_asked: None,
            infos_pending: 0,
            lease: LeaseRenewal::default(),
            round_trips: RoundTrips::default(),
        }
    }

    /// When the silence began; `None` if no answer is due.
    pub(crate) fn silent_since(&self) -> Option<Mono> {
        match (self.waiting_since, self.commands) {
            (Some(since), _) => Some(since),
            (None, Conn::Up { .. }) => None,
            (None, _) => Some(self.last_ok),
        }
    }

    /// Restarts the silence. Earlier silence does not count if this process stood still, or if the server had another
    /// role.
    pub(crate) fn restart_clock(&mut self, now: Mono) {
        self.waiting_since = self.waiting_since.map(|_| now);
        self.last_ok = now;
        self.last_reply = now;
        self.last_event = now;
    }

    /// Requests an INFO at the next opportunity.
    pub(crate) fn want_info(&mut self) {
        self.info_asked = None;
    }

    /// Requests a hello at the next opportunity.
    pub(crate) fn want_hello(&mut self) {
        self.published = None;
    }

    /// Whether a hello was sent on the current connection, and no further one is due at once.
    pub(crate) fn has_said_hello(&self) -> bool {
        self.commands.up().is_some() && self.published.is_some()
    }

    pub(crate) fn on_event(&mut self, now: Mono) {
        self.last_event = now;
    }

    /// Whether a newer INFO is wanted, or on its way.
    pub(crate) fn expects_info(&self) -> bool {
        self.info_asked.is_none() || self.infos_pending > 0
    }

    pub(crate) fn on_reply(&mut self, tag: Tag) {
        self.pending = self.pending.saturating_sub(1);
        if tag == Tag::Info {
            self.infos_pending = self.infos_pending.saturating_sub(1);
        }
    }

    /// Records an answer to a PING.
    pub(crate) fn on_pong(&mut self, now: Mono, is_good: bool) {
        self.last_reply = now;
        if is_good {
            if let Some(sent) = self.waiting_since {
                self.alive_at = self.alive_at.max(sent);
                self.round_trips.note(now.since(self.last_ping));
            }
            self.last_ok = now;
            self.waiting_since = None;
            self.refused = None;
        }
    }

    /// Records the reply to a renewal of the lease. The first renewal had no stamp, so it was not valid, and is repeated
    /// at once.
    pub(crate) fn on_stamp(&mut self, now: Mono, stamp: i64) {
        if let Some(sent) = self.lease.confirmed {
            self.alive_at = self.alive_at.max(sent);
            self.round_trips.note(now.since(sent));
        }
        if self.lease.stamp <= 0 && stamp > 0 {
            self.lease.confirmed = None;
        }
        self.lease.stamp = stamp;
        self.lease.waits = false;
    }

    pub(crate) fn on_lease_error(&mut self, error: &str) {
        self.lease.is_refused = error.starts_with("NOPERM");
    }

    /// Closes both connections. They are reopened at the time `again_at`.
    pub(crate) fn close(&mut self, core: &mut Core, again_at: Mono) {
        for conn in [&mut self.commands, &mut self.events] {
            disconnect(conn, core, again_at);
        }
        self.pending = 0;
    }
}

fn disconnect(conn: &mut Conn, core: &mut Core, again_at: Mono) {
    if let Some(id) = conn.id() {
        core.forget(id);
        core.push(Output::Disconnect { conn: id });
    }
    *conn = Conn::Idle { at: again_at };
}

/// A server or Sentinel, with its address and its link.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) addr: Addr,
    pub(crate) link: Link,
    /// The start of the subjective down state; `None` if the node is up.
    pub(crate) down: Option<Mono>,
}

impl Node {
    pub(crate) fn new(core: &mut Core, addr: Addr) -> Node {
        Node { id: core.new_node(), addr, link: Link::new(core.mono()), down: None }
    }

    /// Whether a request would reach the node.
    pub(crate) fn is_reachable(&self) -> bool {
        self.down.is_none() && self.link.commands.up().is_some()
    }

    /// The time at which the node must be considered down.
    pub(crate) fn down_at(&self, watch: &Watch) -> Option<Mono> {
        let by_silence = self.link.silent_since().map(|since| since + watch.down_after);
        let by_evidence = if watch.crash_evidence { self.link.refused } else { None };
        [by_silence, by_evidence].into_iter().flatten().min()
    }

    /// Updates the subjective state by the time from which the node counts as down. Returns the event if the state has changed.
    pub(crate) fn judge(&mut self, core: &mut Core, down_at: Option<Mono>) -> Option<&'static str> {
        let is_down = down_at.is_some_and(|at| core.is_due_or_wake(at, Timer::Down));
        if is_down == self.down.is_some() {
            return None;
        }
        self.down = is_down.then_some(core.mono());
        Some(if is_down { "+sdown" } else { "-sdown" })
    }

    /// Sends a request, and returns false if there is no connection.
    pub(crate) fn send(&mut self, core: &mut Core, tag: Tag, words: Vec<String>, watch: &Watch) -> bool {
        let Some(conn) = self.link.commands.up() else { return false };
        self.link.pending += 1;
        core.push(Output::Send { conn, tag, words: renamed(&words, watch) });
        true
    }

    /// Opens and closes connections, and sends PING, INFO and hellos, as far as they are due.
    pub(crate) fn tend(&mut self, core: &mut Core, care: &Care<'_>) {
        self.open(core, care, false);
        if care.listens {
            self.open(core, care, true);
        }
        self.give_up_the_silent(core, care);
        if self.link.commands.up().is_none() || self.link.pending >= PENDING_MAX {
            return;
        }
        let period = care.watch.ping_period(&core.periods);
        let next_ping = (self.link.last_reply + period).max(self.link.last_ping + period / 2);
        if core.is_due_or_wake(next_ping, Timer::Ping) {
            self.ping(core, care.watch);
        }
        // Frequent requests would pile up at a slow server, and delay the order that promotes it.
        let least_period = if self.link.infos_pending > 0 { BUSY_INFO_PERIOD } else { Duration::ZERO };
        if let Some(period) = care.info_period.map(|period| period.max(least_period))
            && self.link.info_asked.is_none_or(|asked| core.is_due_or_wake(asked + period, Timer::Info))
        {
            self.link.info_asked = Some(core.mono());
            self.link.infos_pending += 1;
            self.send(core, Tag::Info, wire::words(&["INFO"]), care.watch);
        }
        if let Some(hello) = care.hello
            && self.link.published.is_none_or(|at| core.is_due_or_wake(at + core.periods.publish, Timer::Hello))
        {
            self.link.published = Some(core.mono());
            let mut hello = hello.clone();
            if hello.from.host.is_empty() {
                hello.from.host = self.link.local.map_or_else(|| "127.0.0.1".to_owned(), |ip| ip.to_string());
            }
            self.send(core, Tag::Publish, wire::words(&["PUBLISH", CHANNEL, &hello.to_string()]), care.watch);
            if let Some(password) = care.signs_with {
                let signed = SignedHello::new(hello, password).to_string();
                self.send(core, Tag::Publish, wire::words(&["PUBLISH", CHANNEL, &signed]), care.watch);
            }
        }
    }

    fn ping(&mut self, core: &mut Core, watch: &Watch) {
        let now = core.mono();
        self.link.last_ping = now;
        self.link.waiting_since.get_or_insert(now);
        self.send(core, Tag::Ping, wire::words(&["PING"]), watch);
    }

    fn open(&mut self, core: &mut Core, care: &Care<'_>, events: bool) {
        let now = core.mono();
        let Conn::Idle { at } = *self.conn(events) else { return };
        // Open the connection for hellos only after the one for commands.
        if (events && self.link.commands.up().is_none()) || !core.is_due_or_wake(at, Timer::Connect) {
            return;
        }
        match core.names.look_up(&self.addr.host, now) {
            Known::As(ip) => {
                let id = core.new_conn(care.primary, self.id);
                *self.conn(events) = Conn::Opening { id, since: now };
                core.push(Output::Connect { conn: id, to: (ip, self.addr.port).into(), listens: events });
            }
            Known::Ask => core.push(Output::Resolve { host: self.addr.host.clone() }),
            Known::Wait(Some(at)) => _ = core.is_due_or_wake(at, Timer::Connect),
            Known::Wait(None) => {}
        }
    }

    fn conn(&mut self, events: bool) -> &mut Conn {
        if events { &mut self.link.events } else { &mut self.link.commands }
    }

    fn give_up_the_silent(&mut self, core: &mut Core, care: &Care<'_>) {
        let now = core.mono();
        let timeout = care.watch.link_timeout();
        for events in [false, true] {
            let silent_at = match (*self.conn(events), events, self.link.waiting_since) {
                (Conn::Opening { since, .. }, ..) => Some(since + CONNECT_TIMEOUT),
                (Conn::Up { since, .. }, false, Some(waiting)) => {
                    let silent = (waiting + timeout).max(self.link.last_reply + timeout);
                    Some(silent.max(since + core.periods.min_link))
                }
                (Conn::Up { .. }, true, _) => Some(self.link.last_event + core.periods.hello_validity()),
                _ => None,
            };
            if silent_at.is_some_and(|at| core.is_due_or_wake(at, Timer::Reconnect)) {
                core.names.doubt(&self.addr.host, now);
                disconnect(self.conn(events), core, now);
                if !events {
                    self.link.pending = 0;
                }
                self.link.last_event = now;
            }
        }
    }

    /// Handles an open connection: logs in, sets the name, and subscribes to hellos or sends a PING.
    pub(crate) fn on_opened(&mut self, core: &mut Core, conn: ConnId, local: Option<IpAddr>, care: &Care<'_>) {
        let now = core.mono();
        let events = self.link.events.id() == Some(conn);
        *self.conn(events) = Conn::Up { id: conn, since: now };
        let my_id = core.my_id;
        let mut say = |tag, words: &[&[u8]]| {
            core.push(Output::Send { conn, tag, words: renamed(words, care.watch) });
        };
        let mut said = 1;
        if let Some(password) = care.credentials.password {
            say(Tag::Auth, &auth_request(care.credentials.user, password));
            said += 1;
        }
        let kind = if events { "pubsub" } else { "cmd" };
        let name = format!("sentinel-{}-{kind}", &my_id.as_str()[..8]);
        say(Tag::Quiet, &[b"CLIENT", b"SETNAME", name.as_bytes()]);
        if events {
            say(Tag::Quiet, &[b"SUBSCRIBE", CHANNEL.as_bytes()]);
            self.link.last_event = now;
            // Of two Sentinels that start together, neither may have received the first hello of the other. The one
            // that subscribes last is heard now.
            self.link.want_hello();
            return;
        }
        // A new process may soon announce its end there.
        if let Conn::Idle { at } = &mut self.link.events {
            *at = now;
        }
        self.link.local = local;
        self.link.pending = said;
        self.link.was_up = true;
        self.link.info_asked = None;
        self.link.infos_pending = 0;
        self.link.published = None;
        self.link.lease = LeaseRenewal::default();
        self.ping(core, care.watch);
    }

    /// Handles a connection that was lost or could not be opened.
    pub(crate) fn on_lost(&mut self, core: &mut Core, conn: ConnId, why: LostReason, watch: &Watch) -> Lost {
        let now = core.mono();
        let period = watch.ping_period(&core.periods);
        if self.link.events.id() == Some(conn) {
            self.link.events = Conn::Idle { at: now + period };
            return Lost::Events;
        }
        self.link.pending = 0;
        if self.link.commands.up() == Some(conn) {
            self.link.commands = Conn::Idle { at: now };
            return Lost::Commands;
        }
        let is_refused = why == LostReason::Refused;
        let is_evidence = is_refused && self.link.was_up && self.link.refused.is_none();
        if is_evidence {
            self.link.refused = Some(now);
        }
        // An ending process may close its listener after its connections. Its kernel then resets the attempt, and refuses the next one.
        if why != LostReason::Closed {
            self.link.was_up = false;
        }
        core.names.doubt(&self.addr.host, now);
        let ended_at = if self.link.was_up { Some(self.link.last_reply) } else { self.link.refused };
        let is_eager = ended_at.is_some_and(|since| now.since(since) < EAGER_CONNECT_TIME);
        self.link.commands = Conn::Idle { at: now + if is_eager { EAGER_CONNECT_PERIOD } else { period } };
        Lost::Attempt { is_evidence }
    }
}

/// The words of a request. A renamed command gets its name on this primary's servers.
fn renamed(words: &[impl AsRef<[u8]>], watch: &Watch) -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> = words.iter().map(|word| word.as_ref().to_vec()).collect();
    let command = String::from_utf8_lossy(&words[0]).to_ascii_uppercase();
    if let Some(name) = watch.renames.get(&command) {
        words[0] = name.clone().into_bytes();
    }
    words
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Now, ReplId, UnixMs};

    use super::*;
    use crate::machine::LostReason::{Closed, Failed, Refused};

    /// Loses an open connection. Then each attempt fails for the next reason. Returns the time until a crash is proven.
    fn time_until_evidence(reasons: &[LostReason]) -> Option<Duration> {
        let start = Now { mono: Mono(0), unix: UnixMs(0) };
        let mut core = Core::new(ReplId::parse(&[b'a'; 40]).unwrap(), 26379, 0, start);
        let watch = Watch::new(2, &core.periods);
        let mut node = Node::new(&mut core, Addr { host: "10.0.0.1".to_owned(), port: 6379 });
        let id = core.new_conn("mymaster", node.id);
        node.link.commands = Conn::Up { id, since: start.mono };
        node.link.was_up = true;
        node.on_lost(&mut core, id, Closed, &watch);
        for why in reasons {
            let Conn::Idle { at } = node.link.commands else { panic!("no attempt is planned") };
            core.now.mono = at;
            node.link.commands = Conn::Opening { id, since: at };
            node.on_lost(&mut core, id, *why, &watch);
        }
        node.link.refused.map(|at| at.since(start.mono))
    }

    #[test]
    fn a_refusal_proves_a_crash_also_after_the_ending_process_has_reset_an_attempt() {
        assert_eq!(time_until_evidence(&[Refused]), Some(Duration::ZERO));
        assert_eq!(time_until_evidence(&[Closed, Refused]), Some(EAGER_CONNECT_PERIOD));
        assert_eq!(time_until_evidence(&[Closed, Closed]), None);
        assert_eq!(time_until_evidence(&[Failed, Refused]), None);
        assert_eq!(time_until_evidence(&[Failed, Closed, Refused]), None);
    }
}
