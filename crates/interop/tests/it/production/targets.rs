//! Gives each kind of target to each command that `quorate --help` lists, while the first host is down.
//!
//! The arguments of a command come from its own help. It must end as it does with a node's own port and all options spelled out.

use quorate_interop::dashboard::count_up;
use quorate_interop::pseudo_terminal::PseudoTerminal;
use quorate_interop::{Hosts, Ran, Server, await_that, http, tool};

use super::guides::set_aside;
use super::operator::{await_output, shell};

/// `%` stands for the password.
const SPELLED_OUT: &str = "--cacert shop/ca.crt #.2:6380";
/// Each kind has several spellings. The commands take turns with them.
const KINDS: [&[&str]; 4] = [
    &["shop", "shop/application"],
    &["shop/#.2", "host2", "host2/quorate.conf"],
    &["rediss://default:%@#.2:6379"],
    &["--cacert shop/ca.crt #.1:6379,#.2:6379", "--cacert shop/ca.crt #.1:6380 #.2:6379"],
];

/// A command without subcommands, or one that also runs by itself.
struct Tool {
    name: String,
    help: String,
}

fn tools() -> Vec<Tool> {
    let names = |text: &str| {
        let first_words = text.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        Vec::from_iter(first_words.filter(|name| !["", "quorate", "help"].contains(name)).map(str::to_owned))
    };
    let mut unread = names(&tool("--help").must());
    let mut tools = Vec::new();
    while let Some(name) = unread.pop() {
        let help = tool(&format!("{name} --help")).must();
        match help.split_once("\nCommands:\n") {
            Some((_, rest)) => {
                unread.extend(names(rest.split("\n\n").next().unwrap()).iter().map(|below| format!("{name} {below}")))
            }
            None => tools.push(Tool { name, help }),
        }
    }
    tools
}

impl Tool {
    /// Its line with all required arguments; `None` if it takes no target. `$$` keeps the directories of two runs apart.
    fn line(&self, target: &str, source: &Server) -> Option<String> {
        let name = &self.name;
        if name == "lock" {
            let shard = match target.strip_prefix("--cacert shop/ca.crt") {
                Some(addresses) => format!("--cacert shop/ca.crt --shard {addresses}"),
                None => format!("--shard {target}"),
            };
            return Some(format!("lock {shard} {{job}} -- quorate lock status {shard} {{job}}"));
        }
        let usage = self.help.lines().find_map(|line| line.strip_prefix(&format!("Usage: quorate {name} ")))?;
        let usage = usage.replace("--from <TARGET>", &format!("--from={}", source.address()));
        let mut line = name.clone();
        if self.help.contains("--dry-run") {
            line += " --dry-run";
        }
        for word in usage.split(' ').map(|word| word.trim_end_matches('.')) {
            line += " ";
            line += match word {
                "<TARGET>" | "[TARGET]" => target,
                "<SERVER>" => "shop/#.3",
                "<LEAVING>" | "<REPLICA>" | "<TO>" => "#.1",
                "<WORDS>" | "[COMMAND]" => "ping",
                "<FILE>" => "set-aside/*",
                "<LOCATION>" if ["backup restore", "backup forget"].contains(&name.as_str()) => "taken",
                "<LOCATION>" => "location$$",
                "<DIRECTORY>" => "directory$$",
                _ if word.starts_with('[') => "",
                _ if word.starts_with('<') => "1",
                _ => word,
            };
        }
        (usage.contains("TARGET") || usage.contains("<SERVER>")).then_some(line)
    }

    /// For a command that doesn't end: its further options, and the text that shows that it works.
    fn service(&self) -> Option<(&'static str, &'static str)> {
        match self.name.as_str() {
            "top" => Some(("", "2 of 3 nodes answer")),
            "dashboard" => Some(("--listen 127.0.0.1:0", "The page is at")),
            "proxy" => Some(("--listen ./proxy$$.sock", "Requests go to the primary")),
            "backup run" => Some(("", "Copying")),
            "link serve" => Some(("--listen #.2:7400 --peer #.1:7400 --secret-file shop/password", "Listening at")),
            _ => None,
        }
    }
}

/// Only addresses get the password from the environment.
fn script(shop: &Hosts, line: &str) -> String {
    let variable = if line.contains("--cacert") { "export QUORATE_AUTH=%;" } else { "" };
    format!("{variable} exec quorate {line}").replace('%', &shop.password())
}

#[track_caller]
fn run(shop: &Hosts, line: &str) -> Ran {
    let ran = Ran::of(&mut shell(shop, &script(shop, line)));
    assert!(!ran.said().contains(&shop.password()), "{ran}");
    ran
}

