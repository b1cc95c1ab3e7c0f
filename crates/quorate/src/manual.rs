//! The whole command line as data for clap. It provides the help of the parts that parse their arguments themselves,
//! the completions for shells, and the manual pages. The other parts provide their own commands, so nothing is
//! described twice.

use std::io;
use std::path::Path;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, ArgAction, Command, value_parser};
use clap_complete::Shell;

/// Help for the parts that clap doesn't parse, because configuration files and directives have rules of their own.
const SERVER: &str = "Each directive of redis.conf is also an option, with two dashes in front.\n\
    Options are read after the file, so they take precedence.\n\n\
    Examples:\n  \
    quorate server /etc/quorate/main.conf\n  \
    quorate server --port 7777 --replicaof 127.0.0.1 6379\n  \
    quorate server --metrics-port 9121 --dashboard 7379 --log-format json\n  \
    quorate server --cluster-enabled yes --port 7000";
const SENTINEL: &str = "The file must exist and stay writable: the Sentinel stores its state and its votes there.\n\
    Standard input can't replace it.\n\n\
    Examples:\n  \
    quorate sentinel /etc/quorate/sentinel.conf\n  \
    quorate sentinel /etc/quorate/sentinel.conf --port 26380 --dashboard 7379";

/// The command line of `quorate`, with all subcommands.
pub fn command() -> Command {
    let root = Command::new("quorate")
        .version(quorate_server::VERSION)
        .about("A Redis-compatible server that stays available")
        .after_help(
            "Durations and sizes take a unit, such as 500ms, 30s, 7d or 10gb. Commands that report have --json.\n\
             Under the name of one of these programs, quorate behaves like it: redis-server, redis-sentinel,\n\
             redis-check-rdb, redis-check-aof, and the same names with valkey-.\n\n\
             Examples:\n  \
             quorate up --dashboard                  start three nodes on this machine, with a live page\n  \
             quorate init shop --hosts db1 db2 db3   write the directories of three hosts\n  \
             quorate server shop/db1/quorate.conf    run the server of one of them\n  \
             quorate status 127.0.0.1:6379           show the state of a deployment",
        )
        .subcommand_required(true)
        .arg_required_else_help(true);
    let mut all = vec![
        own("server", "Run a server").after_help(SERVER),
        own("sentinel", "Run a Sentinel").after_help(SENTINEL),
        check_rdb(),
        check_aof(),
        completions(),
        manual(),
    ];
    let others = [
        crate::proxy::command(),
        quorate_demo::command(),
        quorate_lock::command(),
        quorate_operator::command(),
        quorate_operator::migration::command(),
        quorate_link::backup::command(),
        quorate_link::link::command(),
        quorate_pod::command(),
    ];
    for other in others.into_iter().chain(quorate_console::commands()) {
        // Each is named like a program of its own, such as `quorate lock`.
        let name = other.get_name().trim_start_matches("quorate ").to_owned();
        all.push(other.name(name));
    }
    all.sort_by_key(crate::overview::rank);
    root.subcommands(all)
}

fn file(help: &'static str) -> Arg {
    Arg::new("file").value_name("FILE").help(help).value_hint(clap::ValueHint::FilePath)
}

fn own(name: &'static str, about: &'static str) -> Command {
    Command::new(name).about(about).arg(file("Configuration file, or - for standard input")).arg(
        Arg::new("directives")
            .value_name("--DIRECTIVE VALUE")
            .help("Directives to read after the file")
            .num_args(0..)
            .trailing_var_arg(true)
            .allow_hyphen_values(true),
    )
}

fn check_rdb() -> Command {
    let file = file("RDB file").required(true);
    Command::new("check-rdb")
        .about("Check a whole RDB file for errors")
        .arg(file)
        .after_help("Examples:\n  quorate check-rdb dump.rdb")
}

