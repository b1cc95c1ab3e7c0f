//! The owner's end of links: grants, guests with their receipts, and the answers to inquiries.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_node::leadership::UNKNOWN_AFTER;
use quorate_route::{
    Finding, Follows, Grantor, Incarnation, Incarnations, Inquiry, LogPosition, Recorder, Stop, Tag, Verdict,
    seal_record,
};
use quorate_sim::{End, MS};
use quorate_stdx::{Mono, Offset, ReplId};

use super::{Forwarded, backlog, send};
use crate::env::Env;
use crate::plain::clients::{Command, Request, slots_of};
use crate::plain::mistake::Mistake;
use crate::server::{Entry, Server};

#[derive(Default)]
pub(super) struct Owner {
    incarnations: Incarnations,
    links: Vec<Link>,
    guests: Vec<Guest>,
    questions: Vec<Question>,
    /// Whether the server has led in the last turn, and its replication id.
    role: Option<(bool, ReplId)>,
    /// The topics whose script this process has got.
    scripts: BTreeSet<usize>,
}

struct Link {
    conn: u64,
    grantor: Grantor,
}

#[derive(PartialEq)]
enum Phase {
    /// Other guests and messages may come between two requests, as they do on other threads.
    Running {
        goes_on_at: Mono,
    },
    Blocked,
    Ended(Option<Stop>),
}

struct Guest {
    conn: u64,
    number: u64,
    requests: VecDeque<Request>,
    phase: Phase,
    incarnation: Option<Arc<Incarnation>>,
    recorder: Option<Recorder>,
    first_receipt: Option<Offset>,
    replies: Option<Held<Vec<u8>>>,
}

/// A message that waits until the log is committed up to `end`.
struct Held<T> {
    content: T,
    end: Offset,
    since: Mono,
}

struct Question {
    conn: u64,
    inquiry: Inquiry,
    verdicts: Option<Held<Vec<Verdict>>>,
}

impl Server {
    fn log_position(&self) -> Option<LogPosition> {
        let (_, shard) = self.data.commit_point.leadership.identity()?;
        Some(LogPosition { shard: shard?, branch: self.data.history.id(), offset: self.data.backlog()?.end.0 })
    }

    pub(crate) fn serves_topic(&self, topic: usize) -> bool {
        self.data.state.leads() && self.cluster.as_ref().is_some_and(|node| node.serves(slots_of(topic).start))
    }
}

impl Owner {
    pub(super) fn wakes_at(&self) -> Option<Mono> {
        let goes_on_at =
            |guest: &Guest| if let Phase::Running { goes_on_at } = guest.phase { Some(goes_on_at) } else { None };
        self.guests.iter().filter_map(goes_on_at).min()
    }

    pub(super) fn on_open(&mut self, env: &Env, conn: u64) {
        self.links.push(Link { conn, grantor: Grantor::new(env.mono()) });
    }

    pub(super) fn on_closed(&mut self, conn: u64) {
        self.links.retain(|link| link.conn != conn);
        self.guests.retain(|guest| guest.conn != conn);
        self.questions.retain(|question| question.conn != conn);
    }

    pub(super) fn on_message(&mut self, env: &mut Env, conn: u64, message: Forwarded) {
        let Some(link) = self.links.iter_mut().find(|link| link.conn == conn) else { return };
        link.grantor.on_heard(env.mono());
        match message {
            Forwarded::Ping => send(env, conn, End::Server, Forwarded::Pong),
            Forwarded::Run { number, tag, requests, has_script } => {
                if has_script {
                    self.scripts.insert(requests[0].topic);
                }
                self.guests.push(Guest::new(link, number, tag, requests));
            }
            Forwarded::Close { number } => self.guests.retain(|guest| guest.conn != conn || guest.number != number),
            Forwarded::Recall { number } => {
                let guest = self.guests.iter_mut().find(|guest| guest.conn == conn && guest.number == number);
                if let Some(guest) = guest.filter(|guest| guest.phase == Phase::Blocked) {
                    guest.end(Some(Stop::Wait));
                }
            }
            Forwarded::Ask(inquiry) => self.questions.push(Question { conn, inquiry, verdicts: None }),
            other => unreachable!("only an owner sends {other:?}"),
        }
    }

