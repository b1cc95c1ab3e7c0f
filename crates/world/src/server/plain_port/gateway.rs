//! The gateway's end of links: sends the batches of its clients, and settles those that it loses. A link's index is its owner's host.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::{Map, SLOTS};
use quorate_route::forwarder::{Input, Output};
use quorate_route::{
    Age, Effect, Forwarder, Health, Lateness, Liveness, Retries, Sent, SilenceLimits, Stop, Verdict, short_wait,
};
use quorate_sim::End;
use quorate_stdx::{Machine as _, Mono};

use super::{Forwarded, send};
use crate::env::{Env, Purpose, host_at};
use crate::plain::clients::{Command, Fate, Request, TOPICS, slots_of};
use crate::plain::mistake::Mistake;

/// `plain-wait-limit`
const WAIT_LIMIT: Duration = Duration::from_secs(4);
/// `busy-reply-threshold`, and a margin.
const LONG_SILENCE: Duration = Duration::from_secs(6);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Gateway {
    forwarder: Forwarder,
    lateness: Lateness,
    links: BTreeMap<usize, Link>,
    fronts: Vec<Front>,
    map: Option<Arc<Map>>,
    /// The host of each topic.
    owners: [Option<usize>; TOPICS],
    primaries: Vec<usize>,
}

struct Link {
    conn: u64,
    /// `None` after the first grant.
    dialed_at: Option<Mono>,
    liveness: Liveness,
    health: Health,
}

/// A client with unanswered requests, or with a batch.
struct Front {
    connection: usize,
    input: VecDeque<Request>,
    read_at: Mono,
    retries: Retries,
    routes_at: Mono,
    batch: Option<Batch>,
}

struct Batch {
    sent: Sent,
    sent_at: Mono,
    /// The number of replies that the client has got.
    delivered: usize,
    is_blocking: bool,
    /// It waits for a verdict.
    is_lost: bool,
}

impl Front {
    fn batch_on(&self, link: usize) -> Option<&Batch> {
        self.batch.as_ref().filter(|batch| batch.sent.link == link && !batch.is_lost)
    }

    fn deliver(&mut self, env: &mut Env, replies: &[u8], skipped: usize) {
        for line in String::from_utf8_lossy(replies).lines().skip(skipped) {
            let value = line[1..].parse().expect("each reply is an integer");
            env.clients.receive(env.now, self.connection, Fate::Answered(value));
            self.input.pop_front();
            self.retries = Retries::default();
            if let Some(batch) = &mut self.batch {
                batch.delivered += 1;
            }
        }
    }

    fn route_later(&mut self, env: &mut Env) {
        match self.retries.back_off(env.mono(), WAIT_LIMIT) {
            Some(at) => self.routes_at = at,
            None => self.refuse(env),
        }
    }

    fn refuse(&mut self, env: &mut Env) {
        let request = self.input.pop_front();
        env.note(|| format!("answers LOADING: {request:?}"));
        env.clients.receive(env.now, self.connection, Fate::Refused);
    }

    fn lose_batch(&mut self, env: &Env, forwarder: &mut Forwarder) {
        let Some(batch) = &mut self.batch else { return };
        batch.is_lost = true;
        self.retries.waiting_since.get_or_insert(if batch.is_blocking { env.mono() } else { batch.sent_at });
        let wait_limit = if Mistake::NeverAsks.is_in(env.bug) { Duration::ZERO } else { WAIT_LIMIT };
        forwarder.handle(env.clock(), Input::Lost { client: self.connection as u64, sent: batch.sent, wait_limit });
    }

    fn settle(&mut self, env: &mut Env, verdict: Verdict) {
        let Some(batch) = self.batch.take() else { return };
        env.note(|| format!("settles batch {} after {} replies: {verdict:?}", batch.sent.number, batch.delivered));
        match verdict {
            Verdict::NotRun => {}
            Verdict::Ran { replies } => self.deliver(env, &replies, batch.delivered),
            Verdict::Unknown => {
                env.clients.close(self.connection, Fate::Unknown);
                self.input.clear();
            }
        }
    }
}

fn front_of(fronts: &mut [Front], number: u64) -> Option<&mut Front> {
    fronts.iter_mut().find(|front| front.batch.as_ref().is_some_and(|batch| batch.sent.number == number))
}

impl Gateway {
    pub(super) fn wakes_at(&self) -> Option<Mono> {
        let waits = self.fronts.iter().filter(|front| front.batch.is_none()).map(|front| front.routes_at);
        waits.chain(self.forwarder.poll_timeout().map(|(at, ())| at)).min()
    }