fn check_aof() -> Command {
    let fix =
        Arg::new("fix").long("fix").action(ArgAction::SetTrue).help("Cut off the invalid end, after a confirmation");
    let moment = Arg::new("moment")
        .long("truncate-to-timestamp")
        .value_name("SECONDS")
        .value_parser(value_parser!(u64))
        .help("Cut off all writes after this time, in seconds since 1970");
    let file = file("Manifest, or a single append-only file").required(true);
    Command::new("check-aof").about("Check or repair an append-only file").args([fix, moment, file]).after_help(
        "Examples:\n  quorate check-aof appendonlydir/appendonly.aof.manifest\n  \
             quorate check-aof --fix appendonlydir/appendonly.aof.manifest",
    )
}

fn completions() -> Command {
    let shell =
        Arg::new("shell").required(true).value_parser(value_parser!(Shell)).help("Shell to generate completions for");
    Command::new("completions").about("Print completions for a shell").arg(shell).after_help(
        "Examples:\n  quorate completions bash > /usr/share/bash-completion/completions/quorate\n  \
             quorate completions zsh > /usr/share/zsh/vendor-completions/_quorate\n  \
             quorate completions fish > /usr/share/fish/vendor_completions.d/quorate.fish",
    )
}

fn manual() -> Command {
    let directory = Arg::new("directory")
        .value_name("DIRECTORY")
        .required(true)
        .help("Existing directory for the pages")
        .value_hint(clap::ValueHint::DirPath);
    Command::new("manual")
        .about("Write a manual page for each command")
        .arg(directory)
        .after_help("Examples:\n  quorate manual /usr/share/man/man1")
}

/// The `--help` text of a part that parses its arguments itself.
pub fn help(name: &str) -> String {
    let mut root = command();
    root.build();
    let found = root.find_subcommand_mut(name).map(Command::render_help);
    found.map_or_else(String::new, |help| help.to_string().trim_end().to_owned())
}

/// The command or option of `quorate` that is most similar to a mistyped one; `None` if there is none.
pub fn similar(mistyped: &str) -> Option<String> {
    let error = command().try_get_matches_from(["quorate", mistyped]).err()?;
    let suggested = [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg];
    suggested.into_iter().find_map(|kind| match error.get(kind)? {
        ContextValue::String(word) => Some(word.clone()),
        // The most similar one comes last.
        ContextValue::Strings(words) => words.last().cloned(),
        _ => None,
    })
}

/// The completions for a shell, with the directives as options of a server; `None` for an unknown shell.
pub fn completions_for(shell: &str) -> Option<Vec<u8>> {
    let shell: Shell = shell.parse().ok()?;
    let directives = |command: Command| {
        let known = quorate_config::names().map(|name| Arg::new(name).long(name).num_args(1));
        command.args(known)
    };
    let mut root = command().mut_subcommand("server", directives).mut_subcommand("sentinel", directives);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "quorate", &mut script);
    Some(script)
}

