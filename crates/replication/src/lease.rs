//! The leader lease: whether a primary may accept writes, although another server may have replaced it
//! without its knowledge.
//!
//! Only a majority of the Sentinels can replace a primary. Each Sentinel confirms the primary for another
//! short *term*, a few dozen times a second. The primary counts the Sentinels whose term has expired. If they are enough
//! to elect another primary, it holds writes back until they are fewer.
//!
//! ```text
//!  primary                       Sentinel
//!    │ ◄──── confirm, stamp 0 ────  │      a stamp is a time of the primary's own clock
//!    │ ───── stamp t ────────────►  │
//!    │ ◄──── confirm, stamp t ────  │      valid until t + term
//!    │ ───── stamp t' ───────────►  │
//! ```
//!
//! So no two clocks are compared. A confirmation that was on its way while the primary stood still has an old stamp,
//! and has expired when the primary reads it.
//!
//! A Sentinel whose process ends is *gone*, not silent. Its link closes before its term and its *timeout* have passed.
//! So if all Sentinels are stopped, the primary continues to accept writes. A Sentinel also closes its link if the
//! primary doesn't answer, but only after its timeout. This Sentinel still counts as silent.
//!
//! **One host.** The silence of Sentinels that share another host holds nothing back, even if they are a majority. Otherwise the loss
//! of that host would stop a healthy primary.
//!
//! **Replicas** can stand in for silent Sentinels: see `lease/followers.rs`.
//!
//! **Restart.** A primary may be replaced while it is not running. So it records on disk that a majority has confirmed
//! it. If this record exists at the start, writes wait until a majority confirms the primary, or until it is told to
//! follow another one. After the configured time, the primary deletes the record and accepts writes again. Only a Sentinel
//! that still compares the copies, or names another primary, prolongs the wait.
//! Sentinels that stop leave the record, because they also stop first when all machines are shut down. But the primary deletes it
//! when its last Sentinel has given it up (SENTINEL REMOVE).
//!
//! **Sentinels without terms** (Redis' Sentinels) only publish a hello every two seconds, so their silence proves
//! nothing. But a primary that has heard hellos and then stood still for [`FREEZE`] or longer holds writes back. It
//! waits for a hello that must be newer than the freeze, and that names the same primary as earlier hellos. A Sentinel
//! that names another primary will soon demote this one, so writes continue to wait. If no Sentinel reports for
//! [`HEARING`], the primary accepts writes again.

mod followers;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use quorate_stdx::{Machine, Mono, Now, Offset, ReplId};

use self::followers::Followers;
use crate::View;
use crate::timers::{ANNOUNCEMENT, ANNOUNCEMENT_MAX, PROBE_DELAY, STALE_HELLO, TERMS};

pub use crate::timers::{FREEZE, HEARING};

/// Maximum number of Sentinels. Others are ignored.
const MONITORS_MAX: usize = 1024;

/// The message with which a Sentinel confirms the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Confirmation {
    /// The id of the Sentinel.
    pub by: ReplId,
    /// Number of Sentinels, including this one. With 0, this Sentinel no longer watches the primary.
    pub sentinels: u32,
    /// The confirmation is valid for this time after the stamp.
    pub term: Duration,
    /// The Sentinel does not close its link because of silence before this time has passed.
    pub timeout: Duration,
    /// The last stamp that the Sentinel received from the primary; zero if there is none.
    pub stamp: Mono,
    /// Number of replicas that the Sentinel knows, without those that are down. Earlier releases don't tell it.
    pub replicas: Option<usize>,
    /// The Sentinel's host; `None` if that is the host of the primary.
    pub host: Option<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    Confirmed(Confirmation),
    /// The link of a Sentinel closed.
    Closed {
        by: ReplId,
    },
    /// A Sentinel's hello arrived.
    Hello {
        by: ReplId,
        /// The primary that the hello names.
        names: String,
    },
    /// The role of this server. It may be the same as before.
    Role {
        leads: bool,
    },
    /// Whether the lease is enabled. Otherwise writes are never held back.
    Enabled(bool),
    /// The answer to [`Timer::Probe`]. The driver then asks the replicas for acknowledgements.
    Probed {
        /// The end of the log.
        end: Offset,
        /// The acknowledged offset of each replica.
        acked: Vec<Offset>,
    },
    Timeout,
}

