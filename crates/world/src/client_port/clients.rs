//! The clients of the client port: their connections, their requests, and the meaning of the keys that their writes create.
//!
//! A *topic* is a counter and a queue in one range of slots. Each run of a write creates a new key in that range. So a second run
//! shows, and snapshots, files and slot moves need not know topics.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_cluster::SLOTS;
use quorate_gateway::{PipelineOrder, ShareRecord};
use quorate_resp::{Reply, encode_request, parse_reply};

use crate::keys::{Key, Keys, slot_of};

pub(crate) const TOPICS: usize = 6;

/// Two topics begin in each of three shards. No topic has the first, the middle or the last slot.
pub(crate) fn slots_of(topic: usize) -> Range<u16> {
    let first = SLOTS / TOPICS as u16 * topic as u16 + 100;
    first..first + 256
}

/// Each reply is an integer, or begins with one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    Get,
    Incr,
    /// The element is the id of the request.
    Push,
    /// Blocks without a timeout.
    Pop,
    /// A transaction of `Incr` and `Push`. The client sends `Multi` and `Queued` before it.
    Exec,
    /// EVALSHA of the topic's script. If the counter is odd, it increments it twice. Otherwise it returns 0.
    Script,
    Multi,
    Queued,
    Watch,
    Wait,
    /// Each change of a counter publishes the id of its request on the channel of its topic.
    Subscribe,
    Unsubscribe,
    /// Ends a transaction of two `Incr` on several shards. The world has no coordinator, so it aborts one that forms no shares.
    SpanningExec,
}

/// The place of an `Incr` in a transaction on several shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Half {
    First,
    Second,
}

impl Command {
    const ALL: [Command; 13] = {
        use Command::*;
        [Get, Incr, Push, Pop, Exec, Script, Multi, Queued, Watch, Wait, Subscribe, Unsubscribe, SpanningExec]
    };

    /// The name of a command is one letter.
    pub(crate) fn named(name: &[u8]) -> Command {
        Command::ALL[usize::from(name[0] - b'a')]
    }

    /// Whether the primary's own gateway runs it without a remote session.
    pub(crate) fn has_local_path(self) -> bool {
        matches!(self, Command::Get | Command::Incr)
    }

    pub(crate) fn publishes(self) -> bool {
        matches!(self, Command::Incr | Command::Exec | Command::Script)
    }

    pub(crate) fn has_written(self, reply: usize) -> bool {
        match self {
            Command::Script => reply > 0,
            Command::Incr | Command::Push | Command::Pop | Command::Exec => true,
            _ => false,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// Its index in [`Clients::calls`].
    pub(crate) id: usize,
    pub(crate) topic: usize,
    pub(crate) command: Command,
}

impl Request {
    /// A topic's number is the name of its keys and of its channel.
    fn encode(self, out: &mut Vec<u8>) {
        let words =
            [vec![b'a' + self.command as u8], self.topic.to_string().into_bytes(), self.id.to_string().into_bytes()];
        let has_only_names = matches!(self.command, Command::Watch | Command::Subscribe | Command::Unsubscribe);
        encode_request(out, if has_only_names { &words[..2] } else { &words });
    }

    pub(crate) fn decode(words: &[&[u8]]) -> Request {
        Request {
            command: Command::named(words[0]),
            topic: number(words[1]),
            id: words.get(2).map_or(0, |id| number(id)),
        }
    }
}

pub(crate) fn number(word: &[u8]) -> usize {
    word.iter().fold(0, |number, digit| 10 * number + usize::from(digit - b'0'))
}

pub(crate) fn topic_of(key: Key) -> Option<usize> {
    (0..TOPICS).find(|topic| slots_of(*topic).contains(&slot_of(key)))
}

/// One subscription of a connection, from its confirmation on.
#[derive(Debug)]
pub(crate) struct Subscription {
    /// The ids of its `Subscribe`, and of its `Unsubscribe` once that is confirmed.
    pub(crate) first_call: usize,
    pub(crate) last_call: Option<usize>,
    /// The ids of the requests whose messages have come.
    pub(crate) heard: Vec<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Waiting,
    Answered(usize),
    /// EXEC has found a watched key changed.
    Aborted,
    /// LOADING
    Refused,
    /// A gateway that stops has closed the connection. That promises that the request has not run.
    Drained,
    /// The gateway has closed the connection, or has died.
    Unknown,
    /// The client has closed the connection while its gateway stood still.
    GivenUp {
        wakes_at: u64,
    },
}

/// A request as its client sees it.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) request: Request,
    pub(crate) connection: usize,
    pub(crate) sent_at: u64,
    pub(crate) ended_at: u64,
    pub(crate) fate: Fate,
    pub(crate) half: Option<Half>,
}

/// One run of a write. It survives if its key does.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    key: Key,
    pub(crate) request: Request,
    pub(crate) at: u64,
    /// Counts the runs of all topics.
    pub(crate) serial: usize,
}

/// A topic on one plain server.
#[derive(Default)]
pub(crate) struct Values {
    pub(crate) counter: usize,
    pub(crate) queue: VecDeque<usize>,
}

