//! The rule for zones: no zone has half of a shard's copies.
//!
//! The founding and the balancer place copies by [`spread`]. The leader of a sync set applies the same limit to its voters.

/// How many of a shard's `count` copies nodes in these zones can hold. Each zone holds fewer than half, but at least one.
pub(crate) fn spread(zones: &[&str], count: usize) -> usize {
    let limit = (count.saturating_sub(1) / 2).max(1);
    let mut sorted = zones.to_vec();
    sorted.sort_unstable();
    let held: usize = sorted.chunk_by(|one, other| one == other).map(|nodes| nodes.len().min(limit)).sum();
    held.min(count)
}

/// Whether copies in these zones obey the rule.
pub(crate) fn is_spread(zones: &[&str]) -> bool {
    spread(zones, zones.len()) == zones.len()
}

/// The name of a zone or a machine as the bus can carry it.
pub(crate) fn bus_name(name: &str) -> String {
    let mut word = String::new();
    for letter in name.chars().map(String::from) {
        if crate::text::node_name(letter.as_bytes()).is_some() {
            word += &letter;
        } else {
            word.extend(letter.bytes().map(|byte| format!("`{byte:02x}")));
        }
    }
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_zone_may_have_half_of_the_copies() {
        for (zones, obeys) in [("ab", true), ("aa", false), ("abc", true), ("aab", false), ("aabc", false)] {
            assert_eq!(is_spread(&Vec::from_iter(zones.split_inclusive(|_| true))), obeys, "{zones}");
        }
        assert!(is_spread(&["a", "a", "b", "b", "c"]));
        assert!(!is_spread(&["a", "a", "a", "b", "c"]));
    }
}