impl Input {
    /// `end` is the present end of the log, which the view may not know yet.
    pub fn probed(view: &View, end: Offset) -> Input {
        Input::Probed { end, acked: view.replicas.iter().map(|replica| replica.offset).collect() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Hold,
    /// Accept writes again.
    Release,
    /// Record on disk that a majority has confirmed this primary.
    Remember,
    /// Delete this record.
    Forget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Enough terms expire that the silent Sentinels are a majority.
    Term,
    /// The wait for Sentinels after a freeze or a restart ends.
    Hearing,
    /// A regular wake-up, which detects a freeze by its delay.
    Awake,
    /// [`Input::Probed`] is due, in place of a timeout.
    Probe,
}

/// The state of the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// No Sentinel confirms this server.
    Unwatched,
    /// Writes are accepted.
    Confirmed,
    /// Writes are held back.
    Held,
}

#[derive(Debug, Clone, Copy)]
struct Sentinel {
    /// The end of its last confirmation.
    until: Mono,
    term: Duration,
    sentinels: u32,
    timeout: Duration,
    replicas: Option<usize>,
    host: Option<IpAddr>,
}

#[derive(Debug)]
struct Hello {
    at: Mono,
    /// The primary that it named.
    names: String,
}

/// The wait for Sentinels after a freeze or a restart.
#[derive(Debug, Clone, Copy)]
struct Hearing {
    start: Mono,
    end: Mono,
}

/// The lease of this server.
#[derive(Debug, Default)]
pub struct Lease {
    leads: bool,
    enabled: bool,
    sentinels: BTreeMap<ReplId, Sentinel>,
    /// The primary that the last hello named, except during a wait after a freeze.
    named: Option<String>,
    /// The name of this primary, from the first hello of a Sentinel that confirms it.
    own_name: Option<String>,
    /// The last hello, in any role.
    hello: Option<Hello>,
    /// When a hello last named another primary than the hello before it.
    announced_at: Option<Mono>,
    /// When this server last became a replica.
    demoted_at: Option<Mono>,
    hearing: Option<Hearing>,
    /// Set while too many Sentinels are silent.
    followers: Option<Followers>,
    held: bool,
    /// Whether the record of a majority's confirmation is on disk.
    is_remembered: bool,
    now: Mono,
    outputs: VecDeque<Output>,
}

impl Lease {
    /// `wait` is the longest wait for the first Sentinel; `None` if no record of a majority's confirmation is on disk.
    pub fn new(leads: bool, enabled: bool, wait: Option<Duration>, now: Mono) -> Lease {
        let hearing = wait.map(|wait| Hearing { start: now, end: now + wait });
        let is_remembered = wait.is_some();
        let mut lease = Lease { leads, enabled, hearing, is_remembered, now, ..Lease::default() };
        lease.settle();
        lease
    }

    pub fn holds(&self) -> bool {
        self.held
    }

    pub fn standing(&self) -> Standing {
        if self.held {
            Standing::Held
        } else if self.sentinels.is_empty() {
            Standing::Unwatched
        } else {
            Standing::Confirmed
        }
    }

    /// Number of Sentinels that have confirmed this primary and are not gone. Only the silence of these counts.
    pub fn sentinels(&self) -> usize {
        self.sentinels.len()
    }

    /// Whether a Sentinel of any make has sent a hello within [`HEARING`].
    pub fn has_heard_sentinel(&self, now: Mono) -> bool {
        self.hello.as_ref().is_some_and(|hello| now.since(hello.at) < HEARING)
    }

    /// Whether the clients of this former primary may at any moment hear of the new one from a Sentinel.
    pub fn is_being_replaced(&self, now: Mono) -> bool {
        let Some(demoted_at) = self.demoted_at else { return false };
        if !self.has_heard_sentinel(now) || now.since(demoted_at) >= ANNOUNCEMENT_MAX {
            return false;
        }
        match self.announced_at {
            // A Sentinel may also announce the new primary first, and demote this server afterwards.
            Some(announced_at) if demoted_at.since(announced_at) < ANNOUNCEMENT_MAX => {
                now.since(announced_at.max(demoted_at)) < ANNOUNCEMENT
            }
            _ => true,
        }
    }

