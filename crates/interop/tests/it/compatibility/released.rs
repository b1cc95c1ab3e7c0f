//! Tests that the released names, those of commit 4ff5fab, still work. A better name may be added beside an old one.
//!
//! The lists in `released/` have one name per line, some behind the places that show it. They were made from these files
//! of that commit, below `crates/`. To check them, run this test with a build of that commit in `QUORATE_BINARY`.
//!
//! | list | source |
//! | --- | --- |
//! | `flags.txt` | the clap definitions in `demo`, `lock`, `operator`, `tls`, `view` and `server/src/program/manual.rs` |
//! | `programs.txt` | `server/src/program/command_line.rs` |
//! | `directives.txt` | the names and aliases in the tables of `config/src/directives/` |
//! | `server.conf`, `sentinel.conf` | other directives, with harmless values: `config/src/parse.rs`, `sentinel/src/saved.rs` |
//! | `commands.txt` | `commands/src/table.rs`, `COMMANDS` in `server/src/admin/`, and the help of DEBUG |
//! | `sentinel.txt` | `server/src/sentinel/commands.rs` and the files below it, as harmless requests |
//! | `info.txt` | `server/src/admin/info/` and `server/src/sentinel/commands/info.rs` |
//! | `metrics.txt` | `console/src/metrics.rs` and `console/src/metrics/table.rs` |
//! | `routes.txt` | `console/src/metrics/endpoint.rs`, `console/src/dashboard/http.rs`, and the files that `index.html` loads |
//! | `json.txt` | `console/src/json.rs`, `console/src/dashboard/`, `operator/src/report.rs` and `server/src/os/log.rs` |
//!
//! Names that need another setup are left to other tests: the TLS listener in INFO to `tls.rs`, the INFO of a shutdown
//! to Redis' own suite, the option `--sentinel` to `demo.rs`, plans and jobs of the dashboard to `dashboard.rs`, and
//! webhooks to `server/src/sentinel/webhook.rs`.

use std::collections::{HashMap, HashSet};
use std::os::unix::process::CommandExt as _;

use quorate_interop::cluster::addresses;
use quorate_interop::dashboard::{Dashboard, TOKEN, count_up};
use quorate_interop::{
    Make, Ran, Server, Talk, await_that, fields, free_port, http, items, metrics, quorate, shown, tool,
};
use serde_json::Value;

const DIRECTIVES: &str = include_str!("released/directives.txt");
/// A cluster node with all settings that add fields to INFO.
const NODE: &str = "cluster-enabled yes\nappendonly yes\navailability-zone here\nmin-replicas-to-write 1\n\
    unixsocket socket\nlog-format json";

/// The names that each place shows.
type Shown = HashMap<&'static str, HashSet<String>>;

/// Checks a line such as `primary,replica db0`: whether all these places show the name.
pub(crate) fn is_shown(line: &str, shown: &Shown) -> bool {
    let (places, name) = line.split_once(' ').unwrap();
    places.split(',').all(|place| shown[place].contains(name))
}

/// The lines of a list that don't work.
fn missing(list: &str, lines: &str, mut works: impl FnMut(&str) -> bool) -> Vec<String> {
    lines.lines().filter(|line| !works(line)).map(|line| format!("{list}: {line}")).collect()
}

/// Whether a help text lists an option. Two spaces separate the names of an option from its description.
fn lists(help: &str, option: &str) -> bool {
    let mut lines = help.lines().filter_map(|line| line.trim_start().split("  ").next());
    lines.any(|names| names.starts_with('-') && names.split([' ', ',', '=', '[']).any(|name| name == option))
}

/// In the list, the flags of a subcommand follow the subcommand.
fn missing_flags() -> Vec<String> {
    let mut help = String::new();
    missing("flags.txt", include_str!("released/flags.txt"), |line| {
        let last = line.split(' ').next_back().unwrap();
        if lists(&help, last) {
            return true;
        }
        let ran = tool(&format!("{line} --help"));
        if last.starts_with('-') {
            // Help texts leave out hidden flags. The parser accepts them, but may miss their values.
            return ran.is_ok() || ran.said().contains("a value is required");
        }
        help = ran.said();
        ran.is_ok()
    })
}

