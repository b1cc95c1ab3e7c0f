//! The part that follows a primary: it connects, performs the handshake, continues or loads a snapshot, and keeps up.
//!
//! The driver holds the socket, receives the snapshot aside, loads it and applies the stream. There is at most one
//! link. Late events of an older link are recognised by their number.
//!
//! ```text
//!          Follow                LinkUp              replies          +CONTINUE
//!   Idle ─────────► Connecting ─────────► Handshaking ─────────────────────────────► Streaming
//!    ▲                 ▲   │                  │  │                                      ▲   │
//!    │ Lead            │   │ fails            │  │ +FULLRESYNC (or SYNC is tried)       │   │
//!  any state           │   ▼                  │  ▼            $len, $EOF                │   │
//!                   Waiting ◄─────────────────┤ Awaiting ──────────────► Receiving      │   │
//!                      ▲                      │  │                        │ Offered      │   │
//!                      │                      ▼  ▼   judge: keep          ▼              │   │
//!                      ├◄─────────────────────┴──┴────────────────── set aside, load     │   │
//!                      │                                                  │       Loaded │   │
//!                      │◄──────────── LoadFailed ─────────────────────── Loading ────────┘   │
//!                      └◄── link broken or silent (from Streaming: the next attempt at once) ┘
//! ```
//!
//! *A broken link* discards nothing. Our dataset is our history up to the end of the log, and the next PSYNC offers it.
//! This ends only with [`Output::Load`], or with a request that can't be applied. A primary that is told to follow
//! offers its own history in the same way.
//!
//! *Attempts.* After a broken stream, the next attempt follows at once. If it fails, the delays grow to one second.
//! If a dataset was refused or can't be loaded, they are longer, because each attempt costs the primary a snapshot.

mod guard;
mod handshake;
mod membership;
mod rejoining;
mod replacing;
mod status;
mod upstream;

use std::time::Duration;

use quorate_stdx::{Junction, Lineage, Mono, Offset, ReplId};

use crate::event::LinkEvent;
use crate::handover::{Takeover, TakeoverOutcome};
use crate::replication::{Cx, Output as MachineOutput};
use crate::timers::{KEEP_ALIVE_PERIOD, retry_delay};
use crate::wakes::Earliest;
use crate::wire::{Framing, KEEP_YOUR_DATA, Origin, PsyncReply, Reply, Request};
use crate::{Addr, LinkId, OrderedBy, Timer};

pub use guard::{RefusedOffer, Replacement, Verdict, judge};
use handshake::{Advance, Handshake};
use upstream::{Consent, Offer, Upstream};

/// One in this number of unrequested acknowledgements is sent in any case.
const SURE_ACK: u8 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    LinkUp {
        link: LinkId,
    },
    /// The connection could not be made, or has closed. A link that we closed needs no report.
    LinkDown {
        link: LinkId,
        /// The error text of the operating system.
        why: String,
    },
    /// A line, or the reply to INFO, has arrived.
    Replied {
        link: LinkId,
        reply: Reply,
    },
    /// Bytes of the snapshot or the stream have arrived, or loading has made progress. One report a second is enough.
    Heard {
        link: LinkId,
        /// Number of bytes of the snapshot so far; 0 while streaming.
        read: u64,
    },
    /// The snapshot can be judged, because its first entry or all of it has arrived. Our dataset is unchanged.
    Offered {
        link: LinkId,
        /// Number of keys in the snapshot; `None` if it has keys but their number is unknown.
        theirs: Option<u64>,
        /// Number of keys that we hold.
        ours: u64,
        /// The lineage that the snapshot states.
        lineage: Option<Lineage>,
    },
    /// The writes of [`Output::SetAside`] are on disk, or the reason why not.
    SetAside {
        link: LinkId,
        result: Result<(), String>,
    },
    /// The snapshot has become our dataset.
    Loaded {
        link: LinkId,
        /// The lineage that it states.
        lineage: Option<Lineage>,
        has_keys: bool,
    },
    /// The snapshot could not be received or loaded. Our dataset is unchanged, unless loading had begun.
    LoadFailed {
        link: LinkId,
        why: String,
        /// Whether the same snapshot would fail again, because the link isn't the cause.
        lasting: bool,
    },
    /// The disk has more room than when a snapshot didn't fit.
    RoomFreed,
    /// A request of the stream can't be applied. Neither this request nor a later one is in our log.
    Unapplied {
        link: LinkId,
        /// The command and its error.
        why: String,
        /// Whether a part of it took effect. Then our dataset is no state of any history.
        partly: bool,
    },
    /// The stream is applied, and in our log, up to this offset.
    Applied {
        /// The link, which may be closed already.
        link: LinkId,
        /// The end of our log.
        upto: Offset,
    },
    /// `REPLCONF GETACK` has arrived. The last `Applied` includes it.
    AckWanted {
        link: LinkId,
    },
}

