//! Crosses the ways to ask for a handover with deployments and their settings. Each cell runs under load, and must lose no
//! acknowledged write and fail over once.
//!
//! By default, 12 cells run that contain each pair of values. `HANDOVER_CELLS=all` runs all 192. Any other value selects
//! the cells whose description contains it, such as `Sigterm Quorate names`. A full stop ends a description.

use std::time::Duration;

use quorate_interop::certificates::Authority;
use quorate_interop::router::{Directory, Discovery, Limits};
use quorate_interop::writers::{Notice, Pace, Plan, Writers};
use quorate_interop::{
    Make, Ran, Server, TIMEOUT, await_that, free_port, is_redis_installed, side_by_side, skip_unless, tests,
};

use super::{SERVER, await_sentinels, tool};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Sigterm,
    Tool,
    ShutdownFailover,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Coordinator {
    Nobody,
    Quorate,
    Redis,
    Cluster,
}

/// Servers and Sentinels announce host names.
const NAMES: u8 = 1;
/// Replication, Sentinels and the cluster bus use TLS. Each process also has a client port.
const TLS: u8 = 2;
/// Each role has the least rights of docs/users.md, and Sentinels have passwords of their own.
const RIGHTS: u8 = 4;
const DURABLE: u8 = 8;

/// The settings of the cells that always run, for each way and each coordinator.
const COVERING: [[u8; 4]; 3] = [
    [TLS | RIGHTS, NAMES | TLS | RIGHTS | DURABLE, NAMES | RIGHTS, DURABLE],
    [NAMES | DURABLE, NAMES, TLS | DURABLE, NAMES | TLS | RIGHTS],
    [0, TLS, NAMES | TLS | RIGHTS | DURABLE, RIGHTS | DURABLE],
];

const USERS: &str = "user default on nopass -@all +ping
user admin on >admin ~* &* +@all
user replica on >replica resetchannels -@all +psync +replconf +ping +info +syncset|vote
user node on >node ~* &* +@all
user sentinel on >sentinel allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role +publish +info \
+client|setname +client|kill +script|kill +tenure|confirm +failover
";

const USERS_OF_SENTINELS: &str = "user default on nopass -@all +ping
user admin on >admin allchannels +@all
user peer on >peer allchannels +@all
sentinel sentinel-user peer
sentinel sentinel-pass peer
sentinel auth-user mymaster sentinel
sentinel auth-pass mymaster sentinel
";

#[derive(Clone, Copy)]
struct Cell {
    way: Way,
    coordinator: Coordinator,
    settings: u8,
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} {:?}", self.way, self.coordinator)?;
        let names = [(NAMES, "names"), (TLS, "tls"), (RIGHTS, "rights"), (DURABLE, "durable")];
        for (_, name) in names.iter().filter(|(setting, _)| self.has(*setting)) {
            write!(f, " {name}")?;
        }
        Ok(())
    }
}

impl Cell {
    fn has(self, setting: u8) -> bool {
        self.settings & setting != 0
    }

    fn host(self) -> &'static str {
        if self.has(NAMES) { "localhost" } else { "127.0.0.1" }
    }

    /// The reply to a request; empty if the connection ends, as it does when a Sentinel changes a role.
    fn ask(self, process: &Server, line: &str) -> String {
        match self.has(RIGHTS) {
            true => process.try_ask(&format!("AUTH admin admin; {line}")).trim_start_matches("OK; ").to_owned(),
            false => process.try_ask(line),
        }
    }

    fn field(self, server: &Server, name: &str) -> String {
        quorate_interop::field(&self.ask(server, "INFO"), name).to_owned()
    }
}

/// A server, and the ports at which the others reach it.
struct Node {
    process: Server,
    port: u16,
    bus: u16,
}

