//! Runs the clients of a day. They share a ledger, so one read of each tag shows which writes are missing.

mod pressure;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use quorate_client::{Client, Reply};

use super::dataset::{SCANNED, TAGS, key};
use super::day::Setting;
use super::model::Model;
use crate::harness::deployment::{Deployment, PLAIN_OFFSET};
use crate::router::{Directory, Limits, Router, text, texts, words};
use crate::traffic::Crew;
use crate::writers::ledger::{Ledger, Notice, Writer};
use crate::{Shared, Traffic};

/// A server answers UNCOMMITTED after 5 s, and a client waits for that.
pub(super) const LIMITS: Limits = Limits { connect: Duration::from_millis(500), reply: Duration::from_secs(8) };
/// The pauses between two requests of the writer, and of each other client.
const PACE: [Duration; 2] = [Duration::from_millis(8), Duration::from_millis(40)];
const SCRIPT: &str = "return redis.call('SADD', KEYS[1], ARGV[1])";
const SCRIPT_SHA1: &str = "f4d24541261242fd1be161c98c2e7d1a6910a6dc";

/// One turn of a client, with the index of the tag that is next. `None` if a request has failed.
type Turn = fn(&mut Player, usize) -> Option<()>;

/// The clients beside the writer, with the settings that start them.
const CLIENTS: [(Setting, Turn); 18] = [
    (Setting::Readers, Player::read),
    (Setting::Transactions, Player::transact),
    (Setting::Scripts, |player, tag| {
        player.store(tag, |n| vec![format!("EVALSHA {SCRIPT_SHA1} 1 {} {n}", key(tag, "written"))])
    }),
    (Setting::Scans, Player::scan),
    (Setting::PlainClient, Player::use_plain_port),
    (Setting::BlockingPops, |player, _| player.store(0, |n| vec![format!("RPUSH {} {n}", key(0, "queue"))])),
    (Setting::BlockingPops, |player, _| {
        player.ask(0, &[format!("BLMOVE {} {} LEFT RIGHT 0.2", key(0, "queue"), key(0, "done"))]).map(drop)
    }),
    (Setting::Subscribers, Player::publish),
    (Setting::Subscribers, Player::listen),
    (Setting::Expiries, |player, tag| player.ask(tag, &[format!("SET {} 1 PX 100", key(tag, "brief"))]).map(drop)),
    (Setting::Expiries, |player, tag| {
        let key = key(tag, "session");
        player.store(tag, |n| transaction([format!("SADD {key} {n}"), format!("EXPIRE {key} 3600")]))
    }),
    (Setting::BusyList, |player, _| player.ask(0, &[format!("LMOVE {0} {0} LEFT RIGHT", key(0, "busy"))]).map(drop)),
    (Setting::Cache, Player::use_cache),
    (Setting::IdleTimeout, Player::work),
    (Setting::OutputLimit, |player, tag| player.now_and_then(tag, Player::ask_for_too_much)),
    (Setting::ExpiringFields, |player, tag| player.now_and_then(tag, Player::write_to_expired_field)),
    (Setting::PermanentKeys, Player::make_permanent),
    (Setting::Pipes, |player, tag| player.now_and_then(tag, Player::pipe)),
];

/// The notes that clients leave for each other, and for the oracles.
#[derive(Default)]
pub(super) struct Board {
    /// The keys that were made permanent. Each holds its number.
    pub(super) permanent: Vec<String>,
    /// The writer's last acknowledged number.
    acknowledged: Option<Tagged>,
    /// The number in the writer's request that is under way.
    under_way: Option<Tagged>,
}

/// A number that was written, and the index of its tag.
#[derive(Clone, Copy)]
struct Tagged {
    tag: usize,
    number: u64,
}

#[derive(Default)]
pub(super) struct Clients {
    /// The steps of a client are its turns since the last failure.
    pub(super) crew: Crew,
    pub(super) ledger: Shared<Ledger>,
    pub(super) board: Shared<Board>,
}

