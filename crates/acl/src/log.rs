//! The log of denied requests (ACL LOG), the latest first. Equal denials within a minute share an entry.

use std::collections::VecDeque;

/// Maximum length of a logged key, channel or user name, in bytes. The denied client chooses these texts.
const LONGEST: usize = 1024;
/// Maximum time between equal denials that share an entry, in milliseconds.
const SAME_WITHIN: u64 = 60_000;

/// The number of latest entries among which an equal denial is searched.
const SEARCHED: usize = 128;

/// The reason for a denial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Reason {
    Auth,
    Command,
    Key,
    Channel,
}

impl Reason {
    /// The name in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Auth => "auth",
            Reason::Command => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
        }
    }
}

/// The place where a request was denied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Context {
    /// Outside of transactions and scripts.
    TopLevel,
    /// In a transaction.
    Multi,
    /// In a script.
    Lua,
}

impl Context {
    /// The name in ACL LOG.
    pub fn name(self) -> &'static str {
        match self {
            Context::TopLevel => "toplevel",
            Context::Multi => "multi",
            Context::Lua => "lua",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Number of the entry, counted from 0 since the server started.
    pub id: u64,
    /// The number of equal denials.
    pub count: u64,
    pub reason: Reason,
    pub context: Context,
    /// The command, the key or the channel.
    pub object: Vec<u8>,
    /// The name of the denied user.
    pub user: Vec<u8>,
    /// The client of the latest denial, as in CLIENT LIST.
    pub client: String,
    /// Time of the first denial, in milliseconds since 1970.
    pub created: u64,
    /// Time of the latest denial, in milliseconds since 1970.
    pub updated: u64,
}

/// The log, and the counters for INFO.
#[derive(Debug, Default)]
pub struct Log {
    entries: VecDeque<Entry>,
    next: u64,
    counts: [u64; 4],
}

impl Log {
    /// Adds a denial at `now`, in milliseconds since 1970. Keeps the latest `most` entries.
    pub fn note(
        &mut self,
        (reason, context): (Reason, Context),
        object: &[u8],
        user: &[u8],
        client: String,
        now: u64,
        most: usize,
    ) {
        self.counts[reason as usize] += 1;
        let [object, user] = [object, user].map(|text| &text[..text.len().min(LONGEST)]);
        let is_same = |entry: &Entry| {
            (entry.reason, entry.context) == (reason, context)
                && entry.object == object
                && entry.user == user
                && now.saturating_sub(entry.updated) <= SAME_WITHIN
        };
        let same = self.entries.iter().take(SEARCHED).position(is_same).and_then(|place| self.entries.remove(place));
        let entry = match same {
            Some(entry) => Entry { count: entry.count + 1, client, updated: now, ..entry },
            None => {
                let id = self.next;
                self.next += 1;
                let object = object.to_vec();
                let user = user.to_vec();
                Entry { id, count: 1, reason, context, object, user, client, created: now, updated: now }
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(most);
    }

    /// The latest entry comes first.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }

    /// Removes the entries, but keeps the counters.
    pub fn reset(&mut self) {
        self.entries.clear();
    }

    /// The number of denials for this reason.
    pub fn count(&self, reason: Reason) -> u64 {
        self.counts[reason as usize]
    }

    /// Sets the counters to zero (CONFIG RESETSTAT).
    pub fn reset_counts(&mut self) {
        self.counts = [0; 4];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(log: &mut Log, object: &str, now: u64) {
        log.note((Reason::Key, Context::TopLevel), object.as_bytes(), b"u", format!("at {now}"), now, 2);
    }

    fn shown(log: &Log) -> Vec<(u64, u64, String, String)> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        log.entries().map(|entry| (entry.id, entry.count, text(&entry.object), entry.client.clone())).collect()
    }

    #[test]
    fn the_same_within_a_minute_is_one_entry_and_comes_first() {
        let mut log = Log::default();
        note(&mut log, "a", 0);
        note(&mut log, "b", 1);
        note(&mut log, "a", 60_000);
        assert_eq!(shown(&log), [(0, 2, "a".into(), "at 60000".into()), (1, 1, "b".into(), "at 1".into())]);
        note(&mut log, "a", 120_001);
        assert_eq!(shown(&log), [(2, 1, "a".into(), "at 120001".into()), (0, 2, "a".into(), "at 60000".into())]);
        assert_eq!((log.count(Reason::Key), log.count(Reason::Auth)), (4, 0));
    }

    #[test]
    fn of_what_is_asked_for_no_more_is_kept_than_helps() {
        let mut log = Log::default();
        note(&mut log, &"x".repeat(LONGEST + 1), 0);
        assert_eq!(log.entries().next().unwrap().object.len(), LONGEST);
    }
}
