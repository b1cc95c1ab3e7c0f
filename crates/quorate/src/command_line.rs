//! Decides what the program does, from the name under which it was started or from its first argument.
//!
//! `redis-server a.conf` and `quorate server a.conf` are the same, so a link with the old name replaces the old
//! program. The arguments after this are a configuration file, `-` for standard input, and options. All are optional.
//! Each option is a line of a configuration file.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use quorate_server::os::allocator;
use quorate_server::persist::aof;
use quorate_server::program::options::Options;
use quorate_server::{REDIS_VERSION, VERSION};

use crate::{COMMIT, PROFILE, manual, overview};

/// The task of this process.
#[derive(Debug)]
pub enum Invocation {
    /// Run a server.
    Server(Options),
    /// Run a Sentinel.
    Sentinel(Options),
    /// Run `quorate proxy` with these arguments.
    Proxy(Vec<OsString>),
    /// Check an RDB file.
    CheckRdb(PathBuf),
    /// Check an append-only file.
    CheckAof(aof::check::Task, PathBuf),
    /// Run a demonstration with these arguments.
    Demo(Vec<OsString>),
    /// Run `quorate lock` with these arguments.
    Lock(Vec<OsString>),
    /// Run `quorate cluster` with these arguments.
    Cluster(Vec<OsString>),
    /// Run `quorate migrate` with these arguments.
    Migrate(Vec<OsString>),
    /// Run `quorate backup` with these arguments.
    Backup(Vec<OsString>),
    /// Run `quorate link` with these arguments.
    Link(Vec<OsString>),
    /// Run `quorate pod` with these arguments.
    Pod(Vec<OsString>),
    /// Run this command of `quorate_console` with these arguments.
    View(String, Vec<OsString>),
    /// Write the manual pages to this directory.
    Manual(PathBuf),
    /// Print this text and exit.
    Say(String),
    /// Print this text to standard error and exit with 1, as Redis' programs do.
    Refuse(String),
    /// Print this text to standard error and exit with the status for wrong arguments.
    WrongArguments(String),
}

/// Parses the arguments. The first one is the program's name.
pub fn read(arguments: &[Vec<u8>]) -> Invocation {
    let program = arguments.first().map(|path| std::path::Path::new(std::ffi::OsStr::from_bytes(path)));
    let program = program.and_then(|path| path.file_name()).map(|name| String::from_utf8_lossy(name.as_bytes()));
    let rest = arguments.get(1..).unwrap_or_default();
    match program.as_deref().unwrap_or_default() {
        "redis-server" | "redis-sentinel" if asks_for_version(rest) => Invocation::Say(version_as("Redis")),
        "valkey-server" | "valkey-sentinel" if asks_for_version(rest) => Invocation::Say(version_as("Valkey")),
        "redis-server" | "valkey-server" => dispatch("server", rest),
        "redis-sentinel" | "valkey-sentinel" => dispatch("sentinel", rest),
        "redis-check-rdb" | "valkey-check-rdb" => dispatch("check-rdb", rest),
        "redis-check-aof" | "valkey-check-aof" => dispatch("check-aof", rest),
        _ => match rest.split_first() {
            None => Invocation::Refuse(usage()),
            Some((first, rest)) => dispatch(&String::from_utf8_lossy(first), rest),
        },
    }
}

