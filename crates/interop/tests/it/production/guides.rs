//! Runs the commands of the guide's pages on operation in a shell, without any variable. The names of hosts, the bucket and the time
//! are replaced. `page.rs` runs those that need systemd or further hosts, and those of passwords.md.

use std::process::{Command, Stdio};

use quorate_interop::{Hosts, Make, Process, Ran, Server, await_that, binary, is_redis_installed, repository};

/// The indented lines of `PAGE` or `PAGE#Heading` outside of its samples of output, without their comments.
pub(super) fn commands(place: &str) -> Vec<String> {
    let read = |page: &str| std::fs::read_to_string(repository(&format!("docs/{page}.md"))).unwrap();
    let text = match place.split_once('#') {
        Some((page, heading)) => read(page).split("\n## ").find(|text| text.starts_with(heading)).unwrap().to_owned(),
        None => read(place),
    };
    let mut commands = Vec::new();
    // The text of a numbered list is indented by up to four spaces.
    let mut indent = "    ";
    for line in text.split("```").step_by(2).flat_map(str::lines) {
        if line.starts_with("1. ") {
            indent = "        ";
        } else if line.starts_with(|c: char| c.is_alphabetic() || c == '#') {
            indent = "    ";
        } else if let Some(command) = line.strip_prefix(indent).filter(|rest| !rest.trim().is_empty()) {
            commands.push(command.split(" # ").next().unwrap().trim().to_owned());
        }
    }
    assert!(!commands.is_empty(), "{place} has no commands");
    commands
}

/// `#` stands for the network.
pub(super) fn shell(shop: &Hosts, line: &str) -> Command {
    let _ = std::os::unix::fs::symlink(binary(), shop.path("quorate"));
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("PATH=$PWD:$PATH; {}", shop.expand(line))]).current_dir(shop.place.path());
    shell.env_remove("REDISCLI_AUTH").env_remove("QUORATE_AUTH").stdin(Stdio::null());
    shell
}

#[track_caller]
fn must(shop: &Hosts, line: &str) -> String {
    Ran::of(&mut shell(shop, line)).must()
}

#[track_caller]
pub(super) fn await_output(shop: &Hosts, line: &str, text: &str) {
    await_that(&format!("{line} succeeds with {text:?}"), || {
        let ran = Ran::of(&mut shell(shop, line));
        if !ran.is_ok() {
            println!("{line}: {}", ran.said());
        }
        ran.is_ok() && ran.out.contains(text)
    });
}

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
    if !is_redis_installed() {
        return;
    }
    let shop = Hosts::empty();
    let primary = Server::configured(Make::Ours, "");
    let replica = primary.replica("");
    await_that("the replica is linked", || replica.is_linked());
    for line in commands("howto/replicas#Change the primary") {
        let line = line.replace("10.0.0.1:6379", &primary.address().to_string());
        let line = line.replace("-h 10.0.0.1", &format!("-p {}", primary.port()));
        let line = line.replace("-h 10.0.0.2", &format!("-p {}", replica.port()));
        assert!(!line.contains("10.0."), "{line}");
        let output = must(&shop, &line);
        assert!(output == "OK\n" || output.contains("no longer a primary"), "{output}");
    }
}

#[test]
fn each_command_for_backups_works() {
    let Some(shop) = Hosts::store("") else { return };
    must(&shop, "ln -s shop new-shop");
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
            assert_eq!(must(&shop, &format!("echo '{line}' | quorate cli shop")), "OK\n");
        } else {
            if line.contains(" restore ") {
                await_output(&shop, "quorate cli new-shop flushall", "OK");
            }
            // Here the target is the source, and its backup has stopped. So the command asks whether it lacks a flush.
            must(&shop, &line.replace("new-shop --before-flush", "new-shop --before-flush --yes"));
        }
    }
    assert_eq!(must(&shop, "quorate cli shop get hello"), "world\n");
    await_output(&shop, "QUORATE_AUTH=PASSWORD quorate backup take shop with-least-rights --user recorder", "");
}

#[test]
fn each_command_for_a_standby_works() {
    let mut shop = Hosts::empty();
    // `standby.rs` has sites with TLS.
    must(&shop, "quorate init east --hosts #.1 #.2 #.3 --no-tls");
    let mut links = Vec::new();
    for line in commands("standby").iter().filter(|line| !line.contains("secret")) {
        match Vec::from_iter(line.split(' '))[1..] {
            ["init", ..] => {
                must(&shop, &line.replace("west-1 west-2 west-3", "#.4 #.5 #.6"));
                for host in 1..=6 {
                    must(&shop, &format!("mv */#.{host} host{host}"));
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
    must(&shop, &lines[0]);
    let mut links = Vec::new();
    for (line, machine) in lines[1..].iter().zip(1..) {
        let line = line.replace("east-1:6379", &east.address().to_string()).replace("east:", "#.1:");
        let line = line.replace("west-1:6379", &west.address().to_string()).replace("west:", "#.2:");
        let line = format!("mkdir {machine}; cp secret {machine}; cd {machine}; exec {line} --listen #.{machine}:7400");
        links.push(Process::start(&mut shell(&shop, &line)));
    }
    await_output(&shop, "quorate link status #.2:7400 --secret-file secret", "ready    yes");
}
