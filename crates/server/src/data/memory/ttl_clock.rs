//! The clock by which keys expire (`ttl-clock`). [`quorate_replication::clock`] decides its time; this makes it cheap to read, and
//! keeps it over a restart.
//!
//! A member of a group has a file with the distance of its time from the machine's monotonic clock. That holds until the machine boots.
//! Afterwards the file only says that there are others to ask.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;
use quorate_replication::clock::{Distance, Facts, GroupClock, TOLERANCE, Trust};
use quorate_stdx::file::{read_text, sync_directory};
use quorate_stdx::{Mono, Now, UnixMs};

use crate::os::clock::{Uptime, boot_id, unix_now};
use crate::os::log;

/// The distance that stands for the wall clock itself.
const WALL: i64 = i64::MIN;
const FILE: &str = "group-clock.conf";
/// The file is written again when the time has moved by this number of microseconds.
const FILE_PRECISION: u64 = 250_000;

#[derive(Debug)]
pub struct Clock {
    /// The [`Distance`] of the time.
    distance: AtomicI64,
    /// Whether the wall clock counts as long as it agrees with the time. It is more exact than the readings of other clocks.
    prefers_wall: AtomicBool,
    group: Mutex<GroupClock>,
    /// Whether the log has reported that the wall clock differs.
    has_told: AtomicBool,
    has_booted: AtomicBool,
    /// Microseconds from the machine's monotonic clock to the time, as the file should have them; `None` for no file.
    saved: Arc<Mutex<Option<i64>>>,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock {
            distance: AtomicI64::new(WALL),
            prefers_wall: AtomicBool::new(true),
            group: Mutex::new(GroupClock::alone(Now { mono: Mono(0), unix: unix_now() })),
            has_told: AtomicBool::new(false),
            has_booted: AtomicBool::new(false),
            saved: Arc::default(),
        }
    }
}

impl Clock {
    #[inline]
    pub fn unix(&self, mono: Mono) -> UnixMs {
        match self.distance.load(Ordering::Acquire) {
            WALL => unix_now(),
            distance => self.own(Distance(distance).read(mono)),
        }
    }

    #[inline]
    fn own(&self, time: UnixMs) -> UnixMs {
        let wall = self.prefers_wall.load(Ordering::Relaxed).then(unix_now);
        wall.filter(|wall| wall.0.abs_diff(time.0) <= TOLERANCE.unsigned_abs()).unwrap_or(time)
    }

    pub fn trust(&self) -> Trust {
        self.group.lock().trust()
    }

    /// The time, if this server has it from a group.
    pub fn shared(&self, mono: Mono) -> Option<UnixMs> {
        (self.trust() == Trust::Member).then(|| self.unix(mono))
    }

    /// The time that the wall clock should show.
    pub fn agreed(&self, mono: Mono) -> UnixMs {
        self.group.lock().agreed().read(mono)
    }

    /// Milliseconds by which the wall clock is ahead of the group's majority; 0 if they agree, or if there is no group.
    pub fn skew(&self, mono: Mono) -> i64 {
        let skew = unix_now() - self.agreed(mono);
        if self.trust() == Trust::Member && skew.saturating_abs() > TOLERANCE { skew } else { 0 }
    }

    /// Sets the clock at the start.
    pub fn resume(&self, uptime: Uptime) {
        let now = Now { mono: uptime.now(), unix: unix_now() };
        let Ok(text) = read_text(Path::new(FILE)) else {
            *self.group.lock() = GroupClock::alone(now);
            return;
        };
        let saved = boot_id().and_then(|boot| {
            let text = std::str::from_utf8(&text).ok()?.strip_prefix("distance ")?;
            text.strip_suffix(&format!("\nboot {boot}\n"))?.parse::<i64>().ok()
        });
        self.has_booted.store(saved.is_none(), Ordering::Relaxed);
        if saved.is_none() {
            log::notice(&format!(
                "The machine has booted, or {FILE} is damaged. No key expires until the other servers confirm the clock"
            ));
        }
        *self.saved.lock() = Some(saved.unwrap_or(i64::MIN));
        let time = saved.map(|saved| Distance(saved.saturating_add(uptime.since_boot())));
        *self.group.lock() = GroupClock::resumed(now, time);
    }

    /// Whether the machine has booted since the last process of this member, as far as its file tells.
    pub fn has_booted(&self) -> bool {
        self.has_booted.load(Ordering::Relaxed)
    }

    /// Applies `change`, and moves the time.
    pub fn tick(&self, uptime: Uptime, facts: Facts, change: impl FnOnce(&mut GroupClock)) -> Trust {
        let mut group = self.group.lock();
        change(&mut group);
        let now = Now { mono: uptime.now(), unix: unix_now() };
        group.on_tick(now, facts);
        let trust = group.trust();
        let time = group.time();
        self.prefers_wall.store(!facts.is_steady, Ordering::Relaxed);
        // Publishes `prefers_wall` with the distance.
        self.distance.store(if trust == Trust::Alone && !facts.is_steady { WALL } else { time.0 }, Ordering::Release);
        match trust {
            Trust::Member => self.save(Some(time.0.saturating_sub(uptime.since_boot()))),
            Trust::Alone => self.save(None),
            Trust::Waiting | Trust::Guessing => {}
        }
        drop(group);
        self.tell(now.mono);
        trust
    }

    /// Logs once that keys don't expire by the wall clock.
    fn tell(&self, mono: Mono) {
        let ahead = unix_now() - self.unix(mono);
        let differs = ahead.saturating_abs() > TOLERANCE;
        if !self.has_told.swap(differs, Ordering::Relaxed) && differs {
            log::warning(&format!(
                "The wall clock has jumped by {ahead} ms, or differs that much from the other servers. Keys don't expire by it"
            ));
        }
    }

    /// Lets the file follow the time. A thread of its own writes it, because the disk may hang.
    fn save(&self, wanted: Option<i64>) {
        static WRITING: Mutex<()> = Mutex::new(());
        let mut saved = self.saved.lock();
        if saved.zip(wanted).map_or(*saved == wanted, |(old, new)| old.abs_diff(new) < FILE_PRECISION) {
            return;
        }
        *saved = wanted;
        let latest = Arc::clone(&self.saved);
        let work = move || {
            let _turn = WRITING.lock();
            let wanted = *latest.lock();
            write(wanted).unwrap_or_else(complain);
        };
        std::thread::Builder::new().name("clock-file".to_owned()).spawn(work).map_or_else(complain, drop);
    }
}

fn complain(error: std::io::Error) {
    log::notice(&format!("Can't update {FILE}: {error}. After a restart, keys may expire by a wrong clock"));
}

/// A file that a crash has cut off counts as one of an earlier boot.
fn write(distance: Option<i64>) -> std::io::Result<()> {
    let Some(distance) = distance else { return std::fs::remove_file(FILE) };
    let mut file = std::fs::File::create(FILE)?;
    file.write_all(format!("distance {distance}\nboot {}\n", boot_id().unwrap_or_default()).as_bytes())?;
    file.sync_all()?;
    sync_directory(Path::new("."))
}
