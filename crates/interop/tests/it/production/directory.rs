//! Tests the directory of `quorate init`: its steps can be pasted, it stays current, and it takes the files that a user brings.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use quorate_interop::{Hosts, Make, Process, Server, await_result, await_that, free_port, http, is_healthy};

use super::operator::{await_output, run, shell, written, written_for_cli};
use crate::durable::{ALWAYS, durable, set};

fn start_copies(shop: &mut Hosts, hosts: &[usize]) {
    for host in hosts {
        shop.run("cp", &format!("-a shop/#.{host} host{host}")).must();
        shop.start(*host);
    }
}

#[test]
fn init_keeps_secrets_private_overwrites_nothing_and_leaves_nothing_after_a_failure() {
    let shop = Hosts::empty();
    shop.init("--hosts db1 db2 db3");
    let passwords = ["password", "application/password", "application/proxy-password"];
    for name in passwords.into_iter().chain(["ca.key", "init.json", "db1/quorate.conf", "db2/node.key"]) {
        assert_eq!(shop.path("shop").join(name).metadata().unwrap().permissions().mode() & 0o077, 0, "{name}");
    }
    assert_eq!(shop.run("ls", "-A shop/application").out, "addresses\nca.crt\npassword\nproxy-password\n");
    let read = || shop.read("shop/db1/quorate.conf");
    let before = read();
    assert!(before.lines().count() <= 10, "{before}");
    for (line, error) in [
        ("shop --hosts a b c", "exists already"),
        ("shop --add db4 DB1", "has the host db1 already"),
        ("other --hosts a b", "at least 3 hosts"),
        ("other --hosts a b ../c", "expected a host name"),
        ("other --hosts db1 db2 db3 --certificates shop", "can't read shop/db1.crt"),
        ("other --hosts a b c --sentinel-name a\nb", "without spaces"),
        ("other --renew", "begin with --hosts"),
    ] {
        shop.tool(&format!("init {line}")).require_refusal(error);
    }
    assert_eq!(read(), before);
    assert_eq!((fs::read_dir(shop.place()).unwrap().count(), shop.path("shop/db4").exists()), (1, false));
}

#[test]
fn the_printed_steps_work_with_a_space_and_a_quote_in_the_path() {
    let shop = Hosts::empty();
    let step = |text: &str, start: &str| text.lines().find(|line| line.starts_with(start)).unwrap().to_owned();
    let steps = run(&shop, "quorate init \"Al's shop\" --hosts #.1 #.2 #.3").must();
    let starts = steps.lines().filter(|line| line.starts_with("  quorate server "));
    let start = |line| Process::start(shell(&shop, &format!("exec {line}")).stdout(Stdio::null()));
    let _servers = Vec::from_iter(starts.map(start));
    await_that("the deployment is healthy", || is_healthy(&run(&shop, &step(&steps, "  quorate status ")), "3 nodes"));

    let config = shop.read("Al's shop/#.1/quorate.conf");
    let steps = run(&shop, "quorate password \"Al's shop\"").must();
    assert!(steps.contains("restart each running backup and link"), "{steps}");
    run(&shop, &step(&steps, "  quorate password ")).must();
    assert_eq!(shop.read("Al's shop/#.1/quorate.conf"), config, "the file of a running server is its own");
}

