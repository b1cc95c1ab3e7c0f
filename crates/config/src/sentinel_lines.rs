//! Writes the `sentinel` lines of a Sentinel into its file, and keeps everything else.
//!
//! A new line replaces an old one with the same subject: the same directive of the same primary. Old lines without a
//! replacement are removed. New lines that replace none are added at the end.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;

use crate::config::Config;
use crate::directives;
use crate::included::{self, Merged};
use crate::line;
use crate::parse::Mode;
use crate::rewrite::{SIGNATURE, UserLines, change, text_of};

/// Directives that belong to no primary. Their first argument is a value.
const GLOBAL: [&str; 10] = [
    "myid",
    "current-epoch",
    "announce-ip",
    "announce-port",
    "resolve-hostnames",
    "announce-hostnames",
    "sentinel-user",
    "sentinel-pass",
    "deny-scripts-reconfig",
    "forget-after",
];

/// The only directive without the word `sentinel` that clients can change (SENTINEL CONFIG SET).
const LOG_LEVEL: &str = "loglevel";

/// The words of a line, without `sentinel`.
type Line = Vec<Vec<u8>>;

/// Writes `lines`, `users` and the log level of `config` into the file at `path`. `lines` don't include the word
/// `sentinel`.
///
/// # Errors
/// The file can't be read or written. Then it keeps its old text.
pub fn rewrite_sentinel(path: &Path, config: &Config, lines: &[Line], users: UserLines<'_>) -> io::Result<()> {
    change(path, |old| {
        let old = included::merged(old, Mode::Sentinel, users);
        Merged { text: updated(&old.text, config, lines, users), ..old }
    })
}

fn updated(old: &[u8], config: &Config, lines: &[Line], users: UserLines<'_>) -> Vec<u8> {
    let mut queues: BTreeMap<Line, VecDeque<&Line>> = BTreeMap::new();
    for line in lines {
        queues.entry(subject(line)).or_default().push_back(line);
    }
    let mut out: Vec<Vec<u8>> = Vec::new();
    let mut placed: Vec<*const Line> = Vec::new();
    let user_lines = included::lines_to_write(old, Mode::Sentinel, users);
    let rewrites_users = user_lines.is_some();
    let mut left: VecDeque<Vec<u8>> = user_lines.unwrap_or_default().into();
    let mut level = log_level(old, config);
    for text in line::all(old) {
        let words = line::words(text);
        match words.first().map(|first| first.to_ascii_lowercase()).as_deref() {
            Some(b"user") if rewrites_users => out.extend(left.pop_front()),
            // A file that is included below may set another level. So this line moves to the end.
            Some(b"loglevel") if included::has_includes(old) => {}
            Some(b"loglevel") => out.extend(level.take()),
            Some(b"sentinel") => {
                if let Some(line) = queues.get_mut(&subject(&words[1..])).and_then(VecDeque::pop_front) {
                    placed.push(line);
                    out.push(written(line));
                }
            }
            _ => out.push(text.to_vec()),
        }
    }
    let is_placed = |line: &&Line| placed.contains(&std::ptr::from_ref(*line));
    let mut added: Vec<Vec<u8>> = lines.iter().filter(|line| !is_placed(line)).map(|line| written(line)).collect();
    added.extend(level);
    added.extend(left);
    text_of(&out, &[b"", SIGNATURE], &added)
}

fn written(line: &[Vec<u8>]) -> Vec<u8> {
    [b"sentinel ".as_slice(), &line::joined(line)].concat()
}

/// The line of the log level; `None` if the next start reads this level anyway.
fn log_level(old: &[u8], config: &Config) -> Option<Vec<u8>> {
    let spec = directives::find(LOG_LEVEL.as_bytes())?;
    let is_mentioned = |text: &[u8]| line::words(text).first().is_some_and(|first| spec.is_called(first));
    let is_said = !line::all(old).any(is_mentioned) && {
        let back = included::has_includes(old).then(|| included::read_back(old, Mode::Sentinel).config);
        spec.lines(&back.unwrap_or_default()) == spec.lines(config)
    };
    if is_said { None } else { spec.lines(config).pop() }
}