/// An action for the driver on the side of our primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    Connect {
        link: LinkId,
        to: Addr,
    },
    /// Close the connection. If it was streaming, report the end of the stream before any other input.
    Disconnect {
        link: LinkId,
    },
    Send {
        link: LinkId,
        request: Request,
    },
    /// Send an acknowledgement that our primary has not requested. If `sure` is false, send it only if the socket has
    /// no unread bytes. After the death of the primary's process, its system may still hold a part of the stream. That
    /// system answers any message with a reset, and then this part is lost.
    Acknowledge {
        link: LinkId,
        request: Request,
        sure: bool,
    },
    /// Receive the snapshot aside, and report `Offered`. Our dataset stays as it is.
    Receive {
        link: LinkId,
        framing: Framing,
    },
    /// Like `Receive`, but the snapshot is our own append-only file up to this offset. `Load` cuts the file there.
    Rewind {
        link: LinkId,
        to: Offset,
    },
    /// Save the writes that the snapshot lacks, and report [`Input::SetAside`]. Meanwhile, report `Heard`.
    SetAside {
        link: LinkId,
        /// Save the log after this offset. If it is `None` or no longer there, save our keys, if there are any.
        tail: Option<Offset>,
    },
    /// Replace our dataset by the snapshot.
    Load {
        link: LinkId,
        /// Whether it has all our writes. Otherwise our files belong to a past that we leave.
        is_covered: bool,
    },
    /// Discard the received part of the snapshot.
    AbortLoad {
        link: LinkId,
    },
    /// Apply the stream from now on, and append it to our log.
    Stream {
        link: LinkId,
        /// The end of our log.
        from: Offset,
    },
}

/// The state that a link had reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Connecting,
    Handshake,
    Awaiting,
    Receiving,
    Loading,
    Streaming,
}

impl std::fmt::Display for Phase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Phase::Connecting => "connecting",
            Phase::Handshake => "performing the handshake",
            Phase::Awaiting => "waiting for the snapshot",
            Phase::Receiving => "receiving the snapshot",
            Phase::Loading => "loading the snapshot",
            Phase::Streaming => "streaming",
        })
    }
}

/// The effect of an event on the rest of the machine.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Turn {
    /// None.
    Stay,
    /// We continue from our offset. The history may have a new id. Call [`Replica::stream`] next.
    Continue { renamed: Option<ReplId>, theirs: Option<Lineage>, junction: Option<Junction> },
    /// The primary will send a snapshot as of offset `at`.
    FullSync { at: Offset },
    /// Our dataset is about to be replaced. Call [`Replica::load`] next.
    Replace { is_covered: bool },
    /// Our dataset is no longer a state of our history.
    Damaged,
    /// The snapshot is loaded. `history` is `None` if the primary knows no PSYNC. Call [`Replica::stream`] next.
    Loaded { history: Option<(ReplId, Offset)>, lineage: Lineage },
    /// The target of our handover declines.
    Declined,
}

#[derive(Debug, Default)]
enum PrimaryLink {
    /// We follow no primary.
    #[default]
    Idle,
    /// Waiting for the next attempt.
    Waiting {
        until: Mono,
    },
    Active {
        id: LinkId,
        heard: Mono,
        stage: Stage,
    },
}

