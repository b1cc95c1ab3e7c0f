//! Maintenance notifications: messages that announce planned operations to the clients that listen (CLIENT
//! MAINT_NOTIFICATIONS). Such a client raises its timeouts meanwhile, and moves to another server before it must.
//!
//! | message | event |
//! | --- | --- |
//! | `MIGRATING`, `MIGRATED` | writes wait before a shutdown, and the shutdown was given up |
//! | `FAILING_OVER`, `FAILED_OVER` | a replica is about to take over, and this attempt has ended |
//! | `MOVING` | the replica has taken over, outside of a cluster; only with `failover-send-moving yes` |
//! | `SMIGRATING`, `SMIGRATED` | slots are about to move to another node of the cluster, and have moved |
//!
//! No document defines the messages. These are the forms that the parsers of redis-py 8.1.0 and 8.2.1, node-redis 6.4.0,
//! ioredis 6.2.0, go-redis 9, Jedis 8 and StackExchange.Redis 3.3 accept. Some details are due to single clients:
//!
//! - Jedis drops messages about a whole server that don't end with a list of shards. The others ignore the list.
//! - All clients drop a sequence number that they have seen, also from another node. So the numbers come from the wall
//!   clock.
//! - No two clients agree on the notation of an IPv6 address with a port. So no message contains one.
//! - redis-py follows MOVING to another host, but always to its old port.
//! - node-redis follows MOVING without its subscriptions, and Lettuce without its watched keys and its transaction. So a
//!   client with any of these gets no MOVING. The replica and its relay serve it.
//! - After MOVING, ioredis never returns to the address of its configuration, which may be that of a proxy. node-redis 6.4
//!   can't connect again. So the operator must switch MOVING on.
//!
//! They travel as messages to all network threads. An ordinary request pays nothing for them.

mod slots;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use quorate_cluster::Slots;
use quorate_commands::Flags;
use quorate_resp::{Protocol, ReplyWriter};

use crate::data::clients::client::{Endpoint, Peer, Session};
use crate::data::mailbox::ThreadMessage;
use crate::data::published::{Published, Role};
use crate::data::routing::Routing;
use crate::data::state::Data;

/// The duration that messages announce, seconds. Clients use it as an upper limit only.
const DURATION: i64 = 10;
/// The time that clients have for a move, seconds. New connections of redis-py go to the new server for this time.
const MOVE: i64 = 30;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Migrating,
    Migrated,
    FailingOver,
    FailedOver,
    Moving(Destination),
    SlotsMigrating(Slots),
    SlotsMigrated(Vec<SlotMove>),
}

/// The server that has taken over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// A host name or an IP address.
    pub host: String,
    pub port: u16,
    /// The port is one for TLS.
    pub is_encrypted: bool,
}

/// Slots that have moved from this node to another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotMove {
    pub addresses: MoveAddresses,
    pub slots: Slots,
}

/// The addresses of a move, for each kind of client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveAddresses {
    pub without_tls: Ends,
    pub with_tls: Ends,
}

/// The addresses of this node and of the new one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ends {
    pub source: String,
    pub target: String,
}

/// An event with its sequence number.
#[derive(Debug)]
pub struct Notice {
    sequence: i64,
    event: Event,
    /// ID of this server's process.
    shard: String,
}

/// The properties of a client on which messages depend.
#[derive(Debug, Clone, Copy)]
struct Recipient<'a> {
    endpoint: Endpoint,
    is_encrypted: bool,
    /// It has connected over a loopback address.
    is_local: bool,
    /// The name of its library, as it has told us.
    library: &'a [u8],
    /// The port at which it has connected; `None` for a Unix socket.
    port: Option<u16>,
}

