//! The incidents for `cluster-quick-failover`: a primary that falls silent must be replaced at once, and no other one ever.

use quorate_cluster::{Order, Slots};
use quorate_sim::{MS, Paths, SECOND};

use super::{Incident, Year};
use crate::keys::slot_of;
use crate::world::Stop;

/// Writes must go on within this time after a primary has fallen silent. The other replica may be slow meanwhile, which costs 250 ms.
const PAUSE_MAX: u64 = 800 * MS;
/// The same after any history.
const REPEATED_PAUSE_MAX: u64 = 1500 * MS;
/// The longest pause that handover.md allows.
const HANDOVER_PAUSE_MAX: u64 = 10 * SECOND;
/// A measurement gives up after this time.
const MEASURED_PAUSE_MAX: u64 = 2 * HANDOVER_PAUSE_MAX;
/// After this time, the nodes have forgotten earlier slow answers and needless failovers.
const CALM: u64 = 240 * SECOND;

impl Year {
    pub(super) fn suffer_quickly(&mut self, incident: Incident) -> Result<(), String> {
        let replicas = Vec::from_iter(self.members.iter().copied().filter(|host| self.machine(*host).is_replica()));
        let replica = self.world.pick(&replicas);
        let primary = self.server(replica).source().expect("the cluster is whole");
        let before = self.primaries();
        match incident {
            Incident::Silence => return self.silence(primary),
            Incident::SilenceInTurn => return self.silence_in_turn(),
            Incident::BreakHandover => return self.break_handover(primary, replica),
            Incident::Stutter => return self.stutter(replica),
            Incident::FlapAll => return self.flap(),
            Incident::FlapReplicas => {
                let siblings =
                    Vec::from_iter(replicas.into_iter().filter(|host| self.server(*host).source() == Some(primary)));
                self.flap_in_turn(primary, &siblings)?;
            }
            _ => self.freeze_all(primary)?,
        }
        self.world.pass(SECOND)?;
        if self.primaries() == before { Ok(()) } else { Err("a primary that the majority hears is deposed".to_owned()) }
    }

    pub(super) fn primaries(&self) -> Vec<usize> {
        self.members.iter().copied().filter(|host| !self.machine(*host).is_replica()).collect()
    }

    fn silence(&mut self, primary: usize) -> Result<(), String> {
        let others = self.members.clone();
        let slots = self.slots_at(primary);
        let begun = self.world.env.now;
        while others.iter().any(|host| self.timeout(*host) >= 250 * MS) {
            self.world.pass(5 * SECOND)?;
            if self.world.env.now - begun > CALM {
                return Err("a node never returns to its usual timeout".to_owned());
            }
        }
        self.world.pass_some(SECOND)?;
        let way = self.world.draw(5);
        match way {
            0 => self.world.stop(primary, Stop::Power),
            1 => self.world.freeze(primary, 3 * SECOND),
            2 => self.world.isolate(&[primary]),
            3 => self.world.partition(|paths| {
                for other in &others {
                    paths.block(primary, *other);
                }
            }),
            _ => self.world.partition(|paths| {
                for other in &others {
                    paths.block(*other, primary);
                }
            }),
        }
        let pause = self.measure_pause(primary, &slots)?;
        if pause > PAUSE_MAX {
            return Err(format!("writes stop for {} ms after the silence {way} of host {primary}", pause / MS));
        }
        self.world.pass(3 * SECOND)?;
        self.world.heal();
        self.world.start(primary);
        Ok(())
    }

    fn silence_in_turn(&mut self) -> Result<(), String> {
        for round in 0..8 {
            let primary = self.primaries()[0];
            self.world.isolate(&[primary]);
            let pause = self.measure_pause(primary, &self.slots_at(primary))?;
            if pause > REPEATED_PAUSE_MAX {
                return Err(format!("writes stop for {} ms after {round} earlier failovers", pause / MS));
            }
            self.world.pass(200 * MS)?;
            self.world.heal();
            self.write_for(3 * SECOND)?;
        }
        Ok(())
    }

