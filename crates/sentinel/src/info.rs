//! Parses the reply to INFO: the identity of a server, its role, its replication offset and its replicas.

use std::time::Duration;

use quorate_stdx::{Addr, CopyEnd, Holding, Lineage, ReplId, Term, is_host};

use crate::timers::INFO_TIME_STEP;

/// Maximum length of the text in bytes.
const LENGTH_MAX: usize = 4 << 20;
/// Maximum number of replicas of one server.
const REPLICAS_MAX: usize = 1024;
/// The `replica-priority` of a server that reports none.
pub(crate) const DEFAULT_PRIORITY: u32 = 100;

/// The fields of INFO that a Sentinel uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Info {
    /// Changes with each restart. `None` for very old servers.
    pub run_id: Option<ReplId>,
    pub role: Role,
    /// The server that it followed before its promotion. Redis doesn't tell it.
    pub former_primary: Option<Addr>,
    /// The replication id of its data. `None` for servers before 4.0.
    pub history: Option<ReplId>,
    /// Bytes of the replication stream that it has written as a primary, or applied as a replica.
    pub offset: CopyEnd,
    /// The end of its own replication log in bytes. Before the first sync, a replica reports the end of its earlier
    /// history.
    pub log_end: CopyEnd,
    /// With `sync-replication`, clients may have seen all writes of its log before this offset. Otherwise 0.
    pub settled: CopyEnd,
    /// Whether it supports leases (`TENURE`).
    pub has_lease: bool,
    /// Whether a confirmation may name the number of its replicas.
    pub counts_replicas: bool,
    /// Whether it is known to save nothing to disk.
    pub is_memory_only: bool,
    /// Whether it loads its data. Then its offsets and its replication id are not final.
    pub is_loading: bool,
    /// Whether a FAILOVER is under way.
    pub is_failing_over: bool,
    pub has_keys: bool,
    /// Whether its disk hangs, or has failed so that a primary refuses writes.
    pub has_bad_disk: bool,
    /// `None` while it loads, and for servers before 4.0.
    pub lineage: Option<Lineage>,
    /// Whether it states that lineage itself. Otherwise it is inferred from its replication ids.
    pub states_lineage: bool,
    /// Whether it takes no writes until its Sentinels confirm it.
    pub awaits_lease: bool,
    /// With `sync-replication`, the id of its shard.
    pub shard: Option<ReplId>,
    /// Whether it is the elected leader of that shard.
    pub leads_shard: bool,
    /// Whether it is in the sync set and has lost no data, as far as it knows.
    pub is_member: bool,
    /// The term of the leader that has written its log, or 0. `None` for releases without terms.
    pub log_term: Option<u64>,
}

impl Info {
    pub(crate) fn holding(&self) -> Holding<'_> {
        let holding = Holding::of(self.lineage.as_ref());
        match (self.shard, self.log_term) {
            (Some(shard), Some(number @ 1..)) => holding.written_in(Term { shard, number }, self.log_end),
            _ => holding,
        }
    }

    /// Whether its dataset was never written.
    pub fn is_blank(&self) -> bool {
        self.lineage.as_ref().is_some_and(Lineage::is_blank)
    }
}

/// The role that a server reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    Primary {
        /// The addresses that its replicas announce.
        replicas: Vec<Addr>,
    },
    Replica(Following),
}

impl Default for Role {
    fn default() -> Role {
        Role::Primary { replicas: Vec::new() }
    }
}

/// The replication state of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Following {
    /// The address of its primary.
    pub of: Addr,
    /// Whether the replication link is up.
    pub is_linked: bool,
    /// Whether it keeps its data because the primary has lost them (`replica-refuse-empty-primary`).
    pub refuses: bool,
    /// How long the link has been down; `None` if this is unknown, or if the link was never up.
    pub down_for: Option<Duration>,
    /// The same without the error of rounding.
    pub down_for_at_least: Option<Duration>,
    /// `slave_priority`; 0 prevents a promotion.
    pub priority: u32,
    /// Whether clients may learn of this replica.
    pub is_announced: bool,
}

/// The reason why a text is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InfoError {
    /// It is longer than any valid text.
    #[error("the text is too long")]
    TooLong,
    /// The role is missing or unknown.
    #[error("the role is missing or unknown")]
    Role,
    /// The address of the primary is invalid.
    #[error("the address of the primary is invalid")]
    Address,
    /// A number is invalid.
    #[error("a field is not a valid number")]
    Number,
    /// It lists more than 1024 replicas.
    #[error("it lists more than 1024 replicas")]
    TooMany,
}

/// Parses the text of INFO, and ignores all fields that a Sentinel does not need.
///
/// # Errors
/// A field that a Sentinel needs is missing or invalid.
pub fn parse(text: &[u8]) -> Result<Info, InfoError> {
    if text.len() > LENGTH_MAX {
        return Err(InfoError::TooLong);
    }
    let text = String::from_utf8_lossy(text);
    let mut read = Fields::default();
    for (name, value) in quorate_stdx::info::fields(&text) {
        read.field(name.as_bytes(), value.as_bytes())?;
    }
    read.finish(Lineage::of_info_text(&text))
}

