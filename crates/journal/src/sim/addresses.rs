//! Lets a backup find its primary while servers fail over and retire, strangers get their addresses, and the backup restarts.
//!
//! The source always has a healthy primary. The oracles:
//!
//! - The backup never leaves it for a stranger, and has found it a few seconds after each change.
//! - A stranger is never a candidate at an address that only a replica has had.

use std::collections::{BTreeMap, BTreeSet};

use quorate_sim::{assert_all_pass, assert_caught};
use quorate_stdx::{Mono, Offset, ReplId, Rng, Slots, seeds};

use crate::identity::LastWrite;
use crate::mistake::{Mistake, PLANTED};
use crate::picture::{Duty, Membership, Picture, Remembered, Sighting};
use crate::{Candidate, Identity, Mark, OnBreak, Primary, Recorder};

const ADDRESSES: u64 = 4;
const SEED_ADDRESS: u64 = 0;
const SENTINEL_ADDRESS: u64 = ADDRESSES;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Replicas,
    Sentinel,
    Cluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Primary,
    Replica,
    /// A former primary that has not heard of its successor.
    Deposed,
    /// A former replica that an operator has taken away for tests.
    Detached,
    Stranger,
}

#[derive(Clone)]
struct Server {
    id: String,
    part: Part,
    branches: Vec<Mark>,
}

struct World {
    rng: Rng,
    now: Mono,
    shape: Shape,
    servers: BTreeMap<u64, Server>,
    primary: u64,
    /// All addresses at which the source has had its primary.
    leading_addresses: BTreeSet<u64>,
    picture: Picture<u64, Part>,
    recorder: Recorder,
}

fn new_branch(rng: &mut Rng) -> Mark {
    Mark { history: ReplId::random(rng), offset: Offset(rng.below(100)) }
}

impl World {
    fn answer(&self, address: u64) -> Option<Sighting<u64, Part>> {
        let is_sentinel = address == SENTINEL_ADDRESS;
        let server = self.servers.get(if is_sentinel { &self.primary } else { &address })?;
        let epoch = server.branches.len() as u64;
        let end = *server.branches.last()?;
        let is_member = |server: &Server| matches!(server.part, Part::Primary | Part::Replica);
        let members =
            self.servers.iter().filter(|(at, other)| **at == address || (is_member(server) && is_member(other)));
        let member_ids = members.clone().map(|(_, member)| member.id.clone()).collect();
        let duty = match server.part {
            _ if is_sentinel => Duty::Sentinel { primary: self.primary, epoch },
            Part::Replica => Duty::Replica { primary: Some(self.primary) },
            _ => Duty::Primary,
        };
        Some(Sighting {
            asked_at: self.now,
            address,
            run_id: if is_sentinel { "sentinel".to_owned() } else { server.id.clone() },
            slots: if self.shape == Shape::Cluster && duty != Duty::Primary { Slots::none() } else { Slots::all() },
            duty,
            history: if is_sentinel { ReplId::NONE } else { end.history },
            branches: server.branches.clone(),
            offset: end.offset,
            has_replicas: matches!(server.part, Part::Stranger | Part::Detached) || members.clone().count() > 1,
            is_held: false,
            may_expect_us: true,
            cluster: (self.shape == Shape::Cluster).then(|| Membership {
                node_id: server.id.clone(),
                epoch,
                member_ids,
            }),
            known_addresses: members.map(|(at, _)| *at).collect(),
            details: server.part,
        })
    }

    fn change(&mut self) -> Result<(), String> {
        let address = self.rng.below(ADDRESSES);
        let id = self.rng.next_u64().to_string();
        let branches = self.servers[&self.primary].branches.clone();
        let stranger = Server { id: id.clone(), part: Part::Stranger, branches: vec![new_branch(&mut self.rng)] };
        match (self.servers.get(&address).map(|server| server.part), self.rng.below(4)) {
            (Some(Part::Primary), 0) => self.picture = Picture::new(self.now, self.picture.remembered()),
            (Some(Part::Primary), 1) if self.shape == Shape::Replicas => return self.interrupt_primary(),
            (Some(Part::Primary), _) => {}
            (Some(Part::Replica), 0 | 1) => self.fail_over(address, stranger),
            (Some(Part::Replica), 2) if self.shape == Shape::Replicas && address != SEED_ADDRESS => {
                return self.detach(address);
            }
            (_, 0) => _ = self.servers.insert(address, Server { id, part: Part::Replica, branches }),
            (_, 1 | 2) => _ = self.servers.remove(&address),
            _ => _ = self.servers.insert(address, stranger),
        }
        Ok(())
    }