impl Values {
    /// `None` if the request blocks.
    pub(crate) fn run(&mut self, request: Request) -> Option<usize> {
        match request.command {
            Command::Get => Some(self.counter),
            Command::Incr => {
                self.counter += 1;
                Some(self.counter)
            }
            Command::Push => {
                self.queue.push_back(request.id);
                Some(self.queue.len())
            }
            Command::Pop => self.queue.pop_front(),
            Command::Exec => {
                self.counter += 1;
                self.queue.push_back(request.id);
                Some(self.counter)
            }
            Command::Script if self.counter.is_multiple_of(2) => Some(0),
            Command::Script => {
                self.counter += 2;
                Some(self.counter)
            }
            other => unreachable!("{other:?} uses no value"),
        }
    }
}

pub(crate) struct Connection {
    pub(crate) host: usize,
    /// The ids of the requests without a reply.
    pub(crate) awaited: VecDeque<usize>,
    pub(crate) is_closed: bool,
    /// The gateway has closed it, although it goes on serving.
    pub(crate) is_dropped: bool,
    /// The index of its subscription to each topic.
    pub(crate) subscriptions: BTreeMap<usize, usize>,
    /// The counter of each topic that it has read and not heard of since. `None` if it doesn't cache.
    pub(crate) cache: Option<BTreeMap<usize, usize>>,
}

#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) connections: Vec<Connection>,
    pub(crate) calls: Vec<Call>,
    /// The requests in the sockets of each host.
    pub(crate) unread: BTreeMap<usize, Vec<Request>>,
    pub(crate) subscriptions: Vec<Subscription>,
    /// For the last run of each request with a message: the connections that PUBLISH would count.
    pub(crate) counted: BTreeMap<usize, Vec<usize>>,
    pub(crate) runs: [Vec<Run>; TOPICS],
    pub(crate) share_records: Vec<LoggedRecord>,
    /// The next key of each topic is at least this one.
    least_keys: [Key; TOPICS],
    pub(crate) order: PipelineOrder,
}

/// A record of a share. It survives if its key does.
pub(crate) struct LoggedRecord {
    pub(crate) key: Key,
    pub(crate) topic: usize,
    pub(crate) at: u64,
    pub(crate) record: ShareRecord,
}

impl Clients {
    pub(crate) fn connect(&mut self, host: usize) -> usize {
        self.connections.push(Connection {
            host,
            awaited: VecDeque::new(),
            is_closed: false,
            is_dropped: false,
            subscriptions: BTreeMap::new(),
            cache: None,
        });
        self.connections.len() - 1
    }

    pub(crate) fn send(&mut self, now: u64, connection: usize, topic: usize, command: Command) {
        let request = Request { id: self.calls.len(), topic, command };
        let fate = Fate::Waiting;
        self.calls.push(Call { request, connection, sent_at: now, ended_at: u64::MAX, fate, half: None });
        let connection = &mut self.connections[connection];
        connection.awaited.push_back(request.id);
        self.unread.entry(connection.host).or_default().push(request);
    }

    pub(crate) fn send_transaction(&mut self, now: u64, connection: usize, topics: [usize; 2]) {
        for (topic, half) in topics.into_iter().zip([Half::First, Half::Second]) {
            self.send(now, connection, topic, Command::Incr);
            self.calls.last_mut().expect("it was just sent").half = Some(half);
        }
    }

    /// The other half of a transaction on several shards.
    pub(crate) fn other_half(&self, call: &Call) -> Option<&Call> {
        let id = call.request.id;
        Some(&self.calls[if call.half? == Half::First { id + 1 } else { id - 1 }])
    }

    /// Appends the bytes that a client sends for a request.
    pub(crate) fn write(&self, request: Request, out: &mut Vec<u8>) {
        let half = self.calls[request.id].half;
        if half == Some(Half::First) {
            Request { command: Command::Multi, ..request }.encode(out);
        }
        if request.command == Command::Exec {
            Request { command: Command::Multi, ..request }.encode(out);
            Request { command: Command::Queued, ..request }.encode(out);
        }
        request.encode(out);
        if half == Some(Half::Second) {
            Request { command: Command::SpanningExec, ..request }.encode(out);
        }
    }

