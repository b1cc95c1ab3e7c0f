//! Explains a failover in at most eight plain sentences.
//!
//! Sentinels announce every step, and cluster nodes change their views one by one. So a failover has dozens of events. Each function
//! here draws one conclusion from them, or none if no event supports it. All times count from the first sign.

use std::collections::BTreeSet;

use quorate_stdx::UnixMs;

use crate::events::{Event, EventKind};
use crate::facts::Part;
use crate::failover::Failover;
use crate::node::{Fault, Node, Topology};
use crate::sentinel::Watched;

/// The time at which a stage was noticed, and its words.
type Stage = (UnixMs, String);

impl Failover {
    /// The course of the failover, one sentence for each stage.
    pub fn sentences(&self, topology: &Topology) -> Vec<String> {
        let mut sentences = vec![self.cause()];
        // Nodes are asked in turn, so a stage may be noticed on the wrong side of the promotion. Then it gets no time.
        let agreements = [self.agreement_of_sentinels(topology), self.agreement_of_cluster(topology)];
        sentences.extend(agreements.into_iter().flatten().map(|(at, text)| self.sentence(at, at <= self.at, &text)));
        sentences.extend(self.leader());
        sentences.push(self.sentence(self.at, true, &self.promotion()));
        let mut effects: Vec<Stage> =
            [self.clients(topology), self.replicas(), self.return_of_old()].into_iter().flatten().collect();
        effects.sort();
        sentences.extend(effects.into_iter().map(|(at, text)| self.sentence(at, at >= self.at, &text)));
        sentences
    }

    fn cause(&self) -> String {
        if let Some(text) = self.as_recorded() {
            return format!("{text}.");
        }
        let from = &self.from;
        match self.lost() {
            Some((_, Fault::Refused)) => format!("{from} refused connections."),
            Some((_, Fault::Closed)) => format!("{from} closed its connections."),
            Some((_, Fault::Silent)) => format!("{from} stopped answering."),
            Some((_, fault)) => format!("{from} stopped answering: {fault}."),
            None => format!("{from} still answered when the failover began."),
        }
    }

    fn sentence(&self, at: UnixMs, has_time: bool, text: &str) -> String {
        match self.elapsed(at) {
            Some(elapsed) if has_time => format!("After {elapsed}, {text}."),
            None if has_time => format!("At once, {text}."),
            _ => format!("Meanwhile, {text}."),
        }
    }

    fn announced(&self, channel: &str) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(move |event| matches!(&event.kind, EventKind::Announced(on) if on == channel))
    }

    /// The nodes with an event that `is_it` accepts, and the time of the last one among their first such events.
    fn nodes(&self, is_it: impl Fn(&Event) -> bool) -> Option<(usize, UnixMs)> {
        let mut nodes = BTreeSet::new();
        let mut last = None;
        for event in self.events.iter().filter(|event| is_it(event)) {
            if nodes.insert(&event.node) {
                last = Some(event.at);
            }
        }
        last.map(|at| (nodes.len(), at))
    }

    fn agreement_of_sentinels(&self, topology: &Topology) -> Option<Stage> {
        let first = self.announced("+odown").next()?;
        // The text ends with the number of Sentinels that agree, and the quorum: `#quorum 2/2`.
        let agreeing = |event: &Event| {
            let (_, votes) = event.text.rsplit_once("#quorum ")?;
            votes.split('/').next()?.parse::<usize>().ok()
        };
        let agreeing = self.announced("+odown").filter_map(agreeing).max()?;
        let sentinels = some_of(agreeing, self.sentinels(topology), "Sentinel");
        Some((first.at, format!("{sentinels} agreed that it was down")))
    }

    /// The number of Sentinels that watch either primary.
    fn sentinels(&self, topology: &Topology) -> usize {
        let is_ours = |watched: &Watched| [&self.from, &self.to].contains(&topology.known_as(&watched.primary));
        let watches = |node: &&Node| node.facts.iter().flat_map(|facts| &facts.watched).any(is_ours);
        topology.nodes.values().filter(watches).count()
    }

    fn agreement_of_cluster(&self, topology: &Topology) -> Option<Stage> {
        let is_it = |event: &Event| event.kind == EventKind::Failed && event.others.contains(&self.from);
        let (count, at) = self.nodes(is_it)?;
        let is_other = |node: &&Node| node.address != self.from && node.part() == Some(Part::ClusterNode);
        let all = topology.nodes.values().filter(is_other).count();
        Some((at, format!("{} saw it as failed", some_of(count, all, "other node"))))
    }

    fn leader(&self) -> Option<String> {
        let elected = self.announced("+elected-leader").next()?;
        Some(format!("The Sentinel {} was elected to lead the failover.", elected.node))
    }

    fn promotion(&self) -> String {
        let has_slots = self.events.iter().any(|event| event.kind == EventKind::Slots && event.node == self.to);
        let slots = if has_slots { ", and took over the slots" } else { "" };
        format!("{} became the primary{slots}", self.to)
    }

    fn clients(&self, topology: &Topology) -> Option<Stage> {
        let (count, at) = self.nodes(|event| event.kind == EventKind::Switched)?;
        let sentinels = some_of(count, self.sentinels(topology), "Sentinel");
        Some((at, format!("{sentinels} sent clients to the new primary")))
    }

    fn replicas(&self) -> Option<Stage> {
        let is_it = |event: &Event| {
            event.kind == EventKind::Follows && event.node != self.from && event.others.contains(&self.to)
        };
        let (count, at) = self.nodes(is_it)?;
        Some((at, format!("{} followed the new primary", counted(count, "other replica"))))
    }

    fn return_of_old(&self) -> Option<Stage> {
        let is_it =
            |event: &&Event| matches!(event.kind, EventKind::Demoted | EventKind::Follows) && event.node == self.from;
        let back = self.events.iter().find(is_it)?;
        Some((back.at, format!("{} was a replica of the new primary", self.from)))
    }
}

