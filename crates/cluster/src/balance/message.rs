//! The messages between the coordinator and the other nodes, as messages of a module on the cluster bus.
//!
//! Redis and Valkey pass such a message only to the module that it names, and ignore all others without a line in the log. So do
//! Quorate nodes that don't know the balancer. Therefore these messages can go to every node. A node that never answers takes no
//! part.
//!
//! Malformed messages are ignored, and so are bytes behind the known fields, which a later version may add.

use std::sync::Arc;
use std::time::Duration;

use quorate_stdx::{Mono, UnixMs};

use super::affinity::{Group, Pair, Share};
use super::change::{Amount, Change, Done, Limits, Measure, Task, TaskId};
use crate::{NodeId, SLOTS};

/// Stands for the ID of a module.
const MODULE: [u8; 8] = *b"quorateB";
const HEARTBEAT: u8 = 1;
const STATUS_REPORT: u8 = 2;
/// Size of the module's ID, the length and the type, in bytes.
const PREFIX: usize = 13;
/// Longest zone, in bytes. A longer one is cut off.
const LONGEST_ZONE: usize = 200;
/// Longest reason for a failure, in bytes.
const LONGEST_FAILURE: usize = 255;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    Heartbeat(Heartbeat),
    StatusReport(StatusReport),
}

/// A coordinator, or a candidate for that, to another node. Clocks are monotonic, and each node understands only its own.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Heartbeat {
    pub(crate) term: u64,
    /// The sender's clock. The answer repeats it.
    pub(crate) sent: Mono,
    /// The process of the receiver that `echo` is from.
    pub(crate) run: u64,
    /// The receiver's clock in the latest status report that had arrived from it.
    pub(crate) echo: Mono,
    /// A majority backs the sender, so it is the coordinator.
    pub(crate) leads: bool,
    /// The sender may not know yet which change its predecessor has ordered.
    pub(crate) is_new: bool,
    /// The receiver has announced its departure, and no node needs it any more.
    pub(crate) releases: bool,
    /// The change that is under way.
    pub(crate) task: Option<Task>,
    pub(crate) limits: Limits,
    /// The slots that belong together.
    pub(crate) groups: Vec<Group>,
}

/// The answer to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StatusReport {
    /// The greatest term that the sender has accepted.
    pub(crate) term: u64,
    /// Drawn at random when the sender started.
    pub(crate) run: u64,
    /// The sender's clock.
    pub(crate) sent: Mono,
    /// The receiver's clock in the heartbeat; 0 if the sender was not asked.
    pub(crate) echo: Mono,
    /// The sender is a voter, and backs no other coordinator for a while.
    pub(crate) backs: bool,
    /// The term of the heartbeat is too small.
    pub(crate) is_outdated: bool,
    /// The change that the sender carries out.
    pub(crate) doing: Option<Task>,
    /// The last change that it has ended.
    pub(crate) done: Option<Done>,
    pub(crate) limits: Limits,
    pub(crate) report: Report,
}

/// The state of a node, as it reports it itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Report {
    /// `availability-zone`. Only coordinators of earlier releases read it.
    pub(crate) zone: Arc<str>,
    /// `sync-replication`; `None` from an earlier release.
    pub(crate) is_durable: Option<bool>,
    /// It holds no keys, and sees that the cluster works. So it can serve slots at once.
    pub(crate) is_empty: bool,
    /// It is a primary, or has all data of its primary.
    pub(crate) is_synced: bool,
    /// It moves slots by an order that did not come from the coordinator.
    pub(crate) is_busy: bool,
    /// It understands [`Change::Detach`]. Earlier releases don't.
    pub(crate) can_detach: bool,
    /// Processor time that its clients use, in percent of the threads that serve them.
    pub(crate) strain: u8,
    pub(crate) measure: Measure,
    /// The weight of its slots in that measure; each slot adds at least 1.
    pub(crate) weight: u64,
    /// The weight of its lightest slot outside of groups; 0 if it has no slots, and the greatest number if all are in groups.
    pub(crate) lightest: u64,
    /// Bytes of its dataset.
    pub(crate) bytes: u64,
    /// Bytes that it can take in addition; the greatest number if there is no limit, or the sender doesn't tell.
    pub(crate) room: u64,
    /// Why its last change has failed; empty if it has not.
    pub(crate) failure: Arc<str>,
    /// How long its last change has copied the keys of slots; `None` from an earlier release.
    pub(crate) copy_time: Option<Duration>,
    /// The hot pairs of slots in the requests of its clients.
    pub(crate) pairs: Vec<Pair>,
    pub(crate) shares: Vec<Share>,
}