    /// The longest term that a Sentinel grants; zero if there is no Sentinel.
    pub fn term(&self) -> Duration {
        self.sentinels.values().map(|sentinel| sentinel.term).max().unwrap_or_default()
    }

    /// Until this time, writes may be accepted without another input. Later, hand in [`Input::Timeout`] first. `None`
    /// if the passing of time can't cause a hold, or if writes are held already.
    pub fn good_until(&self) -> Option<Mono> {
        if !self.leads || !self.enabled || self.held {
            return None;
        }
        let by_term = self.ends_at();
        // After a freeze, the first thread that runs again must ask the machine.
        let by_freeze = self.named.is_some().then(|| self.now + FREEZE);
        [by_term, by_freeze].into_iter().flatten().min()
    }

    /// Whether the silent Sentinels at that time could elect another primary. If the other Sentinels agree that they are
    /// a majority themselves, they have forgotten the silent ones (SENTINEL RESET), and these elect no primary.
    fn is_lapsed(&self, at: Mono) -> bool {
        let silent = self.sentinels.values().filter(|sentinel| sentinel.until <= at);
        let first_host = silent.clone().next().and_then(|sentinel| sentinel.host);
        let share_host = first_host.is_some() && silent.clone().all(|sentinel| sentinel.host == first_host);
        self.is_majority(silent.count()) && !share_host && !self.is_confirmed(at)
    }

    fn is_majority(&self, count: usize) -> bool {
        let all = self.sentinels.values().map(|sentinel| sentinel.sentinels).max().unwrap_or(0);
        count > all as usize / 2
    }

    /// Another host that has most of the Sentinels. They can replace this primary while it takes writes.
    pub fn majority_host(&self) -> Option<IpAddr> {
        let hosts = self.sentinels.values().filter_map(|sentinel| sentinel.host);
        hosts.clone().find(|host| self.is_majority(hosts.clone().filter(|other| other == host).count()))
    }

    /// Whether a majority of the Sentinels confirms this primary at that time.
    fn is_confirmed(&self, at: Mono) -> bool {
        let heard = self.sentinels.values().filter(|sentinel| sentinel.until > at);
        let all = heard.clone().map(|sentinel| sentinel.sentinels).max().unwrap_or(0);
        heard.count() > all as usize / 2
    }

    /// The time at which too many Sentinels will be silent if none of them reports; in the past if they already are.
    fn lapses_at(&self) -> Option<Mono> {
        let ends = self.sentinels.values().map(|sentinel| sentinel.until);
        ends.filter(|end| self.is_lapsed(*end)).min()
    }

    /// The time from which neither Sentinels nor replicas vouch for this primary.
    fn ends_at(&self) -> Option<Mono> {
        self.followers.as_ref().map(|followers| followers.until).or_else(|| self.lapses_at())
    }

    /// The most replicas that a Sentinel knows; `None` if one doesn't tell.
    fn known_replicas(&self) -> Option<usize> {
        self.sentinels.values().try_fold(0, |most, sentinel| Some(sentinel.replicas?.max(most)))
    }

    fn must_hold(&self) -> bool {
        let waits = self.hearing.is_some_and(|hearing| hearing.end > self.now);
        let is_followed = self.followers.as_ref().is_some_and(|followers| followers.until > self.now);
        let may_be_replaced = self.is_lapsed(self.now) && !is_followed;
        self.leads && self.enabled && (may_be_replaced || waits)
    }

    fn settle(&mut self) {
        if self.hearing.is_some_and(|hearing| hearing.end <= self.now) {
            self.hearing = None;
            // No Sentinel is left that could confirm this primary after a restart.
            self.remember(false);
        }
        match self.known_replicas() {
            Some(count) if self.is_lapsed(self.now) => {
                self.followers.get_or_insert_with(|| Followers::new(self.now + PROBE_DELAY)).require(count);
            }
            _ => self.followers = None,
        }
        let must_hold = self.must_hold();
        if must_hold != self.held {
            self.held = must_hold;
            self.outputs.push_back(if must_hold { Output::Hold } else { Output::Release });
        }
    }

