//! The driver of [`Presence`]: it starts a process when the machine lets it. A round takes no time here.

use std::collections::BTreeMap;

use quorate_node::presence::{Answer, Origin, Presence, Question, Record, Standing};
use quorate_sim::MS;
use quorate_stdx::Mono;

use crate::env::{host_at, planted, voter_at};
use crate::world::{Stop, World};

const TICK: u64 = 50 * MS;

struct Place {
    ids: Vec<String>,
    /// The host that the directory names as its own.
    last_host: usize,
    peers: Vec<usize>,
    presence: Presence,
    is_running: bool,
    /// Its connections to its peers are held back.
    is_held: bool,
    next_round: u64,
}

pub(super) struct Starts {
    places: BTreeMap<usize, Place>,
    /// These hosts reach no other one.
    pub(super) closed: Vec<usize>,
}

fn ids_at(world: &World, host: usize) -> Vec<String> {
    let mut ids = Vec::from_iter(world.sentinel(host).map(|watcher| watcher.machine.id().to_string()));
    if let Some(server) = world.server(host) {
        ids.extend(server.cluster().map(|cluster| cluster.id().to_string()));
        ids.extend(server.sync_set().map(|(id, _)| id.to_string()));
    }
    ids
}

impl Starts {
    /// The `hosts` have been members from the beginning.
    pub(super) fn new(world: &World, hosts: &[usize]) -> Starts {
        let mut places = BTreeMap::new();
        for &host in hosts {
            let mut presence = Presence::new(host as u64, Origin::Here, Mono(0), None);
            presence.on_round(&[], Mono(0));
            let is_peer =
                |other: &usize| *other != host && (world.sentinel(host).is_none() || world.sentinel(*other).is_some());
            let peers = hosts.iter().copied().filter(is_peer).collect();
            let ids = ids_at(world, host);
            places.insert(
                host,
                Place { ids, last_host: host, peers, presence, is_running: true, is_held: false, next_round: 0 },
            );
        }
        Starts { places, closed: Vec::new() }
    }

    pub(super) fn add_copy(&mut self, from: usize, to: usize) {
        let place = Place {
            ids: self.places[&from].ids.clone(),
            last_host: from,
            peers: self.places[&from].peers.clone(),
            presence: Presence::new(0, Origin::Unknown, Mono(0), None),
            is_running: false,
            is_held: false,
            next_round: 0,
        };
        self.places.insert(to, place);
    }

    fn place(&mut self, host: usize) -> &mut Place {
        self.places.get_mut(&host).expect("the host has a directory")
    }

    /// Starts the program, unless it runs or its directory is marked as a copy.
    pub(super) fn begin(&mut self, world: &mut World, host: usize) {
        let place = self.place(host);
        if place.is_running || matches!(place.presence.standing(), Standing::Refused { is_copy: true, .. }) {
            return;
        }
        let origin = if place.last_host == host { Origin::Here } else { Origin::Elsewhere(voter_at(place.last_host)) };
        place.presence =
            Presence::new(world.env.dice.next_u64(), origin, Mono(world.env.now), planted!(world.env, Node));
        place.is_running = true;
        place.next_round = 0;
    }

    pub(super) fn stop(&mut self, world: &mut World, host: usize, how: Stop) {
        self.place(host).is_running = false;
        world.stop(host, how);
    }

    pub(super) fn is_member(&self, host: usize) -> bool {
        matches!(self.places[&host].presence.standing(), Standing::Member { .. })
    }

    pub(super) fn is_refused(&self, host: usize) -> bool {
        matches!(self.places[&host].presence.standing(), Standing::Refused { .. })
    }

    pub(super) fn pass(&mut self, world: &mut World, time: u64) -> Result<(), String> {
        for _ in 0..time / TICK {
            for host in Vec::from_iter(self.places.keys().copied()) {
                let place = self.place(host);
                let is_due = place.is_running && place.next_round <= world.env.now && !world.is_frozen(host);
                if let Some(pause) = place.presence.pause().filter(|_| is_due) {
                    place.next_round = world.env.now + pause.as_micros() as u64;
                    self.run_round(world, host);
                }
            }
            if world.one_in(8) {
                world.write();
            }
            world.pass(TICK)?;
        }
        Ok(())
    }

    fn run_round(&mut self, world: &mut World, host: usize) {
        let place = self.place(host);
        let asked = place.presence.begin_round(&Vec::from_iter(place.peers.iter().copied().map(voter_at)));
        let mut answers = Vec::new();
        for addr in asked {
            let answer = self.ask(world, host, host_at(&addr.host));
            answers.push((addr, answer));
        }
        let place = self.place(host);
        place.presence.on_round(&answers, Mono(world.env.now));
        let standing = place.presence.standing().clone();
        world.narrate(|| format!("host {host} is {standing:?} after {answers:?}"));
        let is_held = standing == Standing::Alone;
        if std::mem::replace(&mut place.is_held, is_held) != is_held {
            self.hold(world, host, is_held);
        }
        match standing {
            Standing::Checking => {}
            Standing::Alone | Standing::Member { .. } => world.start(host),
            Standing::Refused { .. } => self.stop(world, host, Stop::Kill),
        }
    }

    fn hold(&self, world: &mut World, host: usize, is_held: bool) {
        for other in 0..crate::env::USUAL_HOSTS {
            world.reset_links(host, other);
            let stays_cut = is_held || self.places.get(&other).is_some_and(|place| place.is_held);
            world.partition(|paths| if stays_cut { paths.cut(host, other) } else { paths.join(host, other) });
        }
    }

    fn question(&self, host: usize) -> Question {
        let place = &self.places[&host];
        Question::parse(&place.presence.question(place.ids.clone()).to_text()).expect("a question can be read")
    }

    fn ask(&mut self, world: &World, from: usize, to: usize) -> Answer {
        if !world.is_up(to) || self.closed.contains(&from) {
            return Answer::Absent;
        }
        if world.is_frozen(to) {
            return Answer::Mute;
        }
        let question = self.question(from);
        let record = self.record(world, to, from);
        let Some(place) = self.places.get_mut(&to) else { return Answer::STRANGER };
        let text = place.presence.on_question(&question, &place.ids, record, Mono(world.env.now)).to_text();
        let mut answer = Answer::parse(&text).expect("an answer can be read");
        if let Answer::Other { record, .. } = &mut answer {
            record.take_if(|record| record.addr == voter_at(from));
        }
        answer
    }

    /// The place at which `peer` knows the IDs of `host`.
    pub(super) fn record(&self, world: &World, peer: usize, host: usize) -> Option<Record> {
        let question = self.question(host);
        if let Some(watcher) = world.sentinel(peer) {
            return watcher.machine.place_of(&question.ids[0]).map(|(addr, is_reached)| Record { addr, is_reached });
        }
        let server = world.server(peer)?;
        question.record(server.cluster(), server.sync_set().map(|(_, view)| view), &[])
    }
}
