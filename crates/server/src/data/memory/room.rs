//! Shares `maxmemory-clients` among the requests and replies of all threads, with a profile and at a proxy. Work that has no room waits
//! where it is: a request in its socket or at its gateway, a read before it runs, and a reply at its primary.
//!
//! Each [`Account`] has a part of the limit. Its clients get room in the order of their tickets, and one that is alone always does.
//!
//! A client may need more while it holds some, as for a transaction or a pipeline. If such clients block each other, the oldest one is
//! *favoured*: it never waits until its request is done.
//!
//! A client with the first parts of a reply from several shards waits in no line, but such clients fill their account at most twice.
//!
//! Two nodes may also fill their room with work for each other. So a node takes one more offer whenever all of that room has depended on
//! other nodes for a while.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::data::clients::claim::{Account, Accounts, Claim, Holdings, Side, Ticket};
use crate::data::clients::id::ClientId;

/// An account for large buffers has half of the limit, and one for small buffers an eighth.
const LARGE_DIVISOR: usize = 2;
const SMALL_DIVISOR: usize = 8;

/// A client's request for room.
#[derive(Debug, Clone, Copy)]
pub struct Need {
    pub account: Account,
    /// Beyond those that it holds there.
    pub bytes: usize,
}

/// A waiting client that may go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Turn {
    pub worker: usize,
    pub client: ClientId,
    pub account: Account,
}

#[derive(Default)]
pub struct Room {
    /// In bytes; 0 if nothing waits for memory.
    limit: AtomicUsize,
    /// Each account has only half of its part, because keys take nearly all of theirs.
    is_halved: AtomicBool,
    held: Accounts<AtomicUsize>,
    /// The part of `held` that only other nodes can free.
    dependent: Accounts<AtomicUsize>,
    /// An account is full, or a client waits. It changes only under the lock of `line`.
    is_short: AtomicBool,
    last_ticket: AtomicU64,
    line: Mutex<Line>,
}

#[derive(Default)]
struct Line {
    /// By their tickets.
    queues: Accounts<BTreeMap<u64, Waiter>>,
    favoured: Option<Favoured>,
}

#[derive(Debug, Clone, Copy)]
struct Waiter {
    worker: usize,
    client: ClientId,
    bytes: usize,
    holdings: Holdings,
}

#[derive(Debug, Clone, Copy)]
struct Favoured {
    ticket: u64,
    client: ClientId,
}

impl Room {
    pub fn set_limit(&self, bytes: usize) {
        if self.limit.swap(bytes, Ordering::Relaxed) != bytes {
            self.settle(&self.line.lock());
        }
    }

    pub fn set_halved(&self, is_halved: bool) {
        if self.is_halved.swap(is_halved, Ordering::Relaxed) != is_halved {
            self.settle(&self.line.lock());
        }
    }

    /// In bytes; 0 if nothing waits for memory.
    #[inline]
    pub fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Unless it is, a buffer may grow by a small step without asking.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    pub fn held_bytes(&self) -> usize {
        Account::ALL.iter().map(|account| self.held(*account)).sum()
    }

    /// A client that waits on both sides counts twice.
    pub fn waiting_count(&self) -> usize {
        let line = self.line.lock();
        Account::ALL.iter().map(|account| line.queues[*account].len()).sum()
    }

    fn held(&self, account: Account) -> usize {
        self.held[account].load(Ordering::SeqCst)
    }

    fn share(&self, account: Account) -> usize {
        let limit = if self.is_halved.load(Ordering::Relaxed) { self.limit() / 2 } else { self.limit() };
        match (limit, account) {
            (0, _) => usize::MAX,
            (limit, Account::LargeRequests | Account::LargeReplies) => limit / LARGE_DIVISOR,
            (limit, Account::SmallRequests | Account::SmallReplies) => limit / SMALL_DIVISOR,
        }
    }

    /// Whether a client can have `bytes` more, if the account has `held` with the client's `own`.
    fn fits(&self, account: Account, held: usize, own: usize, bytes: usize) -> bool {
        held <= own || held.saturating_add(bytes) <= self.share(account)
    }

    fn settle(&self, line: &Line) {
        let is_short =
            |account: &Account| self.held(*account) >= self.share(*account) || !line.queues[*account].is_empty();
        self.is_short.store(Account::ALL.iter().any(is_short), Ordering::Relaxed);
    }

    /// Replaces the holdings of a client or a thread. Returns whether an account has got room that a client may wait for.
    pub fn change(&self, holdings: &mut Holdings, new: Holdings) -> bool {
        let mut has_crossed = false;
        let mut has_freed = false;
        for account in Account::ALL {
            if new[account] == holdings[account] {
                continue;
            }
            let growth = new[account].wrapping_sub(holdings[account]);
            let before = self.held[account].fetch_add(growth, Ordering::SeqCst);
            let share = self.share(account);
            has_crossed |= (before >= share) != (before.wrapping_add(growth) >= share);
            has_freed |= new[account] < holdings[account];
        }
        *holdings = new;
        if has_crossed {
            self.settle(&self.line.lock());
        }
        has_freed && self.is_short()
    }