    pub(super) fn turn(&mut self, env: &mut Env, map: &Arc<Map>) {
        let now = env.mono();
        if !Mistake::IgnoresStalls.is_in(env.bug) {
            self.lateness.on_turn(now);
        }
        if !self.map.as_ref().is_some_and(|known| Arc::ptr_eq(known, map)) {
            self.follow(env, map);
        }
        for request in env.clients.unread.remove(&env.host).unwrap_or_default() {
            self.read(now, env.clients.calls[request.id].connection, request);
        }
        self.run_forwarder(env);
        for at in 0..self.fronts.len() {
            if self.fronts[at].batch.is_none() && self.fronts[at].routes_at <= now {
                self.route(env, at);
            }
        }
        self.fronts.retain(|front| front.batch.is_some() || !front.input.is_empty());
    }

    fn follow(&mut self, env: &mut Env, map: &Arc<Map>) {
        let owner = |slot: u16| {
            if map.is_ours(slot) {
                return Some(env.host);
            }
            map.owner(slot).filter(|node| !node.ip.is_empty()).map(|node| host_at(&node.ip))
        };
        self.owners = std::array::from_fn(|topic| owner(slots_of(topic).start));
        self.primaries = [0, SLOTS / 2, SLOTS - 1].into_iter().filter_map(owner).collect();
        self.primaries.dedup();
        self.map = Some(Arc::clone(map));
        self.sweep(env);
    }

    fn read(&mut self, now: Mono, connection: usize, request: Request) {
        if let Some(front) = self.fronts.iter_mut().find(|front| front.connection == connection) {
            front.input.push_back(request);
            front.read_at = now;
            return;
        }
        let input = VecDeque::from([request]);
        self.fronts.push(Front {
            connection,
            input,
            read_at: now,
            retries: Retries::default(),
            routes_at: now,
            batch: None,
        });
    }

    fn is_usable(&self, host: usize) -> bool {
        self.links.get(&host).is_some_and(|link| link.dialed_at.is_none() && link.health == Health::Fine)
    }

    fn route(&mut self, env: &mut Env, at: usize) {
        let now = env.mono();
        let Some(&first) = self.fronts[at].input.front() else { return };
        let owner = self.owners[first.topic].filter(|host| self.is_usable(*host));
        let front = &mut self.fronts[at];
        let age = self.lateness.age(now, front.read_at, front.retries.waiting_since, WAIT_LIMIT);
        let is_blocking = first.command == Command::Pop;
        if env.clients.connections[front.connection].is_closed && (age != Age::Fresh || is_blocking) {
            env.note(|| format!("drops the input of a closed client: {first:?}"));
            return front.input.clear();
        }
        let may_overwrite = matches!(first.command, Command::Incr | Command::Push);
        if age == Age::Overdue && may_overwrite {
            return front.refuse(env);
        }
        let Some(link) = owner else { return front.route_later(env) };
        let joins =
            |request: &&Request| !is_blocking && request.command != Command::Pop && self.owners[request.topic] == owner;
        let mut requests = vec![first];
        if age != Age::Overdue {
            requests.extend(front.input.iter().skip(1).take_while(joins));
        }
        let only_reads = requests.iter().all(|request| request.command == Command::Get);
        let sent = self.forwarder.send(link, if only_reads { Effect::None } else { Effect::Logged });
        front.batch = Some(Batch { sent, sent_at: now, delivered: 0, is_blocking, is_lost: false });
        send(env, self.links[&link].conn, End::Client, Forwarded::Run { number: sent.number, tag: sent.tag, requests });
    }

    fn run_forwarder(&mut self, env: &mut Env) {
        if self.forwarder.poll_timeout().is_some_and(|(at, ())| at <= env.mono()) {
            let primaries = self.primaries.iter().copied().filter(|host| self.is_usable(*host)).collect();
            self.forwarder.handle(env.clock(), Input::Timeout { primaries });
        }
        while let Some(output) = self.forwarder.poll_output() {
            match output {
                Output::Ask { link, inquiry } => {
                    send(env, self.links[&link].conn, End::Client, Forwarded::Ask(inquiry))
                }
                Output::Settle { number, verdict, .. } => {
                    if let Some(front) = front_of(&mut self.fronts, number) {
                        front.settle(env, verdict);
                    }
                }
            }
        }
    }

