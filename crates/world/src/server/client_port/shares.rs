//! Prepares and runs shares. Each has one topic, and each of its records is a key of that topic.
//!
//! So snapshots and files carry the records, and a primary finds its open shares in its dataset.

use std::sync::Arc;
use std::time::Duration;

use quorate_gateway::{
    Batch, BatchKind, Follows, Primary, SHARE_WAIT_MAX, ShareAddress, ShareId, ShareRecord, ShareRun, ShareState,
    Shares, Stop, WITHDRAWN,
};
use quorate_resp::{Requests, push_int, push_multibulk};
use quorate_stdx::Mono;

use super::bugs_of;
use super::commands::{Phase, Remote, Store};
use super::log::Wait;
use crate::client_port::clients::{Request, TOPICS, slots_of};
use crate::keys::Key;
use crate::server::{Entry, Server};

/// A request that waits for a share looks so often.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The only network thread.
pub(super) const THREAD: usize = 0;

fn topic_at(slot: u16) -> usize {
    (0..TOPICS).find(|topic| slots_of(*topic).start == slot).expect("each request is on the first slot of a topic")
}

fn requests_in(bytes: &[u8]) -> Vec<Request> {
    let mut requests = Requests::new(bytes);
    std::iter::from_fn(|| requests.read().map(|request| Request::decode(&request.words))).collect()
}

impl Server {
    /// It may be held for a migration.
    fn has_slot(&self, slot: u16) -> bool {
        self.data.state.leads() && self.cluster.as_ref().is_some_and(|node| node.map.is_ours(slot))
    }

    /// Whether an open share pins a slot that a migration is about to hand over.
    pub(in crate::server) fn delays_migration(&self) -> bool {
        let (Some(port), Some(node)) = (&self.client_port, &self.cluster) else { return false };
        port.primary.shared.shares.pins().any(|slot| node.map.is_held(slot))
    }
}

impl Store<'_> {
    /// Reads the records anew if the server's role or topics have changed. Returns whether it has.
    pub(super) fn follow_shares(&mut self) -> bool {
        let served = std::array::from_fn(|topic| self.server.has_slot(slots_of(topic).start));
        let basis = Some((self.shared.role_changes, served));
        if self.shared.basis_of_shares == basis {
            return false;
        }
        self.shared.basis_of_shares = basis;
        self.shared.shares = Shares::with_bugs(bugs_of(self.env));
        for logged in &self.env.clients.share_records {
            if served[logged.topic] && self.server.keys().has(logged.key) {
                let at = Mono(self.env.mono().0.saturating_sub(self.env.now - logged.at));
                self.shared.shares.follow(logged.record.clone(), THREAD, at);
            }
        }
        true
    }

    /// Returns the key that stands for the record.
    fn note_record(&mut self, topic: usize, record: ShareRecord) -> Key {
        self.env.note(|| format!("logs {record:?}"));
        self.shared.shares.follow(record.clone(), THREAD, self.env.mono());
        self.env.clients.note_share_record(self.env.now, topic, record)
    }

    fn log_record(&mut self, topic: usize, record: ShareRecord) {
        let key = self.note_record(topic, record);
        self.server.change(self.env, Entry::Set(key));
    }

    pub(super) fn end_shares(&mut self, ids: &[ShareId]) {
        for record in self.shared.shares.records() {
            if let ShareRecord::Prepared(share) = record
                && ids.contains(&share.id)
                && self.keeps_shares(share.slot)
            {
                self.log_record(topic_at(share.slot), ShareRecord::Ended(vec![share.id]));
            }
        }
    }

    fn keeps_shares(&mut self, slot: u16) -> bool {
        self.server.has_slot(slot) && self.may_write()
    }
}

impl Remote {
    /// Answers a batch that prepares a share, or asks about one.
    pub(super) fn begin_share(&mut self, store: &mut Store<'_>, primary: &Primary<Wait>, batch: &Batch<'_>) {
        let reply = match batch.kind {
            _ if self.session.is_stopped() => return,
            BatchKind::Prepare { id } => self.prepare(store, primary, id, batch),
            BatchKind::Withdraw { id } => self.withdraw(store, id),
            BatchKind::AskShare { id, address } => answer_about(store, primary, id, address),
            _ => return,
        };
        match reply {
            Some(reply) => self.end_with(store, &reply),
            None => self.hand_back(Stop::Wait),
        }
    }

