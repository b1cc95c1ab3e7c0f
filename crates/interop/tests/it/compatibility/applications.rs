//! Runs all code of docs/applications.md and docs/howto/locks.md while the primary is killed.
//! All libraries share one deployment for each strategy.
//!
//! Each client counts with the page's script, and fails if a write is lost or done twice. With locks, it fails if two clients work
//! at once. `applications.py` and `applications.js` run the page's code. They get the ports, and these variables:
//!
//! | variable | content |
//! | --- | --- |
//! | `CODE`, `ONCE` | the library's code, and the script |
//! | `STRATEGY` | the end of the name of the function that connects |
//! | `HOST` | the host of the deployment for production |
//! | `COUNTER` | the key |
//!
//! Each client logs a line `done` after each step, and each error that the code has met. The holder of the lock creates the
//! directory `inside`.

mod locks;
pub(crate) mod redis_rs;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_interop::peers::{node, python};
use quorate_interop::{
    Hosts, Process, Shared, Talk, Traffic, await_that, connect, fake, kubernetes, localhost, try_ask,
};
use redis::{ConnectionLike, RedisResult};

const PAGES: &str =
    concat!(include_str!("../../../../../docs/applications.md"), include_str!("../../../../../docs/howto/locks.md"));
/// All counters have this hash tag, so one primary has them.
const TAG: &str = "{orders}";
const LOCAL: &str = "127.0.0.1";
const RUST_LOG: &str = "rust.log";
const BETWEEN_STEPS: Duration = Duration::from_millis(20);

/// The first block of code after a heading.
fn code(heading: &str) -> &'static str {
    let (_, section) = PAGES.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("no heading {heading}"));
    section.split("```").nth(1).unwrap().split_once('\n').unwrap().1
}

fn once() -> &'static str {
    code("Writes that may be repeated")
}

/// The clients in other languages: the module of each, and the headings of its code.
fn scripts(strategy: &str) -> [(&'static str, &'static [&'static str]); 3] {
    match strategy {
        "locks" => [
            ("redis", &["Locks with redis-py"]),
            ("redlock", &["Locks with ioredis"]),
            ("@redis/client", &["Locks with node-redis"]),
        ],
        _ => [
            ("redis", &["redis-py"]),
            ("ioredis", &["Node.js", "ioredis"]),
            ("@redis/client", &["Node.js", "node-redis"]),
        ],
    }
}

/// Runs `faults` while the clients of all libraries work in the directory `place`. Each must do some steps before and afterwards.
pub(crate) fn outlast(place: &Path, host: &str, strategy: &str, ports: &[u16], faults: impl FnOnce(&mut Clients)) {
    let mut clients = Clients { scripts: Vec::new(), logs: vec![place.join(RUST_LOG)] };
    for (index, (module, headings)) in scripts(strategy).into_iter().enumerate() {
        let program =
            if module == "redis" { python(module, "applications.py") } else { node(module, "applications.js") };
        let Some(mut program) = program else { continue };
        let log = place.join(format!("{}.log", module.replace('/', "-")));
        program.env("CODE", headings.iter().map(|heading| code(heading)).collect::<String>()).env("ONCE", once());
        program.env("STRATEGY", strategy).env("COUNTER", format!("{TAG}:{index}")).env("HOST", host);
        program.args(ports.iter().map(u16::to_string)).current_dir(place);
        clients.scripts.push(Process::logged(&mut program, log.clone()));
        clients.logs.push(log);
    }
    let in_rust = |_, traffic: &Traffic| RustClient { place, host, traffic }.run(strategy, ports);
    Traffic::during(0..1, in_rust, |_| {
        clients.await_progress();
        faults(&mut clients);
        clients.await_progress();
    });
    clients.require_scripts();
}

pub(crate) struct Clients {
    scripts: Vec<Process>,
    /// The logs of the scripts, and of the client in Rust.
    logs: Vec<PathBuf>,
}

impl Clients {
    fn require_scripts(&mut self) {
        assert!(!self.scripts.iter_mut().any(Process::has_ended), "a script has given up");
    }

    /// For each client, the number of lines of its log with this word. Fails at once if a script has given up.
    fn count(&mut self, word: &str) -> Vec<usize> {
        self.require_scripts();
        let logs = self.logs.iter().map(|path| std::fs::read_to_string(path).unwrap_or_default());
        logs.map(|log| log.lines().filter(|line| line.contains(word)).count()).collect()
    }

    fn await_progress(&mut self) {
        let before = self.count("done");
        let have_gone_on = || self.count("done").iter().zip(&before).all(|(now, before)| *now >= before + 3);
        await_that("each client has done three more steps", have_gone_on);
    }
}

struct RustClient<'t> {
    place: &'t Path,
    host: &'t str,
    traffic: &'t Traffic,
}

impl RustClient<'_> {
    fn run(&self, strategy: &str, ports: &[u16]) {
        let urls: Vec<String> = ports.iter().map(|port| format!("redis://{}:{port}", self.host)).collect();
        let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
        match strategy {
            "production" => self.count(|| redis_rs::connect_production(self.host, &self.place.join("shop"))),
            "primary" => self.count(|| redis_rs::connect_primary(urls[0])),
            "sentinels" => self.count(|| redis_rs::connect_sentinels(&urls)),
            "cluster" => self.count(|| redis_rs::connect_cluster(&urls)),
            _ => self.lock(&urls),
        }
    }

    fn note(&self, line: &str) {
        let mut file = std::fs::OpenOptions::new().create(true).append(true).open(self.place.join(RUST_LOG)).unwrap();
        file.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    fn repeat(&self, mut step: impl FnMut(u64)) {
        for number in (1..20_000).take_while(|_| self.traffic.goes_on()) {
            step(number);
            self.note("done");
            std::thread::park_timeout(BETWEEN_STEPS);
        }
    }

    fn count<C: ConnectionLike>(&self, connect: impl Fn() -> RedisResult<C>) {
        let mut kept = None;
        self.repeat(|number| {
            let request = |connection: &mut C| {
                let count = redis_rs::count(connection, once(), &format!("{TAG}:rust"), &number.to_string());
                count.inspect_err(|error| self.note(error.code().unwrap_or(error.category())))
            };
            assert_eq!(redis_rs::retry(&mut kept, &connect, request).unwrap(), number);
        });
    }

    fn lock(&self, urls: &[&str]) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let redlock = runtime.block_on(locks::connect_locks(urls)).unwrap();
        let mut last = None;
        self.repeat(|_| {
            let work = async |token| {
                std::fs::create_dir(self.place.join("inside")).expect("another client holds the lock");
                assert!(std::mem::replace(&mut last, token) < token, "the fencing token has not grown");
                std::fs::remove_dir(self.place.join("inside")).unwrap();
            };
            runtime.block_on(locks::locked(&redlock, "shared", work)).unwrap();
        });
    }
}

