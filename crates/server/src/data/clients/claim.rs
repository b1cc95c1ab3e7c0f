//! A client's part in `memory/room.rs`: the bytes that it holds, and the room for which it waits.

use std::ops::{Index, IndexMut};
use std::time::Duration;

use crate::data::clients::skipped::Skipped;

/// A buffer of at most this many bytes needs no room, so that short requests and replies never wait.
pub const FREE_BYTES: usize = 4 << 10;
/// A buffer of at most this many bytes is small.
pub const SMALL_BYTES: usize = 64 << 10;
/// Each further try of a request allows a reply that is so many times as long.
pub const REPLY_GROWTH: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Requests,
    Replies,
}

/// Replies never wait for requests, because these end only with their replies. Nor do small buffers wait for large ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Account {
    SmallRequests,
    LargeRequests,
    SmallReplies,
    LargeReplies,
}

impl Account {
    pub const ALL: [Account; 4] =
        [Account::SmallRequests, Account::LargeRequests, Account::SmallReplies, Account::LargeReplies];

    pub fn of(side: Side, bytes: usize) -> Account {
        match (side, bytes > SMALL_BYTES) {
            (Side::Requests, false) => Account::SmallRequests,
            (Side::Requests, true) => Account::LargeRequests,
            (Side::Replies, false) => Account::SmallReplies,
            (Side::Replies, true) => Account::LargeReplies,
        }
    }

    pub fn side(self) -> Side {
        match self {
            Account::SmallRequests | Account::LargeRequests => Side::Requests,
            Account::SmallReplies | Account::LargeReplies => Side::Replies,
        }
    }
}

/// A value for each account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Accounts<T>([T; 4]);

impl<T> Index<Account> for Accounts<T> {
    type Output = T;

    fn index(&self, account: Account) -> &T {
        let Accounts(values) = self;
        &values[account as usize]
    }
}

impl<T> IndexMut<Account> for Accounts<T> {
    fn index_mut(&mut self, account: Account) -> &mut T {
        let Accounts(values) = self;
        &mut values[account as usize]
    }
}

/// The bytes of a client or a thread in each account.
pub type Holdings = Accounts<usize>;

/// A client's place in the order of waiting. It lasts until the request is done.
#[derive(Debug, Clone, Copy)]
pub struct Ticket {
    /// An older one is lower.
    pub number: u64,
    /// The client's commands before that request.
    pub command_count: u64,
}

pub struct Claim {
    pub holdings: Holdings,
    /// The part of them that only another node can free: a forwarded request, or the first parts of a reply.
    pub dependent: Holdings,
    pub ticket: Option<Ticket>,
    /// The accounts in which it waits; at most one for each side.
    pub waits: Accounts<bool>,
    /// Bytes of its input, which is out of the session while its requests run.
    pub running_bytes: usize,
    /// Bytes of its last request over shards, which another thread runs.
    pub spanning_bytes: usize,
    /// The client's commands before the request for which its input has room.
    pub reserved_at: Option<u64>,
    /// Its socket may hold input that no further event will report.
    pub has_unread_input: bool,
    /// The rest of a request that can never fit.
    pub skipped: Option<Box<Skipped>>,
    /// The unsent bytes at which the running read stops, so that it can wait for room; `usize::MAX` otherwise.
    pub reply_limit: usize,
    /// The running request has reached that limit, or that of its room, and has changed nothing.
    pub is_cut: bool,
    /// The room that its request needs for a further try, because the reply was too long, in bytes. 0 if none.
    pub wanted_reply_bytes: usize,
    /// The same while that try runs.
    pub reserved_reply_bytes: usize,
    /// The time for which it has moved no byte, while others waited for its room.
    pub stalled_for: Duration,
    /// The bytes that it had sent and read at the last sweep.
    pub swept_traffic: u64,
}

impl Default for Claim {
    fn default() -> Claim {
        Claim {
            holdings: Holdings::default(),
            dependent: Holdings::default(),
            ticket: None,
            waits: Accounts::default(),
            running_bytes: 0,
            spanning_bytes: 0,
            reserved_at: None,
            has_unread_input: false,
            skipped: None,
            reply_limit: usize::MAX,
            is_cut: false,
            wanted_reply_bytes: 0,
            reserved_reply_bytes: 0,
            stalled_for: Duration::ZERO,
            swept_traffic: 0,
        }
    }
}

impl Claim {
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.waits != Accounts::default()
    }

    /// Whether its next bytes stay in its socket until there is room.
    #[inline]
    pub fn waits_for_input(&self) -> bool {
        self.waits[Account::SmallRequests] || self.waits[Account::LargeRequests]
    }
}