/// A part of a whole in words: `two of three Sentinels`, `all three Sentinels`, `one Sentinel`.
fn some_of(part: usize, all: usize, noun: &str) -> String {
    match (part, all) {
        // Nodes may have been forgotten since.
        (part, all) if part > all => counted(part, noun),
        (1, 1) => counted(1, noun),
        (2, 2) => format!("both {noun}s"),
        (part, all) if part == all => format!("all {}", counted(all, noun)),
        (part, all) => format!("{} of {}", word(part), counted(all, noun)),
    }
}

fn counted(count: usize, noun: &str) -> String {
    format!("{} {noun}{}", word(count), if count == 1 { "" } else { "s" })
}

/// A number as a word up to twelve, otherwise in digits.
fn word(number: usize) -> String {
    const WORDS: [&str; 13] =
        ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten", "eleven", "twelve"];
    WORDS.get(number).map_or_else(|| number.to_string(), |word| (*word).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::question::Question;
    use crate::sample::{at, bulk, event, list, node, topology};

    fn failover(events: &[Event]) -> Failover {
        Failover { number: 1, at: UnixMs(600), from: at("a:1"), to: at("b:1"), events: events.to_vec() }
    }

    fn announced(millis: i64, sentinel: &str, text: &str) -> Event {
        let channel = text.split(' ').next().unwrap().to_owned();
        Event { text: text.to_owned(), ..event(millis, EventKind::Announced(channel), sentinel, "a:1") }
    }

    #[test]
    fn a_failover_under_sentinels_takes_at_most_eight_sentences() {
        let answers = [
            (Question::Info, bulk("redis_mode:sentinel\r\n")),
            (Question::SentinelMasters, list(&["name m ip b port 1"])),
        ];
        let topology = topology(["s:1", "s:2", "s:3"].map(|at| node(at, answers.clone())));
        let told = failover(&[
            event(0, EventKind::Lost(Fault::Refused), "a:1", ""),
            announced(10, "s:1", "+sdown master m a 1"),
            announced(110, "s:1", "+odown master m a 1 #quorum 2/2"),
            announced(120, "s:2", "+vote-for-leader x 1"),
            announced(200, "s:1", "+elected-leader master m a 1"),
            event(600, EventKind::Promoted, "b:1", "a:1"),
            event(700, EventKind::Switched, "s:1", "b:1"),
            event(800, EventKind::Switched, "s:2", "b:1"),
            event(850, EventKind::Switched, "s:3", "b:1"),
            event(900, EventKind::Follows, "c:1", "b:1"),
            event(9_900, EventKind::Demoted, "a:1", "b:1"),
        ]);
        let expected = [
            "a:1 refused connections.",
            "After 0.1 s, two of three Sentinels agreed that it was down.",
            "The Sentinel s:1 was elected to lead the failover.",
            "After 0.6 s, b:1 became the primary.",
            "After 0.8 s, all three Sentinels sent clients to the new primary.",
            "After 0.9 s, one other replica followed the new primary.",
            "After 9.9 s, a:1 was a replica of the new primary.",
        ];
        assert_eq!(told.sentences(&topology), expected);
    }

    #[test]
    fn a_failover_in_a_cluster_is_explained_in_the_same_way() {
        let answers = [(Question::Info, bulk("redis_mode:cluster\r\nrole:master\r\n"))];
        let topology = topology(["a:1", "b:1", "c:1", "d:1"].map(|at| node(at, answers.clone())));
        let told = failover(&[
            event(0, EventKind::Lost(Fault::Silent), "a:1", ""),
            event(500, EventKind::Failed, "c:1", "a:1"),
            event(510, EventKind::Failed, "d:1", "a:1"),
            event(520, EventKind::Failed, "d:1", "a:1"),
            event(600, EventKind::Promoted, "b:1", "a:1"),
            event(610, EventKind::Slots, "b:1", ""),
        ]);
        let expected = [
            "a:1 stopped answering.",
            "After 0.5 s, two of three other nodes saw it as failed.",
            "After 0.6 s, b:1 became the primary, and took over the slots.",
        ];
        assert_eq!(told.sentences(&topology), expected);
        let planned = failover(&[event(600, EventKind::Promoted, "b:1", "a:1")]).sentences(&topology);
        assert_eq!(planned, ["a:1 still answered when the failover began.", "At once, b:1 became the primary."]);
    }
}
