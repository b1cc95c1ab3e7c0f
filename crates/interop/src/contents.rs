//! Reads all that a deployment holds, whatever its shape. It does not rely on `quorate link verify`, which is under test itself.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::Reply;

use crate::router::{text, texts};

/// A description of each key, and one of the functions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Contents(BTreeMap<String, String>);

impl Contents {
    /// `ask` sends lines in one pipeline to the primary with this number. The primaries must allow DEBUG.
    ///
    /// # Errors
    /// Those of `ask`.
    pub fn read(
        primaries: usize,
        ask: impl Fn(usize, &[String]) -> Result<Vec<Reply>, String>,
    ) -> Result<Contents, String> {
        let mut contents = BTreeMap::new();
        let mut functions = BTreeSet::new();
        for primary in 0..primaries {
            let mut replies = ask(primary, &["FUNCTION LIST WITHCODE".into(), "INFO keyspace".into()])?;
            let keyspace = replies.pop().and_then(text);
            let Some(Reply::Array(libraries)) = replies.pop() else {
                return Err("FUNCTION LIST answers with no list".to_owned());
            };
            functions.insert(BTreeSet::from_iter(libraries.into_iter().map(texts)));
            let keyspace = keyspace.unwrap_or_default();
            for (db, _) in keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')) {
                let select = format!("SELECT {db}");
                let keys = texts(ask(primary, &[select.clone(), "KEYS *".into()])?.remove(1));
                // Larger portions would hold a server up for longer than its lease.
                for keys in keys.chunks(100) {
                    let mut lines = vec![select.clone(), format!("DEBUG DIGEST-VALUE {}", keys.join(" "))];
                    lines.extend(keys.iter().map(|key| format!("PEXPIRETIME {key}")));
                    let mut replies = ask(primary, &lines)?;
                    for ((key, expiry), digest) in keys.iter().zip(replies.split_off(2)).zip(texts(replies.remove(1))) {
                        contents.insert(format!("{key} in database {db}"), format!("{digest} with expiry {expiry:?}"));
                    }
                }
            }
        }
        contents.insert("the code of the functions".to_owned(), format!("{functions:?}"));
        Ok(Contents(contents))
    }

    /// Compares a restore or a standby with this original.
    ///
    /// # Errors
    /// The first difference.
    pub fn compare(&self, copy: &Contents) -> Result<(), String> {
        let original = &self.0;
        let copy = &copy.0;
        let differs = |name: &&String| original.get(*name) != copy.get(*name);
        let differing: BTreeSet<&String> = original.keys().chain(copy.keys()).filter(differs).collect();
        let Some(first) = differing.first() else { return Ok(()) };
        let [wanted, found] = [original, copy].map(|contents| contents.get(*first).map_or("absent", String::as_str));
        Err(format!("{} of {} items differ: {first} is {found} instead of {wanted}", differing.len(), original.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_may_neither_lack_nor_add_nor_change_a_key() {
        let [one, other] = ["1", "2"].map(|value| Contents([("k".to_owned(), value.to_owned())].into()));
        assert_eq!(one.compare(&one), Ok(()));
        assert!(one.compare(&other).unwrap_err().ends_with("k is 2 instead of 1"));
        assert!(one.compare(&Contents::default()).is_err() && Contents::default().compare(&one).is_err());
    }
}
