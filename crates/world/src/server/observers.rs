//! Answers the commands of Sentinels, and writes INFO.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_replication::lease::{self, Confirmation};
use quorate_replication::{Addr, Authority, LinkView, Order, RoleView};
use quorate_resp::Reply;
use quorate_sentinel::hello;
use quorate_sim::{End, MS};
use quorate_stdx::{Mono, Now, ReplId};
use quorate_syncset::Closed;

use super::{Entry, Server};
use crate::Bug;
use crate::env::{Env, Message, host_at, voter_at};

/// A Sentinel is a witness for this time after its last hello.
const WITNESS_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Observers {
    /// All connections of Sentinels, each with the id of the Sentinel if it confirms our lease there.
    conns: BTreeMap<u64, Option<ReplId>>,
    listeners: BTreeSet<u64>,
    /// The last hello from each host.
    hellos: BTreeMap<usize, Mono>,
    /// The order in the open transaction of each connection.
    queued: BTreeMap<u64, Order>,
}

impl Observers {
    pub(super) fn sentinels(&self, now: Mono) -> Vec<quorate_syncset::Addr> {
        self.hellos.iter().filter(|(_, at)| now.since(**at) < WITNESS_FOR).map(|(host, _)| voter_at(*host)).collect()
    }
}

fn number(word: &[u8]) -> u64 {
    std::str::from_utf8(word).ok().and_then(|text| text.parse().ok()).expect("a Sentinel writes numbers")
}

fn addr(host: &[u8], port: &[u8]) -> Addr {
    Addr::new(String::from_utf8_lossy(host), number(port) as u16)
}

fn reply_of(line: &str) -> Reply {
    let text = line.as_bytes()[1..].to_vec();
    if line.starts_with('-') { Reply::Error(text) } else { Reply::Simple(text) }
}

