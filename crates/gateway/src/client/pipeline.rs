//! Lets a batch go on over transactions and other requests about the session, so that a whole pipeline shares one commit.
//!
//! A remote session answers such a request only if it succeeds, and otherwise ends the batch before it. So the client session can repeat
//! the answered ones in its own session without reading their replies, wherever the batch ends or is lost.

use quorate_resp::{Request, Requests};

use crate::client::driver::{Command, Role, SessionDriver, TrackingMode};
use crate::client::transaction::Transaction;

/// A request about the session that may join a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SessionRequest {
    Multi,
    /// `None` if this node has no such database.
    Select(Option<u16>),
    /// CLIENT CACHING, which is valid in this mode of tracking.
    Caching(TrackingMode),
    /// PING or ECHO.
    Echo,
}

impl SessionRequest {
    pub fn of(command: impl Command, words: &[&[u8]], database_count: usize) -> Option<SessionRequest> {
        match command.role() {
            Role::Multi => Some(SessionRequest::Multi),
            Role::Select => {
                Some(SessionRequest::Select(database(words[1]).filter(|db| usize::from(*db) < database_count)))
            }
            Role::Caching if words[2].eq_ignore_ascii_case(b"yes") => {
                Some(SessionRequest::Caching(TrackingMode::OptIn))
            }
            Role::Caching if words[2].eq_ignore_ascii_case(b"no") => {
                Some(SessionRequest::Caching(TrackingMode::OptOut))
            }
            Role::Echo => Some(SessionRequest::Echo),
            _ => None,
        }
    }
}

/// The argument of SELECT. A server takes no sign and no leading zero.
pub(crate) fn database(word: &[u8]) -> Option<u16> {
    let (b"0" | [b'1'..=b'9', ..]) = word else { return None };
    std::str::from_utf8(word).ok()?.parse().ok()
}

/// Reads the requests behind a MULTI. Returns its queue and its EXEC; `None` unless all are there and `accepts` each of them.
pub(crate) fn read_transaction<C: Command>(
    requests: &mut Requests<'_>,
    mut accepts: impl FnMut(C, &[&[u8]]) -> bool,
) -> Option<(Transaction<C>, C)> {
    let mut transaction = Transaction::default();
    loop {
        let Request { words, .. } = requests.read()?;
        let command = C::resolve(&words)?;
        if command.is_refused_in_transaction() || !accepts(command, &words) {
            return None;
        }
        if command.role() == Role::Exec {
            return Some((transaction, command));
        }
        transaction.push(command, &words);
    }
}

/// Brings a session into the state behind the first `count` requests of its input.
pub(crate) fn repeat_answered<S: SessionDriver>(session: &mut S, count: u64) {
    let input = std::mem::take(session.input_mut());
    let mut requests = Requests::new(&input);
    for _ in 0..count {
        let Some(Request { words, .. }) = requests.read() else { break };
        let command = S::Command::resolve(&words).expect("a batch has only known commands");
        let request = SessionRequest::of(command, &words, session.database_count());
        let transaction = session.transaction_mut();
        match (transaction.as_mut(), request) {
            (Some(_), _) if command.role() == Role::Exec => *transaction = None,
            (Some(open), _) => open.push(command, &words),
            (None, Some(SessionRequest::Multi)) => *transaction = Some(Box::default()),
            (None, Some(SessionRequest::Select(Some(db)))) => session.select(db),
            (None, _) => {}
        }
        if session.transaction().is_none() {
            session.note_caching(matches!(request, Some(SessionRequest::Caching(_))));
        }
    }
    *session.input_mut() = input;
}