#[test]
fn a_former_standby_that_gets_a_standby_begins_as_the_source() {
    let shop = written("");
    shop.must("init west --hosts #.4 #.5 #.6 --standby-of shop");
    shop.must("init north --hosts #.7 #.8 #.9 --standby-of west");
    assert!(shop.read("west/link/link.json").contains(r#""first_role": "source""#));
    assert!(shop.read("west/link/link.json").contains(&format!(r#""peer": "{}.7:7400""#, shop.network)));
}

#[test]
fn the_directories_follow_the_password_the_certificates_and_the_hosts() {
    let mut shop = written("");
    shop.must("init west --hosts #.11 #.12 #.13 --standby-of shop");
    start_copies(&mut shop, &[1, 2, 3]);
    shop.await_health("sync set of 3");
    let old_password = shop.password();
    shop.must("password shop");
    assert_eq!(shop.run("grep", &format!("-rl {old_password} shop")).out, "");

    shop.init("--add #.4 #.5");
    let lists = |shop: &Hosts, host: usize| {
        let address = format!("{}.{host}", shop.network);
        ["shop/hosts", "shop/#.1/quorate.conf", "shop/link/link.json", "shop/application/addresses", "shop/haproxy.cfg"]
            .map(|name| shop.read(name).contains(&address))
    };
    assert_eq!(lists(&shop, 5), [true; 5]);
    start_copies(&mut shop, &[4]);
    shop.await_health("sync set of 4");
    await_output(&shop, "quorate status shop", &format!("quorate init shop --remove {}.5", shop.network));

    let said = shop.init("--renew");
    let renewed = said.split(' ').nth(1).unwrap().trim_end_matches('.');
    let certificate = shop.read(&format!("{renewed}/#.1/node.crt"));
    assert_eq!(shop.read("shop/#.1/node.crt"), certificate);
    assert_eq!(shop.read("shop/link/node.crt"), certificate);
    assert_eq!([4, 5].map(|host| shop.path(&format!("{renewed}/#.{host}")).exists()), [true, false], "{said}");
    shop.tool(said.lines().find_map(|line| line.strip_prefix("  quorate ")).unwrap()).must();
    assert_eq!(lists(&shop, 5), [false; 5]);

    shop.tool("init shop --remove #.4").require_refusal("still runs");
    run(&shop, "cd shop/#.4 && quorate cluster leave . --timeout 1m").must();
    assert_eq!(lists(&shop, 4), [false; 5]);
    await_output(&shop, "quorate password shop && quorate password shop --end-old", "");
    await_output(&shop, "quorate cluster leave shop/#.4 --cancel", "stays");
    assert!(shop.read("shop/#.4/quorate.conf").contains(&shop.password()));
    assert_eq!(lists(&shop, 4), [true; 5]);
}

#[test]
fn ports_zones_and_directives_reach_each_later_host_and_mistakes_are_named() {
    let shop = Hosts::empty();
    let said = shop.init("--hosts db1=a, db2=b,db3=c --port 6479 --set hz=11 --set timeout=5");
    assert!(said.contains("redis://default:PASSWORD@127.0.0.1:7100") && !said.contains("warning"), "{said}");
    shop.init("--metrics :: --set hz=12");
    assert!(shop.init("--add db4=a").contains("2 of 4 hosts are in the zone a"));
    shop.tool("init west --hosts w1,w2,w3 --standby-of shop").require(0, "no host has a zone");
    for host in ["shop/db1", "shop/db4", "west/w1"] {
        let config = shop.read(&format!("{host}/quorate.conf"));
        for line in
            ["hz 12", "timeout 5", "plain-tls-port 6479", "tls-port 6480", "metrics-port 9221", "metrics-bind ::"]
        {
            let name = line.split(' ').next();
            assert_eq!(Vec::from_iter(config.lines().filter(|it| it.split(' ').next() == name)), [line], "{config}");
        }
        assert_eq!(config.contains("availability-zone a\n"), host.starts_with("shop"), "{config}");
    }
    for (name, part) in [
        ("shop/application/addresses", "db4:6480"),
        ("shop/haproxy.cfg", "db4:6479"),
        ("shop/haproxy.cfg", "check port 26479"),
        ("shop/link/link.json", "w1:7500"),
        ("west/link/link.json", "w3:6480"),
    ] {
        assert!(shop.read(name).contains(part), "{name} lacks {part}");
    }
    let plan = shop.read("shop/init.json");
    for (line, error) in [
        ("shop --add db5", "db5 has no zone"),
        ("shop --add db5=A", "differ only in their case"),
        ("shop --set maxmemroy=1", "Did you mean 'maxmemory'"),
        ("shop --set tls-port=1", "use --data-port"),
        ("shop --set hz=1 --port 7000", "need --hosts"),
        ("shop --metrics 6480", "for both data and metrics"),
        ("shop --metrics 10.0.0.1", "only one host has this address"),
        ("other --hosts a=x b c", "b has no zone"),
        ("other --hosts a b c --port 50000", "not in 1..="),
    ] {
        shop.tool(&format!("init {line}")).require_refusal(error);
    }
    shop.tool("set-aside list shop").require_refusal("on each host");
    shop.tool("password shop/db1").require_refusal("the whole deployment");
    assert_eq!(shop.read("shop/init.json"), plan);
}

#[test]
fn the_advice_of_the_dashboard_works_in_another_directory() {
    let Some(mut shop) = Hosts::store("") else { return };
    let port = free_port();
    let _dashboard =
        Process::start(&mut shell(&shop, &format!("exec quorate dashboard shop --listen 127.0.0.1:{port}")));
    shop.roles();
    shop.kill(2);
    shop.kill(3);
    const COMMAND: &str = "quorate cluster recover ";
    let problems = || http::json(port, "/api/state").unwrap_or_default()["problems"].to_string();
    let problems = await_result("the page advises a recovery", problems, |text| text.contains(COMMAND));
    let (_, advice) = problems.split_once(COMMAND).unwrap();
    let arguments = &advice[..advice.find(":6380").expect(advice) + ":6380".len()];
    await_output(&shop, &format!("cd / && quorate cluster recover {arguments} --dry-run"), "");
}

#[test]
fn no_version_of_the_config_file_ends_or_revives_a_password() {
    let Some(mut shop) = written_for_cli("") else { return };
    let original = shop.read("shop/#.1/quorate.conf");
    let old = shop.password();
    start_copies(&mut shop, &[1, 2, 3]);
    let accepts_old_with = |shop: &mut Hosts, config: &str| {
        shop[1].shut_down();
        fs::write(shop.path("host1/quorate.conf"), config).unwrap();
        shop.start(1);
        shop.roles();
        shop.ask(1, 6380, &format!("auth {old}")) == "OK"
    };
    shop.roles();
    shop.must("password shop");
    await_that("the host has saved it", || shop.path("host1/shared-settings.conf").exists());
    let newest = shop.read("shop/#.1/quorate.conf");
    assert!(accepts_old_with(&mut shop, &newest));
    shop.must("password shop --end-old");
    assert_eq!(shop.ask(1, 6379, "config rewrite"), "OK");
    assert!(!accepts_old_with(&mut shop, &original));
}

#[test]
fn a_snapshot_of_redis_becomes_a_store_whose_password_file_may_end_in_blanks() {
    let Some(redis) = Server::of(Make::Redis, &[]) else { return };
    redis.order("SET order paid; SELECT 3; SET session 1 EX 1000; SAVE");
    let shop = Hosts::empty();
    let snapshot = fs::read(redis.directory().join("dump.rdb")).unwrap();
    fs::write(shop.path("dump.rdb"), &snapshot[..snapshot.len() - 12]).unwrap();
    shop.tool("init shop --hosts a b c --from dump.rdb").require_refusal("no snapshot that Quorate can load");
    fs::write(shop.path("dump.rdb"), snapshot).unwrap();
    shop.tool("init shop --hosts a b c --from dump.rdb --set appendonly=no").require_refusal("appendonly yes");
    let shop = shop.found(3, "--from dump.rdb");
    shop.await_health("sync set of 3");
    assert_eq!([shop.ask(2, 6379, "get order"), shop.ask(3, 6379, "-n 3 persist session")], ["paid", "1"]);

    let password = shop.password();
    fs::write(shop.path("shop/password"), format!("{password} \t\r\n \n")).unwrap();
    await_output(&shop, "quorate cli shop get order", "paid");
    shop.tool("init shop --set dashboard=7379").require_refusal("run quorate dashboard");
    shop.tool("init shop --set memory-limit=4").require_refusal("add a unit");
    assert!(shop.init("--set hz=20").contains("send CONFIG SET again"));
    shop.init("--add #.4");
    assert!(shop.read("shop/#.4/quorate.conf").contains(&format!("\"{password}\"")));

    let plan = shop.read("shop/init.json");
    for (wrong, cause) in [("\"yes\"", "the field \"tls\" in shop/init.json is invalid"), ("true,,", "at line")] {
        fs::write(shop.path("shop/init.json"), plan.replace("true", wrong)).unwrap();
        shop.tool("status shop").require_refusal(cause);
        shop.tool("init shop --add #.5").require_refusal(cause);
    }
}

#[test]
fn a_copy_with_a_hole_is_refused_and_its_advice_keeps_the_earlier_writes() {
    let mut original = durable(ALWAYS);
    await_that("it leads", || original.ask("SYNCSET FORCE") == "OK");
    set(&original, "order", "paid");
    for _ in 0..3 {
        original.order(&format!("SET page {}", "v".repeat(2000)));
    }
    original.kill();
    let log = original.directory().join("appendonlydir/appendonly.aof.1.incr.aof");
    let mut bytes = fs::read(&log).unwrap();
    let start = bytes.windows(9).position(|word| word == b"vvvvvvvvv").unwrap();
    bytes[start..start + 1000].fill(0);
    fs::write(log, bytes).unwrap();

    let mut shop = Hosts::empty();
    let options = format!("--hosts #.1 #.2 #.3 --from {}", original.directory().display());
    let refusal = shop.tool(&format!("init shop {options}"));
    refusal.require_refusal("is damaged from byte");
    await_output(&shop, refusal.said().lines().last().unwrap(), "");
    shop.init(&options);
    shop.start_all(1..=3);
    await_output(&shop, "quorate cli shop mget order page", "paid\n\n");
}