impl Message {
    /// The body of a module's message.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (kind, payload) = match self {
            Message::Heartbeat(heartbeat) => (HEARTBEAT, heartbeat.encode()),
            Message::StatusReport(status) => (STATUS_REPORT, status.encode()),
        };
        [&MODULE[..], &(payload.len() as u32).to_be_bytes(), &[kind], &payload].concat()
    }

    /// Reads the body of a module's message; `None` if it is another module's, or malformed.
    pub(crate) fn decode(data: &[u8]) -> Option<Message> {
        let mut fields = Fields(data.strip_prefix(&MODULE)?);
        let [_length @ .., kind] = fields.take::<{ PREFIX - MODULE.len() }>()?;
        match kind {
            HEARTBEAT => Heartbeat::decode(&mut fields).map(Message::Heartbeat),
            STATUS_REPORT => StatusReport::decode(&mut fields).map(Message::StatusReport),
            _ => None,
        }
    }
}

impl Heartbeat {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out, [self.term, self.sent.0, self.run, self.echo.0]);
        out.push(bits([self.leads, self.is_new, self.releases, self.task.is_some()]));
        if let Some(task) = &self.task {
            put_task(&mut out, task);
        }
        put_limits(&mut out, &self.limits);
        // Earlier releases expect the length of a list here.
        put(&mut out, [0]);
        put_list(&mut out, &self.groups, |out, group| put_list(out, group, |out, slot| out.extend(slot.to_be_bytes())));
        out
    }

    fn decode(fields: &mut Fields<'_>) -> Option<Heartbeat> {
        let [term, sent, run, echo] = fields.numbers()?;
        let [leads, is_new, releases, has_task] = fields.bits()?;
        let task = if has_task { Some(fields.task()?) } else { None };
        let limits = fields.limits()?;
        let [_unused] = fields.numbers()?;
        let sent = Mono(sent);
        let echo = Mono(echo);
        let groups = fields.later(|fields| fields.list(|fields| fields.list(Fields::slot)))?;
        Some(Heartbeat { term, sent, run, echo, leads, is_new, releases, task, limits, groups })
    }
}

impl StatusReport {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let report = &self.report;
        put(&mut out, [self.term, self.run, self.sent.0, self.echo.0, report.weight, report.lightest]);
        out.push(bits([self.backs, self.is_outdated, self.doing.is_some(), self.done.is_some()]));
        let Report { is_empty, is_synced, is_busy, can_detach, .. } = *report;
        let tells_durability = report.is_durable.is_some();
        let is_durable = report.is_durable == Some(true);
        out.push(bits([false, is_empty, is_synced, is_busy, tells_durability, is_durable, can_detach]));
        out.extend([report.strain, report.measure as u8]);
        if let Some(task) = &self.doing {
            put_task(&mut out, task);
        }
        if let Some(Done { id, succeeded }) = self.done {
            put(&mut out, [id.term, id.number, u64::from(succeeded)]);
        }
        put_limits(&mut out, &self.limits);
        put_text(&mut out, &report.zone, LONGEST_ZONE);
        put(&mut out, [report.bytes, report.room]);
        put_text(&mut out, &report.failure, LONGEST_FAILURE);
        put_list(&mut out, &report.pairs, |out, pair| {
            out.extend(pair.slots.map(u16::to_be_bytes).as_flattened());
            out.extend(pair.requests.to_be_bytes());
        });
        put_list(&mut out, &report.shares, |out, share| {
            out.extend([share.group, share.slots, share.of].map(u16::to_be_bytes).as_flattened());
            put(out, [share.size]);
        });
        if let Some(time) = report.copy_time {
            put(&mut out, [time.as_millis() as u64]);
        }
        out
    }

    fn decode(fields: &mut Fields<'_>) -> Option<StatusReport> {
        let [term, run, sent, echo, weight, lightest] = fields.numbers()?;
        let [backs, is_outdated, is_doing, has_done] = fields.bits()?;
        let [_unused, is_empty, is_synced, is_busy, tells_durability, is_durable, can_detach] = fields.bits()?;
        let [strain, measure] = fields.take()?;
        let measure = *Measure::ALL.get(usize::from(measure))?;
        let doing = if is_doing { Some(fields.task()?) } else { None };
        let done = if has_done { Some(fields.numbers()?) } else { None };
        let done = done.map(|[term, number, outcome]| Done { id: TaskId { term, number }, succeeded: outcome != 0 });
        let limits = fields.limits()?;
        let zone = fields.text()?;
        // The reports of earlier releases end here.
        let ([bytes, room], failure) = match fields.0 {
            [] => ([0, u64::MAX], Arc::default()),
            _ => (fields.numbers()?, fields.text()?),
        };
        let (pairs, shares) = fields.later(|fields| Some((fields.list(Fields::pair)?, fields.list(Fields::share)?)))?;
        let copy_time = fields.later(|fields| fields.millis().map(Some))?;
        let report = Report {
            zone,
            is_durable: tells_durability.then_some(is_durable),
            is_empty,
            is_synced,
            is_busy,
            can_detach,
            strain,
            measure,
            weight,
            lightest,
            bytes,
            room,
            failure,
            copy_time,
            pairs,
            shares,
        };
        let sent = Mono(sent);
        let echo = Mono(echo);
        Some(StatusReport { term, run, sent, echo, backs, is_outdated, doing, done, limits, report })
    }
}

