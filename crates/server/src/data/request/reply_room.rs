//! Stops a read or a script whose reply outgrows the room that it may use. It then reserves more, and runs again (`worker/sparing.rs`).

use quorate_commands::Flags;

use crate::data::clients::claim::REPLY_GROWTH;
use crate::data::clients::client::{ReplyMode, Session};
use crate::data::clients::output_limit::most_pending;
use crate::data::memory::client_memory::{gets_pushes, may_wait_for_room};
use crate::data::published::Published;
use crate::data::table::Command;

/// A value that a script reads is in a reply and in Lua, and perhaps in the script's own reply and in a message.
const SCRIPT_COPIES: usize = 4;

/// Whether a request changes neither data nor its session.
#[inline]
pub fn may_run_again(session: &Session, command: &Command) -> bool {
    let is_read = command.reads_named_keys && !command.spec.flags.has(Flags::BLOCKING);
    is_read && keeps_session(session)
}

/// Whether the session has no state that lasts for one request.
#[inline]
fn keeps_session(session: &Session) -> bool {
    session.reply_mode == ReplyMode::On && !session.routing.asking
}

#[inline]
pub fn may_wait(published: &Published, session: &Session) -> bool {
    may_wait_for_room(published, session) && !gets_pushes(session)
}

#[inline]
fn allowed_bytes(published: &Published, session: &Session) -> usize {
    published.first_reply_bytes.max(session.claim.reserved_reply_bytes)
}

/// The length of a reply at which a read stops, in bytes; `usize::MAX` for other requests.
#[inline(always)]
pub fn of_read(published: &Published, session: &Session, command: &Command) -> usize {
    let may_stop = published.isolates_clients && may_run_again(session, command) && may_wait(published, session);
    if may_stop { allowed_bytes(published, session) } else { usize::MAX }
}

/// The same for the commands of a script that can be taken back.
#[inline]
pub fn of_script(published: &Published, session: &Session) -> usize {
    if !may_wait(published, session) || !keeps_session(session) {
        return usize::MAX;
    }
    let has_all_room = session.claim.reserved_reply_bytes >= most_pending(published, session);
    if has_all_room { usize::MAX } else { allowed_bytes(published, session) / SCRIPT_COPIES }
}

/// The request has stopped, and has changed nothing.
#[cold]
pub fn ask_for_more(published: &Published, session: &mut Session) {
    let bytes = allowed_bytes(published, session).saturating_mul(REPLY_GROWTH);
    session.claim.wanted_reply_bytes = bytes.min(most_pending(published, session));
    session.claim.is_cut = true;
}

/// The same for a read whose reply begins at `start`.
#[cold]
pub fn remove_read(published: &Published, session: &mut Session, start: usize) {
    session.out.truncate(start);
    session.out.shrink_to_fit();
    ask_for_more(published, session);
}
