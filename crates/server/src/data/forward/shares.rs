//! Prepares and runs the shares of pipelines and transactions in remote sessions, and answers questions about them.

use std::sync::Arc;

use quorate_commands::Args;
use quorate_config::PipelineOrder;
use quorate_gateway::{Batch, Follows, ShareAddress, ShareId, ShareRecord, ShareRun, ShareState, Stop, WITHDRAWN};
use quorate_keyspace::{Db, Slot, SlotSet};
use quorate_resp::{Protocol, Request, Requests};

use crate::data::clients::client::{Client, Session};
use crate::data::forward::orders::decode_transaction;
use crate::data::forward::placement;
use crate::data::forward::proxied::rights;
use crate::data::forward::remote_session::hand_back;
use crate::data::memory::evict::Room;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::{LoggedDerivations, Published};
use crate::data::request::dispatch;
use crate::data::request::dispatch::Step;
use crate::data::state::Data;

/// Whether this node has the records of a slot's shares.
fn leads_slot(published: &Published, slot: u16) -> bool {
    let is_ours =
        |slot: Slot| published.cluster.as_ref().is_some_and(|routing| routing.map.is_ours(slot.index() as u16));
    placement::leads(published) && Slot::new(slot.into()).is_some_and(is_ours)
}

/// The slot of each key; `None` unless the session may send all requests. Nothing refuses them later.
fn admitted_slots(session: &Session, requests: &[u8]) -> Option<Vec<Slot>> {
    let mut slots = Vec::new();
    let mut parser = Requests::new(requests);
    while let Some(Request { words, .. }) = parser.read() {
        let args = Args::new(&words);
        let command = dispatch::resolve(args).ok()?;
        if !placement::is_simple(command, args) || !rights::may_send(session, &words) {
            return None;
        }
        slots.extend(command.spec.keys_of(args).map(Slot::of));
    }
    parser.rest().is_empty().then_some(slots)
}

/// Counts the share of a transaction for the balancer and for INFO.
fn note_transaction(data: &Data, published: &Published, batch: &Batch<'_>) {
    let related_slots = batch.related_slots.iter().filter_map(|slot| Slot::new((*slot).into()));
    data.txn.note_together(published, &SlotSet::of_slots(related_slots));
    let mut parser = Requests::new(batch.requests);
    while let Some(Request { words, .. }) = parser.read()
        && let Ok(command) = dispatch::resolve(Args::new(&words))
    {
        data.txn.hot_keys.lock().count(data.mono(), command.spec.keys_of(Args::new(&words)));
    }
}

/// Whether this node takes the share of a transaction from this session.
fn takes_transactions(data: &Data, published: &Published, session: &Session) -> bool {
    // A backup of version 0.5.0 would cut between the shares.
    let has_old_recorder = published.logged_derivations == LoggedDerivations::None;
    let has_rights = [b"MULTI".as_slice(), b"EXEC"].iter().all(|name| rights::may_send(session, &[name]))
        && rights::may_be_divided(session);
    // Only with this order do other transactions keep shares away from their slots.
    data.config.load().plain.order == PipelineOrder::Causal && has_rights && !has_old_recorder
}

fn are_settled(published: &Published, slots: &[Slot]) -> bool {
    let Some(routing) = &published.cluster else { return false };
    placement::leads(published) && slots.iter().all(|slot| placement::is_settled(&routing.map, *slot))
}

/// Ends a batch with a reply that waits for the commit of the whole log.
fn answer(session: &mut Session, reply: &[u8]) {
    session.out.extend_from_slice(reply);
    session.durability.shows_data = true;
}

impl Worker {
    pub(super) fn prepare_share(&mut self, client: &Arc<Client>, id: ShareId, batch: &Batch<'_>) {
        let Thread { data, presence, local, net, scope, now, .. } = &mut self.thread;
        let (mut session, locker) = presence.split(client);
        if session.blocked.is_some() {
            return;
        }
        let has_room = local.make_room(data, locker, scope) != Room::None;
        let published = &local.published;
        let is_transaction = id.is_of_transaction();
        let is_allowed = has_room && (!is_transaction || takes_transactions(data, published, &session));
        let slots = if is_allowed && published.gates_open { admitted_slots(&session, batch.requests) } else { None };
        let slots = slots.unwrap_or_default();
        let locked_slots = if is_transaction { SlotSet::of_slots(slots.iter().copied()) } else { SlotSet::None };
        // No command may see an intent appear, and none removes a key behind the share's time.
        let view = locker.view_unless(locked_slots.clone(), scope, || data.scripts.is_busy());
        let are_free = view.is_some() && !locked_slots.iter().any(|slot| data.space.intents().has(slot));
        let share = session.remote().filter(|_| are_free && are_settled(published, &slots)).and_then(|remote| {
            let numbers = slots.iter().map(|slot| slot.index() as u16).collect();
            net.links.primary.share_of(remote, id, batch, numbers, data.now().unix)
        });
        let mut ledger = data.shares.lock();
        // A question about an absent share sets the fence under this lock.
        let is_fenced = session.write_right().is_none_or(|right| right.is_fenced());
        let share = share.filter(|share| ledger.admits(share, now.mono));
        let (Some(share), Some(recorder), false) = (share, session.recorder(), is_fenced) else {
            hand_back(&mut session, Stop::Wait);
            return;
        };
        let reply = share.confirmation();
        let mut receipt = Vec::new();
        recorder.write(&reply, Follows::Effects, &mut receipt);
        ledger.log(data, receipt, ShareRecord::Prepared(Arc::new(share)), local.worker);
        drop(ledger);
        drop(view);
        if is_transaction {
            note_transaction(data, published, batch);
        }
        net.links.has_shares = true;
        session.input.clear();
        answer(&mut session, &reply);
        self.queue_write(client);
    }

