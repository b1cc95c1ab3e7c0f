//! Runs each command of docs/production.md, and then the guide's changes to that store. The three hosts are containers with systemd
//! and the Debian package, each with a network namespace and a disk of its own.

use std::process::{Command, Stdio};

use quorate_interop::faults::{Disk, Lan, are_possible};
use quorate_interop::systemd::Container;
use quorate_interop::{Process, Ran, await_that, binary, build_package, is_healthy, is_redis_installed, peers};

/// The hosts db1 to db6 come before it.
const OPERATOR: usize = 6;
const CLIENT: &str = "quorate cli --timeout 10s --login shop";

struct Site {
    /// The servers of further hosts, which run without systemd.
    further: Vec<Process>,
    /// The containers end before their disks.
    hosts: Vec<Container>,
    disks: Vec<Disk>,
    lan: Lan,
    place: tempfile::TempDir,
}

impl Site {
    fn create() -> Option<Site> {
        let place = tempfile::tempdir().unwrap();
        let names: String = (0..OPERATOR).map(|host| format!("{} db{}\n", Lan::ip(host), host + 1)).collect();
        std::fs::write(place.path().join("hosts"), names).unwrap();
        std::os::unix::fs::symlink(binary(), place.path().join("quorate")).unwrap();
        build_package(place.path());
        let disks = (0..3).map(|_| Disk::create().unwrap()).collect();
        let lan = Lan::create(OPERATOR + 1).unwrap();
        let mut site = Site { hosts: Vec::new(), further: Vec::new(), disks, lan, place };
        site.boot().map(|()| site)
    }

    /// Only the data directory of a host outlasts its container, so each boot installs the package.
    fn boot(&mut self) -> Option<()> {
        for (host, disk) in self.disks.iter().enumerate() {
            let container =
                self.lan.within(host, || Container::boot_as_host(self.place.path(), &disk.path())).unwrap()?;
            container.run("cp /media/hosts /etc/hosts; dpkg --install /media/quorate_*.deb");
            self.hosts.push(container);
        }
        Some(())
    }

    fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("unshare");
        let script = format!("mount --bind hosts /etc/hosts; PATH=$PWD:$PATH\n{line}");
        shell
            .args(["--mount", "sh", "-ec", &script])
            .current_dir(self.place.path())
            .env_remove("QUORATE_AUTH")
            .env_remove("REDISCLI_AUTH")
            .stdin(Stdio::null());
        shell
    }

    /// Runs a line on the operator's machine.
    fn operate(&self, line: &str) -> Ran {
        self.lan.within(OPERATOR, || Ran::of(&mut self.shell(line))).unwrap()
    }

    #[track_caller]
    fn await_health(&self, wanted: &str) {
        await_that(&format!("the deployment is healthy, with {wanted}"), || {
            is_healthy(&self.operate("quorate status shop"), wanted)
        });
    }

    /// Runs a line that the page shows for db1 on each host.
    fn on_hosts(&self, line: &str) {
        for (host, number) in self.hosts.iter().zip(1..) {
            host.run(&format!(
                "cd /media; {}",
                line.trim_start_matches("sudo ").replace("db1", &format!("db{number}"))
            ));
        }
    }

    fn cut_power(&mut self) {
        let cables = Vec::from_iter(
            (0..3).flat_map(|host| (0..=OPERATOR).flat_map(move |other| [(host, other), (other, host)])),
        );
        self.lan.cut(&cables).unwrap();
        self.hosts.clear();
        for disk in &self.disks {
            disk.lose_power().unwrap();
        }
        self.lan.mend(&cables).unwrap();
    }
}

/// The unit finds the CA and the present password in the host's directory, and shows the hosts by their names.
fn watch_with_the_dashboard_unit(site: &Site) {
    let host = &site.hosts[0];
    host.run("echo WATCH=/var/lib/quorate/shop > /etc/quorate/dashboard.env; systemctl start quorate-dashboard");
    await_that("the dashboard shows three healthy hosts", || {
        let state = site.lan.within(0, || quorate_interop::http::json(7379, "/api/state")).unwrap().unwrap_or_default();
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
    site.further.push(site.lan.within(OPERATOR, || Process::start(counter.stderr(Stdio::null()))).unwrap());
    let counted = site.place.path().join("counted");
    let counted = || {
        std::fs::read_to_string(&counted).unwrap_or_default().lines().filter_map(|line| line.parse::<u64>().ok()).max()
    };
    await_that("the client counts", || counted() > Some(50));
    site.cut_power();
    site.further.clear();

    std::fs::remove_dir_all(site.disks[primary].path().join("shop")).unwrap();
    site.boot().unwrap();
    site.hosts[primary].run(&format!("cp -r /media/shop/db{} /var/lib/quorate/shop", primary + 1));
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
    let commands = Vec::from_iter(places.into_iter().flat_map(super::guides::commands));
    // `guides.rs` runs the commands that only wait or watch.
    let is_watching = |line: &str| line.starts_with("until ") || line.contains(" balance ");
    let lines = Vec::from_iter(commands.iter().map(String::as_str).filter(|line| !is_watching(line)));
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
                for host in &site.hosts {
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
        for host in (3..OPERATOR).filter(|_| line.contains(" --add ")) {
            let mut server = site.shell(&format!("exec {}", start.replace("db1", &format!("db{}", host + 1))));
            site.further.push(site.lan.within(host, || Process::start(server.stdout(Stdio::null()))).unwrap());
        }
        if line.contains(" --add ") {
            site.await_health("cluster of 2 shards");
        }
    }
    site.await_health("6 nodes");
    assert_eq!(site.operate(&format!("{CLIENT} db6:6379 get hello")).said().trim(), "world");
}