impl Server {
    pub(super) fn on_observer(&mut self, env: &mut Env, conn: u64, listens: bool, message: Option<Message>) {
        match message {
            Some(Message::Command(tag, words)) => {
                let reply = self.on_command(env, conn, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
                env.send(conn, End::Server, Message::Answer(tag, reply));
            }
            Some(_) => {
                self.observers.conns.insert(conn, None);
                if listens {
                    self.observers.listeners.insert(conn);
                }
            }
            None => self.forget_observer(env, conn),
        }
    }

    fn forget_observer(&mut self, env: &Env, conn: u64) {
        self.observers.listeners.remove(&conn);
        if let Some(Some(by)) = self.observers.conns.remove(&conn) {
            self.data.submit_to_lease(env.clock(), lease::Input::Closed { by });
        }
    }

    fn on_command(&mut self, env: &mut Env, conn: u64, words: &[&[u8]]) -> Reply {
        let line = match *words {
            [b"TENURE", _, by, sentinels, term, timeout, stamp, replicas] => {
                let replicas = Some(number(replicas) as usize);
                let by = ReplId::parse(by).expect("an id");
                let millis = |word| Duration::from_millis(number(word));
                let sentinels = number(sentinels) as u32;
                let stamp = Mono(number(stamp));
                // The checks demand the lease also of a single Sentinel.
                let host = None;
                let confirmation =
                    Confirmation { by, sentinels, term: millis(term), timeout: millis(timeout), stamp, replicas, host };
                self.observers.conns.insert(conn, Some(by));
                let is_valid = self.data.primary.is_none() && Mono(0) < stamp && stamp <= env.mono();
                if let Some(elections) = env.elections.as_mut().filter(|_| is_valid) {
                    elections.on_lease(env.host, by, env.started + stamp.0, number(term) * MS);
                }
                self.data.submit_to_lease(env.clock(), lease::Input::Confirmed(confirmation));
                return Reply::Int(env.mono().0 as i64);
            }
            [b"PING"] if self.data.state.is_loading => "-LOADING",
            [b"PING"] => match self.data.commit_point.leadership.complaint(env.mono()) {
                Some(error) => return Reply::Error(error.into_bytes()),
                None => "+PONG",
            },
            [b"INFO", ..] if env.bug == Some(Bug::SentinelsSeeNoLineage) => {
                return Reply::Bulk(self.info(env).replace("lineage:", "other:").into_bytes());
            }
            [b"INFO", ..] => return Reply::Bulk(self.info(env).into_bytes()),
            [b"PUBLISH", _, text] => return self.on_hello(env, text),
            [b"SLAVEOF", host, port] => {
                let order = if host == b"NO" {
                    Order::Lead
                } else {
                    Order::Follow { to: addr(host, port), by: Authority::Automatic }
                };
                self.observers.queued.insert(conn, order);
                "+QUEUED"
            }
            [b"CONFIG", b"REWRITE"] if !self.observers.queued.contains_key(&conn) => {
                self.rewrite_config();
                "+OK"
            }
            [b"EXEC"] => return self.on_exec(env, conn),
            [b"FAILOVER", b"ABORT"] => self.command(env, Order::AbortFailover),
            [b"FAILOVER", _, host, port, _, timeout] => {
                let timeout = Some(Duration::from_millis(number(timeout)));
                self.command(env, Order::Failover { target: Some(addr(host, port)), force: false, timeout })
            }
            _ => "+OK",
        };
        reply_of(line)
    }

    fn on_hello(&mut self, env: &mut Env, text: &[u8]) -> Reply {
        let hello = hello::parse(text).expect("a hello");
        self.observers.hellos.insert(host_at(&hello.from.host), env.mono());
        self.data.submit_to_lease(env.clock(), lease::Input::Hello { by: hello.id, names: hello.primary.to_string() });
        if self.data.state.leads() && !self.data.state.hands_over && !self.data.is_closed() {
            self.data.apply(env, Entry::Ping);
        }
        for conn in &self.observers.listeners {
            env.send(*conn, End::Server, Message::Hello(text.to_vec()));
        }
        Reply::Int(self.observers.listeners.len() as i64)
    }

    /// SLAVEOF, CONFIG REWRITE, and CLIENT KILL for all other connections.
    fn on_exec(&mut self, env: &mut Env, conn: u64) -> Reply {
        let Some(order) = self.observers.queued.remove(&conn).filter(|_| !self.data.state.is_loading) else {
            return reply_of("-EXECABORT");
        };
        if order == Order::Lead
            && let Some(elections) = &mut env.elections
        {
            let was_replica = self.data.primary.is_some();
            elections.on_told_to_lead(env.host, was_replica);
        }
        let line = self.command(env, order);
        self.rewrite_config();
        for other in self.observers.conns.keys().copied().filter(|other| *other != conn).collect::<Vec<_>>() {
            env.close(other, End::Server);
            self.forget_observer(env, other);
        }
        Reply::Array(vec![reply_of(line)])
    }

    /// CONFIG REWRITE
    pub(crate) fn rewrite_config(&mut self) {
        self.data.directory.settings.replica_of = self.data.primary;
    }

    /// The fields that Sentinels, replicas and `quorate status` read.
    pub(crate) fn info(&self, env: &Env) -> String {
        self.info_at(env.clock())
    }

    pub(crate) fn info_at(&self, now: Now) -> String {
        let data = &self.data;
        let view = self.replication.machine.view(now);
        let mut lines = vec![
            format!("run_id:{}\r\nuptime_in_seconds:{}", data.run_id, now.mono.since(Mono(0)).as_secs()),
            format!("loading:{}\r\nrdb_last_load_keys_loaded:{}", u8::from(data.state.is_loading), data.loaded_keys),
            format!("aof_enabled:{}", u8::from(data.directory.settings.persistence.appends())),
            format!("master_replid:{}\r\nmaster_repl_offset:{}", data.history.id(), data.end()),
            format!("master_failover_state:{}", view.failover),
        ];
        lines.extend(
            view.history
                .previous()
                .map(|(id, end)| format!("master_replid2:{id}\r\nsecond_repl_offset:{}", end.advance(1))),
        );
        let settings = &data.directory.settings;
        let tenure = if data.is_unconfirmed { "held" } else { "confirmed" };
        if !settings.hides_lease {
            lines.push(format!("tenure:{tenure}"));
            lines.push("lease_counts_replicas:1".to_owned());
        }
        // The keys of its files count as changes, like the commands of an append-only file.
        let changes = data.changes + data.loaded_keys;
        if settings.mimics_redis {
            lines.push(format!("rdb_changes_since_last_save:{changes}\r\nrdb_saves:0"));
        }
        lines.extend(view.former_primary.map(|addr| format!("former_primary:{addr}")));
        if !settings.hides_lineage {
            lines.push(format!("lineage:{}", data.lineage()));
        }
        lines.push(format!("set_aside_enabled:{}", u8::from(data.sets_aside() && !settings.hides_lineage)));
        if !data.keys.is_empty() {
            lines.push(format!("db0:keys={}", data.keys.len()));
        }
        if data.commit_point.is_on() {
            lines.push(self.sync_set_info());
        }
        match view.role {
            RoleView::Primary => lines.push("role:master".to_owned()),
            RoleView::Replica(primary) => {
                let status = if primary.link == LinkView::Connected { "up" } else { "down" };
                let down_for = primary.down_for.map_or(-1, |time| time.as_secs() as i64);
                lines.push(format!(
                    "role:slave\r\nmaster_host:{}\r\nmaster_port:{}",
                    primary.addr.host, primary.addr.port
                ));
                lines.push(format!("master_link_status:{status}\r\nmaster_link_down_since_seconds:{down_for}"));
                if let Some(time) = primary.down_for
                    && !settings.hides_lineage
                {
                    lines.push(format!("master_link_down_since_ms:{}", time.as_millis()));
                }
                lines.extend(primary.error.map(|error| format!("master_link_error:{error}")));
                lines.extend(settings.replication.as_ref().map(|config| format!("slave_priority:{}", config.priority)));
                let is_comparable = primary.has_history || self.has_all_writes() || settings.mimics_redis;
                lines.push(format!("slave_repl_offset:{}", if is_comparable { data.end().0 } else { 0 }));
            }
        }
        let replicas = view.replicas.iter().enumerate();
        lines.extend(
            replicas.map(|(index, peer)| format!("slave{index}:ip={},port={}", peer.addr.host, peer.addr.port)),
        );
        lines.join("\r\n")
    }

    fn sync_set_info(&self) -> String {
        let commit_point = &self.data.commit_point;
        let end = self.data.end();
        let reason = commit_point.leadership.closed().map_or("none", Closed::word);
        let is_complete = self
            .sync_set()
            .is_some_and(|(own, view)| view.is_complete && view.sync.iter().any(|member| member.0 == own));
        let mut lines = vec![
            format!("sync_repl_wait_reason:{reason}\r\nsync_repl_complete:{}", u8::from(is_complete)),
            format!("sync_repl_log_term:{}", self.sync_set().and_then(|(_, view)| view.log_term).unwrap_or(0)),
            format!("sync_repl_committed_offset:{}", commit_point.committed.unwrap_or(end)),
        ];
        lines.extend(commit_point.leadership.led_membership().map(|text| format!("sync_repl_roster:{text}")));
        lines.extend(
            commit_point.leadership.identity().and_then(|(_, shard)| shard).map(|id| format!("sync_repl_shard:{id}")),
        );
        lines.join("\r\n")
    }
}
