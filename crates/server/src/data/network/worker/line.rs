//! Lets the thread's clients wait for room, and serves them when it is their turn; see [`crate::data::memory::room`].
//!
//! `intake.rs` asks for the room of requests, and `sparing.rs` for that of replies.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_gateway::{ClientOffer, LinkBytes, Primary};
use quorate_stdx::Mono;

use crate::data::clients::claim::{Account, Accounts, FREE_BYTES, Holdings, REPLY_GROWTH, SMALL_BYTES};
use crate::data::clients::client::{Client, ClientId, Session};
use crate::data::clients::durability::Held;
use crate::data::mailbox::ThreadMessage;
use crate::data::memory::client_memory::{self, STALLED_AFTER, has_part_of_reply};
use crate::data::memory::room::{Need, Turn};
use crate::data::memory::spanning;
use crate::data::network::thread::Thread;
use crate::data::network::worker::pace::PAUSE_BYTES;
use crate::data::network::worker::{SWEEP_INTERVAL, Worker};
use crate::data::txn::Job;

/// The longest time between two turns while room is short.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Room that depends on other nodes usually becomes free within this time. Otherwise the nodes may wait for each other.
const DEADLOCK_AFTER: Duration = Duration::from_millis(50);
/// The most waiting clients that one turn serves.
const CLIENTS_AT_ONCE: usize = 64;
/// Many clients send a whole pipeline before they read. So one that waits for the room of its input has so many times as long to read.
const PIPELINE_PATIENCE: u32 = 10;

#[derive(Default)]
pub(super) struct Line {
    /// The bytes of the thread's links.
    holdings: Holdings,
    /// The part of them that waits for the other ends.
    dependent: Holdings,
    /// Since when an offer has waited for room that depends on other nodes, while none was taken.
    dependent_since: Accounts<Option<Mono>>,
    /// Room was short in the last turn.
    pub(super) is_used: bool,
    /// That turn has served a waiting client.
    has_served: bool,
    /// The indices of commands that can't be repeated, and have given a long reply while room was short.
    pub(super) wordy_commands: Vec<usize>,
    /// The requests on several shards that wait for room.
    spanning_jobs: HashMap<ClientId, Box<Job>>,
}

impl Line {
    pub(super) fn timeout(&self) -> Duration {
        if self.has_served { Duration::ZERO } else { RETRY_INTERVAL }
    }
}

impl Worker {
    /// Returns whether the client may take this room now. Otherwise it waits for it.
    pub(super) fn ask_for_room(&mut self, client: &Client, need: Need) -> bool {
        let has_room = self.has_room(client, need);
        if has_room {
            let Thread { data, presence, .. } = &mut self.thread;
            data.memory.room.end_wait(&mut presence.session(client).claim, need.account.side());
        } else {
            self.wait_for_room(client, need);
        }
        has_room
    }

    pub(super) fn has_room(&mut self, client: &Client, need: Need) -> bool {
        self.return_ticket_if_done(client);
        let Thread { data, presence, .. } = &mut self.thread;
        data.memory.room.has_room(&presence.session(client).claim, need)
    }

    #[cold]
    pub(super) fn wait_for_room(&mut self, client: &Client, need: Need) {
        let Thread { data, presence, .. } = &mut self.thread;
        let Session { claim, command_count, .. } = &mut *presence.session(client);
        let is_only = data.memory.room.wait(client.worker, client.id, *command_count, claim, need);
        if is_only {
            // Their clients may have empty buffers, or may have stalled.
            data.send_to_all(|| ThreadMessage::Room);
        }
    }

