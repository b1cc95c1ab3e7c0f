//! Builds the replies, nodes and events for this crate's tests.

use quorate_resp::Reply;
use quorate_stdx::UnixMs;

use crate::events::draft;
use crate::{Address, Event, EventKind, Facts, Node, Question, State, Tone, Topology};

pub(crate) fn at(text: &str) -> Address {
    Address::parse(text).expect("a test names a valid address")
}

pub(crate) fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.into())
}

/// A list with one array of words for each line, as SENTINEL returns it.
pub(crate) fn list(lines: &[&str]) -> Reply {
    Reply::Array(lines.iter().map(|line| Reply::Array(line.split(' ').map(bulk).collect())).collect())
}

/// A limit in microseconds, and the number of calls that took at most that long.
type Bucket = (i64, i64);

/// A reply to LATENCY HISTOGRAM, in RESP2.
pub(crate) fn histogram(commands: &[(&str, &[Bucket])]) -> Reply {
    let command = |(name, steps): &(&str, &[Bucket])| {
        let calls = steps.last().map_or(0, |(_, count)| *count);
        let steps = steps.iter().flat_map(|(limit, count)| [Reply::Int(*limit), Reply::Int(*count)]).collect();
        let fields = vec![bulk("calls"), Reply::Int(calls), bulk("histogram_usec"), Reply::Array(steps)];
        [bulk(name), Reply::Array(fields)]
    };
    Reply::Array(commands.iter().flat_map(command).collect())
}

/// A node that is up, and has given these answers.
pub(crate) fn node<const N: usize>(address: &str, answers: [(Question, Reply); N]) -> Node {
    Node { address: at(address), state: State::Up, facts: Facts::read(&answers.into()), is_seed: false }
}

pub(crate) fn topology(nodes: impl IntoIterator<Item = Node>) -> Topology {
    Topology { nodes: nodes.into_iter().map(|node| (node.address.clone(), node)).collect(), ..Topology::default() }
}

/// `other` is empty if the event concerns no other node.
pub(crate) fn event(millis: i64, kind: EventKind, node: &str, other: &str) -> Event {
    let others = Vec::from_iter(Address::parse(other));
    Event { at: UnixMs(millis), others, ..draft(&at(node), kind, Tone::Plain, "a text for people, which may change") }
}