fn start_server(cell: Cell, authority: &Authority, primary: Option<&Node>) -> Node {
    let tls_port = free_port();
    let bus = free_port();
    let is_cluster = cell.coordinator == Coordinator::Cluster;
    let mut lines = vec![SERVER.to_owned(), "shutdown-handover-timeout 60".to_owned()];
    let mut add = |is_wanted: bool, text: String| {
        if is_wanted {
            lines.push(text);
        }
    };
    let hands_over_itself = cell.has(DURABLE) && cell.coordinator != Coordinator::Nobody;
    add(cell.way == Way::Sigterm && !hands_over_itself, "shutdown-on-sigterm failover".into());
    add(is_cluster, format!("cluster-enabled yes\ncluster-port {bus}"));
    add(cell.has(NAMES), "replica-announce-ip localhost\ncluster-announce-hostname localhost".into());
    add(cell.has(TLS), format!("{}tls-replication yes\ntls-cluster yes", authority.lines("server", Some(tls_port))));
    add(cell.has(DURABLE), "sync-replication yes".into());
    let user = if is_cluster { "node" } else { "replica" };
    add(cell.has(RIGHTS), format!("{USERS}masteruser {user}\nmasterauth {user}"));
    let login = "sentinel-login-user peer\nsentinel-login-pass peer";
    add(cell.has(RIGHTS) && cell.coordinator == Coordinator::Redis, login.into());
    lines.extend(primary.filter(|_| !is_cluster).map(|primary| format!("replicaof {} {}", cell.host(), primary.port)));
    let process = Server::configured(Make::Ours, &lines.join("\n"));
    Node { port: if cell.has(TLS) { tls_port } else { process.port() }, bus, process }
}

/// Starts a primary, which comes first, and two replicas.
fn start_servers(cell: Cell, authority: &Authority) -> [Node; 3] {
    let primary = start_server(cell, authority, None);
    let replicas = [(); 2].map(|()| start_server(cell, authority, Some(&primary)));
    if cell.coordinator == Coordinator::Cluster {
        assert_eq!(cell.ask(&primary.process, "CLUSTER ADDSLOTSRANGE 0 16383"), "OK");
        let follow = format!("CLUSTER REPLICATE {}", cell.ask(&primary.process, "CLUSTER MYID"));
        for replica in &replicas {
            cell.ask(&replica.process, &format!("CLUSTER MEET 127.0.0.1 {} {}", primary.port, primary.bus));
            await_that("the replica knows its primary", || cell.ask(&replica.process, &follow) == "OK");
        }
        await_that("all nodes know the roles", || {
            let knows = |node: &Node| cell.ask(&node.process, "CLUSTER NODES").matches("slave").count() == 2;
            let works = |node: &Node| cell.ask(&node.process, "CLUSTER INFO").contains("cluster_state:ok");
            replicas.iter().chain([&primary]).all(|node| knows(node) && works(node))
        });
    }
    await_that("the replicas are linked", || {
        replicas.iter().all(|replica| cell.field(&replica.process, "master_link_status") == "up")
            && (!cell.has(DURABLE) || cell.field(&primary.process, "sync_repl_members") == "3")
    });
    let [first, second] = replicas;
    [primary, first, second]
}

fn start_sentinels(cell: Cell, authority: &Authority, primary: &Node) -> Vec<Server> {
    let make = match cell.coordinator {
        Coordinator::Quorate => Make::Ours,
        Coordinator::Redis => Make::Redis,
        Coordinator::Nobody | Coordinator::Cluster => return Vec::new(),
    };
    let start = |number: u32| {
        let mut lines = format!("sentinel myid {:040x}\n", u64::from(primary.port) << 40 | u64::from(number) << 32);
        if cell.has(NAMES) {
            lines +=
                "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\nsentinel announce-ip localhost\n";
        }
        lines += &format!("sentinel monitor mymaster {} {} 2\n", cell.host(), primary.port);
        if cell.has(TLS) {
            lines += &format!("{}tls-replication yes\n", authority.lines("server", Some(free_port())));
        }
        Server::sentinel(make, &(lines + if cell.has(RIGHTS) { USERS_OF_SENTINELS } else { "" }))
    };
    let sentinels: Vec<Server> = (0..3).map(start).collect();
    await_sentinels(&sentinels, 2, |sentinel, line| cell.ask(sentinel, line));
    sentinels
}