    fn return_ticket_if_done(&mut self, client: &Client) {
        let Thread { data, presence, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let Some(ticket) = session.claim.ticket else { return };
        let is_midway =
            session.transaction.is_some() || session.unsent_len() > FREE_BYTES || session.spanning.is_some();
        if ticket.command_count != session.command_count && !is_midway && !session.claim.is_waiting() {
            data.memory.room.return_ticket(&mut session.claim);
        }
    }

    /// Runs in each turn while room is short, and once afterwards.
    #[cold]
    pub(super) fn serve_line(&mut self) {
        let data = Arc::clone(&self.thread.data);
        let room = &data.memory.room;
        if room.is_taken(Account::SmallRequests) || room.is_taken(Account::SmallReplies) {
            self.release_empty_buffers();
        }
        if let Some(client) = room.favoured().and_then(|id| self.thread.client(id)) {
            self.return_ticket_if_done(&client);
            let claim = &mut self.thread.presence.session(&client).claim;
            if claim.holdings == Holdings::default() && !claim.is_waiting() {
                room.return_ticket(claim);
            }
        }
        let clients = &self.thread.net.clients;
        self.line.spanning_jobs.retain(|id, _| clients.contains(*id));
        room.break_deadlock();
        self.line.has_served = false;
        for _ in 0..CLIENTS_AT_ONCE {
            let is_own = |turn: &Turn| turn.worker == self.thread.local.worker;
            let Some(turn) = room.turns().into_iter().find(is_own) else { break };
            self.line.has_served = true;
            if !self.has_room_for_share() {
                break;
            }
            self.serve_turn(turn);
        }
        client_memory::wake_line(&data);
        self.pause_bytes = if room.is_taken(Account::LargeReplies) { SMALL_BYTES / 2 } else { PAUSE_BYTES };
        self.line.is_used = room.is_short();
        if !self.line.is_used {
            self.line.wordy_commands.clear();
        }
    }

    fn serve_turn(&mut self, turn: Turn) {
        let client = self.thread.client(turn.client).expect("a client that leaves its thread returns its ticket");
        self.thread.presence.session(&client).active_at = self.thread.now.mono;
        self.resume_with_room(&client, turn.account);
        if self.thread.net.links.is_used {
            self.answer_offers();
        }
        if !self.woken.is_empty() {
            self.give_waiting_replies();
        }
        self.thread.yield_and_refresh();
    }

    /// Ends a client's wait. A request whose reply was too long holds its room while it runs again.
    fn resume_with_room(&mut self, client: &Arc<Client>, account: Account) {
        let Thread { data, presence, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let reserves = account == Account::LargeReplies && session.claim.wanted_reply_bytes > 0;
        if reserves {
            // This comes first, or another thread would give the same room to the next client.
            session.claim.reserved_reply_bytes = std::mem::take(&mut session.claim.wanted_reply_bytes);
            client_memory::weigh(data, client, &mut session);
        }
        data.memory.room.end_wait(&mut session.claim, account.side());
        let reserved_bytes = session.claim.reserved_reply_bytes;
        self.return_pages_for(reserved_bytes);
        if reserves && let Some(job) = self.line.spanning_jobs.remove(&client.id) {
            self.repeat_spanning(job);
            return;
        }
        self.resume_requests(client);
        if self.thread.net.clients.contains(client.id) {
            if reserves {
                self.thread.presence.session(client).claim.reserved_reply_bytes = 0;
            }
            self.note_weight(client);
        }
    }

    /// Lets a request on several shards wait for room, because its reply was too long.
    pub(crate) fn postpone_spanning(&mut self, client: &Client, mut job: Box<Job>) {
        job.limit = job.limit.saturating_mul(REPLY_GROWTH).min(job.longest_reply);
        let bytes = job.limit.saturating_mul(spanning::REPLY_COPIES);
        self.thread.presence.session(client).claim.wanted_reply_bytes = bytes;
        self.line.spanning_jobs.insert(client.id, job);
        let need = self.thread.data.memory.room.need_for_reservation(bytes);
        self.wait_for_room(client, need);
    }

    fn release_empty_buffers(&mut self) {
        let Thread { data, presence, net, .. } = &mut self.thread;
        for client in net.clients.values() {
            let mut session = presence.session(client);
            let holdings = session.claim.holdings;
            if holdings[Account::SmallRequests] + holdings[Account::SmallReplies] > 0 {
                session.release_empty_buffers();
                client_memory::weigh(data, client, &mut session);
            }
        }
    }

    /// Takes the large replies and requests that wait at the other ends of links, as far as they have room.
    #[inline]
    pub(crate) fn answer_offers(&mut self) {
        let links = &self.thread.net.links;
        if links.gateway.may_have_offers() || links.primary.may_have_offers() {
            self.take_offers();
        }
    }

    #[cold]
    fn take_offers(&mut self) {
        let mut replies = self.thread.net.links.gateway.find_offers();
        // These free room, so they come first.
        replies.sort_by_cached_key(|offer| !self.continues_reply(*offer));
        let requests = self.thread.net.links.primary.find_offers();
        self.claim_for_links();
        // A message may have smaller requests or replies before its large one.
        let limit = self.thread.data.memory.room.limit().saturating_mul(2);
        for offer in replies {
            if self.may_take(offer, Account::LargeReplies, limit) {
                self.thread.net.links.gateway.take_offer(offer, limit);
                self.weigh_links();
                self.claim_for_links();
            }
        }
        for offer in requests {
            if self.may_take(offer, Account::LargeRequests, limit) {
                self.thread.net.links.primary.take_offer(offer, limit);
                self.weigh_links();
                self.claim_for_links();
            }
        }
    }

    fn may_take(&mut self, offer: ClientOffer, account: Account, limit: usize) -> bool {
        let Some(client) = offer.client.and_then(|id| self.thread.client(id)) else { return true };
        let continues_reply = self.continues_reply(offer);
        let Thread { data, presence, now, .. } = &mut self.thread;
        let mut session = presence.session(&client);
        let need = Need { account, bytes: offer.len };
        if continues_reply && data.memory.room.has_room_for_part(&session.claim, need) {
            self.line.dependent_since[account] = None;
            data.memory.room.end_wait(&mut session.claim, account.side());
            return true;
        }
        let since = &mut self.line.dependent_since[account];
        *since = data.memory.room.depends_on_others(account).then(|| since.unwrap_or(now.mono));
        let is_deadlocked = since.take_if(|since| now.mono.since(*since) >= DEADLOCK_AFTER).is_some();
        if is_deadlocked {
            if let Some(client_session) = session.client_session_mut() {
                client_session.on_taken_without_room(offer);
            }
            // Otherwise a later request of the client waits there.
            if session.claim.wanted_reply_bytes == 0 {
                data.memory.room.end_wait(&mut session.claim, account.side());
            }
            client_memory::weigh(data, &client, &mut session);
            return true;
        }
        if session.claim.waits[account] {
            return false;
        }
        offer.len > limit || self.ask_for_room(&client, need)
    }

    /// Whether the offer's client has the reply of one shard, and waits for this one.
    fn continues_reply(&mut self, offer: ClientOffer) -> bool {
        let Some(client) = offer.client.and_then(|id| self.thread.client(id)) else { return false };
        let session = self.thread.presence.session(&client);
        let has_come_ahead = session.client_session().is_some_and(|it| it.has_ended_part(offer));
        has_part_of_reply(&session) && !has_come_ahead
    }

    /// Updates the room that the thread's links hold.
    #[inline]
    pub(crate) fn claim_for_links(&mut self) {
        let Thread { data, net, .. } = &self.thread;
        if data.memory.room.limit() == 0 && self.line.holdings == Holdings::default() {
            return;
        }
        let mut of_gateway = LinkBytes::default();
        let mut of_primary = LinkBytes::default();
        net.links.gateway.count_bytes(&mut of_gateway);
        net.links.primary.count_bytes(&mut of_primary);
        // In steps, so that ordinary turns write nothing that other threads read.
        let in_steps = |bytes: usize| bytes / SMALL_BYTES * SMALL_BYTES;
        let mut dependent = Holdings::default();
        dependent[Account::LargeRequests] = in_steps(of_gateway.large_requests);
        dependent[Account::LargeReplies] = in_steps(of_primary.large_replies);
        let mut holdings = dependent;
        holdings[Account::LargeRequests] += in_steps(of_primary.large_requests);
        holdings[Account::LargeReplies] += in_steps(of_gateway.large_replies);
        holdings[Account::SmallReplies] = in_steps(of_primary.small_replies);
        if dependent != self.line.dependent {
            data.memory.room.change_dependent(&mut self.line.dependent, dependent);
        }
        if holdings != self.line.holdings {
            let has_freed = data.memory.room.change(&mut self.line.holdings, holdings);
            if has_freed {
                client_memory::wake_line(data);
            }
        }
    }

    /// Whether this is a remote session for a client of the same thread that has a part of its reply from another shard, and may have more.
    pub(super) fn completes_reply(&mut self, remote: &Client) -> bool {
        let session = self.thread.presence.session(remote);
        let Some(own) = session.remote().filter(|remote| remote.link() == Primary::<Held>::OWN_LINK) else {
            return false;
        };
        let id = ClientId(own.client_id());
        let Some(client) = self.thread.client(id) else { return false };
        let Thread { data, presence, .. } = &mut self.thread;
        let session = presence.session(&client);
        let room = &data.memory.room;
        let need = Need { account: Account::LargeReplies, bytes: 1 };
        let has_room = room.has_room_for_part(&session.claim, need) || room.depends_on_others(need.account);
        has_part_of_reply(&session) && has_room
    }

    /// Closes the clients and links that keep their room from others, and have stalled. It runs at each sweep while room is short.
    #[cold]
    pub(super) fn close_stalled(&mut self, clients: &[Arc<Client>], since_sweep: Duration) {
        let data = Arc::clone(&self.thread.data);
        let awaited = Vec::from_iter(Account::ALL.into_iter().filter(|account| data.memory.room.is_awaited(*account)));
        if awaited.iter().any(|account| self.line.holdings[*account] > 0) {
            self.thread.net.links.primary.break_stalled_links(SMALL_BYTES, STALLED_AFTER);
        }
        for client in clients {
            if !self.thread.net.clients.contains(client.id) {
                continue;
            }
            let completes_reply = self.completes_reply(client);
            let mut session = self.thread.presence.session(client);
            if session.remote().is_some() {
                // A status query waits until this request has gone back.
                let is_fenced = session.write_right().is_some_and(|right| right.is_fenced());
                if session.claim.is_waiting() && (is_fenced || completes_reply) {
                    self.resume_with_room(client, Account::LargeReplies);
                }
                continue;
            }
            let traffic = session.traffic.bytes_in + session.traffic.bytes_out;
            let has_moved = std::mem::replace(&mut session.claim.swept_traffic, traffic) != traffic;
            let is_in_the_way = awaited.iter().any(|account| session.claim.holdings[*account] > 0);
            if has_moved || !is_in_the_way || !is_awaited_by_us(&session) {
                session.claim.stalled_for = Duration::ZERO;
                continue;
            }
            // A longer time was a stall of this thread.
            session.claim.stalled_for += since_sweep.min(2 * SWEEP_INTERVAL);
            let factor = if session.claim.waits_for_input() { PIPELINE_PATIENCE } else { 1 };
            if session.claim.stalled_for >= STALLED_AFTER * factor {
                client_memory::evict(&data, client, &mut session, self.thread.now);
            } else if session.write_blocked {
                // The kernel reports a socket as writable only when a third of its buffer is free. A write shows any progress.
                self.on_writable(client);
            }
        }
    }
}

/// Whether the next step is the client's: it must read, or go on with its request or its transaction.
fn is_awaited_by_us(session: &Session) -> bool {
    if session.write_blocked {
        return session.durability.held.is_none();
    }
    let waits_for_us = session.blocked.is_some() || session.unfinished.is_some() || session.claim.is_waiting();
    !waits_for_us && (!session.input.is_empty() || session.transaction.is_some())
}