impl Clients {
    /// Starts a writer, and the clients that the settings name.
    pub(super) fn start(&mut self, deployment: &Deployment, model: &Model) {
        let others = CLIENTS.iter().filter(|(setting, _)| model.has(*setting)).map(|(_, turn)| *turn);
        for (index, turn) in [Player::write as Turn].into_iter().chain(others).enumerate() {
            let directory = deployment.directory.clone();
            let mut router = Router::with(directory.clone(), LIMITS);
            router.greeting = model.has(Setting::Scripts).then(|| ["SCRIPT", "LOAD", SCRIPT].map(str::to_owned).into());
            let mut player = Player {
                writer: Writer { router, ledger: self.ledger.clone(), insists: true },
                board: self.board.clone(),
                directory,
                model: model.clone(),
                turns: 0,
                workers: BTreeMap::new(),
                expiring: None,
                scan: None,
                subscription: None,
                gateway: None,
            };
            let start = || self.crew.repeat(move |traffic| player.take_turn(turn, PACE[index.min(1)], traffic));
            deployment.as_client(start);
        }
    }

    /// Checks that each client has succeeded with all tags in a row since [`Crew::begin_round`].
    pub(super) fn check_round(&self) -> Result<(), String> {
        let Some(client) = self.crew.laggard(TAGS.len()) else { return Ok(()) };
        Err(format!("client {client} fails; the last notice is {:?}", self.ledger.lock().last_notice))
    }
}

struct Player {
    writer: Writer,
    board: Shared<Board>,
    directory: Shared<Directory>,
    /// As at the beginning of the day.
    model: Model,
    /// The number of turns that have ended.
    turns: usize,
    /// The workers that wait for a job, by the index of its tag.
    workers: BTreeMap<usize, pressure::Worker>,
    /// The tag and the number of the key that becomes permanent in the next turn.
    expiring: Option<(usize, u64)>,
    /// The cursor of the scan that is under way, and the members so far.
    scan: Option<(String, BTreeSet<String>)>,
    subscription: Option<Client>,
    gateway: Option<Client>,
}

impl Player {
    fn take_turn(&mut self, turn: Turn, pause: Duration, traffic: &Traffic) -> Duration {
        match turn(self, self.turns % TAGS.len()) {
            Some(()) => traffic.step(),
            None => traffic.reset(),
        }
        self.turns += 1;
        // A subscriber waits for its messages instead.
        if self.subscription.is_none() { pause } else { Duration::ZERO }
    }

    fn ask(&mut self, tag: usize, lines: &[String]) -> Option<Reply> {
        self.writer.ask(&TAGS[tag], lines)
    }

    fn store(&mut self, tag: usize, lines: impl FnOnce(u64) -> Vec<String>) -> Option<()> {
        self.writer.store(&TAGS[tag], lines).map(drop)
    }

    fn write(&mut self, tag: usize) -> Option<()> {
        let (number, _) = self.writer.store(&TAGS[tag], |number| {
            self.board.lock().under_way = Some(Tagged { tag, number });
            vec![format!("SADD {} {number}", key(tag, "written"))]
        })?;
        self.board.lock().acknowledged = Some(Tagged { tag, number });
        Some(())
    }

    /// Reads the writer's last acknowledged number and its next one, in turn.
    fn read(&mut self, turn: usize) -> Option<()> {
        let is_acknowledged = turn.is_multiple_of(2);
        let latest = if is_acknowledged { self.board.lock().acknowledged } else { self.board.lock().under_way };
        let Tagged { tag, number } = latest?;
        match self.ask(tag, &[format!("SISMEMBER {} {number}", key(tag, "written"))])? {
            Reply::Int(0) if is_acknowledged => self.writer.notice(Notice::StaleRead),
            Reply::Int(1) if !is_acknowledged => self.writer.note(number, false),
            _ => {}
        }
        Some(())
    }

    fn transact(&mut self, tag: usize) -> Option<()> {
        let second =
            if self.model.has(Setting::Scripts) { format!("EVALSHA {SCRIPT_SHA1} 1") } else { "SADD".to_owned() };
        let left = key(tag, "left");
        let right = key(tag, "right");
        self.store(tag, |n| transaction([format!("SADD {left} {n}"), format!("{second} {right} {n}")]))
    }

    fn publish(&mut self, tag: usize) -> Option<()> {
        self.store(tag, |n| transaction([format!("SADD {} {n}", key(tag, "written")), format!("PUBLISH numbers {n}")]))
    }

