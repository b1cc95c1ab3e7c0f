//! Renders a backlog in RESP for the searches. The world's offsets count entries, and those of the search count bytes.

use std::ops::Range;

use quorate_gateway::feed::Excerpt;
use quorate_gateway::{BatchOutcome, LogPosition, StatusQuery, feed, watch};
use quorate_resp::encode_request;
use quorate_stdx::{Lineage, Offset, ReplId};

use crate::client_port::clients::{Clients, TOPICS, topic_of};
use crate::env::Env;
use crate::server::Entry;
use crate::server::data::Data;

struct Rendering {
    /// The same in both units: each entry outside of the backlog counts as one byte.
    start: Offset,
    bytes: Vec<u8>,
    /// The index of each entry's first byte.
    starts: Vec<usize>,
}

impl Rendering {
    /// `None` if the backlog lacks the range.
    fn new(data: &Data, range: Range<Offset>, lineage: &Lineage, clients: &Clients) -> Option<Rendering> {
        let log = data.log.as_ref()?;
        let start = range.start;
        if start < data.backlog()?.start {
            return None;
        }
        let mut bytes = Vec::new();
        let mut starts = Vec::new();
        for (entry, _) in &log.entries[(start.0 - log.start.0) as usize..(range.end.0 - log.start.0) as usize] {
            let begins_branch = lineage.branch_ends().any(|(_, end)| end == start.advance(starts.len()));
            starts.push(bytes.len());
            match entry {
                Entry::Record(record) => bytes.extend_from_slice(record),
                Entry::Ping | Entry::Recall | Entry::SlotStates(_) => encode_request(&mut bytes, &["PING"]),
                Entry::GetAck => encode_request(&mut bytes, &["REPLCONF", "GETACK", "*"]),
                Entry::Set(_) | Entry::Delete(_) | Entry::Remove { .. } => {
                    if begins_branch {
                        encode_request(&mut bytes, &["SELECT", "0"]);
                    }
                    let topic = if let Entry::Set(key) | Entry::Delete(key) = entry { topic_of(*key) } else { None };
                    let topic = topic.filter(|_| !matches!(entry, Entry::Set(key) if clients.is_only_record(*key)));
                    let write = &["INCR", &topic.unwrap_or(TOPICS).to_string()];
                    let requests: &[&[&str]] = match entry {
                        Entry::Set(key) if clients.is_transaction(*key) => &[&["MULTI"], write, write, &["EXEC"]],
                        _ => &[write],
                    };
                    for request in requests {
                        encode_request(&mut bytes, request);
                    }
                }
            }
        }
        Some(Rendering { start, bytes, starts })
    }

    fn in_bytes(&self, offset: Offset) -> Offset {
        let Some(index) = offset.0.checked_sub(self.start.0) else { return offset };
        match self.starts.get(index as usize) {
            Some(at) => self.start.advance(*at),
            None => offset.advance(self.bytes.len() - self.starts.len()),
        }
    }
}

pub(super) fn search(env: &mut Env, data: &Data, lineage: &Lineage, mut query: StatusQuery) -> Vec<BatchOutcome> {
    let rendering = data
        .backlog()
        .and_then(|all| Rendering::new(data, all, &data.lineage(), &env.clients))
        .expect("a durable primary has a log");
    let mut in_bytes = Lineage::default();
    for (id, end) in lineage.branch_ends() {
        if id == query.from.branch && is_torn_at(data, end) {
            env.note(|| "searches a branch that ends with a record".to_owned());
        }
        in_bytes.begin(id, Offset(0));
        in_bytes.advance(rendering.in_bytes(end), Offset(0));
    }
    query.from.offset = rendering.in_bytes(Offset(query.from.offset)).0;
    let piece_len = 1 + env.dice.below(200) as usize;
    query.search(&in_bytes, |from| {
        let skipped = from.0.checked_sub(rendering.start.0)?;
        Some(rendering.bytes.get(skipped as usize..)?.chunks(piece_len))
    })
}

fn is_torn_at(data: &Data, end: Offset) -> bool {
    let Some(log) = data.log.as_ref().filter(|log| log.start < end && end < data.end()) else { return false };
    matches!(log.entries[(end.0 - log.start.0 - 1) as usize], (Entry::Record(_), _))
}

pub(super) fn read_messages(env: &Env, data: &Data, range: Range<Offset>, cuts: &[Offset]) -> Option<Excerpt> {
    let rendering = Rendering::new(data, range.clone(), &Lineage::default(), &env.clients)?;
    // A receipt may follow behind the range, so cuts are measured in a longer one.
    let ahead =
        Rendering::new(data, range.start..data.end().min(range.end.advance(2)), &Lineage::default(), &env.clients)?;
    let cuts = Vec::from_iter(cuts.iter().map(|cut| ahead.in_bytes(*cut)));
    let mut excerpt = feed::read_messages(rendering.bytes.chunks(100), range.start, &cuts)?;
    let in_entries =
        |end: Offset| range.start.advance(rendering.starts.partition_point(|at| range.start.advance(*at) < end));
    excerpt.end = in_entries(excerpt.end);
    for message in &mut excerpt.messages {
        message.offset = in_entries(message.offset);
    }
    Some(excerpt)
}

/// Whether a topic may have changed since a position. `shard` is that of this log.
pub(super) fn may_have_changed(env: &Env, data: &Data, shard: ReplId, topic: usize, since: LogPosition) -> bool {
    let lineage = data.lineage();
    let start = watch::start_of_search(since, shard, &lineage);
    let rendering = start.and_then(|start| Rendering::new(data, start..data.end(), &lineage, &env.clients));
    rendering.is_none_or(|rendering| watch::may_change(rendering.bytes.chunks(100), &[topic.to_string().as_bytes()]))
}
