//! Renders a backlog in RESP for the search. The world's offsets count entries, and those of the search count bytes.

use quorate_resp::encode_request;
use quorate_route::{Inquiry, Verdict};
use quorate_stdx::{Lineage, Offset};

use crate::env::Env;
use crate::plain::clients::Clients;
use crate::plain::mistake::Mistake;
use crate::server::data::{Data, Entry};

const WRITE: &[&str] = &["INCR", "key"];

struct Rendering {
    /// The same in both units: each entry outside of the backlog counts as one byte.
    start: Offset,
    bytes: Vec<u8>,
    /// The index of each entry's first byte.
    starts: Vec<usize>,
}

impl Rendering {
    fn new(data: &Data, lineage: &Lineage, clients: &Clients) -> Option<Rendering> {
        let log = data.log.as_ref()?;
        let start = data.backlog()?.start;
        let mut bytes = Vec::new();
        let mut starts = Vec::new();
        for (entry, _) in &log.entries[(start.0 - log.start.0) as usize..] {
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
                    let requests: &[&[&str]] = match entry {
                        Entry::Set(key) if clients.is_transaction(*key) => &[&["MULTI"], WRITE, WRITE, &["EXEC"]],
                        _ => &[WRITE],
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

pub(super) fn search(env: &mut Env, data: &Data, mut inquiry: Inquiry) -> Vec<Verdict> {
    let lineage = data.lineage();
    let rendering = Rendering::new(data, &lineage, &env.clients).expect("a durable primary has a log");
    let mut in_bytes = Lineage::default();
    for (id, mut end) in lineage.branch_ends() {
        if id == inquiry.from.branch && is_torn_at(data, end) {
            env.note(|| "searches a branch that ends with a record".to_owned());
        }
        if Mistake::NoBranchRule.is_in(env.bug) {
            end = data.end();
        }
        in_bytes.begin(id, Offset(0));
        in_bytes.advance(rendering.in_bytes(end), Offset(0));
    }
    inquiry.from.offset = rendering.in_bytes(Offset(inquiry.from.offset)).0;
    if Mistake::NoCoverageRule.is_in(env.bug) {
        inquiry.from.offset = inquiry.from.offset.max(rendering.start.0);
    }
    let piece_len = 1 + env.dice.below(200) as usize;
    inquiry.search(&in_bytes, |from| {
        let skipped = from.0.checked_sub(rendering.start.0)?;
        Some(rendering.bytes.get(skipped as usize..)?.chunks(piece_len))
    })
}

fn is_torn_at(data: &Data, end: Offset) -> bool {
    let Some(log) = data.log.as_ref().filter(|log| log.start < end && end < data.end()) else { return false };
    matches!(log.entries[(end.0 - log.start.0 - 1) as usize], (Entry::Record(_), _))
}
