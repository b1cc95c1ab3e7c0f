//! Checks each vote of a Sentinel, and records the leases that Sentinels grant and the steps of their failovers.
//!
//! A Sentinel that returns with an old file may vote twice, so only worlds without that fault have these checks.

use std::collections::BTreeMap;

use quorate_sentinel::wire::Tag;
use quorate_sentinel::{Event, Output, Reply, Sentinel};
use quorate_stdx::ReplId;

use crate::env::host_at;

#[derive(Default)]
pub(crate) struct Elections {
    /// The candidate that each ballot was reported for.
    votes: BTreeMap<Ballot, ReplId>,
    /// All candidacies so far.
    pub(crate) candidacies: Vec<Candidacy>,
    /// The leader of each epoch.
    leaders: BTreeMap<u64, ReplId>,
    /// For each host, the end of the lease that it has got from each Sentinel.
    leases: BTreeMap<usize, BTreeMap<ReplId, u64>>,
    /// The longest term of a lease so far.
    pub(crate) term: u64,
    /// The host that a Sentinel has just promoted.
    pub(crate) promoted: Option<usize>,
    /// The time at which the last PONG has arrived on each connection of a Sentinel.
    pub(crate) pongs: BTreeMap<u64, u64>,
    /// The steps that `swarm/sentinel/successors.rs` has not seen yet.
    pub(crate) steps: Vec<Step>,
}

/// The one vote that a Sentinel has in an epoch.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Ballot {
    voter: ReplId,
    epoch: u64,
}

pub(crate) struct Candidacy {
    candidate: ReplId,
    epoch: u64,
}

/// A step of a failover. All fields are hosts.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    /// A Sentinel stands for election, to replace `primary`.
    Began { sentinel: usize, primary: usize },
    /// It was elected, and has chosen a replica.
    Chose { sentinel: usize, winner: usize },
    /// A server has run REPLICAOF NO ONE.
    Obeyed { server: usize },
    /// The Sentinel names its choice to clients from now on.
    Succeeded { sentinel: usize },
    /// The Sentinel has given up.
    Aborted { sentinel: usize },
}

impl Elections {
    /// Handles an output of the Sentinel on `host`.
    pub(crate) fn on_output(&mut self, host: usize, machine: &Sentinel, output: &Output) -> Result<(), String> {
        let voter = machine.id();
        match output {
            Output::Send { tag: Tag::Ask, words, .. } => {
                let Some(candidate) = ReplId::parse(&words[5]) else { return Ok(()) };
                let epoch = String::from_utf8_lossy(&words[4]).parse().expect("an epoch");
                self.check_vote(Ballot { voter, epoch }, candidate)
            }
            Output::Answer { reply: Reply::Opinion { vote: Some(vote), .. }, .. } => {
                self.check_vote(Ballot { voter, epoch: vote.epoch }, vote.candidate)
            }
            Output::Announce(event) => self.on_event(host, machine, event),
            _ => Ok(()),
        }
    }

    fn on_event(&mut self, sentinel: usize, machine: &Sentinel, event: &Event) -> Result<(), String> {
        match event.name {
            "+try-failover" => {
                self.candidacies.push(Candidacy { candidate: machine.id(), epoch: machine.epoch() });
                self.steps.push(Step::Began { sentinel, primary: subject_of(event) });
            }
            "+elected-leader" => self.check_leader(machine.id())?,
            "+selected-slave" => self.steps.push(Step::Chose { sentinel, winner: subject_of(event) }),
            "+promoted-slave" => self.steps.push(Step::Succeeded { sentinel }),
            name if name.starts_with("-failover-abort") => self.steps.push(Step::Aborted { sentinel }),
            _ => {}
        }
        Ok(())
    }

    /// A Sentinel must never report two candidates for the same epoch, even after a restart.
    fn check_vote(&mut self, ballot: Ballot, candidate: ReplId) -> Result<(), String> {
        let epoch = ballot.epoch;
        let first = *self.votes.entry(ballot).or_insert(candidate);
        if first != candidate {
            return Err(format!("it votes for {first} and for {candidate} in epoch {epoch}"));
        }
        Ok(())
    }

    fn check_leader(&mut self, leader: ReplId) -> Result<(), String> {
        let candidacy = self.candidacies.iter().rfind(|candidacy| candidacy.candidate == leader);
        let epoch = candidacy.expect("it has stood for election").epoch;
        let first = *self.leaders.entry(epoch).or_insert(leader);
        if first != leader {
            return Err(format!("it is the second leader of epoch {epoch}"));
        }
        Ok(())
    }

    /// `from` is the time of the world at which the primary has made the stamp.
    pub(crate) fn on_lease(&mut self, host: usize, by: ReplId, from: u64, term: u64) {
        let until = self.leases.entry(host).or_default().entry(by).or_default();
        *until = (*until).max(from + term);
        self.term = self.term.max(term);
    }

    /// Handles a Sentinel's REPLICAOF NO ONE at a server.
    pub(crate) fn on_told_to_lead(&mut self, server: usize, was_replica: bool) {
        self.steps.push(Step::Obeyed { server });
        if was_replica {
            self.promoted = Some(server);
            self.end_leases(server);
        }
    }

    pub(crate) fn end_leases(&mut self, host: usize) {
        self.leases.remove(&host);
    }

    /// The number of Sentinels whose lease the host has.
    pub(crate) fn leases(&self, host: usize, now: u64) -> usize {
        let Some(ends) = self.leases.get(&host) else { return 0 };
        ends.values().filter(|until| **until > now).count()
    }
}

/// The host that an event is about. Its text begins with a role, a name and an address.
fn subject_of(event: &Event) -> usize {
    host_at(event.text.split(' ').nth(2).expect("the event has a subject"))
}
