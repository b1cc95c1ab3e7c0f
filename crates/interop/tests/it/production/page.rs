//! Runs each command of docs/production.md, and then the guide's changes to that store. The three hosts are containers with systemd
//! and the Debian package, each with a network namespace and a disk of its own.

use std::process::{Command, Stdio};

use quorate_interop::harness::fault::{Fault, between};
use quorate_interop::harness::{Disk, are_possible};
use quorate_interop::systemd::Container;
use quorate_interop::{Hosts, Process, Ran, await_that, build_package, http, is_healthy, is_redis_installed, peers};

use super::operator::{commands, shell};

const CLIENT: &str = "quorate cli --timeout 10s --login shop";

struct Site {
    /// The hosts db1 to db3. They end before their disks.
    containers: Vec<Container>,
    disks: [Disk; 3],
    /// Its servers are db4 to db6, which run without systemd.
    shop: Hosts,
}

impl Site {
    fn create() -> Option<Site> {
        let shop = Hosts::apart(6);
        let names = String::from_iter((1..=6).map(|host| format!("#.{host} db{host}\n")));
        std::fs::write(shop.path("hosts"), shop.expand(&names)).unwrap();
        build_package(shop.place());
        let mut site = Site { containers: Vec::new(), disks: [(); 3].map(|()| Disk::create().unwrap()), shop };
        site.boot().map(|()| site)
    }

    /// Only the data directory of a host outlasts its container, so each boot installs the package.
    fn boot(&mut self) -> Option<()> {
        for (disk, host) in self.disks.iter().zip(1..) {
            let container = self.shop.within(host, || Container::boot_as_host(self.shop.place(), &disk.path()))?;
            container.run("cp /media/hosts /etc/hosts; dpkg --install /media/quorate_*.deb");
            self.containers.push(container);
        }
        Some(())
    }

