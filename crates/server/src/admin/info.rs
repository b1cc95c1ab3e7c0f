//! INFO: describes the state of the server, in sections with lines of `name:value`.
//!
//! Exporters and scripts find sections and fields by their names, and some by their order. Both are those of Redis 7.2.
//! INFO runs beside other commands. Its numbers are sums over the counters of all threads, read while these change.

mod commands;
mod gateway;
mod host;
mod lines;
mod memory;
mod parts;
mod persistence;
mod replication;
mod server;
mod stats;
mod transactions;

use std::cell::RefCell;
use std::sync::{Arc, LazyLock};

use arc_swap::Guard;
use quorate_commands::Arity::AtLeast;
use quorate_commands::{Args, Flags, Group, Outcome, Special};
use quorate_config::Config;
use quorate_stdx::Mono;
use smallvec::SmallVec;

pub use lines::Lines;
use parts::Own;
pub(crate) use server::{Identity, certificates, identity, listeners};
pub(crate) use stats::{denials, kilobytes};

use crate::admin::declaration::{ANY_STATE, Declaration, command};
use crate::control::server::Server;
use crate::data::clients::client::Peer;
use crate::data::request::call::Cx;
use crate::data::stats::Statistics;
use crate::os::process::{self, CpuTime};

pub(super) static COMMANDS: &[Declaration] = &[
    // INFO [section ...]
    command(Group::Server, "info", AtLeast(1), ANY_STATE.and(Flags::SENTINEL).and(Flags::DANGEROUS), info)
        .about("1.0.0", "Returns the state and the statistics of the server.")
        .arguments("section?*")
        .special(Special::Info)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
];

thread_local! {
    /// The thread's last reply, most of which the next one can keep.
    static LAST: RefCell<Lines> = RefCell::default();
}

/// A server starts no processes, so their CPU time never changes.
static CHILDREN: LazyLock<CpuTime> = LazyLock::new(|| process::cpu_time(true));

/// The server that a reply describes, with the facts that several sections need.
struct Subject<'a> {
    server: &'a Arc<Server>,
    config: Guard<Arc<Config>>,
    now: Mono,
    /// The statistics of all threads that answer clients.
    threads: SmallVec<&'a Statistics, 8>,
}

