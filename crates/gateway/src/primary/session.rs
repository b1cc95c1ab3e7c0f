//! The state that an owner keeps for a client of a gateway: its batch, and the right of that batch to write.

use std::sync::Arc;

use quorate_stdx::Offset;

use crate::client::driver::TrackingMode;
use crate::client::pipeline::SessionRequest;
use crate::planted::{Bugs, Planted};
use crate::primary::grant::Incarnation;
use crate::primary::shares::ShareSerial;
use crate::wire::message::{BatchKind, Span, Stop};
use crate::wire::query::LogPosition;
use crate::wire::receipt::Recorder;

/// The session in which an owner runs the requests of a client.
#[derive(Debug, Default)]
pub struct RemoteSession {
    pub(super) link: u64,
    pub(super) stream: u64,
    pub(super) client_id: u64,
    pub(super) client_key: u64,
    pub(super) has_feed: bool,
    /// Number of the set of keys that it watches.
    pub(super) watch_number: u64,
    /// It has had a subscription, or has tracked keys.
    pub(super) has_pushes: bool,
    /// Its output waits for room in the link.
    pub(super) is_stalled: bool,
    /// Set if its client must end with it; see `Message::Dismiss`.
    pub(super) dismissal: Option<&'static str>,
    /// It has a batch whose end was not reported yet.
    pub(super) is_running: bool,
    /// That batch, or the last one.
    pub(super) batch: RunningBatch,
    pub(super) bugs: Bugs,
}

#[derive(Debug, Default)]
pub(super) struct RunningBatch {
    pub(super) kind: BatchKind,
    pub(super) is_for_any_node: bool,
    pub(super) has_scripts: bool,
    pub(super) has_new_watch: bool,
    pub(super) caches_reads: bool,
    pub(super) watched_keys: Vec<(u16, Box<[u8]>)>,
    /// Set while a batch with a tag can still run requests.
    pub(super) write_right: Option<WriteRight>,
    /// Set until the end of such a batch is reported. All of its receipts are behind this offset.
    pub(super) receipts_from: Option<Offset>,
    pub(super) is_recoverable: bool,
    /// The gateway knows that the request waits for keys.
    pub(super) has_reported_block: bool,
    /// The current request was not done, and goes back to the gateway with the rest of the batch.
    pub(super) stop: Option<Stop>,
    /// The rest of the batch goes back to the gateway, which routes it again at once.
    pub(super) is_cut_short: bool,
    /// The input is a blocked request that runs again, and no longer the one that the gateway has sent.
    pub(super) has_new_request: bool,
    /// Set when one of its requests has first met a prepared share.
    pub(super) share_horizon: Option<ShareSerial>,
    pub(super) coverage: u64,
    pub(super) span: Option<Span>,
}

/// The right of a batch to write. Each thread that may run one of its requests has a clone, so that a fence can wait for them.
#[derive(Debug, Clone)]
pub struct WriteRight {
    pub(super) incarnation: Arc<Incarnation>,
    /// `None` without durable writes.
    pub(super) recorder: Option<Recorder>,
}

impl WriteRight {
    pub fn is_fenced(&self) -> bool {
        self.incarnation.is_fenced()
    }

    /// `None` without durable writes.
    pub fn recorder(&self) -> Option<&Recorder> {
        self.recorder.as_ref()
    }
}

/// A request between its beginning and its end.
#[derive(Debug, Clone, Copy)]
pub struct BegunRequest {
    /// The number of its batch's receipts before it.
    receipt_count: u64,
    /// A planted bug leaves its reply out.
    is_left_out: bool,
}

impl RemoteSession {
    /// Decides whether the next request may begin. If not, the batch ends before it.
    #[inline]
    pub fn begin_request(&mut self, is_repeatable: impl Fn() -> bool) -> Option<BegunRequest> {
        let mut request = BegunRequest { receipt_count: 0, is_left_out: false };
        let Some(right) = &self.batch.write_right else { return Some(request) };
        if right.is_fenced() {
            self.hand_back(Stop::Wait);
            return None;
        }
        let Some(recorder) = &right.recorder else { return Some(request) };
        if !recorder.takes_write() && !is_repeatable() {
            self.cut_short();
            return None;
        }
        request.receipt_count = recorder.receipt_count();
        if self.bugs.has(Planted::ReceiptsLackReads) {
            request.is_left_out = is_repeatable();
        }
        if self.bugs.has(Planted::ReceiptsLackIdleScripts) {
            request.is_left_out = !is_repeatable();
        }
        Some(request)
    }

    /// The recorder, if the request has logged no receipt yet.
    #[inline]
    pub fn unused_recorder(&mut self, request: BegunRequest) -> Option<&mut Recorder> {
        self.recorder().filter(|recorder| recorder.receipt_count() == request.receipt_count)
    }

    /// A request has run. Unless it has a receipt of its own, the next receipt gets its reply. `None` if that comes later.
    #[inline]
    pub fn end_request(&mut self, request: BegunRequest, reply: Option<&[u8]>) {
        let Some(recorder) = self.unused_recorder(request) else { return };
        match reply {
            Some(_) if request.is_left_out => {}
            Some(reply) => recorder.note_read(reply),
            None => recorder.note_gap(),
        }
    }

