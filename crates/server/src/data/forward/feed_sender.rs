//! Drives the feeds that a thread sends as an owner: gives `feed::Sender` the log, and waits for its rounds.

use std::ops::Range;

use foldhash::HashMap;
use quorate_gateway::feed::{self, Excerpt, LoggedMessage, Request};
use quorate_gateway::{FEED_STREAM, LogPosition, Message, OWN};
use quorate_stdx::{Lineage, Offset};

use crate::data::forward::links::{FeedSender, Incoming, Links};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::{Loading, Published, Role};
use crate::data::replication::commit_point::Fate;
use crate::data::state::Data;

struct OwnLog<'l> {
    data: &'l Data,
    published: &'l Published,
    worker: usize,
    incoming: &'l HashMap<u64, Incoming>,
}

impl feed::Log for OwnLog<'_> {
    fn end(&self) -> Option<LogPosition> {
        let leads = self.published.role == Role::Primary && self.published.loading == Loading::No;
        if leads { self.data.receipt_position() } else { None }
    }

    fn committed(&self) -> Offset {
        self.data.commit_point.committed_offset().unwrap_or(Offset(u64::MAX)).min(self.data.replog.end())
    }

    fn messages_end(&self) -> Offset {
        self.data.replog.messages_end()
    }

    fn takes_messages(&self) -> bool {
        self.published.logs_messages
    }

    fn first_slot_at(&self) -> Option<Offset> {
        self.published.first_slot_at
    }

    fn is_from_files(&self, from: Offset) -> bool {
        self.data.pubsub.may_lack_messages(from)
    }

    fn lineage(&self) -> Lineage {
        self.data.drivers().lineage()
    }

    fn read(&self, range: Range<Offset>, cuts: &[Offset]) -> Option<Excerpt> {
        let stretch = self.data.replog.stretch_from(range.start, (range.end.0 - range.start.0) as usize);
        if stretch.end() < range.end {
            return None;
        }
        feed::read_messages(stretch.slices(), range.start, cuts)
    }

    fn is_ready(&self, link: u64) -> bool {
        self.incoming
            .get(&link)
            .is_some_and(|link| link.wire.outbox.takes_requests() && link.wire.outbox.is_past_marks())
    }

    fn find_links(&self, message: &LoggedMessage, links: &mut Vec<u64>) {
        // The thread's own client sessions have no remote sessions that would name their new subscriptions.
        links.push(OWN as u64);
        self.data.pubsub.find_links(self.worker, message, links);
    }
}

impl Worker {
    pub(super) fn on_feed_request(&mut self, link: u64, request: Request) {
        let Thread { data, local, net, .. } = &mut self.thread;
        let Links { feed_sender, incoming, .. } = &mut *net.links;
        let log = OwnLog { data, published: &local.published, worker: net.index, incoming };
        feed_sender.machine.on_request(link, request, &log);
    }

    /// Runs at the end of each turn while there are feeds.
    pub(super) fn run_feed_sender(&mut self) {
        let Thread { data, local, net, .. } = &mut self.thread;
        let Links { feed_sender: sender, incoming, .. } = &mut *net.links;
        let log = OwnLog { data, published: &local.published, worker: net.index, incoming };
        sender.run_rounds(&log);
        if sender.rounds.is_empty() {
            data.pubsub.await_logged(net.index);
            sender.run_rounds(&log);
        }
        sender.has_more = sender.machine.send(&log);
        if std::mem::take(&mut sender.reports_positions) {
            sender.machine.report_positions(&log);
        }
        sender.keep_log(data, sender.machine.needed_from(&log));
        while let Some((link, reply)) = sender.machine.poll_reply() {
            if let Some(link) = incoming.get_mut(&link) {
                link.wire.send(FEED_STREAM, &Message::FeedReply(reply));
            }
        }
    }
}

impl FeedSender {
    /// Begins a round if one is due, and ends those that need not wait. The others will wake the thread.
    fn run_rounds(&mut self, log: &OwnLog<'_>) {
        let OwnLog { data, worker, .. } = *log;
        if let Some(round) = self.machine.begin_round(log) {
            let output_len = 0;
            let held =
                data.commit_point.hold(data.mono(), data.disk.unsynced_mark(round.end), Some(round.end), output_len);
            self.rounds.push_back((round, held));
        }
        self.rounds.retain(|(round, _)| self.machine.awaits(*round));
        let mut is_registered = false;
        while let Some(&(round, held)) = self.rounds.front() {
            match data.commit_point.judge(data, held) {
                Fate::Send => {
                    self.machine.on_round_confirmed(round);
                    self.rounds.pop_front();
                    is_registered = false;
                }
                Fate::Unknown => {
                    self.machine.on_round_failed();
                    self.rounds.clear();
                }
                Fate::Wait if is_registered => return,
                Fate::Wait => {
                    data.commit_point.add_waiting_worker(worker);
                    // Our disk is usually quicker than the replicas, so it wakes this thread only if it is the last.
                    if let Some(mark) = held.disk_mark
                        && data.commit_point.may_show_log(data, round.end)
                    {
                        // The loop looks again in either case.
                        let _ = data.disk.await_durable(worker, mark);
                    }
                    is_registered = true;
                }
            }
        }
    }

    fn keep_log(&mut self, data: &Data, from: Option<Offset>) {
        if let (Some(reader), Some(from)) = (&self.reader, from)
            && reader.get() <= from
        {
            reader.set(from);
            return;
        }
        let reader = from.and_then(|from| data.replog.read_from(from));
        if let Some(former) = std::mem::replace(&mut self.reader, reader) {
            data.replog.forget(&former);
        }
    }
}