impl<'a> Subject<'a> {
    fn of(server: &'a Arc<Server>) -> Subject<'a> {
        let mut threads = SmallVec::new();
        for stats in server.statistics() {
            threads.push(stats);
        }
        Subject { server, config: server.config.load(), now: server.mono(), threads }
    }

    #[inline]
    fn sum(&self, pick: impl Fn(&Statistics) -> i64) -> i64 {
        self.threads.iter().map(|stats| pick(stats)).sum()
    }
}

struct Section {
    /// In lower case.
    name: &'static str,
    /// Whether INFO without arguments shows it.
    by_default: bool,
    write: fn(&mut Lines, &Subject<'_>),
}

static SECTIONS: [Section; 15] = [
    Section { name: "server", by_default: true, write: server::server },
    Section { name: "clients", by_default: true, write: server::clients },
    Section { name: "memory", by_default: true, write: memory::memory },
    Section { name: "persistence", by_default: true, write: persistence::persistence },
    Section { name: "stats", by_default: true, write: stats::stats },
    Section { name: "replication", by_default: true, write: replication::section },
    Section { name: "cpu", by_default: true, write: |lines, _| cpu(lines, *CHILDREN) },
    Section { name: "modules", by_default: true, write: |lines, _| lines.section("Modules") },
    Section { name: "commandstats", by_default: false, write: commands::commandstats },
    Section { name: "errorstats", by_default: true, write: commands::errorstats },
    Section { name: "latencystats", by_default: false, write: commands::latencystats },
    Section { name: "cluster", by_default: true, write: cluster },
    Section { name: "gateway", by_default: true, write: gateway::gateway },
    Section { name: "spanning", by_default: false, write: transactions::hot_keys },
    Section { name: "keyspace", by_default: true, write: keyspace },
];

/// All sections, for a thread that serves no clients.
pub fn everything(server: &Arc<Server>) -> String {
    text(server, &[b"everything"]).to_text().into_owned()
}

fn info(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    LAST.with_borrow_mut(|lines| {
        lines.restart();
        lines.shows_keys = cx.session.unrestricted;
        // The memory and the CPU time that this thread has not reported yet must be included.
        cx.local.meter.tell(&cx.data.memory);
        let subject = Subject::of(cx.server());
        cx.local.stats.note_recent_cpu_time(subject.now);
        write(lines, &subject, args.from(1));
        if cx.session.port_session.is_some()
            && let Peer::Inet { local, .. } = &cx.session.peer
        {
            let mut text = quorate_gateway::info::as_standalone(&lines.to_text(), local.port());
            if let Some(primary) = super::connection::shown_primary(cx) {
                text = quorate_gateway::info::as_replica(&text, &primary.ip().to_string(), primary.port());
            }
            if cx.session.client_session().is_some() && cx.data.service.verdict().obstacle().is_some() {
                // Libraries take this field for the server's readiness.
                text = text.replace("\nloading:0", "\nloading:1");
            }
            cx.reply().verbatim(b"txt", text.as_bytes());
        } else {
            cx.reply().verbatim(b"txt", lines.as_bytes());
        }
    });
    Ok(())
}

/// The requested sections.
pub fn text(server: &Arc<Server>, asked: &[&[u8]]) -> Lines {
    let mut lines = Lines::default();
    write(&mut lines, &Subject::of(server), asked);
    lines
}

fn write(lines: &mut Lines, subject: &Subject<'_>, asked: &[&[u8]]) {
    for &Section { name, by_default, write } in &SECTIONS {
        if is_asked_for(name, by_default, asked) {
            write(lines, subject);
        }
    }
    if asked.iter().any(|name| name.eq_ignore_ascii_case(b"host")) {
        host::host(lines, subject);
    }
}

pub(crate) fn is_asked_for(name: &str, by_default: bool, asked: &[&[u8]]) -> bool {
    if asked.is_empty() {
        return by_default;
    }
    asked.iter().any(|asked| match asked.to_ascii_lowercase().as_slice() {
        b"default" => by_default,
        b"all" | b"everything" => true,
        asked => asked == name.as_bytes(),
    })
}

/// CPU time of the process. No main thread runs all commands here, so its fields show the whole process.
pub(crate) fn cpu(lines: &mut Lines, children: CpuTime) {
    lines.section("CPU");
    let own = process::recent_cpu_time();
    lines.field("used_cpu_sys", own.system);
    lines.field("used_cpu_user", own.user);
    lines.field("used_cpu_sys_children", children.system);
    lines.field("used_cpu_user_children", children.user);
    lines.field("used_cpu_sys_main_thread", own.system);
    lines.field("used_cpu_user_main_thread", own.user);
}

fn cluster(lines: &mut Lines, Subject { server, config, .. }: &Subject<'_>) {
    lines.section("Cluster");
    lines.flag("cluster_enabled", config.cluster.enabled);
    if let Some(node) = server.node() {
        super::cluster::health::fields(server, node, |name, value| lines.named(name, value));
        transactions::fields(lines, server);
    }
}

fn keyspace(lines: &mut Lines, Subject { server, .. }: &Subject<'_>) {
    lines.section("Keyspace");
    for db in server.space.databases_in_use(false) {
        let [keys, volatile, fielded] = server.space.counts(db);
        let volatile = volatile.max(0);
        let ttl = server.expiry.average_ttl(db);
        // This is the form of Redis 7.4.
        let fields = (fielded > 0).then_some((Own(",subexpiry="), fielded));
        if keys > 0 {
            let counts = ((Own("keys="), keys), (Own(",expires="), volatile));
            lines.named((Own("db"), db.0), (counts, ((Own(",avg_ttl="), ttl), fields)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_is_asked_for_by_name_by_group_or_by_default() {
        assert!(is_asked_for("cpu", true, &[]) && !is_asked_for("commandstats", false, &[]));
        assert!(is_asked_for("commandstats", false, &[b"ALL"]) && !is_asked_for("commandstats", false, &[b"default"]));
        assert!(is_asked_for("cpu", true, &[b"server", b"CPU"]) && !is_asked_for("cpu", true, &[b"server"]));
    }
}
