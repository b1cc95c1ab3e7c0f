//! The gateway's end of links: sends the batches of its clients, and settles those that it loses. A link's index is its owner's host.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::{Map, SLOTS};
use quorate_route::forwarder::{Input, Output};
use quorate_route::{
    Admission, Age, Drain, Effect, Flow, Forwarder, Health, Lateness, LinkState, Liveness, Next, OwnerState, Sent,
    SilenceLimits, Stop, Unanswered, short_wait,
};
use quorate_sim::End;
use quorate_stdx::{Machine as _, Mono};

use super::front::{Front, WAIT_LIMIT};
use super::{Forwarded, send};
use crate::env::{Env, Purpose, host_at};
use crate::plain::clients::{Command, Fate, Request, TOPICS, slots_of};
use crate::plain::mistake::Mistake;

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
    /// The link of each topic.
    pub(super) owners: [Option<usize>; TOPICS],
    pub(super) primaries: Vec<usize>,
    pub(super) failed: Vec<usize>,
    is_of_proxy: bool,
    drain: Option<Drain>,
}

struct Link {
    conn: u64,
    /// `None` after the first grant.
    dialed_at: Option<Mono>,
    liveness: Liveness,
    health: Health,
}

fn front_of(fronts: &mut [Front], number: u64) -> Option<&mut Front> {
    fronts.iter_mut().find(|front| front.flow.batch().is_some_and(|batch| batch.identity.number == number))
}

impl Gateway {
    pub(super) fn wakes_at(&self) -> Option<Mono> {
        let waits = self.fronts.iter().filter(|front| front.flow.batch().is_none()).map(|front| front.routes_at);
        waits.chain(self.forwarder.poll_timeout().map(|(at, ())| at)).min()
    }

    pub(super) fn of_proxy() -> Gateway {
        Gateway { is_of_proxy: true, ..Gateway::default() }
    }

    pub(super) fn turn(&mut self, env: &mut Env, map: &Arc<Map>) {
        self.note_turn(env);
        if !self.map.as_ref().is_some_and(|known| Arc::ptr_eq(known, map)) {
            self.follow(env, map);
        }
        self.serve_clients(env);
    }

    pub(super) fn note_turn(&mut self, env: &Env) {
        if !Mistake::IgnoresStalls.is_in(env.bug) {
            self.lateness.on_turn(env.mono());
        }
    }

    pub(super) fn serve_clients(&mut self, env: &mut Env) {
        let now = env.mono();
        for request in env.clients.unread.remove(&env.host).unwrap_or_default() {
            self.read(now, env.clients.calls[request.id].connection, request);
        }
        if self.lateness.woke_at() == Some(now) {
            for front in &mut self.fronts {
                front.flow.on_stall(now);
            }
        }
        self.drain_fronts(env);
        self.run_forwarder(env);
        for at in 0..self.fronts.len() {
            if self.fronts[at].flow.batch().is_none() && self.fronts[at].routes_at <= now {
                self.route(env, at);
            }
        }
        self.fronts.retain(|front| !front.input.is_empty());
    }

    pub(super) fn begin_drain(&mut self, now: Mono) {
        self.drain = Some(Drain::new(now));
    }

    pub(super) fn has_clients(&self) -> bool {
        !self.fronts.is_empty()
    }

    fn drain_fronts(&mut self, env: &mut Env) {
        let Some(drain) = &mut self.drain else { return };
        for front in &mut self.fronts {
            let mut unanswered = front.flow.unanswered(!front.input.is_empty());
            if unanswered == Unanswered::Blocked && Mistake::DrainsWithoutRecall.is_in(env.bug) {
                unanswered = Unanswered::Here;
            }
            let closes = drain.on_client(unanswered);
            if closes {
                env.note(|| format!("drains a client: {unanswered:?}"));
                front.close(env, Fate::Drained);
            }
        }
        let recalls = drain.end_round(env.mono());
        if recalls && !Mistake::DrainsWithoutRecall.is_in(env.bug) {
            for batch in
                self.fronts.iter().filter_map(|front| front.flow.running_batch()).filter(|batch| batch.is_blocking)
            {
                let Sent { link, number, .. } = batch.identity;
                send(env, self.links[&link].conn, End::Client, Forwarded::Recall { number });
            }
        }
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
        self.failed = map.failed_nodes().filter(|node| !node.ip.is_empty()).map(|node| host_at(&node.ip)).collect();
        self.map = Some(Arc::clone(map));
        self.sweep(env);
    }