    /// Replaces the part of a client's or a thread's holdings that only other nodes can free.
    pub fn change_dependent(&self, dependent: &mut Holdings, new: Holdings) {
        for account in Account::ALL {
            self.dependent[account].fetch_add(new[account].wrapping_sub(dependent[account]), Ordering::SeqCst);
        }
        *dependent = new;
    }

    /// Whether the account has bytes, and this node can free none of them by itself.
    pub fn depends_on_others(&self, account: Account) -> bool {
        (1..=self.dependent[account].load(Ordering::SeqCst)).contains(&self.held(account))
    }

    /// Follows a change of the holdings of a client that waits.
    pub fn note_holdings(&self, claim: &Claim) {
        let Some(ticket) = claim.ticket else { return };
        let mut line = self.line.lock();
        for account in Account::ALL {
            if let Some(waiter) = line.queues[account].get_mut(&ticket.number) {
                waiter.holdings = claim.holdings;
            }
        }
    }

    /// Whether the client may take these bytes now.
    pub fn has_room(&self, claim: &Claim, need: Need) -> bool {
        let Need { account, bytes } = need;
        let fits = self.fits(account, self.held(account), claim.holdings[account], bytes);
        if !self.is_short() {
            return fits;
        }
        let line = self.line.lock();
        let ticket = claim.ticket.map_or(u64::MAX, |ticket| ticket.number);
        let is_first = line.queues[account].keys().next().is_none_or(|first| *first >= ticket);
        (fits && is_first) || line.favoured.is_some_and(|favoured| favoured.ticket == ticket)
    }

    /// The need of a request that will reserve `bytes` for its reply, which is only a guess. So a few slow readers don't hold it up.
    pub fn need_for_reservation(&self, bytes: usize) -> Need {
        let account = Account::LargeReplies;
        Need { account, bytes: bytes.min(self.share(account) / 2).max(1) }
    }

    /// As [`Room::has_room`], for a client that holds the first parts of a reply.
    pub fn has_room_for_part(&self, claim: &Claim, need: Need) -> bool {
        let Need { account, bytes } = need;
        let held = self.held(account);
        held <= claim.holdings[account] || held.saturating_add(bytes) <= self.share(account).saturating_mul(2)
    }

    /// Whether a newcomer would have to wait in this account.
    pub fn is_taken(&self, account: Account) -> bool {
        self.held(account) >= self.share(account) || self.is_awaited(account)
    }

    pub fn is_awaited(&self, account: Account) -> bool {
        !self.line.lock().queues[account].is_empty()
    }

    /// Lets a client of the thread `worker` wait until [`Room::turns`] names it. Returns whether no other one waits in its account.
    pub fn wait(&self, worker: usize, client: ClientId, command_count: u64, claim: &mut Claim, need: Need) -> bool {
        let new_ticket = || Ticket { number: self.last_ticket.fetch_add(1, Ordering::Relaxed), command_count };
        let number = claim.ticket.get_or_insert_with(new_ticket).number;
        let mut line = self.line.lock();
        let is_only = line.queues[need.account].is_empty();
        line.remove(claim, need.account.side());
        line.queues[need.account]
            .insert(number, Waiter { worker, client, bytes: need.bytes, holdings: claim.holdings });
        claim.waits[need.account] = true;
        self.settle(&line);
        is_only
    }

    pub fn end_wait(&self, claim: &mut Claim, side: Side) {
        if claim.is_waiting() {
            let mut line = self.line.lock();
            line.remove(claim, side);
            self.settle(&line);
        }
    }

    /// The client's request is done, or the client is gone. So its next wait begins behind all others.
    pub fn return_ticket(&self, claim: &mut Claim) {
        let Some(ticket) = claim.ticket else { return };
        let mut line = self.line.lock();
        line.remove(claim, Side::Requests);
        line.remove(claim, Side::Replies);
        line.favoured.take_if(|favoured| favoured.ticket == ticket.number);
        claim.ticket = None;
        self.settle(&line);
    }

    pub fn favoured(&self) -> Option<ClientId> {
        self.line.lock().favoured.map(|favoured| favoured.client)
    }

    /// For each account, the client that may go on.
    pub fn turns(&self) -> Vec<Turn> {
        let line = self.line.lock();
        let mut turns = Vec::new();
        for account in Account::ALL {
            let queue = &line.queues[account];
            let favoured = line.favoured.and_then(|favoured| queue.get(&favoured.ticket));
            let fits = |first: &&Waiter| self.fits(account, self.held(account), first.holdings[account], first.bytes);
            if let Some(&Waiter { worker, client, .. }) = favoured.or(queue.values().next().filter(fits)) {
                turns.push(Turn { worker, client, account });
            }
        }
        turns
    }

