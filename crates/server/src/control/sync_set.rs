//! The machine of the sync set runs on a thread of its own (`sync-replication`), in `driver.rs`. This file has the part that others use.
//!
//! ```text
//!   our role, SYNCSET VOTE ───────────┐   inputs    ┌─────────┐  outputs  ┌─► sync-set.conf
//!   replies of the voters (voters.rs) ┼────────────►│ machine │──────────►│   requests to voters
//!   timers, the state of the data ────┘             └─────────┘           └─► data/replication/commit_point.rs
//! ```
//!
//! [`quorate_node::sync_set`] joins the machine to the others.

pub mod driver;
pub(super) mod events;
mod file;
mod host;
mod proof;
mod store;
mod voters;
pub mod witness;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use quorate_advice::Advice;
use quorate_config::Config;
use quorate_node::sync_set::{WITNESSES_MAX, has_all_writes};
use quorate_stdx::{Lineage, Mono, Offset, ReplId};
use quorate_syncset::{Addr, Input, Policy, Request, RequestId, Saved, View, VoterView};

use crate::data::clients::client::ClientId;
use crate::persist::Storage;
pub use events::reason;
use file::VotesFile;
pub use file::read_votes;
use proof::Proof;

/// File in `dir`: our id, our votes and the newest membership.
pub const FILE: &str = "sync-set.conf";
/// Inputs that wait for the thread. More are dropped, and their senders ask again.
const QUEUE_MAX: usize = 1024;
/// A voter that has been silent for this time is reported.
const MISSED_AFTER: Duration = Duration::from_secs(2);
/// A Sentinel lets a server in under this name, with a password by which the Sentinel itself logs in to servers.
pub const SERVER_USER: &[u8] = b"quorate-server";
/// Our host while no `replica-announce-ip` is set. Each request names the address from which it is sent instead.
pub const UNKNOWN_HOST: &str = "?";

pub fn policy_of(config: &Config) -> Policy {
    Policy {
        min_replicas: config.replication.min_sync_replicas as usize,
        requires_second_copy: config.replication.requires_second_copy,
        accepts_loss: config.replication.accepts_loss,
    }
}

/// The thread, as other threads see it.
pub struct SyncSetThread {
    member: ReplId,
    /// The shard that the file has named at the start.
    first_shard: Option<ReplId>,
    /// The thread takes it when it starts.
    initial_state: Mutex<Option<Saved>>,
    file: Arc<Mutex<VotesFile>>,
    proof: Proof,
    /// The machine knows whether the files were intact, and its file has everything that it wants stored.
    is_stored: AtomicBool,
    /// A receiver of crossbeam's channels would yield its core ten times before each sleep.
    sender: SyncSender<Input>,
    /// The thread keeps it locked.
    inputs: Mutex<Receiver<Input>>,
    /// Inputs that must not get lost. The thread takes them before all others.
    orders: Mutex<Vec<Input>>,
    /// The last state, for INFO and SYNCSET INFO.
    view: ArcSwapOption<View>,
    /// Sentinels, which can vote without having data, and when each was last heard.
    sentinels_heard_at: Mutex<BTreeMap<Addr, Mono>>,
    /// The last refusal of our login by a possible voter.
    login_refusal: Mutex<Option<LoginRefusal>>,
}

struct LoginRefusal {
    /// With the remedy.
    text: String,
    /// It is reported until then.
    until: Mono,
}

impl SyncSetThread {
    /// Reads our id and our votes from the file in the working directory. Returns `None` if `sync-replication` is off.
    ///
    /// # Errors
    /// Another process uses the directory, or it can't be written. The text is for the operator.
    pub fn open(config: &Config, seed: u64) -> Result<Option<SyncSetThread>, String> {
        if !config.replication.sync {
            proof::suspend(config)?;
            return Ok(None);
        }
        let (file, saved) = VotesFile::open(Path::new(FILE), !seed)?;
        let (sender, inputs) = sync_channel(QUEUE_MAX);
        Ok(Some(SyncSetThread {
            member: file.member(),
            first_shard: saved.shard,
            proof: Proof::new(file.member(), file.is_inherited()),
            initial_state: Mutex::new(Some(saved)),
            file: Arc::new(Mutex::new(file)),
            is_stored: AtomicBool::new(false),
            sender,
            inputs: Mutex::new(inputs),
            orders: Mutex::default(),
            view: ArcSwapOption::empty(),
            sentinels_heard_at: Mutex::default(),
            login_refusal: Mutex::default(),
        }))
    }

