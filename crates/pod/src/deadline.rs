//! Decides how long the hook may keep its pod. The kubelet kills the pod 2 s after its grace period, so a hook that uses all of it
//! leaves the server no time for its last save.

use std::time::Duration;

use crate::roster::Member;

/// The time for the server's own shutdown, unless that is more than half of the grace period.
const SHUTDOWN_RESERVE: Duration = Duration::from_secs(60);
/// The grace period of a pod that the kubelet ends without a deletion. The API doesn't tell it, so this is a short one.
const UNKNOWN_GRACE: Duration = Duration::from_secs(10);

/// The time from the start of the hook until it must end, at most `within`. `pod` is its own pod.
///
/// A server whose keys end with it has nothing to save. So it does not give up at a deadline that is only assumed.
pub(crate) fn limit(pod: &Member, within: Duration, would_lose_keys: bool) -> Duration {
    let grace = match pod.deleted {
        Some(_) => pod.grace,
        None => (!would_lose_keys).then_some(UNKNOWN_GRACE),
    };
    grace.map_or(within, |grace| within.min(grace - SHUTDOWN_RESERVE.min(grace / 2)))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::roster::Component;

    #[test]
    fn the_hook_leaves_time_for_the_last_save_in_any_grace_period() {
        for (grace, would_lose_keys, seconds) in [
            (Some(3600), false, 540),
            (Some(600), false, 540),
            (Some(200), false, 140),
            (Some(20), false, 10),
            (Some(20), true, 10),
            (Some(0), false, 0),
            (None, false, 5),
            (None, true, 540),
        ] {
            let name = "db-0".to_owned();
            let component = Component::Server;
            let since = Timestamp::UNIX_EPOCH;
            let deleted = grace.map(|_| since);
            let grace = grace.map(Duration::from_secs);
            let pod = Member { name, component, ip: None, is_ready: true, since, deleted, grace };
            assert_eq!(limit(&pod, Duration::from_secs(540), would_lose_keys).as_secs(), seconds, "{grace:?}");
        }
    }
}
