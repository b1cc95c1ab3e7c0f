//! The clients that fill a server's memory, meet its limits, or write just when something expires.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_tls::Connection;

use super::super::dataset::{CACHE_TAGS, FIRST_VALUES, TAGS, cached, key};
use super::super::directives::IDLE;
use super::{LIMITS, PACE, Player, Setting, Turn, transaction};
use crate::router::{pipeline, words};
use crate::writers::ledger::Notice;

/// The sizes of cached values in bytes. Each lasts for [`PHASE`] turns, which replace about half of the cache.
const SIZES: [usize; 3] = [6000, 12_000, 8000];
const PHASE: usize = 600;
/// Bytes for the cache in each turn, which makes about 1 MB/s.
const PORTION: usize = 48_000;

/// A connection that waits in BLPOP for the one job of its list.
pub(super) struct Worker {
    client: Client,
    list: String,
    since: Instant,
}

impl Player {
    /// Takes a costly turn about once a second, with another tag each time. The turns between keep the routes up to date.
    pub(super) fn now_and_then(&mut self, tag: usize, turn: Turn) -> Option<()> {
        self.ask(tag, &[format!("EXISTS {}", TAGS[tag])])?;
        if self.turns.is_multiple_of(3 * TAGS.len() + 1) { turn(self, tag) } else { Some(()) }
    }

    /// The primary of a tag. For every second tag, it is a client port if there is one.
    fn entrance(&mut self, tag: usize) -> Option<SocketAddr> {
        if self.model.has(Setting::PlainClient) && tag % 2 == 1 {
            self.find_gateway()
        } else {
            self.writer.router.route(TAGS[tag].as_bytes())
        }
    }

    /// Writes new values. One in 20 of the first values stays in use, so their memory does not become free in one piece.
    pub(super) fn use_cache(&mut self, _: usize) -> Option<()> {
        let tag = self.turns % CACHE_TAGS;
        let size = SIZES[self.turns / PHASE % SIZES.len()];
        let used: Vec<String> = (0..FIRST_VALUES).step_by(20).map(|n| key(tag, &format!("first{n}"))).collect();
        let writes = (0..PORTION / size).map(|n| cached(tag, &format!("later{}-{n}", self.turns), size));
        let lines = transaction(writes.chain([format!("TOUCH {}", used.join(" "))]));
        self.ask(tag, &lines).map(drop)
    }

    /// Starts a worker, or gives it its job when it has waited for longer than `timeout`.
    pub(super) fn work(&mut self, tag: usize) -> Option<()> {
        self.ask(tag, &[format!("EXISTS {}", TAGS[tag])])?;
        // `timeout` counts whole seconds.
        let wait = IDLE + Duration::from_millis(1200);
        match self.workers.remove(&tag) {
            Some(worker) if worker.since.elapsed() > wait => return self.give_job(tag, worker),
            Some(worker) => self.workers.insert(tag, worker),
            None => {
                let list = key(tag, &format!("jobs{}", self.turns));
                let mut client = self.entrance(tag).and_then(|address| self.connect(address))?;
                client.push(&["BLPOP", &list, "0"]);
                client.flush().ok()?;
                self.workers.insert(tag, Worker { client, list, since: Instant::now() })
            }
        };
        Some(())
    }

    fn give_job(&mut self, tag: usize, mut worker: Worker) -> Option<()> {
        self.ask(tag, &[format!("RPUSH {} job", worker.list)])?;
        if !matches!(worker.client.receive(), Ok(Reply::Array(_))) {
            // The others may wait at a host that is gone, too, and each would take the whole time limit.
            self.workers.clear();
            if self.ask(tag, &[format!("DEL {}", worker.list)])? == Reply::Int(0) {
                self.writer.notice(Notice::LostJob);
            }
        }
        Some(())
    }