    fn prepare(
        &mut self,
        store: &mut Store<'_>,
        primary: &Primary<Wait>,
        id: ShareId,
        batch: &Batch<'_>,
    ) -> Option<Vec<u8>> {
        let now = store.env.clock();
        let slots = Vec::from_iter(requests_in(batch.requests).iter().map(|request| slots_of(request.topic).start));
        let share = primary.share_of(&self.session, id, batch, slots, now.unix).expect("a gateway sends valid shares");
        assert_eq!(share.slots, [share.slot], "a pipeline on several shards has one topic on each");
        let is_admitted = store.shared.shares.admits(&share, now.mono);
        if !store.server.serves_topic(topic_at(share.slot)) || !is_admitted {
            return None;
        }
        if !store.keeps_shares(share.slot) || self.session.write_right()?.is_fenced() {
            return None;
        }
        let mut receipt = Vec::new();
        let reply = share.confirmation();
        self.session.recorder()?.write(&reply, Follows::Effects, &mut receipt);
        store.server.change(store.env, Entry::Record(receipt.into()));
        store.log_record(topic_at(share.slot), ShareRecord::Prepared(Arc::new(share)));
        Some(reply)
    }

    fn withdraw(&mut self, store: &mut Store<'_>, id: ShareId) -> Option<Vec<u8>> {
        if !store.shared.shares.may_withdraw(id, &self.session) || !store.may_write() {
            return None;
        }
        let mut receipt = Vec::new();
        self.session.recorder()?.write(WITHDRAWN, Follows::Effects, &mut receipt);
        store.env.note(|| "withdraws a share".to_owned());
        store.server.change(store.env, Entry::Record(receipt.into()));
        store.end_shares(&[id]);
        Some(WITHDRAWN.to_vec())
    }

    /// Returns the topic if the share has run.
    pub(super) fn run_share(&mut self, store: &mut Store<'_>, id: ShareId, slot: u16) -> Option<usize> {
        if !store.keeps_shares(slot) {
            self.hand_back(Stop::Wait);
            return None;
        }
        let share = match store.shared.shares.run(id, slot) {
            ShareRun::Reply(reply) => {
                store.env.note(|| "repeats the replies of a share".to_owned());
                self.end_with(store, &reply);
                return None;
            }
            ShareRun::Begin(_) if store.shared.shares.obstacle_of_share(id).is_some() => {
                self.await_share(store);
                return None;
            }
            ShareRun::Begin(share) => share,
        };
        let topic = topic_at(slot);
        let mut requests = requests_in(&share.requests);
        let mut values = store.env.clients.values(topic, store.server.keys());
        let mut replies = Vec::new();
        push_multibulk(&mut replies, requests.len());
        for request in &requests {
            push_int(&mut replies, values.run(*request).expect("no request of a share blocks") as i64);
        }
        let key = store.note_record(topic, ShareRecord::ran(id, &replies));
        requests.retain(|request| request.command.has_written(1));
        store.log_runs(&requests, key, Vec::new());
        self.end_with(store, &replies);
        Some(topic)
    }

    /// Whether a request on this topic must wait for a share.
    pub(super) fn follows_share(&mut self, store: &mut Store<'_>, topic: usize) -> bool {
        let shares = &mut store.shared.shares;
        let horizon = *self.session.share_horizon_mut().get_or_insert(shares.horizon());
        shares.queue_behind(Some(&[slots_of(topic).start]), horizon, store.env.mono()).is_some()
    }

    pub(super) fn await_share(&mut self, store: &Store<'_>) {
        let now = store.env.mono();
        if now.since(*self.commands.awaits_share_since.get_or_insert(now)) >= SHARE_WAIT_MAX {
            self.hand_back(Stop::Wait);
        } else {
            self.commands.phase = Phase::Running { goes_on_at: now + POLL_INTERVAL };
        }
    }
}

fn answer_about(store: &mut Store<'_>, primary: &Primary<Wait>, id: ShareId, address: ShareAddress) -> Option<Vec<u8>> {
    if !store.keeps_shares(address.slot) {
        return None;
    }
    let report = primary.settle_share(&mut store.shared.shares, id, address);
    store.env.note(|| format!("finds a share {:?}", report.state));
    if report.state == ShareState::Absent {
        store.log_record(topic_at(address.slot), ShareRecord::Ended(vec![id]));
    }
    Some(report.reply())
}