fn serve(shop: &Hosts, line: &str, sign: &str) {
    let script = format!("cd {}; PATH=$PWD:$PATH; {}", shop.place().display(), script(shop, line));
    let mut terminal = PseudoTerminal::start(&shell(shop, &script), (200, 40));
    terminal.await_text(sign);
    if line.starts_with("dashboard") {
        await_that("the dashboard has found the hosts", || {
            let screen = terminal.text();
            let port = screen.trim().rsplit(':').next().and_then(|port| port.parse().ok());
            let state = port.and_then(|port| http::json(port, "/api/state")).unwrap_or_default();
            assert!(!state.to_string().contains(&shop.password()));
            !state.is_null() && count_up(&state) == 2
        });
    }
    assert!(!terminal.text().contains(&shop.password()), "{line}");
}

/// The exit status, and the first words of the error without any addresses.
fn outcome(ran: &Ran) -> (Option<i32>, Vec<&str>) {
    let error = if ran.is_ok() { "" } else { ran.errors.lines().last().unwrap_or_default() };
    (ran.code, error.split(' ').filter(|word| !word.contains(|c: char| c.is_ascii_digit())).take(8).collect())
}

#[test]
fn each_command_takes_each_kind_of_target_and_shows_no_password() {
    let Some(mut shop) = Hosts::store("") else { return };
    let source = Server::start(&[]);
    shop.await_health("sync set of 3");
    // The hosts' config files keep the first password.
    await_output(&shop, "quorate password shop && quorate password shop --end-old", "");
    await_output(&shop, "grep -f shop/password host2/shared-settings.conf", "");
    set_aside(&shop, "set-aside");
    shop.kill(1);
    await_output(&shop, "quorate cli shop set hello world", "OK");
    await_output(&shop, "quorate cli --login shop #.2:6380 cluster nodes", ",fail ");
    run(&shop, "backup take shop taken").must();
    let mut tools = tools();
    // It changes the roles, on which the others' answers depend.
    tools.sort_by_key(|tool| tool.name == "handover");
    let mut tried = 0;
    for tool in &tools {
        assert!(!run(&shop, &format!("{} rediss://:%@#.2:no-port", tool.name)).is_ok(), "{}", tool.name);
        let Some(spelled_out) = tool.line(SPELLED_OUT, &source) else {
            let is_of_links = tool.name.starts_with("link ");
            assert!(is_of_links || !tool.help.contains("<HOST:PORT"), "{} should take a TARGET", tool.name);
            continue;
        };
        tried += 1;
        let mut lines = KINDS.map(|kind| tool.line(kind[tried % kind.len()], &source).unwrap()).to_vec();
        lines.dedup();
        if let Some((options, sign)) = tool.service() {
            for line in lines {
                serve(&shop, &format!("{line} {options}"), sign);
            }
            continue;
        }
        let expected = run(&shop, &spelled_out);
        println!("{}: {:?}", tool.name, outcome(&expected));
        assert!(!["--help", "NOAUTH", "WRONGPASS"].iter().any(|sign| expected.errors.contains(sign)), "{expected}");
        if tool.name.starts_with("cluster ") {
            let ran = run(&shop, &spelled_out.replace("--dry-run", "--dry-run --json"));
            assert!(!ran.is_ok() || serde_json::from_str::<serde_json::Value>(&ran.out).is_ok(), "{ran}");
        }
        for line in lines {
            // A busy machine may cause a failover between the two.
            await_that(&format!("{line} ends like {spelled_out}"), || {
                let ran = run(&shop, &line);
                outcome(&ran) == outcome(&expected) || outcome(&ran) == outcome(&run(&shop, &spelled_out))
            });
        }
    }
    assert!(tried >= 28, "{tried}");
    for target in KINDS.concat().into_iter().chain(["host1", "--login shop #.2:16380", "--login shop #.2:9121"]) {
        await_that(&format!("{target} shows each host once"), || {
            run(&shop, &format!("status {target}")).out.contains("2 of 3 nodes answer")
        });
    }
    run(&shop, "handover shop/#.1").require_refusal("refused");
    for target in ["host2", "rediss://:%@#.2"] {
        run(&shop, &format!("cluster leave {target} --dry-run")).must();
    }
    run(&shop, "lock --shard shop job -- true").require_refusal("'{job}'");
    run(&shop, "cluster leave shop").require_refusal("name one");
    run(&shop, "cluster call shop auth %").require(1, "OK");
    let status = "quorate lock status --shard shop {last}";
    await_output(&shop, &format!("quorate lock --login shop --shard #.2:6379 {{last}} -- {status}"), "is held");
}