fn commands(server: &Server) -> HashSet<String> {
    let texts = |request: &str| Vec::from_iter(items(&server.connect().reply(request)).iter().map(shown));
    let help = texts("DEBUG HELP");
    let usages = help.iter().filter(|line| !line.starts_with(' '));
    let of_debug = usages.flat_map(|line| line.split(' ')).map(|word| format!("debug|{}", word.to_lowercase()));
    texts("COMMAND LIST").into_iter().chain(of_debug).collect()
}

/// The names at the beginning of the lines of INFO or of metrics.
fn names(text: &str) -> HashSet<String> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split([':', '{', ' ']).next()).map(str::to_owned).collect()
}

/// Whether the server knows a route such as `GET /live`. The body isn't read, because a stream has no end.
fn is_served(port: u16, route: &str) -> bool {
    let own = "Host: localhost\nOrigin: http://localhost\nContent-Type: application/json";
    let answer = http::send(port, route, &format!("{own}\nAuthorization: Bearer {TOKEN}"), "").unwrap();
    !matches!(answer.status().as_u16(), 404 | 405)
}

/// The path of each key, for example `.nodes.load.ops`. Lists add nothing to it.
fn keys(value: &Value) -> HashSet<String> {
    match value {
        Value::Object(fields) => {
            let paths = fields.iter().flat_map(|(name, value)| {
                let below = keys(value).into_iter().map(move |path| format!(".{name}{path}"));
                below.chain([format!(".{name}")])
            });
            paths.collect()
        }
        Value::Array(items) => items.iter().flat_map(keys).collect(),
        _ => HashSet::new(),
    }
}

pub(crate) struct Deployment {
    pub(crate) primary: Server,
    replica: Server,
    node: Server,
    sentinel: Server,
}

impl Deployment {
    pub(crate) fn start() -> Deployment {
        let primary = metrics::server("enable-debug-command local");
        primary.order("SET key value");
        let replica = metrics::server(&primary.replicaof());
        replica.await_link();
        let node = metrics::server(&format!("cluster-port {}\n{NODE}", free_port()));
        // INFO and the metrics count errors only after the first one.
        for server in &[&primary, &replica, &node] {
            drop(server.ask("CONFIG SET released 1"));
        }
        Deployment { sentinel: metrics::sentinel(&primary, 1, ""), primary, replica, node }
    }

