//! Encodes and decodes the texts of the replication link: the requests and the replies.
//!
//! Only this file knows the formats of PSYNC and its replies. It makes no decisions. Invalid text becomes
//! [`Reply::Other`] or an error value, never a panic.

use std::time::Duration;

use quorate_stdx::{Lineage, Offset, ReplId, auth_request};

use crate::{AskedId, Psync, Secret};

/// A request from a replica to its primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// `PING`
    Ping,
    /// `AUTH [user] password`
    Auth {
        /// `None` stands for the default user.
        user: Option<String>,
        password: Secret,
    },
    /// `REPLCONF listening-port`
    ListeningPort(u16),
    /// `REPLCONF ip-address`
    IpAddress(String),
    /// `REPLCONF capa eof capa psync2 capa clock`
    Capabilities,
    /// `REPLCONF version`
    Version(String),
    /// `REPLCONF sync-member ... sync-shard ... capa sync-disk`
    Member(ReplId, Option<ReplId>),
    /// `REPLCONF cluster-primary`
    ClusterPrimary(ReplId),
    /// `INFO`, which shows the origin of the primary's data.
    Info,
    /// `PSYNC id next [FAILOVER]`
    Psync {
        /// Our history, and the number of its bytes that we hold; `None` sends `? -1`.
        from: Option<(ReplId, Offset)>,
        /// We step down, and the receiver takes over.
        failover: bool,
    },
    /// `PSYNC id next REWIND id offset`. Other servers and earlier releases ignore the offer.
    PsyncOrRewind {
        from: (ReplId, Offset),
        /// The primary's history, and the number of its bytes that we hold after the rewind.
        to: (ReplId, Offset),
    },
    /// `SYNC`, for primaries that know no PSYNC.
    Sync,
    /// `REPLCONF ACK offset [FACK offset]`. It has no reply.
    Ack {
        /// End of the applied stream.
        applied: Offset,
        /// End of the stream on disk.
        fsynced: Option<Offset>,
    },
    /// A line feed, sent while we load. It has no reply.
    KeepAlive,
}

/// The last words of an acknowledgement from a replica whose disk is full. Other primaries ignore an unknown capability.
pub const DISK_FULL: [&str; 2] = ["capa", "disk-full"];

impl Request {
    /// Appends the encoded request to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_with(&[], out);
    }

    /// The same with further words, such as [`DISK_FULL`].
    pub fn encode_with(&self, last_words: &[&str], out: &mut Vec<u8>) {
        let mut words = |words: &[&str]| {
            out.extend_from_slice(format!("*{}\r\n", words.len() + last_words.len()).as_bytes());
            for word in words.iter().chain(last_words) {
                out.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
            }
        };
        match self {
            Request::Ping => words(&["PING"]),
            Request::Auth { user, password } => words(&auth_request(user.as_deref(), password.0.as_str())),
            Request::ListeningPort(port) => words(&["REPLCONF", "listening-port", &port.to_string()]),
            Request::IpAddress(ip) => words(&["REPLCONF", "ip-address", ip]),
            Request::Capabilities => words(&["REPLCONF", "capa", "eof", "capa", "psync2", "capa", "clock"]),
            Request::Version(version) => words(&["REPLCONF", "version", version]),
            Request::Member(id, None) => words(&["REPLCONF", "sync-member", id.as_str(), "capa", "sync-disk"]),
            Request::Member(id, Some(shard)) => {
                words(&["REPLCONF", "sync-member", id.as_str(), "sync-shard", shard.as_str(), "capa", "sync-disk"]);
            }
            Request::ClusterPrimary(id) => words(&["REPLCONF", "cluster-primary", id.as_str()]),
            Request::Info => words(&["INFO"]),
            Request::Psync { from, failover } => {
                let (id, next) = match from {
                    Some((id, held)) => (id.to_string(), held.advance(1).to_string()),
                    None => ("?".into(), "-1".into()),
                };
                if *failover {
                    words(&["PSYNC", &id, &next, "FAILOVER"]);
                } else {
                    words(&["PSYNC", &id, &next]);
                }
            }
            Request::PsyncOrRewind { from: (id, held), to: (their_id, to) } => {
                let next = held.advance(1).to_string();
                words(&["PSYNC", id.as_str(), &next, "REWIND", their_id.as_str(), &to.to_string()]);
            }
            Request::Sync => out.extend_from_slice(b"SYNC\r\n"),
            Request::Ack { applied, fsynced: None } => words(&["REPLCONF", "ACK", &applied.to_string()]),
            Request::Ack { applied, fsynced: Some(fsynced) } => {
                words(&["REPLCONF", "ACK", &applied.to_string(), "FACK", &fsynced.to_string()]);
            }
            Request::KeepAlive => out.push(b'\n'),
        }
    }
}

