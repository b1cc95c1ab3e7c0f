//! Describes a failover by the events around the promotion of a replica, in their order.
//!
//! No single node reports the whole course. Sentinels publish their steps, but cluster nodes show only their current view. So a
//! failover collects the events that concern the old or the new primary, shortly before and after the promotion.

use std::collections::VecDeque;

use quorate_stdx::UnixMs;

use crate::Address;
use crate::events::{Event, EventKind};
use crate::node::Fault;
use crate::record::RecordKind;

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
    /// The events that belong to the failover, oldest first.
    pub events: Vec<Event>,
}

/// A part of the time that a failover has taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Phase {
    pub name: &'static str,
    pub millis: i64,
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
            && let Some(from) = event.others.first()
        {
            let mut failover = Failover {
                number: event.number,
                at: event.at,
                from: from.clone(),
                to: event.node.clone(),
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
            if self.0.len() == FAILOVERS {
                self.0.pop_front();
            }
            self.0.push_back(failover);
            return;
        }
        let is_open = |failover: &Failover| event.at - failover.at <= AFTER && failover.events.len() < EVENTS;
        if let Some(failover) = self.0.iter_mut().rfind(|failover| is_open(failover) && failover.concerns(event)) {
            failover.events.push(event.clone());
        }
    }
}

impl Failover {
    fn led_to(&self, event: &Event) -> bool {
        self.at - event.at <= BEFORE && event.kind != EventKind::Found && self.concerns(event)
    }

    /// Whether the old primary was at work after this event, so that everything before belongs to another failure.
    fn ends_earlier_trouble(&self, event: &Event) -> bool {
        match event.kind {
            EventKind::Back | EventKind::Promoted => event.node == self.from,
            EventKind::Recovered => event.record.is_some() && event.others.contains(&self.from),
            _ => false,
        }
    }

