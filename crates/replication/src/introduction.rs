//! REPLCONF: the options that a replica sends before PSYNC, and its later acknowledgements.
//!
//! Each connection has one [`Introduction`], which collects the options of its REPLCONFs. PSYNC or SYNC passes it to
//! the machine. Later REPLCONFs of the connection are acknowledgements ([`Replconf::Acked`]).
//!
//! ```text
//! REPLCONF (option value)*
//!   listening-port <n>      ip-address <text, 255 bytes at most>     version <text>
//!   capa eof|psync2|...     rdb-only 0|1                             rdb-filter-only "[functions]"
//!   sync-member <id>        sync-shard <id>
//!   ack <offset> [fack <offset>]          getack *
//! ```
//!
//! Options that only Valkey's replicas send are accepted and ignored. Other unknown options are an error, which
//! replicas tolerate.
//!
//! `version` and `capa` also tell which snapshots the replica can read ([`Format`]).

use quorate_stdx::{Offset, ReplId};

/// Maximum length of `ip-address` in bytes.
const ADDRESS_MAX: usize = 255;

/// The parts of the dataset that a snapshot must contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Filter {
    pub keys: bool,
    /// The function libraries.
    pub functions: bool,
}

impl Filter {
    pub const ALL: Filter = Filter { keys: true, functions: true };
}

impl Default for Filter {
    fn default() -> Filter {
        Filter::ALL
    }
}

/// The newest format of snapshots that a replica can read, named by the first server that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Replicas of Redis before 8.0 don't identify themselves.
    Redis70,
    /// For Valkey 8, and for replicas of ours that don't know the format of Valkey 9.
    Redis72,
    /// For Redis 8, and for our own replicas and recorders.
    Redis74,
    Valkey90,
}

/// The snapshot that a replica wants. Replicas share a snapshot only if they want the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    pub filter: Filter,
    pub format: Format,
}

/// The options that a replica has sent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Introduction {
    /// The port that it announces; 0 if there is none.
    pub port: u16,
    /// The address that it announces; `None` stands for the address from which it connects.
    pub ip: Option<String>,
    /// `capa eof`: it can read a snapshot of unknown length.
    pub eof: bool,
    /// `capa psync2`: it understands `+CONTINUE` with a new id.
    pub psync2: bool,
    /// `capa rdb-channel-repl`: it can receive a snapshot on a second connection, which we don't offer. Only Redis 8.0
    /// and later announce this.
    pub rdb_channel: bool,
    /// The version that it announces. Redis' replicas announce none.
    pub version: Option<String>,
    /// Its id in the sync set. Only servers of ours with `sync-replication` announce one.
    pub member: Option<ReplId>,
    /// The shard whose data it has.
    pub shard: Option<ReplId>,
    /// `capa sync-disk`: with `appendfsync always`, it acknowledges only what its disk has.
    pub sync_disk: bool,
    /// `capa clock`: it is a server of ours that reads all types of streams.
    pub has_clock: bool,
    /// It has asked for our ID in the cluster, as only nodes of ours do.
    pub names_node: bool,
    /// `capa journal`: it records the stream for a backup or a standby. It can't take our place, so it counts as no replica.
    pub is_recorder: bool,
    /// It wants no stream after the snapshot.
    pub rdb_only: bool,
    /// The parts of the dataset that it wants.
    pub filter: Filter,
}

/// The kind of a REPLCONF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replconf {
    /// It contained options. The reply is `+OK`.
    Introduced,
    /// It was an acknowledgement, which has no reply.
    Acked {
        /// End of the applied stream.
        applied: Offset,
        /// End of the stream on the replica's disk; `None` without an append-only file.
        fsynced: Option<Offset>,
    },
    /// Our primary requests an acknowledgement. There is no other reply.
    AckWanted,
}

