//! The question of SYNCSET LOCATE and its answers, as words with spaces between them.

use std::time::Duration;

use quorate_cluster::{Cluster, NodeId};
use quorate_stdx::{Addr, ReplId};
use quorate_syncset::View;

/// A process has an ID as a node or a Sentinel, and one as a voter of sync sets.
const IDS_MAX: usize = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    pub(super) run: u64,
    pub ids: Vec<String>,
}

/// The place at which a peer knows an ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub addr: Addr,
    /// The peer gets answers from there.
    pub is_reached: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The address leads to the process that asks.
    Myself,
    /// Another process has one of the IDs. `None` while it is no member.
    Holder {
        member_for: Option<Duration>,
    },
    /// A process with other IDs. `was_copied` means that it has lately met a copy of itself.
    Other {
        record: Option<Record>,
        was_copied: bool,
    },
    /// The address has accepted the connection, and has not answered in time.
    Mute,
    Absent,
}

impl Question {
    pub fn to_text(&self) -> String {
        format!("{} {}", self.run, self.ids.join(" "))
    }

    pub fn parse(text: &str) -> Option<Question> {
        let mut words = text.split(' ');
        let run = words.next()?.parse().ok()?;
        Some(Question { run, ids: words.take(IDS_MAX).map(str::to_owned).collect() })
    }

    /// The place at which a server knows the process that asks. `linked` are the members with a working replication link to it.
    pub fn record(&self, cluster: Option<&Cluster>, sync_set: Option<&View>, linked: &[ReplId]) -> Option<Record> {
        let place = |id: &String| cluster?.place_of(NodeId::parse(id.as_bytes())?);
        if let Some((addr, is_reached)) = self.ids.iter().find_map(place) {
            return Some(Record { addr, is_reached });
        }
        let voter = sync_set?.voters.iter().find(|voter| self.ids.iter().any(|id| id == voter.id.as_str()))?;
        Some(Record { addr: voter.addr.clone(), is_reached: linked.contains(&voter.id) })
    }
}

impl Answer {
    /// Any process that knows nothing of the IDs, such as Redis or an earlier release.
    pub const STRANGER: Answer = Answer::Other { record: None, was_copied: false };

    pub fn to_text(&self) -> String {
        match self {
            Answer::Myself => "myself".to_owned(),
            Answer::Holder { member_for: None } => "holder".to_owned(),
            Answer::Holder { member_for: Some(time) } => format!("holder {}", time.as_micros()),
            Answer::Other { record: Some(Record { addr, is_reached }), was_copied } => {
                format!("known {} {} {is_reached} {was_copied}", addr.host, addr.port)
            }
            Answer::Other { record: None, was_copied } => format!("unknown {was_copied}"),
            Answer::Mute | Answer::Absent => String::new(),
        }
    }

    pub fn parse(text: &str) -> Option<Answer> {
        Some(match Vec::from_iter(text.split(' '))[..] {
            ["myself"] => Answer::Myself,
            ["holder"] => Answer::Holder { member_for: None },
            ["holder", time] => Answer::Holder { member_for: Some(Duration::from_micros(time.parse().ok()?)) },
            ["known", host, port, is_reached, was_copied] if host.bytes().all(|byte| byte.is_ascii_graphic()) => {
                let record = Record { addr: Addr::new(host, port.parse().ok()?), is_reached: is_reached.parse().ok()? };
                Answer::Other { record: Some(record), was_copied: was_copied.parse().ok()? }
            }
            ["unknown", was_copied] => Answer::Other { record: None, was_copied: was_copied.parse().ok()? },
            _ => return None,
        })
    }
}
