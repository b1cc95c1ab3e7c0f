//! Messages between threads. A mailbox delivers them in the order in which they were sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_queue::SegQueue;
use mio::{Registry, Waker};
use quorate_acl::{Reason, User};
use quorate_keyspace::Ticket;

use crate::data::clients::client::{ClientId, Peer, Socket};
use crate::data::clients::handoff::{BatchEnd, ObserverHandoff, ReturnHandoff, UpstreamHandle};
use crate::data::clients::permit::ConnectionPermit;
use crate::data::push::maintenance::Notice;
use crate::data::push::pubsub::Message;
use crate::data::txn::{Spanned, Turn};
use crate::data::waiters::Waiter;

/// The clients of one thread and turn whose PUBLISH waits for other threads (`network/input_order.rs`).
pub struct Publishers {
    pub worker: usize,
    pub clients: Vec<ClientId>,
}

/// The sleep of a network thread, as the others see it.
pub struct Sleep {
    pub registry: Registry,
    /// It has run the input of all events that it has taken.
    pub is_asleep: AtomicBool,
    /// Other nodes may not have all of its subscriptions yet.
    pub has_unconfirmed: AtomicBool,
}

/// A message to a network thread. "Its clients" are those of the receiving thread.
pub enum ThreadMessage {
    /// Gives the thread a new connection.
    Adopt {
        socket: Socket,
        peer: Peer,
        /// Its place among `maxclients`; `None` if it goes to the reserve.
        permit: Option<ConnectionPermit>,
        /// Error to send before the connection is closed. With TLS that is possible only after the handshake.
        refusal: Option<&'static str>,
        /// It has come to the client port.
        is_plain: bool,
    },
    /// Gives the thread a connection from this process itself, which may do everything.
    AdoptOwn(Socket),
    /// A Pub/Sub message for subscribers among its clients.
    Message {
        /// IDs of the subscribers.
        clients: Vec<ClientId>,
        message: Arc<Message>,
    },
    /// A maintenance notification for all of its clients that listen.
    Maintenance(Arc<Notice>),
    /// One of its clients has invalidation messages in its queue.
    Stale(ClientId),
    /// An invalidation message that one of its clients gets for another client (REDIRECT).
    Redirected {
        client: ClientId,
        /// The stale keys; `None` means all keys.
        keys: Option<Vec<Box<[u8]>>>,
    },
    /// One of its clients was blocked on keys, and has been served with more than its output limit allows.
    Cut(ClientId),
    /// One of its clients was blocked on keys, and has been served.
    Served {
        client: ClientId,
        /// The client's place in the queues, which it leaves now.
        ticket: Ticket,
        reply: Vec<u8>,
    },
    /// The same with a large reply, which other clients may share.
    ServedLarge { client: ClientId, ticket: Ticket, reply: Arc<Vec<u8>> },
    /// One of its clients was blocked on a command that its user may no longer run. The thread adds an entry to ACL
    /// LOG.
    Denied {
        client: ClientId,
        reason: Reason,
        /// The command, key or channel that was denied.
        object: Box<[u8]>,
        user: Arc<User>,
    },
    /// The reply for one of its clients that was waiting for another thread.
    Answer {
        client: ClientId,
        /// A whole reply in RESP.
        reply: Vec<u8>,
    },
    /// Gives the thread the connection to our primary, whose stream it applies.
    Follow {
        socket: Socket,
        peer: Peer,
        /// Bytes of the stream that have been read already.
        input: Vec<u8>,
        upstream: Arc<UpstreamHandle>,
    },
    /// One of its clients asked to be a replica, and was refused.
    NoReplica {
        client: ClientId,
        /// The refusal, as a whole reply.
        line: Vec<u8>,
    },
    /// Another node serves a shard channel of one of its clients now. No message of that channel follows.
    ShardChannelMoved { client: ClientId, name: Box<[u8]> },
    /// A line for one of its clients that uses MONITOR.
    Monitored { client: ClientId, line: Arc<[u8]> },
    /// Output that is no reply, for one of its clients that is another node.
    Output {
        client: ClientId,
        /// Whole messages in RESP.
        bytes: Arc<[u8]>,
    },
    /// One of its clients has been condemned, or may continue after a pause.
    Look(ClientId),
    /// Clients that a pause (CLIENT PAUSE) holds back may continue.
    Resume,
    /// One of its clients has waited for the share of a pipeline, and may try again.
    ShareEnded(ClientId),
    /// One of its clients has met an intent, and may try again.
    Turn { client: ClientId, turn: Turn },
    /// A request of one of its clients has spanned shards, and is over.
    Spanned { client: ClientId, spanned: Spanned },
    /// The next request of one of its clients is for the new primary.
    Relay(ClientId),
    /// The new primary has answered requests of one of its clients.
    Relayed {
        client: ClientId,
        /// Whole replies in RESP.
        replies: Vec<u8>,
        /// Set if the batch has ended.
        end: Option<BatchEnd>,
    },
    /// One of its clients was in WAIT or WAITAOF when this server handed its role over. This request runs in its place.
    Repeat { client: ClientId, request: Vec<u8> },
    /// One of its clients was blocked on keys when this server handed its role over. The client's request runs again,
    /// so that it reaches the new primary.
    Again(Arc<Waiter>),
    /// For the observers' thread: a Sentinel's connection that it serves from now on.
    Observe(Box<ObserverHandoff>),
    /// The observers' thread returns a Sentinel's connection: it needs its network thread, or has ended.
    Back {
        client: ClientId,
        /// Its unread input and unsent output.
        back: ReturnHandoff,
    },
    /// For the observers' thread: its statistics start again (CONFIG RESETSTAT).
    ResetStatistics,
    /// A gateway has logged in on the connection of one of its clients, which becomes a link.
    Link(ClientId),
    /// An incarnation is fenced. The thread checks its links in each turn.
    Fenced,
    /// These publishers of another thread wait until it has read its input.
    ReadInput(Arc<Publishers>),
    /// The other threads have read the input that had arrived before the PUBLISH of these clients.
    InputRead(Vec<ClientId>),
    /// The log has a new message for the feeds.
    Logged,
    /// The queue of the cluster bus has room again, or the clients that wait for memory need a turn.
    Room,
    /// A gateway has given up its link with this key.
    ForgetLink(u64),
    /// The server stops. The thread drops this sender when it has closed its clients of the client port.
    Drain(crossbeam_channel::Sender<()>),
    /// The address for one of its links to an owner.
    Resolved { link: usize, found: std::io::Result<std::net::SocketAddr> },
    /// Replies that were held back may be sent: the disk or the replicas have more of the replication log.
    Durable,
}

