//! The ACL categories of a command, which follow from its group and its flags.

use crate::spec::{Flags, Group, Run, Spec};

/// All categories, without the `@`, in the order in which COMMAND and ACL CAT list them.
pub const CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// The categories of a command without the `@`, each once, in the order of [`CATEGORIES`].
pub fn categories(spec: &Spec) -> Vec<&'static str> {
    let flags = spec.flags;
    let mut all = Vec::new();
    let of_flags = [
        (flags.has(Flags::WRITE), "write"),
        // Scripts are not in `read`, because their effects are unknown before they run.
        (flags.has(Flags::READONLY) && spec.group != Group::Scripting, "read"),
        (flags.has(Flags::ADMIN), "admin"),
        (flags.any(Flags::ADMIN.and(Flags::DANGEROUS)), "dangerous"),
        (flags.has(Flags::PUBSUB), "pubsub"),
        (flags.has(Flags::BLOCKING), "blocking"),
        (flags.has(Flags::FAST), "fast"),
        (!flags.has(Flags::FAST), "slow"),
    ];
    all.extend(of_flags.into_iter().filter(|(holds, _)| *holds).map(|(_, name)| name));
    // A generic command with categories of its own works on values, not on keys (SORT).
    let is_about_values = spec.group == Group::Generic && !spec.categories.is_empty();
    if !matches!(spec.run, Run::Container) && !is_about_values {
        all.extend(of_group(spec.group));
    }
    all.extend(spec.categories);
    let place = |name: &&str| CATEGORIES.iter().position(|other| other == name).unwrap_or(CATEGORIES.len());
    all.sort_by_key(place);
    all.dedup();
    all
}

/// The category of a group. Server and cluster commands list theirs in their specification.
fn of_group(group: Group) -> Option<&'static str> {
    match group {
        Group::Generic => Some("keyspace"),
        Group::SortedSet => Some("sortedset"),
        Group::Transactions => Some("transaction"),
        Group::Server | Group::Cluster | Group::Sentinel => None,
        other => Some(other.name()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn categories_follow_from_group_and_flags() {
        let get =
            Spec { group: Group::String, flags: Flags::READONLY.and(Flags::FAST), run: Run::Server, ..Spec::BLANK };
        assert_eq!(categories(&get), ["read", "string", "fast"]);
        let sort = Spec { categories: &["list", "set"], flags: Flags::WRITE, run: Run::Server, ..Spec::BLANK };
        assert_eq!(categories(&sort), ["write", "set", "list", "slow"]);
        let container = Spec { group: Group::String, flags: Flags::DANGEROUS, ..Spec::BLANK };
        assert_eq!(categories(&container), ["slow", "dangerous"]);
    }
}
