//! All durations of a Sentinel: the fixed ones, those that follow from a primary's settings, and the [`Periods`] that it shares
//! with Redis.

use std::time::Duration;

use crate::settings::Watch;

// ---- links ----------------------------------------------------------------------------------------------

/// Maximum time to open a connection.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after the end of a server during which attempts are frequent, because the server may restart quickly.
pub(crate) const EAGER_CONNECT_TIME: Duration = Duration::from_secs(2);
/// Time between these attempts.
pub(crate) const EAGER_CONNECT_PERIOD: Duration = Duration::from_millis(100);
/// Time after a failed attempt until a host name is resolved again.
pub(crate) const RESOLVE_RETRY: Duration = Duration::from_secs(1);
/// Time between INFO requests while something is happening, as in Redis.
pub(crate) const BUSY_INFO_PERIOD: Duration = Duration::from_secs(1);
/// Redis subtracts two readings of a clock that counts whole seconds. So a time in its INFO may be too long by this.
pub(crate) const INFO_TIME_STEP: Duration = Duration::from_secs(1);

// ---- failures -------------------------------------------------------------------------------------------

/// Time during which other Sentinels are asked frequently, after the first suspicion and in an election.
pub(crate) const EAGER_ASK_TIME: Duration = Duration::from_secs(2);
/// Time between these questions.
pub(crate) const EAGER_ASK_PERIOD: Duration = Duration::from_millis(50);
/// Time between INFO requests while the data of a restarted primary are checked. Its writes wait for that.
pub(crate) const DATA_CHECK_PERIOD: Duration = Duration::from_millis(100);
/// Maximum wait of that check for a silent replica. It begins again while a replica loads its files.
pub(crate) const DATA_CHECK_WAIT: Duration = Duration::from_secs(2);
/// Time for which a primary that lost its data in a restart counts as down, so that a replica with the data can take
/// over. It begins again as long as the primary has taken no write.
pub(crate) const EMPTIED_DOWN_TIME: Duration = Duration::from_secs(10);

// ---- elections ------------------------------------------------------------------------------------------

/// Delay between the candidacies of two Sentinels with successive ids. So the later one is usually asked for its vote first.
pub(crate) const CANDIDACY_STAGGER: Duration = Duration::from_millis(80);
/// Maximum time that a split election adds to this.
pub(crate) const CANDIDACY_STAGGER_MAX: Duration = Duration::from_secs(5);
/// Delay before the first retries of a lost election. A winner whose votes this Sentinel has missed can promote a replica meanwhile.
pub(crate) const ORDERED_RETRY: Duration = Duration::from_millis(50);
/// Maximum delay before any other first retry of a failed attempt. It doubles with each failure.
pub(crate) const ELECTION_RETRY: Duration = Duration::from_millis(100);
/// Maximum delay before any retry.
pub(crate) const ELECTION_RETRY_MAX: Duration = Duration::from_secs(10);
/// Maximum wait for a candidate that this Sentinel has voted for, once the candidate is down.
pub(crate) const DEAD_LEADER_WAIT: Duration = Duration::from_secs(1);
/// Time between two questions whether a candidate's attempt has ended. The primary's lease waits for that.
pub(crate) const OUTCOME_PERIOD: Duration = Duration::from_millis(200);
/// Maximum wait of a newcomer for missing reports while the primary is down.
pub(crate) const URGENT_REPORT_WAIT: Duration = Duration::from_secs(1);

// ---- failovers ------------------------------------------------------------------------------------------

/// Maximum wait for fresh INFO of all reachable replicas before one is chosen, in addition to their round trip.
pub(crate) const FRESH_INFO_WAIT: Duration = Duration::from_millis(200);
/// Maximum wait for the preferred replica to read the end of its link to a dead primary.
pub(crate) const DRAIN_WAIT: Duration = Duration::from_secs(1);
/// Time between INFO requests during a promotion, and while a replica reads the last writes of a dead primary.
pub(crate) const PROMOTION_INFO_PERIOD: Duration = Duration::from_millis(20);
/// Time between INFO requests while replicas switch to their new primary, which takes longer.
pub(crate) const RECONFIGURATION_INFO_PERIOD: Duration = Duration::from_millis(100);
/// Time after which both periods grow to [`BUSY_INFO_PERIOD`].
pub(crate) const EAGER_INFO_TIME: Duration = Duration::from_secs(5);
/// Time for the two servers of a handover to change their roles, after the replica has caught up at the last moment.
pub(crate) const ROLE_SWITCH_TIME: Duration = Duration::from_secs(5);
/// Time that a server has to obey a correction before it is told again.
pub(crate) const CORRECTION_RETRY: Duration = Duration::from_secs(1);