    /// Our id and our shard at the start. The first handshake with a primary must name both.
    pub fn first_identity(&self) -> (ReplId, Option<ReplId>) {
        (self.member, self.first_shard)
    }

    /// Tells the leadership which membership the file has.
    pub fn tell_first_membership(&self, leadership: &mut quorate_node::leadership::Leadership) {
        if let Some(saved) = &*self.initial_state.lock() {
            leadership.note_membership(saved);
        }
    }

    /// Our id in the sync set.
    pub fn member(&self) -> ReplId {
        self.member
    }

    pub fn view(&self) -> Option<Arc<View>> {
        self.view.load_full()
    }

    /// Why the next failure of a voter would stop this shard, if a silent voter or a refused login is the reason.
    pub fn missing_vote(&self, now: Mono) -> Option<String> {
        let view = self.view()?;
        let is_silent = |voter: &&VoterView| voter.silent_for.is_some_and(|time| time >= MISSED_AFTER);
        let answering_count = view.voters.len() - view.voters.iter().filter(is_silent).count();
        if let Some(refusal) = &*self.login_refusal.lock()
            && now < refusal.until
            && answering_count < 3
        {
            return Some(refusal.text.clone());
        }
        let majority = view.voters.len() / 2 + 1;
        if answering_count > majority {
            return None;
        }
        let Addr { host, port } = &view.voters.iter().find(is_silent)?.addr;
        let advice = Advice::RetireVoter { voter: format!("{host}:{port}") };
        Some(format!("its voter {host}:{port} is silent. Start it. {advice}"))
    }

    /// Whether this server has all acknowledged writes, as far as it knows, or at least more of them than its primary.
    pub fn is_member(&self) -> bool {
        self.view().is_some_and(|view| has_all_writes(&view, self.member))
    }

    /// Whether this server is in the sync set, and knows that it has lost no data.
    pub fn is_complete(&self) -> bool {
        self.view().is_some_and(|view| view.is_complete && view.has_member(self.member))
    }

    /// Hands in an input that must not get lost.
    pub fn order(&self, input: Input) {
        self.orders.lock().push(input);
        self.wake();
    }

    pub fn wake(&self) {
        // With a full queue, the thread is awake.
        let _ = self.sender.try_send(Input::Timeout);
    }

    /// The dataset is loaded, up to this position. Call it before the first role.
    pub fn on_loaded(&self, storage: &Storage, loaded: Option<(ReplId, Offset)>, lineage: Lineage) {
        if self.proof.has_run_plain(&storage.config.load(), &lineage) {
            self.order(Input::RanPlain { lineage: lineage.clone() });
        }
        let is_intact = self.proof.take_over_record(storage, loaded);
        self.order(Input::Loaded { is_intact, lineage });
    }

    /// The start is about to cut off damaged writes. The error is a text for the log.
    pub fn withdraw_proof(&self) -> Result<(), String> {
        self.proof.withdraw()
    }

    /// The settings have changed. Call it before the append-only file follows them.
    pub fn on_configured(&self, config: &Config) {
        self.proof.on_configured(config);
    }

    /// The append-only file no longer follows the dataset.
    pub fn on_log_closed(&self, storage: &Storage) {
        self.proof.on_replaced(storage);
    }

    /// Writes our files again if they are missing.
    pub fn restore_files(&self, storage: &Storage) {
        if let Some(mut file) = self.file.try_lock() {
            file.restore();
        }
        self.proof.restore(storage);
    }

    /// The process ends, and all its other threads have ended.
    pub fn on_stopped(&self, storage: &Storage) {
        if self.is_stored.load(Ordering::Acquire) && self.orders.lock().is_empty() {
            self.proof.on_stopped(storage);
        }
    }

    /// Hands in a request of another member. Its client gets the answer as a message.
    pub fn ask(&self, client: ClientId, request: Request) {
        let _ = self.sender.try_send(Input::Asked { by: RequestId(client.0), request });
    }

    /// Whether a Sentinel has sent a hello from this address.
    fn is_sentinel(&self, addr: &Addr) -> bool {
        self.sentinels_heard_at.lock().contains_key(addr)
    }

    /// A Sentinel has sent a hello from this address.
    pub fn add_witness(&self, host: &str, port: u16, now: Mono) {
        let mut witnesses = self.sentinels_heard_at.lock();
        let addr = Addr { host: host.to_owned(), port };
        if witnesses.len() < WITNESSES_MAX || witnesses.contains_key(&addr) {
            witnesses.insert(addr, now);
        }
    }
}
