//! The directives that `quorate up` passes on to each server, as far as it must understand them.

use anyhow::{Result, bail};

/// Directives that no two servers can share, or that would hide the servers from the list of processes.
const OF_ONE_SERVER: [&str; 10] = [
    "cluster-port",
    "daemonize",
    "dashboard",
    "dir",
    "metrics-port",
    "plain-port",
    "plain-tls-port",
    "port",
    "tls-port",
    "unixsocket",
];

/// The last value of a directive among the words of a command line.
fn value<'a>(words: &'a [String], name: &str) -> Option<&'a str> {
    let is_it = |word: &str| word.strip_prefix("--").is_some_and(|word| word.eq_ignore_ascii_case(name));
    words.windows(2).rfind(|pair| is_it(&pair[0])).map(|pair| pair[1].as_str())
}

/// The password of the default user.
pub(super) fn password(words: &[String]) -> Option<&str> {
    value(words, "requirepass").filter(|password| !password.is_empty())
}

/// Whether the servers form one shard by a profile.
pub(super) fn has_profile(words: &[String]) -> bool {
    value(words, "profile").is_some_and(|profile| !profile.eq_ignore_ascii_case("none"))
}

/// Whether the servers may have users whose passwords `quorate up` doesn't know.
pub(super) fn may_define_users(words: &[String]) -> bool {
    ["aclfile", "include", "user"].iter().any(|name| value(words, name).is_some())
}

/// Refuses directives with which the deployment could not start.
pub(super) fn check(words: &[String]) -> Result<()> {
    if let Some(name) = OF_ONE_SERVER.iter().find(|name| value(words, name).is_some()) {
        bail!("the servers of quorate up can't share --{name}; leave it out after --, or use quorate server")
    }
    Ok(())
}

/// A value as one word of a configuration file.
pub(crate) fn quoted(value: &str) -> String {
    format!("\"{}\"", value.as_bytes().escape_ascii())
}
