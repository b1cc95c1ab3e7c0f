//! Runs the commands of `deploy/docker/store.yml` in plain shells. Folders stand for volumes, and loopback addresses for hosts.

use quorate_interop::{Process, Ran, await_data, await_that, is_redis_installed, peers};

use super::Shop;
use crate::containers::{health_check, shell};

#[test]
fn the_compose_file_starts_a_store_that_outlasts_its_containers() {
    let Some(all) = peers::manifests().filter(|_| is_redis_installed()) else { return };
    let shop = Shop::new(151);
    let container = |service: &str| {
        let script = all["docker/store.yml"][0]["services"][service]["command"][0].as_str().unwrap();
        let script = script.replace("$$(hostname)", service).replace("$$", "$").replace("0.0.0.0", "db4");
        let script = script.replace("db", &format!("{}.", shop.network)).replace("/setup", "..");
        let volume = shop.path(if service == "init" { "" } else { service });
        std::fs::create_dir_all(&volume).unwrap();
        let mut shell = shell(&volume);
        shell.args(["-ec", &script]);
        shell
    };
    let ask_proxy = |line: &str| shop.run("redis-cli", &format!("-h #.4 {line}")).said().trim().to_owned();
    let is_healthy = |service: &str| health_check(&shop.path(service)).status().unwrap().success();
    for round in ["1", "2"] {
        Ran::of(&mut container("init")).must();
        let services = ["proxy", "dashboard", "db1", "db2", "db3"];
        let [_proxy, mut dashboard, db1, db2, _db3] = services.map(|service| Process::start(&mut container(service)));
        shop.await_health("sync set of 3");
        await_that("the proxy serves", || ask_proxy("exists nothing") == "0");
        assert_eq!(ask_proxy("incr starts"), round);
        assert!(is_healthy("db1") && !dashboard.has_ended());
        drop(db1);
        await_data("the others have the key", || ask_proxy("get starts") == round);
        assert!(!is_healthy("db1"), "only the other hosts answer");
        drop(db2);
        await_that("the last host lets its clients go", || shop.ask(3, 6379, "ping").contains("refused"));
        assert!(is_healthy("db3"), "a restart would not help it");
    }
}
