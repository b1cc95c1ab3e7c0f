//! Builds the replies and nodes for this crate's tests.

use quorate_resp::Reply;

use crate::{Address, Facts, Node, Question, State, Topology};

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

/// A node that is up, and has given these answers.
pub(crate) fn node<const N: usize>(address: &str, answers: [(Question, Reply); N]) -> Node {
    Node { address: at(address), state: State::Up, facts: Facts::read(&answers.into()), is_seed: false }
}

pub(crate) fn topology(nodes: impl IntoIterator<Item = Node>) -> Topology {
    Topology { nodes: nodes.into_iter().map(|node| (node.address.clone(), node)).collect(), ..Topology::default() }
}