    /// Whether the event is a sign that the old primary has failed, or that it is being replaced.
    fn may_begin_with(&self, event: &Event) -> bool {
        match &event.kind {
            EventKind::Lost(_) | EventKind::Planned | EventKind::Demoted => event.node == self.from,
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

    /// The time of the first sign of the failure. All times of the summary, of the sentences and of the steps count from it.
    pub fn began(&self) -> UnixMs {
        let first = self.events.first().map_or(self.at, |event| event.at);
        self.paused_since().map_or(first, |since| since.min(first))
    }

    /// The new primary's record that it takes writes.
    fn pause(&self) -> Option<&Event> {
        let mut own = self.events.iter().skip_while(|event| event.number != self.number);
        own.find(|event| event.kind == EventKind::Recorded(RecordKind::Pause) && event.node == self.to)
    }

    /// The record has the length of the pause only in its text.
    fn paused_since(&self) -> Option<UnixMs> {
        let pause = self.pause()?;
        let (_, seconds) = pause.text.strip_suffix(" s")?.rsplit_once(' ')?;
        let millis = (seconds.parse::<f64>().ok()? * 1000.0).round() as i64;
        Some(UnixMs(pause.at.0.saturating_sub(millis.clamp(0, pause.at.0.max(0)))))
    }

    /// The phases whose ends are known, in their order. Together they last as long as the recorded pause, if there is one.
    pub fn phases(&self) -> Vec<Phase> {
        let is_agreement = |event: &&Event| match &event.kind {
            EventKind::Failed => event.others.contains(&self.from),
            EventKind::Announced(channel) => channel == "+odown",
            _ => false,
        };
        // The clocks of hosts differ, so the new primary's own record counts first.
        let agreements = self.events.iter().filter(is_agreement).filter(|event| event.at <= self.at);
        let agreed = agreements.min_by_key(|event| event.node != self.to).map(|event| event.at);
        let switched = self.events.iter().rfind(|event| event.kind == EventKind::Switched);
        let ends = [
            ("Detecting the failure", agreed),
            (if agreed.is_some() { "Electing the new primary" } else { "Changing the roles" }, Some(self.at)),
            ("Getting ready for writes", self.pause().map(|event| event.at)),
            ("Redirecting the clients", switched.map(|event| event.at)),
        ];
        let mut start = self.paused_since().unwrap_or(self.began());
        let mut phases = Vec::new();
        for (name, end) in ends {
            if let Some(end) = end {
                phases.push(Phase { name, millis: (end - start).max(0) });
                start = start.max(end);
            }
        }
        phases
    }

    /// The time since the beginning in tenths of a second, such as `0.4 s`. None if it is shorter than one.
    pub(crate) fn elapsed(&self, at: UnixMs) -> Option<String> {
        let tenths = (at - self.began()) / 100;
        (tenths > 0).then(|| format!("{}.{} s", tenths / 10, tenths % 10))
    }

    fn concerns(&self, event: &Event) -> bool {
        let is_ours = |address: &Address| *address == self.from || *address == self.to;
        // Views fold the steps of a failover away, and these events are news of their own.
        let stands_alone = match event.kind {
            EventKind::Restarted => event.record.is_some(),
            EventKind::Recorded(kind) => !matches!(kind, RecordKind::Pause | RecordKind::SyncSet),
            _ => false,
        };
        !stands_alone && (is_ours(&event.node) || event.others.iter().any(is_ours))
    }

    /// The time at which the old primary stopped answering, and the reason. None if it still answered as a replica.
    pub(crate) fn lost(&self) -> Option<(UnixMs, &Fault)> {
        let still_leads = |event: &&Event| event.kind != EventKind::Demoted || event.node != self.from;
        self.events.iter().take_while(still_leads).find_map(|event| match &event.kind {
            EventKind::Lost(fault) if event.node == self.from => Some((event.at, fault)),
            _ => None,
        })
    }

    /// The cause and the pause in the words of the new primary. `None` if the failover is inferred.
    pub(crate) fn as_recorded(&self) -> Option<String> {
        let promotion = self.events.iter().find(|event| event.number == self.number);
        let promotion = promotion.filter(|event| event.record.is_some())?;
        let pause = self.pause().map(|event| format!(", and {}", event.text)).unwrap_or_default();
        Some(format!("{} {}{pause}", self.to, promotion.text))
    }

    /// The failover in one sentence.
    pub fn summary(&self) -> String {
        if let Some(text) = self.as_recorded() {
            return text;
        }
        let from = &self.from;
        let to = &self.to;
        let took = self.elapsed(self.at).unwrap_or_else(|| "less than 0.1 s".to_owned());
        match self.lost() {
            // The failure was noticed only after the promotion, so its time is unknown.
            Some((at, fault)) if at > self.at => {
                format!("{to} took over from {from}, which stopped answering ({fault})")
            }
            Some((_, fault)) => format!("{to} took over {took} after {from} stopped answering ({fault})"),
            None => format!("{to} took over from {from}, which still answered, in {took}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::event;

    #[test]
    fn a_promotion_is_told_with_what_led_to_it_and_what_followed() {
        let failover = told(&[
            event(0, EventKind::Lost(Fault::Silent), "a:1", ""),
            event(100_000, EventKind::Lost(Fault::Refused), "a:1", ""),
            event(100_100, EventKind::Announced("+odown".to_owned()), "s:1", "a:1"),
            event(100_200, EventKind::Lost(Fault::Silent), "elsewhere:1", ""),
            event(100_500, EventKind::Promoted, "b:1", "a:1"),
            event(101_000, EventKind::Follows, "c:1", "b:1"),
            event(200_000, EventKind::Back, "a:1", ""),
        ]);
        assert_eq!(failover.summary(), "b:1 took over 0.5 s after a:1 stopped answering (connection refused)");
        let events: Vec<_> = failover.events.iter().map(|event| (event.at.0, event.is_milestone())).collect();
        assert_eq!(events, [(100_000, true), (100_100, true), (100_500, true), (101_000, false)]);
    }

    #[test]
    fn the_phases_add_up_to_the_recorded_pause() {
        let text = "took writes after a pause of about 0.52 s".to_owned();
        let failover = told(&[
            event(10_390, EventKind::Failed, "c:1", "a:1"),
            event(10_400, EventKind::Failed, "b:1", "a:1"),
            event(10_420, EventKind::Promoted, "b:1", "a:1"),
            Event { text, ..event(10_520, EventKind::Recorded(RecordKind::Pause), "b:1", "") },
        ]);
        let phases = Vec::from_iter(failover.phases().into_iter().map(|phase| (phase.name, phase.millis)));
        assert_eq!(
            phases,
            [("Detecting the failure", 400), ("Electing the new primary", 20), ("Getting ready for writes", 100)]
        );
        assert_eq!(failover.began(), UnixMs(10_000));
    }

    fn told(events: &[Event]) -> Failover {
        let mut failovers = Failovers::default();
        let mut past = VecDeque::new();
        for event in events {
            failovers.take(event, &past);
            past.push_back(event.clone());
        }
        failovers.iter().last().unwrap().clone()
    }

    #[test]
    fn the_summary_and_the_sentences_agree_on_their_times_in_any_order_of_notice() {
        let lost = |at| event(at, EventKind::Lost(Fault::Refused), "a:1", "");
        let promoted = |at| event(at, EventKind::Promoted, "b:1", "a:1");
        let failed = |at| event(at, EventKind::Failed, "c:1", "a:1");
        let follows = |at| event(at, EventKind::Follows, "d:1", "b:1");
        let demoted = |at| event(at, EventKind::Demoted, "a:1", "b:1");
        let text = |events: &[Event]| {
            let failover = told(events);
            format!("{}. {}", failover.summary(), failover.sentences(&crate::Topology::default()).join(" "))
        };
        // The old primary had an earlier outage, and the others are asked only after the promotion.
        let back = event(1000, EventKind::Back, "a:1", "");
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