fn dispatch(what: &str, rest: &[Vec<u8>]) -> Invocation {
    let asks_for_help = matches!(rest, [option] if is_help(option));
    let has_url = rest.first().is_some_and(|word| quorate_grammar::is_url(&String::from_utf8_lossy(word)));
    match what {
        // Their messages would repeat its password.
        "server" | "sentinel" | "manual" | "check-rdb" | "check-aof" if has_url => {
            Invocation::Refuse(format!("quorate {what}: expected a path, and not the URL of a server"))
        }
        "server" | "sentinel" | "completions" | "manual" | "check-rdb" | "check-aof" if asks_for_help => {
            Invocation::Say(manual::help(what))
        }
        "server" => server(rest),
        "completions" => match rest {
            [shell] => manual::completions_for(&String::from_utf8_lossy(shell)).map_or_else(
                || Invocation::WrongArguments(manual::help(what)),
                |script| Invocation::Say(String::from_utf8_lossy(&script).into_owned()),
            ),
            _ => Invocation::WrongArguments(manual::help(what)),
        },
        "manual" => match rest {
            [directory] if !directory.starts_with(b"-") => {
                Invocation::Manual(PathBuf::from(std::ffi::OsStr::from_bytes(directory)))
            }
            _ => Invocation::WrongArguments(manual::help(what)),
        },
        "check-rdb" | "check-aof" if rest.len() == 1 && asks_for_version(rest) => {
            Invocation::Say(format!("redis-{what} {REDIS_VERSION}"))
        }
        "check-rdb" => match rest {
            [file] => Invocation::CheckRdb(PathBuf::from(std::ffi::OsStr::from_bytes(file))),
            _ => Invocation::Refuse("Usage: redis-check-rdb <rdb-file-name>".to_owned()),
        },
        "sentinel" => match server(rest) {
            Invocation::Server(options) => Invocation::Sentinel(options),
            other => other,
        },
        "check-aof" => match aof::check::arguments(rest) {
            Some((task, path)) => Invocation::CheckAof(task, path),
            None => Invocation::Refuse(
                "Usage: redis-check-aof [--fix|--truncate-to-timestamp $timestamp] <file.manifest|file.aof>".to_owned(),
            ),
        },
        "proxy" => Invocation::Proxy(os_words(rest)),
        "demo" => Invocation::Demo(os_words(rest)),
        "lock" => Invocation::Lock(os_words(rest)),
        "cluster" => Invocation::Cluster(os_words(rest)),
        "migrate" => Invocation::Migrate(os_words(rest)),
        "backup" => Invocation::Backup(os_words(rest)),
        "link" => Invocation::Link(os_words(rest)),
        "pod" => Invocation::Pod(os_words(rest)),
        view if quorate_console::COMMANDS.contains(&view) => Invocation::View(view.to_owned(), os_words(rest)),
        "-v" | "--version" => Invocation::Say(version()),
        "help" if !rest.is_empty() => {
            // `quorate help up` is `quorate up --help`.
            let words = [&rest[1..], &[b"--help".to_vec()]].concat();
            dispatch(&String::from_utf8_lossy(&rest[0]), &words)
        }
        "-h" | "--help" | "help" => Invocation::Say(usage()),
        other => {
            let hint = manual::similar(other).map_or_else(String::new, |word| format!("; did you mean '{word}'?"));
            let other = quorate_grammar::without_passwords(other, &[other.into()]);
            Invocation::Refuse(format!("quorate: unknown command '{other}'{hint}\nquorate --help lists all commands"))
        }
    }
}

fn is_help(word: &[u8]) -> bool {
    word == b"-h" || word == b"--help"
}

fn asks_for_version(arguments: &[Vec<u8>]) -> bool {
    matches!(arguments.first().map(Vec::as_slice), Some(b"-v" | b"--version"))
}

fn os_words(words: &[Vec<u8>]) -> Vec<OsString> {
    words.iter().map(|word| std::ffi::OsStr::from_bytes(word).to_owned()).collect()
}

fn server(arguments: &[Vec<u8>]) -> Invocation {
    let exclusive = arguments.len() == 1;
    let first = arguments.first().map(Vec::as_slice);
    if asks_for_version(arguments) {
        return Invocation::Say(version());
    }
    match first {
        Some(b"--test-memory") => {
            return Invocation::Refuse("--test-memory is not supported; use memtest86 instead".to_owned());
        }
        Some(b"--check-system") if exclusive => return Invocation::Say("[checks]...OK".to_owned()),
        _ => {}
    }
    let is_sentinel = arguments.iter().any(|argument| argument == b"--sentinel");
    let arguments: Vec<Vec<u8>> = arguments.iter().filter(|argument| *argument != b"--sentinel").cloned().collect();
    let mut options = Options::default();
    let mut rest = arguments.as_slice();
    if let Some((first, behind)) = rest.split_first()
        && !first.starts_with(b"-")
    {
        let path = std::path::Path::new(std::ffi::OsStr::from_bytes(first));
        // The process changes to `dir` later, and CONFIG REWRITE must still find the file.
        options.file = Some(std::path::absolute(path).unwrap_or_else(|_| path.to_owned()));
        rest = behind;
    }
    // `-` comes before or after the options.
    let dash = [b"-".to_vec()];
    if let Some(others) = rest.strip_prefix(&dash).or_else(|| rest.strip_suffix(&dash)) {
        options.from_stdin = true;
        rest = others;
    }
    options.lines = quorate_config::as_text(rest);
    if is_sentinel { Invocation::Sentinel(options) } else { Invocation::Server(options) }
}

