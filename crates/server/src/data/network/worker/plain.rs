//! The short path of a request: a plain command of an ordinary client on a healthy primary.
//!
//! Nearly all requests are of this kind, and every check of the long path (`dispatch.rs`, `Cx::call_at`) passes for
//! them. So this path checks a few summary flags instead. A plain command ([`Command::plain`]) works on the data of one
//! key, and changes neither its client nor the published state. Both paths run the same function of the command, and
//! report the same statistics and events. If anything is in doubt, the long path runs the request.
//!
//! [`Command::plain`]: crate::data::table::Command::plain

use quorate_commands::Args;
use quorate_keyspace::Locker;

use crate::data::clients::client::Session;
use crate::data::memory::evict::Room;
use crate::data::request::ahead::{Keyed, Next};
use crate::data::request::call::{self, Parts, Request};

/// Requests of more words take the long path. Its checks cost little compared with running them.
const MOST_WORDS: usize = 8;

/// Runs a request on the short path. Returns false, without running it, if it must take the long one.
#[inline(always)]
pub(super) fn run_plain(parts: Parts<'_>, session: &mut Session, locker: &mut Locker, next: &Next<'_>) -> bool {
    let Some(Keyed { command, place }) = next.keyed else { return false };
    if place.db != session.db {
        return false;
    }
    let Some(run) = command.plain else { return false };
    if !parts.local.published.fast_path || parts.local.saw_busy_script || !session.suits_short_path() {
        return false;
    }
    let mut words = [&[][..]; MOST_WORDS];
    let Some(words) = words.get_mut(..next.len()) else { return false };
    next.write_to(words);
    let args = Args::new(words);
    let room = parts.local.make_room(parts.data, locker, parts.scope);
    if room == Room::None {
        return false;
    }
    let request = Request { command, args, raw: Some(next.raw), place: Some(place) };
    let has_run = call::call_plain(parts, session, locker, run, request, place);
    if !has_run {
        return false;
    }
    session.command_count += 1;
    session.last_command = Some(command);
    true
}