    fn remember(&mut self, is_remembered: bool) {
        if self.is_remembered != is_remembered {
            self.is_remembered = is_remembered;
            self.outputs.push_back(if is_remembered { Output::Remember } else { Output::Forget });
        }
    }

    fn on_confirmed(&mut self, confirmation: Confirmation) {
        let Confirmation { by, sentinels, term, timeout, stamp, replicas, host } = confirmation;
        let has_room = self.sentinels.len() < MONITORS_MAX || self.sentinels.contains_key(&by);
        if !self.leads || !has_room {
            return;
        }
        if sentinels == 0 {
            self.on_removed(by);
            return;
        }
        let term = term.clamp(*TERMS.start(), *TERMS.end());
        // A stamp from the future comes from an earlier process of this server.
        let until = if stamp == Mono(0) || stamp > self.now { None } else { Some(stamp + term) };
        // A Sentinel counts from its first valid confirmation on. So a new Sentinel can't cause a hold.
        let until = match self.sentinels.get(&by) {
            Some(known) => until.max(Some(known.until)),
            None => until.filter(|until| *until > self.now),
        };
        if let Some(until) = until {
            self.sentinels.insert(by, Sentinel { until, term, sentinels, timeout, replicas, host });
        }
        if self.is_confirmed(self.now) {
            self.hearing = None;
            self.remember(true);
        } else if let Some(hearing) = &mut self.hearing
            && stamp == Mono(0)
        {
            // The Sentinel has yet to decide, and may find a replica with more data.
            hearing.end = hearing.end.max(self.now + HEARING);
        }
    }

    fn on_removed(&mut self, by: ReplId) {
        let was_known = self.sentinels.remove(&by).is_some();
        if was_known && self.sentinels.is_empty() {
            self.hello = None;
            self.named = None;
            self.remember(false);
        }
    }

    fn on_closed(&mut self, by: ReplId) {
        let is_gone = |sentinel: &Sentinel| self.now < sentinel.until + sentinel.timeout;
        if self.sentinels.get(&by).is_some_and(is_gone) {
            self.sentinels.remove(&by);
        }
    }

    fn on_hello(&mut self, by: ReplId, names: String) {
        if self.hello.as_ref().is_some_and(|last| last.names != names) {
            self.announced_at = Some(self.now);
        }
        self.hello = Some(Hello { at: self.now, names: names.clone() });
        if self.sentinels.get(&by).is_some_and(|sentinel| sentinel.until > self.now) {
            self.own_name.get_or_insert_with(|| names.clone());
        } else if let Some(hearing) = &mut self.hearing
            && self.own_name.as_ref().is_some_and(|own| *own != names)
        {
            hearing.end = hearing.end.max(self.now + HEARING);
        }
        // The confirmations of this Sentinel say more than its hellos.
        if !self.leads || self.sentinels.contains_key(&by) {
            return;
        }
        let Some(hearing) = &mut self.hearing else {
            self.named = Some(names);
            return;
        };
        // A server that has just started has no earlier name to compare with.
        let Some(named) = &self.named else { return };
        if *named != names {
            hearing.end = self.now + HEARING;
        } else if self.now >= hearing.start + STALE_HELLO {
            self.hearing = None;
        }
    }
}

impl Machine for Lease {
    type Input = Input;
    type Output = Output;
    type Timer = Timer;

