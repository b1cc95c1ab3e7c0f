//! Finds the functions and users that a former source has changed. A journal has only their states, and not the commands.

use std::collections::BTreeSet;

use quorate_journal::Catalog;
use quorate_resp::encode_request;

use crate::player::catalog::users;

pub(super) struct LateCatalog {
    /// At first, the state that the other site has got.
    pub(super) known: Catalog,
    /// No link carries or replaces these users.
    pub(super) kept_users: BTreeSet<Vec<u8>>,
}

/// Requests in RESP.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) writes: Vec<u8>,
    /// A restart may have caused these, and no client.
    pub(super) removals: Vec<u8>,
}

/// A library begins with a line such as `#!lua name=orders`.
fn library_name(source: &[u8]) -> &[u8] {
    let value = source.split(|byte| *byte == b'=').nth(1).unwrap_or_default();
    value.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').find(|word| !word.is_empty()).unwrap_or_default()
}

impl LateCatalog {
    /// Takes the next state. Returns the requests that lead to it.
    pub(super) fn advance(&mut self, next: &Catalog) -> Changes {
        let before = std::mem::replace(&mut self.known, next.clone());
        let mut changes = Changes::default();
        for source in next.functions.iter().filter(|source| !before.functions.contains(source)) {
            encode_request(&mut changes.writes, &[b"FUNCTION".as_slice(), b"LOAD", b"REPLACE", source]);
        }
        for name in before.functions.iter().map(|source| library_name(source)) {
            if next.functions.iter().all(|source| library_name(source) != name) {
                encode_request(&mut changes.removals, &[b"FUNCTION".as_slice(), b"DELETE", name]);
            }
        }
        let mut old_users = users(&before);
        for (name, rules) in users(next) {
            let old_rules = old_users.remove(name);
            if old_rules.as_ref() != Some(&rules) && !self.kept_users.contains(name) {
                let mut request = vec![b"ACL".as_slice(), b"SETUSER", name, b"reset"];
                request.extend(rules);
                encode_request(&mut changes.writes, &request);
            }
        }
        for name in old_users.into_keys().filter(|name| !self.kept_users.contains(*name)) {
            encode_request(&mut changes.removals, &[b"ACL".as_slice(), b"DELUSER", name]);
        }
        changes
    }
}
