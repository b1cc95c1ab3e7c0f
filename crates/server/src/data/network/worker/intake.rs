//! Leaves a request in its socket until its declared length has room, and refuses one that can never fit.

use quorate_commands::CommandError;
use quorate_resp::RequestParser;

use crate::data::clients::claim::{Account, FREE_BYTES, SMALL_BYTES, Side};
use crate::data::clients::client::{Client, Closing, Session};
use crate::data::clients::output_limit::name_of_limit;
use crate::data::clients::skipped::{Invalid, Skipped};
use crate::data::memory::client_memory::{self, may_wait_for_room};
use crate::data::memory::room::Need;
use crate::data::network::thread::Thread;
use crate::data::network::worker::{LONG_READ_BYTES, READ_BYTES, Worker};
use crate::data::published::Role;
use crate::data::request::dispatch;

/// Bytes to read of a new request while others wait for room. They tell its length, and complete most requests.
const PROBE_BYTES: usize = 1 << 10;
/// The last so many arguments are usually short options, such as an expiry.
const OPTION_COUNT: usize = 4;
/// Memory of an argument while its request is parsed and run, in bytes.
const ARGUMENT_BYTES: usize = 32;

/// An incomplete request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Partial<'p> {
    /// All of its bytes so far.
    pub(super) input: &'p [u8],
    /// The bytes that its current argument lacks; 0 before the length of that is known.
    pub(super) missing: usize,
}

impl Worker {
    /// Finds room for an incomplete request, or lets it wait. Returns false if it has been refused, so that its bytes must be dropped.
    pub(super) fn admit_request(&mut self, client: &Client, parser: &RequestParser, request: Partial<'_>) -> bool {
        let Partial { input, missing } = request;
        let least_len = input.len() + missing;
        if !parser.is_midway() {
            return true;
        }
        let found_count = parser.arguments(input).len();
        let awaited_count = argument_count(input) - found_count;
        if least_len > SMALL_BYTES
            && let Some(error) = self.refusal(client, least_len + found_count * ARGUMENT_BYTES)
        {
            self.skip_request(client, parser, request, awaited_count, error);
            return false;
        }
        let Thread { data, presence, .. } = &mut self.thread;
        let room = &data.memory.room;
        let session = presence.session(client);
        let command_count = session.command_count;
        if session.claim.reserved_at == Some(command_count) && least_len < session.claim.running_bytes {
            return true;
        }
        let mut expected_len = least_len + PROBE_BYTES;
        if awaited_count > OPTION_COUNT + 1 {
            // Otherwise many such requests would each get a part, and then wait for each other.
            let guess = (least_len / (found_count + 1)).saturating_mul(found_count + awaited_count);
            expected_len = guess.min(room.limit() / 2).max(least_len + least_len / 4) + PROBE_BYTES;
        }
        if expected_len <= SMALL_BYTES && !room.is_short() {
            return true;
        }
        let has_room = self.ask_for_input(client, expected_len);
        let claim = &mut self.thread.presence.session(client).claim;
        claim.reserved_at = has_room.then_some(command_count);
        if has_room {
            self.bytes_to_reserve = expected_len;
        }
        true
    }

    /// The error for a request that needs so many bytes; `None` if it may fit.
    fn refusal(&mut self, client: &Client, bytes: usize) -> Option<String> {
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        // A host also has the request in a message, as a value and in its log.
        let at_host = |limit: usize| limit / 2;
        let is_proxy = local.published.role == Role::Proxy;
        let own_limit = if is_proxy { data.memory.room.limit() } else { at_host(data.memory.room.limit()) };
        let is_at_gateway = presence.session(client).client_session().is_some();
        let (name, limit) = match net.links.gateway.limit_of_primaries().map(at_host) {
            Some(limit) if is_at_gateway && limit < own_limit => ("maxmemory-clients of the primary", limit),
            _ => (name_of_limit(&local.published), own_limit),
        };
        (bytes > limit).then(|| format!("ERR The request is too large for {name}, which allows {limit} bytes"))
    }

