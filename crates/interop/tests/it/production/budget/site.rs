//! The hosts and the proxy of a story, its incidents, and the judgement of its processes.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use quorate_interop::cgroup::Container;
use quorate_interop::harness::fault::Fault;
use quorate_interop::{
    Hosts, Process, Talk, Traffic, assert_in_time, await_that, binary, free_port, is_healthy, localhost, memory_of,
};
use quorate_stdx::report_skip;

use super::application::Application;
use super::loads::Clients;
use super::story::{Entry, Incident, Load, Scene, Story};
use crate::production::operator::{count_full_syncs, count_in_logs};

const HOST_BYTES: u64 = 256 << 20;
const PROXY_BYTES: u64 = 64 << 20;
/// The manual's parts of a host's memory: `maxmemory`, and the least lag that a replica may have.
const KEY_BYTES: usize = HOST_BYTES as usize / 100 * 60;
const LAG_BYTES: usize = HOST_BYTES as usize / 12;
/// The default of `repl-backlog-size`, from which a restarted host gets its missed writes.
const BACKLOG_BYTES: usize = 10 << 20;
const PAGE_BYTES: usize = 50_000;
const SILENCE: Duration = Duration::from_secs(1);

/// The processes end before their containers.
pub(super) struct Site {
    tools: BTreeMap<&'static str, Process>,
    shop: Hosts,
    containers: BTreeMap<String, Container>,
    proxy_address: SocketAddr,
    shard_count: u8,
    is_full: bool,
}

impl Site {
    /// `options` are those of `quorate init`. `None` if this machine has no cgroups for tests.
    pub(super) fn start(story: &Story, options: &str) -> Option<Site> {
        let hosts = 1..=3 * usize::from(story.shard_count);
        let mut limits = Vec::from_iter(hosts.clone().map(|host| (format!("host{host}"), HOST_BYTES)));
        limits.extend([("proxy".to_owned(), PROXY_BYTES), ("backup".to_owned(), HOST_BYTES)]);
        let shop = Hosts::empty();
        let mut containers = BTreeMap::new();
        for (name, bytes) in limits {
            let container = Container::new(&format!("{}-{name}", shop.network), bytes)
                .inspect_err(|error| report_skip(&format!("memory limits of the kernel: {error}")));
            containers.insert(name, container.ok()?);
        }
        let addresses = Vec::from_iter(hosts.clone().map(|host| format!("#.{host}")));
        // A busy machine must cause no failover, and no request must give up during one.
        let patience = "--set cluster-node-timeout=6000 --set cluster-quick-failover=no --set plain-wait-limit=30000";
        shop.init(&format!("--no-tls --hosts {} {patience} {options}", addresses.join(" ")));
        let mut site = Site {
            tools: BTreeMap::new(),
            shop,
            containers,
            proxy_address: localhost(free_port()),
            shard_count: story.shard_count,
            // The values that the loads write take the rest.
            is_full: story.fill_percent >= 75,
        };
        for host in hosts {
            site.start_host(host);
        }
        site.await_health();
        site.start_tool("proxy", &format!("proxy shop/application --listen {}", site.proxy_address));
        await_that("the proxy listens", || TcpStream::connect(site.proxy_address).is_ok());
        for (number, scene) in story.scenes.iter().enumerate() {
            for clients in site.clients_of(number, scene) {
                clients.store_values();
            }
        }
        site.fill(story.fill_percent);
        Some(site)
    }

    fn start_host(&mut self, host: usize) {
        let mut command = self.containers[&format!("host{host}")].command(binary());
        command.arg("server").arg(self.shop.home(host).join("quorate.conf"));
        self.shop.start_as(host, &mut command);
    }

    fn start_tool(&mut self, name: &'static str, line: &str) {
        let mut command = self.containers[name].command(binary());
        command.args(line.split(' ')).current_dir(self.shop.place());
        self.tools.insert(name, Process::logged(&mut command, self.shop.path(&format!("{name}.log"))));
    }