impl Notice {
    /// Writes the message behind the pending output of a client. Does nothing if the client doesn't listen, or can't use
    /// the message.
    pub fn write(&self, session: &mut Session) {
        let Some(endpoint) = session.maintenance_endpoint.filter(|_| session.protocol == Protocol::Resp3) else {
            return;
        };
        // An operator who sends FAILOVER and then INFO wants to see this server.
        let administers = |flags: Flags| flags.any(Flags::ADMIN.and(Flags::DANGEROUS));
        let moves = matches!(self.event, Event::Moving(_));
        let has_state = session.is_subscriber() || session.watch.is_some() || session.transaction.is_some();
        if moves && (has_state || session.last_spec().is_some_and(|spec| administers(spec.flags))) {
            return;
        }
        let recipient = Recipient {
            endpoint,
            is_encrypted: session.socket.is_encrypted(),
            is_local: session.peer.is_local(),
            library: &session.library.name,
            port: match &session.peer {
                Peer::Inet { local, .. } => Some(local.port()),
                Peer::Unix(_) => None,
            },
        };
        let is_told = self.encode(&mut session.out, recipient);
        session.is_moving |= moves && is_told;
    }

    /// Returns false if the client can't use the message, and gets none.
    fn encode(&self, out: &mut Vec<u8>, to: Recipient<'_>) -> bool {
        let mut reply = ReplyWriter::new(out, Protocol::Resp3);
        let mut begin = |name: &str, len: usize| {
            reply.push(len);
            reply.bulk(name.as_bytes());
            reply.int(self.sequence);
        };
        match &self.event {
            Event::Migrating | Event::FailingOver => {
                begin(if self.event == Event::Migrating { "MIGRATING" } else { "FAILING_OVER" }, 4);
                reply.int(DURATION);
                reply.bulk(self.shard.as_bytes());
            }
            Event::Migrated | Event::FailedOver => {
                begin(if self.event == Event::Migrated { "MIGRATED" } else { "FAILED_OVER" }, 3);
                reply.bulk(self.shard.as_bytes());
            }
            Event::Moving(destination) if destination.suits(to) => {
                begin("MOVING", 4);
                reply.int(MOVE);
                match to.endpoint {
                    Endpoint::None => reply.null(),
                    _ => reply.bulk(format!("{}:{}", destination.host, destination.port).as_bytes()),
                }
            }
            Event::Moving(_) => return false,
            Event::SlotsMigrating(slots) => {
                begin("SMIGRATING", 3);
                reply.bulk(text_of(slots).as_bytes());
            }
            Event::SlotsMigrated(moves) => {
                begin("SMIGRATED", 3);
                reply.array(moves.len());
                for SlotMove { addresses, slots } in moves {
                    let Ends { source, target } =
                        if to.is_encrypted { &addresses.with_tls } else { &addresses.without_tls };
                    reply.array(3);
                    reply.bulk(source.as_bytes());
                    reply.bulk(target.as_bytes());
                    reply.bulk(text_of(slots).as_bytes());
                }
            }
        }
        true
    }
}

impl Destination {
    /// Whether a client can connect to this server after MOVING.
    fn suits(&self, client: Recipient<'_>) -> bool {
        if client.endpoint == Endpoint::None {
            return true;
        }
        let is_ip = self.host.parse::<std::net::Ipv4Addr>().is_ok();
        // A client with TLS that wants a name compares it with the certificate.
        let needs_name = client.is_encrypted && client.endpoint == Endpoint::Name;
        let keeps_port = client.library.starts_with(b"redis-py");
        let is_own_host = match self.host.parse::<std::net::Ipv4Addr>() {
            Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
            Err(_) => self.host.eq_ignore_ascii_case("localhost"),
        };
        !self.host.contains(':')
            && (client.is_local || !is_own_host)
            && self.is_encrypted == client.is_encrypted
            && !(is_ip && needs_name)
            && client.port.is_some_and(|port| port == self.port || !keeps_port)
    }
}

/// Lists slots as clients expect it: `1,5-7`.
fn text_of(slots: &Slots) -> String {
    let range = |(first, last): (u16, u16)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    slots.ranges().into_iter().map(range).collect::<Vec<_>>().join(",")
}

