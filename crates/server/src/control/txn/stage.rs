//! Runs the commands of a spanning request over what its attempt has fetched, and collects their writes.
//!
//! A small key is a copy in a keyspace of the runner's own. For a large key, the stage has the replies of the commands that its owner
//! has tried. They count only if the run sends the same commands in the same order.
//!
//! A run that lacks a key or a reply is *dry* from there on. It goes on as if the key did not exist, only to learn what else the
//! request needs. Its result is never used.

mod databases;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_commands::{Args, Origin, keys_of_patterns};
use quorate_formats::dump;
use quorate_formats::rdb::{Checksums, ReadOptions, Sanitize};
use quorate_keyspace::{Db, Entry, SlotSet};
use quorate_resp::{Protocol, Reply, parse_reply};
use quorate_stdx::UnixMs;
use quorate_txn::Piece;

pub(super) use self::databases::Catalog;
use self::databases::Databases;
use super::query::{BYTES_MAX, Key, REPLY_TOO_LONG, Step, TOO_LARGE, Value, Version};
use super::{split, store};
use crate::data::forward::spanning;
use crate::data::request::call::{self, After, Cx, write_error};
use crate::data::request::route::named_destination;
use crate::data::request::table::{Command, Runner};

/// A script may go on for this time after its run has become dry. It may be in a loop that only real data would end.
const DRY_TIME: Duration = Duration::from_millis(10);

pub(super) type Known = BTreeMap<Key, (Version, Value)>;

/// A message that is published after the commit.
pub(super) struct Message {
    pub(super) channel: Vec<u8>,
    pub(super) payload: Vec<u8>,
    pub(super) is_sharded: bool,
}

/// The state of one run.
#[derive(Default)]
pub(super) struct Run {
    pub(super) known: Known,
    pub(super) catalog: Catalog,
    databases: Databases,
    seed: u32,
    /// The commands so far on each key that is no copy.
    pub(super) steps: BTreeMap<Key, Vec<Step>>,
    /// The keys that must be fetched, each with whether it must come as a copy.
    pub(super) missing: BTreeMap<Key, bool>,
    /// The keys that may be in the runner's keyspace.
    installed: BTreeSet<Key>,
    pub(super) writes: Vec<Piece>,
    written: u64,
    pub(super) messages: Vec<Message>,
    /// The request fails with this error, and changes nothing.
    pub(super) failure: Option<Vec<u8>>,
    dry_since: Option<Instant>,
}

pub(super) struct Stage {
    pub(super) run: Mutex<Run>,
    pub(super) deadline: Instant,
    pub(super) seed: u32,
}

impl call::Stage for Stage {
    fn run(&self, cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>, origin: Origin) {
        let name = command.spec.name;
        match command.runner {
            _ if databases::takes(command) => self.run.lock().run_on_databases(cx, command, args),
            Runner::Data(_) if !command.spec.keys.is_empty() => self.run.lock().run(cx, command, args),
            Runner::Server(_) if matches!(name, "publish" | "spublish") => {
                let (channel, payload, is_sharded) = (args.at(1).to_vec(), args.at(2).to_vec(), name == "spublish");
                let count = cx.data.pubsub.receivers(&channel, is_sharded);
                self.run.lock().messages.push(Message { channel, payload, is_sharded });
                cx.reply().count(count);
            }
            Runner::Server(run) if is_script(command) || is_repeatable(command, args) => {
                if is_script(command) {
                    let mut state = self.run.lock();
                    command.spec.keys_of(args).for_each(|key| state.name(Key::new(cx.session.db, key)));
                }
                let start = cx.out.len();
                let outer = (std::mem::replace(&mut cx.command, command), std::mem::replace(&mut cx.origin, origin));
                if let Err(error) = run(cx, args) {
                    write_error(cx.out, start, &error, &cx.local.stats);
                } else if name.starts_with("wait") {
                    // No replica and no file has the writes of a transaction before its end.
                    cx.out.truncate(start);
                    cx.out.extend_from_slice(if name == "wait" { b":0\r\n" } else { b"*2\r\n:0\r\n:0\r\n" });
                }
                (cx.command, cx.origin) = outer;
                cx.local.after = After::Nothing;
            }
            _ => {
                let name = command.full_name.to_uppercase();
                self.run
                    .lock()
                    .fail(format!("ERR {name} can't be part of a request on several shards. Nothing was done"));
                cx.reply().null();
            }
        }
    }