    /// Favours a client, if no wait would end otherwise.
    pub fn break_deadlock(&self) {
        let mut line = self.line.lock();
        if line.favoured.is_some() {
            return;
        }
        let mut parked = line.parked();
        for account in Account::ALL {
            // Otherwise a few waiting clients could keep the offers of other nodes out for ever.
            let with_dependent = parked[account] + self.dependent[account].load(Ordering::SeqCst);
            if parked[account] > 0 && with_dependent >= self.held(account) {
                parked[account] = parked[account].max(self.held(account));
            }
        }
        let is_stuck = |account: &Account| {
            let first = line.queues[*account].values().next();
            first.is_some_and(|first| !self.fits(*account, parked[*account], first.holdings[*account], first.bytes))
        };
        let stuck = Vec::from_iter(Account::ALL.into_iter().filter(is_stuck));
        let is_to_blame = |waiter: &Waiter| stuck.iter().any(|account| waiter.holdings[*account] > 0);
        let waiters = stuck.iter().flat_map(|account| &line.queues[*account]);
        let oldest = waiters.filter(|(_, waiter)| is_to_blame(waiter)).min_by_key(|(ticket, _)| **ticket);
        line.favoured = oldest.map(|(ticket, waiter)| Favoured { ticket: *ticket, client: waiter.client });
    }
}

impl Line {
    fn remove(&mut self, claim: &mut Claim, side: Side) {
        let Some(ticket) = claim.ticket else { return };
        for account in Account::ALL {
            if account.side() == side && claim.waits[account] {
                self.queues[account].remove(&ticket.number);
                claim.waits[account] = false;
            }
        }
    }

    /// The bytes of the clients that wait. One that waits on both sides counts twice, which at worst favours a client too early.
    fn parked(&self) -> Holdings {
        let mut parked = Holdings::default();
        for waiter in Account::ALL.iter().flat_map(|account| self.queues[*account].values()) {
            for account in Account::ALL {
                parked[account] += waiter.holdings[account];
            }
        }
        parked
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    const LIMIT: usize = 1000;
    const ACCOUNT: Account = Account::LargeRequests;

    fn room() -> Room {
        let room = Room::default();
        room.set_limit(LIMIT);
        room
    }

    /// Returns false if the client waits.
    fn take(room: &Room, client: usize, claim: &mut Claim, bytes: usize) -> bool {
        let need = Need { account: ACCOUNT, bytes };
        if !room.has_room(claim, need) {
            room.wait(0, ClientId(client as u64), 0, claim, need);
            return false;
        }
        let mut holdings = claim.holdings;
        holdings[ACCOUNT] += bytes;
        room.change(&mut claim.holdings, holdings);
        true
    }

    fn finish(room: &Room, claim: &mut Claim) {
        room.change(&mut claim.holdings, Holdings::default());
        room.return_ticket(claim);
    }

    #[test]
    fn a_client_that_is_alone_gets_any_room_and_no_later_one_overtakes_it() {
        let room = room();
        let [mut first, mut huge, mut later] = [(); 3].map(|()| Claim::default());
        assert!(take(&room, 0, &mut first, 100));
        assert!(!take(&room, 1, &mut huge, LIMIT));
        assert!(!take(&room, 2, &mut later, 1));
        assert!(room.has_room(&later, Need { account: Account::SmallRequests, bytes: 1 }));
        room.break_deadlock();
        assert_eq!(room.turns(), []);
        finish(&room, &mut first);
        assert_eq!(room.turns(), [Turn { worker: 0, client: ClientId(1), account: ACCOUNT }]);
    }

    #[test]
    fn clients_that_grow_in_steps_all_finish_and_only_one_exceeds_the_share() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let room = room();
            let mut claims = Vec::from_iter((0..20).map(|_| Claim::default()));
            let mut steps = Vec::from_iter((0..20).map(|_| 1 + rng.below(10)));
            for _ in 0..20_000 {
                room.break_deadlock();
                for turn in room.turns() {
                    room.end_wait(&mut claims[turn.client.0 as usize], Side::Requests);
                }
                let client = rng.below(20) as usize;
                let claim = &mut claims[client];
                if steps[client] == 0 {
                    finish(&room, claim);
                } else if !claim.is_waiting() && take(&room, client, claim, LIMIT / 10) {
                    steps[client] -= 1;
                }
                assert!(room.held_bytes() <= LIMIT / 2 + LIMIT, "seed {seed}");
                if room.held_bytes() == 0 && steps == [0; 20] {
                    break;
                }
            }
            assert_eq!(steps, [0; 20], "seed {seed}");
            assert!(!room.is_short(), "seed {seed}");
        }
    }
}
