//! Recognizes requests of our primary's stream that fail here and cost us data.
//!
//! A primary propagates the requests that have changed its data, not those that failed. So an error here means that
//! this server does not understand the request, or that its data differ. Either way we lack a change that later
//! requests build upon. The exceptions are:
//!
//! - commands that change no data, such as PUBLISH, or the CLUSTER SETSLOT that Valkey 8 sends to its replicas;
//! - scripts. Primaries before Redis 5 propagate scripts as they are. A script that failed there after some changes
//!   fails here at the same place. But if a script can't even start here, we lack its changes.

use quorate_commands::{Args, CommandError, Flags, Special};
use quorate_resp::{Reply, Request, Requests, parse_reply};

use crate::data::request::dispatch;
use crate::data::table::{Command, table};

/// Characters of an error to report.
const REPORTED_CHARS: usize = 300;

/// A change of our primary that this server lacks.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    /// The command and its error, in one line.
    pub why: String,
    /// Part of the request was done all the same: it is in our data, but not in our replication log.
    pub is_partly_done: bool,
}

impl Failure {
    /// The failure of a `command` that was answered with `error`, or that can't run because of it.
    pub fn new(command: &str, error: &[u8]) -> Failure {
        let error = String::from_utf8_lossy(error.strip_prefix(b"-").unwrap_or(error));
        let remedy = if command == "select" { " (see 'databases' or 'cluster-databases')" } else { "" };
        let line = format!("'{command}' fails with '{}'{remedy}", error.trim_end());
        let why = line.chars().take(REPORTED_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect();
        Failure { why, is_partly_done: false }
    }
}

/// The failure of a request that names no command of ours or has the wrong form. `None` if it can't change data.
pub(super) fn of_unresolved(args: Args<'_>, error: &CommandError) -> Option<Failure> {
    let matters = |command: &Command| command.spec.flags.has(Flags::WRITE) || is_framing(command);
    let may_change =
        |command: &Command| matters(command) || command.subcommands.iter().any(|subcommand| matters(subcommand));
    let name = String::from_utf8_lossy(args.at(0)).to_lowercase();
    let is_lacking = table().find(args.at(0)).is_none_or(may_change);
    is_lacking.then(|| Failure::new(&name, &error.wire()))
}

/// The failure that `reply` shows, if `command` could have changed data. `transaction` has the requests since MULTI as
/// they came.
pub fn of_reply(command: &Command, reply: &[u8], transaction: &[u8]) -> Option<Failure> {
    if reply.starts_with(b"-") {
        return is_lacking(command, reply).then(|| Failure::new(&command.full_name, reply));
    }
    let may_hold_error = command.spec.special == Special::Exec && memchr::memmem::find(reply, b"\r\n-").is_some();
    if may_hold_error { of_transaction(reply, transaction) } else { None }
}

#[cold]
fn of_transaction(reply: &[u8], transaction: &[u8]) -> Option<Failure> {
    let Ok(Some((Reply::Array(replies), _))) = parse_reply(reply) else { return None };
    let mut commands = queued(transaction).into_iter();
    for reply in &replies {
        let command = commands.next();
        let Reply::Error(error) = reply else { continue };
        if command.is_none_or(|command| is_lacking(command, error)) {
            let name = command.map_or("exec", |command| &command.full_name);
            return Some(Failure { is_partly_done: replies.len() > 1, ..Failure::new(name, error) });
        }
    }
    None
}

/// The commands that were queued since MULTI.
fn queued(transaction: &[u8]) -> Vec<&'static Command> {
    let mut requests = Requests::new(transaction);
    let mut commands = Vec::new();
    while let Some(Request { words, .. }) = requests.read() {
        if let Ok(command) = dispatch::resolve(Args::new(&words))
            && command.spec.special != Special::Multi
        {
            commands.push(command);
        }
    }
    commands
}

/// Whether this error to this command means that we lack a change of our primary.
fn is_lacking(command: &Command, error: &[u8]) -> bool {
    let error = error.strip_prefix(b"-").unwrap_or(error);
    match command.spec.special {
        Special::Eval | Special::EvalSha | Special::Fcall => {
            let is_compiled = memchr::memmem::find(error, b"Error compiling").is_none();
            error.starts_with(b"NOSCRIPT") || !is_compiled || error.starts_with(b"ERR Function not found")
        }
        _ => command.spec.flags.has(Flags::WRITE) || is_framing(command),
    }
}

