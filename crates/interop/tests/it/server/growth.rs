//! Tests that requests cost about the same when a list that clients can grow has ten times its size.
//!
//! The server runs under callgrind, which counts the instructions of its network thread. So the load of the machine has no
//! influence. Each LOLWUT makes callgrind write the count since the last one into a file.

use std::ops::Range;

use quorate_client::Client;
use quorate_interop::peers::has_program;
use quorate_interop::{Server, Talk, skip_unless};

use super::blocking::await_blocked;

/// The most that ten times the size may multiply the cost of a request by. A tree grows by a few levels.
const GROWTH_MAX: f64 = 1.85;
/// Repetitions of the counted requests.
const ROUNDS: usize = 8;

struct Meter {
    server: Server,
    client: Client,
    /// The number of counts that callgrind has written.
    counts: usize,
    /// The lists whose cost grows too fast.
    findings: Vec<String>,
}

/// Sends requests in one pipeline. `;` separates them.
fn run(client: &mut Client, requests: &str) {
    client.fill(usize::MAX, requests.split(';').map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned));
}

/// The text once for each number, which replaces `%`.
fn each(numbers: Range<usize>, text: &str) -> String {
    numbers.map(|number| text.replace('%', &format!("{number:05}")) + " ").collect()
}

impl Meter {
    fn start() -> Meter {
        let server = Server::start(&["--network-threads", "1", "--io-uring", "no", "--hz", "1"]);
        let file = format!("--callgrind-out-file={}/count", server.directory().display());
        let words = "valgrind --quiet --tool=callgrind --separate-threads=yes --dump-before=*lolwut::lolwut*";
        let server = server.under(words.split(' ').chain([&*file]).map(Into::into).collect());
        Meter { client: server.connect(), server, counts: 0, findings: Vec::new() }
    }

    /// The instructions that the requests take. All come in one pipeline, so the thread doesn't idle between them.
    fn count(&mut self, requests: &str) -> f64 {
        run(&mut self.client, &format!("LOLWUT; {requests}; LOLWUT"));
        self.counts += 2;
        let start = format!("count.{}-", self.counts);
        let files = std::fs::read_dir(self.server.directory()).unwrap().map(|file| file.unwrap());
        let texts = files.filter(|file| file.file_name().to_string_lossy().starts_with(&start));
        let total =
            |text: &str| text.lines().find_map(|line| line.strip_prefix("totals: ")?.trim().parse::<f64>().ok());
        texts
            .filter_map(|file| total(&std::fs::read_to_string(file.path()).unwrap()))
            .reduce(f64::max)
            .expect("callgrind has counted")
    }

    /// The lowest of three counts. One may include the growth of a table, or the periodic work of the thread.
    fn least(&mut self, requests: impl Fn(usize) -> String) -> f64 {
        (0..3).map(|attempt| self.count(&requests(attempt))).fold(f64::MAX, f64::min)
    }

    fn judge(&mut self, list: &str, [small, large]: [f64; 2]) {
        println!("{list}: {small:.0} and {large:.0} instructions");
        if large > small * GROWTH_MAX {
            self.findings.push(format!("{list}: {small:.0} instructions, and {large:.0} at ten times the size"));
        }
    }

    /// Lets `grow` add entries up to `size` and up to ten times as many. Counts `probe`, which must keep the size, at both.
    fn compare(&mut self, list: &str, size: usize, mut grow: impl FnMut(&mut Meter, Range<usize>), probe: &str) {
        let costs = [0..size, size..10 * size].map(|numbers| {
            grow(self, numbers);
            self.least(|_| each(0..ROUNDS, probe))
        });
        self.judge(list, costs);
    }

    /// Compares the cost for each entry of requests with 100 and with 1000 entries. `request` has them in place of `…`.
    fn compare_arguments(&mut self, list: &str, request: &str, entry: &str) {
        let costs = [100, 1000].map(|size| self.least(|_| request.replace('…', &each(0..size, entry))) / size as f64);
        self.judge(list, costs);
    }

    /// Like [`Meter::compare`], for a list with an entry for each of many clients, which send `entry`.
    fn compare_clients(&mut self, list: &str, entry: &str, probe: &str) {
        let mut others = Vec::new();
        let grow = |meter: &mut Meter, numbers: Range<usize>| {
            others.extend(numbers.map(|number| meter.server.begin(each(number..number + 1, entry).trim_end())));
            await_blocked(&mut meter.client, others.len());
        };
        self.compare(list, 30, grow, probe);
        drop(others);
        await_blocked(&mut self.client, 0);
    }
}