    fn read(&mut self, now: Mono, connection: usize, request: Request) {
        if let Some(front) = self.fronts.iter_mut().find(|front| front.connection == connection) {
            front.input.push_back(request);
            front.read_at = now;
            return;
        }
        self.fronts.push(Front {
            connection,
            input: [request].into(),
            read_at: now,
            routes_at: now,
            flow: Flow::default(),
            sends_script_of: None,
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
        let timing = front.timing(env);
        let is_blocking = first.command == Command::Pop;
        let may_overwrite = !matches!(first.command, Command::Get | Command::Pop);
        let has_left = front.has_left(env);
        let admission = front.flow.admit(timing, &self.lateness, may_overwrite, || has_left);
        if admission == Admission::RefuseAndClose || (has_left && is_blocking) {
            env.note(|| format!("drops the input of a closed client: {first:?}"));
            return front.close(env, Fate::Refused);
        }
        if admission == Admission::Refuse {
            return front.refuse(env);
        }
        let Some(link) = owner else { return front.perform(env, Next::BackOff) };
        let joins = |request: &&Request| !request.command.goes_alone() && self.owners[request.topic] == owner;
        let has_script = front.sends_script_of == Some(first.id);
        let goes_alone = has_script || first.command.goes_alone();
        let mut requests = vec![first];
        if !goes_alone && front.flow.age(timing, &self.lateness) != Age::Overdue {
            requests.extend(front.input.iter().skip(1).take_while(joins));
        }
        let is_read = |request: &Request| match request.command {
            Command::Get => true,
            Command::Exec => Mistake::ExecCountsAsRead.is_in(env.bug),
            _ => false,
        };
        let only_reads = requests.iter().all(is_read);
        let sent = self.forwarder.send(link, if only_reads { Effect::None } else { Effect::Logged });
        front.flow.on_sent(now, sent, requests.len() as u64, is_blocking);
        let batch = Forwarded::Run { number: sent.number, tag: sent.tag, requests, has_script };
        send(env, self.links[&link].conn, End::Client, batch);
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
        let comes_unasked = matches!(message, Forwarded::Grant(_)) && link.dialed_at.is_none();
        if !self.is_of_proxy || !comes_unasked {
            link.liveness.on_heard(env.mono());
            link.health = Health::Fine;
        }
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
            Forwarded::Blocked { .. } => front.flow.on_blocked(),
            Forwarded::Output { replies, .. } => front.on_replies(env, &replies),
            Forwarded::End { stop, .. } => {
                let batch = *front.flow.batch().expect("its number has named the front");
                let next = front.flow.on_end(stop.as_ref());
                front.remove_answered(batch.reply_count);
                if stop == Some(Stop::NoScript) {
                    front.sends_script_of = front.input.front().map(|request| request.id);
                }
                front.perform(env, next);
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

    /// A proxy chooses its links itself.
    fn dial_primaries(&mut self, env: &mut Env) {
        if !self.is_of_proxy {
            for host in self.primaries.clone() {
                self.dial(env, host, host, Purpose::Gateway);
            }
        }
    }

    /// Does nothing if the link exists.
    pub(super) fn dial(&mut self, env: &mut Env, link: usize, host: usize, purpose: Purpose) {
        let now = env.mono();
        self.links.entry(link).or_insert_with(|| Link {
            conn: env.dial(host, purpose),
            dialed_at: Some(now),
            liveness: Liveness::new(now),
            health: Health::Fine,
        });
    }

    pub(super) fn has_link(&self, link: usize) -> bool {
        self.links.contains_key(&link)
    }

    /// `None` unless the link is open or opens.
    pub(super) fn health_of(&self, link: usize) -> Option<Health> {
        self.links.get(&link).map(|link| link.health)
    }

    pub(super) fn link_of(&self, conn: u64) -> Option<usize> {
        self.links.iter().find(|(_, link)| link.conn == conn).map(|(index, _)| *index)
    }

    pub(super) fn state_of(&self, link: usize, now: Mono, patience: Duration) -> LinkState {
        match self.links.get(&link).and_then(|link| link.dialed_at) {
            Some(dialed_at) if now.since(dialed_at) < patience => LinkState::Untried,
            _ if self.is_usable(link) => LinkState::Answers,
            _ => LinkState::Fails,
        }
    }

    pub(super) fn sweep(&mut self, env: &mut Env) {
        self.lateness.on_sweep(env.mono(), WAIT_LIMIT);
        for at in 0..self.fronts.len() {
            self.sweep_front(env, at);
        }
        for host in Vec::from_iter(self.links.keys().copied()) {
            if self.check_link(env, host) == Health::Dead {
                self.fail_link(env, host);
            }
        }
        self.dial_primaries(env);
    }

    fn sweep_front(&mut self, env: &mut Env, at: usize) {
        let front = &mut self.fronts[at];
        front.flow.on_sweep(env.mono(), !front.flow.is_blocked());
        let Some(batch) = front.flow.running_batch() else { return };
        let Sent { link, number, .. } = batch.identity;
        let link = &self.links[&link];
        if batch.is_blocking && front.has_left(env) {
            send(env, link.conn, End::Client, Forwarded::Close { number });
            front.close(env, Fate::Unknown);
        } else if link.health != Health::Fine {
            let is_given_up = front.flow.on_silence(front.timing(env));
            if is_given_up {
                send(env, link.conn, End::Client, Forwarded::Close { number });
                front.refuse(env);
            }
        }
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
        if link.liveness.on_tick(now, is_busy || self.is_of_proxy) {
            send(env, link.conn, End::Client, Forwarded::Ping);
        }
        let owner = OwnerState {
            is_awaited: is_busy,
            is_replaced: !self.primaries.contains(&host),
            has_failed: self.failed.contains(&host),
        };
        let limits = SilenceLimits { short: short_wait(WAIT_LIMIT), long: LONG_SILENCE };
        link.health = link.liveness.check(now, limits, owner);
        link.health
    }
}