/// Whether later requests depend on a command that changes no data itself.
fn is_framing(command: &Command) -> bool {
    matches!(command.spec.special, Special::Select | Special::Multi | Special::Exec | Special::Discard)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(words: &[&[u8]]) -> &'static Command {
        dispatch::resolve(Args::new(words)).expect("it is one")
    }

    fn unresolved(words: &[&[u8]]) -> Option<String> {
        let error = dispatch::resolve(Args::new(words)).err().expect("it is none");
        of_unresolved(Args::new(words), &error).map(|failure| failure.why)
    }

    #[test]
    fn a_request_that_is_not_understood_is_lacking_unless_it_can_change_no_data() {
        let unknown = unresolved(&[b"HNEW", b"key\r\n", b"1"]).unwrap();
        assert!(unknown.starts_with("'hnew' fails with 'ERR unknown command 'HNEW'"), "{unknown}");
        assert!(!unknown.contains('\n'), "{unknown}");
        assert!(unresolved(&[b"set", b"key"]).is_some(), "another form of a command that writes");
        assert!(unresolved(&[b"xgroup", b"new", b"key"]).is_some());
        assert!(unresolved(&[b"function", b"new"]).is_some());
        assert!(unresolved(&[b"exec", b"now"]).is_some());
        assert!(unresolved(&[b"cluster", b"new"]).is_some(), "CLUSTER FLUSHSLOT writes, so others may too");
        assert_eq!(unresolved(&[b"config", b"new"]), None);
        assert_eq!(unresolved(&[b"publish", b"channel"]), None);
    }

    #[test]
    fn an_error_counts_if_the_command_could_have_changed_data() {
        let lacks = |words: &[&[u8]], error: &[u8]| of_reply(command(words), error, b"").is_some();
        assert!(lacks(&[b"lpush", b"k", b"1"], b"-WRONGTYPE x\r\n"));
        assert!(!lacks(&[b"lpush", b"k", b"1"], b":1\r\n"));
        assert!(lacks(&[b"select", b"20"], b"-ERR DB index is out of range\r\n"));
        assert!(lacks(&[b"exec"], b"-EXECABORT x\r\n"));
        assert!(!lacks(
            &[b"cluster", b"setslot", b"1", b"node", b"x"],
            b"-ERR Please use SETSLOT only with masters.\r\n"
        ));
        assert!(!lacks(&[b"publish", b"a", b"b"], b"-ERR x\r\n"));
        assert!(!lacks(&[b"eval", b"x", b"0"], b"-ERR user_script:1: my error\r\n"), "it failed at the primary too");
        assert!(lacks(&[b"eval", b"x", b"0"], b"-ERR Error compiling script (new function): x\r\n"));
        assert!(lacks(&[b"evalsha", b"x", b"0"], b"-NOSCRIPT No matching script. Please use EVAL.\r\n"));
    }

    #[test]
    fn an_error_within_a_transaction_is_found_and_told_with_its_command() {
        let mut requests = Vec::new();
        for words in [&["MULTI"][..], &["PUBLISH", "a", "b"], &["INCR", "n"], &["LPUSH", "k", "1"]] {
            quorate_resp::encode_request(&mut requests, words);
        }
        let exec = command(&[b"exec"]);
        let failure = of_reply(exec, b"*3\r\n:0\r\n:1\r\n-WRONGTYPE x\r\n", &requests).unwrap();
        assert_eq!(failure, Failure { why: "'lpush' fails with 'WRONGTYPE x'".to_owned(), is_partly_done: true });
        assert_eq!(of_reply(exec, b"*3\r\n-ERR x\r\n:1\r\n:1\r\n", &requests), None, "PUBLISH changes no data");
        assert_eq!(of_reply(exec, b"*3\r\n:0\r\n:1\r\n$4\r\n\r\n-x\r\n", &requests), None, "a text is no error");
    }

    #[test]
    fn a_database_that_is_not_there_has_its_remedy() {
        let failure = of_reply(command(&[b"select", b"20"]), b"-ERR DB index is out of range\r\n", b"").unwrap();
        assert_eq!(
            failure.why,
            "'select' fails with 'ERR DB index is out of range' (see 'databases' or 'cluster-databases')"
        );
    }
}
