//! Performs the steps of a runbook on the processes of one make.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_interop::harness::fault::Fault;
use quorate_interop::sentinels::NAME;
use quorate_interop::{Hosts, Make, Server, await_that, cluster, free_port};

use super::script::{COPIES, Runbook, Step, Strategy};

/// Its slot belongs to the first of three shards.
const TAG: &str = "{b}";

/// The contents of files, by their paths.
type Files = BTreeMap<PathBuf, Vec<u8>>;

pub(super) struct Site {
    strategy: Strategy,
    /// The Sentinels count as its last servers.
    hosts: Hosts,
    /// Empty outside of a cluster.
    node_ids: Vec<String>,
    faults: Vec<Fault>,
    key_count: usize,
    /// The keys that must be there in the end, and those of the backup.
    expected: Vec<String>,
    backed_up: Vec<String>,
    /// The keys that each replica has received, and that no fault or command has taken from it.
    replicated: [Vec<String>; COPIES],
    old_directory: Files,
    make: Make,
    /// The first lines of a Sentinel about its primary.
    watch: String,
}

fn form_cluster(make: Make, runbook: &Runbook, of_servers: &str) -> Hosts {
    let start = |_| {
        let bus = free_port();
        let timeout = runbook.failure_timeout.as_millis();
        let lines = format!("cluster-enabled yes\ncluster-port {bus}\ncluster-node-timeout {timeout}");
        // A replica that moves to another shard would leave the runbook.
        let replication = "cluster-allow-replica-migration no\nrepl-diskless-sync-delay 0";
        Server::configured(make, &format!("{lines}\n{replication}\n{of_servers}"))
    };
    let mut hosts = Hosts::join((0..runbook.host_count()).map(start).collect(), &cluster::EVEN);
    hosts[1..].rotate_left(2);
    hosts[2].replicate(&hosts[0]);
    hosts[2].await_info("master_port", &hosts[0].port().to_string());
    hosts.await_agreement();
    hosts
}

impl Site {
    pub(super) fn start(make: Make, runbook: &Runbook) -> Site {
        let of_servers = runbook.persistence;
        let of_sentinels = format!("sentinel down-after-milliseconds {NAME} {}", runbook.failure_timeout.as_millis());
        let mut node_ids = Vec::new();
        let mut hosts;
        if runbook.strategy == Strategy::Cluster {
            hosts = form_cluster(make, runbook, of_servers);
            node_ids.extend(hosts.iter().map(Server::id));
        } else {
            let sentinels = vec![make; runbook.host_count() - COPIES];
            hosts = Hosts::watched_with(&[make; COPIES], of_servers, &sentinels, &of_sentinels).unwrap();
            hosts.servers.append(&mut hosts.sentinels);
        }
        let quorum = runbook.sentinels / 2 + 1;
        let watch = format!("sentinel monitor {NAME} 127.0.0.1 {} {quorum}\n{of_sentinels}", hosts[0].port());
        Site {
            strategy: runbook.strategy,
            hosts,
            node_ids,
            faults: Vec::new(),
            key_count: 0,
            expected: Vec::new(),
            backed_up: Vec::new(),
            replicated: Default::default(),
            old_directory: Files::new(),
            make,
            watch,
        }
    }

