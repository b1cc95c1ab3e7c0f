//! The parameters of a lock. They are checked before any request is sent.

use std::fmt;
use std::time::Duration;

use crate::timers::{MAX_TTL, MIN_TTL};

/// The value that a node stores under a locked resource: 40 hexadecimal digits, unique to the attempt.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(String);

impl Token {
    /// The token of one attempt. Each attempt has its own, so that remains of an earlier one are recognized.
    pub fn of(identity: u128, attempt: u32) -> Token {
        // Quorate's servers know a lock by the four zeros, and don't evict it. So the attempt's upper half goes elsewhere.
        let identity = identity ^ u128::from(attempt >> 16);
        let attempt = attempt & 0xffff;
        Token(format!("{identity:032x}0000{attempt:04x}"))
    }

    /// Parses a token from a server. `None` if the text is no token.
    pub fn parse(text: &str) -> Option<Token> {
        let is_token = text.len() == 40 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        is_token.then(|| Token(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How far our clock and those of the servers may drift apart while a lock is held.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Drift {
    /// The part that grows with the TTL, in parts per million.
    pub ppm: u32,
    /// A constant part, since servers expire keys in whole milliseconds.
    pub constant: Duration,
}

impl Default for Drift {
    /// 1% and 2 ms, as in implementations of the published algorithm.
    fn default() -> Drift {
        Drift { ppm: 10_000, constant: Duration::from_millis(2) }
    }
}

impl Drift {
    /// The time to deduct from a TTL.
    pub fn of(self, ttl: Duration) -> Duration {
        let micros = ttl.as_micros().saturating_mul(u128::from(self.ppm)) / 1_000_000;
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX)).saturating_add(self.constant)
    }
}

/// The pause before the next attempt, unless a release is reported earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retry {
    /// The shortest pause.
    pub delay: Duration,
    /// The greatest random addition, which keeps contenders from retrying at the same time.
    pub jitter: Duration,
}

impl Default for Retry {
    fn default() -> Retry {
        Retry { delay: Duration::from_millis(200), jitter: Duration::from_millis(100) }
    }
}

/// The parameters of a lock. The driver has the names of the resources.
#[derive(Debug, Clone, PartialEq)]
pub struct Terms {
    /// The number of servers. A majority of *all* of them must agree.
    pub nodes: usize,
    /// The time until the lock expires, if it is neither extended nor released.
    pub ttl: Duration,
    /// The assumed clock drift.
    pub drift: Drift,
    /// The time limit for the answer of one server; a fraction of the TTL.
    pub node_timeout: Duration,
    /// The pause between attempts.
    pub retry: Retry,
    /// How long to keep trying. Zero means a single attempt.
    pub wait: Duration,
    /// Whether the lock needs a fencing token.
    pub is_fenced: bool,
    /// Whether waiters get the lock in the order of their arrival.
    pub is_fair: bool,
    /// How long the lock is extended automatically, counted from its grant. None if never.
    pub extend_for: Option<Duration>,
    /// The time of arrival by our wall clock, in microseconds since 1970. It orders fair waiters. A wrong clock affects fairness,
    /// not safety.
    pub arrival: i64,
    /// The unique identity of the lock, from a secure random source.
    pub identity: u128,
    /// The seed for random delays.
    pub seed: u64,
    /// A planted bug, to test the checkers of the simulation.
    #[cfg(test)]
    pub(crate) planted: Option<crate::sim::Planted>,
}

impl Terms {
    /// The default parameters for this number of servers.
    pub fn new(nodes: usize, ttl: Duration, identity: u128) -> Terms {
        Terms {
            nodes,
            ttl,
            drift: Drift::default(),
            node_timeout: Terms::default_node_timeout(ttl),
            retry: Retry::default(),
            wait: Duration::ZERO,
            is_fenced: false,
            is_fair: false,
            extend_for: None,
            arrival: 0,
            identity,
            seed: identity as u64 ^ (identity >> 64) as u64,
            #[cfg(test)]
            planted: None,
        }
    }

    /// A tenth of the TTL, between 2 and 250 ms.
    pub fn default_node_timeout(ttl: Duration) -> Duration {
        (ttl / 10).clamp(Duration::from_millis(2), Duration::from_millis(250))
    }

