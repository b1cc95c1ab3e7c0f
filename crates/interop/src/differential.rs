//! `cargo xtask differential`: sends the same random requests to Valkey 9.1, Redis 8.8 and Quorate, and compares their replies.
//!
//! `syntax` reads the commands and their arguments from COMMAND DOCS of the two references, and `values` has the values
//! for each kind of argument. `requests` draws requests from these: most are valid, and some have odd or wrong
//! arguments. There are few keys, so a command often finds data of another type. `grammar` draws requests from written
//! cases instead. `comparison` says which replies count as equal.
//!
//! A reply counts if both references agree on it. After any difference, the servers may hold different data. So it ends
//! the session, and the next one begins without data. The same seed gives the same requests, as long as the references
//! answer alike.
//!
//! What only one reference has is compared with two servers of that one ([`Source::Only`]). `replicas` sends the
//! requests to a reference alone and compares its replicas, and `lacking` lists what Quorate does not have at all.

mod comparison;
mod grammar;
mod known;
mod lacking;
mod replay;
mod replicas;
mod report;
mod requests;
mod syntax;
mod values;

use std::net::SocketAddr;
use std::time::Duration;

use quorate_client::{Client, Reply};

use self::comparison::Rule;
use self::grammar::Grammar;
use self::requests::{Request, Requests};
use crate::harness::runs::{Score, Verdict, play_all};
use crate::{Hosts, Make, Server, Talk as _};

pub use self::lacking::lacking;
pub use self::replay::compare_replays;
pub use self::replicas::compare_replicas;
pub use self::report::{Difference, Report};

/// Send random requests to Quorate, Valkey and Redis, and show the differences between their replies.
#[derive(clap::Args)]
pub struct Options {
    /// Number of replies to compare.
    #[arg(long, default_value_t = 100_000)]
    replies: usize,
    /// Seed of all random numbers.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Compare the client port of three shards with one server of Quorate instead.
    #[arg(long)]
    plain: bool,
}

impl Options {
    pub fn run(self) -> Score {
        let all = [Source::Syntax, Source::Cases, Source::Only(Make::Redis88), Source::Only(Make::Valkey)];
        let sources = if self.plain { &[Source::Plain] } else { &all[..] };
        let compare = |source| {
            // Only a few requests have what one reference alone knows, and the others don't count.
            let replies = if matches!(source, Source::Only(_)) { self.replies / 100 } else { self.replies };
            let report = run(source, replies, self.seed).ok_or("a reference is not installed")?;
            Ok(Verdict { is_good: report.is_good(), text: report.to_string(), result: () })
        };
        let runs = sources.iter().map(|source| (format!("{source:?}"), *source));
        let (_, score) = play_all(1, runs, compare);
        score
    }
}

/// Where the requests come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The syntax of all commands that both references have.
    Syntax,
    /// The lines of `differential/cases.txt`.
    Cases,
    /// The commands and options for data that this reference has and the other one lacks.
    Only(Make),
    /// As `Syntax`, but the references are two standalone servers of Quorate. They are compared with the client port of a cluster.
    Plain,
}

/// Options of all servers for requests from the syntax. The limit for strings keeps large offsets from taking much memory. With
/// more cycles a second, blocked clients get their replies closer to their timeouts.
const OPTIONS: &[&str] = &["--proto-max-bulk-len", "1048576", "--databases", "4", "--hz", "500"];
/// Longest wait for a reply. No request needs that long.
const REPLY_MAX: Duration = Duration::from_secs(5);