fn put<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for number in &numbers {
        out.extend(number.to_be_bytes());
    }
}

/// A text of at most `longest` bytes, behind its length.
fn put_text(out: &mut Vec<u8>, text: &str, longest: usize) {
    let text = &text[..text.floor_char_boundary(longest)];
    out.push(text.len() as u8);
    out.extend(text.as_bytes());
}

/// At most 255 items, behind their number.
fn put_list<T>(out: &mut Vec<u8>, items: &[T], put_item: impl Fn(&mut Vec<u8>, &T)) {
    let count = u8::try_from(items.len()).unwrap_or(u8::MAX);
    out.push(count);
    for item in items.iter().take(count.into()) {
        put_item(out, item);
    }
}

/// Flags in a byte, the first one in the lowest bit.
fn bits<const N: usize>(flags: [bool; N]) -> u8 {
    flags.iter().rev().fold(0, |bits, flag| (bits << 1) | u8::from(*flag))
}

fn put_task(out: &mut Vec<u8>, task: &Task) {
    let no_amount = Amount { measure: Measure::Slots, most: 0, enough: 0 };
    // All kinds have the same fields.
    let (kind, one, other, amount) = match task.change {
        Change::Follow { node, of } => (0, node, of, no_amount),
        // Earlier releases ignore a heartbeat with an unknown kind, and would stop backing the coordinator.
        Change::Detach { node } => (0, node, node, no_amount),
        Change::Promote { node, of } => (1, node, of, no_amount),
        Change::Move { from, to, amount } => (2, from, to, amount),
        Change::Forget { node } => (3, node, node, no_amount),
        Change::Join { from, to, group } => (4, from, to, Amount { most: group.into(), ..no_amount }),
    };
    put(out, [task.id.term, task.id.number, amount.most, amount.enough]);
    out.extend([kind, amount.measure as u8]);
    for node in &[task.by, one, other] {
        out.extend(node.digits());
    }
}

fn put_limits(out: &mut Vec<u8>, limits: &Limits) {
    put(out, [limits.version, limits.paused_until.0 as u64]);
    out.push(bits([limits.forbids_slots, limits.forbids_replicas]));
}

