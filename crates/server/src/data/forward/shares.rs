//! Prepares and runs the shares of pipelines in remote sessions, and answers questions about them.

use std::sync::Arc;

use quorate_commands::Args;
use quorate_gateway::{Batch, Follows, PipelineId, ShareAddress, ShareRecord, ShareRun, ShareState, Stop};
use quorate_keyspace::{Db, Slot};
use quorate_resp::{Protocol, Request, Requests};

use crate::data::clients::client::{Client, Session};
use crate::data::forward::orders::decode_transaction;
use crate::data::forward::placement;
use crate::data::forward::proxied::rights;
use crate::data::forward::remote_session::hand_back;
use crate::data::memory::evict::Room;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Published;
use crate::data::request::dispatch;
use crate::data::request::dispatch::Step;

const PREPARED: &[u8] = b"+OK\r\n";

/// Whether this node has the records of a slot's shares, and can add to them.
fn keeps_shares(published: &Published, slot: u16) -> bool {
    let is_ours =
        |slot: Slot| published.cluster.as_ref().is_some_and(|routing| routing.map.is_ours(slot.index() as u16));
    placement::leads(published) && !published.pauses_writes() && Slot::new(slot.into()).is_some_and(is_ours)
}

/// The slot of each request; `None` unless all may run now. Nothing refuses them later.
fn admitted_slots(published: &Published, session: &Session, requests: &[u8]) -> Option<Vec<u16>> {
    let map = &published.cluster.as_ref()?.map;
    let mut slots = Vec::new();
    let mut requests = Requests::new(requests);
    while let Some(Request { words, .. }) = requests.read() {
        let args = Args::new(&words);
        let slot = placement::only_slot(dispatch::resolve(args).ok()?, args)?;
        if !placement::is_settled(map, slot) || !rights::may_send(session, &words) {
            return None;
        }
        slots.push(slot.index() as u16);
    }
    requests.rest().is_empty().then_some(slots)
}

/// Ends a batch with a reply that waits for the commit of the whole log.
fn answer(session: &mut Session, reply: &[u8]) {
    session.out.extend_from_slice(reply);
    session.durability.shows_data = true;
}

impl Worker {
    pub(super) fn prepare_share(&mut self, client: &Arc<Client>, id: PipelineId, batch: &Batch<'_>) {
        let Thread { data, presence, local, net, scope, now, .. } = &mut self.thread;
        let (mut session, locker) = presence.split(client);
        if session.blocked.is_some() {
            return;
        }
        let has_room = local.make_room(data, locker, scope) != Room::None;
        let takes_writes = has_room && local.published.gates_open && placement::leads(&local.published);
        let slots = if takes_writes { admitted_slots(&local.published, &session, batch.requests) } else { None };
        let share = slots
            .zip(session.remote())
            .and_then(|(slots, remote)| net.links.primary.share_of(remote, id, batch, slots));
        let mut ledger = data.shares.lock();
        // A question about an absent share sets the fence under this lock.
        let is_fenced = session.write_right().is_none_or(|right| right.is_fenced());
        let share = share.filter(|share| ledger.admits(share, now.mono));
        let (Some(share), Some(recorder), false) = (share, session.recorder(), is_fenced) else {
            hand_back(&mut session, Stop::Wait);
            return;
        };
        let mut receipt = Vec::new();
        recorder.write(PREPARED, Follows::Effects, &mut receipt);
        ledger.log(data, receipt, ShareRecord::Prepared(Arc::new(share)), local.worker);
        drop(ledger);
        net.links.has_shares = true;
        session.input.clear();
        answer(&mut session, PREPARED);
        self.queue_write(client);
    }

    pub(super) fn answer_about_share(&mut self, client: &Arc<Client>, id: PipelineId, address: ShareAddress) {
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if session.blocked.is_some() {
            return;
        }
        // Only a node may fence the links of others.
        if session.proxied().is_some() || !keeps_shares(&local.published, address.slot) {
            hand_back(&mut session, Stop::Wait);
            return;
        }
        let mut ledger = data.shares.lock();
        let state = net.links.primary.settle_share(&ledger.shares, id, address);
        if state == ShareState::Absent {
            ledger.log(data, Vec::new(), ShareRecord::Ended(vec![id]), local.worker);
        }
        drop(ledger);
        session.input.clear();
        answer(&mut session, state.reply());
        self.queue_write(client);
    }

    /// Runs a share as a transaction, repeats its replies, or hands the order back.
    pub(super) fn run_share(&mut self, client: &Arc<Client>, id: PipelineId, slot: u16) -> Step {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if !keeps_shares(&local.published, slot) {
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

    pub(super) fn end_shares(&mut self, mut ids: Vec<PipelineId>) {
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