/// Starts a proxy that leads each new connection to the port in `target`. Returns its own port.
fn proxy(target: Shared<u16>) -> u16 {
    let (listener, address) = fake::listen();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = localhost(target.get());
            std::thread::spawn(move || kubernetes::relay(&client, server));
        }
    });
    address.port()
}

fn chaos(local: &Hosts, fault: &str, port: u16) {
    local.must(&format!("chaos {fault} {port}"));
}

#[test]
fn behind_one_address_the_code_outlasts_refusals_and_a_promotion() {
    let local = Hosts::up("replication --durable");
    let primary = local.first_port();
    let replicas = [local.first_port() + 1, local.first_port() + 2];
    let target = Shared::from(primary);
    outlast(local.place(), LOCAL, "primary", &[proxy(target.clone())], |clients| {
        // Writes that are under way end with UNCOMMITTED, and later ones with NOREPLICAS.
        for port in &replicas {
            chaos(&local, "pause", *port);
        }
        await_that("each client is refused", || !clients.count("NOREPLICAS").contains(&0));
        for port in &replicas {
            chaos(&local, "heal", *port);
        }
        clients.await_progress();
        await_that("both replicas are members", || connect(primary).info("sync_repl_members") == "3");

        chaos(&local, "kill", primary);
        let best = replicas.into_iter().max_by_key(|port| connect(*port).figure("slave_repl_offset")).unwrap();
        connect(best).order("REPLICAOF NO ONE");
        *target.lock() = best;
    });
}

#[test]
fn under_sentinels_the_code_outlasts_a_failover() {
    let local = Hosts::up("sentinel --durable");
    let ports = [1000, 1001, 1002].map(|offset| local.first_port() + offset);
    outlast(local.place(), LOCAL, "sentinels", &ports, |_| drop(local.must("chaos kill primary")));
}

#[test]
fn in_a_cluster_the_code_outlasts_a_failover() {
    let local = Hosts::up("cluster --durable");
    let ports: Vec<u16> = (local.first_port()..).take(6).collect();
    outlast(local.place(), LOCAL, "cluster", &ports, |_| {
        let serves = |port: &&u16| try_ask(localhost(**port), &format!("GET {TAG}:rust")).parse::<u64>().is_ok();
        await_that("a node serves the counters", || ports.iter().any(|port| serves(&port)));
        chaos(&local, "kill", *ports.iter().find(serves).unwrap());
    });
}

#[test]
fn the_locks_of_all_libraries_exclude_each_other_and_outlast_a_server() {
    let local = Hosts::up("redlock");
    let ports: Vec<u16> = (local.first_port()..).take(5).collect();
    outlast(local.place(), LOCAL, "locks", &ports, |_| chaos(&local, "kill", ports[0]));
}

/// `production/examples.rs` runs these programs. The indentation may differ.
fn is_in_an_example(block: &str) -> bool {
    let sources = [
        include_str!("../../../../../examples/java/src/main/resources/application-single.properties"),
        include_str!("../../../../../examples/java/src/main/java/example/RedissonExample.java"),
        include_str!("../../../../../examples/java/src/main/java/example/RedLockExample.java"),
        include_str!("../../../../../examples/java/src/main/java/example/JedisExample.java"),
        include_str!("../../../../../examples/go/goredis/main.go"),
        include_str!("../../../../../examples/go/rueidis/main.go"),
    ];
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    sources.iter().any(|source| words(source).contains(&words(block)))
}

#[test]
fn the_page_has_no_code_but_that_which_runs_here() {
    let in_rust = [
        ("redis-rs", include_str!("applications/redis_rs.rs")),
        ("Locks in Rust", include_str!("applications/locks.rs")),
    ];
    for (heading, file) in in_rust {
        let (_, compiled) = file.split_once("\n\n").unwrap();
        assert_eq!(code(heading), compiled, "the page's code under {heading} differs from the compiled one");
    }
    let headings = ["primary", "locks"].into_iter().flat_map(scripts).flat_map(|(_, headings)| headings);
    let run: Vec<&str> = headings.chain(&in_rust.map(|(heading, _)| heading)).map(|heading| code(heading)).collect();
    for block in PAGES.split("```").skip(1).step_by(2) {
        let (language, block) = block.split_once('\n').unwrap();
        let is_run = block == once() || run.contains(&block) || is_in_an_example(block);
        assert!(language == "text" || is_run, "no test runs this code:\n{block}");
    }
}
