//! Sends random commands over many connections and all network threads. The history of each group of keys must be
//! linearizable.
//!
//! The keys of a group have different slots, so commands, transactions and scripts with two of them need two locks. No
//! operation uses two groups, so each is checked alone. `QUORATE_SEED` repeats the choice of the commands, but not the
//! timing of the threads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_client::{Client, Reply};
use quorate_interop::{Record, Server, Talk, items, linearize, setting, side_by_side};
use quorate_stdx::Rng;

const CONNECTIONS: u64 = 8;
const ROUNDS: usize = 600;
const GROUPS: u64 = 4;

/// Commands that must take effect at one moment, with their replies.
type Operation = Vec<(String, Reply)>;

const SWAP: &str = "local a, b = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2]) \
    redis.call('SET', KEYS[1], b or 'none') redis.call('SET', KEYS[2], a or 'none') return {a, b}";

/// The first two keys of a group have strings, and the next two lists.
fn name(group: u64, key: u64) -> String {
    format!("group{group}:key{key}")
}

fn random_command(group: u64, rng: &mut Rng) -> String {
    let [first, second] = [0, 1].map(|key| name(group, key));
    let text = name(group, rng.below(2));
    let side = rng.below(2);
    let list = name(group, 2 + side);
    let value = rng.below(1_000);
    match rng.below(16) {
        0 | 1 => format!("GET {text}"),
        2 => format!("SET {text} {value}"),
        3 | 4 => format!("INCR {text}"),
        5 => format!("APPEND {text} {}", value % 10),
        6 => format!("DEL {}", name(group, rng.below(4))),
        7 => format!("GETSET {text} {value}"),
        8 => format!("MSET {first} {value} {second} {value}"),
        9 => format!("MGET {first} {second}"),
        10 => format!("RPUSH {list} {value}"),
        11 => format!("LPOP {list}"),
        12 => format!("LLEN {list}"),
        13 => format!("LMOVE {list} {} LEFT RIGHT", name(group, 3 - side)),
        14 => format!("BLPOP {list} 0.005"),
        _ => format!("EVAL {} 2 {first} {second}", SWAP.replace(' ', "\t")),
    }
}

/// The model of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    texts: BTreeMap<String, String>,
    /// As in Redis, an empty list does not exist.
    lists: BTreeMap<String, VecDeque<String>>,
}

fn or_null(text: Option<String>) -> Reply {
    text.map_or(Reply::Null, |text| Reply::Bulk(text.into()))
}

impl State {
    fn get(&self, key: &str) -> Option<String> {
        self.texts.get(key).cloned()
    }

    /// Returns the old value.
    fn set(&mut self, key: &str, value: &str) -> Option<String> {
        self.texts.insert(key.to_owned(), value.to_owned())
    }

    /// Returns the new length.
    fn push(&mut self, list: &str, item: &str) -> usize {
        let items = self.lists.entry(list.to_owned()).or_default();
        items.push_back(item.to_owned());
        items.len()
    }

    fn pop(&mut self, list: &str) -> Option<String> {
        let first = self.lists.get_mut(list)?.pop_front();
        self.lists.retain(|_, items| !items.is_empty());
        first
    }

    fn incr(&mut self, key: &str) -> Option<i64> {
        let text = self.texts.entry(key.to_owned()).or_insert_with(|| "0".to_owned());
        let new = text.parse::<i64>().ok().filter(|old| old.to_string() == *text)?.checked_add(1)?;
        *text = new.to_string();
        Some(new)
    }

    fn perform(&mut self, command: &str) -> Reply {
        let int = |number: usize| Reply::Int(number as i64);
        let pair = |one, other| Reply::Array(vec![or_null(one), or_null(other)]);
        let no_integer = || Reply::Error(b"ERR value is not an integer or out of range".to_vec());
        match Vec::from_iter(command.split(' '))[..] {
            ["GET", key] => or_null(self.get(key)),
            ["MGET", one, other] => pair(self.get(one), self.get(other)),
            ["SET" | "MSET", ref pairs @ ..] => {
                for pair in pairs.chunks(2) {
                    self.set(pair[0], pair[1]);
                }
                Reply::Simple(b"OK".to_vec())
            }
            ["INCR", key] => self.incr(key).map_or_else(no_integer, Reply::Int),
            ["APPEND", key, value] => {
                let text = self.texts.entry(key.to_owned()).or_default();
                text.push_str(value);
                int(text.len())
            }
            ["DEL", key] => int(usize::from(self.texts.remove(key).is_some() || self.lists.remove(key).is_some())),
            ["GETSET", key, value] => or_null(self.set(key, value)),
            ["RPUSH", list, item] => int(self.push(list, item)),
            ["LPOP", list] => or_null(self.pop(list)),
            ["LLEN", list] => int(self.lists.get(list).map_or(0, VecDeque::len)),
            ["LMOVE", from, to, "LEFT", "RIGHT"] => or_null(self.pop(from).inspect(|item| _ = self.push(to, item))),
            ["BLPOP", list, _] => self.pop(list).map_or(Reply::Null, |item| pair(Some(list.to_owned()), Some(item))),
            ["EVAL", _, _, one, other] => {
                let [a, b] = [one, other].map(|key| self.get(key).unwrap_or_else(|| "none".to_owned()));
                // A script sees a missing key as false, which becomes nil in its reply.
                pair(self.set(one, &b), self.set(other, &a))
            }
            _ => panic!("the model lacks {command:?}"),
        }
    }

