//! Describes a failover by the events around the promotion of a replica, in their order.
//!
//! No single node reports the whole course. Sentinels publish their steps, but cluster nodes show only their current view. So a
//! failover collects the events that concern the old or the new primary, shortly before and after the promotion.

use std::collections::VecDeque;

use quorate_stdx::UnixMs;

use crate::address::Address;
use crate::events::{Event, EventKind};
use crate::node::Fault;

/// Events up to this time before a promotion belong to it, in milliseconds.
const BEFORE: i64 = 60_000;
/// Events up to this time after a promotion belong to it, in milliseconds.
const AFTER: i64 = 30_000;
/// The maximum number of failovers.
const FAILOVERS: usize = 50;
/// The maximum number of events in a failover.
const EVENTS: usize = 200;

/// A failover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failover {
    /// The number of the event for the promotion.
    pub number: u64,
    /// The time at which the promotion was noticed.
    pub at: UnixMs,
    /// The old primary.
    pub from: Address,
    /// The new primary.
    pub to: Address,
    /// The failover in one sentence.
    pub summary: String,
    /// The events that belong to the failover, oldest first.
    pub events: Vec<Event>,
}

/// The latest failovers, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Failovers(VecDeque<Failover>);

impl Failovers {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Failover> {
        self.0.iter()
    }

    /// Adds an event. `past` has the events before it, oldest first.
    pub(crate) fn take(&mut self, event: &Event, past: &VecDeque<Event>) {
        if event.kind == EventKind::Promoted
            && let (Some(to), Some(from)) = (&event.node, event.others.first())
        {
            let mut failover = Failover {
                number: event.number,
                at: event.at,
                from: from.clone(),
                to: to.clone(),
                summary: String::new(),
                events: Vec::new(),
            };
            let mut led: Vec<&Event> = past.iter().filter(|past| failover.led_to(past)).collect();
            led.drain(..led.iter().rposition(|past| failover.ends_earlier_trouble(past)).map_or(0, |last| last + 1));
            led.drain(..led.iter().position(|past| failover.may_begin_with(past)).unwrap_or(led.len()));
            // If there are too many, keep the first and the latest.
            if led.len() > EVENTS / 2 {
                led.drain(1..=led.len() - EVENTS / 2);
            }
            failover.events.extend(led.into_iter().cloned());
            failover.events.push(event.clone());
            failover.summarize();
            if self.0.len() == FAILOVERS {
                self.0.pop_front();
            }
            self.0.push_back(failover);
            return;
        }
        for failover in self.0.iter_mut().rev() {
            if event.at - failover.at <= AFTER && failover.concerns(event) && failover.events.len() < EVENTS {
                failover.events.push(event.clone());
                failover.summarize();
                return;
            }
        }
    }
}

impl Failover {
    fn led_to(&self, event: &Event) -> bool {
        self.at - event.at <= BEFORE && event.kind != EventKind::Found && self.concerns(event)
    }

    /// Whether the old primary was at work after this event, so that everything before belongs to another failure.
    fn ends_earlier_trouble(&self, event: &Event) -> bool {
        matches!(event.kind, EventKind::Back | EventKind::Promoted) && event.node.as_ref() == Some(&self.from)
    }

    /// Whether the event is a sign that the old primary has failed, or that it is being replaced.
    fn may_begin_with(&self, event: &Event) -> bool {
        match &event.kind {
            EventKind::Lost(_) | EventKind::Planned | EventKind::Demoted => event.node.as_ref() == Some(&self.from),
            EventKind::Suspected | EventKind::Failed => event.others.contains(&self.from),
            EventKind::Switched => event.others.first() == Some(&self.from),
            // A message about a replica names its primary in the second place.
            EventKind::Announced(channel) => {
                ["+sdown", "+odown", "+try-failover"].contains(&channel.as_str())
                    && event.others.first() == Some(&self.from)
            }
            _ => false,
        }
    }

    /// The time of the first event. All times of the summary, of the sentences and of the steps count from it.
    pub fn began(&self) -> UnixMs {
        self.events.first().map_or(self.at, |event| event.at)
    }

    /// The time since the beginning in tenths of a second, such as `0.4 s`. None if it is shorter than one.
    pub(crate) fn elapsed(&self, at: UnixMs) -> Option<String> {
        let tenths = (at - self.began()) / 100;
        (tenths > 0).then(|| format!("{}.{} s", tenths / 10, tenths % 10))
    }

    fn concerns(&self, event: &Event) -> bool {
        let is_ours = |address: &Address| *address == self.from || *address == self.to;
        event.node.as_ref().is_some_and(is_ours) || event.others.iter().any(is_ours)
    }