    pub(super) fn perform(&mut self, step: &Step) {
        self.excuse_losses(step);
        let hosts = &mut self.hosts;
        let dump = hosts[0].directory().join("dump.rdb");
        match *step {
            Step::Write => self.write(),
            Step::TryWrite => {
                let acknowledged = self.try_write();
                self.expected.extend(acknowledged);
            }
            Step::StrayWrite => drop(self.try_write()),
            Step::Stop(host) => {
                // Redis refuses to stop while it writes its first append-only file.
                await_that("the file is written", || hosts[host].info("aof_rewrite_in_progress") != "1");
                assert!(hosts[host].shut_down());
            }
            Step::Cause(ref fault) => {
                hosts.cause(fault);
                self.faults.push(fault.clone());
            }
            Step::Start(host) => hosts.start(host),
            Step::BreakLink(host) => {
                hosts[host].order("CONFIG SET masteruser nobody masterauth wrong");
                hosts[host].ask("CLIENT KILL TYPE master");
            }
            Step::MendLink(host) => {
                await_that("the replica has its login", || hosts[host].try_ask("CONFIG SET masteruser default") == "OK")
            }
            Step::Detach(host) if self.strategy == Strategy::Cluster => hosts[host].order("CLUSTER RESET"),
            Step::Detach(host) => hosts[host].order("REPLICAOF NO ONE"),
            Step::Attach(host) => hosts[host].order(&hosts[0].replicaof()),
            Step::Forget(host) => self.forget(host),
            Step::Save => await_that("the primary saves", || hosts[0].ask("SAVE") == "OK"),
            Step::BackUp => {
                self.perform(&Step::Save);
                std::fs::copy(&dump, dump.with_extension("old")).unwrap();
                self.backed_up.clone_from(&self.expected);
            }
            Step::FetchForeignDump => {
                std::fs::write(dump.with_extension("old"), self.foreign_dump(["foreign".to_owned()])).unwrap();
                self.backed_up = vec!["foreign".to_owned()];
            }
            Step::FailToLoad => self.fail_to_load(&dump),
            Step::BackUpDirectory => self.old_directory = files_of(&hosts[0]),
            Step::RestoreDirectory => mirror_files(&self.old_directory, &hosts[0]),
            Step::EmptyDirectory => mirror_files(&Files::new(), &hosts[0]),
            Step::ExpectBackup => self.expected.clone_from(&self.backed_up),
            Step::FailOver => self.fail_over(),
            Step::Rewrite(host) => self.rewrite(host),
            Step::Flush => hosts[0].order("FLUSHALL"),
            Step::Restore => std::fs::rename(dump.with_extension("old"), &dump).unwrap(),
            // A killed replica may have none.
            Step::DeleteDump(host) => drop(std::fs::remove_file(hosts[host].directory().join("dump.rdb"))),
            Step::Wait(time) => super::let_pass(time),
        }
    }

    /// The snapshot of another system, which has these keys.
    fn foreign_dump(&self, keys: impl IntoIterator<Item = String>) -> Vec<u8> {
        let other = Server::configured(self.make, "");
        other.order(&(String::from_iter(keys.into_iter().map(|key| format!("SET {TAG}{key} 1; "))) + "SAVE"));
        std::fs::read(other.directory().join("dump.rdb")).unwrap()
    }

    fn fail_to_load(&mut self, dump: &Path) {
        let whole = self.foreign_dump((0..30).map(|key| format!("other{key}")));
        std::fs::write(dump, &whole[..whole.len() - 20]).unwrap();
        let primary = &mut self.hosts[0];
        let config = primary.read("conf");
        primary.configure("key-load-delay 100000");
        primary.spawn();
        assert!(!primary.await_end());
        primary.edit(|_| config);
    }

    fn write(&mut self) {
        let key = self.key_count.to_string();
        self.hosts[0].order(&format!("SET {TAG}{key} 1"));
        self.key_count += 1;
        self.expected.push(key.clone());
        await_that("the linked replicas have the key", || {
            self.copies().all(|copy| !copy.is_linked() || !lacks(copy, &key))
        });
        self.note_replicas_with(&key);
    }

    /// Returns the key if a server has acknowledged it.
    fn try_write(&mut self) -> Option<String> {
        let key = self.key_count.to_string();
        self.key_count += 1;
        let is_acknowledged = self.copies().any(|copy| copy.try_ask(&format!("SET {TAG}{key} 1")) == "OK");
        self.note_replicas_with(&key);
        is_acknowledged.then_some(key)
    }

    fn note_replicas_with(&mut self, key: &str) {
        for host in (1..COPIES).filter(|host| !self.faults.contains(&Fault::Pause(*host))) {
            if self.hosts[host].try_ask(&format!("READONLY; GET {TAG}{key}")).ends_with("; 1") {
                self.replicated[host].push(key.to_owned());
            }
        }
    }

    fn excuse_losses(&mut self, step: &Step) {
        match *step {
            Step::Flush => self.replicated = Default::default(),
            Step::Cause(Fault::Kill(host) | Fault::Pause(host)) | Step::DeleteDump(host) if host < COPIES => {
                self.replicated[host].clear();
            }
            Step::Detach(host) if self.strategy == Strategy::Cluster => self.replicated[host].clear(),
            _ => {}
        }
    }

    fn fail_over(&self) {
        await_that("the failover begins", || self.hosts[COPIES].ask(&format!("SENTINEL FAILOVER {NAME}")) == "OK");
        self.hosts[0].await_link();
        await_that("both replicas follow", || self.copies().any(|copy| copy.info("connected_slaves") == "2"));
    }