    /// Asks for a reply of 500 MB. The server may refuse it or close the connection, so only its memory is judged.
    pub(super) fn ask_for_too_much(&mut self, tag: usize) -> Option<()> {
        const TIMES: usize = 2500;
        let text = key(0, "wide");
        let hash = key(0, "wide-hash");
        let lines = match self.turns % 3 {
            0 => vec![format!("MGET{}", format!(" {text}").repeat(TIMES))],
            1 => vec![format!("HMGET {hash}{}", " f".repeat(TIMES))],
            _ => transaction(vec![format!("GET {text}"); TIMES]),
        };
        let mut client = self.entrance(tag % 2).and_then(|address| self.connect(address))?;
        let _ = pipeline(&mut client, &Vec::from_iter(lines.iter().map(words)));
        Some(())
    }

    /// Lets more fields expire than a server removes at once, and counts one of them up from nothing.
    pub(super) fn write_to_expired_field(&mut self, tag: usize) -> Option<()> {
        const FIELDS: u64 = 1000;
        const BRIEF: Duration = Duration::from_millis(40);
        let hash = key(tag, "fields");
        let number = self.writer.next_number();
        // The old value is no number of a write, and neither is its sum with one.
        let fields: String = (0..FIELDS).map(|field| format!(" {number}-{field} -1000000000")).collect();
        self.ask(tag, &[format!("HSETEX {hash} PX {} FIELDS {FIELDS}{fields}", BRIEF.as_millis())])?;
        std::thread::sleep(BRIEF);
        if self.ask(tag, &[format!("HINCRBY {hash} {number}-{} {number}", number % FIELDS)])?
            == Reply::Int(number as i64)
        {
            self.writer.note(number, true);
        }
        Some(())
    }

    /// Makes the key of the last turn permanent, and writes the next one, which outlives the pause between two turns.
    pub(super) fn make_permanent(&mut self, tag: usize) -> Option<()> {
        let name = |tag, number| key(tag, &format!("permanent{number}"));
        if let Some((tag, number)) = self.expiring.take()
            && self.ask(tag, &[format!("PERSIST {}", name(tag, number))])? == Reply::Int(1)
        {
            self.board.lock().permanent.push(name(tag, number));
            self.writer.note(number, true);
        }
        let number = self.writer.next_number();
        self.ask(tag, &[format!("SET {} {number} PX {}", name(tag, number), (PACE[1] * 3 / 2).as_millis())])?;
        self.expiring = Some((tag, number));
        Some(())
    }

    /// Stores a number as `redis-cli --pipe` does, which follows no redirection.
    pub(super) fn pipe(&mut self, tag: usize) -> Option<()> {
        let directory = self.directory.get();
        let number = self.writer.next_number();
        let socket = TcpStream::connect_timeout(&self.entrance(tag)?, LIMITS.connect).ok()?;
        let connection = Connection::over(socket, directory.tls.as_ref(), LIMITS.reply).ok()?;
        let login =
            if directory.login.is_empty() { String::new() } else { format!("AUTH {}\n", directory.login.join(" ")) };
        match exchange_inline(connection, &format!("{login}\r\nSADD {} {number}\r\n", key(tag, "written"))) {
            Ok(lines) if lines.iter().any(|line| line == ":1") => self.writer.note(number, true),
            Ok(_) => {}
            Err(error) => self.writer.notice(error.kind().into()),
        }
        Some(())
    }
}

/// Sends inline commands, an empty line and an ECHO. Returns the lines before its reply, or before the first error.
fn exchange_inline(mut connection: Connection, commands: &str) -> io::Result<Vec<String>> {
    connection.write_all(format!("{commands}\r\n*2\r\n$4\r\nECHO\r\n$3\r\nend\r\n").as_bytes())?;
    let mut lines = Vec::new();
    for line in BufReader::new(connection).lines() {
        match line? {
            line if line == "end" || line.starts_with('-') => return Ok(lines),
            line => lines.push(line),
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}
