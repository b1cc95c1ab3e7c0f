//! Turns the settings of a day into the directives that the manual names for them.

use std::path::Path;
use std::time::Duration;

use super::dataset::CACHE_BYTES;
use super::day::Setting::{self, *};
use super::model::Model;
use crate::harness::deployment::{PLAIN_OFFSET, Role};
use crate::sentinels::NAME;

/// The user of clients and tools, if there are several users.
pub(super) const ADMIN: &str = "admin";
/// The users of a backup and of a link.
pub(super) const RECORDER: &str = "recorder";
pub(super) const LINK: &str = "link";
pub(super) const SENTINEL_PASSWORD: &str = "password-of-sentinels";
/// The directive `timeout`.
pub(super) const IDLE: Duration = Duration::from_secs(2);

/// The directives of a kind of persistence, as names and values.
pub(super) fn persistence(kind: Option<Setting>) -> [(&'static str, &'static str); 3] {
    [
        ("save", if kind == Some(Rdb) { "3600 1" } else { "\"\"" }),
        ("appendfsync", if kind == Some(Always) { "always" } else { "everysec" }),
        ("appendonly", if matches!(kind, Some(Everysec | Always)) { "yes" } else { "no" }),
    ]
}

/// backup.md and standby.md: the users of the day's backup and links, with their least rights. Other servers than this
/// build refuse a rule for JOURNAL.
pub(super) fn offsite_users(model: &Model, has_journal: bool) -> Vec<(&'static str, String)> {
    let follows = "+psync +replconf +info +cluster|nodes +acl|list +function|dump";
    let plays = "+acl|setuser +acl|deluser +acl|save +config|get +config|rewrite +wait";
    let [reads, writes] = match has_journal {
        true => [" +journal|help +journal|poll +journal|register +journal|report +journal|forget", " +journal"],
        false => ["", ""],
    };
    let records = format!("{follows}{reads}");
    let links = format!("{follows} {plays}{writes}");
    let users = [(Backup, (RECORDER, records)), (Standby, (LINK, links))].into_iter();
    users.filter(|(setting, _)| model.has(*setting) && model.has(Users)).map(|(_, user)| user).collect()
}

/// What the directives of one process depend on.
pub(super) struct Process<'a> {
    pub(super) model: &'a Model,
    pub(super) role: Role,
    pub(super) is_quorate: bool,
    /// Whether it runs the last release, which lacks some directives.
    pub(super) is_released: bool,
    pub(super) name: String,
    pub(super) port: u16,
    pub(super) password: &'a str,
    /// The directory with the certificates.
    pub(super) directory: &'a Path,
}