impl Introduction {
    /// Takes the arguments after the word REPLCONF. Options before an invalid one take effect.
    ///
    /// # Errors
    /// The error line without the leading `-`.
    pub fn replconf(&mut self, args: &[&[u8]]) -> Result<Replconf, String> {
        let (pairs, []) = args.as_chunks::<2>() else { return Err("ERR syntax error".into()) };
        let mut kind = Replconf::Introduced;
        for [option, value] in pairs {
            match option.to_ascii_lowercase().as_slice() {
                b"listening-port" => self.port = u16::try_from(number(value)?).unwrap_or(0),
                b"ip-address" if value.len() > ADDRESS_MAX => {
                    let bytes = value.len();
                    return Err(format!(
                        "ERR REPLCONF ip-address provided by replica instance is too long: {bytes} bytes"
                    ));
                }
                b"ip-address" => self.ip = if value.is_empty() { None } else { Some(text(value)) },
                b"capa" if value.eq_ignore_ascii_case(b"eof") => self.eof = true,
                b"capa" if value.eq_ignore_ascii_case(b"psync2") => self.psync2 = true,
                b"capa" if value.eq_ignore_ascii_case(b"rdb-channel-repl") => self.rdb_channel = true,
                b"capa" if value.eq_ignore_ascii_case(b"sync-disk") => self.sync_disk = true,
                b"capa" if value.eq_ignore_ascii_case(b"journal") => self.is_recorder = true,
                b"capa" if value.eq_ignore_ascii_case(b"clock") => self.has_clock = true,
                b"capa" => {}
                b"version" => self.version = Some(text(value)),
                b"sync-member" => self.member = ReplId::parse(value),
                b"sync-shard" => self.shard = ReplId::parse(value),
                b"rdb-only" => match number(value)? {
                    bit @ (0 | 1) => self.rdb_only = bit == 1,
                    _ => return Err("ERR value is out of range, value must between 0 and 1".into()),
                },
                b"rdb-filter-only" => self.filter = filter(value)?,
                b"rdb-channel" | b"set-rdb-client-id" | b"set-cluster-node-id" => {}
                b"getack" => return Ok(Replconf::AckWanted),
                // An invalid offset counts as 0, because the replica reads no reply to an acknowledgement.
                b"ack" => kind = Replconf::Acked { applied: offset(value).unwrap_or_default(), fsynced: None },
                b"fack" => {
                    if let Replconf::Acked { fsynced, .. } = &mut kind {
                        *fsynced = offset(value);
                    }
                }
                _ => return Err(format!("ERR Unrecognized REPLCONF option: {}", text(option))),
            }
        }
        Ok(kind)
    }

    /// The snapshot that the replica needs if it can't continue.
    pub fn wanted(&self) -> Wanted {
        // Valkey's format lacks the producers and the released entries of streams.
        let format = if self.is_recorder || self.has_clock { Format::Redis74 } else { self.format() };
        Wanted { filter: self.filter, format }
    }

    /// Whether a cluster node of its kind can have several databases. Any other one ignores SELECT, and mixes them up.
    pub fn knows_cluster_databases(&self) -> bool {
        self.format() == Format::Valkey90
    }

    fn format(&self) -> Format {
        match self.version.as_deref().and_then(release) {
            Some((9.., _)) => Format::Valkey90,
            Some((8, _) | (7, 2..)) => Format::Redis72,
            _ if self.rdb_channel => Format::Redis74,
            _ => Format::Redis70,
        }
    }
}

/// The first two numbers of a version.
fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next()?.parse().ok()?;
    Some((major, minor))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn number(bytes: &[u8]) -> Result<i64, &'static str> {
    let number = std::str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
    number.ok_or("ERR value is not an integer or out of range")
}

fn offset(bytes: &[u8]) -> Option<Offset> {
    number(bytes).ok().and_then(|n| u64::try_from(n).ok()).map(Offset)
}

