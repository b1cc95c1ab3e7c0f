//! The time by which a server expires keys, and how a group of servers keeps one wrong clock out of it.
//!
//! A server that is alone goes by its wall clock. In a group, the time runs on the monotonic clock, so no jump reaches it by itself.
//! It moves only as far as the majority of the wall clocks demands: to their median, and between two medians it stays where it is.
//! A replica takes the time of its primary, because that has set the expiries.
//!
//! The group is the primary with its replicas, or a whole cluster. Each clock is kept as its distance from our monotonic clock, so a
//! reading doesn't age.
//!
//! After a boot of its machine, a former member has only its wall clock. It doubts that until the others confirm or correct it.

use std::collections::BTreeMap;

use quorate_stdx::{Mono, Now, UnixMs};

use crate::timers::{ALONE_AFTER, LONGEST_CLOCK_DOUBT, LONGEST_CLOCK_WAIT};

pub use crate::timers::{LONGEST_ROUND_TRIP, READING_PERIOD as PERIOD, READING_VALIDITY as VALIDITY};

/// Clocks that differ by at most this number of milliseconds agree.
pub const TOLERANCE: i64 = 1000;
/// The steady clock gains or loses at most 1/200 of the elapsed time, which is within the drift that locks allow for.
const SLEW: u128 = 200;

/// A clock: microseconds from our monotonic clock to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Distance(pub i64);

impl Distance {
    /// The clock that shows `time` at `at`.
    pub fn of(time: UnixMs, at: Mono) -> Distance {
        Distance(time.0.saturating_mul(1000).saturating_sub(at.0 as i64))
    }

    #[inline]
    pub fn read(self, at: Mono) -> UnixMs {
        UnixMs((at.0 as i64).saturating_add(self.0) / 1000)
    }

    fn agrees_with(self, other: Distance) -> bool {
        self.0.abs_diff(other.0) <= TOLERANCE.unsigned_abs() * 1000
    }
}

/// The clocks of another server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    pub wall: Distance,
    /// The time by which it expires keys; `None` unless it has that from a group.
    pub time: Option<Distance>,
    /// The reading counts until then.
    pub until: Mono,
}

/// The part of the server's state that matters for its time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// `ttl-clock steady`: the time never jumps while there are keys.
    pub is_steady: bool,
    /// The server is a primary, and has loaded its data.
    pub leads: bool,
    pub has_keys: bool,
}

/// How far a server relies on its time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// It has no group.
    Alone,
    /// It has its time from a group.
    Member,
    /// It has had a group before its machine booted. As a primary, it lets commands on keys wait.
    Waiting,
    /// The wait has ended without a majority. It serves clients, but removes only the keys that a write meets.
    Guessing,
}

#[derive(Debug)]
pub struct GroupClock {
    trust: Trust,
    /// The time by which keys expire.
    time: Distance,
    /// The time of the majority. A steady clock approaches it.
    agreed: Distance,
    readings: BTreeMap<String, Reading>,
    /// Until then, the time of our primary counts in place of the readings.
    follows_until: Mono,
    heard_at: Mono,
    /// The last tick at which this server did not lead.
    leads_since: Mono,
    ticked_at: Mono,
}

impl GroupClock {
    pub fn alone(now: Now) -> GroupClock {
        let wall = Distance::of(now.unix, now.mono);
        let at = now.mono;
        GroupClock {
            trust: Trust::Alone,
            time: wall,
            agreed: wall,
            readings: BTreeMap::new(),
            follows_until: at,
            heard_at: at,
            leads_since: at,
            ticked_at: at,
        }
    }

    /// The clock of a member that starts again. `time` is its former one; `None` if the machine has booted since.
    pub fn resumed(now: Now, time: Option<Distance>) -> GroupClock {
        let alone = GroupClock::alone(now);
        let trust = if time.is_some() { Trust::Member } else { Trust::Waiting };
        let time = time.filter(|time| !time.agrees_with(alone.time)).unwrap_or(alone.time);
        GroupClock { trust, time, agreed: time, ..alone }
    }

    pub fn trust(&self) -> Trust {
        self.trust
    }

    /// The time by which keys expire.
    pub fn time(&self) -> Distance {
        self.time
    }

    /// The time that the wall clock should show.
    pub fn agreed(&self) -> Distance {
        self.agreed
    }

