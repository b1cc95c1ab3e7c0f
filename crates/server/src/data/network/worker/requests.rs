//! Runs the requests in a client's input, one after the other.
//!
//! Another thread may want exclusive access meanwhile. Then the client is *interrupted*: the rest of its input goes to
//! its own buffer, and is run after the other thread. If that thread runs a script that becomes busy, the client is
//! answered from that buffer (`net.rs`).

use std::sync::Arc;

use quorate_keyspace::{Locker, Place};
use quorate_replication::{Input, primary};
use quorate_resp::{Parsed, RequestParser};

use crate::data::clients::client::{Client, Closing, Kind, PeerSide, Session};
use crate::data::memory::client_memory::{STEP, may_wait_for_room};
use crate::data::network::thread::Thread;
use crate::data::network::worker::deadline::Deadline;
use crate::data::network::worker::inbox::SHARE_BYTES;
use crate::data::network::worker::intake::Partial;
use crate::data::network::worker::plain::run_plain;
use crate::data::network::worker::{READ_BYTES, Worker};
use crate::data::request::ahead::{Ahead, Next, Words};
use crate::data::request::call::Parts;
use crate::data::request::dispatch::{self, Step};
use crate::data::request::stream;

/// Bytes to reserve at once for the missing part of a request. It is more only if more has come already.
const RESERVE_STEP_BYTES: usize = 1 << 20;
/// The whole rest is reserved when it is at most so many times the part that has come. Each further step would copy that part.
const RESERVE_ALL_FACTOR: usize = 16;

impl Worker {
    /// Runs the requests that a client has sent while it was blocked.
    pub(crate) fn resume_requests(&mut self, client: &Arc<Client>) {
        if self.thread.presence.session(client).kind == Kind::Primary {
            self.follow_primary(client, PeerSide::Open);
            return;
        }
        self.begin_share();
        self.run_buffered(client);
        self.queue_write(client);
        let session = self.thread.presence.session(client);
        if session.has_input_ended || session.claim.has_unread_input {
            self.read_unreported(client);
        }
    }

    /// Neither the end of a connection nor input that was left in the socket raises a second event.
    #[cold]
    fn read_unreported(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        session.claim.has_unread_input = false;
        let side = if session.has_input_ended { PeerSide::Closed } else { PeerSide::Open };
        if self.thread.net.clients.contains(client.id) {
            self.read_within_share(client, side);
        }
    }

    /// Runs the requests in a client's own buffer.
    pub(super) fn run_buffered(&mut self, client: &Arc<Client>) {
        self.run_own_buffer(client);
        self.go_on_if_interrupted(client);
    }

    /// Runs requests that have just been read, and moves the rest of the input to the client's buffer. `ahead` holds
    /// requests that were found there already.
    pub(super) fn run_fresh(&mut self, client: &Arc<Client>, input: &[u8], at: usize, ahead: &mut Ahead) {
        let end = self.run_requests(client, input, at, ahead);
        let rest = &input[end..];
        if !rest.is_empty() {
            let input = &mut self.thread.presence.session(client).input;
            input.reserve_exact(self.bytes_to_reserve.max(rest.len()));
            input.extend_from_slice(rest);
        }
        self.go_on_if_interrupted(client);
    }

    fn run_own_buffer(&mut self, client: &Arc<Client>) {
        let mut session = self.thread.presence.session(client);
        session.is_paced = false;
        if session.unfinished.is_some() {
            return;
        }
        let mut input = std::mem::take(&mut session.input);
        self.buffers.running_bytes = input.capacity();
        session.claim.running_bytes = input.capacity();
        let is_large = input.capacity() + session.out.capacity() >= STEP;
        if is_large {
            self.note_weight(client);
        }
        let used = self.run_requests(client, &input, 0, &mut Ahead::default());
        input.drain(..used);
        let mut session = self.thread.presence.session(client);
        if input.is_empty() {
            if input.capacity() > READ_BYTES {
                input = Vec::new();
            }
        } else if session.claim.waits_for_input() {
            // The room was that of an earlier request.
            input.shrink_to_fit();
        } else {
            input.reserve_exact(self.bytes_to_reserve.saturating_sub(input.len()));
        }
        session.input = input;
        session.claim.running_bytes = 0;
        self.buffers.running_bytes = 0;
        if is_large || self.bytes_to_reserve > 0 {
            self.note_weight(client);
        }
    }

    /// Continues with an interrupted client after other threads have had exclusive access.
    #[inline]
    fn go_on_if_interrupted(&mut self, client: &Arc<Client>) {
        while std::mem::take(&mut self.thread.is_interrupted) {
            self.thread.step_aside();
            self.thread.refresh();
            self.run_own_buffer(client);
        }
    }

