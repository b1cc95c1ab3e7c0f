//! Predicts whether `quorate link serve --from` can follow a deployment. No question starts a sync.
//!
//! Replicas are examined too, because the link follows them after a failover.

use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_access::discovery::{Server, read_cluster};
use quorate_access::{Connection, ONE_TIME_COPY, text};
use quorate_client::Reply;
use quorate_topology::Info;

use super::examination::{Found, findings};
use super::{Finding, Severity};

/// The time for which the rate of writes is measured.
const WRITE_RATE_PERIOD: Duration = Duration::from_secs(1);
/// A backlog should cover an absence of the link of this many seconds.
const ABSENCE: f64 = 60.0;
/// Writes that reach replicas with several keys, and that a link can't split. Scripts and blocking pops arrive as their effects.
const INDIVISIBLE: &str = "bitop blmove brpoplpush copy geosearchstore lmove msetex pfmerge rename renamenx rpoplpush \
    sdiffstore sinterstore smove sunionstore zdiffstore zinterstore zrangestore zunionstore";
/// The same, but only with the option STORE, which the statistics don't show.
const STORING: &str = "georadius georadiusbymember sort";

/// Directives that applications notice, with their usual values.
const SETTINGS: [(&str, &str); 4] =
    [("maxmemory-policy", "noeviction"), ("notify-keyspace-events", ""), ("databases", "16"), ("timeout", "0")];

/// Examines all servers for a link that logs in as `user`.
pub(super) fn examine(servers: &mut [Server], user: &str) -> Vec<Finding> {
    let before = Vec::from_iter(servers.iter_mut().map(|server| (Instant::now(), server.node.info("INFO"))));
    std::thread::sleep(WRITE_RATE_PERIOD);
    let mut all = Vec::new();
    for (Server { node, is_primary, is_cluster_node }, (since, info)) in servers.iter_mut().zip(before) {
        let mut topics = vec![
            ("backlog", info.and_then(|info| backlog(node, &info, since))),
            ("rights", requests(node)),
            ("rights", psync(node, user)),
        ];
        if *is_primary {
            topics.push(("settings", settings(node)));
        }
        match (is_primary, is_cluster_node) {
            (true, true) => topics.push(("slots", open_slots(node))),
            (true, false) => topics.extend([("databases", databases(node)), ("commands", several_keys(node))]),
            (false, _) => {}
        }
        all.extend(findings(node, topics));
    }
    all
}

/// The server's error, if it refuses the request.
fn refusal(node: &mut Connection, line: &str) -> Result<Option<String>> {
    let replies = node.call_all(&[line.split(' ').map(Vec::from).collect()])?;
    Ok(replies.first().and_then(Reply::error))
}

/// Sends the harmless requests of a link. The discovery has sent INFO and CLUSTER NODES.
fn requests(node: &mut Connection) -> Found {
    let mut found = Vec::new();
    for (line, cargo) in
        [("REPLCONF capa eof", None), ("ACL LIST", Some("users")), ("FUNCTION DUMP", Some("functions"))]
    {
        let Some(error) = refusal(node, line)? else { continue };
        found.push(match cargo.filter(|_| error.starts_with("ERR unknown command")) {
            Some(cargo) => (Severity::Note, format!("the server lacks {line}, so a link carries no {cargo}")),
            None => {
                (Severity::Blocker, format!("a link needs {line}, which the server refuses: {error}. {ONE_TIME_COPY}"))
            }
        });
    }
    Ok(found)
}