impl Psync {
    /// Parses the arguments after the word PSYNC. `None` if the offset is not a number; the reply is then the usual
    /// integer error. A third argument other than FAILOVER and REWIND is ignored.
    pub fn parse(id: &[u8], next: &[u8], rest: &[&[u8]]) -> Option<Psync> {
        let next = std::str::from_utf8(next).ok()?.parse().ok()?;
        let id = match id {
            b"?" => AskedId::Unknown,
            _ => parse_id(id).map_or(AskedId::Strange, AskedId::Id),
        };
        let failover = rest.first().is_some_and(|word| word.eq_ignore_ascii_case(b"FAILOVER"));
        Some(Psync { id, next, failover, rewind: parse_rewind(rest) })
    }
}

fn parse_rewind(words: &[&[u8]]) -> Option<(ReplId, Offset)> {
    let [b"REWIND", id, to] = words else { return None };
    Some((parse_id(id)?, Offset(std::str::from_utf8(to).ok()?.parse().ok()?)))
}

/// Accepts upper-case digits too. Our own ids are in lower case.
fn parse_id(text: &[u8]) -> Option<ReplId> {
    ReplId::parse(&text.to_ascii_lowercase())
}

/// The end of a snapshot on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// `$<bytes>`: it ends after this number of bytes.
    Length(u64),
    /// `$EOF:<mark>`: these 40 bytes follow it.
    Mark([u8; 40]),
}

impl Framing {
    /// The line before the snapshot, without its CRLF.
    pub fn line(&self) -> String {
        match self {
            Framing::Length(bytes) => format!("${bytes}"),
            Framing::Mark(mark) => format!("$EOF:{}", String::from_utf8_lossy(mark)),
        }
    }
}

/// `+FULLRESYNC`, without its CRLF. A snapshot follows, and then the stream from `at` on.
pub fn full_resync_line(id: ReplId, at: Offset) -> String {
    format!("+FULLRESYNC {id} {at}")
}

/// `+CONTINUE`, without its CRLF. The stream follows. The id is for replicas that announced `capa psync2`.
pub fn continue_line(id: Option<ReplId>) -> String {
    match id {
        Some(id) => format!("+CONTINUE {id}"),
        None => "+CONTINUE".into(),
    }
}

/// A primary's reply in the handshake: a line, or the result of INFO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// `+text`
    Status(String),
    /// `-text`
    Error(String),
    /// An empty line: the primary is alive, but its reply takes time.
    KeepAlive,
    /// The line before a snapshot.
    Snapshot(Framing),
    /// The reply to [`Request::Info`].
    Info(Origin),
    /// Anything else.
    Other(String),
}

impl Reply {
    /// Parses one line, with or without its line ending.
    pub fn parse(line: &[u8]) -> Reply {
        let line = line.trim_ascii_end();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match line {
            [] => Reply::KeepAlive,
            [b'+', rest @ ..] => Reply::Status(text(rest)),
            [b'-', rest @ ..] => Reply::Error(text(rest)),
            [b'$', rest @ ..] => match framing(rest) {
                Some(framing) => Reply::Snapshot(framing),
                None => Reply::Other(text(line)),
            },
            _ => Reply::Other(text(line)),
        }
    }
}

fn framing(text: &[u8]) -> Option<Framing> {
    if let Some(mark) = text.strip_prefix(b"EOF:") {
        return Some(Framing::Mark(mark.try_into().ok()?));
    }
    std::str::from_utf8(text).ok()?.parse().ok().map(Framing::Length)
}

/// The error for a PSYNC whose snapshot might replace the last copy of acknowledged writes.
pub const KEEP_YOUR_DATA: &str = "NOMASTERLINK This server can't replace the data of a member of the sync set now";

/// The error for a PSYNC with the id of another server of the sync set.
pub const DUPLICATE_MEMBER: &str = "NOMASTERLINK Another server has the id of this replica, so its folder is a copy. Stop \
                                    it, and delete its sync-set.conf";

/// The error of a leader for a PSYNC from another shard.
pub const OTHER_SHARD: &str =
    "NOMASTERLINK This replica has the data of another shard. Give them up with SYNCSET LEAVE";

/// The meaning of a reply to PSYNC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PsyncReply {
    /// A snapshot follows. It holds history `id` up to `at`.
    FullResync {
        id: ReplId,
        /// Number of bytes of the history that the snapshot covers.
        at: Offset,
    },
    /// The stream follows.
    Continue {
        /// The id of the history, if the reply names it. It may be a new one.
        id: Option<ReplId>,
    },
    /// The primary accepts our offer to rewind.
    Rewind,
    /// Try again later. The primary is loading, or has no link to its own primary.
    Later,
    /// The reply is invalid.
    Malformed,
    /// The primary doesn't know PSYNC, or doesn't allow it.
    Unsupported,
}