    /// Notes the clocks of the server `name`. The next tick draws the consequences.
    pub fn on_reading(&mut self, now: Mono, name: String, reading: Reading) {
        self.readings.insert(name, reading);
        self.heard_at = now;
        if self.trust == Trust::Alone {
            self.trust = Trust::Member;
        }
    }

    /// Adopts the time of the primary whose data we have.
    pub fn on_primary(&mut self, now: Mono, time: Distance, agreed: Distance) {
        self.trust = Trust::Member;
        self.time = time;
        self.agreed = agreed;
        self.heard_at = now;
        self.follows_until = now + VALIDITY;
    }

    /// Moves the time. `now` has our wall clock.
    pub fn on_tick(&mut self, now: Now, facts: Facts) {
        let wall = Distance::of(now.unix, now.mono);
        let now = now.mono;
        let elapsed = now.since(self.ticked_at);
        self.ticked_at = now;
        self.readings.retain(|_, reading| now < reading.until);
        if !facts.leads {
            self.leads_since = now;
        }
        let walls = medians(self.readings.values().map(|reading| reading.wall).chain([wall]));
        let walls = walls.expect("our own clock is among them");
        match self.trust {
            Trust::Waiting | Trust::Guessing => {
                self.doubt(now, walls);
                return;
            }
            Trust::Member if now.since(self.heard_at) > ALONE_AFTER => self.trust = Trust::Alone,
            Trust::Member if self.readings.is_empty() || now < self.follows_until => return,
            Trust::Member | Trust::Alone => {}
        }
        self.agreed = self.agreed.clamp(walls.early, walls.late);
        if !facts.is_steady {
            self.time = self.agreed;
            return;
        }
        // A new node of a cluster must have the time of the keys that it will get.
        if !facts.has_keys
            && let Some(Medians { early, late }) = medians(self.times().chain([self.time]))
        {
            self.time = self.time.clamp(early, late);
        }
        let max_step = i64::try_from(elapsed.as_micros() / SLEW).unwrap_or(i64::MAX);
        self.time.0 += self.agreed.0.saturating_sub(self.time.0).clamp(-max_step, max_step);
    }

    fn times(&self) -> impl Iterator<Item = Distance> {
        self.readings.values().filter_map(|reading| reading.time)
    }

    /// Looks for a member that has kept the time, or for a majority. Until then the earlier median counts, because it ends no key early.
    fn doubt(&mut self, now: Mono, walls: Medians) {
        let kept = medians(self.times()).map(|times| times.early);
        self.time = kept.unwrap_or(walls.early);
        self.agreed = self.time;
        let has_others = !self.readings.is_empty();
        let is_confirmed = kept.is_some() || walls.early.agrees_with(walls.late);
        let waited = now.since(self.leads_since);
        self.trust = if has_others && (is_confirmed || waited >= LONGEST_CLOCK_DOUBT) {
            Trust::Member
        } else if waited >= LONGEST_CLOCK_DOUBT {
            Trust::Alone
        } else if waited >= LONGEST_CLOCK_WAIT {
            Trust::Guessing
        } else {
            Trust::Waiting
        };
    }
}

/// The two clocks in the middle; the same one twice if their number is odd.
struct Medians {
    early: Distance,
    late: Distance,
}