/// Reads `host:port`, or `[host]:port`.
fn address(text: &[u8]) -> Option<Addr> {
    Addr::parse(std::str::from_utf8(text).ok()?).filter(|addr| is_host(&addr.host))
}

/// The fields so far. Those beside `info` mean something only when the role is known.
#[derive(Default)]
struct Fields<'a> {
    info: Info,
    role: &'a [u8],
    primary_host: &'a [u8],
    primary_port: &'a [u8],
    is_linked: bool,
    refuses: bool,
    down_for: Option<Duration>,
    exactly_down_for: Option<Duration>,
    priority: Option<u32>,
    unannounced: bool,
    replica_offset: u64,
    log_end: u64,
    settled: u64,
    replicas: Vec<Addr>,
}

impl<'a> Fields<'a> {
    fn field(&mut self, name: &'a [u8], value: &'a [u8]) -> Result<(), InfoError> {
        let info = &mut self.info;
        match name {
            b"run_id" => info.run_id = ReplId::parse(value),
            b"role" => self.role = value,
            b"tenure" => {
                info.has_lease = true;
                info.awaits_lease = value == b"held";
            }
            b"lease_counts_replicas" => info.counts_replicas = value == b"1",
            b"memory_only" => info.is_memory_only = value == b"1",
            b"former_primary" => info.former_primary = address(value),
            b"lineage" => info.states_lineage = true,
            b"sync_repl_shard" => info.shard = ReplId::parse(value),
            b"sync_repl_wait_reason" => info.leads_shard = value == b"none" || value == b"lagging_member",
            b"loading" => info.is_loading = value == b"1",
            b"master_failover_state" => info.is_failing_over = value != b"no-failover",
            b"master_host" => self.primary_host = value,
            b"master_port" => self.primary_port = value,
            b"master_link_status" => self.is_linked = value == b"up",
            b"master_link_error" => self.refuses = value.starts_with(b"full resync refused"),
            b"disk_status" | b"aof_last_write_status" => info.has_bad_disk |= value != b"ok",
            b"writes_refused" => info.has_bad_disk |= value == b"1",
            [b'd', b'b', b'0'..=b'9', ..] => info.has_keys = true,
            // -1 means that the link was never up.
            b"master_link_down_since_seconds" => {
                let seconds: i64 = number(value)?;
                self.down_for = u64::try_from(seconds).ok().map(Duration::from_secs);
            }
            b"master_link_down_since_ms" => self.exactly_down_for = Some(Duration::from_millis(number(value)?)),
            b"sync_repl_log_term" => info.log_term = Some(number(value)?),
            b"sync_repl_complete" => info.is_member = value == b"1",
            b"slave_priority" => self.priority = Some(number(value)?),
            b"replica_announced" => self.unannounced = value == b"0",
            b"slave_repl_offset" => self.replica_offset = number(value)?,
            b"master_replid" => info.history = ReplId::parse(value),
            b"sync_repl_committed_offset" => self.settled = number(value)?,
            b"master_repl_offset" => self.log_end = number(value)?,
            [b's', b'l', b'a', b'v', b'e', digits @ ..]
                if !digits.is_empty() && digits.iter().all(u8::is_ascii_digit) =>
            {
                if self.replicas.len() == REPLICAS_MAX {
                    return Err(InfoError::TooMany);
                }
                // Skip a replica with an invalid address, but keep the rest of the text.
                if let Some(addr) = replica(value) {
                    self.replicas.push(addr);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(self, lineage: Option<Lineage>) -> Result<Info, InfoError> {
        let rounded_down = self.down_for.map(|time| time.saturating_sub(INFO_TIME_STEP));
        let role = match self.role {
            b"master" => Role::Primary { replicas: self.replicas },
            b"slave" => Role::Replica(Following {
                of: Addr::checked(self.primary_host, self.primary_port).ok_or(InfoError::Address)?,
                is_linked: self.is_linked,
                refuses: self.refuses && !self.is_linked,
                down_for: self.down_for.filter(|_| !self.is_linked),
                down_for_at_least: self.exactly_down_for.or(rounded_down),
                priority: self.priority.unwrap_or(DEFAULT_PRIORITY),
                is_announced: !self.unannounced,
            }),
            _ => return Err(InfoError::Role),
        };
        let offset = if matches!(role, Role::Primary { .. }) { self.log_end } else { self.replica_offset };
        Ok(Info {
            role,
            offset: CopyEnd::new(offset),
            log_end: CopyEnd::new(self.log_end),
            settled: CopyEnd::new(self.settled.min(self.log_end)),
            lineage,
            ..self.info
        })
    }
}

/// Parses the address in `ip=..,port=..,state=..`, or in `ip,port,state` from very old servers.
fn replica(value: &[u8]) -> Option<Addr> {
    let parts: Vec<&[u8]> = value.split(|&byte| byte == b',').collect();
    let named = |name: &[u8]| parts.iter().find_map(|part| part.strip_prefix(name));
    match (named(b"ip="), named(b"port=")) {
        (Some(ip), Some(port)) => Addr::checked(ip, port),
        _ => Addr::checked(parts.first()?, parts.get(1)?),
    }
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Result<T, InfoError> {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(InfoError::Number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ID: &str = "0123456789012345678901234567890123456789";

    #[test]
    fn a_primary_is_blank_only_without_keys_changes_and_saves() {
        let is_blank = |lines: &str| {
            parse(format!("role:master\r\nmaster_replid:{:040}\r\nmaster_repl_offset:0\r\n{lines}", 1).as_bytes())
                .unwrap()
                .is_blank()
        };
        assert!(is_blank("rdb_changes_since_last_save:0\r\nrdb_saves:0\r\n"));
        assert!(!is_blank("rdb_changes_since_last_save:0\r\nrdb_saves:0\r\ndb12:keys=1,expires=0\r\n"));
        assert!(!is_blank("rdb_changes_since_last_save:2\r\nrdb_saves:0\r\n"));
        assert!(!is_blank("rdb_changes_since_last_save:0\r\nrdb_saves:1\r\n"));
        assert!(!is_blank("rdb_changes_since_last_save:0\r\n"));
    }

    #[test]
    fn a_primary_names_its_replicas() {
        let text = format!(
            "# Server\r\nrun_id:{ID}\r\n# Replication\r\nrole:master\r\nconnected_slaves:2\r\n\
             slave0:ip=10.0.0.2,port=6380,state=online,offset=5,lag=0\r\nslave1:10.0.0.3,6381,online\r\n\
             slave2:ip=,port=0,state=wait\r\nmaster_repl_offset:77\r\n"
        );
        let info = parse(text.as_bytes()).unwrap();
        let replicas = vec![Addr::new("10.0.0.2", 6380), Addr::new("10.0.0.3", 6381)];
        assert_eq!(info.role, Role::Primary { replicas });
        assert_eq!((info.offset, info.run_id), (CopyEnd::new(77), ReplId::parse(ID.as_bytes())));
    }

    #[test]
    fn a_replica_tells_whom_it_follows_and_how_far() {
        let text = b"role:slave\nmaster_host:h\nmaster_port:6379\nmaster_link_status:down\n\
            master_link_down_since_seconds:7\nslave_priority:0\nreplica_announced:0\nslave_repl_offset:9\n\
            master_replid:0123456789012345678901234567890123456789\nmaster_repl_offset:12\n";
        let following = Following {
            refuses: false,
            of: Addr::new("h", 6379),
            is_linked: false,
            down_for: Some(Duration::from_secs(7)),
            down_for_at_least: Some(Duration::from_secs(6)),
            priority: 0,
            is_announced: false,
        };
        let role = Role::Replica(following);
        let history = ReplId::parse(ID.as_bytes());
        let lineage = Lineage::of_file(None, history.map(|id| (id, quorate_stdx::Offset(12))), false).into();
        let expected =
            Info { role, history, offset: CopyEnd::new(9), log_end: CopyEnd::new(12), lineage, ..Info::default() };
        assert_eq!(parse(text), Ok(expected));
        let busy = parse(b"loading:1\nrole:master\nmaster_failover_state:waiting-for-sync\n");
        assert!(busy.is_ok_and(|info| info.is_loading && info.is_failing_over));
        let durable = parse(b"role:master\nmaster_repl_offset:9\nsync_repl_committed_offset:7\n").unwrap();
        assert_eq!(durable.settled, CopyEnd::new(7));
        assert!(parse(b"role:master\ntenure:unwatched\n").is_ok_and(|info| info.has_lease));
    }

    #[test]
    fn hostile_texts_are_refused() {
        assert_eq!(parse(b""), Err(InfoError::Role));
        assert_eq!(parse(b"role:emperor\n"), Err(InfoError::Role));
        assert_eq!(parse(b"role:slave\nmaster_host:a\nmaster_port:99999\n"), Err(InfoError::Address));
        assert_eq!(parse(b"role:slave\nmaster_host:a b\nmaster_port:1\n"), Err(InfoError::Address));
        assert_eq!(parse(b"role:master\nmaster_repl_offset:-1\n"), Err(InfoError::Number));
        assert_eq!(parse(b"slave_priority:99999999999\n"), Err(InfoError::Number));
        let crowd: String = (0..2000).map(|n| format!("slave{n}:ip=1.1.1.1,port=1\n")).collect();
        assert_eq!(parse(crowd.as_bytes()), Err(InfoError::TooMany));
        assert_eq!(parse(&vec![b'x'; LENGTH_MAX + 1]), Err(InfoError::TooLong));
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(
            lines in prop::collection::vec((prop::sample::select(vec![
                "role", "run_id", "slave0", "master_host", "master_port", "slave_priority", "slave_repl_offset", "x",
            ]), prop::collection::vec(any::<u8>(), 0..20)), 0..12)
        ) {
            let mut text = Vec::new();
            for (name, value) in lines {
                text.extend(name.bytes().chain(*b":").chain(value).chain(*b"\n"));
            }
            let _ = parse(&text);
        }
    }
}