impl Process<'_> {
    /// The lines that follow those of the topology.
    pub(super) fn lines(&self) -> String {
        let mut lines = if self.role == Role::Sentinel { self.of_sentinel() } else { self.of_server() };
        lines.extend(self.of_tls());
        for (user, rights) in offsite_users(self.model, self.is_quorate && !self.is_released) {
            let is_sentinel = self.role == Role::Sentinel;
            let password =
                if is_sentinel && self.model.has(SentinelPassword) { SENTINEL_PASSWORD } else { self.password };
            let rights = if is_sentinel { "+ping +info +sentinel" } else { &rights };
            lines.push(format!("user {user} on >{password} {rights}"));
        }
        lines.into_iter().map(|line| line + "\n").collect()
    }

    fn of_server(&self) -> Vec<String> {
        let Process { model, name, password, .. } = self;
        let is_clustered = model.topology.is_cluster() && self.role != Role::Separate;
        let mut lines = vec!["enable-debug-command yes\nrepl-diskless-sync-delay 0".to_owned()];
        if self.role != Role::Separate {
            lines.extend(persistence(model.persistence()).map(|(name, value)| format!("{name} {value}")));
        }
        if self.is_quorate {
            lines.push(format!("network-threads {}", if model.has(Threads) { 4 } else { 1 }));
        } else {
            // By default, a replica of Redis or Valkey aborts when its disk is full.
            lines.push("replica-ignore-disk-write-errors yes".to_owned());
        }
        if is_clustered && model.has_secret {
            lines.push("cluster-secret the-secret-of-this-cluster".to_owned());
        }
        lines.extend(model.settings.iter().filter_map(|setting| {
            Some(match setting {
                // production.md: the nodes trust each other by their secret.
                Password if model.topology.has_profile() && is_clustered => format!("requirepass {password}"),
                Password => format!("requirepass {password}\nmasterauth {password}"),
                Users => self.users(is_clustered),
                SentinelPassword if self.is_quorate && !self.is_released && model.needs_login_at_sentinels() => {
                    format!("sentinel-login-pass {SENTINEL_PASSWORD}")
                }
                Names if is_clustered => {
                    format!("cluster-announce-hostname {name}\ncluster-preferred-endpoint-type hostname")
                }
                Names => format!("replica-announce-ip {name}"),
                PlainClient if model.has_tls() => format!("plain-port 0\nplain-tls-port {}", self.port + PLAIN_OFFSET),
                PlainClient => format!("plain-port {}", self.port + PLAIN_OFFSET),
                Databases if is_clustered => "cluster-databases 16".to_owned(),
                LongLeaseWait => "primary-lease-wait 90".to_owned(),
                Maxmemory => "maxmemory 100mb\nmaxmemory-policy allkeys-lru".to_owned(),
                // The values are all the same letter, and real ones can't be compressed so well.
                Cache => {
                    // As with `profile cache`.
                    let moves = if model.topology.has_profile() { "\ncluster-balance-evicts yes" } else { "" };
                    format!("maxmemory {CACHE_BYTES}\nmaxmemory-policy volatile-lru\nrdbcompression no{moves}")
                }
                IdleTimeout => format!("timeout {}", IDLE.as_secs()),
                OutputLimit => "client-output-buffer-limit normal 2mb 0 0".to_owned(),
                SteadyClock => "ttl-clock steady".to_owned(),
                VotingReplicas if self.role == Role::Server => "cluster-vote always".to_owned(),
                // With these limits, some MiB and some hundred keys behave like a large dataset.
                LargeValue => "proto-max-bulk-len 1mb\nrdbcompression no".to_owned(),
                // The delay also applies to each command of an append-only file, so this file has to stay short.
                SlowLoad => {
                    "key-load-delay 2000\nauto-aof-rewrite-min-size 64kb\nauto-aof-rewrite-percentage 1".to_owned()
                }
                _ => return None,
            })
        }));
        lines
    }

    /// users.md: the least rights for each role. Redis and Valkey refuse rules for commands that they lack, and
    /// load the transactions of an append-only file with the rights of `default`.
    fn users(&self, is_clustered: bool) -> String {
        let password = self.password;
        let (votes, confirms) = if self.is_quorate { (" +syncset|vote", " +tenure|confirm") } else { ("", "") };
        let loader = if self.is_quorate { "" } else { " ~* &* +@all" };
        let replica = match is_clustered {
            true => "~* &* +@all".to_owned(),
            false => format!("resetchannels -@all +psync +replconf +ping +info{votes}"),
        };
        format!(
            "user default off{loader}\nuser {ADMIN} on >{password} ~* &* +@all\nuser replica on >of-replicas {replica}\n\
             user sentinel on >of-sentinels allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role \
             +publish +info +client|setname +client|kill +script|kill +failover{confirms}\n\
             masteruser replica\nmasterauth of-replicas"
        )
    }

    fn of_sentinel(&self) -> Vec<String> {
        let Process { model, name, password, .. } = self;
        let own = if model.has(SentinelPassword) { SENTINEL_PASSWORD } else { password };
        let votes = if self.is_quorate { "\nuser replica on >of-replicas +syncset|vote" } else { "" };
        let line = |setting: &Setting| {
            Some(match setting {
                Password => format!("sentinel auth-pass {NAME} {password}"),
                Users => format!(
                    "sentinel auth-user {NAME} sentinel\nsentinel auth-pass {NAME} of-sentinels\n\
                     user {ADMIN} on >{own} allchannels +@all{votes}"
                ),
                SentinelPassword => {
                    format!("requirepass {SENTINEL_PASSWORD}\nsentinel sentinel-pass {SENTINEL_PASSWORD}")
                }
                Names => format!("sentinel announce-hostnames yes\nsentinel announce-ip {name}"),
                _ => return None,
            })
        };
        model.settings.iter().filter_map(line).collect()
    }

    /// tls.md. TLS gets the usual port, so that all addresses are the same with and without it.
    fn of_tls(&self) -> Option<String> {
        let port = self.port;
        let plain = if self.model.has(TlsBesidePlain) { port + 1 } else { 0 };
        let bus =
            if self.model.topology.is_cluster() && self.role != Role::Separate { "\ntls-cluster yes" } else { "" };
        let directory = self.directory.display();
        self.model.has_tls().then(|| {
            format!(
                "port {plain}\ntls-port {port}\ntls-cert-file {directory}/node.crt\ntls-key-file {directory}/node.key\n\
                 tls-ca-cert-file {directory}/ca.crt\ntls-replication yes{bus}"
            )
        })
    }
}
