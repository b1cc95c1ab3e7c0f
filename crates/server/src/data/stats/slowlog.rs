//! The log of commands that took longer than `slowlog-log-slower-than`.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_commands::{Args, Flags};
use quorate_config::Config;
use quorate_stdx::UnixMs;

use crate::data::stats::secrets::is_secret;
use crate::data::table::Command;
use crate::os::clock::unix_now;

/// Most arguments to keep of a command.
const MOST_ARGUMENTS: usize = 32;
/// Most bytes to keep of an argument.
const LONGEST_ARGUMENT: usize = 128;

/// The questions that the dashboard and `quorate top` repeat. From their connections, they would displace all other entries.
/// None of them touches data, so no client can hide its work behind that name.
const QUESTIONS: [&str; 10] = [
    "client|list",
    "cluster|info",
    "cluster|nodes",
    "eventlog",
    "hello",
    "info",
    "latency|histogram",
    "ping",
    "pubsub|numsub",
    "slowlog|get",
];

/// The log of slow commands, latest first. Only slow commands and SLOWLOG take its lock.
#[derive(Default)]
pub struct SlowLog(Mutex<List>);

#[derive(Default)]
struct List {
    next: u64,
    entries: VecDeque<Entry>,
    /// Entries of requests that had waited and that the current command has served. They follow that command's own
    /// entry.
    late: Vec<Entry>,
}

impl SlowLog {
    /// The latest entries, at most `most`.
    pub fn latest(&self, config: &Config, most: usize) -> Vec<Entry> {
        let mut list = self.0.lock();
        list.catch_up(longest(config));
        list.entries.iter().take(most).cloned().collect()
    }

    /// Number of entries.
    pub fn len(&self, config: &Config) -> usize {
        let list = self.0.lock();
        (list.entries.len() + list.late.len()).min(longest(config))
    }

    /// Adds the entry of a command, and then those of the requests that the command has served.
    pub fn add(&self, config: &Config, entry: Entry) {
        let mut list = self.0.lock();
        list.push(entry, longest(config));
        list.catch_up(longest(config));
    }

    /// Adds the entry of a request that had waited.
    pub fn add_served(&self, config: &Config, entry: Entry) {
        let mut list = self.0.lock();
        list.late.push(entry);
        if list.late.len() > longest(config) {
            list.catch_up(longest(config));
        }
    }

    pub fn clear(&self) {
        let mut list = self.0.lock();
        list.entries.clear();
        list.late.clear();
    }
}

impl List {
    fn push(&mut self, entry: Entry, most: usize) {
        self.entries.push_front(Entry { id: self.next, ..entry });
        self.next += 1;
        self.entries.truncate(most);
    }

    /// Adds the entries that had to wait for another one.
    fn catch_up(&mut self, most: usize) {
        for entry in std::mem::take(&mut self.late) {
            self.push(entry, most);
        }
    }
}

#[derive(Clone)]
pub struct Entry {
    pub id: u64,
    pub at: UnixMs,
    pub elapsed: Duration,
    /// The shortened request, without secrets.
    pub words: Vec<Vec<u8>>,
    /// The client's address.
    pub address: String,
    /// The client's name.
    pub name: Vec<u8>,
}

/// A client, as an entry names it.
#[derive(Debug, Clone)]
pub struct Sender {
    pub address: String,
    pub name: Vec<u8>,
}

impl Entry {
    /// The entry of a script that has not ended. It has only the command and the script, without keys and values.
    pub fn of_running(words: &[Vec<u8>], elapsed: Duration, Sender { address, name }: Sender) -> Entry {
        let words = words.iter().take(2).map(|word| word[..word.len().min(LONGEST_ARGUMENT)].to_vec()).collect();
        Entry { id: 0, at: unix_now(), elapsed, words, address, name }
    }

    /// The entry of a command; `None` if the log doesn't keep it.
    pub fn of(
        config: &Config,
        command: &Command,
        args: Args<'_>,
        elapsed: Duration,
        Sender { address, name }: Sender,
    ) -> Option<Entry> {
        let is_slow = config.slow_log.slower_than.is_some_and(|limit| elapsed >= limit);
        let is_routine =
            name == quorate_topology::OBSERVER.as_bytes() && QUESTIONS.contains(&command.full_name.as_str());
        let is_kept =
            is_slow && !is_routine && !command.spec.flags.has(Flags::SKIP_SLOWLOG) && config.slow_log.len_max > 0;
        is_kept.then(|| Entry { id: 0, at: unix_now(), elapsed, words: cut(command, args), address, name })
    }
}

/// Most entries to keep.
fn longest(config: &Config) -> usize {
    usize::try_from(config.slow_log.len_max).unwrap_or(usize::MAX)
}

/// Shortens the arguments for the log, and removes secrets.
fn cut(command: &Command, args: Args<'_>) -> Vec<Vec<u8>> {
    let shown = if args.len() > MOST_ARGUMENTS { MOST_ARGUMENTS - 1 } else { args.len() };
    let mut words: Vec<Vec<u8>> = (0..shown)
        .map(|index| {
            let word = args.at(index);
            if is_secret(&command.full_name, args, index) {
                return b"(redacted)".to_vec();
            }
            let Some(more) = word.len().checked_sub(LONGEST_ARGUMENT).filter(|more| *more > 0) else {
                return word.to_vec();
            };
            [&word[..LONGEST_ARGUMENT], format!("... ({more} more bytes)").as_bytes()].concat()
        })
        .collect();
    if shown < args.len() {
        words.push(format!("... ({} more arguments)", args.len() - shown).into_bytes());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::request::dispatch::resolve;

    #[test]
    fn long_requests_are_cut_and_say_by_how_much() {
        let long = vec![b'x'; 200];
        let mut words: Vec<&[u8]> = vec![b"sadd", &long];
        words.resize(40, b"m");
        let args = Args::new(&words);
        let cut = cut(resolve(args).unwrap(), args);
        assert_eq!(cut.len(), 32);
        assert_eq!(cut[31], b"... (9 more arguments)");
        assert_eq!(cut[1], [&long[..128], b"... (72 more bytes)"].concat());
        assert_eq!(super::cut(resolve(Args::new(&words[..32])).unwrap(), Args::new(&words[..32])).len(), 32);
    }
}