// ---- this Sentinel --------------------------------------------------------------------------------------

/// After a restart, maximum wait for another Sentinel to confirm a saved address, before clients get it.
pub(crate) const CONFIRMATION_WAIT: Duration = Duration::from_secs(4);
/// Time after a failed write of the state until the next attempt.
pub(crate) const DISK_RETRY: Duration = Duration::from_secs(1);
/// The delay before a failed script runs again doubles up to this time.
pub(crate) const SCRIPT_RETRY_MAX: Duration = Duration::from_hours(24);
/// Quiet time after which a new timeline begins, and the same if its failover has ended.
pub(crate) const TIMELINE_GAP: Duration = Duration::from_secs(60);
pub(crate) const ENDED_TIMELINE_GAP: Duration = Duration::from_secs(1);

// ---- durations that follow from the settings ------------------------------------------------------------

impl Watch {
    /// The time between PINGs to this primary's servers. Silence is counted from a PING. With a period of `down_after`,
    /// it could take twice as long to notice a failure.
    pub(crate) fn ping_period(&self, periods: &Periods) -> Duration {
        (self.down_after / 3).min(periods.ping)
    }

    /// Silence after which a connection is replaced, as in Redis. So the new one has time to answer before the server is down.
    pub(crate) fn link_timeout(&self) -> Duration {
        self.down_after / 2
    }

    /// How long this Sentinel starts no failover, because another one may lead one.
    pub(crate) fn leader_wait(&self, periods: &Periods) -> Duration {
        periods.election.min(self.failover_timeout * 2)
    }

    /// The duration of a lease for a primary that answers at once. It is short compared with the time after which a server
    /// is considered down.
    fn base_term(&self) -> Duration {
        (self.down_after / 4).clamp(Duration::from_millis(10), Duration::from_millis(100))
    }

    /// The time between two renewals of the lease. Several fit into a term.
    pub(crate) fn renewal_period(&self) -> Duration {
        self.base_term() / 4
    }

    /// The duration of a lease. An isolated primary can accept writes for at most this time.
    ///
    /// A term starts at the primary's stamp. The renewal with this stamp arrives one round trip later, and the next renewal
    /// after another one. The third round trip is the margin. The term never outlasts the silence that starts a failover.
    pub(crate) fn lease_term(&self, round_trip: Duration) -> Duration {
        let base = self.base_term();
        (base + round_trip * 3).min(self.down_after.max(base))
    }

    /// The time after a term in which the primary takes a closed link for the end of this Sentinel. Later, this Sentinel may
    /// have closed the link to a silent primary, and may replace that primary. A longer term must not delay this moment.
    pub(crate) fn lease_timeout(&self, term: Duration) -> Duration {
        (self.base_term() + self.link_timeout()).saturating_sub(term)
    }
}

/// The periods of the protocol. Only tests change them, with SENTINEL DEBUG.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Periods {
    /// Time between INFO requests.
    pub info: Duration,
    /// Time between PINGs.
    pub ping: Duration,
    /// Time between questions to other Sentinels about a primary that is down.
    pub ask: Duration,
    /// Time between hellos.
    pub publish: Duration,
    /// Default of `down-after-milliseconds`.
    pub default_down_after: Duration,
    /// Default of `failover-timeout`.
    pub default_failover_timeout: Duration,
    /// Delay of a wake-up that shows that this process stood still.
    pub tilt_trigger: Duration,
    /// Maximum duration of TILT mode.
    pub tilt: Duration,
    /// Time after which a replica that has not begun to follow its new primary is told again.
    pub reconfiguration: Duration,
    /// Minimum age of a connection that is closed because of silence.
    pub min_link: Duration,
    /// Maximum duration of an election.
    pub election: Duration,
    /// Maximum run time of a script.
    pub script_max: Duration,
    /// Delay before a failed script runs again for the first time.
    pub script_retry: Duration,
}

