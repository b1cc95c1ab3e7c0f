//! Sends the same random requests to Valkey 9.1, Redis 8.2 and Quorate, and compares their replies.
//!
//! `syntax` reads the commands and their arguments from COMMAND DOCS of the two references, and `values` has the values
//! for each kind of argument. `requests` draws requests from these: most are valid, and some have odd or wrong
//! arguments. There are few keys, so a command often finds data of another type. `comparison` says which replies count
//! as equal.
//!
//! A reply counts if both references agree on it. After any difference, the servers may hold different data. So it ends
//! the session, and the next one begins without data. The same seed gives the same requests, as long as the references
//! answer alike.

mod comparison;
mod known;
mod report;
mod requests;
mod syntax;
mod values;

use std::time::Duration;

use quorate_client::{Client, Reply};

use self::comparison::Rule;
use self::requests::{Request, Requests};
use crate::peers::Newer;
use crate::server::Server;

pub use self::report::{Difference, Report};

/// The smallest share of equal replies that is accepted, from 0 to 1.
pub const WANTED: f64 = 0.999;

/// Options of all servers. The limit for strings keeps large offsets from taking much memory. With more cycles a
/// second, blocked clients get their replies closer to their timeouts.
const OPTIONS: &[&str] = &["--proto-max-bulk-len", "1048576", "--databases", "4", "--hz", "500"];
/// Longest wait for a reply. No request needs that long.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Most requests of a session. New sessions also choose the protocol version anew.
const SESSION: usize = 300;

/// The requests that empty a server before a session. Users and functions outlast FLUSHALL.
const CLEAN: &[&[&str]] = &[
    &["FLUSHALL"],
    &["ACL", "DELUSER", "alice", "bob"],
    &["SCRIPT", "FLUSH"],
    &["FUNCTION", "FLUSH"],
    &["FUNCTION", "LOAD", values::LIBRARY],
];

/// Compares this number of replies. If a reference is not installed, prints a line and returns `None`.
///
/// # Panics
/// If a server does not start, or does not answer a new client.
pub fn run(replies: usize, seed: u64) -> Option<Report> {
    let valkey = Server::start_newer(Newer::Valkey9, OPTIONS, None)?;
    let redis = Server::start_newer(Newer::Redis8, OPTIONS, None)?;
    let mut requests = Requests::new(seed, syntax::common(&mut valkey.connect(), &mut redis.connect()));
    let servers = [valkey, redis, Server::start(OPTIONS)];
    let mut report = Report::default();
    while report.replies < replies {
        let mut session = Session::begin(&servers, requests.begin());
        let last = replies.min(report.replies + SESSION);
        while report.replies < last {
            let request = requests.draw(session.transaction.is_some());
            if !session.compare(request, &mut report) {
                break;
            }
        }
    }
    Some(report)
}

fn expect_success(client: &mut Client, words: &[&str]) {
    let reply = client.call(words).expect("the server answers");
    assert!(!matches!(reply, Reply::Error(_)), "{words:?}: {reply:?}");
}

/// A client of each server: of Valkey, Redis and Quorate.
struct Session {
    clients: [Client; 3],
    /// The rules for the replies of the queued commands; `None` outside of a transaction.
    transaction: Option<Vec<Rule>>,
    past: Vec<Request>,
}

impl Session {
    fn begin(servers: &[Server; 3], protocol: &str) -> Session {
        let clients = servers.each_ref().map(|server| {
            let mut client = Client::connect(server.address(), TIMEOUT).expect("the server accepts connections");
            CLEAN.iter().for_each(|words| expect_success(&mut client, words));
            expect_success(&mut client, &["HELLO", protocol]);
            client
        });
        Session { clients, transaction: None, past: Vec::new() }
    }

    /// Sends a request to all servers, and adds their replies to the report. Returns false if they differ.
    fn compare(&mut self, request: Request, report: &mut Report) -> bool {
        report.replies += 1;
        let [valkey, redis, ours] = self.exchange(&request);
        let (Some(valkey), Some(redis)) = (valkey, redis) else { return false };
        if !self.are_alike(&request, &valkey, &redis) {
            return false;
        }
        report.agreed += 1;
        if !ours.as_ref().is_some_and(|ours| self.are_alike(&request, &valkey, ours)) {
            report.add(&request, &self.past, &valkey, ours.as_ref());
            return false;
        }
        report.equal += 1;
        self.follow(&request, &valkey);
        self.past.push(request);
        true
    }

    /// The reply of each server; `None` if there is none in time.
    fn exchange(&mut self, request: &Request) -> [Option<Reply>; 3] {
        for client in &mut self.clients {
            client.push(&request.words);
            // If this fails, there is no reply either.
            let _ = client.flush();
        }
        self.clients.each_mut().map(|client| client.receive().ok())
    }

    fn are_alike(&self, request: &Request, one: &Reply, other: &Reply) -> bool {
        match &self.transaction {
            Some(rules) if request.command == "exec" => comparison::are_all_alike(rules, one, other),
            _ => request.rule.are_alike(one, other),
        }
    }

    /// Follows the state of the transaction.
    fn follow(&mut self, request: &Request, reply: &Reply) {
        let Reply::Simple(text) = reply else {
            if request.command == "exec" {
                self.transaction = None;
            }
            return;
        };
        match (&*request.command, &mut self.transaction) {
            (_, Some(rules)) if text == b"QUEUED" => rules.push(request.rule),
            ("multi", transaction) => *transaction = Some(Vec::new()),
            ("discard" | "reset", transaction) => *transaction = None,
            _ => {}
        }
    }
}