    #[cold]
    fn skip_request(
        &mut self,
        client: &Client,
        parser: &RequestParser,
        request: Partial<'_>,
        awaited_count: usize,
        error: String,
    ) {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        data.memory.room.end_wait(&mut session.claim, Side::Requests);
        session.command_count += 1;
        let command = None;
        dispatch::refuse(local, &mut session, command, &CommandError::Bytes(error.into_bytes()));
        let is_within_argument = request.missing > 0;
        let skipped = Skipped::new(request.missing, awaited_count - usize::from(is_within_argument));
        session.claim.skipped = Some(Box::new(skipped));
        session.sends_long_requests = true;
        if !is_within_argument {
            pass_over(&mut session, &request.input[parser.parsed()..]);
        }
    }

    /// Returns whether the client's input may have this capacity. Otherwise the client waits.
    fn ask_for_input(&mut self, client: &Client, capacity: usize) -> bool {
        let Thread { data, presence, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let bytes = capacity + client_memory::queued_bytes(&session);
        if bytes <= FREE_BYTES {
            data.memory.room.end_wait(&mut session.claim, Side::Requests);
            return true;
        }
        let account = Account::of(Side::Requests, bytes);
        let need = Need { account, bytes: bytes.saturating_sub(session.claim.holdings[account]) };
        self.ask_for_room(client, need)
    }

    /// The bytes to read from a client without input. `None` if it must wait.
    #[inline]
    pub(super) fn room_for_fresh_input(&mut self, client: &Client) -> Option<usize> {
        let is_long = self.thread.presence.session(client).sends_long_requests;
        let usual = if is_long { LONG_READ_BYTES } else { READ_BYTES };
        if self.thread.data.memory.room.is_short() { self.room_while_short(client, usual) } else { Some(usual) }
    }

    #[cold]
    fn room_while_short(&mut self, client: &Client, usual: usize) -> Option<usize> {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let session = presence.session(client);
        let room = &data.memory.room;
        if !may_wait_for_room(&local.published, &session) || session.claim.skipped.is_some() {
            return Some(usual);
        }
        if client_memory::queued_bytes(&session) + PROBE_BYTES > FREE_BYTES {
            return self.ask_for_input(client, READ_BYTES).then_some(READ_BYTES);
        }
        let is_taken = room.is_taken(Account::SmallRequests) || room.is_taken(Account::LargeRequests);
        Some(if is_taken { PROBE_BYTES } else { usual })
    }

    /// The bytes to read behind a client's input. `None` if it must wait.
    ///
    /// A full input grows by only a quarter, because it counts as the client's memory.
    pub(super) fn room_behind_input(&mut self, client: &Client) -> Option<usize> {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let session = presence.session(client);
        let len = session.input.len();
        if session.claim.waits_for_input() {
            return None;
        }
        if session.input.capacity() > len {
            return Some(session.input.capacity() - len);
        }
        let mut growth = READ_BYTES.max(len / 4);
        if may_wait_for_room(&local.published, &session) {
            // Its requests can't run, so it might keep their room for any time.
            if session.blocked.is_some() && (len >= SMALL_BYTES || data.memory.room.is_short()) {
                return None;
            }
            if len < SMALL_BYTES {
                growth = SMALL_BYTES - len;
            }
            let has_room = self.ask_for_input(client, len + growth);
            if !has_room {
                return None;
            }
        }
        self.thread.presence.session(client).input.reserve_exact(growth);
        self.note_weight(client);
        Some(growth)
    }
}

/// Returns the bytes that are no part of a refused request.
#[inline]
pub(super) fn pass_over<'i>(session: &mut Session, input: &'i [u8]) -> &'i [u8] {
    let Some(skipped) = &mut session.claim.skipped else { return input };
    match skipped.feed(input) {
        Ok(Some(rest)) => {
            session.claim.skipped = None;
            return rest;
        }
        Ok(None) => session.sends_long_requests = true,
        Err(Invalid) => session.closing = Some(Closing::AfterReplies),
    }
    &[]
}

/// The parser has accepted the first line of this request.
fn argument_count(request: &[u8]) -> usize {
    let mut count = 0;
    for digit in request[1..].iter().take_while(|byte| byte.is_ascii_digit()) {
        count = count * 10 + usize::from(digit - b'0');
    }
    count
}