#[derive(Debug)]
enum Stage {
    Connecting,
    Handshaking(Box<Handshake>),
    Awaiting(Box<Offer>),
    Receiving {
        offer: Box<Offer>,
        total: Option<u64>,
        read: u64,
    },
    /// `broken` means that the link has closed, but only after the complete snapshot had arrived.
    Loading {
        offer: Box<Offer>,
        total: Option<u64>,
        read: u64,
        broken: bool,
        note_due: Mono,
    },
    /// `ack_due` is `None` if the primary takes no acknowledgements.
    Streaming {
        ack_due: Option<Mono>,
        /// Number of consecutive acknowledgements that the driver may have left out.
        unsure: u8,
        /// The end of the log at the last GETACK. A WAITAOF may wait for each fsync up to there.
        asked_end: Offset,
    },
}

/// The part that follows a primary.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    upstream: Option<Upstream>,
    link: PrimaryLink,
    links: u64,
    /// The link whose stream the end of our log belongs to.
    stream: Option<LinkId>,
    /// Whether our dataset is our history up to the end of the log, so that PSYNC can ask to continue from there.
    resumable: bool,
    /// Whether a stream or snapshot could not be applied, and no stream has begun since. An order to follow a primary
    /// doesn't change this, because the writes are still missing.
    is_stuck: bool,
    /// Whether the last stream came from a primary without `sync-replication`.
    pub(crate) has_plain_primary: bool,
    /// The data with which we have started as a primary, until another primary answers.
    pub(crate) started_with: Option<Lineage>,
    /// That primary had other data, and we had taken no write. So it has undone our start if that was a restore.
    pub(crate) was_outdone: bool,
}

impl Replica {
    pub(crate) fn handle(&mut self, cx: &mut Cx<'_>, input: Input) -> Turn {
        match input {
            Input::LinkUp { link } => self.on_link_up(cx, link),
            Input::LinkDown { link, why } => self.on_link_down(cx, link, why),
            Input::Replied { link, reply } => return self.on_replied(cx, link, reply),
            Input::Heard { link, read } => self.on_heard(cx, link, read),
            Input::Offered { link, theirs, ours, lineage } => return self.on_offered(cx, link, theirs, ours, lineage),
            Input::SetAside { link, result } => return self.on_set_aside(cx, link, result),
            Input::Loaded { link, lineage, has_keys } => return self.on_loaded(cx, link, lineage, has_keys),
            Input::LoadFailed { link, why, lasting } => self.on_load_failed(cx, link, why, lasting),
            Input::RoomFreed => self.on_room_freed(cx),
            Input::Unapplied { link, why, partly } => return self.on_unapplied(cx, link, why, partly),
            Input::Applied { link, upto } => self.on_applied(cx, link, upto),
            Input::AckWanted { link } => self.on_ack_wanted(cx, link),
        }
        Turn::Stay
    }

    pub(crate) fn follow(&mut self, cx: &mut Cx<'_>, to: Addr, by: OrderedBy, takeover: Takeover) {
        self.close_link(cx);
        if self.upstream.is_none() {
            self.resumable = cx.backlog.is_open();
        }
        cx.announce(LinkEvent::Following { to: to.clone() });
        let consent = Consent::First { until: cx.now + cx.config.timeout };
        let mut upstream = Upstream::new(to, takeover);
        upstream.on_ordered(by, consent);
        self.upstream = Some(upstream);
        self.connect(cx);
    }

    /// From the next handshake on, the primary must be this node of the cluster. After an order, its first dataset is
    /// accepted however late it comes.
    pub(crate) fn expect_node(&mut self, node: Option<ReplId>, by: OrderedBy) {
        if let Some(upstream) = &mut self.upstream {
            upstream.node = node;
            if node.is_some() {
                upstream.on_ordered(by, Consent::Any);
            }
        }
    }