    fn step(mut self, operation: &Operation) -> Option<State> {
        for (command, reply) in operation {
            if self.perform(command) != *reply {
                return None;
            }
        }
        Some(self)
    }
}

fn operate(client: &mut Client, group: u64, rng: &mut Rng) -> Operation {
    match rng.below(10) {
        0 | 1 => {
            let commands = Vec::from_iter((0..2 + rng.below(2)).map(|_| random_command(group, rng)));
            client.send(&format!("MULTI; {}; EXEC", commands.join("; ")));
            assert_eq!(client.hear(), "OK");
            for command in &commands {
                assert_eq!(client.hear(), "QUEUED", "{command}");
            }
            results(commands, &client.receive().unwrap())
        }
        2 => {
            let key = name(group, rng.below(2));
            let get = format!("GET {key}");
            let set = format!("SET {key} {}", rng.below(1_000));
            client.order(&format!("WATCH {key}"));
            let read = client.reply(&get);
            client.converse(&[("MULTI", "OK"), (&set, "QUEUED")]);
            match client.reply("EXEC") {
                // EXEC may always fail, because another client can have written the watched key, even with the same value.
                Reply::Null => Vec::new(),
                replies => [vec![(get, read)], results(vec![set], &replies)].concat(),
            }
        }
        _ => {
            let command = random_command(group, rng);
            vec![(command.clone(), client.reply(&command))]
        }
    }
}

/// Pairs the commands of a transaction with the reply to EXEC.
fn results(commands: Vec<String>, replies: &Reply) -> Operation {
    assert_eq!(items(replies).len(), commands.len(), "{commands:?}: {replies:?}");
    commands.into_iter().zip(items(replies).to_vec()).collect()
}

fn record(server: &Server, seed: u64) -> [Vec<Record<Operation>>; GROUPS as usize] {
    let clock = AtomicU64::new(0);
    let histories = [(); GROUPS as usize].map(|()| Mutex::new(Vec::new()));
    side_by_side(0..CONNECTIONS, |number| {
        let mut rng = Rng::new(seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut client = server.connect();
        for _ in 0..ROUNDS {
            let group = rng.below(GROUPS);
            let called = clock.fetch_add(1, Ordering::SeqCst);
            let operation = operate(&mut client, group, &mut rng);
            let returned = clock.fetch_add(1, Ordering::SeqCst);
            histories[group as usize].lock().unwrap().push(Record { called, returned, operation });
        }
    });
    histories.map(|history| history.into_inner().unwrap())
}

#[test]
fn what_many_connections_see_could_have_happened_one_after_the_other() {
    let server = Server::start(&["--network-threads", "4"]);
    let seed = setting("QUORATE_SEED", std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos() as u64);
    println!("QUORATE_SEED={seed}");
    for (number, history) in (0..).zip(record(&server, seed)) {
        assert!(history.len() > 100, "group {number} has too few operations");
        if let Err(longest) = linearize(&history, State::step) {
            explain(&history, &longest);
            panic!("the history of group {number} is not linearizable (QUORATE_SEED={seed})");
        }
    }
}

fn explain(history: &[Record<Operation>], longest: &[usize]) {
    let state = longest.iter().map(|index| &history[*index].operation).try_fold(State::default(), State::step);
    println!("{} of {} operations have a valid order; then the state is {state:?}", longest.len(), history.len());
    let show = |indexes: &[usize]| String::from_iter(indexes.iter().map(|index| format!("\n  {:?}", history[*index])));
    println!("the last of them:{}", show(&longest[longest.len().saturating_sub(5)..]));
    let mut rest: Vec<usize> = (0..history.len()).filter(|index| !longest.contains(index)).collect();
    rest.sort_by_key(|&index| history[index].returned);
    println!("candidates for the next one:{}", show(&rest[..rest.len().min(8)]));
}
