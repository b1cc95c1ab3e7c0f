//! Runs the commands of the guide's pages on operation in a shell, without any variable. The names of hosts, the bucket and the time
//! are replaced. `page.rs` runs those that need systemd or further hosts, and those of passwords.md.

use quorate_interop::{Hosts, Process, Server, await_that, is_redis_installed, quorate, skip_unless};

use super::operator::{await_output, await_said, commands, run, shell, written_for_cli};

/// Writes a tail with one write, in a directory that may be new.
pub(super) fn set_aside(shop: &Hosts, directory: &str) -> &'static str {
    let name = "1798597000-3f2a9c0d41be-60-80.aof";
    std::fs::create_dir_all(shop.path(directory)).unwrap();
    std::fs::write(shop.path(directory).join(name), "*3\r\n$3\r\nSET\r\n$4\r\nlate\r\n$1\r\n1\r\n").unwrap();
    name
}

#[test]
fn no_command_needs_a_variable_an_option_for_tls_or_the_own_port() {
    for line in ["production", "maintenance", "hosts", "passwords", "backup", "standby"].into_iter().flat_map(commands)
    {
        assert!(!["export", "--tls", "--cacert", "6380"].iter().any(|word| line.contains(word)), "{line}");
    }
}

#[test]
fn each_command_for_maintenance_works() {
    let Some(mut shop) = Hosts::store("") else { return };
    shop.init("--add #.6");
    shop.start(6);
    await_output(&shop, "quorate status shop", "4 nodes");
    let lines = ["maintenance", "hosts"].into_iter().flat_map(commands);
    for line in lines.filter(|line| !line.contains(" --add ") && !line.starts_with("sudo ")) {
        let line = line.replace("db1", "#.1").replace("db6", "#.6");
        await_output(&shop, &format!("timeout 50 sh -c '{line}'"), "");
    }
}

#[test]
fn roles_are_stored_after_a_handover_without_a_cluster() {
    skip_unless!(is_redis_installed());
    let shop = Hosts::empty();
    let [primary, replica] = Server::configured_pair("");
    for server in [&primary, &replica] {
        assert_eq!(server.ask("CONFIG SET masterauth SECRET requirepass SECRET"), "OK");
    }
    let lines = commands("howto/replicas#Change the primary");
    let (login, steps) = lines.split_first().unwrap();
    for line in steps {
        let line = format!("{login}; {line}").replace("10.0.0.1:6379", &primary.address().to_string());
        let line = line.replace("-h 10.0.0.1", &format!("-p {}", primary.port()));
        let line = line.replace("-h 10.0.0.2", &format!("-p {}", replica.port()));
        assert!(!line.contains("10.0."), "{line}");
        let output = run(&shop, &line).must();
        assert!(output == "OK\n" || output.contains("no longer a primary"), "{output}");
    }
}

#[test]
fn each_command_for_backups_works() {
    let Some(shop) = Hosts::store("") else { return };
    run(&shop, "ln -s shop new-shop").must();
    await_output(&shop, "quorate cli shop set hello world", "OK");
    let mut instant = String::new();
    for line in commands("backup") {
        let line = line.replace("s3://bucket/shop", "bucket").replace("2026-12-30T14:05:00Z", &instant);
        assert!(!line.contains("s3:"), "{line}");
        if line.contains(" run ") {
            let mut backup = Process::start(&mut shell(&shop, &format!("exec {line} --upload-every 200ms")));
            await_output(&shop, "quorate backup list bucket", "can restore");
            instant = jiff::Timestamp::now().to_string();
            await_output(&shop, &format!("quorate backup restore bucket --dry-run --at {instant}"), "");
            await_output(&shop, "quorate cli shop flushall", "OK");
            await_output(&shop, "quorate backup list bucket", "flush");
            backup.signal("-TERM");
            backup.await_end();
        } else if line.starts_with("ACL ") {
            assert_eq!(run(&shop, &format!("echo '{line}' | quorate cli shop")).must(), "OK\n");
        } else {
            if line.contains(" restore ") {
                await_output(&shop, "quorate cli new-shop flushall", "OK");
            }
            // Here the target is the source, and its backup has stopped. So the command asks whether it lacks a flush.
            run(&shop, &line.replace("new-shop --before-flush", "new-shop --before-flush --yes")).must();
        }
    }
    assert_eq!(run(&shop, "quorate cli shop get hello").must(), "world\n");
    await_output(&shop, "QUORATE_AUTH=PASSWORD quorate backup take shop with-least-rights --user recorder", "");
}