    /// Ends the batch before its next request.
    pub fn hand_back(&mut self, stop: Stop) {
        self.batch.stop = Some(stop);
    }

    /// The same without a reason to wait.
    pub fn cut_short(&mut self) {
        self.batch.is_cut_short = true;
    }

    /// Undoes [`RemoteSession::hand_back`].
    #[inline]
    pub fn take_stop(&mut self) -> Option<Stop> {
        self.batch.stop.take()
    }

    /// Whether the rest of the batch goes back to the gateway.
    #[inline]
    pub fn is_stopped(&self) -> bool {
        self.batch.stop.is_some() || self.batch.is_cut_short
    }

    /// Lets the gateway close the client with this error, when the session closes. The error may be empty.
    pub fn dismiss(&mut self, error: &'static str) {
        self.dismissal = Some(error);
    }

    /// A blocked request has returned to the input, with the time that it has left.
    pub fn note_new_request(&mut self) {
        self.batch.has_new_request = true;
    }

    /// See [`End::coverage`](crate::End::coverage).
    pub fn note_coverage(&mut self, coverage: u64) {
        self.batch.coverage = coverage;
    }

    /// A request has run on several shards.
    pub fn note_span(&mut self, span: Span) {
        self.batch.span = Some(self.batch.span.map_or(span, |earlier| earlier.and(span)));
    }

    /// A request outside of a transaction has run. CLIENT CACHING decides about the next one.
    pub fn note_session_request(&mut self, request: Option<SessionRequest>) {
        let BatchKind::Session { caches_by_default } = self.batch.kind else { return };
        self.batch.caches_reads = match request {
            Some(SessionRequest::Caching(mode)) => mode == TrackingMode::OptIn,
            _ => caches_by_default,
        };
    }

    pub fn link(&self) -> u64 {
        self.link
    }

    /// The reply to CLIENT ID at its gateway.
    pub fn client_id(&self) -> u64 {
        self.client_id
    }

    /// The number by which each node finds the remote session of its client.
    pub fn client_key(&self) -> u64 {
        self.client_key
    }

    /// Whether its gateway gets logged messages from the feed of the link.
    pub fn has_feed(&self) -> bool {
        self.has_feed
    }

    pub fn watch_number(&self) -> u64 {
        self.watch_number
    }

    /// Whether the batch has another set of watched keys than the one before it. The driver must forget the earlier keys.
    #[inline]
    pub fn has_new_watch(&self) -> bool {
        self.batch.has_new_watch
    }

    #[inline]
    pub fn batch_kind(&self) -> BatchKind {
        self.batch.kind
    }

    /// Set if the batch watches keys again. A change behind this position must let EXEC fail.
    #[inline]
    pub fn watched_since(&self) -> Option<LogPosition> {
        if self.bugs.has(Planted::WatchMissesGap) {
            return None;
        }
        if let BatchKind::WatchAgain { since } = self.batch.kind { Some(since) } else { None }
    }

    /// Set if the batch is a share of reads. A request that would show a write behind this position goes back with [`Stop::Disturbed`].
    #[inline]
    pub fn read_since(&self) -> Option<LogPosition> {
        if self.bugs.has(Planted::ReadIgnoresWrites) {
            return None;
        }
        if let BatchKind::Read { since } = self.batch.kind { Some(since) } else { None }
    }

    /// The requests of a batch have come together, so they have one [`Shares::horizon`](crate::Shares::horizon).
    pub fn share_horizon_mut(&mut self) -> &mut Option<ShareSerial> {
        &mut self.batch.share_horizon
    }

    /// See [`Batch::is_for_any_node`](crate::Batch::is_for_any_node).
    #[inline]
    pub fn is_for_any_node(&self) -> bool {
        self.batch.is_for_any_node
    }

    /// Whether the gateway has sent all sources of scripts that it has.
    pub fn has_scripts(&self) -> bool {
        self.batch.has_scripts
    }

    /// Whether its client caches the keys that the next request reads.
    #[inline]
    pub fn caches_reads(&self) -> bool {
        self.batch.caches_reads
    }

    /// All keys that its client watches, each with its database, if the batch is an EXEC. Other nodes may have some.
    pub fn watched_keys(&self) -> &[(u16, Box<[u8]>)] {
        &self.batch.watched_keys
    }

    pub fn take_watched_keys(&mut self) -> Vec<(u16, Box<[u8]>)> {
        std::mem::take(&mut self.batch.watched_keys)
    }

    /// Whether the gateway can find the outcome of the batch if the session closes.
    pub fn is_recoverable(&self) -> bool {
        self.batch.is_recoverable
    }

    #[inline]
    pub fn write_right(&self) -> Option<&WriteRight> {
        self.batch.write_right.as_ref()
    }

    /// `None` unless the batch gets receipts.
    #[inline]
    pub fn recorder(&mut self) -> Option<&mut Recorder> {
        self.batch.write_right.as_mut()?.recorder.as_mut()
    }
}