/// Compares this number of replies. If a reference is not installed, prints a line and returns `None`.
///
/// # Panics
/// If a server does not start, or does not answer a new client.
pub fn run(source: Source, replies: usize, seed: u64) -> Option<Report> {
    let options: &[&str] = if source == Source::Cases { &[] } else { OPTIONS };
    let start = |version| Server::of(version, options);
    let valkey = start(Make::Valkey)?;
    let redis = start(Make::Redis88)?;
    let ours = Server::start(options);
    let (syntaxes, servers) = match source {
        Source::Syntax | Source::Cases => (syntax::common(&valkey, &redis), [valkey, redis, ours]),
        Source::Plain => (syntax::common(&valkey, &redis), [Server::start(options), Server::start(options), ours]),
        Source::Only(version) => {
            let (own, other) = if version == Make::Valkey { (valkey, redis) } else { (redis, valkey) };
            (syntax::of_data(&own, &other, &ours), [own, start(version)?, ours])
        }
    };
    let mut requests = Requests::new(seed, syntaxes);
    let mut report = Report { is_of_plain_port: source == Source::Plain, ..Report::default() };
    let mut addresses = servers.each_ref().map(Server::address);
    let cluster =
        (source == Source::Plain).then(|| Hosts::cluster(3, 0, &[options, &["--cluster-databases", "4"]].concat()));
    if let Some(cluster) = &cluster {
        addresses[2].set_port(cluster.plain_ports[0]);
    }
    let mut grammar = (source == Source::Cases).then(|| Grammar::new(seed));
    let names = grammar.iter().flat_map(|grammar| &grammar.lines).filter_map(|line| line.split(' ').next());
    report.unreached = names.map(str::to_owned).collect();
    while report.replies < replies {
        // Each session chooses the version of the protocol anew. Values grow beyond their compact encodings only in a long one.
        let mut session = Session::begin(addresses, requests.begin());
        session.ignores_wording = source == Source::Only(Make::Valkey);
        let last = replies.min(report.replies + if grammar.is_some() { 5000 } else { 300 });
        while report.replies < last {
            let request = grammar.as_mut().map_or_else(|| requests.draw(session.transaction.is_some()), Grammar::draw);
            // The other requests only make the data. In their replies, Quorate may follow the other reference.
            let counts = !matches!(source, Source::Only(_)) || requests.is_exclusive(&request);
            let mut uncounted = Report::default();
            if !session.compare(request, if counts { &mut report } else { &mut uncounted }) {
                break;
            }
        }
    }
    Some(report)
}

/// Empties a server before a session. Users and functions outlast FLUSHALL.
fn clean(client: &mut Client) {
    client.order("FLUSHALL; SCRIPT FLUSH; FUNCTION FLUSH");
    client.must("ACL DELUSER alice bob");
    assert_eq!(client.ask_words(&["FUNCTION", "LOAD", values::LIBRARY]), "one");
}

/// A client of each server: of two references and of Quorate.
struct Session {
    clients: [Client; 3],
    /// The rules for the replies of the queued commands; `None` outside of a transaction.
    transaction: Option<Vec<Rule>>,
    past: Vec<Request>,
    /// Whether any two errors are alike. Valkey's own options belong to commands whose errors follow Redis here.
    ignores_wording: bool,
}

impl Session {
    fn begin(servers: [SocketAddr; 3], protocol: &str) -> Session {
        let clients = servers.map(|server| {
            let mut client = Client::connect(server, REPLY_MAX).expect("the server accepts connections");
            clean(&mut client);
            client.must(&format!("HELLO {protocol}"));
            client
        });
        Session { clients, transaction: None, past: Vec::new(), ignores_wording: false }
    }

    /// Sends a request to all servers, and adds their replies to the report. Returns false if they or their data differ.
    fn compare(&mut self, request: Request, report: &mut Report) -> bool {
        report.replies += 1;
        let [valkey, redis, ours] = self.exchange(&request);
        let (Some((valkey, sent)), Some((redis, also_sent))) = (valkey, redis) else { return false };
        if !self.are_alike(&request, &valkey, &redis) {
            return false;
        }
        report.agreed += 1;
        // An equal value must also have the same bytes: there are two kinds of null, and many spellings of a number.
        let is_equal = |(ours, bytes): &(Reply, Vec<u8>)| match *ours == valkey {
            true => *bytes == sent || *bytes == also_sent,
            false => self.are_alike(&request, &valkey, ours),
        };
        if !ours.as_ref().is_some_and(is_equal) {
            report.add(&request, &self.past, &valkey, ours.as_ref().map(|(ours, _)| ours));
            return false;
        }
        report.equal += 1;
        if !matches!(valkey, Reply::Error(_)) {
            report.unreached.remove(&request.command);
        }
        self.follow(&request, &valkey);
        let differs_unseen = known::changes_other_data(&request.words);
        self.past.push(request);
        !differs_unseen
    }

    /// The reply of each server with its bytes; `None` if there is none in time.
    fn exchange(&mut self, request: &Request) -> [Option<(Reply, Vec<u8>)>; 3] {
        for client in &mut self.clients {
            client.push(&request.words);
            // If this fails, there is no reply either.
            let _ = client.flush();
        }
        self.clients
            .each_mut()
            .map(|client| client.receive_with_bytes().ok().map(|(reply, bytes)| (reply, bytes.to_vec())))
    }

    fn are_alike(&self, request: &Request, one: &Reply, other: &Reply) -> bool {
        match &self.transaction {
            _ if self.ignores_wording && matches!((one, other), (Reply::Error(_), Reply::Error(_))) => true,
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