    /// Checks the parameters.
    ///
    /// # Errors
    /// Names the invalid parameter, and a remedy.
    pub fn check(&self) -> Result<(), TermsError> {
        if self.nodes == 0 {
            return Err(TermsError::NoNodes);
        }
        self.check_extension(self.ttl)?;
        if self.node_timeout.is_zero() || self.node_timeout >= self.ttl {
            return Err(TermsError::NodeTimeout { timeout: self.node_timeout, ttl: self.ttl });
        }
        if self.extend_for.is_some_and(|cap| cap < self.ttl) {
            return Err(TermsError::CapBelowTtl { cap: self.extend_for.unwrap_or_default(), ttl: self.ttl });
        }
        Ok(())
    }

    /// Checks that a TTL, such as that of an extension, leaves time to work.
    ///
    /// # Errors
    /// Names a remedy.
    pub fn check_extension(&self, ttl: Duration) -> Result<(), TermsError> {
        if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
            return Err(TermsError::Ttl { ttl });
        }
        if !ttl.subsec_nanos().is_multiple_of(1_000_000) {
            return Err(TermsError::TtlFraction { ttl });
        }
        let drift = self.drift.of(ttl);
        if drift >= ttl {
            return Err(TermsError::Drift { drift, ttl });
        }
        Ok(())
    }
}

/// Invalid parameters of a lock.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TermsError {
    /// There are no servers.
    #[error("no servers are listed: name an odd number of independent ones, such as 3 or 5")]
    NoNodes,
    /// The TTL is too short or too long.
    #[error("a TTL of {ttl:?} is out of range: choose between {MIN_TTL:?} and {MAX_TTL:?}")]
    Ttl {
        /// The requested TTL.
        ttl: Duration,
    },
    /// The TTL has a fraction of a millisecond.
    #[error("a TTL of {ttl:?} has a fraction of a millisecond, which servers can't keep: round it")]
    TtlFraction {
        /// The requested TTL, with its fraction.
        ttl: Duration,
    },
    /// Clock drift leaves nothing of the TTL.
    #[error("clock drift of {drift:?} leaves nothing of a TTL of {ttl:?}: raise the TTL or lower the drift")]
    Drift {
        /// The deduction for drift.
        drift: Duration,
        ttl: Duration,
    },
    /// The timeout of one server could use up the whole TTL.
    #[error(
        "a node timeout of {timeout:?} must be above zero and well below the TTL of {ttl:?}: a tenth of it is usual"
    )]
    NodeTimeout {
        /// The requested timeout.
        timeout: Duration,
        ttl: Duration,
    },
    /// Automatic extension would end before the TTL.
    #[error(
        "automatic extension ends after {cap:?}, before the TTL of {ttl:?} is over: raise the cap or lower the TTL"
    )]
    CapBelowTtl {
        /// The limit of automatic extension.
        cap: Duration,
        ttl: Duration,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_that_cannot_be_kept_say_what_to_change() {
        let ms = Duration::from_millis;
        let good = Terms::new(5, ms(1000), 1);
        assert_eq!(good.check(), Ok(()));
        let with = |change: fn(&mut Terms)| {
            let mut terms = good.clone();
            change(&mut terms);
            terms.check().unwrap_err().to_string()
        };
        for (said, of) in [
            ("no servers are listed", with(|terms| terms.nodes = 0)),
            ("out of range: choose between 5ms and 86400s", with(|terms| terms.ttl = Duration::ZERO)),
            ("out of range", with(|terms| terms.ttl = MAX_TTL + Duration::from_millis(1))),
            ("fraction of a millisecond", with(|terms| terms.ttl = Duration::from_micros(7500))),
            ("leaves nothing", with(|terms| terms.drift.ppm = 1_000_000)),
            ("well below the TTL", with(|terms| terms.node_timeout = terms.ttl)),
            ("raise the cap", with(|terms| terms.extend_for = Some(Duration::from_millis(10)))),
        ] {
            assert!(of.contains(said), "{of}");
        }
    }

    #[test]
    fn each_attempt_has_its_own_token_of_forty_digits() {
        let first = Token::of(7, 1);
        let second = Token::of(7, 2);
        assert_ne!(first, second);
        assert_eq!(first.as_str(), "0000000000000000000000000000000700000001");
    }

    #[test]
    fn drift_is_a_share_of_the_ttl_and_a_constant() {
        assert_eq!(Drift::default().of(Duration::from_secs(10)), Duration::from_millis(102));
        assert_eq!(Drift::default().of(Duration::MAX), Duration::from_micros(u64::MAX) + Duration::from_millis(2));
    }
}