    /// Whether the primary must be another node of the cluster than `node`.
    pub(crate) fn expects_other_than(&self, node: Option<ReplId>) -> bool {
        let expected = self.upstream.as_ref().and_then(|upstream| upstream.node);
        matches!((expected, node), (Some(expected), Some(node)) if expected != node)
    }

    /// Follows no primary any more.
    pub(crate) fn lead(&mut self, cx: &mut Cx<'_>) {
        self.close_link(cx);
        self.link = PrimaryLink::Idle;
        self.upstream = None;
        self.stream = None;
        self.is_stuck = false;
        self.was_outdone = false;
    }

    /// Handles an order to follow the current primary again. It accepts a dataset that was refused, and skips the pause after a
    /// failed one. Returns false if neither is the case.
    pub(crate) fn on_order_repeated(&mut self, cx: &mut Cx<'_>, by: OrderedBy) -> bool {
        if by == OrderedBy::Nobody {
            return false;
        }
        let phase = self.phase();
        let Some(upstream) = &mut self.upstream else { return false };
        let is_between_attempts = matches!(phase, None | Some(Phase::Connecting | Phase::Handshake));
        let is_held_up = upstream.refused || (is_between_attempts && upstream.error().is_some());
        // Scripts repeat REPLICAOF without a look at the data, so that gives up nothing as long as all goes well.
        if is_held_up || (is_between_attempts && by == OrderedBy::Automation) {
            upstream.on_ordered(by, Consent::First { until: cx.now + cx.config.timeout });
        }
        if is_held_up {
            upstream.forgive();
            self.close_link(cx);
            self.connect(cx);
        }
        is_held_up
    }

    fn connect(&mut self, cx: &mut Cx<'_>) {
        let Some(upstream) = &self.upstream else { return };
        self.links += 1;
        let id = LinkId(self.links);
        self.link = PrimaryLink::Active { id, heard: cx.now, stage: Stage::Connecting };
        cx.announce(LinkEvent::Connecting { to: upstream.addr.clone() });
        cx.push(Output::Connect { link: id, to: upstream.addr.clone() });
    }

    /// Closes the link, and aborts a load. The caller decides the next step.
    fn close_link(&mut self, cx: &mut Cx<'_>) {
        if let PrimaryLink::Active { id, stage: Stage::Receiving { .. } | Stage::Loading { .. }, .. } = &self.link {
            cx.push(Output::AbortLoad { link: *id });
        }
        self.hang_up(cx);
    }

    /// Like `close_link`, if there is no load to abort.
    fn hang_up(&mut self, cx: &mut Cx<'_>) {
        if let PrimaryLink::Active { id, stage, .. } = &self.link
            && !matches!(stage, Stage::Loading { broken: true, .. })
        {
            cx.push(Output::Disconnect { link: *id });
        }
        self.note_departure(cx.now);
    }

    /// Forgets a closed link, and records its effects on the state of our primary.
    fn note_departure(&mut self, now: Mono) {
        let asked = self.has_asked();
        let closed = std::mem::replace(&mut self.link, PrimaryLink::Waiting { until: now });
        let Some(upstream) = &mut self.upstream else { return };
        if let PrimaryLink::Active { heard, stage: Stage::Streaming { .. }, .. } = closed {
            upstream.heard = Some(heard);
            upstream.down_since = Some(now);
        }
        if asked && upstream.takeover == Takeover::Ask {
            upstream.takeover = Takeover::Unanswered;
        }
    }

    fn has_asked(&self) -> bool {
        matches!(&self.link, PrimaryLink::Active { stage: Stage::Handshaking(handshake), .. } if handshake.has_asked())
    }

    /// Closes the link and tries again: at once if it was streaming, otherwise with growing delays.
    fn give_up(&mut self, cx: &mut Cx<'_>) {
        let streamed = self.is_streaming();
        self.close_link(cx);
        self.retry(cx, streamed);
    }

    fn retry(&mut self, cx: &mut Cx<'_>, at_once: bool) {
        let Some(upstream) = &mut self.upstream else { return };
        upstream.failures = if at_once { 0 } else { upstream.failures.saturating_add(1) };
        if upstream.takeover == Takeover::Unanswered {
            cx.announce(crate::event::FailoverEvent::Unanswered { to: upstream.addr.clone() });
        }
        match retry_delay(upstream.failures) {
            Duration::ZERO => self.connect(cx),
            delay => self.link = PrimaryLink::Waiting { until: cx.now + delay },
        }
    }

