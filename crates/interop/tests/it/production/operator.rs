//! The steps of an operator that several tests share: in a shell, in the manual and in the files of a store.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use quorate_interop::{Hosts, Ran, await_that, binary, is_redis_installed, repository};

/// A store that `quorate init` has written for three hosts, with these options. No server runs yet.
pub(super) fn written(options: &str) -> Hosts {
    let shop = Hosts::empty();
    shop.init(&format!("--hosts #.1 #.2 #.3 {options}"));
    shop
}

/// The same; `None` without redis-cli, which [`Hosts::ask`] needs.
pub(super) fn written_for_cli(options: &str) -> Option<Hosts> {
    is_redis_installed().then(|| written(options))
}

/// The append-only files of a host with this ending.
pub(super) fn parts_of(shop: &Hosts, host: usize, ending: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(shop.path(&format!("host{host}/appendonlydir"))).unwrap();
    entries.map(|entry| entry.unwrap().path()).filter(|path| path.to_str().unwrap().ends_with(ending)).collect()
}

pub(super) fn count_in_logs(shop: &Hosts, text: &str) -> usize {
    shop.iter().map(|host| host.log().matches(text).count()).sum()
}

/// INFO forgets those of a host that has restarted.
pub(super) fn count_full_syncs(shop: &Hosts) -> usize {
    count_in_logs(shop, "Full resync from")
}

/// Repeats a request with redis-cli until its reply contains `text`.
#[track_caller]
pub(super) fn await_text(shop: &Hosts, host: usize, port: u16, line: &str, text: &str) {
    await_that(&format!("{line} at host {host} has {text:?}"), || shop.ask(host, port, line).contains(text));
}

/// Repeats a command of `quorate` until it prints `text`, whatever its exit status.
#[track_caller]
pub(super) fn await_said(shop: &Hosts, line: &str, text: &str) {
    await_that(&format!("{line} prints {text:?}"), || shop.tool(line).out.contains(text));
}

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
    shell.args(["-c", &format!("PATH=$PWD:$PATH; {}", shop.expand(line))]).current_dir(shop.place());
    shell.env_remove("REDISCLI_AUTH").env_remove("QUORATE_AUTH").stdin(Stdio::null());
    shell
}

pub(super) fn run(shop: &Hosts, line: &str) -> Ran {
    Ran::of(&mut shell(shop, line))
}

#[track_caller]
pub(super) fn await_output(shop: &Hosts, line: &str, text: &str) {
    await_that(&format!("{line} succeeds with {text:?}"), || {
        let ran = run(shop, line);
        if !ran.is_ok() {
            println!("{line}: {}", ran.said());
        }
        ran.is_ok() && ran.out.contains(text)
    });
}