    fn await_health(&self) {
        await_that("the store is healthy", || {
            self.require_no_kill();
            let status = self.shop.status();
            let has_members = status.out.matches("sync set of 3").count() >= usize::from(self.shard_count);
            // A full store has a warning.
            has_members
                && (self.is_full || is_healthy(&status, ""))
                && self.primaries().len() == usize::from(self.shard_count)
        });
    }

    fn primaries(&self) -> Vec<usize> {
        Vec::from_iter(self.shop.hosts().into_iter().filter(|host| self.shop.leads(*host)))
    }

    /// The primary of most keys, and then its replicas.
    fn shard(&self) -> Vec<usize> {
        let has_keys =
            |host: &usize| !self.shop.client_at(*host, 6380).ask("READONLY; EXISTS {a}piece").contains("MOVED");
        let mut hosts = Vec::from_iter(self.shop.hosts().into_iter().filter(has_keys));
        hosts.sort_by_cached_key(|host| !self.shop.leads(*host));
        hosts
    }

    /// Writes to each shard until its keys take this part of `maxmemory`.
    pub(super) fn fill(&self, percent: usize) {
        for host in self.primaries() {
            let mut node = self.shop.client_at(host, 6380);
            let mut application = Application::connect(self.shop.socket_address(host, 6379), &self.shop.password());
            application.hear().unwrap();
            let tags = (0..200).map(|tag| format!("{{{tag}}}"));
            let tags = Vec::from_iter(tags.filter(|tag| !node.ask(&format!("EXISTS {tag}")).contains("MOVED")));
            let used = (node.figure("used_memory") - node.figure("mem_not_counted_for_evict")) as usize;
            let page_count = (KEY_BYTES / 100 * percent).saturating_sub(used) / PAGE_BYTES;
            for group in 0..page_count / 40 {
                for page in 0..40 {
                    application.send(&format!("SET {}{group}:{page} ?", tags[page % tags.len()]), PAGE_BYTES);
                }
                let error = application.hear().unwrap().error;
                assert!(error.as_ref().is_none_or(|error| self.is_full && error.starts_with("OOM")), "{error:?}");
            }
        }
    }

    fn clients_of(&self, number: usize, scene: &Scene) -> Vec<Clients> {
        let shard = self.shard();
        let mut all = Vec::new();
        for (index, &Load { entry, work }) in scene.loads.iter().enumerate() {
            let address = match entry {
                Entry::Proxy => self.proxy_address,
                Entry::Primary => self.shop.socket_address(shard[0], 6379),
                Entry::Replica => self.shop.socket_address(shard[1], 6379),
            };
            let name = format!("{number}.{index}");
            let password = self.shop.password();
            all.push(Clients { work, address, password, name, is_full: self.is_full, progress: Traffic::default() });
        }
        all
    }

    /// Plays all scenes, and prints the most resident memory of each process.
    pub(super) fn play(&mut self, story: &Story) {
        for (number, scene) in story.scenes.iter().enumerate() {
            self.play_scene(number, scene);
        }
        let hosts = self.shop.hosts().into_iter().map(|host| (format!("host{host}"), self.shop[host].pid()));
        for (name, pid) in hosts.chain(self.tools.iter().map(|(name, process)| (name.to_string(), process.id()))) {
            println!("{name} {} MiB", memory_of(pid, "VmHWM") >> 20);
        }
    }

