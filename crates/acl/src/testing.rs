//! A small catalog for tests.

use std::sync::LazyLock;

use crate::{Catalog, Listed, Terms, User};

const CATEGORIES: &[&str] = &["read", "write", "string", "connection", "admin", "fast", "slow", "dangerous"];

/// A few commands of each kind.
fn catalog() -> Catalog {
    let listed = |name: &str, container, categories: &[&'static str]| Listed {
        name: name.to_owned(),
        container,
        categories: categories.to_vec(),
    };
    Catalog::new(
        CATEGORIES,
        [
            listed("get", None, &["read", "string", "fast"]),
            listed("set", None, &["write", "string", "slow"]),
            listed("mget", None, &["read", "string", "fast"]),
            listed("select", None, &["connection", "fast"]),
            listed("config", None, &["slow"]),
            listed("config|get", Some(4), &["admin", "slow", "dangerous"]),
            listed("config|set", Some(4), &["admin", "slow", "dangerous"]),
            listed("publish", None, &["fast"]),
        ],
    )
}

pub(crate) fn terms() -> Terms<'static> {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(catalog);
    Terms { catalog: &CATALOG, all_channels: false }
}

/// A user with these rules, which are separated by spaces.
pub(crate) fn user(rules: &str) -> User {
    let words: Vec<&str> = rules.split(' ').collect();
    let rules = crate::merge(&words).unwrap();
    User::new(b"u", terms()).with(&rules, terms()).unwrap()
}
