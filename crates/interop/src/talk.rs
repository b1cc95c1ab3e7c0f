//! Talks to a server in short texts, so that a test reads like a session of redis-cli.

use std::collections::BTreeMap;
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

    /// Sends one request whose words may have spaces, and returns its reply as it is.
    fn reply_to(&mut self, words: &[&str]) -> Reply;

    /// Sends many requests, `portion` at a time. None may fail.
    fn fill(&mut self, portion: usize, requests: impl IntoIterator<Item = String>);

    /// Sends requests, and returns their replies, separated in the same way.
    fn ask(&mut self, requests: &str) -> String {
        self.send(requests);
        requests.split("; ").map(|_| self.hear()).collect::<Vec<_>>().join("; ")
    }

    /// Like [`Talk::ask`], for one request whose words may have spaces.
    fn ask_words(&mut self, words: &[&str]) -> String {
        shown(&self.reply_to(words))
    }

    /// Sends requests, which must all be answered with `OK`.
    #[track_caller]
    fn order(&mut self, requests: &str) {
        let replies = self.ask(requests);
        assert!(replies.split("; ").all(|reply| reply == "OK"), "{requests:.200}: {replies}");
    }

    /// Like [`Talk::reply`], for a request that must not fail.
    #[track_caller]
    fn must(&mut self, request: &str) -> Reply {
        let reply = self.reply(request);
        assert!(!matches!(reply, Reply::Error(_)), "{request:.200}: {}", shown(&reply));
        reply
    }

    /// Sends requests one by one, and checks their replies. An expected reply that ends with `*` is only the beginning.
    #[track_caller]
    fn converse(&mut self, exchanges: &[(&str, &str)]) {
        for (request, expected) in exchanges {
            let reply = self.ask(request);
            let is_right = expected.strip_suffix('*').map_or(reply == *expected, |start| reply.starts_with(start));
            assert!(is_right, "{request}: {reply:?} instead of {expected:?}");
        }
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
        for request in requests.split("; ") {
            self.push(&request.split(' ').collect::<Vec<_>>());
        }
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
        self.reply_to(&request.split(' ').collect::<Vec<_>>())
    }

    fn reply_to(&mut self, words: &[&str]) -> Reply {
        self.call(words).expect("the server answers")
    }

    fn fill(&mut self, portion: usize, requests: impl IntoIterator<Item = String>) {
        for requests in Vec::from_iter(requests).chunks(portion) {
            let words = Vec::from_iter(requests.iter().map(|request| Vec::from_iter(request.split(' '))));
            let replies = crate::router::pipeline(self, &words).expect("the server answers");
            for (request, reply) in requests.iter().zip(replies) {
                assert!(!matches!(reply, Reply::Error(_)), "{request:.200}: {}", shown(&reply));
            }
        }
    }
}

/// Fails the test unless the text has each of these parts.
#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

#[track_caller]
pub fn assert_begins(text: &str, start: &str) {
    assert!(text.starts_with(start), "{start:?} does not begin: {text}");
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

/// The elements of an array or a set.
///
/// # Panics
/// If the reply is anything else.
#[track_caller]
pub fn items(reply: &Reply) -> &[Reply] {
    let (Reply::Array(items) | Reply::Set(items)) = reply else { panic!("a list was expected, not {}", shown(reply)) };
    items
}

/// An array of names and values in turn, each as by [`shown`].
#[track_caller]
pub fn fields(reply: &Reply) -> BTreeMap<String, String> {
    items(reply).as_chunks().0.iter().map(|[name, value]| (shown(name), shown(value))).collect()
}

/// The first words of the errors that tests expect.
const ERROR_CODES: &str = "ASK BUSY BUSYKEY CLUSTERDOWN CROSSSLOT DENIED ERR EXECABORT IOERR LOADING MASTERDOWN MISCONF MOVED NOAUTH \
                           NOPERM NOREPLICAS NOSCRIPT OOM READONLY REDIRECT TRYAGAIN UNBLOCKED WRONGPASS WRONGTYPE";

/// A reply in one line: `OK`, `ERR no`, `7`, `nil`, `[a b]`, a map as `%[key value]`, and a push as `>[message a b]`.
/// A string that looks like an error gets a `+`, so that no test takes it for one.
pub fn shown(reply: &Reply) -> String {
    let list = |items: &[Reply]| format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" "));
    match reply {
        Reply::Error(text) => String::from_utf8_lossy(text).into(),
        Reply::Simple(_) | Reply::Bulk(_) | Reply::Verbatim(..) => {
            let text = reply.text();
            let has_code = |code: &str| text.strip_prefix(code).is_some_and(|rest| rest.starts_with(' '));
            let is_like_error = text.starts_with(char::is_uppercase) && ERROR_CODES.split(' ').any(has_code);
            if is_like_error { format!("+{text}") } else { text }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_is_shown_as_one() {
        let replies = [Reply::Error, Reply::Simple, Reply::Bulk].map(|kind| shown(&kind(b"NOPERM no".to_vec())));
        assert_eq!(replies, ["NOPERM no", "+NOPERM no", "+NOPERM no"]);
    }
}