#[derive(Default)]
pub struct Maintenance {
    /// Number of clients that listen.
    listeners: AtomicUsize,
    /// The last sequence number.
    sequence: AtomicU64,
    /// Number of failovers and shutdowns for which writes had to wait.
    pub operations: AtomicU64,
    /// Number of clients that have left after MOVING.
    pub moved: AtomicU64,
    /// Number of requests that had to wait for the end of a failover, or for slots that moved.
    pub waited: AtomicU64,
    /// When the last failover ended that this server has allowed.
    pub failed_over_at: Mutex<Option<Instant>>,
    moves: Mutex<slots::Moves>,
}

impl Maintenance {
    /// Number of clients that listen.
    pub fn listeners(&self) -> usize {
        self.listeners.load(Ordering::Relaxed)
    }

    /// Lets a client listen. `None` ends that.
    pub fn listen(&self, session: &mut Session, endpoint: Option<Endpoint>) {
        let before = std::mem::replace(&mut session.maintenance_endpoint, endpoint);
        match (before, endpoint) {
            (None, Some(_)) => self.listeners.fetch_add(1, Ordering::Relaxed),
            (Some(_), None) => self.listeners.fetch_sub(1, Ordering::Relaxed),
            _ => 0,
        };
    }

    /// Handles the end of a client's connection.
    pub fn forget(&self, session: &mut Session) {
        self.moved.fetch_add(u64::from(session.is_moving), Ordering::Relaxed);
        self.listen(session, None);
    }

    /// Counts a request that has to wait.
    #[cold]
    pub fn note_wait(&self, published: &Published) {
        if published.handover || published.cluster.as_ref().is_some_and(|routing| routing.map.holds_any()) {
            self.waited.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends the message about an event to all clients that listen.
    pub fn announce(&self, data: &Data, event: Event) {
        if matches!(event, Event::Migrating | Event::FailingOver) {
            self.operations.fetch_add(1, Ordering::Relaxed);
        }
        if self.listeners() == 0 {
            return;
        }
        let shard = format!("[\"{}\"]", data.run_id.as_str());
        let notice = Arc::new(Notice { sequence: self.next_number(), event, shard });
        data.send_to_all(|| ThreadMessage::Maintenance(Arc::clone(&notice)));
    }

    /// Announces the end of a failover that this server has allowed. If it has succeeded, clients should connect to the
    /// new primary.
    pub fn end_failover(&self, data: &Data) {
        *self.failed_over_at.lock() = Some(Instant::now());
        self.announce(data, Event::FailedOver);
        let config = data.config.load();
        // In a cluster, redirections lead clients to the new primary.
        let primary =
            config.replication.primary.as_ref().filter(|_| config.replication.sends_moving && !data.is_clustered);
        if let Some(primary) = primary.filter(|_| data.published().role != Role::Primary) {
            let host = primary.host.to_string();
            let port = primary.port;
            let is_encrypted = config.tls.replication;
            self.announce(data, Event::Moving(Destination { host, port, is_encrypted }));
        }
    }

    /// Announces the changes between two slot maps of this cluster node.
    pub fn compare(&self, data: &Data, old: &Routing, new: &Routing) {
        if self.listeners() == 0 {
            return;
        }
        let fails_over = data.published().handover;
        let moved = if fails_over { Vec::new() } else { slots::moved(old, new) };
        let events = self.moves.lock().on_change(data.mono(), moved, slots::leaving(new));
        for event in events {
            self.announce(data, event);
        }
    }

    /// Announces moves of slots that had to wait. The control thread calls this regularly.
    pub fn catch_up(&self, data: &Data) {
        let due = self.moves.lock().due(data.mono());
        if let Some(event) = due {
            self.announce(data, event);
        }
    }

    /// Microseconds of the wall clock, and always more than the last number.
    fn next_number(&self) -> i64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_micros() as u64);
        let next = |last: u64| now.max(last + 1);
        let last = self.sequence.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
        next(last.unwrap_or_else(|last| last)) as i64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Recipient<'static> = Recipient {
        endpoint: Endpoint::Ip,
        is_encrypted: false,
        is_local: false,
        library: b"node-redis",
        port: Some(6379),
    };