/// Parses the value of `rdb-filter-only`: the names of the parts to include, separated by spaces. Quotes are not supported.
fn filter(value: &[u8]) -> Result<Filter, String> {
    if value.contains(&b'"') || value.contains(&b'\'') {
        return Err("ERR Missing rdb-filter-only values".into());
    }
    let mut filter = Filter { keys: false, functions: false };
    for name in value.split(u8::is_ascii_whitespace).filter(|name| !name.is_empty()) {
        if !name.eq_ignore_ascii_case(b"functions") {
            return Err(format!("ERR Unsupported rdb-filter-only option: {}", text(name)));
        }
        filter.functions = true;
    }
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replconf(line: &str) -> (Introduction, Result<Replconf, String>) {
        let mut introduction = Introduction::default();
        let args: Vec<&[u8]> = line.split(' ').filter(|word| !word.is_empty()).map(str::as_bytes).collect();
        let got = introduction.replconf(&args);
        (introduction, got)
    }

    #[test]
    fn the_handshake_of_a_real_replica_is_understood() {
        let (got, answer) = replconf("listening-port 7001 ip-address 10.0.0.9 capa eof capa PSYNC2 version 7.2.4");
        let expected = Introduction {
            port: 7001,
            ip: Some("10.0.0.9".into()),
            eof: true,
            psync2: true,
            version: Some("7.2.4".into()),
            ..Introduction::default()
        };
        assert_eq!((got, answer), (expected, Ok(Replconf::Introduced)));
    }

    #[test]
    fn what_other_implementations_add_does_no_harm() {
        let (got, answer) = replconf("capa dual-channel capa skip-rdb-checksum rdb-channel 1 set-rdb-client-id 7");
        assert_eq!((got, answer), (Introduction::default(), Ok(Replconf::Introduced)));
        assert_eq!(replconf("").1, Ok(Replconf::Introduced));
        assert_eq!(replconf("listening-port 70000").1, Ok(Replconf::Introduced));
    }

    #[test]
    fn a_replica_gets_the_newest_format_that_it_can_read() {
        for (line, format) in [
            // Redis 7.0.15, Redis 8.2.3, Valkey 8 and Valkey 9.1.2.
            ("capa eof capa psync2", Format::Redis70),
            ("capa eof capa psync2 capa rdb-channel-repl", Format::Redis74),
            ("capa eof capa psync2 version 8.1.0", Format::Redis72),
            ("capa eof capa psync2 capa dual-channel version 9.1.2", Format::Valkey90),
            ("version 7.2.4", Format::Redis72),
            ("version 7.0.15", Format::Redis70),
            ("capa eof capa psync2 capa clock version 9.0.0", Format::Redis74),
            ("version 10.0.0", Format::Valkey90),
            ("version 9", Format::Redis70),
            ("version unknown", Format::Redis70),
            ("version -9.1.2", Format::Redis70),
        ] {
            assert_eq!(replconf(line).0.wanted(), Wanted { filter: Filter::ALL, format }, "{line}");
        }
    }

    #[test]
    fn reports_are_told_from_introductions() {
        let acked = |applied, fsynced: Option<u64>| {
            Ok(Replconf::Acked { applied: Offset(applied), fsynced: fsynced.map(Offset) })
        };
        assert_eq!(replconf("ACK 15").1, acked(15, None));
        assert_eq!(replconf("ack 15 FACK 9").1, acked(15, Some(9)));
        assert_eq!(replconf("ack -1").1, acked(0, None));
        assert_eq!(replconf("getack *").1, Ok(Replconf::AckWanted));
    }

    #[test]
    fn a_filter_names_what_stays_in() {
        let mut introduction = Introduction::default();
        let mut filter =
            |value: &str| introduction.replconf(&[b"rdb-filter-only", value.as_bytes()]).map(|_| introduction.filter);
        assert_eq!(filter(""), Ok(Filter { keys: false, functions: false }));
        assert_eq!(filter(" functions functions"), Ok(Filter { keys: false, functions: true }));
        assert_eq!(filter("keys").unwrap_err(), "ERR Unsupported rdb-filter-only option: keys");
        assert_eq!(filter("\"").unwrap_err(), "ERR Missing rdb-filter-only values");
    }

    #[test]
    fn errors_read_as_those_of_a_real_primary() {
        let long = format!("ip-address {}", "x".repeat(300));
        let table = [
            ("listening-port", "ERR syntax error"),
            ("listening-port abc", "ERR value is not an integer or out of range"),
            ("rdb-only 2", "ERR value is out of range, value must between 0 and 1"),
            ("foo bar", "ERR Unrecognized REPLCONF option: foo"),
            (&long, "ERR REPLCONF ip-address provided by replica instance is too long: 300 bytes"),
        ];
        for (line, expected) in table {
            assert_eq!(replconf(line).1.unwrap_err(), expected, "REPLCONF {line}");
        }
    }
}