/// The text of `--version`. Scripts read `v=`.
fn version() -> String {
    let bits = usize::BITS;
    format!(
        "Quorate server v={REDIS_VERSION} quorate={VERSION} malloc=jemalloc bits={bits} commit={COMMIT} profile={PROFILE}"
    )
}

/// The text of `--version` under the name of another server. Programs read the fields of the original by their order,
/// so ours come last.
fn version_as(name: &str) -> String {
    format!(
        "{name} server v={REDIS_VERSION} sha=00000000:0 malloc={} bits={} build=0000000000000000 \
         quorate={VERSION} commit={COMMIT}",
        allocator::NAME,
        usize::BITS
    )
}

fn usage() -> String {
    overview::text(&manual::command())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(arguments: &[&str]) -> Options {
        let arguments: Vec<Vec<u8>> = arguments.iter().map(|argument| argument.as_bytes().to_vec()).collect();
        match read(&arguments) {
            Invocation::Server(options) => options,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_name_of_the_program_or_the_first_argument_says_what_it_is() {
        for arguments in [&["/usr/bin/redis-server", "a.conf"][..], &["quorate", "server", "a.conf"]] {
            assert_eq!(options(arguments).file, std::path::absolute("a.conf").ok());
        }
        assert!(matches!(read(&[b"redis-server".to_vec(), b"-v".to_vec()]), Invocation::Say(_)));
        assert!(matches!(read(&[b"redis-check-rdb".to_vec()]), Invocation::Refuse(_)));
        for arguments in [&["redis-check-rdb", "dump.rdb"][..], &["quorate", "check-rdb", "dump.rdb"]] {
            let arguments: Vec<Vec<u8>> = arguments.iter().map(|argument| argument.as_bytes().to_vec()).collect();
            assert!(matches!(read(&arguments), Invocation::CheckRdb(path) if path == *"dump.rdb"));
        }
        assert!(matches!(read(&[]), Invocation::Refuse(_)));
    }

    #[test]
    fn help_names_a_command_and_a_mistyped_one_gets_a_suggestion() {
        let read = |words: &str| read(&words.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>());
        assert!(
            matches!(read("quorate help up"), Invocation::View(name, words) if name == "up" && words == ["--help"])
        );
        let create = read("quorate help cluster create");
        assert!(matches!(create, Invocation::Cluster(words) if words == ["create", "--help"]));
        assert!(matches!(read("quorate help server"), Invocation::Say(text) if text == manual::help("server")));
        assert!(matches!(read("quorate help help"), Invocation::Say(text) if text == usage()));
        for (typed, meant) in [("statsu", "status"), ("dashbord", "dashboard"), ("--hlep", "--help")] {
            let Invocation::Refuse(text) = read(&format!("quorate {typed}")) else { panic!("{typed} is accepted") };
            assert!(text.contains(&format!("did you mean '{meant}'?")), "{text}");
        }
    }

    #[test]
    fn under_the_name_of_another_server_the_version_has_its_form() {
        let said = |program: &str| match read(&[program.as_bytes().to_vec(), b"--version".to_vec()]) {
            Invocation::Say(text) => text,
            _ => panic!("{program} says no version"),
        };
        for (program, name) in [("/bin/redis-server", "Redis"), ("valkey-sentinel", "Valkey")] {
            let text = said(program);
            let fields: Vec<&str> = text.split([' ', '=']).collect();
            let [own, "server", "v", version, "sha", _, "malloc", _, "bits", "64", "build", _, ..] = fields[..] else {
                panic!("{text}")
            };
            assert_eq!((own, version), (name, &*REDIS_VERSION.to_string()));
        }
        let released = format!("Quorate server v={REDIS_VERSION} quorate={VERSION} malloc=jemalloc bits=64");
        assert_eq!(said("quorate"), format!("{released} commit={COMMIT} profile={PROFILE}"));
        assert!(!COMMIT.is_empty() && !COMMIT.contains(char::is_whitespace), "{COMMIT:?}");
    }

    #[test]
    fn a_file_standard_input_and_options_follow_each_other() {
        let all = options(&["redis-server", "a.conf", "-", "--port", "5"]);
        assert!(all.from_stdin && all.lines == b"\nport \"5\"");
        let behind = options(&["redis-server", "--port", "5", "-"]);
        assert!(behind.from_stdin && behind.file.is_none() && behind.lines == b"\nport \"5\"");
        assert!(options(&["redis-server"]).lines.is_empty());
    }
}