    /// Runs the requests of `input` from `at` on, and returns the end of the last one that was run. The caller puts the
    /// rest into the client's buffer. If the client was interrupted, the thread then steps aside.
    pub(super) fn run_requests(&mut self, client: &Arc<Client>, input: &[u8], at: usize, ahead: &mut Ahead) -> usize {
        self.bytes_to_reserve = 0;
        if self.thread.local.published.isolates_clients && self.pace_first(client, input.len() - at) {
            return at;
        }
        let mut client_ahead = self.client_ahead.take().unwrap_or_default();
        self.thread.local.last_command_ended_at = None;
        self.thread.net.is_running_requests = true;
        self.thread.net.answered_disk_mark = None;
        let end = self.run_parsed(client, input, at, ahead, &mut client_ahead);
        self.thread.net.is_running_requests = false;
        client_ahead.clear();
        self.client_ahead = Some(client_ahead);
        end
    }

    /// `group_ahead` has the requests that were found for a group of clients. `client_ahead` takes those that are found here.
    fn run_parsed(
        &mut self,
        client: &Arc<Client>,
        input: &[u8],
        mut at: usize,
        group_ahead: &mut Ahead,
        client_ahead: &mut Ahead,
    ) -> usize {
        loop {
            let Thread { data, presence, local, scope, now, .. } = &mut self.thread;
            let (mut session, locker) = presence.split(client);
            if at == input.len() || session.blocked.is_some() || session.closing.is_some() {
                return at;
            }
            let next = match group_ahead.take(input, at) {
                Some(next) => Some(next),
                None => foresee(locker, &session, input, at, client_ahead),
            };
            scope.no_touch = session.no_touch;
            let parts = Parts { data, local, scope, now: *now, net: None };
            // The short path either runs the request, or does nothing and returns false.
            if let Some(next) = next
                && run_plain(parts, &mut session, locker, &next)
            {
                at += next.raw.len();
            } else {
                match self.run_any(client, &input[at..], next) {
                    Ran::Done(len) => at += len,
                    Ran::Stopped(len) => return at + len,
                }
            }
            // This thread may have to wait for another thread's script. If that script is busy, the client is answered
            // from its own buffer, so the rest of its requests must be there.
            if self.thread.is_interrupted {
                return at;
            }
            if self.thread.local.published.client_memory.is_some() {
                self.weigh_client(client);
                let must_wait = self.pace(client, input.len() - at);
                if must_wait {
                    return at;
                }
            }
            if self.may_lap_be_over() {
                let must_wait = self.check_lap(client, input.len() - at);
                if must_wait {
                    return at;
                }
            }
            if self.thread.is_interrupted || self.thread.presence.is_in_the_way() {
                self.thread.is_interrupted = true;
                return at;
            }
            self.thread.refresh_if_stale();
        }
    }

    /// Runs the request at the start of `input`, of whatever kind. `next` is that request, if it was found already.
    fn run_any(&mut self, client: &Arc<Client>, input: &[u8], next: Option<Next<'_>>) -> Ran {
        let ran = match next {
            Some(next) => {
                let place = next.keyed.map(|keyed| keyed.place);
                let rest_len = input.len() - next.raw.len();
                let step = self.run_request(client, &next.words(), next.raw, Form::Multibulk, place, rest_len);
                Some((step, next.raw.len()))
            }
            None => {
                // The words borrow the parser, and the command borrows the session.
                let mut parser = std::mem::take(&mut self.thread.presence.session(client).parser);
                let ran = self.parse_and_run(client, &mut parser, input);
                self.thread.presence.session(client).parser = parser;
                ran
            }
        };
        let mut session = self.thread.presence.session(client);
        match ran {
            Some((Step::Done, len)) => {
                let Some(upstream) = &mut session.upstream else { return Ran::Done(len) };
                // Another thread may have applied the rest of our primary's stream meanwhile.
                let is_piece_over = upstream.unapplied.advance(len);
                if is_piece_over { Ran::Stopped(len) } else { Ran::Done(len) }
            }
            Some((Step::Postponed, _)) => Ran::Stopped(0),
            // Invalid input ends the connection. An incomplete request is kept.
            None if session.closing.is_some() => Ran::Stopped(input.len()),
            None => Ran::Stopped(0),
        }
    }