/// Without its arguments, PSYNC only shows whether it exists. Servers check the rights later than that.
fn psync(node: &mut Connection, user: &str) -> Found {
    let answer = match refusal(node, "PSYNC")?.filter(|error| !error.contains("wrong number of arguments")) {
        Some(error) => Ok(error),
        None => node.call(&["ACL", "DRYRUN", user, "PSYNC", "?", "-1"]).map(|reply| text(&reply)),
    };
    Ok(match answer {
        Ok(said) if said == "OK" => Vec::new(),
        Ok(said) => {
            vec![(Severity::Blocker, format!("a link needs PSYNC, which the server refuses: {said}. {ONE_TIME_COPY}"))]
        }
        // Redis 6 has no way to ask, so this check could never be complete.
        Err(error) if format!("{error:#}").to_lowercase().contains("err unknown subcommand") => {
            vec![(Severity::Note, format!("the server lacks ACL DRYRUN, so check yourself that '{user}' has +psync"))]
        }
        Err(error) => {
            vec![(Severity::Unchecked, format!("check yourself that '{user}' has +psync: {error:#}. {ONE_TIME_COPY}"))]
        }
    })
}

/// Compares the backlog's size with the writes since the INFO `before`.
fn backlog(node: &mut Connection, before: &Info, since: Instant) -> Found {
    let now = node.info("INFO")?;
    let number = |info: &Info, name| info.parsed::<f64>(name).unwrap_or(0.0);
    // The offset stands still until the first replica comes.
    let (counter, what) = match before.get("repl_backlog_active") {
        Some("1") => ("master_repl_offset", "writes"),
        _ => ("total_net_input_bytes", "requests, if all are writes"),
    };
    let rate = (number(&now, counter) - number(before, counter)) / since.elapsed().as_secs_f64();
    let size = number(&now, "repl_backlog_size");
    let text = format!(
        "repl-backlog-size lasts {:.1} s at the present rate of {what}. A longer break of a link costs a new copy; raise it to {}mb",
        size / rate,
        (rate * ABSENCE / f64::from(1 << 20)).ceil()
    );
    Ok(Vec::from_iter((size < rate * ABSENCE).then_some((Severity::Note, text))))
}

/// A server that refuses CONFIG GET can still be followed, and `quorate link status` says what it could not compare.
fn settings(node: &mut Connection) -> Found {
    let mut found = Vec::new();
    let info = node.info("INFO")?;
    for (name, usual) in SETTINGS {
        let Ok(reply) = node.call(&["CONFIG", "GET", name]) else { break };
        let is_ignored = name == "databases" && info.flag("cluster_enabled");
        if let Some(value) = reply.field(name).map(text).filter(|value| value != usual && !is_ignored) {
            found.push((Severity::Note, format!("a link carries no settings, so give the target '{name} {value}'")));
        }
    }
    if info.get("min_slaves_good_slaves").is_some() && info.get("quorate_version").is_none() {
        let text = "a link counts as a replica for min-replicas-to-write; raise that by 1 while it runs";
        found.push((Severity::Note, text.to_owned()));
    }
    Ok(found)
}

fn databases(node: &mut Connection) -> Found {
    let note = |db| {
        let count = u64::from(db) + 1;
        format!(
            "database {db} has keys, so the target needs 'databases {count}', or in a cluster 'cluster-databases {count}'"
        )
    };
    Ok(Vec::from_iter(node.databases()?.into_iter().max().filter(|db| *db > 0).map(|db| (Severity::Note, note(db)))))
}

fn open_slots(node: &mut Connection) -> Found {
    let open = read_cluster(node)?.moving.first().map(|open| open.slot);
    let blocker = |slot| format!("slot {slot} is being moved; wait for the end, or run quorate cluster fix");
    Ok(Vec::from_iter(open.map(|slot| (Severity::Blocker, blocker(slot)))))
}

fn several_keys(node: &mut Connection) -> Found {
    let stats = node.info("INFO commandstats")?;
    let is_used = |name: &&str| stats.get(&format!("cmdstat_{name}")).is_some_and(|it| !it.starts_with("calls=0,"));
    let mut used = Vec::from_iter(INDIVISIBLE.split(' ').filter(is_used).map(str::to_uppercase));
    used.extend(STORING.split(' ').filter(is_used).map(|name| format!("{} (if with STORE)", name.to_uppercase())));
    let text = format!(
        "clients have called {}. Unless the keys of each call share a slot, only a target with one shard can take them; \
         add shards after the migration",
        used.join(", ")
    );
    Ok(Vec::from_iter((!used.is_empty()).then_some((Severity::Note, text))))
}