/// The unread part of a message. No method reads beyond the end.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn numbers<const N: usize>(&mut self) -> Option<[u64; N]> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = u64::from_be_bytes(self.take()?);
        }
        Some(numbers)
    }

    fn millis(&mut self) -> Option<Duration> {
        let [millis] = self.numbers()?;
        Some(Duration::from_millis(millis))
    }

    fn bits<const N: usize>(&mut self) -> Option<[bool; N]> {
        let [byte] = self.take()?;
        Some(std::array::from_fn(|bit| (byte >> bit) & 1 == 1))
    }

    fn text(&mut self) -> Option<Arc<str>> {
        let [length] = self.take()?;
        let text = self.0.split_off(..usize::from(length))?;
        Some(std::str::from_utf8(text).ok()?.into())
    }

    /// Reads fields that the messages of earlier releases lack.
    fn later<T: Default>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        if self.0.is_empty() { Some(T::default()) } else { read(self) }
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let [count] = self.take()?;
        (0..count).map(|_| read(self)).collect()
    }

    fn slot(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(self.take()?)).filter(|slot| *slot < SLOTS)
    }

    fn pair(&mut self) -> Option<Pair> {
        Some(Pair { slots: [self.slot()?, self.slot()?], requests: u32::from_be_bytes(self.take()?) })
    }

    fn share(&mut self) -> Option<Share> {
        let group = self.slot()?;
        let slots = u16::from_be_bytes(self.take()?);
        let of = u16::from_be_bytes(self.take()?);
        Some(Share { group, slots, of, size: u64::from_be_bytes(self.take()?) })
    }

    fn node(&mut self) -> Option<NodeId> {
        NodeId::parse(&self.take::<40>()?)
    }

    fn task(&mut self) -> Option<Task> {
        let [term, number, most, enough] = self.numbers()?;
        let [kind, measure] = self.take()?;
        let measure = *Measure::ALL.get(usize::from(measure))?;
        let by = self.node()?;
        let one = self.node()?;
        let other = self.node()?;
        let change = match kind {
            0 if one == other => Change::Detach { node: one },
            0 => Change::Follow { node: one, of: other },
            1 => Change::Promote { node: one, of: other },
            2 => Change::Move { from: one, to: other, amount: Amount { measure, most, enough } },
            3 => Change::Forget { node: one },
            4 => Change::Join { from: one, to: other, group: u16::try_from(most).ok()? },
            _ => return None,
        };
        Some(Task { id: TaskId { term, number }, by, change })
    }

    fn limits(&mut self) -> Option<Limits> {
        let [version, paused_until] = self.numbers()?;
        let [forbids_slots, forbids_replicas] = self.bits()?;
        Some(Limits { version, paused_until: UnixMs(paused_until as i64), forbids_slots, forbids_replicas })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixture::id;

    fn samples() -> Vec<Message> {
        let limits = Limits { version: 7, paused_until: Limits::FOREVER, forbids_slots: false, forbids_replicas: true };
        let amount = Amount { measure: Measure::Traffic, most: Amount::ALL, enough: 5 };
        let changes = [
            Change::Follow { node: id(1), of: id(2) },
            Change::Promote { node: id(1), of: id(2) },
            Change::Move { from: id(1), to: id(2), amount },
            Change::Forget { node: id(3) },
            Change::Detach { node: id(3) },
            Change::Join { from: id(1), to: id(2), group: 7 },
        ];
        let report = Report {
            zone: "eu-1\u{fc}".into(),
            is_durable: None,
            is_empty: false,
            is_synced: true,
            is_busy: false,
            can_detach: true,
            strain: 99,
            measure: Measure::Keys,
            weight: 1 << 40,
            lightest: 7,
            bytes: 1 << 33,
            room: 5,
            failure: "OOM".into(),
            copy_time: Some(Duration::from_millis(1500)),
            pairs: vec![Pair { slots: [7, 16383], requests: 300 }],
            shares: vec![Share { group: 7, slots: 1, of: 2, size: 64 }],
        };
        let mut samples = Vec::new();
        for change in changes {
            let task = Task { id: TaskId { term: 4, number: 5 }, by: id(1), change };
            samples.push(Message::Heartbeat(Heartbeat {
                term: 4,
                sent: Mono(6),
                run: 8,
                echo: Mono(9),
                leads: true,
                is_new: false,
                releases: true,
                task: Some(task),
                limits,
                groups: vec![vec![7, 16383], vec![1, 2, 3]],
            }));
            samples.push(Message::StatusReport(StatusReport {
                term: 4,
                run: 8,
                sent: Mono(6),
                echo: Mono(9),
                backs: true,
                is_outdated: false,
                doing: Some(task),
                done: Some(Done { id: task.id, succeeded: true }),
                limits,
                report: report.clone(),
            }));
        }
        samples
    }

    #[test]
    fn a_message_is_read_as_it_was_written() {
        for message in samples() {
            let data = message.encode();
            let length = u32::from_be_bytes([data[8], data[9], data[10], data[11]]) as usize;
            assert_eq!(length, data.len() - PREFIX, "the bus refuses another length");
            assert_eq!(Message::decode(&data), Some(message.clone()));
            assert_eq!(Message::decode(&[&data[..], b"more"].concat()), Some(message));
        }
    }

    #[test]
    fn a_message_that_was_cut_off_or_is_for_another_module_is_ignored() {
        for message in samples() {
            let mut data = message.encode();
            for end in 0..data.len() {
                match Message::decode(&data[..end]) {
                    Some(Message::StatusReport(StatusReport { report, .. })) if !report.shares.is_empty() => {
                        // The reports of 0.2.0 end with the shares.
                        assert_eq!((end, report.copy_time), (data.len() - 8, None));
                    }
                    Some(Message::StatusReport(StatusReport { report, .. })) => {
                        // The reports of earlier releases end with one of these texts.
                        let last = if report.room == u64::MAX { report.zone } else { report.failure };
                        assert!(data[..end].ends_with(last.as_bytes()) && report.pairs.is_empty());
                    }
                    Some(Message::Heartbeat(Heartbeat { groups, .. })) => {
                        assert!(data[..end].ends_with(&[0; 8]) && groups.is_empty());
                    }
                    other => assert_eq!(other, None, "{message:?} at {end}"),
                }
            }
            data[0] ^= 1;
            assert_eq!(Message::decode(&data), None);
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(kind in 0u8..4, rest in prop::collection::vec(any::<u8>(), 0..600)) {
            let data = [&MODULE[..], &[0, 0, 0, 0, kind], &rest].concat();
            let _ = Message::decode(&data);
        }

        #[test]
        fn a_changed_byte_is_refused_or_read_and_written_alike(sample in 0usize..10, at: prop::sample::Index, to: u8) {
            let mut data = samples()[sample].encode();
            let at = at.index(data.len());
            data[at] = to;
            if let Some(message) = Message::decode(&data) {
                prop_assert_eq!(Message::decode(&message.encode()), Some(message));
            }
        }
    }
}
