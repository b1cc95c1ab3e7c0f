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
use quorate_interop::{Record, Server, linearize, setting, side_by_side};
use quorate_stdx::Rng;

const CONNECTIONS: u64 = 8;
const ROUNDS: usize = 600;
const GROUPS: u64 = 4;

/// The words of a request.
type Command = Vec<String>;

#[derive(Clone, Debug)]
enum Operation {
    One(Command, Reply),
    /// MULTI, the commands, EXEC.
    Transaction(Vec<Command>, Reply),
    /// WATCH and GET, then SET in a transaction. `reply` is that of EXEC.
    Checked {
        key: String,
        read: Reply,
        new: String,
        reply: Reply,
    },
}

const SWAP: &str = "local a, b = redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2]) \
    redis.call('SET', KEYS[1], b or 'none') redis.call('SET', KEYS[2], a or 'none') return {a, b}";

/// The first two keys of a group have strings, and the next two lists.
fn name(group: u64, key: u64) -> String {
    format!("group{group}:key{key}")
}

fn random_command(group: u64, rng: &mut Rng) -> Command {
    let [texts, lists] = [[0, 1], [2, 3]].map(|keys| keys.map(|key| name(group, key)));
    let text = &texts[rng.below(2) as usize];
    let side = rng.below(2) as usize;
    let list = &lists[side];
    let value = &rng.below(1_000).to_string();
    let words: &[&str] = match rng.below(16) {
        0 | 1 => &["GET", text],
        2 => &["SET", text, value],
        3 | 4 => &["INCR", text],
        5 => &["APPEND", text, &value[value.len() - 1..]],
        6 => &["DEL", [text, list][rng.below(2) as usize]],
        7 => &["GETSET", text, value],
        8 => &["MSET", &texts[0], value, &texts[1], value],
        9 => &["MGET", &texts[0], &texts[1]],
        10 => &["RPUSH", list, value],
        11 => &["LPOP", list],
        12 => &["LLEN", list],
        13 => &["LMOVE", list, &lists[1 - side], "LEFT", "RIGHT"],
        14 => &["BLPOP", list, "0.005"],
        _ => &["EVAL", SWAP, "2", &texts[0], &texts[1]],
    };
    words.iter().map(|&word| word.to_owned()).collect()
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

    fn perform(&mut self, command: &Command) -> Reply {
        let int = |number: usize| Reply::Int(number as i64);
        let pair = |one, other| Reply::Array(vec![or_null(one), or_null(other)]);
        let no_integer = || Reply::Error(b"ERR value is not an integer or out of range".to_vec());
        match Vec::from_iter(command.iter().map(String::as_str))[..] {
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
            ["EVAL", SWAP, _, one, other] => {
                let [a, b] = [one, other].map(|key| self.get(key).unwrap_or_else(|| "none".to_owned()));
                // A script sees a missing key as false, which becomes nil in its reply.
                pair(self.set(one, &b), self.set(other, &a))
            }
            _ => panic!("the model lacks {command:?}"),
        }
    }

    fn step(mut self, operation: &Operation) -> Option<State> {
        let fits = match operation {
            Operation::One(command, reply) => *reply == self.perform(command),
            Operation::Transaction(commands, reply) => {
                *reply == Reply::Array(commands.iter().map(|command| self.perform(command)).collect())
            }
            // EXEC may always fail, because another client can have written the watched key, even with the same value.
            Operation::Checked { reply: Reply::Null, .. } => true,
            Operation::Checked { key, read, new, .. } => *read == or_null(self.set(key, new)),
        };
        fits.then_some(self)
    }
}

fn operate(client: &mut Client, group: u64, rng: &mut Rng) -> std::io::Result<Operation> {
    match rng.below(10) {
        0 | 1 => {
            let commands: Vec<Command> = (0..2 + rng.below(2)).map(|_| random_command(group, rng)).collect();
            client.push(&["MULTI"]);
            for command in &commands {
                client.push(command);
            }
            client.push(&["EXEC"]);
            client.flush()?;
            for _ in 0..=commands.len() {
                let reply = client.receive()?;
                assert!(matches!(reply, Reply::Simple(_)), "OK and QUEUED come before EXEC: {reply:?}");
            }
            Ok(Operation::Transaction(commands, client.receive()?))
        }
        2 => {
            let key = name(group, rng.below(2));
            let new = rng.below(1_000).to_string();
            client.call(&["WATCH", &key])?;
            let read = client.call(&["GET", &key])?;
            client.call(&["MULTI"])?;
            client.call(&["SET", &key, &new])?;
            Ok(Operation::Checked { key, read, new, reply: client.call(&["EXEC"])? })
        }
        _ => {
            let command = random_command(group, rng);
            let reply = client.call(&command)?;
            Ok(Operation::One(command, reply))
        }
    }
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
            let operation = operate(&mut client, group, &mut rng).unwrap();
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
