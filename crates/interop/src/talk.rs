//! Talks to a server in short texts, so that a test reads like a session of redis-cli.

use std::io::ErrorKind;
use std::time::Duration;

use quorate_client::{Client, Reply};

/// Requests as lines: `; ` separates them, and a space their words. Replies are shown as by [`shown`].
///
/// # Panics
/// All methods panic if a request can't be sent, or no reply comes in time.
pub trait Talk {
    /// Sends requests at once, without waiting.
    fn send(&mut self, requests: &str);

    /// The next reply or push; `closed` at the end of the connection.
    fn hear(&mut self) -> String;

    /// The same; `None` if nothing comes within `limit`.
    fn hear_within(&mut self, limit: Duration) -> Option<String>;

    /// Sends one request, and returns its reply as it is.
    fn reply(&mut self, request: &str) -> Reply;

    /// Sends requests, and returns their replies, separated in the same way.
    fn ask(&mut self, requests: &str) -> String {
        self.send(requests);
        requests.split("; ").map(|_| self.hear()).collect::<Vec<_>>().join("; ")
    }

    /// A field of INFO; empty if there is none.
    fn info(&mut self, name: &str) -> String {
        field(&self.ask("INFO everything"), name).to_owned()
    }

    /// A number of INFO, which must be there.
    #[track_caller]
    fn figure(&mut self, name: &str) -> u64 {
        self.info(name).parse().unwrap_or_else(|_| panic!("INFO has no number {name}"))
    }
}

impl Talk for Client {
    fn send(&mut self, requests: &str) {
        requests.split("; ").for_each(|request| self.push(&request.split(' ').collect::<Vec<_>>()));
        self.flush().expect("the server takes requests");
    }

    fn hear(&mut self) -> String {
        match self.receive() {
            Ok(reply) => shown(&reply),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("no reply comes in time")
            }
            Err(_) => "closed".to_owned(),
        }
    }

    fn hear_within(&mut self, limit: Duration) -> Option<String> {
        self.receive_within(limit).map_or_else(|_| Some("closed".to_owned()), |reply| reply.as_ref().map(shown))
    }

    fn reply(&mut self, request: &str) -> Reply {
        self.call(&request.split(' ').collect::<Vec<_>>()).expect("the server answers")
    }
}

/// The value of a field in a text like that of INFO; empty if there is none.
pub fn field<'t>(text: &'t str, name: &str) -> &'t str {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
}

/// The text of a string or a number.
///
/// # Panics
/// If the reply is anything else, such as an error.
#[track_caller]
pub fn text(reply: &Reply) -> String {
    let is_text = matches!(reply, Reply::Simple(_) | Reply::Bulk(_) | Reply::Int(_));
    assert!(is_text, "a text was expected, not {reply:?}");
    shown(reply)
}

/// A reply in one line: `OK`, `ERR no`, `7`, `nil`, `[a b]`, a map as `%[key value]`, and a push as `>[message a b]`.
pub fn shown(reply: &Reply) -> String {
    let list = |items: &[Reply]| format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" "));
    match reply {
        Reply::Simple(text) | Reply::Bulk(text) | Reply::Error(text) | Reply::Verbatim(_, text) => {
            String::from_utf8_lossy(text).into()
        }
        Reply::Int(number) => number.to_string(),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) | Reply::Set(items) => list(items),
        Reply::Push(items) => format!(">{}", list(items)),
        Reply::Map(pairs) => {
            let items: Vec<Reply> = pairs.iter().flat_map(|(key, value)| [key.clone(), value.clone()]).collect();
            format!("%{}", list(&items))
        }
        other => format!("{other:?}"),
    }
}