    fn break_handover(&mut self, primary: usize, successor: usize) -> Result<(), String> {
        let slots = self.slots_at(primary);
        self.world.pass_some(SECOND)?;
        self.order(successor, Order::Failover);
        let ordered_at = self.world.env.now;
        while !self.server(primary).state().hands_over {
            if self.world.env.now - ordered_at > SECOND {
                return Err("the primary does not pause its writes".to_owned());
            }
            self.world.pass(MS / 10)?;
        }
        self.world.pass_some(20 * MS)?;
        let way = self.world.draw(4);
        match way {
            0 => self.world.stop(successor, Stop::Kill),
            1 => self.world.stop(successor, Stop::Power),
            2 => {
                let time = self.world.draw(12_000) as u64 * MS;
                self.world.freeze(successor, time);
            }
            _ => self.world.isolate(&[successor]),
        }
        // Only the end of a process is known at once.
        let detection = if way == 0 { 0 } else { HANDOVER_PAUSE_MAX };
        self.world.pass(detection)?;
        let pause = self.measure_pause(successor, &slots)?;
        // If it has taken over, its failure needs a second failover.
        if pause > REPEATED_PAUSE_MAX {
            return Err(format!(
                "writes stop for {} ms after the fault {way} of the successor",
                (detection + pause) / MS
            ));
        }
        self.world.pass_some(SECOND)?;
        self.world.heal();
        self.world.start(successor);
        // The successor may have won its election, and lack the writes since. Then another node has to replace it.
        for _ in 0..20 {
            self.world.pass(100 * MS)?;
            let pause = self.measure_pause(successor, &slots)?;
            if pause > HANDOVER_PAUSE_MAX {
                return Err(format!(
                    "writes stop for {} ms when the successor returns from the fault {way}",
                    pause / MS
                ));
            }
        }
        Ok(())
    }

    fn slots_at(&self, primary: usize) -> Slots {
        let machine = self.machine(primary);
        machine.views().into_iter().find(|view| view.id == machine.id()).map_or(Slots::none(), |view| view.slots)
    }

    /// Returns the time until a write to the slots of a silent primary is acknowledged.
    fn measure_pause(&mut self, primary: usize, slots: &Slots) -> Result<u64, String> {
        let struck = self.world.env.now;
        let first = self.world.env.ledger.attempts;
        let has_written =
            |year: &Year| year.world.env.ledger.acknowledged.iter().any(|key| key > first && slots.has(slot_of(key)));
        while !has_written(self) && self.world.env.now - struck < MEASURED_PAUSE_MAX {
            // The old primary would take most keys of its slots away from the new one.
            for bystanders in [vec![], vec![primary], vec![primary]] {
                self.world.bystanders = bystanders;
                self.world.write();
            }
            self.world.bystanders.clear();
            self.world.pass(10 * MS)?;
        }
        Ok(self.world.env.now - struck)
    }

    fn timeout(&self, host: usize) -> u64 {
        let timeout = self.machine(host).timeout(self.world.clock_at(host).mono);
        timeout.map_or(u64::MAX, |timeout| timeout.as_micros() as u64)
    }

    /// The primary stands still a little earlier and longer than the others, so these wake up with pings that it has not answered.
    fn freeze_all(&mut self, primary: usize) -> Result<(), String> {
        for _ in 0..3 {
            self.world.pass_some(300 * MS)?;
            let time = 300 * MS + self.world.draw(600) as u64 * MS;
            self.world.freeze(primary, time + 130 * MS);
            self.world.pass(100 * MS)?;
            for host in self.members.clone().into_iter().filter(|host| *host != primary) {
                self.world.freeze(host, time);
            }
            self.world.pass(time + 100 * MS)?;
        }
        Ok(())
    }

    /// The primary of a shard stands still again and again, whichever node that is.
    fn stutter(&mut self, member: usize) -> Result<(), String> {
        let shard = self.machine(member).shard_id();
        let mut failovers = 0;
        for _ in 0..6 {
            let before = self.primaries();
            if let Some(primary) = before.iter().find(|host| self.machine(**host).shard_id() == shard) {
                self.world.freeze(*primary, 600 * MS);
            }
            self.world.pass(2 * SECOND)?;
            failovers += usize::from(self.primaries() != before);
        }
        if failovers <= 1 { Ok(()) } else { Err(format!("{failovers} needless failovers follow each other")) }
    }

    /// The replicas lose their primary one after the other, so the majority hears it at each moment.
    fn flap_in_turn(&mut self, primary: usize, replicas: &[usize]) -> Result<(), String> {
        for replica in replicas.iter().cycle().take(6) {
            self.world.cut(primary, *replica);
            self.write_for(600 * MS)?;
            self.world.heal();
            self.write_for(50 * MS)?;
        }
        Ok(())
    }

    /// Some links fail and return all the time. Failovers are allowed, and no write may be lost.
    fn flap(&mut self) -> Result<(), String> {
        for _ in 0..20 {
            let mut blocked = Paths::default();
            for _ in 0..self.world.draw(self.members.len().pow(2)) {
                blocked.block(self.world.pick(&self.members), self.world.pick(&self.members));
            }
            self.world.partition(|paths| *paths = blocked);
            let time = self.world.pick(&[50, 150, 300, 600]) * MS;
            self.write_for(time)?;
        }
        self.world.heal();
        Ok(())
    }

    fn write_for(&mut self, time: u64) -> Result<(), String> {
        for _ in 0..time / (50 * MS) {
            self.world.write();
            self.world.pass(50 * MS)?;
        }
        Ok(())
    }
}