    pub(super) fn on_message(&mut self, env: &mut Env, host: usize, message: Forwarded) {
        let Some(link) = self.links.get_mut(&host) else { return };
        link.liveness.on_heard(env.mono());
        link.health = Health::Fine;
        match message {
            Forwarded::Grant(grant) => {
                link.dialed_at = None;
                self.forwarder.handle(env.clock(), Input::Granted { link: host, grant });
            }
            Forwarded::Answer { id, finding } => {
                self.forwarder.handle(env.clock(), Input::Answered { link: host, id, finding })
            }
            Forwarded::Blocked { number }
            | Forwarded::Output { number, .. }
            | Forwarded::End { number, .. }
            | Forwarded::Close { number } => {
                self.on_guest(env, number, message);
            }
            Forwarded::Pong => {}
            other => unreachable!("only a gateway sends {other:?}"),
        }
    }

    fn on_guest(&mut self, env: &mut Env, number: u64, message: Forwarded) {
        let Some(front) = front_of(&mut self.fronts, number) else { return };
        match message {
            Forwarded::Blocked { .. } => front.retries.waiting_since = None,
            Forwarded::Output { replies, .. } => front.deliver(env, &replies, 0),
            Forwarded::End { stop, .. } => {
                let batch = front.batch.take().expect("its number has named the front");
                if stop == Some(Stop::Sealed) && !batch.is_blocking {
                    front.retries.waiting_since.get_or_insert(batch.sent_at);
                }
                if stop.is_some() {
                    front.route_later(env);
                }
            }
            _ => front.lose_batch(env, &mut self.forwarder),
        }
    }

    pub(super) fn fail_link(&mut self, env: &mut Env, host: usize) {
        let Some(link) = self.links.remove(&host) else { return };
        env.close(link.conn, End::Client);
        for front in self.fronts.iter_mut().filter(|front| front.batch_on(host).is_some()) {
            front.lose_batch(env, &mut self.forwarder);
        }
        self.forwarder.handle(env.clock(), Input::LinkDown { link: host });
        if link.dialed_at.is_none() {
            env.note(|| format!("loses its link to host {host}"));
            self.dial_primaries(env);
        }
    }

    fn dial_primaries(&mut self, env: &mut Env) {
        let now = env.mono();
        for &host in &self.primaries {
            self.links.entry(host).or_insert_with(|| Link {
                conn: env.dial(host, Purpose::Gateway),
                dialed_at: Some(now),
                liveness: Liveness::new(now),
                health: Health::Fine,
            });
        }
    }

    pub(super) fn sweep(&mut self, env: &mut Env) {
        self.lateness.on_sweep(env.mono(), WAIT_LIMIT);
        for front in &mut self.fronts {
            let is_gone = env.clients.connections[front.connection].is_closed;
            if let Some(Batch { sent, .. }) =
                front.batch.take_if(|batch| is_gone && batch.is_blocking && !batch.is_lost)
            {
                send(env, self.links[&sent.link].conn, End::Client, Forwarded::Close { number: sent.number });
                front.input.clear();
            }
        }
        for host in Vec::from_iter(self.links.keys().copied()) {
            if self.check_link(env, host) == Health::Dead {
                self.fail_link(env, host);
            }
        }
        self.dial_primaries(env);
    }

    fn check_link(&mut self, env: &mut Env, host: usize) -> Health {
        let now = env.mono();
        let link = self.links.get_mut(&host).expect("the sweep has listed it");
        if let Some(dialed_at) = link.dialed_at {
            return if now.since(dialed_at) >= LOGIN_TIMEOUT { Health::Dead } else { Health::Suspect };
        }
        let batches = || self.fronts.iter().filter_map(|front| front.batch_on(host));
        let is_busy = batches().any(|batch| !batch.is_blocking);
        link.liveness.has_blocked = batches().any(|batch| batch.is_blocking);
        if link.liveness.on_tick(now, is_busy) {
            send(env, link.conn, End::Client, Forwarded::Ping);
        }
        let is_replaced = !self.primaries.contains(&host);
        let is_stranded = is_busy && is_replaced;
        link.liveness.set_stranded(now, is_stranded);
        let mut failed = self.map.iter().flat_map(|map| map.failed_nodes());
        if is_stranded && failed.any(|node| !node.ip.is_empty() && host_at(&node.ip) == host) {
            return Health::Dead;
        }
        let limits = SilenceLimits { short: short_wait(WAIT_LIMIT), long: LONG_SILENCE };
        link.health = link.liveness.health(now, limits, is_replaced);
        link.health
    }
}