fn ask_for_handover(cell: Cell, authority: &Authority, old: &Node) {
    match cell.way {
        Way::Sigterm => old.process.signal("-TERM"),
        Way::ShutdownFailover => assert_eq!(cell.ask(&old.process, "SHUTDOWN FAILOVER"), ""),
        Way::Tool => {
            let mut command = tool(format!("{}:{}", cell.host(), old.port), 60);
            if cell.has(RIGHTS) {
                command.args(["--user", "admin"]).env("QUORATE_AUTH", "admin");
            }
            if cell.has(TLS) {
                command.args(authority.flags().split(' '));
            }
            Ran::of(&mut command).must();
        }
    }
    if cell.way != Way::Tool {
        await_that("the old primary is done", || std::net::TcpStream::connect(old.process.address()).is_err());
    }
    // A server that can't hand over also ends, so its log must show the handover.
    assert!(!old.process.log().contains("No replica has taken over"), "{cell}");
}

fn play(cell: Cell) {
    println!("{cell}");
    let authority = Authority::with_both();
    let servers = start_servers(cell, &authority);
    let sentinels = start_sentinels(cell, &authority, &servers[0]);
    let history = cell.field(&servers[0].process, "master_replid");
    let login = if cell.has(RIGHTS) { vec!["admin".to_owned(); 2] } else { Vec::new() };
    let directory = Directory { login, ..Directory::of(Discovery::Nodes, servers.iter().map(|node| &node.process)) };
    let pace = Pace::Pause(Duration::from_millis(2));
    let plan = |key| Plan { limits: Limits::of(TIMEOUT), pace, reads_back: true, ..Plan::new(directory.clone(), key) };
    let mut writers = Writers::start((0..3).map(plan));
    writers.await_more(20);
    ask_for_handover(cell, &authority, &servers[0]);
    writers.await_more(20);
    writers.finish();

    let leaders: Vec<&Node> = servers.iter().filter(|node| cell.field(&node.process, "role") == "master").collect();
    let [new] = leaders[..] else { panic!("{cell}: {} servers lead", leaders.len()) };
    assert_eq!(cell.field(&new.process, "master_replid2"), history, "{cell}: it is not the first successor");
    for sentinel in &sentinels {
        sentinel.await_log("+switch-master");
        let named = cell.ask(sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        assert_eq!(named, format!("[{} {}]", cell.host(), new.port), "{cell}");
    }
    let attempts: usize = sentinels.iter().map(|sentinel| sentinel.log().matches("+try-failover").count()).sum();
    assert_eq!(attempts, usize::from(!sentinels.is_empty()), "{cell}: attempts of the Sentinels");

    let notices = writers.take_notices();
    println!("{cell}: {writers}, {notices:?}");
    writers.require_at(&new.process);
    // The relay has only the rights of replication. Clients of a server that has stopped try the other replica, too.
    let must_leave = cell.way != Way::Tool || (cell.has(RIGHTS) && cell.coordinator != Coordinator::Cluster);
    let is_expected = |notice: &Notice| match notice {
        Notice::Unsent => true,
        Notice::ClosedConnection | Notice::Timeout => must_leave,
        Notice::Error(text) => must_leave && text.starts_with("READONLY"),
        _ => false,
    };
    assert!(notices.keys().all(is_expected), "{cell}: {notices:?}");
}

fn play_all(coordinator: Coordinator) {
    skip_unless!(coordinator != Coordinator::Redis || is_redis_installed());
    let wanted = std::env::var("HANDOVER_CELLS").ok();
    let ways = [Way::Sigterm, Way::Tool, Way::ShutdownFailover];
    let all = (0..16).flat_map(|settings| ways.map(|way| Cell { way, coordinator, settings }));
    let is_wanted = |cell: &Cell| match wanted.as_deref() {
        None => cell.settings == COVERING[cell.way as usize][coordinator as usize],
        Some(text) => text == "all" || format!("{cell}.").contains(text),
    };
    for cells in Vec::from_iter(all.filter(is_wanted)).chunks(ways.len()) {
        side_by_side(cells.iter().copied(), play);
    }
}

tests! {
    no_way_to_ask_loses_a_write_without_sentinels => play_all(Coordinator::Nobody);
    no_way_to_ask_loses_a_write_under_our_sentinels => play_all(Coordinator::Quorate);
    no_way_to_ask_loses_a_write_under_sentinels_of_redis => play_all(Coordinator::Redis);
    no_way_to_ask_loses_a_write_in_a_cluster => play_all(Coordinator::Cluster);
}