    pub(super) fn sweep(&mut self, env: &Env, server: &Server) {
        for link in &mut self.links {
            let mut oldest = server.data.end();
            for guest in self.guests.iter().filter(|guest| guest.conn == link.conn) {
                if guest.phase == Phase::Blocked {
                    link.grantor.on_blocked(env.mono());
                }
                if let Some(offset) = guest.first_receipt
                    && !Mistake::GrantPassesReceipts.is_in(env.bug)
                {
                    oldest = oldest.min(offset);
                }
            }
            link.grantor.advance(oldest.0);
        }
    }

    pub(super) fn turn(&mut self, env: &mut Env, server: &mut Server) {
        if self.links.is_empty() {
            return;
        }
        self.follow_role(env, server);
        self.run_guests(env, server);
        let incarnations = &mut self.incarnations;
        self.questions.retain_mut(|question| {
            let Some(finding) = question.pursue(env, server, incarnations) else { return true };
            send(env, question.conn, End::Server, Forwarded::Answer { id: question.inquiry.id, finding });
            false
        });
        let log_end = server.log_position();
        for link in &mut self.links {
            link.grantor.renew(log_end, || incarnations.open(env.dice.next_u64()));
            if let Some(grant) = link.grantor.take_news() {
                send(env, link.conn, End::Server, Forwarded::Grant(grant));
            }
        }
        self.guests.retain_mut(|guest| guest.flush(env, server));
    }

    fn follow_role(&mut self, env: &mut Env, server: &Server) {
        let role = Some((server.data.state.leads(), server.data.history.id()));
        if role == self.role {
            return;
        }
        self.role = role;
        self.incarnations.seal_all();
        for guest in self.guests.extract_if(.., |guest| guest.replies.is_some()) {
            send(env, guest.conn, End::Server, Forwarded::Close { number: guest.number });
        }
        for question in &mut self.questions {
            question.verdicts = None;
        }
    }

    fn run_guests(&mut self, env: &mut Env, server: &mut Server) {
        let now = env.mono();
        for at in 0..self.guests.len() {
            let guest = &mut self.guests[at];
            if guest.phase == Phase::Blocked {
                // The thread of a waiter hears of the seal a little later. Until then, a push still serves it.
                let is_recalled = guest.is_sealed() && env.one_in(8);
                if is_recalled || !server.serves_topic(guest.requests[0].topic) {
                    guest.end(Some(Stop::Wait));
                }
            }
            while matches!(self.guests[at].phase, Phase::Running { goes_on_at } if goes_on_at <= now) {
                let request = self.guests[at].requests[0];
                if request.command == Command::Script && !self.scripts.contains(&request.topic) {
                    self.guests[at].end(Some(Stop::NoScript));
                    break;
                }
                self.guests[at].step(env, server);
                if matches!(request.command, Command::Push | Command::Exec) {
                    self.serve_waiters(env, server, request.topic);
                }
            }
        }
    }

    fn serve_waiters(&mut self, env: &mut Env, server: &mut Server, topic: usize) {
        for guest in &mut self.guests {
            if guest.phase == Phase::Blocked && guest.requests[0].topic == topic {
                guest.step(env, server);
            }
        }
    }
}

impl Guest {
    fn new(link: &Link, number: u64, tag: Option<Tag>, requests: Vec<Request>) -> Guest {
        let mut guest = Guest {
            conn: link.conn,
            number,
            requests: requests.into(),
            phase: Phase::Running { goes_on_at: Mono(0) },
            incarnation: None,
            recorder: None,
            first_receipt: None,
            replies: None,
        };
        if let Some(tag) = tag {
            guest.incarnation = link.grantor.admit(tag);
            guest.recorder = link.grantor.has_receipts().then(|| Recorder::new(tag));
            if guest.incarnation.is_none() {
                guest.end(Some(Stop::Sealed));
            }
        }
        guest
    }

    fn is_sealed(&self) -> bool {
        self.incarnation.as_ref().is_some_and(|incarnation| incarnation.is_sealed())
    }

    fn end(&mut self, stop: Option<Stop>) {
        self.phase = Phase::Ended(stop);
        self.incarnation = None;
    }