fn users(meter: &mut Meter) {
    let probe = "ACL SETUSER new on nopass; ACL DELUSER new;";
    meter.compare("users", 50, |meter, numbers| run(&mut meter.client, &each(numbers, "ACL SETUSER u% on;")), probe);
    for (list, rule) in [("key patterns", "~k%"), ("channel patterns", "&c%"), ("first arguments", "+select|%")] {
        meter.compare_arguments(list, "ACL SETUSER many …; ACL DELUSER many", rule);
    }
}

fn keys(meter: &mut Meter) {
    let mut other = meter.server.connect();
    let watch = |_: &mut Meter, numbers| run(&mut other, &format!("WATCH {}", each(numbers, "{w}%")));
    meter.compare("watched keys of a slot", 100, watch, "SET {w}% 1;");
    meter.compare_arguments("keys of a WATCH", "WATCH …; UNWATCH", "{v}%");
    let add =
        |_: &mut Meter, numbers| run(&mut other, &format!("CLIENT TRACKING ON BCAST {}", each(numbers, "PREFIX p%")));
    // The messages are made at the end of a turn, or when a client that tracks keys has changed its own copy.
    run(&mut meter.client, "CLIENT TRACKING ON");
    meter.compare("prefixes of another client", 100, add, "GET q%; SET q% 1;");
    // The first client in broadcast mode needs exclusive access, and its request runs twice. So the other one stays.
    run(&mut other, "RESET; CLIENT TRACKING ON BCAST PREFIX never");
    run(&mut meter.client, "CLIENT TRACKING OFF");
    let prefix = "CLIENT TRACKING ON BCAST PREFIX p%;";
    let costs = [0..100, 100..1000].map(|numbers| {
        run(&mut meter.client, &format!("CLIENT TRACKING ON BCAST {}", each(numbers.clone(), "PREFIX o%")));
        let first = |attempt| numbers.end + attempt * ROUNDS;
        meter.least(|attempt| each(first(attempt)..first(attempt + 1), prefix))
    });
    meter.judge("prefixes of a client", costs);
    run(&mut meter.client, "CLIENT TRACKING OFF");
    meter.compare_arguments("prefixes of a request", "CLIENT TRACKING ON BCAST …; CLIENT TRACKING OFF", "PREFIX p%");
}

fn streams(meter: &mut Meter) {
    run(&mut meter.client, "XGROUP CREATE s g $ MKSTREAM");
    // Each new consumer takes the place of one that was deleted, near the end of all.
    let consumers = |meter: &mut Meter, numbers: Range<usize>| {
        let deleted = format!("XGROUP DELCONSUMER s g c{:05}", numbers.end - 2);
        run(&mut meter.client, &(each(numbers, "XGROUP CREATECONSUMER s g c%;") + &deleted));
    };
    let probe = "XADD s * f v; XREADGROUP GROUP g new STREAMS s >; XGROUP DELCONSUMER s g new;";
    meter.compare("consumers of a group", 300, consumers, probe);
    let groups = |meter: &mut Meter, numbers| run(&mut meter.client, &each(numbers, "XGROUP CREATE s g% $;"));
    let probe = "XGROUP CREATE s a $; XADD s * f v; XREADGROUP GROUP a one STREAMS s >; XGROUP DESTROY s a;";
    meter.compare("groups of a stream", 100, groups, probe);
}

fn clients(meter: &mut Meter) {
    // A client that is served waits again, because its requests are in a pipeline.
    let again = ["BLPOP one other 0"; 2 * ROUNDS].join("; ");
    meter.compare_clients("clients that wait for two queues", &again, "LPUSH one job;");
    meter.compare_clients("clients that CLIENT UNBLOCK searches", "BLPOP {b}% 0", "CLIENT UNBLOCK 99999;");
}

#[test]
fn requests_cost_about_the_same_when_a_list_has_ten_times_its_size() {
    skip_unless!(has_program("valgrind"));
    let mut meter = Meter::start();
    for lists in [keys, users, streams, clients] {
        lists(&mut meter);
    }
    assert!(meter.findings.is_empty(), "{:#?}", meter.findings);
    // valgrind unmaps the vDSO. The kernel's copy of the auxiliary vector, which also has the size of a page, still points to it.
    assert!(meter.client.figure("used_memory_rss") > 0);
    assert_eq!(meter.client.ask("PING"), "PONG");
}