pub struct Mailbox {
    queue: SegQueue<ThreadMessage>,
    waker: Waker,
    /// The thread has been woken, and has not found the mailbox empty since. So it will see new messages.
    woken: AtomicBool,
}

impl Mailbox {
    /// `waker` wakes the thread that owns the mailbox.
    pub fn new(waker: Waker) -> Mailbox {
        Mailbox { queue: SegQueue::new(), waker, woken: AtomicBool::new(false) }
    }

    /// Delivers `message`, and wakes the thread unless that has been done already.
    pub fn send(&self, message: ThreadMessage) {
        self.queue.push(message);
        let was_woken = self.woken.swap(true, Ordering::AcqRel);
        if !was_woken {
            // A waker fails only if its descriptor is gone, and it lives as long as the thread.
            let _ = self.waker.wake();
        }
    }

    /// Delivers `message` from the thread itself, which is about to take its messages.
    pub fn leave(&self, message: ThreadMessage) {
        self.queue.push(message);
    }

    /// The thread will take its messages before it sleeps, so senders need not wake it.
    pub fn promise_to_look(&self) {
        self.woken.swap(true, Ordering::AcqRel);
    }

    /// Takes the next message. The thread must take messages until there are none: only then does a new message wake it again.
    pub fn take(&self) -> Option<ThreadMessage> {
        // Most turns have no messages, and the check is cheaper than a failed pop.
        if !self.queue.is_empty()
            && let Some(message) = self.queue.pop()
        {
            return Some(message);
        }
        // A sender that found the flag set has added its message before this swap, so the next line finds it. A later
        // sender wakes the thread.
        self.woken.swap(false, Ordering::AcqRel);
        self.queue.pop()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use mio::{Events, Poll, Token};

    use super::*;

    fn mailbox() -> (Poll, Mailbox) {
        let poll = Poll::new().unwrap();
        let waker = Waker::new(poll.registry(), Token(0)).unwrap();
        (poll, Mailbox::new(waker))
    }

    fn is_woken(poll: &mut Poll, timeout: Duration) -> bool {
        let mut events = Events::with_capacity(4);
        poll.poll(&mut events, Some(timeout)).unwrap();
        !events.is_empty()
    }

    #[test]
    fn a_thread_is_woken_once_until_it_has_found_the_box_empty() {
        let (mut poll, mailbox) = mailbox();
        for _ in 0..2 {
            mailbox.send(ThreadMessage::Durable);
            assert!(is_woken(&mut poll, Duration::from_secs(30)));
            mailbox.send(ThreadMessage::Durable);
            assert!(!is_woken(&mut poll, Duration::ZERO));
            assert_eq!((0..3).map(|_| mailbox.take().is_some()).collect::<Vec<_>>(), [true, true, false]);
        }
    }

    #[test]
    fn no_message_is_left_behind_by_a_thread_that_sleeps_when_it_has_found_none() {
        const MESSAGES: usize = 20_000;
        let (mut poll, mailbox) = mailbox();
        let mut taken = 0;
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    for _ in 0..MESSAGES {
                        mailbox.send(ThreadMessage::Durable);
                    }
                });
            }
            let deadline = Instant::now() + Duration::from_secs(60);
            while taken < 2 * MESSAGES {
                assert!(
                    is_woken(&mut poll, Duration::from_secs(60)) && Instant::now() < deadline,
                    "{taken} were taken"
                );
                while mailbox.take().is_some() {
                    taken += 1;
                }
            }
        });
        assert!(mailbox.take().is_none());
    }
}