/// The names of the periods in SENTINEL DEBUG.
pub const PERIOD_NAMES: [&str; 13] = [
    "INFO-PERIOD",
    "PING-PERIOD",
    "ASK-PERIOD",
    "PUBLISH-PERIOD",
    "DEFAULT-DOWN-AFTER",
    "DEFAULT-FAILOVER-TIMEOUT",
    "TILT-TRIGGER",
    "TILT-PERIOD",
    "SLAVE-RECONF-TIMEOUT",
    "MIN-LINK-RECONNECT-PERIOD",
    "ELECTION-TIMEOUT",
    "SCRIPT-MAX-RUNTIME",
    "SCRIPT-RETRY-DELAY",
];

impl Periods {
    /// How long a report of another Sentinel, or the silence of a channel of hellos, counts as recent. Two hellos may be lost.
    pub(crate) fn hello_validity(&self) -> Duration {
        self.publish * 3
    }

    /// How long a server must have claimed the wrong role before it is corrected, as in Redis. The hello of a better informed
    /// Sentinel may be on its way.
    pub(crate) fn correction_wait(&self) -> Duration {
        self.publish * 4
    }

    /// How long a server's INFO describes its role. One INFO may be lost.
    pub(crate) fn info_validity(&self) -> Duration {
        self.info * 2
    }

    /// How long the opinion of another Sentinel counts, as in Redis.
    pub(crate) fn opinion_validity(&self) -> Duration {
        self.ask * 5
    }

    /// A replica that has not answered for this long is not promoted, as in Redis. During a failure, that holds for its INFO, too.
    pub(crate) fn answer_validity(&self) -> Duration {
        self.ping * 5
    }

    /// All periods, in the order of [`PERIOD_NAMES`].
    pub fn all(&self) -> [Duration; 13] {
        let mut copy = self.clone();
        copy.places().map(|place| *place)
    }

    /// Finds a period by its name, in any case.
    pub fn by_name(&mut self, name: &str) -> Option<&mut Duration> {
        let index = PERIOD_NAMES.iter().position(|known| known.eq_ignore_ascii_case(name))?;
        self.places().into_iter().nth(index)
    }

    fn places(&mut self) -> [&mut Duration; 13] {
        [
            &mut self.info,
            &mut self.ping,
            &mut self.ask,
            &mut self.publish,
            &mut self.default_down_after,
            &mut self.default_failover_timeout,
            &mut self.tilt_trigger,
            &mut self.tilt,
            &mut self.reconfiguration,
            &mut self.min_link,
            &mut self.election,
            &mut self.script_max,
            &mut self.script_retry,
        ]
    }
}

impl Default for Periods {
    fn default() -> Periods {
        let seconds = Duration::from_secs;
        Periods {
            info: seconds(10),
            ping: seconds(1),
            ask: seconds(1),
            publish: seconds(2),
            default_down_after: seconds(30),
            default_failover_timeout: seconds(180),
            tilt_trigger: seconds(2),
            tilt: seconds(30),
            reconfiguration: seconds(10),
            min_link: seconds(15),
            election: seconds(10),
            script_max: seconds(60),
            script_retry: seconds(30),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_found_by_its_name() {
        let mut periods = Periods::default();
        *periods.by_name("info-period").unwrap() = Duration::from_millis(5);
        assert_eq!(periods.all()[0], Duration::from_millis(5));
        assert!(periods.by_name("coffee-period").is_none());
    }

    #[test]
    fn a_term_covers_two_round_trips_and_ends_before_a_failover_can_begin() {
        let millis = Duration::from_millis;
        let base = Duration::from_millis(100);
        for down_after in [1000, 3000, 30_000].map(millis) {
            let watch = Watch { down_after, ..Watch::new(2, &Periods::default()) };
            assert_eq!((watch.lease_term(Duration::ZERO), watch.lease_timeout(base)), (base, down_after / 2));
            for round_trip in [30, 150, 300, 20_000].map(millis) {
                let term = watch.lease_term(round_trip);
                assert!(term >= (round_trip * 2 + base).min(down_after), "{term:?} for {round_trip:?}");
                assert!(term + watch.lease_timeout(term) <= down_after, "{term:?} for {round_trip:?}");
            }
        }
    }
}