    /// The stage of the link `id`; `None` if this isn't the current link. Also records that the link was heard.
    fn stage(&mut self, now: Mono, id: LinkId) -> Option<&mut Stage> {
        match &mut self.link {
            PrimaryLink::Active { id: ours, heard, stage } if *ours == id => {
                *heard = now;
                Some(stage)
            }
            _ => None,
        }
    }

    fn on_link_up(&mut self, cx: &mut Cx<'_>, link: LinkId) {
        let node = self.upstream.as_ref().and_then(|upstream| upstream.node);
        if let Some(stage @ Stage::Connecting) = self.stage(cx.now, link) {
            *stage = Stage::Handshaking(Box::new(Handshake::new(node)));
            cx.push(Output::Send { link, request: Request::Ping });
        }
    }

    fn on_link_down(&mut self, cx: &mut Cx<'_>, link: LinkId, why: String) {
        let PrimaryLink::Active { id, stage, .. } = &mut self.link else { return };
        if *id != link {
            return;
        }
        if let Stage::Loading { broken, .. } = stage {
            // The whole snapshot had arrived. Otherwise the load would have failed.
            *broken = true;
            return;
        }
        let Some(phase) = self.phase() else { return };
        cx.announce(LinkEvent::Lost { phase, why });
        if phase == Phase::Receiving {
            cx.push(Output::AbortLoad { link });
        }
        let streamed = phase == Phase::Streaming;
        self.note_departure(cx.now);
        let at_once = match &mut self.upstream {
            Some(upstream) if streamed => upstream.on_stream_ended(cx.backlog.end()),
            _ => false,
        };
        self.retry(cx, at_once);
    }

    fn on_replied(&mut self, cx: &mut Cx<'_>, link: LinkId, reply: Reply) -> Turn {
        match self.stage(cx.now, link) {
            Some(Stage::Handshaking(handshake)) => match handshake.advance(cx, link, reply) {
                Advance::Stay => {}
                Advance::Ask => self.ask(cx, link),
                Advance::Answered(reply) => return self.on_psync_answered(cx, link, *reply),
                Advance::Fail => self.give_up(cx),
            },
            Some(Stage::Awaiting(offer)) => {
                let offer = offer.clone();
                self.on_snapshot_announced(cx, link, offer, reply);
            }
            _ => {}
        }
        Turn::Stay
    }

    /// The history and the offset from which PSYNC can ask to continue.
    fn held(&self, cx: &Cx<'_>) -> Option<(ReplId, Offset)> {
        (self.resumable && cx.backlog.is_open()).then(|| (cx.history.id(), cx.backlog.end()))
    }

    fn ask(&mut self, cx: &mut Cx<'_>, link: LinkId) {
        let has_given_up = self.give_way(cx, link);
        if has_given_up {
            return;
        }
        let from = self.held(cx);
        let failover = self.upstream.as_ref().is_some_and(|upstream| upstream.takeover == Takeover::Ask);
        let PrimaryLink::Active { stage: Stage::Handshaking(handshake), .. } = &self.link else { return };
        let rejoin = self.plan_rejoin(cx, &handshake.origin);
        if let Some(Stage::Handshaking(handshake)) = self.stage(cx.now, link) {
            handshake.ask(from, rejoin);
        }
        match from {
            Some((id, held)) => cx.announce(LinkEvent::AskingToContinue { id, held }),
            None => cx.announce(LinkEvent::AskingForAll),
        }
        let request = match (rejoin, from) {
            (Some(rejoin), Some(held)) => rejoin.request(held),
            _ => Request::Psync { from, failover },
        };
        cx.push(Output::Send { link, request });
    }