    fn handle(&mut self, now: Now, input: Input) {
        let stood_still = now.mono.since(self.now) >= FREEZE;
        self.now = now.mono;
        if stood_still && self.leads && self.named.is_some() {
            self.hearing = Some(Hearing { start: self.now, end: self.now + HEARING });
        }
        match input {
            Input::Confirmed(confirmation) => self.on_confirmed(confirmation),
            Input::Closed { by } => self.on_closed(by),
            Input::Hello { by, names } => self.on_hello(by, names),
            Input::Role { leads } => {
                // The first report after a start may repeat the role. It must not end the wait.
                if self.leads == leads {
                    return;
                }
                self.leads = leads;
                self.demoted_at = (!leads).then_some(self.now);
                self.sentinels.clear();
                self.named = None;
                self.own_name = None;
                self.hearing = None;
                // The configuration may still name a demoted server as the primary at its next start.
                if leads {
                    self.remember(false);
                }
            }
            Input::Enabled(enabled) => self.enabled = enabled,
            Input::Probed { end, acked } => {
                if let Some(followers) = &mut self.followers {
                    followers.on_probed(self.now, end, &acked);
                }
            }
            Input::Timeout => {}
        }
        self.settle();
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<(Mono, Timer)> {
        if !self.leads || !self.enabled {
            return None;
        }
        let term = if self.held { None } else { self.ends_at().map(|at| (at, Timer::Term)) };
        let hearing = self.hearing.map(|hearing| (hearing.end, Timer::Hearing));
        let awake = self.named.is_some().then(|| (self.now + FREEZE / 4, Timer::Awake));
        let probe = self.followers.as_ref().map(|followers| (followers.probe_at, Timer::Probe));
        [term, hearing, awake, probe].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_stdx::{Rng, UnixMs};

    const TERM: Duration = Duration::from_millis(100);
    const TIMEOUT: Duration = Duration::from_millis(500);

    fn id(number: u8) -> ReplId {
        ReplId::parse(&[b'0' + number; 40]).unwrap()
    }

    struct Primary {
        lease: Lease,
        millis: u64,
        holds: bool,
        is_remembered: bool,
        /// Those of the first Sentinels. The others run beside the primary.
        hosts: Vec<IpAddr>,
    }

    impl Primary {
        fn new() -> Primary {
            let lease = Lease::new(true, true, None, Mono(0));
            Primary { lease, millis: 1, holds: false, is_remembered: false, hosts: Vec::new() }
        }

        /// The same server after a restart at this time.
        fn restarted(&self, millis: u64) -> Primary {
            self.restarted_with(HEARING, millis)
        }

        fn restarted_with(&self, wait: Duration, millis: u64) -> Primary {
            let mut lease = Lease::new(true, true, self.is_remembered.then_some(wait), Mono(millis * 1000));
            let holds = lease.poll_output() == Some(Output::Hold);
            Primary { lease, millis, holds, is_remembered: self.is_remembered, hosts: Vec::new() }
        }

        /// A primary that three of three Sentinels have confirmed at the time 1000.
        fn confirmed() -> Primary {
            let mut primary = Primary { millis: 1000, ..Primary::new() };
            assert!((0..3).all(|sentinel| !primary.confirm(sentinel, 3, 1000)));
            primary
        }

        fn mono(&self) -> Mono {
            Mono(self.millis * 1000)
        }

        fn put(&mut self, input: Input) -> bool {
            self.lease.handle(Now { mono: self.mono(), unix: UnixMs(0) }, input);
            while let Some(output) = self.lease.poll_output() {
                match output {
                    Output::Hold => self.holds = true,
                    Output::Release => self.holds = false,
                    Output::Remember => self.is_remembered = true,
                    Output::Forget => self.is_remembered = false,
                }
            }
            self.holds
        }

        fn at(&mut self, millis: u64, input: Input) -> bool {
            self.millis = millis;
            self.put(input)
        }

        fn confirm(&mut self, sentinel: u8, sentinels: u32, stamp: u64) -> bool {
            let by = id(sentinel);
            let stamp = Mono(stamp * 1000);
            self.put(Input::Confirmed(Confirmation {
                by,
                sentinels,
                term: TERM,
                timeout: TIMEOUT,
                stamp,
                replicas: Some(2),
                host: self.hosts.get(usize::from(sentinel)).copied(),
            }))
        }

        fn hello(&mut self, millis: u64, names: &str) -> bool {
            self.at(millis, Input::Hello { by: id(9), names: names.to_owned() })
        }
    }

    #[test]
    fn the_silence_of_one_other_host_holds_no_write_back() {
        let [one, other] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        for (hosts, majority_host) in [([one, one], Some(one)), ([one, other], None)] {
            let mut primary = Primary { millis: 1000, hosts: hosts.to_vec(), ..Primary::new() };
            assert!((0..3).all(|sentinel| !primary.confirm(sentinel, 3, 1000)));
            assert_eq!(primary.lease.majority_host(), majority_host);
            primary.millis = 1200;
            assert_eq!(primary.confirm(2, 3, 1200), majority_host.is_none());
            assert!(primary.at(1400, Input::Timeout), "Sentinels on two hosts are silent");
        }
    }

    #[test]
    fn a_former_primary_is_being_replaced_until_the_clients_of_sentinels_have_heard_of_it() {
        let hello = |names: &str| Input::Hello { by: id(1), names: names.to_owned() };
        // When hellos name the new primary, and when the wait ends. The server is demoted at 5000.
        let table: [(&[u64], u64); 5] =
            [(&[], 8000), (&[5100], 6100), (&[4500], 6000), (&[7500], 8000), (&[5100, 5600], 6100)];
        for (announcements, end) in table {
            let mut primary = Primary::new();
            primary.at(4400, hello("old"));
            let mut inputs: Vec<_> = announcements.iter().map(|at| (*at, hello("new"))).collect();
            inputs.push((5000, Input::Role { leads: false }));
            inputs.sort_by_key(|(at, _)| *at);
            for (at, input) in inputs {
                let _ = primary.at(at, input);
            }
            let is_being_replaced = [end - 1, end].map(|millis| primary.lease.is_being_replaced(Mono(millis * 1000)));
            assert_eq!(is_being_replaced, [true, false], "{announcements:?}");
        }
        let mut unwatched = Primary::new();
        unwatched.at(5000, Input::Role { leads: false });
        assert!(!unwatched.lease.is_being_replaced(unwatched.mono()));
    }

    #[test]
    fn it_holds_when_a_majority_is_silent_and_no_sooner() {
        let mut primary = Primary::confirmed();
        primary.millis = 1050;
        primary.confirm(0, 3, 1040);
        primary.confirm(1, 3, 1045);
        assert_eq!(primary.lease.sentinels(), 3);
        assert_eq!(primary.lease.poll_timeout(), Some((Mono(1_140_000), Timer::Term)));
        assert!(!primary.at(1139, Input::Timeout), "one of three is silent");
        assert!(primary.at(1140, Input::Timeout));
        assert_eq!(primary.lease.standing(), Standing::Held);
        assert!(!primary.confirm(2, 3, 1140), "one of three that comes back is enough, as two are not silent then");
    }

    #[test]
    fn only_fresh_acknowledgements_of_all_replicas_stand_in_for_the_sentinels() {
        let probed =
            |end, acked: &[u64]| Input::Probed { end: Offset(end), acked: acked.iter().copied().map(Offset).collect() };
        let mut primary = Primary::confirmed();
        assert!(primary.at(1100, Input::Timeout));
        assert!(primary.at(3100, probed(10, &[10, 10])), "they may have left since");
        assert!(primary.at(3150, probed(20, &[20])), "the Sentinels know a second one");
        assert!(primary.at(3200, probed(30, &[30, 10])));
        assert!(!primary.at(3250, probed(40, &[40, 40])));
        assert_eq!(primary.lease.good_until(), Some(Mono(3_700_000)));
        assert!(primary.at(9000, probed(50, &[50, 50])), "these have waited during a freeze");
        assert!(!primary.at(9050, probed(60, &[60, 60])));
        assert!(primary.at(9100, probed(70, &[70])), "one may have been promoted");
    }

    #[test]
    fn what_was_sent_before_a_freeze_does_not_count_after_it() {
        let mut primary = Primary::confirmed();
        assert!(primary.at(9000, Input::Timeout));
        for sentinel in 0..3 {
            assert!(primary.confirm(sentinel, 3, 1000), "it had been in the socket all the time");
        }
        primary.millis = 9030;
        assert!(primary.confirm(0, 3, 9005));
        assert!(!primary.confirm(1, 3, 9006));
    }

    #[test]
    fn who_is_gone_is_not_silent_and_who_gave_us_up_is() {
        let mut primary = Primary::confirmed();
        for sentinel in 0..3 {
            primary.at(1001, Input::Closed { by: id(sentinel) });
        }
        assert!(!primary.at(5000, Input::Timeout), "no Sentinel is left that could replace us");
        assert_eq!(primary.lease.standing(), Standing::Unwatched);
        for sentinel in 0..3 {
            primary.confirm(sentinel, 3, 5000);
        }
        for sentinel in 0..3 {
            primary.at(9000, Input::Closed { by: id(sentinel) });
        }
        assert!(primary.at(9001, Input::Timeout), "they closed their links because we did not answer");
    }

    #[test]
    fn who_was_forgotten_by_the_others_is_missed_by_nobody() {
        let mut primary = Primary::confirmed();
        primary.millis = 9000;
        assert!(primary.confirm(0, 3, 9000));
        assert!(!primary.confirm(0, 1, 9000), "SENTINEL RESET");
    }

    #[test]
    fn a_restart_waits_until_the_last_sentinel_has_removed_the_primary() {
        let mut primary = Primary::confirmed();
        primary.hello(1001, "us:1");
        for sentinel in 0..3 {
            assert!(primary.restarted(2000).holds);
            assert!(!primary.confirm(sentinel, 0, 0));
        }
        assert!(!primary.restarted(2000).holds && !primary.lease.has_heard_sentinel(primary.mono()));
    }

    #[test]
    fn a_primary_that_nobody_watches_never_holds() {
        let mut primary = Primary::new();
        assert!(!primary.at(100_000, Input::Timeout));
        primary.confirm(0, 1, 0);
        assert!(!primary.at(190_000, Input::Timeout), "a Sentinel that has never confirmed does not count");
        assert_eq!((primary.lease.good_until(), primary.lease.poll_timeout()), (None, None));
        primary.millis = 200_000;
        primary.confirm(0, 1, 200_000);
        primary.at(200_001, Input::Closed { by: id(0) });
        assert!(!primary.at(300_000, Input::Timeout));
        let mut other = Primary::new();
        other.at(1, Input::Enabled(false));
        other.millis = 1000;
        other.confirm(0, 1, 1000);
        assert!(!other.at(9000, Input::Timeout), "it is switched off");
    }

    #[test]
    fn under_sentinels_that_only_say_hello_a_freeze_ends_with_a_hello_that_must_be_new() {
        let mut primary = Primary::new();
        primary.hello(1000, "a:1");
        assert_eq!(primary.lease.good_until(), Some(Mono(2_000_000)));
        assert!(!primary.at(1900, Input::Timeout));
        assert!(primary.at(9000, Input::Timeout));
        assert!(primary.hello(9001, "a:1"), "it may have been in the socket");
        assert!(primary.at(9900, Input::Timeout) && !primary.hello(10_500, "a:1"));
        // No Sentinel reports any more.
        assert!(primary.at(20_000, Input::Timeout));
        let quiet: Vec<bool> = (1..=20).map(|half| primary.at(20_000 + half * 500, Input::Timeout)).collect();
        assert_eq!(quiet.iter().filter(|holds| **holds).count(), 19, "until 30,000");
        // The Sentinels name another primary, and will soon demote this one.
        assert!(primary.at(40_000, Input::Timeout));
        let named: Vec<bool> = (1..40).map(|half| primary.hello(40_000 + half * 500, "b:1")).collect();
        assert!(named.iter().all(|holds| *holds));
        assert!(!primary.at(60_000, Input::Role { leads: false }));
    }

    #[test]
    fn after_a_restart_a_primary_that_was_confirmed_waits_for_a_majority_or_for_nobody() {
        let mut primary = Primary::new();
        primary.millis = 1000;
        primary.confirm(0, 3, 1000);
        assert!(!primary.is_remembered, "one of three is no majority");
        primary.confirm(1, 3, 1000);
        assert!(primary.is_remembered && !primary.holds);
        let mut again = primary.restarted(2000);
        assert!(again.holds);
        again.millis = 2010;
        assert!(again.confirm(0, 3, 0) && again.confirm(0, 3, 2005), "one of three may be wrong");
        assert!(!again.confirm(1, 3, 2006) && again.is_remembered);
        // A minority prolongs the wait only if it names another primary.
        for (other_names, end) in [("us:1", 12_000), ("other:1", u64::MAX)] {
            let mut cut_off = primary.restarted(2000);
            for millis in (2010..40_000).step_by(50) {
                cut_off.millis = millis;
                cut_off.confirm(0, 5, millis - 5);
                cut_off.put(Input::Hello { by: id(0), names: "us:1".to_owned() });
                assert_eq!(cut_off.hello(millis, other_names), millis < end, "{other_names} at {millis}");
            }
        }
        // No Sentinel is reachable.
        let mut alone = primary.restarted(2000);
        assert!(alone.at(11_999, Input::Timeout) && !alone.at(12_000, Input::Timeout) && !alone.is_remembered);
        assert!(!alone.restarted(13_000).holds);
        // DNS leads the Sentinels to the old address for a while, and one confirmation doesn't shorten that wait.
        let mut moved = primary.restarted_with(Duration::from_secs(90), 2000);
        moved.millis = 3000;
        assert!(moved.confirm(0, 3, 0) && moved.at(91_999, Input::Timeout) && !moved.at(92_000, Input::Timeout));
        // The server is told to follow another one.
        let mut old = primary.restarted(2000);
        assert!(!old.at(2100, Input::Role { leads: false }) && old.restarted(3000).holds);
    }

    /// Simulates Sentinels and a primary, with message delays, partitions and freezes. The primary accepts no write once
    /// a majority has been cut off for longer than a term and the delay of a message. And it accepts writes whenever it
    /// was undisturbed for a while.
    #[test]
    fn it_never_takes_a_write_a_term_after_a_majority_was_cut_off() {
        for seed in quorate_stdx::seeds(300) {
            play(seed);
        }
    }

    fn play(seed: u64) {
        let mut rng = Rng::new(seed);
        let count = 1 + rng.below(5) as usize;
        let mut primary = Primary::new();
        // For each Sentinel: its last stamp, the start of its partition, and the time of its next confirmation. Then the
        // messages on their way.
        let mut stamps = vec![0; count];
        let mut cut: Vec<Option<u64>> = vec![None; count];
        let mut due = vec![1; count];
        let mut under_way: Vec<(u64, usize, u64)> = Vec::new();
        let mut frozen_until = 0;
        let mut quiet_since = 0;
        for millis in 1..6000u64 {
            if rng.below(400) == 0 {
                let sentinel = rng.below(count as u64) as usize;
                cut[sentinel] = if cut[sentinel].is_none() { Some(millis) } else { None };
                quiet_since = quiet_since.max(millis);
            }
            if rng.below(1500) == 0 {
                frozen_until = millis + rng.below(1000);
                quiet_since = frozen_until;
            }
            for sentinel in 0..count {
                if cut[sentinel].is_none() && millis >= due[sentinel] {
                    due[sentinel] = millis + 25;
                    under_way.push((millis + rng.below(20), sentinel, stamps[sentinel]));
                }
            }
            if millis < frozen_until {
                continue;
            }
            let arrived: Vec<_> = under_way.iter().copied().filter(|(at, ..)| *at <= millis).collect();
            under_way.retain(|(at, ..)| *at > millis);
            primary.at(millis, Input::Timeout);
            for (_, sentinel, stamp) in arrived {
                primary.confirm(sentinel as u8, count as u32, stamp);
                if cut[sentinel].is_none() {
                    stamps[sentinel] = millis;
                }
            }
            let majority = count / 2 + 1;
            // Sentinels that never confirmed the primary can't be missed.
            let is_long_cut = |sentinel: &usize| {
                let known = primary.lease.sentinels.contains_key(&id(*sentinel as u8));
                known && cut[*sentinel].is_some_and(|since| millis - since > 120)
            };
            if (0..count).filter(is_long_cut).count() >= majority {
                assert!(primary.holds, "seed {seed} at {millis}: it writes, cut off");
            }
            if millis - quiet_since > 300 && cut.iter().flatten().count() < majority {
                let lease = &primary.lease;
                assert!(!primary.holds, "seed {seed} at {millis}: it holds writes back for nothing: {cut:?} {lease:?}");
            }
        }
    }
}