    pub(super) fn answer_about_share(&mut self, client: &Arc<Client>, id: ShareId, address: ShareAddress) {
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if session.blocked.is_some() {
            return;
        }
        // Only a node may fence the links of others.
        if session.proxied().is_some() || !leads_slot(&local.published, address.slot) || local.published.pauses_writes()
        {
            hand_back(&mut session, Stop::Wait);
            return;
        }
        let mut ledger = data.shares.lock();
        let report = net.links.primary.settle_share(&mut ledger.shares, id, address);
        if report.state == ShareState::Absent {
            ledger.log(data, Vec::new(), ShareRecord::Ended(vec![id]), local.worker);
        }
        drop(ledger);
        session.input.clear();
        answer(&mut session, &report.reply());
        self.queue_write(client);
    }

    pub(super) fn withdraw_share(&mut self, client: &Arc<Client>, id: ShareId) {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if session.blocked.is_some() {
            return;
        }
        let mut ledger = data.shares.lock();
        let may_withdraw = placement::leads(&local.published)
            && !local.published.pauses_writes()
            && session.remote().is_some_and(|remote| ledger.shares.may_withdraw(id, remote));
        let Some(recorder) = session.recorder().filter(|_| may_withdraw) else {
            hand_back(&mut session, Stop::Wait);
            return;
        };
        let mut receipt = Vec::new();
        recorder.write(WITHDRAWN, Follows::Effects, &mut receipt);
        ledger.log(data, receipt, ShareRecord::Ended(vec![id]), local.worker);
        drop(ledger);
        session.input.clear();
        answer(&mut session, WITHDRAWN);
        self.queue_write(client);
    }

    /// Runs a share as a transaction, repeats its replies, or hands the order back.
    pub(super) fn run_share(&mut self, client: &Arc<Client>, id: ShareId, slot: u16) -> Step {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        // During a pause it waits at the gates, like any write.
        if !leads_slot(&local.published, slot) {
            return self.hand_share_back(client);
        }
        let run = data.shares.lock().shares.run(id, slot);
        let share = match run {
            ShareRun::Begin(share) => share,
            ShareRun::Reply(reply) => {
                answer(&mut session, &reply);
                return Step::Done;
            }
        };
        if session.transaction.is_none() {
            session.transaction = Some(Box::new(decode_transaction(&share.requests)));
        }
        session.db = Db(share.db);
        session.protocol = if share.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let start = session.out.len();
        // The rights were checked when the share was prepared.
        let was_unrestricted = std::mem::replace(&mut session.unrestricted, true);
        let step = self.run_words_here(client, &[b"EXEC"]);
        let mut session = self.thread.presence.session(client);
        session.unrestricted = was_unrestricted;
        if session.out.get(start) != Some(&b'-') {
            return step;
        }
        // The state of this node has refused the whole transaction, which must still run.
        session.out.truncate(start);
        self.hand_share_back(client)
    }

    fn hand_share_back(&mut self, client: &Arc<Client>) -> Step {
        hand_back(&mut self.thread.presence.session(client), Stop::Wait);
        self.thread.net.links.primary.note_progress(client.id);
        Step::Postponed
    }

    pub(super) fn end_shares(&mut self, mut ids: Vec<ShareId>) {
        let Thread { data, local, .. } = &self.thread;
        let mut ledger = data.shares.lock();
        ids.retain(|id| ledger.shares.state(*id) != ShareState::Absent);
        if !ids.is_empty() && placement::leads(&local.published) && !local.published.pauses_writes() {
            ledger.log(data, Vec::new(), ShareRecord::Ended(ids), local.worker);
        }
    }

    /// Runs at each sweep. The first thread also has the shares of earlier primaries.
    pub(super) fn finish_shares(&mut self) {
        let Thread { data, local, net, now, .. } = &mut self.thread;
        let links = &mut *net.links;
        if !(links.has_shares || local.worker == 0) || !placement::leads(&local.published) {
            return;
        }
        let wait_limit = data.config.load().plain.wait_limit;
        let mut ledger = data.shares.lock();
        // A request must get its error in time if a share stays.
        ledger.wake_waiters(data);
        links.has_shares = ledger.shares.open_count() > 0;
        let overdue = ledger.shares.overdue(local.worker, now.mono, wait_limit);
        drop(ledger);
        if links.has_shares {
            links.gateway.finish_shares(overdue, now.mono);
        }
    }
}