impl PsyncReply {
    pub fn parse(reply: &Reply) -> PsyncReply {
        match reply {
            Reply::Status(text) => {
                let mut words = text.split_ascii_whitespace();
                let word = words.next().unwrap_or_default();
                let id_word = words.next();
                let id = id_word.and_then(|word| parse_id(word.as_bytes()));
                let at = words.next().and_then(|word| word.parse().ok()).map(Offset);
                match (word, id, at) {
                    ("FULLRESYNC", Some(id), Some(at)) => PsyncReply::FullResync { id, at },
                    ("FULLRESYNC", _, _) => PsyncReply::Malformed,
                    ("CONTINUE", None, _) if id_word.is_some() => PsyncReply::Malformed,
                    ("CONTINUE", id, _) => PsyncReply::Continue { id },
                    _ => PsyncReply::Unsupported,
                }
            }
            Reply::Error(text) if text.starts_with("NOMASTERLINK") || text.starts_with("LOADING") => PsyncReply::Later,
            Reply::Error(text) if text.starts_with("REWIND") => PsyncReply::Rewind,
            _ => PsyncReply::Unsupported,
        }
    }
}

/// The origin of a primary's data, as its INFO shows it. Missing fields are unknown.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Origin {
    /// `uptime_in_seconds`. It is the difference of truncated times, so it may be up to a second too long.
    pub uptime: Option<Duration>,
    pub started: Started,
    /// `run_id`, which is new for each process.
    pub run: Option<ReplId>,
    /// It is known to run without `sync-replication`.
    pub is_plain: bool,
    /// It takes no writes until its Sentinels confirm it.
    pub awaits_sentinels: bool,
    pub lineage: Option<Lineage>,
    /// The id of its durable shard.
    pub shard: Option<ReplId>,
    /// The membership by which it leads that shard, as a text for the sync set.
    pub membership: Option<Box<str>>,
    /// Our own sync set knows a membership that this one has passed over.
    pub is_outdated: bool,
}

/// The data that a process had when it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Started {
    /// It has loaded keys, at its start or later.
    WithData,
    /// It has no append-only file, and has loaded no keys.
    Empty,
    /// INFO doesn't show it.
    #[default]
    Unknown,
}