    fn on_psync_answered(&mut self, cx: &mut Cx<'_>, link: LinkId, reply: Reply) -> Turn {
        let Some(Stage::Handshaking(handshake)) = self.stage(cx.now, link) else { return Turn::Stay };
        let asked_from = handshake.from;
        let rejoin = handshake.rejoin;
        let origin = handshake.origin.clone();
        let answer = PsyncReply::parse(&reply);
        if let Some(upstream) = &mut self.upstream
            && let Some(outcome) = upstream.takeover.judge(cx.history.id(), &answer)
        {
            match outcome {
                TakeoverOutcome::TakenOver => upstream.takeover = Takeover::No,
                TakeoverOutcome::Unclear => upstream.takeover = Takeover::Unanswered,
                TakeoverOutcome::Declined => return Turn::Declined,
            }
        }
        if let Some(why) = membership::obstacle(cx.config, &origin, &reply, &answer) {
            return self.keep_data(cx, why, &origin, &answer);
        }
        if let Some(theirs) = &origin.lineage
            && let Some(first) = self.started_with.take()
        {
            let is_unused = cx.lineage().last_write() == first.last_write();
            let may_be_restore = cx.config.member.is_none() && (cx.config.sets_aside || !first.is_blank());
            self.was_outdone = may_be_restore && is_unused && first.order(theirs) != quorate_stdx::Order::Equal;
        }
        if let Some(upstream) = &mut self.upstream {
            upstream.on_answered(cx.now, &cx.lineage(), &origin, cx.config.has_shard());
            upstream.leads_other_shard &= matches!(answer, PsyncReply::Later) && cx.config.has_shard();
        }
        let text = || format!("{reply:?}");
        match answer {
            PsyncReply::FullResync { id, at } => {
                cx.announce(LinkEvent::FullResync { id, at });
                self.await_snapshot(cx, link, Some((id, at)), origin);
                return Turn::FullSync { at };
            }
            PsyncReply::Continue { id } if asked_from.is_some() => {
                let renamed = id.filter(|id| *id != cx.history.id());
                cx.announce(LinkEvent::Continued { renamed });
                let junction = rejoin.filter(|rejoin| !rejoin.needs_rewind).map(|rejoin| rejoin.junction);
                return Turn::Continue { renamed, theirs: origin.lineage, junction };
            }
            PsyncReply::Rewind => match rejoin {
                Some(rejoin) if rejoin.needs_rewind => {
                    self.begin_rewind(cx, link, rejoin, origin);
                    return Turn::Stay;
                }
                _ => cx.announce(LinkEvent::Nonsense { reply: text() }),
            },
            PsyncReply::Continue { .. } | PsyncReply::Malformed => cx.announce(LinkEvent::Nonsense { reply: text() }),
            PsyncReply::Later => {
                cx.announce(LinkEvent::NotNow { reply: text() });
                // Sentinels take a replica whose link has been down for long as outdated, and would never promote it.
                if matches!(&reply, Reply::Error(error) if error == KEEP_YOUR_DATA)
                    && let Some(upstream) = &mut self.upstream
                    && upstream.down_since.is_some()
                {
                    upstream.down_since = Some(cx.now);
                }
            }
            PsyncReply::Unsupported => {
                cx.announce(LinkEvent::FallingBack { reply: text() });
                cx.push(Output::Send { link, request: Request::Sync });
                self.await_snapshot(cx, link, None, origin);
                return Turn::Stay;
            }
        }
        self.give_up(cx);
        Turn::Stay
    }

    fn await_snapshot(&mut self, cx: &mut Cx<'_>, link: LinkId, history: Option<(ReplId, Offset)>, origin: Origin) {
        let Some(upstream) = &mut self.upstream else { return };
        let offer = upstream.on_promised(cx.now, cx.history.id(), history, origin);
        if let Some(stage) = self.stage(cx.now, link) {
            *stage = Stage::Awaiting(Box::new(offer));
        }
    }