#[test]
fn each_command_for_a_standby_works() {
    let mut shop = Hosts::empty();
    // The last test has sites with TLS.
    run(&shop, "quorate init east --hosts #.1 #.2 #.3 --no-tls").must();
    let mut links = Vec::new();
    for line in commands("standby").iter().filter(|line| !line.contains("secret")) {
        match Vec::from_iter(line.split(' '))[1..] {
            ["init", ..] => {
                run(&shop, &line.replace("west-1", "#.4").replace("west-2", "#.5").replace("west-3", "#.6")).must();
                for host in 1..=6 {
                    run(&shop, &format!("mv */#.{host} host{host}")).must();
                    shop.start(host);
                }
                for site in ["east", "west"] {
                    await_output(&shop, &format!("quorate status {site}"), "sync set of 3");
                }
            }
            ["link", "serve", ..] => links.push(Process::start(&mut shell(&shop, &format!("exec {line}")))),
            ["link", "promote", ..] => {
                await_output(&shop, "quorate link switch --to east", "");
                await_output(&shop, "quorate link status west", "ready    yes");
                await_output(&shop, &format!("echo yes | {line}"), "accepts writes now");
            }
            ["set-aside", ..] => {
                await_output(&shop, &line.replace("FILE", set_aside(&shop, "east/link/data/set-aside")), "")
            }
            ["link", "rejoin", ..] => {
                await_output(&shop, line, "");
                await_output(&shop, "quorate link verify east", "No differences: 1 key");
            }
            _ => await_output(&shop, line, ""),
        }
    }
    for link in &mut links {
        assert_eq!(link.await_end(), Some(0));
    }
}

#[test]
fn links_of_other_deployments_share_a_file_with_the_secret() {
    let shop = Hosts::empty();
    let [east, west] = [(); 2].map(|()| Server::start(&[]));
    let lines = Vec::from_iter(commands("standby").into_iter().filter(|line| line.contains("secret")));
    run(&shop, &lines[0]).must();
    let mut links = Vec::new();
    for (line, machine) in lines[1..].iter().zip(1..) {
        let line = line.replace("east-1:6379", &east.address().to_string()).replace("east:", "#.1:");
        let line = line.replace("west-1:6379", &west.address().to_string()).replace("west:", "#.2:");
        let line = format!("mkdir {machine}; cp secret {machine}; cd {machine}; exec {line} --listen #.{machine}:7400");
        links.push(Process::start(&mut shell(&shop, &line)));
    }
    await_output(&shop, "quorate link status #.2:7400 --secret-file secret", "ready    yes");
}

fn start_link(shop: &Hosts, site: &str, host: usize) -> Process {
    let line = format!("link serve {site}/link --listen {}.{host}:7400", shop.network);
    Process::start(quorate(&line).current_dir(shop.place()))
}

#[track_caller]
fn await_readiness(shop: &Hosts) {
    for site in ["shop", "west"] {
        await_that("the link is ready", || {
            shop.tool(&format!("link status {site}/link --json")).json()["ready"] == true
        });
    }
}

/// The application changes only its address.
#[test]
fn two_sites_lose_the_hosts_of_their_links_switch_switch_back_and_survive_a_power_failure_and_the_loss_of_one() {
    let Some(mut shop) = written_for_cli("") else { return };
    shop.must("init west --hosts #.4 #.5 #.6 --standby-of shop");

    shop.start_all(1..=6);
    shop.await_write(1, "set first 1");
    await_that("the second site is up", || shop.ask(4, 6379, "del none") == "0");
    let first_links = [start_link(&shop, "shop", 1), start_link(&shop, "west", 4)];
    await_readiness(&shop);
    for site in ["shop", "west"] {
        await_said(&shop, &format!("status {site}"), "sync set of 3");
    }

    drop(first_links);
    for (site, host) in [("shop", 1), ("west", 4)] {
        shop.kill(host);
        std::fs::remove_dir_all(shop.path(&format!("host{host}"))).unwrap();
        std::fs::remove_dir_all(shop.path(&format!("{site}/link/data"))).unwrap();
    }
    shop.await_write(2, "set unlinked 1");
    await_that("the standby has a primary", || shop.ask(5, 6379, "del none").starts_with("READONLY"));
    let east_link = start_link(&shop, "shop", 2);
    let _west_link = start_link(&shop, "west", 6);
    for (site, new, old) in [("west", 5, 2), ("shop", 2, 5)] {
        await_readiness(&shop);
        let switch = format!("link switch --to {site}/link");
        await_that("the switch succeeds", || shop.tool(&switch).is_ok());
        await_that("it is done already", || shop.tool(&switch).said().contains("already"));
        shop.await_write(new, &format!("set {site} 1"));
        assert_ne!(shop.ask(old, 6379, "set stray 1"), "OK");
    }

    shop.kill_together(&[2, 3]);
    shop.start_all(2..=3);
    shop.await_write(2, "set restarted 1");
    shop.await_reply(5, "get restarted", "1");

    drop(east_link);
    shop.kill_together(&[2, 3]);
    shop.must("link promote west/link --yes");
    shop.await_write(5, "set promoted 1");
    shop.start_all(2..=3);
    await_that("the old servers are fenced", || shop.ask(2, 6379, "del none").starts_with("READONLY"));
    let _east_link = start_link(&shop, "shop", 3);
    await_that("the old site rejoins", || shop.tool("link rejoin shop/link").is_ok());
    await_readiness(&shop);
    assert!(shop.must("link verify shop/link").contains("No differences: 6 keys"));
}