    /// The time at which the old primary stopped answering, and the reason. None if it still answered as a replica.
    pub(crate) fn lost(&self) -> Option<(UnixMs, &Fault)> {
        let still_leads = |event: &&Event| event.kind != EventKind::Demoted || event.node.as_ref() != Some(&self.from);
        self.events.iter().take_while(still_leads).find_map(|event| match &event.kind {
            EventKind::Lost(fault) if event.node.as_ref() == Some(&self.from) => Some((event.at, fault)),
            _ => None,
        })
    }

    fn summarize(&mut self) {
        let (from, to) = (&self.from, &self.to);
        let took = self.elapsed(self.at).unwrap_or_else(|| "less than 0.1 s".to_owned());
        self.summary = match self.lost() {
            // The failure was noticed only after the promotion, so its time is unknown.
            Some((at, fault)) if at > self.at => {
                format!("{to} took over from {from}, which stopped answering ({fault})")
            }
            Some((_, fault)) => format!("{to} took over {took} after {from} stopped answering ({fault})"),
            None => format!("{to} took over from {from}, which still answered, in {took}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::Tone;

    fn event(number: u64, at: i64, kind: EventKind, node: &str, other: Option<&str>) -> Event {
        Event {
            number,
            at: UnixMs(at),
            kind,
            tone: Tone::Plain,
            node: Address::parse(node),
            others: other.and_then(Address::parse).into_iter().collect(),
            text: "a text for people, which may change".to_owned(),
        }
    }

    #[test]
    fn a_promotion_is_told_with_what_led_to_it_and_what_followed() {
        let mut failovers = Failovers::default();
        let past = VecDeque::from([
            event(1, 0, EventKind::Lost(Fault::Silent), "a:1", None),
            event(2, 100_000, EventKind::Lost(Fault::Refused), "a:1", None),
            event(3, 100_100, EventKind::Announced("+odown".to_owned()), "s:1", Some("a:1")),
            event(4, 100_200, EventKind::Lost(Fault::Silent), "elsewhere:1", None),
        ]);
        failovers.take(&event(5, 100_500, EventKind::Promoted, "b:1", Some("a:1")), &past);
        failovers.take(&event(6, 101_000, EventKind::Follows, "c:1", Some("b:1")), &past);
        failovers.take(&event(7, 200_000, EventKind::Back, "a:1", None), &past);
        let failover = failovers.iter().next().unwrap();
        assert_eq!(failover.summary, "b:1 took over 0.5 s after a:1 stopped answering (connection refused)");
        let events: Vec<_> = failover.events.iter().map(|event| (event.at.0, event.is_milestone())).collect();
        assert_eq!(events, [(100_000, true), (100_100, true), (100_500, true), (101_000, false)]);
    }

    fn told(events: &[Event]) -> Failover {
        let (mut failovers, mut past) = (Failovers::default(), VecDeque::new());
        for event in events {
            failovers.take(event, &past);
            past.push_back(event.clone());
        }
        failovers.iter().last().unwrap().clone()
    }

    #[test]
    fn the_summary_and_the_sentences_agree_on_their_times_in_any_order_of_notice() {
        let lost = |at| event(0, at, EventKind::Lost(Fault::Refused), "a:1", None);
        let promoted = |at| event(0, at, EventKind::Promoted, "b:1", Some("a:1"));
        let failed = |at| event(0, at, EventKind::Failed, "c:1", Some("a:1"));
        let follows = |at| event(0, at, EventKind::Follows, "d:1", Some("b:1"));
        let demoted = |at| event(0, at, EventKind::Demoted, "a:1", Some("b:1"));
        let text = |events: &[Event]| {
            let failover = told(events);
            format!("{}. {}", failover.summary, failover.sentences(&crate::Topology::default()).join(" "))
        };
        // The old primary had an earlier outage, and the others are asked only after the promotion.
        let back = event(0, 1000, EventKind::Back, "a:1", None);
        assert_eq!(
            text(&[lost(0), back, lost(9000), promoted(9270), failed(9500), demoted(9700), follows(9900)]),
            "b:1 took over 0.2 s after a:1 stopped answering (connection refused). a:1 refused connections. Meanwhile, one \
             other node saw it as failed. After 0.2 s, b:1 became the primary. After 0.7 s, a:1 was a replica of the new \
             primary. After 0.9 s, one other replica followed the new primary."
        );
        assert!(text(&[lost(0), promoted(70)]).starts_with("b:1 took over less than 0.1 s after a:1"));
        assert!(text(&[promoted(0), lost(1500)]).starts_with("b:1 took over from a:1, which stopped answering"));
        assert!(
            text(&[promoted(0), demoted(10), lost(5000)]).starts_with("b:1 took over from a:1, which still answered")
        );
    }
}