    /// A shell that knows the names of the hosts.
    fn shell(&self, line: &str) -> Command {
        let mut shell = shell(&self.shop, r#"exec unshare --mount sh -ec "mount --bind hosts /etc/hosts; $0""#);
        shell.arg(line);
        shell
    }

    /// Runs a line on the operator's machine.
    fn operate(&self, line: &str) -> Ran {
        self.shop.within(0, || Ran::of(&mut self.shell(line)))
    }

    #[track_caller]
    fn await_health(&self, wanted: &str) {
        await_that(&format!("the deployment is healthy, with {wanted}"), || {
            is_healthy(&self.operate("quorate status shop"), wanted)
        });
    }

    /// Runs a line that the page shows for db1 on each host.
    fn on_hosts(&self, line: &str) {
        for (container, host) in self.containers.iter().zip(1..) {
            let line = line.trim_start_matches("sudo ").replace("db1", &format!("db{host}"));
            container.run(&format!("cd /media; {line}"));
        }
    }

    fn cut_power(&mut self) {
        let cables = Vec::from_iter((1..=3).flat_map(|host| between(host, [0].into_iter().chain(host..=6))));
        self.shop.suffer(&Fault::Cut(cables), || {
            self.containers.clear();
            for disk in &self.disks {
                disk.lose_power();
            }
        });
    }
}

/// The unit finds the CA and the present password in the host's directory, and shows the hosts by their names.
fn watch_with_the_dashboard_unit(site: &Site) {
    let host = &site.containers[0];
    host.run("echo WATCH=/var/lib/quorate/shop > /etc/quorate/dashboard.env; systemctl start quorate-dashboard");
    await_that("the dashboard shows three healthy hosts", || {
        let state = site.shop.within(1, || http::json(7379, "/api/state")).unwrap_or_default();
        let is_member =
            |node: &&serde_json::Value| state["shard"]["in_sync_set"][node["address"].as_str().unwrap()] == true;
        let members = state["nodes"].as_array().into_iter().flatten().filter(is_member);
        let mut names = Vec::from_iter(members.filter_map(|node| node["name"].as_str()));
        names.sort_unstable();
        state["shard"]["survives"] == true && names == ["db1", "db2", "db3"]
    });
    host.run("systemctl stop quorate-dashboard");
}

/// All hosts lose power while a client counts. The primary then has only the files that `quorate init` has written.
fn lose_power_and_a_disk(site: &mut Site, installation: &[&str]) {
    let role = |host: &usize| site.operate(&format!("{CLIENT} db{}:6380 role", host + 1)).out;
    let primary = (0..3).find(|host| role(host).starts_with("master")).unwrap();
    let mut counter = site.shell(&format!("exec {CLIENT} db2:6379 -r -1 incr counter > counted"));
    let counter = site.shop.within(0, || Process::start(counter.stderr(Stdio::null())));
    let path = site.shop.path("counted");
    let counted = || std::fs::read_to_string(&path).unwrap_or_default().lines().flat_map(str::parse::<u64>).max();
    await_that("the client counts", || counted() > Some(50));
    site.cut_power();
    drop(counter);

    std::fs::remove_dir_all(site.disks[primary].path().join("shop")).unwrap();
    site.boot().unwrap();
    site.containers[primary].run(&format!("cp -r /media/shop/db{} /var/lib/quorate/shop", primary + 1));
    for line in installation.iter().skip(1) {
        site.on_hosts(line);
    }
    site.await_health("3 nodes");
    let ask = |line: &str| site.operate(&format!("{CLIENT} db{}:6379 {line}", primary + 1)).said().trim().to_owned();
    assert!(ask("get counter").parse().ok() >= counted(), "{} after {:?}", ask("get counter"), counted());
    assert_eq!(ask("get hello"), "world");
}

#[test]
fn each_command_of_the_page_works_and_the_hosts_return_from_a_power_failure_with_all_writes() {
    let can_run = are_possible() && is_redis_installed() && peers::has_program("dpkg-deb");
    let Some(mut site) = can_run.then(Site::create).flatten() else { return };
    let places = [
        "production",
        "passwords#Change the password",
        "passwords#Change settings and users",
        "hosts#Add hosts",
        "passwords#Renew the certificates",
        "maintenance#Restart a server",
    ];
    let all = Vec::from_iter(places.into_iter().flat_map(commands));
    // `guides.rs` runs the commands that only wait or watch.
    let is_watching = |line: &str| line.starts_with("until ") || line.contains(" balance ");
    let lines = Vec::from_iter(all.iter().map(String::as_str).filter(|line| !is_watching(line)));
    let installation =
        Vec::from_iter(lines.iter().copied().filter(|line| line.starts_with("sudo ") && !line.contains(" restart ")));
    let start = lines.iter().find(|line| line.starts_with("quorate server ")).unwrap();
    for line in lines.iter().copied().filter(|line| line != start) {
        if line.contains(" --add ") {
            watch_with_the_dashboard_unit(&site);
            lose_power_and_a_disk(&mut site, &installation);
        }
        match line.split(' ').next().unwrap() {
            "sudo" if line.contains(" restart ") => {
                for host in &site.containers {
                    host.run(line.trim_start_matches("sudo "));
                    site.await_health("6 nodes");
                }
            }
            // The kernel would save the copied files within half a minute.
            "sudo" if line.contains(" cp ") => site.on_hosts(&format!("{line}; sync --file-system /var/lib/quorate")),
            "sudo" => site.on_hosts(line),
            _ => {
                if line.starts_with("quorate status ") {
                    site.await_health(" nodes");
                }
                let output = site.operate(line).must();
                assert!(!line.starts_with("quorate cli ") || output == "OK\n", "{line}: {output}");
            }
        }
        if line.contains(" --add ") {
            for host in 4..=6 {
                let mut server = site.shell(&format!("exec {}", start.replace("db1", &format!("db{host}"))));
                let process = site.shop.within(host, || Process::start(server.stdout(Stdio::null())));
                site.shop.adopt(host, process);
            }
            site.await_health("cluster of 2 shards");
        }
    }
    site.await_health("6 nodes");
    assert_eq!(site.operate(&format!("{CLIENT} db6:6379 get hello")).said().trim(), "world");
}