    fn must_stop(&self) -> bool {
        let mut run = self.run.lock();
        if Instant::now() >= self.deadline {
            run.failure
                .get_or_insert(b"ERR A script on several shards may run for 4 seconds. Nothing was done".to_vec());
        }
        run.failure.is_some() || run.dry_since.is_some_and(|since| since.elapsed() >= DRY_TIME)
    }

    fn random_seed(&self) -> u32 {
        self.seed
    }
}

/// Whether a command of the server may run any number of times, and needs neither real keys nor the client's own session.
fn is_repeatable(command: &Command, args: Args<'_>) -> bool {
    let only_reports = match command.full_name.split_once('|').unwrap_or((&command.full_name, "")) {
        ("debug", _) => return args.is(1, "PROTOCOL") || args.is(1, "SLEEP"),
        ("ping" | "echo" | "select" | "time" | "unwatch" | "readonly" | "readwrite" | "wait" | "waitaof", _) => {
            return true;
        }
        (_, "reset" | "purge") => false,
        ("command" | "lastsave" | "latency" | "lolwut" | "memory" | "pubsub" | "slowlog", _) | (_, "help") => true,
        ("script", "load" | "exists") | ("function", "list" | "stats" | "dump") | ("config", "get") => true,
        ("acl", "cat" | "genpass" | "getuser" | "list" | "users") => true,
        _ => false,
    };
    // The runner has exclusive access only to its copies.
    only_reports && !command.spec.needs_exclusive(args)
}

fn is_script(command: &Command) -> bool {
    command.spec.name.starts_with("eval") || command.spec.name.starts_with("fcall")
}

impl Run {
    pub(super) fn new(known: Known, catalog: Catalog, seed: u32) -> Run {
        Run { known, catalog, seed, ..Run::default() }
    }

    /// The databases of the runner's keyspace that may have keys.
    pub(super) fn filled_databases(&self) -> BTreeSet<u16> {
        self.installed.iter().map(|key| key.db).chain(self.databases.swapped.iter().copied()).collect()
    }

    /// A failure of a dry run means nothing: real data may lead elsewhere.
    pub(super) fn fail(&mut self, error: impl Into<Vec<u8>>) {
        if self.dry_since.is_none() {
            self.failure.get_or_insert(error.into());
        }
    }

    /// Has a key fetched if it is not known yet.
    fn name(&mut self, key: Key) {
        if !self.known.contains_key(&key) && !self.is_copy(&key) {
            self.lack(key, false);
        }
    }

    fn lack(&mut self, key: Key, needs_copy: bool) {
        *self.missing.entry(key).or_default() |= needs_copy;
        self.become_dry();
    }

    fn become_dry(&mut self) {
        self.dry_since.get_or_insert_with(Instant::now);
    }

    fn is_copy(&self, key: &Key) -> bool {
        self.databases.flushed.contains(&key.db)
            || matches!(self.known.get(key), Some((_, Value::Absent | Value::Copy { .. })))
    }

    /// Runs a command on one key as a part of another one, and returns its reply.
    fn step(&mut self, cx: &mut Cx<'_, '_>, words: &[&[u8]]) -> Vec<u8> {
        let (args, start) = (Args::new(words), cx.out.len());
        // A step has some of the client's arguments, which may be too few.
        match crate::data::request::dispatch::resolve(args) {
            Ok(command) => self.run(cx, command, args),
            Err(error) => write_error(cx.out, start, &error, &cx.local.stats),
        }
        let is_cut = cx.out.len() > cx.limit;
        let reply = cx.out.split_off(start);
        if is_cut {
            self.fail(REPLY_TOO_LONG);
            return Vec::new();
        }
        reply
    }

    /// The keys to which the patterns of a SORT lead.
    fn reached_keys(&mut self, cx: &mut Cx<'_, '_>, args: Args<'_>) -> Vec<Key> {
        let reply = self.step(cx, &[b"SORT_RO", args.at(1), b"BY", b"nosort"]);
        let Ok(Some((Reply::Array(elements), _))) = parse_reply(&reply) else { return Vec::new() };
        let texts =
            elements.iter().filter_map(|element| if let Reply::Bulk(text) = element { Some(&**text) } else { None });
        keys_of_patterns(args, texts).into_iter().map(|name| Key { db: cx.session.db.0, name }).collect()
    }