    /// Runs the next request, blocks on it, or hands it back.
    fn step(&mut self, env: &mut Env, server: &mut Server) {
        let request = self.requests[0];
        let meets_seal = self.is_sealed() && self.phase != Phase::Blocked;
        if meets_seal || !server.serves_topic(request.topic) || !server.may_write(env) {
            return self.end(Some(Stop::Wait));
        }
        let mut values = env.clients.values(request.topic, server.keys());
        let Some(value) = values.run(request) else { return self.block(env) };
        let reply = match request.command {
            Command::Exec => format!("*2\r\n:{value}\r\n:{}\r\n", values.queue.len()).into_bytes(),
            _ => format!(":{value}\r\n").into_bytes(),
        };
        let omission = if request.command == Command::Script {
            Mistake::ReceiptsLackIdleScripts
        } else {
            Mistake::ReceiptsLackReads
        };
        if request.command.has_written(value) {
            self.write(env, server, request, &reply);
        } else if let Some(recorder) = &mut self.recorder
            && !omission.is_in(env.bug)
        {
            recorder.note_read(&reply);
        }
        let now = env.mono();
        let end = server.data.end();
        let held = self.replies.get_or_insert(Held { content: Vec::new(), end, since: now });
        held.content.extend(reply);
        held.end = end;
        self.requests.pop_front();
        if self.requests.is_empty() {
            self.end(None);
        } else if env.one_in(4) {
            self.phase = Phase::Running { goes_on_at: now + Duration::from_micros(env.dice.below(8 * MS)) };
        }
    }

    fn block(&mut self, env: &mut Env) {
        if self.phase != Phase::Blocked {
            self.phase = Phase::Blocked;
            send(env, self.conn, End::Server, Forwarded::Blocked { number: self.number });
        }
        if Mistake::SealSparesWaiters.is_in(env.bug) {
            self.incarnation = None;
        }
    }

    fn write(&mut self, env: &mut Env, server: &mut Server, request: Request, reply: &[u8]) {
        env.note(|| format!("runs {request:?} at {}", server.data.end()));
        let mut entries = Vec::new();
        if let Some(recorder) = &mut self.recorder {
            let mut receipt = Vec::new();
            recorder.write(reply, Follows::Effects, &mut receipt);
            self.first_receipt.get_or_insert(server.data.end());
            entries.push(Entry::Record(receipt.into()));
        }
        entries.push(Entry::Set(env.clients.note_run(env.now, request)));
        if Mistake::ReceiptFollowsEffects.is_in(env.bug) {
            entries.reverse();
        }
        for entry in entries {
            server.change(env, entry);
        }
    }

    /// Sends the replies that are committed. Returns whether the guest stays.
    fn flush(&mut self, env: &mut Env, server: &Server) -> bool {
        let number = self.number;
        if let Some(held) = self.replies.take_if(|held| server.data.commit_point.lets(env.mono(), held.end)) {
            send(env, self.conn, End::Server, Forwarded::Output { number, replies: held.content });
        }
        let last = match (&self.replies, &self.phase) {
            (Some(held), _) if env.mono().since(held.since) >= UNKNOWN_AFTER => Forwarded::Close { number },
            (None, Phase::Ended(stop)) => Forwarded::End { number, stop: stop.clone() },
            _ => return true,
        };
        send(env, self.conn, End::Server, last);
        false
    }
}

impl Question {
    /// `None` while the answer must wait.
    fn pursue(&mut self, env: &mut Env, server: &mut Server, incarnations: &Incarnations) -> Option<Finding> {
        let now = env.mono();
        if self.verdicts.is_none() {
            if server.log_position().is_some_and(|position| position.shard != self.inquiry.from.shard) {
                return Some(Finding::OtherShard);
            }
            if !server.data.state.leads() || !server.may_write(env) {
                return Some(Finding::NotLeading);
            }
            if !Mistake::NoSeal.is_in(env.bug) {
                incarnations.seal(self.inquiry.incarnation);
                if !incarnations.has_ended(self.inquiry.incarnation) && !Mistake::SearchesBeforeEnd.is_in(env.bug) {
                    return None;
                }
            }
            server.change(env, Entry::Record(seal_record().into()));
            let content = backlog::search(env, &server.data, self.inquiry.clone());
            self.verdicts = Some(Held { content, end: server.data.end(), since: now });
        }
        let held = self.verdicts.as_ref()?;
        if server.data.commit_point.lets(now, held.end) || Mistake::AnswersBeforeCommit.is_in(env.bug) {
            return Some(Finding::Verdicts { verdicts: held.content.clone() });
        }
        (now.since(held.since) >= UNKNOWN_AFTER).then_some(Finding::NotLeading)
    }
}