    fn play_scene(&mut self, number: usize, scene: &Scene) {
        let began_at = Instant::now();
        if scene.incident == Incident::Backup && !self.tools.contains_key("backup") {
            self.start_tool("backup", "backup run shop location --dir spool");
            await_that("the backup has its copy", || self.shop.read("backup.log").contains("Up to date"));
        }
        let shard = self.shard();
        let syncs_before = count_full_syncs(&self.shop);
        let loads = self.clients_of(number, scene);
        let connections = Vec::from_iter(loads.iter().map(Clients::connect));
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for (clients, mut applications) in loads.iter().zip(connections) {
                threads.push(scope.spawn(move || clients.run(&mut applications)));
            }
            if scene.incident != Incident::None {
                await_that("a client has its replies", || loads[0].progress.steps() > 0 || threads[0].is_finished());
                self.cause(scene.incident, &shard);
            }
        });
        self.require_no_kill();
        if scene.incident == Incident::Crash {
            self.start_host(shard[0]);
        }
        self.await_health();
        await_that("all rewrites have ended", || {
            self.require_no_kill();
            self.shop.hosts().iter().all(|host| self.shop.client_at(*host, 6380).figure("aof_rewrite_in_progress") == 0)
        });
        // No memory can hold all that a host misses while it is away.
        let kept_bytes = match scene.incident {
            Incident::SilentReplica => LAG_BYTES,
            Incident::Crash => BACKLOG_BYTES,
            _ => usize::MAX,
        };
        let logged_bytes: usize = scene.loads.iter().map(|load| load.work.logged_bytes()).sum();
        let allowed_syncs = usize::from(logged_bytes > kept_bytes);
        let syncs = count_full_syncs(&self.shop) - syncs_before;
        assert_in_time!(syncs <= allowed_syncs, "scene {number} has caused {syncs} full syncs");
        println!("scene {number} has taken {:.1?}", began_at.elapsed());
    }

    /// The first replica of `shard` has clients, so nothing happens to it.
    fn cause(&mut self, incident: Incident, shard: &[usize]) {
        let primary = shard[0];
        match incident {
            Incident::None | Incident::Backup => {}
            Incident::SilentPrimary | Incident::SilentReplica => {
                let host = if incident == Incident::SilentPrimary { primary } else { shard[2] };
                self.shop.suffer(&Fault::Pause(host), || {
                    let stopped_at = Instant::now();
                    await_that("the silence has lasted", || stopped_at.elapsed() >= SILENCE);
                });
            }
            Incident::Handover => {
                let handover = self.shop.tool(&format!("handover --timeout 20000 host{primary}"));
                assert_in_time!(handover.is_ok(), "{handover}");
            }
            Incident::Crash => self.shop.kill(primary),
            Incident::MovingSlots => {
                let other = self.primaries().into_iter().find(|host| *host != primary).unwrap();
                let ends = format!("--from #.{primary}:6380 --to #.{other}:6380");
                let moved = self.shop.tool(&format!("cluster reshard shop {ends} --slots 500 --yes"));
                assert!(moved.is_ok() || self.is_full, "{moved}");
            }
        }
    }

    pub(super) fn resize_proxy(&self, bytes: u64) {
        self.containers["proxy"].resize(bytes).unwrap();
    }

    /// The error of the proxy for a write of this size, if there is one.
    pub(super) fn try_write(&self, bytes: usize) -> Option<String> {
        let mut application = Application::connect(self.proxy_address, &self.shop.password());
        application.send("SET value ?", bytes);
        application.hear().unwrap().error
    }

    /// The error of the primary for a reply with `count` copies of the value of [`Site::try_write`], if there is one.
    pub(super) fn try_read(&self, count: usize) -> Option<String> {
        let address = self.shop.socket_address(self.primaries()[0], 6379);
        let mut application = Application::connect(address, &self.shop.password());
        application.ask(&format!("MGET{}", " value".repeat(count))).unwrap().error
    }

    fn require_no_kill(&self) {
        for (name, container) in &self.containers {
            assert_eq!(container.kill_count(), 0, "the kernel has killed {name}");
        }
    }

    pub(super) fn sync_set_changes(&self) -> usize {
        count_in_logs(&self.shop, "Writes no longer wait for it")
            + count_in_logs(&self.shop, "This server leads its shard")
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.shop.status().out);
            for (name, container) in &self.containers {
                println!("{name} was killed {} times for memory", container.kill_count());
            }
        }
    }
}