    /// Waits for a message. Like a library, this client subscribes again when its connection ends.
    fn listen(&mut self, _: usize) -> Option<()> {
        let mut client = match self.subscription.take() {
            Some(client) => client,
            None => {
                // The request finds a server that works.
                self.ask(0, &[format!("EXISTS {}", TAGS[0])])?;
                let limits = Limits { reply: Duration::from_secs(1), ..LIMITS };
                let mut client =
                    self.directory.get().connect(self.writer.router.route(TAGS[0].as_bytes())?, limits).ok()?;
                client.push(&["SUBSCRIBE", "numbers"]);
                client.flush().ok()?;
                client
            }
        };
        let reply = self.writer.last_reply(Ok(vec![client.receive().ok()?]))?;
        if let Some(number) = texts(reply).get(2).and_then(|number| number.parse().ok()) {
            self.writer.note(number, false);
        }
        self.subscription = Some(client);
        Some(())
    }

    /// Finds the client port of a replica, or of a primary that has none.
    fn find_gateway(&mut self) -> Option<SocketAddr> {
        self.ask(0, &[format!("EXISTS {}", TAGS[0])])?;
        let directory = self.directory.get();
        let mut address = self.writer.router.route(TAGS[0].as_bytes())?;
        let Reply::Array(mut role) = self.connect(address)?.call(&["ROLE"]).ok()? else { return None };
        if let Some(Reply::Array(mut replicas)) = role.pop()
            && let Some([host, port, _]) = replicas.pop().map(texts).as_deref()
        {
            address = directory.resolve(host, port)?;
        }
        address.set_port(address.port() + PLAIN_OFFSET);
        Some(address)
    }

    fn connect(&self, address: SocketAddr) -> Option<Client> {
        self.directory.get().connect(address, LIMITS).ok()
    }

    /// Sends requests to a client port, and returns the last reply. After a failure, the client looks for another node.
    fn ask_gateway(&mut self, lines: &[String]) -> Option<Reply> {
        let mut client =
            self.gateway.take().or_else(|| self.find_gateway().and_then(|address| self.connect(address)))?;
        let replies: Result<_, _> = lines.iter().map(|line| client.call(&words(line))).collect();
        let reply = self.writer.last_reply(replies.map_err(|error| error.kind().into()))?;
        self.gateway = Some(client);
        Some(reply)
    }

    /// Stores numbers through a client port, and reads the last one back. Every second turn writes to two shards in a transaction.
    fn use_plain_port(&mut self, tag: usize) -> Option<()> {
        let tags = [tag, tag + TAGS.len() / 2].into_iter().take(1 + tag % 2);
        let parts: Vec<_> = tags.map(|tag| (key(tag, "written"), self.writer.next_number())).collect();
        let writes: Vec<String> = parts.iter().map(|(key, number)| format!("SADD {key} {number}")).collect();
        self.ask_gateway(&if writes.len() > 1 { transaction(writes) } else { writes })?;
        for (_, number) in &parts {
            self.writer.note(*number, true);
        }
        let (key, number) = parts.last()?;
        if self.ask_gateway(&[format!("SISMEMBER {key} {number}")])? == Reply::Int(0) {
            self.writer.notice(Notice::StaleRead);
        }
        Some(())
    }

    /// Takes one step of a scan. After an error, the client begins again.
    fn scan(&mut self, _: usize) -> Option<()> {
        let (cursor, mut members) = self.scan.take().unwrap_or_else(|| ("0".to_owned(), BTreeSet::new()));
        let Reply::Array(mut parts) = self.ask(0, &[format!("SSCAN {} {cursor} COUNT 40", key(0, "scanned"))])? else {
            return None;
        };
        members.extend(texts(parts.pop()?));
        match text(parts.pop()?)? {
            cursor if cursor != "0" => self.scan = Some((cursor, members)),
            _ if members.len() < SCANNED => self.writer.notice(Notice::IncompleteScan),
            _ => {}
        }
        Some(())
    }
}

pub(super) fn transaction(lines: impl IntoIterator<Item = String>) -> Vec<String> {
    ["MULTI".to_owned()].into_iter().chain(lines).chain(["EXEC".to_owned()]).collect()
}
