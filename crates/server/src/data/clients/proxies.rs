//! The proxies that have a link to this host, for INFO and for the length of the backlog.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_gateway::ProxyReport;
use quorate_stdx::Mono;

/// A longer wait limit counts as this one, in seconds.
const WAIT_LIMIT_MAX_SECS: u64 = 24 * 3600;

#[derive(Clone)]
pub struct LinkedProxy {
    /// The far end of its link.
    pub ip: IpAddr,
    pub remote_count: usize,
    /// Of a proxy of 0.4.0, only the login of its link is known.
    pub report: Arc<ProxyReport>,
}

#[derive(Default)]
pub struct Proxies(Mutex<Known>);

#[derive(Default)]
struct Known {
    by_thread: BTreeMap<usize, Vec<LinkedProxy>>,
    /// Each wait limit, with the last time at which a proxy with it had a link.
    wait_limits: BTreeMap<Duration, Mono>,
}

impl Proxies {
    /// Replaces the proxies of one network thread.
    pub fn set(&self, thread: usize, proxies: Vec<LinkedProxy>, now: Mono) {
        let mut known = self.0.lock();
        for proxy in &proxies {
            let seconds = proxy.report.wait_limit_millis.div_ceil(1000).min(WAIT_LIMIT_MAX_SECS);
            known.wait_limits.insert(Duration::from_secs(seconds), now);
        }
        known.by_thread.insert(thread, proxies);
    }

    pub fn all(&self) -> Vec<LinkedProxy> {
        self.0.lock().by_thread.values().flatten().cloned().collect()
    }

    /// The age of the oldest request about which a proxy may ask.
    pub fn longest_wait(&self, now: Mono) -> Duration {
        let mut known = self.0.lock();
        // A proxy that is cut off waits for its limit until it gives the link up, and as long again for the verdict.
        while let Some(longest) = known.wait_limits.last_entry() {
            let limit = *longest.key();
            if now.since(*longest.get()) <= 2 * limit {
                return limit;
            }
            longest.remove();
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_limit_of_a_proxy_counts_beyond_the_end_of_its_link() {
        let at = |second: u64| Mono(second * 1_000_000);
        let waiting = |wait_limit_millis| LinkedProxy {
            ip: [127, 0, 0, 1].into(),
            remote_count: 0,
            report: Arc::new(ProxyReport { wait_limit_millis, ..ProxyReport::default() }),
        };
        let proxies = Proxies::default();
        proxies.set(0, vec![waiting(30_000), waiting(4_500)], at(0));
        proxies.set(0, vec![waiting(4_500)], at(60));
        assert_eq!([60, 61, 71].map(|second| proxies.longest_wait(at(second)).as_secs()), [30, 5, 0]);
    }
}
