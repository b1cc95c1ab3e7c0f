//! The result of a comparison: the share of equal replies, and an example of each kind of difference.

use std::collections::BTreeSet;
use std::fmt;

use quorate_client::Reply;

use super::known;
use super::requests::Request;
use super::values::is_key;

/// Earlier requests that are shown with a difference.
const SHOWN: usize = 5;
/// Most characters of a reply that are shown.
const LONGEST: usize = 300;

#[derive(Debug, Default)]
pub struct Report {
    /// Requests that all servers were sent.
    pub replies: usize,
    /// Replies on which both references agree.
    pub agreed: usize,
    /// Replies on which Quorate agrees with both.
    pub equal: usize,
    /// One example of each kind, in the order in which they were found.
    pub differences: Vec<Difference>,
    /// Commands that never got an equal reply other than an error. Only the cases are counted.
    pub unreached: BTreeSet<String>,
    /// The client port of a cluster was compared with one server.
    pub is_of_plain_port: bool,
}

/// An example of a difference between Quorate and both references.
#[derive(Debug)]
pub struct Difference {
    /// How many were found of this kind.
    count: usize,
    command: String,
    /// Why it is deliberate; `None` if it is not.
    pub reason: Option<&'static str>,
    /// Earlier requests with the same keys, the request itself or the transaction of EXEC, and both replies.
    example: String,
    /// Differences with the same command and the same outlines are of one kind.
    outlines: [String; 2],
}

impl Report {
    /// The share of equal replies among those on which the references agree, from 0 to 1.
    pub fn share(&self) -> f64 {
        self.equal as f64 / self.agreed.max(1) as f64
    }

    /// Whether every difference is deliberate, and at most one reply in 10,000 has one; on the client port, one in 1,000. A smaller
    /// sample may have one too.
    pub fn is_good(&self) -> bool {
        let is_rare =
            self.agreed - self.equal <= self.agreed.div_ceil(if self.is_of_plain_port { 1000 } else { 10_000 });
        is_rare && self.differences.iter().all(|difference| difference.reason.is_some())
    }

    /// Adds a difference. `past` has the earlier requests of the session. `given` is `None` if Quorate did not answer.
    pub(super) fn add(&mut self, request: &Request, past: &[Request], expected: &Reply, given: Option<&Reply>) {
        let outlines = [outline(expected), given.map_or_else(String::new, outline)];
        let is_same = |known: &&mut Difference| known.command == request.command && known.outlines == outlines;
        if let Some(known) = self.differences.iter_mut().find(is_same) {
            known.count += 1;
            return;
        }
        let multi = past.iter().rposition(|earlier| earlier.command == "multi").filter(|_| request.command == "exec");
        let (past, queued) = past.split_at(multi.unwrap_or(past.len()));
        let subjects = || queued.iter().chain([request]);
        let is_used = |word: &Vec<u8>| is_key(word) && subjects().any(|subject| subject.words.contains(word));
        let related = past.iter().rev().filter(|earlier| earlier.words.iter().any(is_used));
        let mut requests: Vec<String> = related.take(SHOWN).map(line).collect();
        requests.reverse();
        requests.extend(subjects().map(line));
        let given = given.map_or_else(|| "no reply".to_owned(), shown);
        let expected = shown(expected);
        let reason = known::reason(self.is_of_plain_port, request, &expected, &given);
        let example =
            format!("    {}\n        references: {expected}\n        Quorate:    {given}", requests.join("\n    "));
        self.differences.push(Difference { count: 1, command: request.command.clone(), reason, example, outlines });
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { agreed, replies, .. } = self;
        let percent = self.share() * 100.0;
        write!(
            f,
            "the references agree on {agreed} of {replies} replies, and Quorate agrees with them on {percent:.3} % of these"
        )?;
        for Difference { count, command, reason, example, .. } in &self.differences {
            writeln!(f, "\n{count} x {command}: {}\n{example}", reason.unwrap_or("not documented"))?;
        }
        Ok(())
    }
}

/// The type of a reply; of an error, the text up to its first variable part.
fn outline(reply: &Reply) -> String {
    match reply {
        Reply::Error(text) => {
            let is_variable = |byte: &u8| byte.is_ascii_digit() || matches!(byte, b'\'' | b'"' | b'`');
            let end = text.iter().position(is_variable).unwrap_or(text.len());
            String::from_utf8_lossy(&text[..end]).into_owned()
        }
        Reply::Simple(text) => String::from_utf8_lossy(text).into_owned(),
        other => format!("{:?}", std::mem::discriminant(other)),
    }
}

/// A request as one would type it in redis-cli.
pub(super) fn line(request: &Request) -> String {
    let word = |word: &Vec<u8>| {
        let text = word.escape_ascii().to_string();
        let is_plain = !text.is_empty() && !text.contains([' ', '\\', '"']);
        if is_plain { text } else { format!("\"{text}\"") }
    };
    request.words.iter().map(word).collect::<Vec<_>>().join(" ")
}

pub(super) fn shown(reply: &Reply) -> String {
    let text = whole(reply);
    if text.chars().count() > LONGEST { format!("{text:.LONGEST$}...") } else { text }
}

/// Like [`crate::shown`], but it tells strings from numbers and sets from arrays, and escapes bytes.
fn whole(reply: &Reply) -> String {
    let list = |items: &[Reply]| items.iter().map(whole).collect::<Vec<_>>().join(", ");
    match reply {
        Reply::Simple(text) => text.escape_ascii().to_string(),
        Reply::Error(text) => format!("(error) {}", String::from_utf8_lossy(text)),
        Reply::Bulk(text) | Reply::Verbatim(_, text) => format!("\"{}\"", text.escape_ascii()),
        Reply::Array(items) => format!("[{}]", list(items)),
        Reply::Set(items) => format!("set [{}]", list(items)),
        Reply::Map(pairs) => {
            let pair = |(name, value): &(Reply, Reply)| format!("{}: {}", whole(name), whole(value));
            format!("{{{}}}", pairs.iter().map(pair).collect::<Vec<_>>().join(", "))
        }
        other => crate::shown(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::differential::comparison::Rule;

    fn request(command: &str, line: &str) -> Request {
        let words = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        Request { command: command.to_owned(), words, rule: Rule::Exact }
    }

    #[test]
    fn each_kind_of_difference_is_shown_once_with_the_requests_that_lead_to_it() {
        let mut report = Report { replies: 1000, agreed: 1000, equal: 998, ..Report::default() };
        let past = [request("sadd", "SADD t1 a"), request("get", "GET s1")];
        let wrong = Reply::Error(b"ERR no such thing as 'a'".to_vec());
        report.add(&request("srem", "SREM t1 a"), &past, &Reply::Int(1), Some(&wrong));
        let wrong = Reply::Error(b"ERR no such thing as 'b'".to_vec());
        report.add(&request("srem", "SREM t1 b"), &past, &Reply::Int(0), Some(&wrong));
        assert_eq!(report.differences.len(), 1);
        let text = report.to_string();
        assert!(
            text.contains("\n2 x srem: not documented\n    SADD t1 a\n    SREM t1 a\n        references"),
            "{text}"
        );
        assert!(text.contains("on 99.800 % of these\n"), "{text}");
    }
}