    fn on_snapshot_announced(&mut self, cx: &mut Cx<'_>, link: LinkId, offer: Box<Offer>, reply: Reply) {
        match reply {
            Reply::KeepAlive => {}
            Reply::Snapshot(framing) => {
                let total = match framing {
                    Framing::Length(bytes) => Some(bytes),
                    Framing::Mark(_) => None,
                };
                if let Some(stage) = self.stage(cx.now, link) {
                    *stage = Stage::Receiving { offer, total, read: 0 };
                }
                cx.push(Output::Receive { link, framing });
            }
            Reply::Error(error) => {
                cx.announce(LinkEvent::SyncAborted { error });
                self.give_up(cx);
            }
            Reply::Status(_) | Reply::Info(_) | Reply::Other(_) => {
                cx.announce(LinkEvent::Nonsense { reply: format!("{reply:?}") });
                self.give_up(cx);
            }
        }
    }

    fn on_heard(&mut self, cx: &mut Cx<'_>, link: LinkId, progress: u64) {
        if let Some(Stage::Receiving { read, .. } | Stage::Loading { read, .. }) = self.stage(cx.now, link) {
            *read = progress.max(*read);
        }
    }

    /// Ends the stream. If we continued from the end of our log, the primary would send the same request again. So the
    /// next PSYNC asks for the whole dataset.
    fn on_unapplied(&mut self, cx: &mut Cx<'_>, link: LinkId, why: String, partly: bool) -> Turn {
        let Some(Stage::Streaming { .. }) = self.stage(cx.now, link) else { return Turn::Stay };
        self.hang_up(cx);
        let Some(upstream) = &mut self.upstream else { return Turn::Stay };
        let pause = upstream.trouble.add(cx.now, cx.backlog.end(), why.clone());
        self.is_stuck = true;
        cx.announce(LinkEvent::Unapplied { why, pause });
        self.link = PrimaryLink::Waiting { until: cx.now + pause };
        if cx.config.has(crate::config::Planted::GoesOnAfterHalf) {
            return Turn::Stay;
        }
        self.resumable = false;
        if !partly {
            return Turn::Stay;
        }
        upstream.has_history = false;
        self.stream = None;
        Turn::Damaged
    }

    /// Starts the stream at the end of the log, or reconnects after a rewind, or if the link broke while we loaded.
    pub(crate) fn stream(&mut self, cx: &mut Cx<'_>) {
        let PrimaryLink::Active { id: link, heard, stage } = &mut self.link else { return };
        let link = *link;
        let broken = matches!(stage, Stage::Loading { broken: true, .. });
        let is_rewound = matches!(stage, Stage::Loading { offer, .. } if offer.rewind.is_some());
        let acks = self.resumable;
        let origin = match stage {
            Stage::Handshaking(handshake) => handshake.origin.clone(),
            Stage::Loading { offer, .. } => offer.origin.clone(),
            _ => Origin::default(),
        };
        *heard = cx.now;
        let ack_due = acks.then(|| cx.now + KEEP_ALIVE_PERIOD);
        *stage = Stage::Streaming { ack_due, unsure: 0, asked_end: Offset(0) };
        self.stream = Some(link);
        self.is_stuck = false;
        self.has_plain_primary = origin.is_plain;
        if let Some(upstream) = &mut self.upstream {
            upstream.heard = Some(cx.now);
            upstream.down_since = None;
            upstream.consent = Consent::None;
            upstream.failures = 0;
            upstream.refused = false;
            upstream.lacks_new_writes = false;
            upstream.has_history = true;
            upstream.has_tried_rewind = is_rewound;
            upstream.trouble.on_stream(cx.now);
            upstream.streams_from = cx.backlog.end();
            upstream.run = origin.run;
            upstream.accepted = crate::Acceptance::of(origin.run);
        }
        if broken {
            cx.announce(LinkEvent::Lost { phase: Phase::Loading, why: "closed by the master".into() });
            self.note_departure(cx.now);
            let at_once = true;
            self.retry(cx, at_once);
            return;
        }
        if is_rewound {
            self.give_up(cx);
            return;
        }
        cx.push(Output::Stream { link, from: cx.backlog.end() });
        if acks {
            cx.push(Output::Send { link, request: Replica::ack(cx) });
        }
    }

