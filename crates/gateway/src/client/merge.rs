//! Makes one reply of those that several nodes have given to the same request.

use quorate_resp::{Protocol, Reply, ReplyWriter, parse_reply};

use crate::client::info;
use crate::wire::cursor::SLOTS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// The first reply, if all nodes succeed.
    First,
    /// The first reply, if no node refuses and more than half of them answer.
    Majority,
    /// The reply of any node that succeeds.
    Any,
    Sum,
    /// The least number, or the least numbers of arrays.
    Min,
    /// One array with the elements of all.
    Join,
    /// One of the replies that are not null.
    Random,
    /// One text with the lines of all nodes that answer.
    Lines,
    /// The sum of the clients that were closed or unblocked. The old form of CLIENT KILL has no number, and is like `Any`.
    Kills,
    /// `own_counts` is set if the first reply is of a primary, like the others.
    Info {
        own_counts: bool,
    },
}

/// The part of one node.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Its name in errors.
    pub node: String,
    /// A whole reply; `None` if the node has given none.
    pub reply: Option<Vec<u8>>,
}

impl Merge {
    /// Appends the reply for the client. `random` is any number.
    pub fn write(self, answers: &[Answer], protocol: Protocol, random: u64, out: &mut Vec<u8>) {
        let raw = || answers.iter().filter_map(|answer| answer.reply.as_deref());
        let good: Vec<&[u8]> = raw().filter(|reply| !is_error(reply)).collect();
        let parsed = || good.iter().filter_map(|reply| Some(parse_reply(reply).ok()??.0));
        let needs_all = !matches!(self, Merge::Any | Merge::Lines | Merge::Kills | Merge::Info { .. });
        let mut writer = ReplyWriter::new(out, protocol);
        if good.is_empty() && raw().count() > 0 && (!needs_all || raw().count() == answers.len()) {
            // NOTBUSY is the least telling error of SCRIPT KILL.
            return writer.raw(raw().min_by_key(|error| error.starts_with(b"-NOTBUSY")).unwrap_or_default());
        }
        let has_majority = self == Merge::Majority && good.len() == raw().count() && 2 * good.len() > answers.len();
        if good.is_empty() || (needs_all && good.len() < answers.len() && !has_majority) {
            return writer.error(&failures(answers));
        }
        match self {
            Merge::Kills if !good[0].starts_with(b":") => writer.raw(good[0]),
            Merge::First | Merge::Majority | Merge::Any => writer.raw(good[0]),
            Merge::Sum | Merge::Kills => writer.int(parsed().flat_map(numbers).fold(0, i64::saturating_add)),
            Merge::Min => {
                let least = parsed().map(numbers).reduce(|a, b| a.iter().zip(b).map(|(a, b)| b.min(*a)).collect());
                let least = least.unwrap_or_default();
                if good[0].starts_with(b"*") {
                    writer.array(least.len());
                }
                for number in least {
                    writer.int(number);
                }
            }
            Merge::Join => {
                let arrays: Vec<(usize, &[u8])> = good.iter().filter_map(|reply| elements(reply)).collect();
                writer.array(arrays.iter().map(|(count, _)| count).sum());
                for (_, elements) in &arrays {
                    writer.raw(elements);
                }
            }
            Merge::Random => {
                let found: Vec<_> = good.iter().filter(|reply| !matches!(**reply, b"$-1\r\n" | b"_\r\n")).collect();
                writer.raw(found.get(random as usize % found.len().max(1)).map_or(good[0], |reply| reply));
            }
            Merge::Lines => writer.verbatim(b"txt", &parsed().flat_map(text).collect::<Vec<u8>>()),
            Merge::Info { own_counts } => {
                let texts: Vec<String> = parsed().map(|reply| String::from_utf8_lossy(&text(reply)).into()).collect();
                let Some((own, others)) = texts.split_first() else { return writer.raw(good[0]) };
                let primaries = if own_counts || others.is_empty() { &texts } else { others };
                writer.verbatim(b"txt", info::merge(own, primaries).as_bytes());
            }
        }
    }
}

fn is_error(reply: &[u8]) -> bool {
    matches!(reply.first(), None | Some(b'-' | b'!'))
}

/// The error that names the nodes which have failed.
fn failures(answers: &[Answer]) -> Vec<u8> {
    let failed = answers.iter().filter_map(|Answer { node, reply }| match reply {
        None => Some(format!("{node} did not answer")),
        Some(reply) if is_error(reply) => {
            Some(format!("{node} says {}", String::from_utf8_lossy(reply).trim_start_matches('-').trim_end()))
        }
        Some(_) => None,
    });
    let failed: Vec<String> = failed.collect();
    let done = answers.len() - failed.len();
    let all = answers.len();
    format!("ERR The command succeeded on {done} of {all} nodes: {}", failed.join("; ")).into_bytes()
}