    pub(crate) fn places(&self) -> [(&'static str, &Server); 4] {
        let Deployment { primary, replica, node, sentinel } = self;
        [("primary", primary), ("replica", replica), ("node", node), ("sentinel", sentinel)]
    }

    fn info(&self) -> Shown {
        // These delays, in microseconds per key, hold a sync and a start for 100 s.
        let [syncing, mut loading] =
            ["", "key-load-delay 100000000"].map(|lines| Server::configured(Make::Ours, lines));
        self.primary.ask("CONFIG SET rdb-key-save-delay 100000000");
        syncing.ask(&self.primary.replicaof());
        loading.order("SET key value; SAVE");
        loading.spawn();
        syncing.await_info("master_sync_in_progress", "1");
        loading.await_info("loading", "1");
        let places = self.places().into_iter().chain([("syncing", &syncing), ("loading", &loading)]);
        places.map(|(place, process)| (place, names(&process.ask("INFO everything")))).collect()
    }

    fn json(&self, dashboard: &Dashboard) -> Shown {
        let nodes = addresses(self.places().map(|(_, process)| process)).join(" ");
        let log = self.node.log().lines().flat_map(str::parse).collect();
        HashMap::from([
            ("status", keys(&tool(&format!("status --json --timeout 8000 {nodes}")).json())),
            ("check", keys(&tool(&format!("cluster check --json {}", self.node.address())).json())),
            ("dashboard", keys(&dashboard.json("/api/state").unwrap())),
            ("history", keys(&dashboard.json("/api/history").unwrap())),
            ("log", keys(&Value::Array(log))),
        ])
    }
}

/// Restarts a process with these lines as its configuration file. Returns the lines that it refuses.
fn refused(process: &mut Server, mut lines: Vec<String>) -> Vec<String> {
    let mut refused = Vec::new();
    loop {
        process.kill();
        std::fs::write(process.file(), lines.join("\n") + "\n").unwrap();
        let before = process.log().len();
        process.spawn();
        await_that("the process answers or ends", || process.ended().is_some() || process.call(&["PING"]).is_some());
        if process.ended().is_none() {
            return refused;
        }
        let said = process.log().split_off(before);
        let number = said.split_once("at line ").and_then(|(_, rest)| rest.lines().next()?.parse::<usize>().ok());
        let number = number.unwrap_or_else(|| panic!("the process ends for another reason than a line:\n{said}"));
        refused.push(format!("refused line: {}", lines.remove(number - 1)));
    }
}

fn missing_directives(all: &mut Deployment) -> Vec<String> {
    let request = format!("CONFIG GET {}", DIRECTIVES.trim_end().replace('\n', " "));
    let settings = fields(&all.replica.connect().reply(&request));
    let unknown = missing("directives.txt", DIRECTIVES, |name| settings.contains_key(name));
    let lines = settings.iter().map(|(name, value)| format!("{name} \"{value}\""));
    let lines = lines.chain(include_str!("released/server.conf").lines().map(str::to_owned)).collect();
    let of_server = refused(&mut all.replica, lines);
    let text = include_str!("released/sentinel.conf").replace("PRIMARY", &all.primary.port().to_string());
    let text = text.replace("REPLICA", &all.replica.port().to_string());
    let own = all.sentinel.read("conf");
    let own = own.lines().filter(|line| !line.starts_with("sentinel"));
    let lines = own.chain(text.lines()).map(str::to_owned).collect();
    [unknown, of_server, refused(&mut all.sentinel, lines)].concat()
}

#[test]
fn every_released_name_still_works() {
    let mut all = Deployment::start();
    let watcher = Dashboard::watch(&all.places().map(|(_, process)| process.address()), &["--actions"]);
    watcher.await_state("it reaches all nodes", |state| count_up(state) == 4);
    let metrics = Shown::from(all.places().map(|(place, process)| (place, names(&process.metrics()))));
    let json = all.json(&watcher);
    let info = all.info();
    let commands = commands(&all.primary);
    let runs = |line: &str| line.split_once(' ').is_some_and(|(name, rest)| Ran::of(quorate(rest).arg0(name)).is_ok());
    let is_known = |line: &str| !all.sentinel.ask_words(&Vec::from_iter(line.split(' '))).starts_with("ERR unknown");
    let answers = |line: &str| {
        let (place, route) = line.split_once(' ').unwrap();
        is_served(if place == "metrics" { all.primary.metrics_port() } else { watcher.port() }, route)
    };
    let lost = [
        missing_flags(),
        missing("programs.txt", include_str!("released/programs.txt"), runs),
        missing("commands.txt", include_str!("released/commands.txt"), |name| commands.contains(name)),
        missing("sentinel.txt", include_str!("released/sentinel.txt"), is_known),
        missing("info.txt", include_str!("released/info.txt"), |line| is_shown(line, &info)),
        missing("metrics.txt", include_str!("released/metrics.txt"), |line| is_shown(line, &metrics)),
        missing("json.txt", include_str!("released/json.txt"), |line| is_shown(line, &json)),
        missing("routes.txt", include_str!("released/routes.txt"), answers),
        missing_directives(&mut all),
    ]
    .concat();
    assert!(lost.is_empty(), "{} released names don't work:\n{}", lost.len(), lost.join("\n"));
}