    fn on_applied(&mut self, cx: &mut Cx<'_>, link: LinkId, upto: Offset) {
        if self.stream != Some(link) {
            return;
        }
        if let Some(held) = cx.backlog.held() {
            cx.backlog.fed(held.start..upto.max(held.end));
        }
        if let PrimaryLink::Active { id, heard, .. } = &mut self.link
            && *id == link
        {
            *heard = cx.now;
        }
    }

    fn on_ack_wanted(&mut self, cx: &mut Cx<'_>, link: LinkId) {
        if let Some(Stage::Streaming { ack_due: Some(due), unsure, asked_end }) = self.stage(cx.now, link) {
            *asked_end = cx.backlog.end();
            *due = cx.now + KEEP_ALIVE_PERIOD;
            *unsure = 0;
            cx.push(Output::Send { link, request: Replica::ack(cx) });
        }
    }

    /// Our disk had the log only up to `before`, and has more now.
    pub(crate) fn on_fsynced(&self, cx: &mut Cx<'_>, before: Offset) {
        if let PrimaryLink::Active { id, stage: Stage::Streaming { asked_end, .. }, .. } = &self.link
            && before < *asked_end
        {
            cx.push(Output::Send { link: *id, request: Replica::ack(cx) });
        }
    }

    fn ack(cx: &Cx<'_>) -> Request {
        let fsynced = cx.config.append_only.then_some(cx.fsynced);
        Request::Ack { applied: cx.backlog.end(), fsynced }
    }

    pub(crate) fn on_timeout(&mut self, cx: &mut Cx<'_>) {
        let silent = self.silent_at(cx.config.timeout).is_some_and(|at| at <= cx.now);
        if silent && let Some(phase) = self.phase() {
            cx.announce(LinkEvent::Silent { phase });
            self.give_up(cx);
            return;
        }
        match &mut self.link {
            PrimaryLink::Waiting { until } if *until <= cx.now => self.connect(cx),
            PrimaryLink::Active { id, stage: Stage::Loading { broken: false, note_due: due, .. }, .. }
                if *due <= cx.now =>
            {
                *due = cx.now + KEEP_ALIVE_PERIOD;
                cx.push(Output::Send { link: *id, request: Request::KeepAlive });
            }
            PrimaryLink::Active { id, stage: Stage::Streaming { ack_due: Some(due), unsure, .. }, .. }
                if *due <= cx.now =>
            {
                *due = cx.now + KEEP_ALIVE_PERIOD;
                *unsure = (*unsure + 1) % SURE_ACK;
                let sure = *unsure == 0;
                cx.push(Output::Acknowledge { link: *id, request: Replica::ack(cx), sure });
            }
            _ => {}
        }
    }

    /// The time at which the link counts as dead if it stays silent. `None` if there is no link, or if it closed during
    /// a load.
    fn silent_at(&self, timeout: Duration) -> Option<Mono> {
        match &self.link {
            PrimaryLink::Idle
            | PrimaryLink::Waiting { .. }
            | PrimaryLink::Active { stage: Stage::Loading { broken: true, .. }, .. } => None,
            PrimaryLink::Active { heard, .. } => Some(*heard + timeout),
        }
    }

    pub(crate) fn wakes(&self, earliest: &mut Earliest, config: &crate::Config) {
        earliest.at(self.silent_at(config.timeout), Timer::LinkSilent);
        match &self.link {
            PrimaryLink::Waiting { until } => earliest.at(*until, Timer::Connect),
            PrimaryLink::Active { stage: Stage::Loading { broken: false, note_due, .. }, .. } => {
                earliest.at(*note_due, Timer::Ack);
            }
            PrimaryLink::Active { stage: Stage::Streaming { ack_due, .. }, .. } => earliest.at(*ack_due, Timer::Ack),
            PrimaryLink::Idle | PrimaryLink::Active { .. } => {}
        }
    }
}

impl From<Output> for MachineOutput {
    fn from(output: Output) -> MachineOutput {
        MachineOutput::Replica(output)
    }
}
