//! The model of a server: its identity, its primary and its replication offset.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quorate_resp::Reply;
use quorate_stdx::{ReplId, Rng};

use crate::address::Addr;

use super::world::MS;

/// A server. Its role and its primary survive a crash, as if it had written them to its configuration file.
pub(crate) struct Server {
    pub(crate) addr: Addr,
    pub(crate) is_up: bool,
    /// Whether it lost power, so that its peers don't notice that their connections are gone.
    pub(crate) is_dark: bool,
    /// The process stands still until this time.
    pub(crate) frozen_until: u64,
    pub(crate) run_id: ReplId,
    pub(crate) follows: Option<Addr>,
    /// Whether the replication link to its primary is up.
    pub(crate) is_linked: bool,
    pub(crate) offset: u64,
    /// The replication id of its data.
    pub(crate) history: ReplId,
    /// Set if its data differ from the primary's: when this began, and until when its sync is delayed.
    pub(crate) foreign: Option<(u64, u64)>,
    pub(crate) priority: u32,
    pub(crate) down_since: u64,
    /// Whether it supports leases. `confirmed` has the end of each Sentinel's lease.
    pub(crate) has_lease: bool,
    pub(crate) confirmed: BTreeMap<String, u64>,
    /// The longest term that it has got, in microseconds, but at least that of a near Sentinel.
    pub(crate) term: u64,
    pub(crate) keys: Keys,
    /// It loads its files until this time.
    pub(crate) loads_until: u64,
    /// Whether it keeps its keys, and so has no link to its empty primary.
    pub(crate) refuses: bool,
}

/// Whether a server still has the keys after an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    Kept,
    /// It has started without keys, and has taken no write since.
    Lost,
}

/// The role change that a command has caused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turned {
    Leads,
    Follows,
}

/// Makes a replication id from a number.
pub(crate) fn history(number: u64) -> ReplId {
    ReplId::parse(format!("{number:040x}").as_bytes()).expect("40 digits are an id")
}

impl Server {
    pub(crate) fn new(addr: Addr, follows: Option<Addr>, priority: u32, rng: &mut Rng) -> Server {
        Server {
            addr,
            is_up: true,
            is_dark: false,
            frozen_until: 0,
            run_id: ReplId::random(rng),
            follows,
            is_linked: false,
            offset: 100,
            history: history(0),
            foreign: None,
            priority,
            down_since: 0,
            has_lease: false,
            confirmed: BTreeMap::new(),
            term: 100 * MS,
            keys: Keys::Kept,
            loads_until: 0,
            refuses: false,
        }
    }

    /// Handles TENURE CONFIRM.
    fn confirm(&mut self, now: u64, words: &[String]) -> Reply {
        let number = |index: usize| words[index].parse::<u64>().expect("a number");
        let (term, stamp) = (number(4) * MS, number(6));
        if self.follows.is_none() && stamp > 0 && stamp <= now {
            let until = self.confirmed.entry(words[2].clone()).or_default();
            *until = (*until).max(stamp + term);
            self.term = self.term.max(term);
        }
        Reply::Int(i64::try_from(now).expect("a moment"))
    }

    fn info(&self, now: u64, replicas: &[Addr]) -> String {
        let mut text = format!("# Server\r\nrun_id:{}\r\n# Replication\r\n", self.run_id);
        let offset = if now < self.loads_until { 0 } else { self.offset };
        text += &format!("master_replid:{}\r\nmaster_repl_offset:{offset}\r\n", self.history);
        text += match self.keys {
            _ if now < self.loads_until => "loading:1\r\n",
            Keys::Kept => "db0:keys=1,expires=0\r\n",
            Keys::Lost => "rdb_changes_since_last_save:0\r\nrdb_saves:0\r\n",
        };
        if self.refuses {
            text += "master_link_error:full resync refused\r\n";
        }
        if self.has_lease {
            text += "tenure:unwatched\r\n";
        }
        let written = match &self.follows {
            None => {
                let mut written = write!(text, "role:master\r\n");
                for (index, replica) in replicas.iter().enumerate() {
                    written = written.and(write!(
                        text,
                        "slave{index}:ip={},port={},state=online,offset=0,lag=0\r\n",
                        replica.host, replica.port
                    ));
                }
                written
            }
            Some(primary) => {
                let down = now.saturating_sub(self.down_since) / 1_000_000;
                let link = if self.is_linked {
                    "master_link_status:up\r\n".to_owned()
                } else {
                    format!("master_link_status:down\r\nmaster_link_down_since_seconds:{down}\r\n")
                };
                write!(
                    text,
                    "role:slave\r\nmaster_host:{}\r\nmaster_port:{}\r\n{link}slave_repl_offset:{}\r\nslave_priority:{}\r\n",
                    primary.host, primary.port, offset, self.priority
                )
            }
        };
        written.expect("a string takes everything");
        text
    }

    /// Answers a Sentinel's request, and returns the role change that it has caused.
    pub(crate) fn answer(&mut self, now: u64, words: &[String], replicas: &[Addr]) -> (Reply, Option<Turned>) {
        let simple = |text: &str| (Reply::Simple(text.as_bytes().to_vec()), None);
        match words[0].as_str() {
            "PING" | "SLAVEOF" | "EXEC" if now < self.loads_until => (Reply::Error(b"LOADING".to_vec()), None),
            "PING" => simple("PONG"),
            "INFO" => (Reply::Bulk(self.info(now, replicas).into_bytes()), None),
            "SLAVEOF" => {
                let to = (words[1] != "NO").then(|| Addr::new(words[1].clone(), words[2].parse().expect("a port")));
                if to == self.follows {
                    return simple("QUEUED");
                }
                let turned = if to.is_none() { Turned::Leads } else { Turned::Follows };
                self.confirmed.clear();
                (self.follows, self.is_linked, self.refuses, self.down_since) = (to, false, false, now);
                (Reply::Simple(b"QUEUED".to_vec()), Some(turned))
            }
            "EXEC" => (Reply::Array(vec![Reply::Simple(b"OK".to_vec())]), None),
            "PUBLISH" => (Reply::Int(1), None),
            "TENURE" => (self.confirm(now, words), None),
            _ => simple("OK"),
        }
    }
}