/// Writes a manual page for each command to an existing directory.
///
/// # Errors
/// The directory can't be written to.
pub fn write_pages(directory: &Path) -> io::Result<()> {
    clap_mangen::generate_to(command(), directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::{Invocation, read};

    /// Visits each command with its full name, the root first.
    fn walk(command: &Command, names: &str, visit: &mut impl FnMut(&str, &Command)) {
        visit(names, command);
        for below in command.get_subcommands().filter(|below| below.get_name() != "help") {
            walk(below, &format!("{names} {}", below.get_name()), visit);
        }
    }

    #[test]
    fn every_command_says_what_it_is_for_and_shows_examples_of_itself() {
        let mut seen = 0;
        walk(&command(), "quorate", &mut |names, command| {
            seen += 1;
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            assert!(about.len() > 5, "{names} does not say what it is for");
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let examples = help.split_once("Examples:\n").unwrap_or_else(|| panic!("{names} has no examples")).1;
            assert!(examples.lines().all(|line| line.starts_with("  quorate ")), "{names}:\n{examples}");
            assert!(examples.lines().any(|line| line.trim().starts_with(names)), "{names} shows no example of itself");
            for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
                assert!(argument.get_help().is_some(), "{names} does not explain {}", argument.get_id());
            }
        });
        assert!(seen > 30, "{seen}");
    }

    #[test]
    fn every_duration_takes_a_unit_and_every_report_has_json() {
        let mut root = command();
        root.build();
        walk(&root, "quorate", &mut |names, command| {
            for argument in command.get_arguments() {
                let value = argument.get_value_names().map_or("", |names| names[0].as_str());
                // That one is a point in time, as in redis-check-aof.
                assert!(!["SECONDS", "MS"].contains(&value) || names == "quorate check-aof", "{names} {argument}");
                if value == "DURATION" {
                    let alone =
                        Command::new("x").arg(Arg::new("value").value_parser(argument.get_value_parser().clone()));
                    let parsed = alone.try_get_matches_from(["x", "1m30s"]).unwrap();
                    assert_eq!(
                        parsed.get_one("value"),
                        Some(&std::time::Duration::from_secs(90)),
                        "{names} {argument}"
                    );
                }
            }
            if ["status", "list", "show", "check", "info", "verify"].contains(&command.get_name()) {
                assert!(command.get_arguments().any(|argument| argument.get_id() == "json"), "{names}");
            }
        });
    }

    fn shell_words(line: &str) -> Vec<&str> {
        let mut words = Vec::new();
        for (index, part) in line.split('\'').enumerate() {
            let is_quoted = index % 2 == 1;
            if is_quoted { words.push(part) } else { words.extend(part.split_whitespace()) }
        }
        words
    }

    #[test]
    fn the_examples_are_understood() {
        // The parser reads the directory of a target, so the examples need one.
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("quorate.conf"), "port 6380\n").unwrap();
        let directory = directory.path().to_str().unwrap();
        let is_directory = |word: &str| matches!(word.split('/').next(), Some("shop" | "new-shop"));
        walk(&command(), "quorate", &mut |_, command| {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in help.split_once("Examples:\n").map_or("", |(_, examples)| examples).lines() {
                // The text after the words is a remark, or belongs to the shell.
                let words = line.trim().split("  ").next().unwrap_or_default();
                let words = words.split([';', '|', '>']).next().unwrap_or_default();
                let words = shell_words(words).into_iter();
                let words = Vec::from_iter(words.map(|word| if is_directory(word) { directory } else { word }));
                if matches!(words[1], "server" | "sentinel") {
                    let bytes: Vec<Vec<u8>> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
                    assert!(matches!(read(&bytes), Invocation::Server(_) | Invocation::Sentinel(_)), "{line}");
                } else {
                    let parsed = self::command().try_get_matches_from(&words);
                    assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
                }
            }
        });
    }

    #[test]
    fn whatever_the_program_understands_stands_here() {
        let root = command();
        let names: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        for name in names {
            let said = read(&[b"quorate".to_vec(), name.as_bytes().to_vec(), b"--help".to_vec()]);
            assert!(!matches!(said, Invocation::Refuse(_)), "{name}");
        }
        for name in quorate_console::COMMANDS {
            assert!(root.find_subcommand(name).is_some(), "{name}");
        }
    }

    #[test]
    fn completions_and_pages_name_every_command() {
        for shell in ["bash", "zsh", "fish"] {
            let script = String::from_utf8(completions_for(shell).unwrap()).unwrap();
            for word in ["rebalance", "completions", "dashboard", "maxmemory-policy", "chaos"] {
                assert!(script.contains(word), "{shell}: {word}");
            }
        }
        assert!(completions_for("command.com").is_none());
        let directory = tempfile::tempdir().unwrap();
        write_pages(directory.path()).unwrap();
        walk(&command(), "quorate", &mut |names, _| {
            let page = directory.path().join(format!("{}.1", names.replace(' ', "-")));
            let text = std::fs::read_to_string(&page).unwrap_or_else(|_| panic!("there is no {}", page.display()));
            assert!(text.contains("Examples:"), "{text}");
        });
    }
}
