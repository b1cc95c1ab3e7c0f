//! Finds transactions that would have to come before themselves.
//!
//! A vertex is a transaction, or a moment of the run. An edge leads to something that must come later. The edges for
//! time go through moments: from each transaction that has ended to the next moment, from there to the transactions
//! that begin after it, and to the following moment. So there are at most three of them for each transaction, although
//! each one precedes all later ones.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use super::super::history::{Outcome, Step, Transaction};
use super::lists::List;
use super::{Anomaly, Report};

/// Vertices that the search for a short cycle may visit, in total.
const EFFORT: usize = 4_000_000;

/// The reason why a vertex comes before another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Why {
    /// The other one appended the next element of the list.
    Appended(u32),
    /// The other one read its append.
    Seen(u32),
    /// It read the list without the other one's append.
    Missed(u32),
    /// It had ended when the other one began.
    Ended,
}

#[derive(Debug, Clone, Copy)]
struct Edge {
    to: usize,
    why: Why,
}

struct Graph {
    /// The number of vertices that are transactions. They come first.
    transactions: usize,
    /// By vertex: the edges that begin there.
    edges: Vec<Vec<Edge>>,
}

pub(super) fn check(history: &[Transaction], lists: &[List<'_>], report: &mut Report) {
    let graph = Graph::new(history, lists);
    let Some(cycle) = graph.any_cycle().map(|vertices| graph.short_cycle(&vertices)) else { return };
    let of: Vec<usize> = cycle.iter().map(|(vertex, _)| *vertex).collect();
    report.note(Anomaly::Cycle, history, &of, || explain(&cycle));
}

impl Graph {
    fn new(history: &[Transaction], lists: &[List<'_>]) -> Graph {
        let mut graph = Graph { transactions: history.len(), edges: vec![Vec::new(); history.len()] };
        graph.connect_lists(history, lists);
        graph.connect_times(history);
        graph
    }

    fn connect(&mut self, from: usize, to: usize, why: Why) {
        if from != to {
            self.edges[from].push(Edge { to, why });
        }
    }

    fn connect_lists(&mut self, history: &[Transaction], lists: &[List<'_>]) {
        for (key, list) in (0..).zip(lists) {
            for pair in list.writers.windows(2) {
                self.connect(pair[0], pair[1], Why::Appended(key));
            }
            if let Some(last) = list.writers.last() {
                for later in &list.unseen {
                    self.connect(*last, *later, Why::Appended(key));
                }
            }
        }
        for (index, transaction) in history.iter().enumerate().filter(|(_, one)| one.outcome == Outcome::Ok) {
            for step in &transaction.steps {
                let Step::Read { key, list: read } = step else { continue };
                let list = &lists[*key as usize];
                if let Some(last) = read.len().checked_sub(1) {
                    self.connect(list.writers[last], index, Why::Seen(*key));
                }
                match list.writers.get(read.len()) {
                    Some(next) => self.connect(index, *next, Why::Missed(*key)),
                    None => {
                        for next in &list.unseen {
                            self.connect(index, *next, Why::Missed(*key));
                        }
                    }
                }
            }
        }
    }

    /// Adds the moments.
    fn connect_times(&mut self, history: &[Transaction]) {
        // Of equal times, calls come first: such transactions count as concurrent.
        let mut events: Vec<(u64, bool, usize)> = Vec::new();
        for (index, transaction) in history.iter().enumerate() {
            if transaction.outcome != Outcome::Fail {
                events.push((transaction.called, false, index));
            }
            if transaction.outcome == Outcome::Ok {
                events.push((transaction.returned, true, index));
            }
        }
        events.sort_unstable();
        // The first moment is the start of the run.
        self.edges.push(Vec::new());
        // Whether a transaction has begun since the last moment. Then the next end needs a new one.
        let mut moment = history.len();
        let mut is_used = false;
        for (_, is_end, transaction) in events {
            if is_end && is_used {
                self.edges.push(Vec::new());
                self.connect(moment, moment + 1, Why::Ended);
                moment += 1;
            }
            let (from, to) = if is_end { (transaction, moment) } else { (moment, transaction) };
            self.connect(from, to, Why::Ended);
            is_used = !is_end;
        }
    }

    /// The vertices of the first cycle that a depth-first search meets. It follows each edge once.
    fn any_cycle(&self) -> Option<Vec<usize>> {
        let mut unfollowed = Vec::from_iter(self.edges.iter().map(|edges| edges.iter()));
        let mut is_on_path = vec![false; self.edges.len()];
        for root in 0..self.edges.len() {
            let mut path = vec![root];
            while let Some(&at) = path.last() {
                let next = unfollowed[at].next().map(|edge| edge.to);
                is_on_path[at] = next.is_some();
                match next {
                    Some(to) if is_on_path[to] => return Some(path.into_iter().skip_while(|one| *one != to).collect()),
                    Some(to) => path.push(to),
                    None => _ = path.pop(),
                }
            }
        }
        None
    }

    /// A cycle through one of these vertices: its transactions, each with the reason why it comes before the next. It is the shortest
    /// one, unless the graph is very large.
    fn short_cycle(&self, vertices: &[usize]) -> Vec<(usize, Why)> {
        let transactions = vertices.iter().filter(|vertex| self.is_transaction(**vertex));
        let starts = transactions.take((EFFORT / self.edges.len()).max(1));
        starts.filter_map(|start| self.cycle_through(*start)).min_by_key(Vec::len).unwrap_or_default()
    }

    fn is_transaction(&self, vertex: usize) -> bool {
        vertex < self.transactions
    }

    /// The cycle with the fewest transactions among those that contain `start`.
    fn cycle_through(&self, start: usize) -> Option<Vec<(usize, Why)>> {
        // By vertex: the one before, and the reason why that comes before it.
        let mut before: HashMap<usize, (usize, Why)> = HashMap::new();
        let mut queue = VecDeque::from([start]);
        while let Some(from) = queue.pop_front() {
            for Edge { to, why } in &self.edges[from] {
                let Entry::Vacant(place) = before.entry(*to) else { continue };
                place.insert((from, *why));
                if *to == start {
                    return Some(self.way_back(start, &before));
                }
                // Moments don't count, so those behind them are as near.
                if self.is_transaction(*to) { queue.push_back(*to) } else { queue.push_front(*to) }
            }
        }
        None
    }

    /// The transactions on the way that `before` describes, from `start` on.
    fn way_back(&self, start: usize, before: &HashMap<usize, (usize, Why)>) -> Vec<(usize, Why)> {
        let steps = std::iter::successors(Some(before[&start]), |(at, _)| (*at != start).then(|| before[at]));
        let mut cycle = Vec::from_iter(steps.filter(|(vertex, _)| self.is_transaction(*vertex)));
        cycle.reverse();
        cycle
    }
}

fn explain(cycle: &[(usize, Why)]) -> String {
    let mut lines = Vec::new();
    for (number, (_, why)) in cycle.iter().enumerate() {
        let earlier = number + 1;
        let later = (number + 1) % cycle.len() + 1;
        let why = match why {
            Why::Appended(key) => format!("T{later} appended to list {key} after it"),
            Why::Seen(key) => format!("T{later} has read its append to list {key}"),
            Why::Missed(key) => format!("it has read list {key} without the append of T{later}"),
            Why::Ended => format!("it had ended when T{later} began"),
        };
        lines.push(format!("T{earlier} comes before T{later}: {why}"));
    }
    lines.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_has_few_edges_for_time() {
        let transaction = |index: u64| Transaction {
            client: 0,
            called: 10 * index,
            returned: 10 * index + 95,
            outcome: Outcome::Ok,
            steps: vec![],
        };
        let history: Vec<Transaction> = (0..1000).map(transaction).collect();
        let edges: usize = Graph::new(&history, &[]).edges.iter().map(Vec::len).sum();
        assert!(edges <= 3 * history.len(), "{edges}");
    }
}