    /// A replica serves tests for a while. Meanwhile the primary is away for a moment, and the backup may be down or restart.
    fn detach(&mut self, address: u64) -> Result<(), String> {
        let server = self.servers.get_mut(&address).unwrap();
        server.part = Part::Detached;
        server.branches.push(new_branch(&mut self.rng));
        let is_watched = self.rng.below(3) > 0;
        if is_watched {
            self.run_second()?;
            self.run_second()?;
        }
        if !is_watched || self.rng.below(2) == 0 {
            self.picture = Picture::new(self.now, self.picture.remembered());
        }
        self.interrupt_primary()?;
        self.servers.remove(&address);
        Ok(())
    }

    fn interrupt_primary(&mut self) -> Result<(), String> {
        let primary = self.servers.remove(&self.primary).unwrap();
        self.run_second()?;
        self.servers.insert(self.primary, primary);
        Ok(())
    }

    fn fail_over(&mut self, heir: u64, stranger: Server) {
        let old = self.servers.remove(&self.primary).unwrap();
        match self.rng.below(3) {
            0 => _ = self.servers.insert(self.primary, stranger),
            // Without Sentinels or a cluster, nothing tells such a failover from a replica that is taken away.
            1 if self.shape != Shape::Replicas => {
                _ = self.servers.insert(self.primary, Server { part: Part::Deposed, ..old })
            }
            _ => {}
        }
        let branch = new_branch(&mut self.rng);
        for server in self.servers.values_mut().filter(|server| server.part == Part::Replica) {
            server.branches.push(branch);
        }
        self.servers.get_mut(&heir).unwrap().part = Part::Primary;
        self.primary = heir;
        self.leading_addresses.insert(heir);
    }

    /// Each address answers once, in any order. The recorder acts between some of the answers.
    fn run_second(&mut self) -> Result<(), String> {
        self.now.0 += 1_000_000;
        let mut addresses = self.picture.addresses();
        while !addresses.is_empty() {
            let address = addresses.swap_remove(self.rng.below(addresses.len() as u64) as usize);
            let answer = self.answer(address).ok_or_else(String::new);
            addresses.extend(self.picture.note_answer(self.now, &address, answer));
            self.picture.retain_if_needed(self.now, &address);
            if addresses.is_empty() || self.rng.below(3) == 0 {
                self.follow()?;
            }
        }
        Ok(())
    }

    fn follow(&mut self) -> Result<(), String> {
        for seen in self.picture.primaries(self.now) {
            let primary = Primary { slots: seen.slots.clone(), branches: seen.branches.clone() };
            let admitted = self.recorder.admit(self.now, &Candidate { primary, ..Candidate::default() });
            self.picture.set_doubted(&seen.run_id, admitted.is_err());
            if seen.details == Part::Detached {
                return Err(format!("wrong server: a detached replica at {}", seen.address));
            }
            if seen.details == Part::Stranger && (admitted.is_ok() || !self.leading_addresses.contains(&seen.address)) {
                return Err(format!("wrong server: a stranger at {}, at {:?}", seen.address, self.now));
            }
        }
        Ok(())
    }
}

fn play(seed: u64, mistake: Option<Mistake>) -> Result<(), String> {
    PLANTED.set(mistake);
    let mut rng = Rng::new(seed);
    let shape = [Shape::Replicas, Shape::Sentinel, Shape::Cluster][rng.below(3) as usize];
    let first = new_branch(&mut rng);
    let mut identity = Identity::default();
    identity.add(Slots::all(), LastWrite::before(first, None, None));
    let seeds = vec![if shape == Shape::Sentinel { SENTINEL_ADDRESS } else { SEED_ADDRESS }];
    let remembered = Remembered {
        seeds,
        addresses: Vec::new(),
        member_ids: BTreeSet::new(),
        chosen_address: None,
        histories: Vec::new(),
    };
    let mut world = World {
        rng,
        now: Mono(0),
        shape,
        servers: [(SEED_ADDRESS, Server { id: "first".to_owned(), part: Part::Primary, branches: vec![first] })].into(),
        primary: SEED_ADDRESS,
        leading_addresses: [SEED_ADDRESS].into(),
        picture: Picture::new(Mono(0), remembered),
        recorder: Recorder::new(identity, OnBreak::Mark),
    };
    for _ in 0..25 {
        for _ in 0..4 {
            world.run_second()?;
        }
        let found = Vec::from_iter(world.picture.primaries(world.now).iter().map(|seen| seen.details));
        if found != [Part::Primary] {
            return Err(format!("wrong server: {found:?} at {:?}", world.now));
        }
        if world.rng.below(4) == 0 {
            // The backup's machine sleeps.
            world.now.0 += 50_000_000;
        } else {
            world.change()?;
        }
    }
    Ok(())
}

#[test]
fn a_backup_finds_its_primary_among_strangers() {
    assert_all_pass(seeds(25), |seed, _| (play(seed, None), String::new()));
}

#[test]
fn the_picture_needs_each_of_its_rules() {
    use Mistake::*;
    for mistake in [AnyMember, AnyEpoch, NoDoubt, ForgottenPrimary, AnyHeir] {
        assert_caught(mistake, 2000, "wrong server", play);
    }
}