    fn rewrite(&self, host: usize) {
        let role = match host {
            0 => String::new(),
            1..COPIES => self.hosts[0].replicaof(),
            _ => self.watch.clone(),
        };
        let is_kept = |line: &&str| !line.starts_with("replicaof ") && !line.starts_with("sentinel ");
        self.hosts[host].edit(|text| format!("{}\n{role}\n", Vec::from_iter(text.lines().filter(is_kept)).join("\n")));
    }

    fn forget(&self, host: usize) {
        if let Some(id) = self.node_ids.get(host) {
            for node in self.copies().chain(&self.hosts[COPIES..]) {
                node.try_ask(&format!("CLUSTER FORGET {id}"));
            }
            return;
        }
        let others = self.hosts[COPIES..].len().saturating_sub(1).to_string();
        for sentinel in &self.hosts[COPIES..] {
            sentinel.ask("SENTINEL RESET *");
            await_that("it knows the others again", || {
                sentinel.field("num-other-sentinels").as_deref() == Some(&others)
            });
        }
    }

    /// A request to a paused one would hang.
    fn copies(&self) -> impl Iterator<Item = &Server> {
        (0..COPIES).filter(|host| !self.faults.contains(&Fault::Pause(*host))).map(|host| &self.hosts[host])
    }

    /// Whether the primary that a client would find gives this reply.
    fn answers(&self, request: &str, reply: &str) -> bool {
        let is_asked = |copy: &Server| match self.strategy {
            Strategy::Sentinels if !self.faults.contains(&Fault::Pause(COPIES)) => {
                Some(copy.port()) == self.hosts[COPIES].named_primary()
            }
            Strategy::Replicas | Strategy::Sentinels => copy.port() == self.hosts[0].port(),
            Strategy::Cluster => true,
        };
        self.copies().any(|copy| is_asked(copy) && copy.try_ask(request) == reply)
    }

    pub(super) fn takes_last_write(&self) -> bool {
        self.answers(&format!("SET {TAG}last 1"), "OK")
    }

    pub(super) fn serves_stale_data(&self) -> bool {
        self.copies().any(|copy| lacks(copy, "last"))
    }

    pub(super) fn status(&self) -> String {
        self.hosts[0].tool("status @").out
    }

    pub(super) fn lost_keys(&self) -> Vec<String> {
        self.expected.iter().filter(|key| !self.answers(&format!("GET {TAG}{key}"), "1")).cloned().collect()
    }

    /// The keys that a replica has given up without setting them aside.
    pub(super) fn destroyed_keys(&self) -> Vec<String> {
        let mut destroyed = Vec::new();
        for (host, keys) in self.hosts.iter().zip(&self.replicated) {
            let files = read_files(&host.directory().join("set-aside"), &[""]);
            let aside = String::from_iter(files.values().map(|bytes| String::from_utf8_lossy(bytes)));
            let is_destroyed = |key: &&String| lacks(host, key) && !aside.contains(&format!("{TAG}{key}"));
            destroyed.extend(keys.iter().filter(is_destroyed).cloned());
        }
        destroyed
    }
}

fn lacks(copy: &Server, key: &str) -> bool {
    copy.try_ask(&format!("READONLY; GET {TAG}{key}")).ends_with("nil")
}

/// The files whose names have one of these beginnings. A missing directory has none.
fn read_files(directory: &Path, beginnings: &[&str]) -> Files {
    let entries = directory.read_dir().into_iter().flatten().map(Result::unwrap);
    let wanted =
        entries.filter(|entry| beginnings.iter().any(|it| entry.file_name().to_string_lossy().starts_with(it)));
    wanted.map(|entry| (entry.path(), std::fs::read(entry.path()).unwrap_or_default())).collect()
}

/// The files of a server's data, without its configuration and its log.
fn files_of(server: &Server) -> Files {
    let own = read_files(server.directory(), &["dump.rdb", "primary.tenure", "events-"]);
    own.into_iter().chain(read_files(&server.directory().join("appendonlydir"), &[""])).collect()
}

/// As `rsync --delete`, it leaves equal files alone.
fn mirror_files(files: &Files, server: &Server) {
    for (path, bytes) in files_of(server) {
        if files.get(&path) != Some(&bytes) {
            std::fs::remove_file(path).unwrap();
        }
    }
    for (path, bytes) in files.iter().filter(|(path, _)| !path.exists()) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, bytes).unwrap();
    }
}
