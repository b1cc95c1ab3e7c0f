//! Replays the surviving log on one plain server, and compares that with all that clients have seen.

use quorate_gateway::PipelineOrder;

use super::clients::{Call, Clients, Command, Fate, Run, Values};
use crate::keys::Keys;

/// A surviving run of a write.
#[derive(Clone, Copy)]
pub(super) struct Logged {
    pub(super) run: Run,
    /// The reply of the plain server.
    reply: Option<usize>,
}

pub(super) struct Replay<'a> {
    pub(super) clients: &'a Clients,
    /// By the ids of requests.
    logged: Vec<Vec<Logged>>,
    /// The final values of each topic.
    values: Vec<Values>,
    /// The changes of each topic's counter, in their order.
    counts: Vec<Vec<Count>>,
}

struct Count {
    value: usize,
    serial: usize,
}

impl<'a> Replay<'a> {
    /// `datasets` has that of each topic's owner.
    pub(super) fn new(clients: &'a Clients, datasets: &[&Keys]) -> Replay<'a> {
        let mut replay =
            Replay { clients, logged: vec![Vec::new(); clients.calls.len()], values: Vec::new(), counts: Vec::new() };
        for (topic, keys) in datasets.iter().enumerate() {
            let mut values = Values::default();
            let mut counts = Vec::new();
            for run in clients.log(topic, keys) {
                let reply = values.run(run.request);
                if run.request.command.publishes() {
                    counts.push(Count { value: values.counter, serial: run.serial });
                }
                replay.logged[run.request.id].push(Logged { run, reply });
            }
            replay.values.push(values);
            replay.counts.push(counts);
        }
        replay
    }

    /// A request that has no reply, although it isn't blocked on an empty queue.
    pub(super) fn find_stuck(&self) -> Option<&'a Call> {
        self.clients.calls.iter().find(|call| {
            let request = call.request;
            let may_block = request.command == Command::Pop && self.values[request.topic].queue.is_empty();
            let is_blocked = may_block && self.logged[request.id].is_empty();
            call.fate == Fate::Waiting && !is_blocked
        })
    }

    /// In the end, each open connection has heard of each change to a counter that it caches.
    pub(super) fn check_caches(&self) -> Result<(), String> {
        for (index, connection) in self.clients.connections.iter().enumerate() {
            for (&topic, &counter) in connection.cache.iter().flatten() {
                if !connection.is_closed && counter != self.values[topic].counter {
                    return Err(format!("a cache stays stale: connection {index} has {counter} for topic {topic}"));
                }
            }
        }
        Ok(())
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for check in [
            Replay::check_once,
            Replay::check_reply,
            Replay::check_order,
            Replay::check_transaction,
            Replay::check_earlier_write,
            Replay::check_lateness,
        ] {
            for call in &self.clients.calls {
                check(self, call).map_err(|why| format!("{why}: {call:?}"))?;
            }
        }
        Ok(())
    }

    pub(super) fn logged(&self, call: &Call) -> Option<&Logged> {
        self.logged[call.request.id].first()
    }

    fn check_once(&self, call: &Call) -> Result<(), String> {
        let count = self.logged[call.request.id].len();
        let is_right = match call.fate {
            Fate::Answered(reply) => count == usize::from(call.request.command.has_written(reply)),
            Fate::Aborted | Fate::Refused | Fate::Drained => count == 0,
            _ => count <= 1,
        };
        if is_right { Ok(()) } else { Err(format!("the log has {count} runs")) }
    }

    fn check_reply(&self, call: &Call) -> Result<(), String> {
        let Fate::Answered(reply) = call.fate else { return Ok(()) };
        let fits = match self.logged(call) {
            Some(logged) => logged.reply == Some(reply),
            // Each acknowledged write has a second copy.
            None if call.request.command == Command::Wait => reply > 0,
            None => reply <= self.values[call.request.topic].counter,
        };
        if fits { Ok(()) } else { Err("a reply doesn't fit the log".to_owned()) }
    }

    /// The place of a request among those of its counter. A read stands between two increments.
    fn place(&self, call: &Call) -> Option<usize> {
        match (call.request.command, call.fate) {
            (Command::Get, Fate::Answered(value)) => Some(2 * value + 1),
            (Command::Incr | Command::Exec | Command::Script, _) => Some(2 * self.logged(call)?.reply?),
            _ => None,
        }
    }

    /// The serial of the latest write that a request has shown or done.
    fn latest_seen(&self, call: &Call) -> Option<usize> {
        match (call.request.command, call.fate) {
            (Command::Get, Fate::Answered(value)) => {
                self.counts[call.request.topic].iter().rfind(|count| count.value <= value).map(|count| count.serial)
            }
            _ => Some(self.logged(call)?.run.serial),
        }
    }

    /// The serial of the first write that a read has not shown.
    fn first_missed(&self, call: &Call) -> Option<usize> {
        let (Command::Get, Fate::Answered(value)) = (call.request.command, call.fate) else { return None };
        self.counts[call.request.topic].iter().find(|count| count.value > value).map(|count| count.serial)
    }

