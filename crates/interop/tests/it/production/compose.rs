//! Runs the commands of `deploy/docker/store.yml` in plain shells. Directories stand for volumes, and loopback addresses for hosts.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use quorate_interop::{Hosts, Process, Ran, await_data, await_that, is_redis_installed, peers};
use serde_json::Value;

use crate::packaging::containers::{health_check, shell};

const HOSTS: [&str; 3] = ["db1", "db2", "db3"];

struct Compose {
    /// Its place is the volume `setup`.
    shop: Hosts,
    services: Value,
}

impl Compose {
    fn new() -> Option<Compose> {
        let all = peers::manifests().filter(|_| is_redis_installed())?;
        Some(Compose { shop: Hosts::empty(), services: all["docker/store.yml"][0]["services"].clone() })
    }

    /// The service's directory `/data`.
    fn volume(&self, service: &str) -> PathBuf {
        let volume = match service {
            "init" => self.shop.path(""),
            _ if HOSTS.contains(&service) => self.shop.path("hosts").join(service),
            _ => self.shop.path(service),
        };
        std::fs::create_dir_all(&volume).unwrap();
        volume
    }

    /// Prepares a container with the words in these keys of its service. The first word is `sh`.
    fn container(&self, service: &str, keys: &[&str]) -> Command {
        let mut shell = shell(&self.volume(service));
        let words = keys.iter().flat_map(|key| self.services[service][key].as_array().unwrap());
        for word in words.skip(1) {
            let word = word.as_str().unwrap().replace("$$(hostname)", service).replace("$$", "$");
            // The hosts share one network here.
            let word = word.replace("--metrics-bind 0.0.0.0", &format!("--metrics-bind {service}"));
            let word = word.replace("0.0.0.0", "db4").replace("db", &format!("{}.", self.shop.network));
            let setup = self.shop.place().to_str().unwrap();
            shell.arg(word.replace("/setup", setup).replace("/hosts", &format!("{setup}/hosts")));
        }
        shell
    }

    /// `docker compose run init LINE`.
    fn run(&self, line: &str) -> Ran {
        Ran::of(self.container("init", &["entrypoint"]).args(line.split(' ')))
    }

    /// `docker compose up`, until the proxy serves. Returns the proxy, the dashboard and the hosts.
    fn up(&self) -> [Process; 5] {
        // Compose creates all containers and their volumes before it starts the first.
        let mut created = ["proxy", "dashboard", "db1", "db2", "db3"].map(|service| {
            let mut container = self.container(service, &["entrypoint", "command"]);
            container.stdout(File::create(self.volume(service).join("log")).unwrap());
            container
        });
        Ran::of(&mut self.container("init", &["entrypoint", "command"])).must();
        let containers = created.each_mut().map(Process::start);
        self.shop.await_health("sync set of 3");
        await_that("the proxy serves", || self.ask_proxy("exists nothing") == "0");
        containers
    }

    fn ask_proxy(&self, line: &str) -> String {
        self.shop.run("redis-cli", &format!("-h #.4 {line}")).said().trim().to_owned()
    }

    fn is_healthy(&self, service: &str) -> bool {
        health_check(&self.volume(service)).status().unwrap().success()
    }
}

#[test]
fn the_compose_file_starts_a_store_that_outlasts_its_containers() {
    let Some(compose) = Compose::new() else { return };
    for round in ["1", "2"] {
        let [_proxy, mut dashboard, db1, db2, _db3] = compose.up();
        assert_eq!(compose.ask_proxy("incr starts"), round);
        assert!(compose.is_healthy("db1") && !dashboard.has_ended());
        drop(db1);
        await_data("the others have the key", || compose.ask_proxy("get starts") == round);
        assert!(!compose.is_healthy("db1"), "only the other hosts answer");
        drop(db2);
        await_that("the last host lets its clients go", || compose.shop.ask(3, 6379, "ping").contains("refused"));
        assert!(compose.is_healthy("db3"), "a restart would not help it");
    }
}

#[test]
fn the_compose_store_takes_renewed_certificates_and_keeps_its_new_password_and_its_keys_when_a_volume_is_lost() {
    let Some(compose) = Compose::new() else { return };
    let mut containers = compose.up();
    assert_eq!(compose.ask_proxy("set order paid"), "OK");
    compose.run("quorate init shop --renew").must();
    for host in HOSTS {
        let log = compose.volume(host).join("log");
        await_that("the host has taken its new certificate", || {
            std::fs::read_to_string(&log).unwrap().contains("The TLS files have changed")
        });
    }
    compose.shop.await_health("sync set of 3");

    let old = compose.shop.password();
    compose.run("quorate password shop").must();
    compose.run("quorate password shop --end-old").must();
    assert!(!compose.run("quorate password nowhere").is_ok());
    let new = compose.shop.password();
    assert_ne!(new, old);
    for lost in ["shop", "hosts/db1"] {
        drop(containers);
        std::fs::remove_dir_all(compose.shop.path(lost)).unwrap();
        containers = compose.up();
        assert_eq!(compose.shop.password(), new, "{lost}");
        assert_eq!(compose.ask_proxy("get order"), "paid", "{lost}");
    }
}

#[test]
fn a_lasting_command_of_the_service_init_gets_the_stop_signal() {
    let Some(compose) = Compose::new() else { return };
    let mut dashboard = compose.container("init", &["entrypoint"]);
    dashboard.args(["quorate", "dashboard", "--watch", "shop", "--listen", "127.0.0.1:0"]);
    let mut container = Process::start(&mut dashboard);
    let name = format!("/proc/{}/comm", container.id());
    await_that("the command is the first process", || std::fs::read_to_string(&name).unwrap() == "quorate\n");
    container.signal("-TERM");
    await_that("the command ends", || container.has_ended());
}