    fn run(&mut self, cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>) {
        let mut keys: BTreeSet<Key> = command.spec.keys_of(args).map(|key| Key::new(cx.session.db, key)).collect();
        let destination = named_destination(command.spec, args).and_then(|(db, key)| {
            let db = quorate_values::parse_i64(db).and_then(|db| u16::try_from(db).ok())?;
            (usize::from(db) < cx.data.space.databases()).then(|| Key::new(Db(db), key))
        });
        keys.extend(destination);
        let reaches = spanning::has_patterns(command, args);
        if reaches {
            keys.extend(self.reached_keys(cx, args));
        }
        for key in &keys {
            self.refuse_if_swapped(key.db);
            self.name(key.clone());
        }
        let elsewhere: Vec<Key> = keys.iter().filter(|key| !self.is_copy(key)).cloned().collect();
        match &elsewhere[..] {
            [] => {}
            [key] if keys.len() == 1 && !reaches => {
                if self.replay(cx, key, args) {
                    return;
                }
            }
            _ => {
                let (protocol, limit) = (cx.session.protocol, cx.limit);
                let step = &mut |words: &[&[u8]]| {
                    let reply = self.step(cx, words);
                    // The replies of all steps are kept until the last one.
                    cx.limit = cx.limit.saturating_sub(reply.len());
                    reply
                };
                let reply = split::run(command.spec, args, protocol, step);
                cx.limit = limit;
                if let Some(reply) = reply {
                    return cx.reply().raw(&reply);
                }
                elsewhere.into_iter().for_each(|key| self.lack(key, true));
            }
        }
        self.run_on_copies(cx, command, args, keys);
    }

    /// Answers a command on a large key with the reply that its owner has got. Returns false if there is none.
    fn replay(&mut self, cx: &mut Cx<'_, '_>, key: &Key, args: Args<'_>) -> bool {
        let words = args.words().iter().map(|word| word.to_vec()).collect();
        let step = Step { words, is_resp3: cx.session.protocol == Protocol::Resp3 };
        let steps = self.steps.entry(key.clone()).or_default();
        let tried = match self.known.get(key) {
            Some((_, Value::Tried { steps: tried })) => tried.get(steps.len()),
            _ => None,
        };
        // A dry run takes the reply to the same command with other arguments for a guess.
        let tried = tried.filter(|tried| tried.step.words[0] == step.words[0] && tried.step.is_resp3 == step.is_resp3);
        let writes = tried.filter(|tried| tried.step == step).map(|tried| tried.writes.clone());
        let has_reply = tried.inspect(|tried| cx.reply().raw(&tried.reply)).is_some();
        steps.push(step);
        match writes {
            Some(writes) => self.add_writes(writes),
            None => self.lack(key.clone(), false),
        }
        has_reply
    }

    fn run_on_copies(&mut self, cx: &mut Cx<'_, '_>, command: &'static Command, args: Args<'_>, keys: BTreeSet<Key>) {
        let mut view = cx.access.view(SlotSet::None, cx.scope);
        let limits = cx.local.published.settings.limits;
        let options = ReadOptions { limits, sanitize: Sanitize::No, checksums: Checksums::Ignore };
        for key in keys {
            if self.installed.insert(key.clone())
                && !self.databases.flushed.contains(&key.db)
                && let Some((_, Value::Copy { payload, expiry })) = self.known.get(&key)
            {
                let Ok(value) = dump::decode(payload, &options) else {
                    self.failure = Some(b"ERR This node can't read a key of another shard. Nothing was done".to_vec());
                    continue;
                };
                let mut entry = Entry::new(&key.name, value);
                entry.set_expiry(expiry.map(UnixMs));
                view.insert(Db(key.db), entry);
            }
        }
        view.take_notices();
        match store::run_for_writes(
            &mut view,
            cx.local,
            (command, args),
            (cx.session.db, cx.session.protocol, cx.origin),
            (cx.out, cx.limit),
        ) {
            Some(writes) => self.add_writes(writes),
            None => self.fail(format!(
                "ERR {} can't use keys of several shards. Nothing was done",
                command.full_name.to_uppercase()
            )),
        }
    }

    fn add_writes(&mut self, writes: Vec<Piece>) {
        if self.dry_since.is_some() {
            return;
        }
        self.written += writes.iter().map(|write| write.bytes.len() as u64).sum::<u64>();
        self.writes.extend(writes);
        if self.written > BYTES_MAX {
            self.fail(TOO_LARGE);
        }
    }
}