    /// A request follows the earlier ones of its connection, and all that had ended before it was sent.
    fn check_order(&self, call: &Call) -> Result<(), String> {
        let place = self.place(call);
        let logged = self.logged(call);
        let missed = self.first_missed(call);
        for earlier in &self.clients.calls[..call.request.id] {
            if earlier.connection != call.connection && earlier.ended_at >= call.sent_at {
                continue;
            }
            let shares_topic = earlier.request.topic == call.request.topic;
            if !shares_topic && self.may_overlap(earlier, call) {
                continue;
            }
            let counts_less = shares_topic && place.is_some() && place < self.place(earlier);
            let runs_first =
                logged.zip(self.logged(earlier)).is_some_and(|(own, other)| own.run.serial < other.run.serial);
            if missed.is_some_and(|missed| self.latest_seen(earlier) >= Some(missed)) && !shares_topic {
                return Err(format!("a read is older than {earlier:?}"));
            }
            if counts_less || runs_first {
                return Err(format!("a reply doesn't fit the log behind {earlier:?}"));
            }
        }
        Ok(())
    }

    /// The requests that a client has sent together with this one.
    fn pipeline_of<'c>(&'c self, call: &'c Call) -> impl Iterator<Item = &'c Call> {
        let is_together = |other: &&Call| other.connection == call.connection && other.sent_at == call.sent_at;
        let (before, behind) = self.clients.calls.split_at(call.request.id);
        let before = before.iter().rev().take_while(is_together);
        before.chain(behind.iter().take_while(is_together))
    }

    /// With the causal order, the writes of a pipeline run at their shards at the same time.
    fn may_overlap(&self, earlier: &Call, call: &Call) -> bool {
        self.clients.order == PipelineOrder::Causal
            && (earlier.connection, earlier.sent_at) == (call.connection, call.sent_at)
            && [earlier, call].iter().all(|either| either.request.command != Command::Get)
    }

    /// Both halves of a transaction survive, or none. A request that follows one that has seen a half sees the other half.
    fn check_transaction(&self, call: &Call) -> Result<(), String> {
        let Some(other) = self.clients.other_half(call) else { return Ok(()) };
        let (Some(place), Some(other_place)) = (self.place(call), self.place(other)) else {
            let is_torn = self.logged(call).is_some() != self.logged(other).is_some();
            return if is_torn { Err("a transaction is torn".to_owned()) } else { Ok(()) };
        };
        let on_topic = |topic| self.clients.calls.iter().filter(move |it| it.request.topic == topic);
        let witnesses = Vec::from_iter(on_topic(other.request.topic).filter(|it| self.place(it) >= Some(other_place)));
        for blind in on_topic(call.request.topic).filter(|it| self.place(it).is_some_and(|own| own < place)) {
            if let Some(witness) = witnesses.iter().find(|witness| self.must_see_all_of(blind, witness)) {
                return Err(format!("{blind:?} misses half of a transaction behind {witness:?}"));
            }
        }
        Ok(())
    }

    fn must_see_all_of(&self, call: &Call, earlier: &Call) -> bool {
        let is_same_transaction = self.clients.other_half(call).is_some_and(|it| it.request.id == earlier.request.id);
        let follows_on_connection = call.connection == earlier.connection && call.request.id > earlier.request.id;
        is_same_transaction || follows_on_connection || call.sent_at > earlier.ended_at
    }

    /// A write of a pipeline survives if a later one does. Each request sees it that was sent after a client had seen the later one.
    fn check_earlier_write(&self, call: &Call) -> Result<(), String> {
        if !matches!(call.request.command, Command::Incr | Command::Push) || call.fate == Fate::Refused {
            return Ok(());
        }
        let on_topic = |topic| self.clients.calls.iter().filter(move |other| other.request.topic == topic);
        let is_later_write = |other: &&Call| other.request.id > call.request.id && self.logged(other).is_some();
        for later in self.pipeline_of(call).filter(is_later_write) {
            if self.logged(call).is_none() {
                return Err(format!("a write is missing before {later:?}"));
            }
            let (Some(place), Some(later_place)) = (self.place(call), self.place(later)) else { continue };
            let has_seen =
                |other: &Call| other.request.topic == later.request.topic && self.place(other) >= Some(later_place);
            let witnesses = on_topic(later.request.topic).filter(|other| has_seen(other));
            let seen_at = witnesses.map(|witness| witness.ended_at).min().unwrap_or(u64::MAX);
            let follows =
                |other: &Call| other.sent_at > seen_at || self.clients.other_half(other).is_some_and(has_seen);
            let misses = |other: &&Call| follows(other) && self.place(other).is_some_and(|own| own < place);
            if let Some(other) = on_topic(call.request.topic).find(misses) {
                return Err(format!("{other:?} misses a write before {later:?}"));
            }
        }
        Ok(())
    }

    fn check_lateness(&self, call: &Call) -> Result<(), String> {
        match (call.fate, self.logged(call)) {
            (Fate::GivenUp { wakes_at }, Some(logged)) if logged.run.at >= wakes_at => {
                Err("a write runs late".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// After one fault in a healthy cluster, only the clients of the `victim` may notice more than a pause.
pub(super) fn check_unnoticed(clients: &Clients, victim: Option<usize>) -> Result<(), String> {
    for (index, connection) in clients.connections.iter().enumerate() {
        if connection.is_dropped && Some(connection.host) != victim {
            return Err(format!(
                "a client of host {} notices the fault: connection {index} is closed",
                connection.host
            ));
        }
    }
    for call in &clients.calls {
        let host = clients.connections[call.connection].host;
        if Some(host) != victim && matches!(call.fate, Fate::Refused | Fate::Unknown) {
            return Err(format!("a client of host {host} notices the fault: {call:?}"));
        }
    }
    Ok(())
}