/// `None` without any clock.
fn medians(clocks: impl Iterator<Item = Distance>) -> Option<Medians> {
    let mut clocks: Vec<Distance> = clocks.collect();
    clocks.sort_unstable();
    let last = clocks.len().checked_sub(1)?;
    Some(Medians { early: clocks[last / 2], late: clocks[clocks.len() / 2] })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In seconds, like all times here. Clocks are named by their distance from the true one.
    const DAY: i64 = 86_400;
    const WALL: Facts = Facts { is_steady: false, leads: true, has_keys: true };
    const STEADY: Facts = Facts { is_steady: true, ..WALL };

    fn clock(ahead: i64) -> Distance {
        Distance((100 * DAY + ahead) * 1_000_000)
    }

    fn at(seconds: u64, wall: i64) -> Now {
        let mono = Mono(seconds * 1_000_000);
        Now { mono, unix: clock(wall).read(mono) }
    }

    /// Lets the server hear the wall clocks of the others, and returns its time afterwards.
    fn hear(ours: &mut GroupClock, now: Now, facts: Facts, others: &[i64], time: Option<i64>) -> Distance {
        for (name, wall) in others.iter().enumerate() {
            let reading = Reading { wall: clock(*wall), time: time.map(clock), until: now.mono + VALIDITY };
            ours.on_reading(now.mono, name.to_string(), reading);
        }
        ours.on_tick(now, facts);
        ours.time()
    }

    #[test]
    fn only_a_majority_moves_the_time() {
        for wrong in [DAY, -DAY] {
            for (own, others, expected) in [
                (wrong, &[][..], wrong),
                (wrong, &[0], 0),
                (0, &[wrong], 0),
                (wrong, &[0, 0], 0),
                (0, &[wrong, 0], 0),
                (wrong, &[wrong, 0, 0], 0),
                (wrong, &[wrong], wrong),
                (0, &[wrong, wrong], wrong),
            ] {
                let mut ours = GroupClock::alone(at(0, 0));
                assert_eq!(hear(&mut ours, at(1, own), WALL, others, None), clock(expected), "{own} {others:?}");
            }
        }
    }

    #[test]
    fn a_member_that_hears_no_other_keeps_its_time_for_an_hour() {
        let mut ours = GroupClock::resumed(at(0, DAY), Some(clock(0)));
        assert_eq!(hear(&mut ours, at(3600, DAY), WALL, &[], None), clock(0));
        assert_eq!((hear(&mut ours, at(3601, DAY), WALL, &[], None), ours.trust()), (clock(DAY), Trust::Alone));
    }

    #[test]
    fn a_promoted_replica_keeps_the_time_of_its_primary() {
        let mut ours = GroupClock::alone(at(0, DAY));
        ours.on_primary(Mono(0), clock(0), clock(0));
        assert_eq!(hear(&mut ours, at(20, DAY), WALL, &[], None), clock(0));
        assert_eq!(hear(&mut ours, at(21, DAY), WALL, &[0], Some(0)), clock(0));
    }

    #[test]
    fn after_a_boot_the_clock_needs_a_majority_or_a_member() {
        for (own, seconds, others, time, expected) in [
            (DAY, 1, &[][..], None, (Trust::Waiting, DAY)),
            (DAY, 1, &[0], None, (Trust::Waiting, 0)),
            (DAY, 1, &[0, 0], None, (Trust::Member, 0)),
            (-DAY, 1, &[0, 0], None, (Trust::Member, 0)),
            (0, 1, &[0], None, (Trust::Member, 0)),
            (-DAY, 1, &[0], Some(0), (Trust::Member, 0)),
            (0, 10, &[DAY], None, (Trust::Guessing, 0)),
            (0, 600, &[DAY], None, (Trust::Member, 0)),
            (DAY, 600, &[], None, (Trust::Alone, DAY)),
        ] {
            for facts in [WALL, STEADY] {
                let mut ours = GroupClock::resumed(at(0, own), None);
                let found = hear(&mut ours, at(seconds, own), facts, others, time);
                assert_eq!((ours.trust(), found), (expected.0, clock(expected.1)), "{own} {seconds} {others:?}");
            }
        }
    }

    #[test]
    fn the_wait_of_a_replica_begins_with_its_promotion() {
        let mut ours = GroupClock::resumed(at(0, DAY), None);
        ours.on_tick(at(1000, DAY), Facts { leads: false, ..WALL });
        ours.on_tick(at(1009, DAY), WALL);
        assert_eq!(ours.trust(), Trust::Waiting);
    }

    #[test]
    fn the_steady_clock_follows_by_half_a_per_cent() {
        for (wall, expected) in [(DAY, 1), (-DAY, -1), (0, 0)] {
            for others in [&[][..], &[wall, wall]] {
                let mut ours = GroupClock::alone(at(0, 0));
                assert_eq!(hear(&mut ours, at(200, wall), STEADY, others, None), clock(expected));
            }
        }
    }

    #[test]
    fn a_steady_clock_without_keys_takes_the_time_of_the_others() {
        let mut ours = GroupClock::alone(at(0, DAY));
        assert_eq!(hear(&mut ours, at(0, DAY), Facts { has_keys: false, ..STEADY }, &[0, 0], Some(0)), clock(0));
    }
}