    fn encoded(event: Event, to: Recipient<'_>) -> String {
        let mut out = Vec::new();
        Notice { sequence: 7, event, shard: "[\"a\"]".to_owned() }.encode(&mut out, to);
        String::from_utf8(out).unwrap().replace("\r\n", " ")
    }

    fn destination(host: &str, port: u16) -> Event {
        Event::Moving(Destination { host: host.to_owned(), port, is_encrypted: false })
    }

    #[test]
    fn each_event_has_the_form_that_all_clients_accept() {
        let slots: Slots = [3, 5, 6, 7].into_iter().collect();
        let ends = |source: &str, target: &str| Ends { source: source.to_owned(), target: target.to_owned() };
        let addresses = MoveAddresses { without_tls: ends("a:1", "b:2"), with_tls: ends("a:3", "b:4") };
        let moved = Event::SlotsMigrated(vec![SlotMove { addresses, slots: slots.clone() }]);
        let table = [
            (Event::Migrating, ">4 $9 MIGRATING :7 :10 $5 [\"a\"] "),
            (Event::Migrated, ">3 $8 MIGRATED :7 $5 [\"a\"] "),
            (Event::FailingOver, ">4 $12 FAILING_OVER :7 :10 $5 [\"a\"] "),
            (Event::FailedOver, ">3 $11 FAILED_OVER :7 $5 [\"a\"] "),
            (destination("10.0.0.2", 6380), ">4 $6 MOVING :7 :30 $13 10.0.0.2:6380 "),
            (Event::SlotsMigrating(slots), ">3 $10 SMIGRATING :7 $5 3,5-7 "),
            (moved.clone(), ">3 $9 SMIGRATED :7 *1 *3 $3 a:1 $3 b:2 $5 3,5-7 "),
        ];
        for (event, expected) in table {
            assert_eq!(encoded(event, PLAIN), expected);
        }
        let encrypted = encoded(moved, Recipient { is_encrypted: true, ..PLAIN });
        assert!(encrypted.contains("$3 a:3 $3 b:4"), "{encrypted}");
    }

    #[test]
    fn a_client_is_sent_only_to_an_address_that_it_can_use() {
        let told = |event: Event, to| !encoded(event, to).is_empty();
        let redis_py = Recipient { library: b"redis-py(django-redis_v5)", ..PLAIN };
        let named = Recipient { endpoint: Endpoint::Name, ..PLAIN };
        let over_tls = Event::Moving(Destination { host: "10.0.0.2".to_owned(), port: 6379, is_encrypted: true });
        assert!(told(destination("10.0.0.2", 6379), redis_py) && !told(destination("10.0.0.2", 6380), redis_py));
        assert!(!told(destination("::1", 6379), PLAIN));
        for host in ["127.0.0.2", "localhost"] {
            assert!(!told(destination(host, 6379), PLAIN), "{host} is the client's own host");
            assert!(told(destination(host, 6379), Recipient { is_local: true, ..PLAIN }));
        }
        assert!(!told(destination("10.0.0.2", 6379), Recipient { port: None, ..PLAIN }));
        assert!(told(destination("10.0.0.2", 6379), named));
        assert!(!told(over_tls.clone(), PLAIN) && told(over_tls.clone(), Recipient { is_encrypted: true, ..PLAIN }));
        assert!(!told(over_tls.clone(), Recipient { is_encrypted: true, ..named }));
        let without = encoded(over_tls, Recipient { endpoint: Endpoint::None, ..PLAIN });
        assert_eq!(without, ">4 $6 MOVING :7 :30 _ ");
    }

    #[test]
    fn no_sequence_number_comes_twice() {
        let maintenance = Maintenance::default();
        let numbers: Vec<i64> = (0..1000).map(|_| maintenance.next_number()).collect();
        assert!(numbers.is_sorted_by(|one, next| one < next));
        // JavaScript's numbers are exact up to here.
        assert!(numbers[999] < 1 << 53);
    }
}