/// The subject of a line: the directive and, if it belongs to one, the primary.
fn subject(line: &[Vec<u8>]) -> Line {
    let directive = line.first().map(|first| first.to_ascii_lowercase()).unwrap_or_default();
    let directive = match directive.as_slice() {
        b"known-slave" => b"known-replica".to_vec(),
        b"primary-reboot-down-after-period" => b"master-reboot-down-after-period".to_vec(),
        _ => directive,
    };
    let is_global = GLOBAL.iter().any(|name| name.as_bytes() == directive);
    let primary = line.get(1).filter(|_| !is_global).cloned();
    std::iter::once(directive).chain(primary).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words_of(line: &[&str]) -> Line {
        line.iter().map(|word| word.as_bytes().to_vec()).collect()
    }

    fn rewritten(old: &str, lines: &[&str]) -> String {
        let lines: Vec<Line> = lines.iter().map(|line| words_of(&line.split(' ').collect::<Vec<_>>())).collect();
        let new = updated(old.as_bytes(), &Config::default(), &lines, UserLines::default());
        let again = updated(&new, &Config::default(), &lines, UserLines::default());
        assert_eq!(again, new, "a second rewrite changes something");
        String::from_utf8(new).unwrap()
    }

    #[test]
    fn lines_take_the_place_of_those_about_the_same_thing() {
        let old = "# mine\nport 1\nsentinel down-after-milliseconds m 5\nsentinel monitor m 1.1.1.1 1 2\n\
                   sentinel known-slave m 1.1.1.2 1\nsentinel known-slave m 1.1.1.3 1\n\
                   sentinel primary-reboot-down-after-period m 7\ndir \"/x\"\n";
        let new = rewritten(
            old,
            &[
                "myid x",
                "monitor m 1.1.1.2 1 2",
                "down-after-milliseconds m 5",
                "known-replica m 1.1.1.1 1",
                "master-reboot-down-after-period m 7",
            ],
        );
        assert_eq!(
            new,
            "# mine\nport 1\nsentinel down-after-milliseconds m 5\nsentinel monitor m 1.1.1.2 1 2\n\
             sentinel known-replica m 1.1.1.1 1\nsentinel master-reboot-down-after-period m 7\ndir \"/x\"\n\n\
             # Generated by CONFIG REWRITE\nsentinel myid x\n"
        );
    }

    #[test]
    fn what_is_gone_is_dropped_and_what_needs_quotes_gets_them() {
        let old = "sentinel monitor a 1.1.1.1 1 1\nsentinel monitor b 1.1.1.1 1 1\nsentinel auth-pass a old\n";
        let lines = [words_of(&["monitor", "b", "1.1.1.1", "1", "1"]), words_of(&["auth-pass", "b", "a b"])];
        let new = String::from_utf8(updated(old.as_bytes(), &Config::default(), &lines, UserLines::default())).unwrap();
        assert_eq!(
            new,
            "sentinel monitor b 1.1.1.1 1 1\n\n# Generated by CONFIG REWRITE\nsentinel auth-pass b \"a b\"\n"
        );
    }

    #[test]
    fn users_are_written_where_the_file_has_them_or_at_its_end() {
        let lines = [b"user a on".to_vec(), b"user default on".to_vec()];
        let new = |old: &str, go_without_saying| {
            let users = UserLines { lines: &lines, are_defined_by: &|lines| lines.is_empty() && go_without_saying };
            String::from_utf8(updated(old.as_bytes(), &Config::default(), &[], users)).unwrap()
        };
        assert_eq!(
            new("user default off\nport 1\n", true),
            "user a on\nport 1\nuser default on\n".replace("\nuser", "\n\n# Generated by CONFIG REWRITE\nuser")
        );
        assert_eq!(new("port 1\n", true), "port 1\n");
        assert_eq!(new("port 1\n", false), "port 1\n\n# Generated by CONFIG REWRITE\nuser a on\nuser default on\n");
    }
}
