//! Drives the feeds that a thread sends as an owner: gives the `Sender` the log, and waits for its rounds.

pub(crate) mod recent;
pub(crate) mod sender;
#[cfg(test)]
mod tests;

use std::ops::Range;

use quorate_stdx::{Lineage, Mono, Offset};

use crate::planted::Planted;
use crate::primary::driver::{Commit, Log, LogState};
use crate::primary::feeds::recent::LaterMessages;
use crate::primary::feeds::sender::Source;
use crate::primary::link_table::LinkTable;
use crate::primary::links::{LinkId, OWN_LINK, Primary};
use crate::wire::feed::record::Excerpt;
use crate::wire::feed::{LoggedMessage, Request};
use crate::wire::frame::FEED_STREAM;
use crate::wire::message::Message;
use crate::wire::query::LogPosition;

/// The log and the links of a thread. The end of the log is older than all other offsets that it gives.
struct ThreadSource<'s, W> {
    state: LogState,
    log: &'s dyn Log<Wait = W>,
    links: &'s LinkTable,
}

impl<'s, W> ThreadSource<'s, W> {
    fn new(log: &'s dyn Log<Wait = W>, links: &'s LinkTable) -> Self {
        ThreadSource { state: log.state(), log, links }
    }
}

impl<W> Source for ThreadSource<'_, W> {
    fn end(&self) -> Option<LogPosition> {
        if self.state.is_primary { self.state.end } else { None }
    }

    fn committed(&self) -> Offset {
        self.log.committed()
    }

    fn messages_end(&self) -> Offset {
        self.log.messages_end()
    }

    fn messages_start_after(&self, time: Mono) -> LaterMessages {
        self.log.messages_start_after(time)
    }

    fn takes_messages(&self) -> bool {
        self.state.takes_messages
    }

    fn first_slot_at(&self) -> Option<Offset> {
        self.state.first_slot_at
    }

    fn is_from_files(&self, from: Offset) -> bool {
        self.state.files_end.is_some_and(|end| from <= end)
    }

    fn lineage(&self) -> Lineage {
        self.log.lineage()
    }

    fn read(&self, range: Range<Offset>, cuts: &[Offset]) -> Option<Excerpt> {
        self.log.read_messages(range, cuts)
    }

    fn is_ready(&self, link: LinkId) -> bool {
        self.links.get(&link).is_some_and(|link| link.outbox.takes_messages() && link.outbox.is_past_marks())
    }

    fn find_links(&self, message: &LoggedMessage, links: &mut Vec<LinkId>) {
        // The thread's own clients have no remote sessions that would name their subscriptions.
        links.push(OWN_LINK);
        self.log.find_links(message, links);
    }
}

impl<W: Copy> Primary<W> {
    #[inline]
    pub(super) fn has_feeds(&self) -> bool {
        !self.feeds.sender.is_idle() || self.feeds.keeps_log || self.feeds.has_more
    }

    pub(super) fn on_feed_request(&mut self, link: LinkId, request: Request, log: &dyn Log<Wait = W>) {
        self.feeds.sender.on_request(link, request, &ThreadSource::new(log, &self.links));
    }

    /// Runs at the end of each turn while there are feeds.
    pub(super) fn run_feeds(&mut self, log: &mut dyn Log<Wait = W>) {
        self.run_rounds(log);
        if self.feeds.rounds.is_empty() {
            log.await_message();
            self.run_rounds(log);
        }
        let source = ThreadSource::new(log, &self.links);
        self.feeds.has_more = self.feeds.sender.send(&source);
        if std::mem::take(&mut self.feeds.reports_positions) {
            self.feeds.sender.report_positions(&source);
        }
        let needed_from = self.feeds.sender.needed_from(&source);
        self.feeds.keeps_log = needed_from.is_some();
        log.keep_from(needed_from);
        self.renew_stamp(log);
        while let Some((link, reply)) = self.feeds.sender.poll_reply() {
            if let Some(link) = self.links.get_mut(&link) {
                link.send_new_stamp(self.stamp, &self.settings);
                link.send(FEED_STREAM, &Message::FeedReply(reply));
            }
        }
    }

    /// Takes a time that is behind all logged messages.
    #[inline]
    pub(super) fn renew_stamp(&mut self, log: &dyn Log<Wait = W>) {
        let messages_end = log.messages_end();
        if messages_end != self.stamped_messages_end {
            self.stamped_messages_end = messages_end;
            self.stamp = log.clock();
        }
    }

    /// Begins a round if one is due, and ends those that need not wait. The others will give the thread a turn.
    fn run_rounds(&mut self, log: &mut dyn Log<Wait = W>) {
        let feeds = &mut self.feeds;
        if let Some(round) = feeds.sender.begin_round(&ThreadSource::new(log, &self.links)) {
            feeds.rounds.push_back((round, log.begin_wait(round.end)));
        }
        feeds.rounds.retain(|(round, _)| feeds.sender.awaits(*round));
        while let Some(&(round, wait)) = feeds.rounds.front() {
            let mut commit = log.poll_wait(wait);
            if self.bugs.has(Planted::FeedPrecedesCommit) {
                commit = Commit::Done;
            }
            match commit {
                Commit::Done => {
                    feeds.sender.on_round_confirmed(round);
                    feeds.rounds.pop_front();
                }
                Commit::Unknown => {
                    feeds.sender.on_round_failed();
                    feeds.rounds.clear();
                }
                Commit::Pending => return,
            }
        }
    }
}
