//! Coordinates a pipeline for several shards as one transaction, for a client session or for the remote session of a proxy.

use std::sync::Arc;

use quorate_gateway::{Bundle, BundleEnd, Counter, Pipeline, Reads, Span, Stop};
use quorate_keyspace::Db;
use quorate_resp::Limits;

use crate::data::clients::client::{Blocked, Client, Closing, Session};
use crate::data::forward::proxied::rights;
use crate::data::forward::{pipeline, placement, remote_session, spanning};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::state::Data;
use crate::data::table::Command;
use crate::data::txn::{Call, JobKind, Spanned};

pub(super) fn submit(
    data: &Data,
    client: &Client,
    session: &mut Session,
    calls: Vec<quorate_gateway::Call<&'static Command>>,
) {
    let calls = calls.into_iter().map(|call| Call { command: call.command, words: call.words, refusal: call.replies });
    let watched = None;
    spanning::submit(data, client, session, JobKind::Pipeline, calls.collect(), watched);
}

pub(super) fn end_of(spanned: Spanned) -> BundleEnd {
    match spanned {
        Spanned::Done { reply, db, has_written, .. } => BundleEnd::Done { replies: reply, db: db.0, has_written },
        Spanned::NotDone { .. } | Spanned::NeedsRoom(_) | Spanned::HandedBack { .. } | Spanned::StillBlocked { .. } => {
            BundleEnd::NotDone
        }
        Spanned::Unknown | Spanned::InDoubt(_) => BundleEnd::Unknown,
    }
}

impl Worker {
    /// Coordinates the whole batch of a remote session, or returns it.
    pub(super) fn begin_bundle(&mut self, client: &Arc<Client>) {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        if session.blocked.is_some() {
            return;
        }
        if !data.is_clustered || !placement::leads(&local.published) {
            remote_session::hand_back(&mut session, Stop::Wait);
            return;
        }
        let pipeline = Pipeline {
            input: &session.input,
            transaction: session.transaction.as_deref(),
            watches: session.watch.is_some(),
            limits: Limits::authenticated(local.published.settings.max_string),
            database_count: data.space.databases(),
        };
        let bundle = Bundle::read(&pipeline, |_, words, _| rights::may_send(&session, words));
        let may_queue = session.transaction.is_none() || rights::may_send(&session, &[b"MULTI"]);
        if bundle.slots.is_empty() || bundle.input_len < session.input.len() || !may_queue {
            pipeline::cut_short(&mut session);
            return;
        }
        local.stats.gateway.counter(Counter::SpanningRequests).add(1);
        session.blocked = Some(Blocked::OnLink);
        submit(data, client, &mut session, bundle.calls);
    }
}

/// Ends the batch of a remote session whose bundle is over.
pub(super) fn end_at_remote(session: &mut Session, end: BundleEnd) {
    session.blocked = None;
    match end {
        BundleEnd::Done { replies, db, has_written } => {
            session.out.extend_from_slice(&replies);
            session.input.clear();
            session.db = Db(db);
            if let Some(remote) = session.remote_mut() {
                remote.note_span(Span { has_written, reads: Reads::None });
            }
        }
        BundleEnd::NotDone => pipeline::cut_short(session),
        BundleEnd::Unknown => session.closing = Some(Closing::AfterReplies),
    }
}