fn numbers(reply: Reply) -> Vec<i64> {
    match reply {
        Reply::Int(number) => vec![number],
        Reply::Array(items) => items.into_iter().flat_map(numbers).collect(),
        _ => Vec::new(),
    }
}

fn text(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Bulk(text) | Reply::Verbatim(_, text) => text,
        _ => Vec::new(),
    }
}

/// The length of an array, and its elements as they are.
fn elements(reply: &[u8]) -> Option<(usize, &[u8])> {
    let end = reply.iter().position(|byte| *byte == b'\r')?;
    Some((std::str::from_utf8(reply.get(1..end)?).ok()?.parse().ok()?, reply.get(end + 2..)?))
}

/// A checksum of a set of slots. The sums of disjoint sets add up, so the gateway can tell whether the replies of all
/// shards cover each slot exactly once. They don't if a slot has moved between two of them.
pub struct Coverage;

impl Coverage {
    pub fn of(slots: impl Iterator<Item = u16>) -> u64 {
        let mixed = |slot: u16| {
            let spread = (u64::from(slot) + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            (spread ^ (spread >> 31)).wrapping_mul(0xBF58_476D_1CE4_E5B9).rotate_left(29)
        };
        slots.map(mixed).fold(0, u64::wrapping_add)
    }

    pub fn is_complete(sums: impl Iterator<Item = u64>) -> bool {
        sums.fold(0, u64::wrapping_add) == Coverage::of(0..SLOTS as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(merge: Merge, replies: &[Option<&str>]) -> String {
        let answer =
            |(at, reply): (usize, &Option<&str>)| Answer { node: format!("n{at}"), reply: reply.map(Vec::from) };
        let mut out = Vec::new();
        merge.write(&replies.iter().enumerate().map(answer).collect::<Vec<_>>(), Protocol::Resp2, 0, &mut out);
        String::from_utf8_lossy(&out).into()
    }

    #[test]
    fn replies_are_merged_by_their_kind() {
        assert_eq!(merged(Merge::Sum, &[Some(":2\r\n"), Some(":3\r\n")]), ":5\r\n");
        assert_eq!(merged(Merge::Min, &[Some("*2\r\n:1\r\n:0\r\n"), Some("*2\r\n:0\r\n:2\r\n")]), "*2\r\n:0\r\n:0\r\n");
        assert_eq!(merged(Merge::Join, &[Some("*0\r\n"), Some("*1\r\n$1\r\na\r\n")]), "*1\r\n$1\r\na\r\n");
        assert_eq!(merged(Merge::Random, &[Some("$-1\r\n"), Some("$1\r\na\r\n")]), "$1\r\na\r\n");
        assert_eq!(merged(Merge::Lines, &[Some("$2\r\na\n\r\n"), None, Some("$2\r\nb\n\r\n")]), "$4\r\na\nb\n\r\n");
        assert_eq!(merged(Merge::Kills, &[Some("-ERR No such client\r\n"), Some("+OK\r\n")]), "+OK\r\n");
        assert_eq!(merged(Merge::Any, &[Some("-NOTBUSY\r\n"), Some("-UNKILLABLE\r\n")]), "-UNKILLABLE\r\n");
    }

    #[test]
    fn an_error_of_all_nodes_stays_and_one_of_some_names_them() {
        assert_eq!(merged(Merge::First, &[Some("-ERR x\r\n"), Some("-ERR x\r\n")]), "-ERR x\r\n");
        assert_eq!(
            merged(Merge::First, &[Some("+OK\r\n"), Some("-OOM\r\n"), None]),
            "-ERR The command succeeded on 1 of 3 nodes: n1 says OOM; n2 did not answer\r\n"
        );
        // The silent node may have done it, so the refusal of the other must not stand for both.
        assert!(merged(Merge::First, &[Some("-OOM\r\n"), None]).contains("n1 did not answer"));
    }

    #[test]
    fn a_slot_that_is_missing_or_counted_twice_is_noticed() {
        let is_complete =
            |first, second| Coverage::is_complete([Coverage::of(0..first), Coverage::of(second..16384)].into_iter());
        assert!(is_complete(100, 100) && !is_complete(100, 101) && !is_complete(101, 100));
    }
}
