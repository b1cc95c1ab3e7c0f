//! Sends the requests of a writer, and keeps the ledger of all that it learns. The clients of the days use it, too.
//!
//! Each write adds a new number to a set or a list, so a later read shows which writes are missing. A request that got no answer may
//! run at any later time, but it can neither hide a loss nor look like one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_client::Reply;

use crate::Shared;
use crate::router::{Router, Unanswered, texts, words};

/// A number that a client has stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Write {
    pub(crate) number: u64,
    /// The server that got the request, and when. Only [`Writer::record`] knows that.
    pub(crate) sent: Option<(SocketAddr, Instant)>,
    /// When a client learned of it.
    pub(crate) at: Instant,
    /// Whether the writer got its reply. Otherwise another client has seen the number.
    pub(crate) is_acknowledged: bool,
}

/// Something that a client has noticed, other than a redirection that it follows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Notice {
    /// A read lacked a write that was acknowledged before.
    StaleRead,
    /// Only a part of a transaction took effect.
    HalfTransaction,
    IncompleteScan,
    /// A job has left its list, but the worker that waited for it got no reply.
    LostJob,
    Error(String),
    /// No server answered a request in time.
    Timeout,
    /// A client that does not insist has found no server for a request.
    Unsent,
    ClosedConnection,
}

impl From<ErrorKind> for Notice {
    fn from(error: ErrorKind) -> Notice {
        match error {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Notice::Timeout,
            _ => Notice::ClosedConnection,
        }
    }
}

/// The record of one or more writers.
#[derive(Default)]
pub(crate) struct Ledger {
    /// Numbers count from 1.
    last_number: u64,
    pub(crate) writes: Vec<Write>,
    pub(crate) notices: BTreeMap<Notice, usize>,
    pub(crate) last_notice: Option<Notice>,
}

pub(crate) struct Writer {
    pub(crate) router: Router,
    pub(crate) ledger: Shared<Ledger>,
    /// Whether it looks for a server until one runs the requests. Otherwise it sends them once.
    pub(crate) insists: bool,
}

impl Writer {
    pub(crate) fn next_number(&self) -> u64 {
        let mut ledger = self.ledger.lock();
        ledger.last_number += 1;
        ledger.last_number
    }

    /// Sends the requests that store a new number. If they succeed, records it, and returns it with the last reply.
    pub(crate) fn store(&mut self, key: &str, lines: impl FnOnce(u64) -> Vec<String>) -> Option<(u64, Reply)> {
        let number = self.next_number();
        let reply = self.ask(key, &lines(number))?;
        self.record(number);
        Some((number, reply))
    }

    /// Records a number that the last requests have stored.
    pub(crate) fn record(&self, number: u64) {
        let write = Write { number, sent: self.router.last_sent, at: Instant::now(), is_acknowledged: true };
        self.ledger.lock().writes.push(write);
    }

    /// Records a number that the client has stored in another way, or only seen.
    pub(crate) fn note(&self, number: u64, is_acknowledged: bool) {
        self.ledger.lock().writes.push(Write { number, sent: None, at: Instant::now(), is_acknowledged });
    }

    /// Sends requests about a key, and returns the last reply.
    pub(crate) fn ask(&mut self, key: &str, lines: &[String]) -> Option<Reply> {
        let replies = self.send(key, lines);
        self.last_reply(replies)
    }

    pub(crate) fn send(&mut self, key: &str, lines: &[String]) -> Result<Vec<Reply>, Notice> {
        let requests = Vec::from_iter(lines.iter().map(words));
        let replies = match self.insists {
            true => self.router.follow(key.as_bytes(), &requests),
            false => self.router.send(key.as_bytes(), &requests).map(|(_, replies)| replies),
        };
        replies.map_err(|unanswered| match unanswered {
            Unanswered::NotSent(_) if self.insists => Notice::Timeout,
            Unanswered::NotSent(_) => Notice::Unsent,
            Unanswered::Broken(kind) => kind.into(),
        })
    }

    /// Notes anything but success.
    pub(crate) fn last_reply(&self, replies: Result<Vec<Reply>, Notice>) -> Option<Reply> {
        let checked = replies.and_then(|replies| first_error(&replies).map(Notice::Error).map_or(Ok(replies), Err));
        checked.map_err(|notice| self.notice(notice)).ok()?.pop()
    }

    pub(crate) fn notice(&self, notice: Notice) {
        // A redirection is no error for a client of a cluster.
        let is_redirection = matches!(&notice, Notice::Error(text) if text.starts_with("MOVED "));
        if is_redirection && !self.insists && self.router.follows_redirections() {
            return;
        }
        let mut ledger = self.ledger.lock();
        ledger.last_notice = Some(notice.clone());
        *ledger.notices.entry(notice).or_default() += 1;
    }
}

/// The text of the first error, also within the reply to EXEC.
pub(crate) fn first_error(replies: &[Reply]) -> Option<String> {
    replies.iter().find_map(|reply| reply.error().or_else(|| first_error(reply.items())))
}

/// The numbers in a reply that is a list or a set.
pub(crate) fn numbers(reply: Reply) -> BTreeSet<u64> {
    texts(reply).iter().filter_map(|number| number.parse().ok()).collect()
}

/// The longest wait for one of the writes after `since`. It begins with the write before, or at `since` if there is none.
pub(crate) fn outage(writes: &[Write], since: Instant) -> Duration {
    let mut times = Vec::from_iter(writes.iter().map(|write| write.at));
    times.sort();
    let first = times.first().map_or(Duration::MAX, |first| first.saturating_duration_since(since));
    times.windows(2).filter(|pair| pair[1] > since).map(|pair| pair[1] - pair[0]).fold(first, Duration::max)
}