    /// Parses and runs the request at the start of `input`. Returns its outcome and its length in bytes, or `None` if
    /// it is incomplete or invalid. An invalid request ends the connection.
    fn parse_and_run(
        &mut self,
        client: &Arc<Client>,
        parser: &mut RequestParser,
        input: &[u8],
    ) -> Option<(Step, usize)> {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let limits = session.parser_limits(&local.published);
        match parser.parse(input, &limits) {
            Parsed::Request(len) => {
                let words: Words<'_> = parser.arguments(input).collect();
                let form = if parser.is_inline() { Form::Inline } else { Form::Multibulk };
                let place = None;
                let step = self.run_request(client, &words, &input[..len], form, place, input.len() - len);
                drop(words);
                parser.clear();
                parser.shrink();
                return Some((step, len));
            }
            Parsed::Incomplete(missing) => {
                let least_len = input.len() + missing;
                if missing > 0 && least_len > SHARE_BYTES {
                    session.sends_long_requests = true;
                }
                let is_over_limit = least_len > local.published.query_limit;
                // The error for memory comes first, because it keeps the connection.
                let is_only_over_limit = is_over_limit && least_len <= data.memory.room.limit();
                if may_wait_for_room(&local.published, &session) && !is_only_over_limit {
                    let is_admitted = self.admit_request(client, parser, Partial { input, missing });
                    if is_admitted {
                        return None;
                    }
                    *parser = RequestParser::default();
                    return Some((Step::Done, input.len()));
                }
                let is_limited = session.kind != Kind::Primary && !session.is_peer();
                if is_over_limit && is_limited {
                    crate::os::log::warning("Closing client that reached max query buffer length");
                    local.stats.input_overflows.add(1);
                    session.closing = Some(Closing::Now);
                } else if missing >= READ_BYTES {
                    // Reserve memory step by step: it costs a client nothing to announce a long argument.
                    let is_credible = missing / RESERVE_ALL_FACTOR <= input.len();
                    let step = if is_credible { missing } else { input.len().max(RESERVE_STEP_BYTES) };
                    self.bytes_to_reserve = input.len() + missing.min(step);
                }
            }
            Parsed::Error(error) if session.kind == Kind::Primary => {
                stream::give_up_unread(data, &mut session, &error);
            }
            Parsed::Error(error) => {
                let text = format!("ERR {error}");
                local.stats.error(text.as_bytes());
                session.reply().error(text.as_bytes());
                session.closing = Some(Closing::AfterReplies);
            }
        }
        None
    }

    /// Runs one request. `place` is the place of its first argument, if that is known and a key. `rest_len` bytes of the input follow.
    fn run_request(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        bytes: &[u8],
        form: Form,
        place: Option<Place>,
        rest_len: usize,
    ) -> Step {
        if self.postpone_publish(client, words, rest_len) {
            return Step::Postponed;
        }
        let mut session = self.thread.presence.session(client);
        session.copy_lent();
        match session.kind {
            Kind::Normal => {}
            Kind::Primary => {
                let step = stream::request(&mut self.thread, client, words, bytes);
                self.count_if_blocked(client);
                return step;
            }
            Kind::Replica if words.is_empty() => {
                let replica = quorate_replication::PeerId(client.id.0);
                let data = &self.thread.data;
                data.drivers().submit(Input::Primary(primary::Input::Heard { replica }));
            }
            _ => {}
        }
        if words.is_empty() {
            return Step::Done;
        }
        let deadline_before = Deadline::of(&session);
        // Without a short circuit, an ordinary client takes one branch.
        let is_special = session.tracking.is_some() | session.port_session.is_some() | session.is_in_reserve;
        let raw = (form == Form::Multibulk).then_some(bytes);
        let command_count = session.command_count;
        let step = if self.thread.data.memory.room.is_short() {
            self.run_sparingly(client, words, |worker| worker.run_by_session(client, words, raw, place))
        } else if is_special {
            self.run_by_session(client, words, raw, place)
        } else {
            dispatch::request(&mut self.thread, client, words, raw, place)
        };
        if self.thread.presence.session(client).claim.is_cut {
            return self.postpone_cut(client, command_count);
        }
        self.count_if_blocked(client);
        let deadline_after = Deadline::of(&self.thread.presence.session(client));
        deadline_after.replace(deadline_before, client.id, &mut self.deadlines);
        step
    }

    #[inline(always)]
    fn run_by_session(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> Step {
        let session = self.thread.presence.session(client);
        if session.is_in_reserve {
            self.request_in_reserve(client, words, raw, place)
        } else if session.tracking.is_some() {
            self.request_of_tracker(client, words, raw, place)
        } else if session.port_session.is_some() {
            self.request_of_client_port(client, words, raw, place)
        } else {
            dispatch::request(&mut self.thread, client, words, raw, place)
        }
    }
}

/// The form in which a request has come. The replication log takes only the first as it is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Multibulk,
    Inline,
}

/// The result of a request in a client's input. The numbers are lengths in bytes.
enum Ran {
    /// It has run, and the next one can follow.
    Done(usize),
    /// Nothing more can run now. So much of the input was used.
    Stopped(usize),
}

/// The request at `at`, unless only the parser can read it. Also finds the requests that follow, and prefetches their
/// keys.
#[inline]
fn foresee<'a>(
    locker: &Locker,
    session: &Session,
    input: &'a [u8],
    at: usize,
    ahead: &'a mut Ahead,
) -> Option<Next<'a>> {
    if ahead.is_at_end() && session.may_be_foreseen() {
        ahead.clear();
        ahead.find(session.db, input, at, |place| locker.prefetch_slot(place));
        locker.prefetch_keys(ahead.places());
    }
    ahead.take(input, at)
}