impl Origin {
    /// Parses the text of INFO. Keys from an append-only file without a snapshot don't count as loaded. So a count of
    /// zero only means something if there is no such file.
    pub fn parse(info: &[u8]) -> Origin {
        let info = String::from_utf8_lossy(info);
        let text = |name: &str| quorate_stdx::info::field(&info, name);
        let field = |name: &str| text(name)?.parse::<u64>().ok();
        let started = match (field("rdb_last_load_keys_loaded"), field("aof_enabled")) {
            (Some(0), Some(0)) => Started::Empty,
            (Some(keys), _) if keys > 0 => Started::WithData,
            _ => Started::Unknown,
        };
        let run = text("run_id").and_then(|id| ReplId::parse(id.as_bytes()));
        let is_plain = text("role").is_some() && text("sync_repl_wait_reason").is_none();
        let awaits_sentinels = text("tenure") == Some("held");
        let lineage = Lineage::of_info_text(&info);
        let uptime = field("uptime_in_seconds").map(Duration::from_secs);
        let shard = text("sync_repl_shard").and_then(|id| ReplId::parse(id.as_bytes()));
        let membership = text("sync_repl_roster").map(Box::from);
        Origin { uptime, started, run, is_plain, awaits_sentinels, lineage, shard, membership, is_outdated: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::tests::id;

    #[test]
    fn requests_are_written_as_a_real_replica_writes_them() {
        let a = "a".repeat(40);
        let auth = |user: Option<&str>| Request::Auth { user: user.map(Into::into), password: Secret("pw".into()) };
        let table = [
            (Request::Ping, "PING".to_string()),
            (auth(None), "AUTH pw".into()),
            (auth(Some("u")), "AUTH u pw".into()),
            (Request::ListeningPort(1234), "REPLCONF listening-port 1234".into()),
            (Request::IpAddress("9.9.9.9".into()), "REPLCONF ip-address 9.9.9.9".into()),
            (Request::Capabilities, "REPLCONF capa eof capa psync2 capa clock".into()),
            (Request::Member(id(b'a'), None), format!("REPLCONF sync-member {a} capa sync-disk")),
            (
                Request::Member(id(b'a'), Some(id(b'a'))),
                format!("REPLCONF sync-member {a} sync-shard {a} capa sync-disk"),
            ),
            (Request::ClusterPrimary(id(b'a')), format!("REPLCONF cluster-primary {a}")),
            (Request::Psync { from: None, failover: false }, "PSYNC ? -1".into()),
            (Request::Psync { from: Some((id(b'a'), Offset(50))), failover: true }, format!("PSYNC {a} 51 FAILOVER")),
            (Request::Ack { applied: Offset(7), fsynced: None }, "REPLCONF ACK 7".into()),
            (Request::Ack { applied: Offset(7), fsynced: Some(Offset(3)) }, "REPLCONF ACK 7 FACK 3".into()),
        ];
        for (request, expected) in table {
            let mut out = Vec::new();
            request.encode(&mut out);
            let text = String::from_utf8(out).unwrap();
            let words: Vec<&str> = text.split("\r\n").filter(|word| !word.is_empty()).collect();
            assert_eq!(words[0], format!("*{}", words.len() / 2));
            assert!(words[1..].chunks(2).all(|pair| pair[0] == format!("${}", pair[1].len())), "{text}");
            let payload: Vec<&str> = words[2..].iter().step_by(2).copied().collect();
            assert_eq!(payload.join(" "), expected);
        }
    }

    #[test]
    fn the_password_is_not_shown() {
        let auth = Request::Auth { user: None, password: Secret("hunter2".into()) };
        assert!(!format!("{auth:?}").contains("hunter2"));
    }

    #[test]
    fn what_psync_writes_psync_reads() {
        let upper = "A".repeat(40);
        let psync = Psync::parse(upper.as_bytes(), b"51", &[b"failover"]).unwrap();
        assert_eq!(psync, Psync { id: AskedId::Id(id(b'a')), next: 51, failover: true, rewind: None });
        assert_eq!(
            Psync::parse(b"?", b"-1", &[b"BAR"]),
            Some(Psync { id: AskedId::Unknown, next: -1, failover: false, rewind: None })
        );
        assert_eq!(Psync::parse(b"xyz", b"1", &[]).unwrap().id, AskedId::Strange);
        assert_eq!(Psync::parse(b"?", b"1x", &[]), None);
    }

    #[test]
    fn each_answer_to_psync_is_understood() {
        use PsyncReply::*;
        let a = "a".repeat(40);
        let table = [
            (full_resync_line(id(b'a'), Offset(14)), FullResync { id: id(b'a'), at: Offset(14) }),
            (continue_line(None), Continue { id: None }),
            (continue_line(Some(id(b'b'))), Continue { id: Some(id(b'b')) }),
            (format!("+FULLRESYNC {a}"), Malformed),
            (format!("+FULLRESYNC {a} -1"), Malformed),
            ("+FULLRESYNC bad 14".into(), Malformed),
            ("+CONTINUE bad".into(), Malformed),
            ("-NOMASTERLINK Can't SYNC while not connected with my master".into(), Later),
            ("-LOADING Redis is loading the dataset in memory".into(), Later),
            ("-ERR unknown command".into(), Unsupported),
            ("-NOAUTH Authentication required.".into(), Unsupported),
            ("+WHAT".into(), Unsupported),
            ("!".into(), Unsupported),
        ];
        for (line, expected) in table {
            assert_eq!(PsyncReply::parse(&Reply::parse(line.as_bytes())), expected, "{line}");
        }
    }

    #[test]
    fn the_line_in_front_of_a_snapshot_is_read_as_it_is_written() {
        for framing in [Framing::Length(0), Framing::Length(1 << 40), Framing::Mark([b'f'; 40])] {
            assert_eq!(Reply::parse(format!("{}\r\n", framing.line()).as_bytes()), Reply::Snapshot(framing));
        }
        assert_eq!(Reply::parse(b"\n"), Reply::KeepAlive);
        assert_eq!(Reply::parse(b"$-1\r\n"), Reply::Other("$-1".into()));
        assert_eq!(Reply::parse(b"$EOF:short\r\n"), Reply::Other("$EOF:short".into()));
    }

    #[test]
    fn info_tells_how_a_primary_started() {
        let origin = |text: &str| Origin::parse(text.as_bytes());
        let seconds = |n| Some(Duration::from_secs(n));
        let table = [
            ("uptime_in_seconds:3\r\naof_enabled:0\r\nrdb_last_load_keys_loaded:0\r\n", seconds(3), Started::Empty),
            ("uptime_in_seconds:3\r\naof_enabled:1\r\nrdb_last_load_keys_loaded:0\r\n", seconds(3), Started::Unknown),
            ("aof_enabled:1\r\nrdb_last_load_keys_loaded:6\r\n", None, Started::WithData),
            ("uptime_in_seconds:x\r\nrdb_last_load_keys_loaded_too:6\r\n", None, Started::Unknown),
        ];
        for (text, uptime, started) in table {
            assert_eq!(origin(text), Origin { uptime, started, ..Origin::default() }, "{text}");
        }
        assert_eq!(origin(&format!("run_id:{}\r\n", id(b'7'))).run, Some(id(b'7')));
        assert_eq!(origin("run_id:7\r\n").run, None);
    }
}
