//! Tells a leader that an outdated membership has elected.
//!
//! A disk from before the other voters joined is a majority by itself, and never asks them. So the leader shows its membership in INFO,
//! and each replica compares it with its own. Each membership has a greater version than the one that it follows, and no smaller term.

use quorate_stdx::ReplId;
use quorate_syncset::Membership;

/// The term, the version and the voters, with commas between them.
pub(super) fn describe(membership: &Membership) -> String {
    let mut words = vec![membership.term.to_string(), membership.version.to_string()];
    words.extend(membership.voters.keys().map(ReplId::to_string));
    words.join(",")
}

/// Whether the described membership was elected past `own`, which the server `own_id` has stored. A voter of it needs no such check:
/// its own membership may never have held, and it learns the new one.
pub(super) fn is_outdated(described: &str, own: &Membership, own_id: ReplId) -> bool {
    let mut words = described.split(',');
    let mut number = || words.next()?.parse::<u64>().ok();
    let Some((term, version)) = number().zip(number()) else { return false };
    let follows_own = term >= own.term && version > own.version;
    let is_listed = words.any(|voter| voter == own_id.as_str());
    own.voters.contains_key(&own_id) && !follows_own && !is_listed
}