    /// Takes whole replies and messages.
    pub(crate) fn read(&mut self, now: u64, connection: usize, mut bytes: &[u8]) -> Result<(), String> {
        while !self.connections[connection].is_closed
            && let Some((reply, len)) = parse_reply(bytes).expect("a gateway sends RESP")
        {
            bytes = &bytes[len..];
            if let (Reply::Push(items), Some(cache)) = (&reply, &mut self.connections[connection].cache) {
                let is_named = |topic: &usize| items[1].items().contains(&Reply::Bulk(topic.to_string().into()));
                cache.retain(|topic, _| items[1] != Reply::Null && !is_named(topic));
                continue;
            }
            let awaited = self.connections[connection].awaited.front().map(|id| self.calls[*id].request);
            let subscriptions = &mut self.connections[connection].subscriptions;
            if let [_, Reply::Bulk(channel), Reply::Bulk(payload)] = reply.items() {
                let index = subscriptions.get(&number(channel)).ok_or("a message comes without a subscription")?;
                self.subscriptions[*index].heard.push(number(payload));
                continue;
            }
            let request = awaited.ok_or("a reply comes without a request")?;
            if self.calls[request.id].half.is_some() {
                self.read_for_transaction(now, connection, &reply)?;
                continue;
            }
            let fate = match (&reply, request.command) {
                (Reply::Error(_), _) => Fate::Refused,
                (Reply::Simple(_), Command::Exec) => continue,
                (Reply::Simple(_), Command::Watch) => Fate::Answered(0),
                (Reply::Simple(_), Command::Subscribe) => {
                    subscriptions.insert(request.topic, self.subscriptions.len());
                    self.subscriptions.push(Subscription {
                        first_call: request.id,
                        last_call: None,
                        heard: Vec::new(),
                    });
                    Fate::Answered(0)
                }
                (Reply::Simple(_), Command::Unsubscribe) => {
                    let index = subscriptions.remove(&request.topic).expect("only a subscriber unsubscribes");
                    self.subscriptions[index].last_call = Some(request.id);
                    Fate::Answered(0)
                }
                (Reply::Int(value), command) if command != Command::Exec => Fate::Answered(*value as usize),
                (Reply::Array(items), Command::Exec) if let [Reply::Int(value), _] = items[..] => {
                    Fate::Answered(value as usize)
                }
                (Reply::Null, Command::Exec) => Fate::Aborted,
                _ => return Err(format!("a reply doesn't fit the log: {request:?} gets {reply:?}")),
            };
            if let (Fate::Answered(counter), Some(cache)) = (fate, &mut self.connections[connection].cache) {
                cache.insert(request.topic, counter);
            }
            self.receive(now, connection, fate);
        }
        Ok(())
    }

    fn read_for_transaction(&mut self, now: u64, connection: usize, reply: &Reply) -> Result<(), String> {
        let fates = match (reply, reply.items()) {
            (Reply::Simple(_), _) => return Ok(()),
            (Reply::Error(_), _) => [Fate::Refused; 2],
            (Reply::Null, _) => [Fate::Aborted; 2],
            (_, [Reply::Int(first), Reply::Int(second)]) => [first, second].map(|it| Fate::Answered(*it as usize)),
            _ => return Err(format!("a reply doesn't fit the log: a transaction gets {reply:?}")),
        };
        for fate in fates {
            self.receive(now, connection, fate);
        }
        Ok(())
    }

    /// Ends the oldest request of a connection.
    fn receive(&mut self, now: u64, connection: usize, fate: Fate) {
        if let Some(id) = self.connections[connection].awaited.pop_front() {
            self.calls[id].fate = fate;
            self.calls[id].ended_at = now;
        }
    }

    pub(crate) fn close(&mut self, connection: usize, fate: Fate) {
        let connection = &mut self.connections[connection];
        connection.is_closed = true;
        for id in connection.awaited.drain(..) {
            self.calls[id].fate = fate;
        }
    }

    pub(crate) fn next_key(&mut self, topic: usize) -> Key {
        let mut key = self.least_keys[topic];
        while !slots_of(topic).contains(&slot_of(key)) {
            key += 1;
        }
        self.least_keys[topic] = key + 1;
        key
    }

    /// `key` stands for this run of a write.
    pub(crate) fn note_run(&mut self, now: u64, request: Request, key: Key) {
        let serial = self.runs.iter().map(Vec::len).sum();
        self.runs[request.topic].push(Run { key, request, at: now, serial });
    }

    /// Returns the key that stands for the record.
    pub(crate) fn note_share_record(&mut self, now: u64, topic: usize, record: ShareRecord) -> Key {
        let key = self.next_key(topic);
        self.share_records.push(LoggedRecord { key, topic, at: now, record });
        key
    }

    /// Whether a key of a topic stands for no write.
    pub(crate) fn is_only_record(&self, key: Key) -> bool {
        topic_of(key).is_some_and(|topic| self.runs[topic].binary_search_by_key(&key, |run| run.key).is_err())
    }

    /// Whether a key stands for several effects, which a real log has between MULTI and EXEC. Replicas take all of them or none.
    pub(crate) fn is_transaction(&self, key: Key) -> bool {
        let run = topic_of(key).and_then(|topic| self.runs[topic].iter().rfind(|run| run.key == key));
        run.is_some_and(|run| matches!(run.request.command, Command::Exec | Command::Script))
    }

    /// The writes to a topic that a dataset has, in their order.
    pub(crate) fn log(&self, topic: usize, keys: &Keys) -> impl Iterator<Item = Run> {
        self.runs[topic].iter().filter(|run| keys.has(run.key)).copied()
    }

    pub(crate) fn values(&self, topic: usize, keys: &Keys) -> Values {
        let mut values = Values::default();
        for run in self.log(topic, keys) {
            values.run(run.request);
        }
        values
    }
}
