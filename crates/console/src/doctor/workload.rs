//! Finds the causes in the work of applications: their commands, keys, connections and memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_resp::Reply;
use quorate_topology::{Address, OBSERVER, is_work_for_clients, part};

use super::cause::{Cause, Kind, client, percent, quoted, time};
use super::examination::{Examination, figure, number};
use crate::text::{bytes, counted, thousands};

/// Older entries of the slow log and of the latency monitor say nothing about the present.
const RECENT_SECONDS: u64 = 60;
/// The time from which slow calls or a stall are worth a report, in microseconds.
const NOTABLE: u64 = 100_000;
/// No key is hot on a server with fewer commands a second.
const BUSY_OPS: u64 = 200;
/// The share of the traffic from which a key is hot, in percent.
const HOT: u64 = 25;
/// The share of a host's requests from which those over several shards count, in percent, and their least number a second.
const SPANNING: u64 = 5;
const MOST_SLOW_COMMANDS: usize = 3;

pub(super) fn causes(server: &Examination) -> Vec<Cause> {
    let mut causes = slow_commands(server);
    causes.extend([client_buffers, memory, spanning, hot_key, stall].iter().filter_map(|judge| judge(server)));
    for key in &server.keys.large {
        let text = format!("the key {} in database {} is large: {}", quoted(&key.name), key.db, bytes(key.bytes));
        causes.push(Kind::LargeKey.at(&server.address, text, "Split it, or read it in parts. Delete it with UNLINK"));
    }
    causes
}

/// Seconds since a Unix time, by the server's clock; `None` if it is not recent.
fn age(server: &Examination, at: &Reply) -> Option<u64> {
    let age = (server.after.number("server_time_usec") / 1_000_000).saturating_sub(number(at));
    (age <= RECENT_SECONDS.max(server.period.as_secs())).then_some(age)
}

struct SlowCall<'a> {
    age: u64,
    micros: u64,
    /// Usually the key. Later arguments are values, which stay out of the report.
    argument: Option<&'a Reply>,
    address: String,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Caller {
    command: String,
    host: String,
    name: String,
}

/// The recent entries of the slow log, the latest first.
fn slow_calls(server: &Examination) -> BTreeMap<Caller, Vec<SlowCall<'_>>> {
    let mut all: BTreeMap<Caller, Vec<SlowCall<'_>>> = BTreeMap::new();
    for entry in server.slow_log.items() {
        let [_, at, micros, words, address, name, ..] = entry.items() else { continue };
        let Some(age) = age(server, at) else { continue };
        let command = words.items().first().map(Reply::text).unwrap_or_default().to_lowercase();
        if name.text() == OBSERVER || !is_work_for_clients(&command, !server.after.is_primary()) {
            continue;
        }
        let address = address.text();
        let host = Address::parse(&address).map(|address| address.host).unwrap_or_default();
        let call = SlowCall { age, micros: number(micros), argument: words.items().get(1), address };
        all.entry(Caller { command, host, name: name.text() }).or_default().push(call);
    }
    all
}

/// Any command gets into the slow log when its thread loses the processor. A command is itself slow if a call took very long, or if
/// the slow ones are more than one in 100, or if they keep having the same argument.
fn is_slow_itself(server: &Examination, command: &str, calls: &[SlowCall<'_>]) -> bool {
    let statistics = server.after.get(&format!("cmdstat_{command}")).unwrap_or_default();
    let is_usual = calls.len() as u64 * 100 > figure(statistics, "calls");
    let repeats = |call: &SlowCall<'_>| calls.iter().filter(|other| other.argument == call.argument).count() >= 5;
    is_usual || calls.iter().any(|call| server.without_waits(call.micros) >= NOTABLE || repeats(call))
}

fn slow_commands(server: &Examination) -> Vec<Cause> {
    const ADVICE: &str = "Let that client work in smaller steps, as with SCAN or HSCAN. SLOWLOG GET shows each call";
    let total = |calls: &[SlowCall<'_>]| calls.iter().map(|call| call.micros).fold(0, u64::saturating_add);
    let mut all = Vec::from_iter(slow_calls(server));
    all.retain(|(caller, calls)| {
        server.without_waits(total(calls)) >= NOTABLE && is_slow_itself(server, &caller.command, calls)
    });
    all.sort_by_key(|(_, calls)| Reverse(total(calls)));
    let mut causes = Vec::new();
    for (caller, calls) in all.iter().take(MOST_SLOW_COMMANDS) {
        let Some(worst) = calls.iter().max_by_key(|call| call.micros) else { continue };
        let argument = worst.argument.map(|word| format!(" {}", quoted(word.bytes()))).unwrap_or_default();
        let mut text = format!(
            "the command {}{argument} of the client {} is slow: {} of up to {}, most recently {} s ago",
            caller.command.to_uppercase(),
            client(&worst.address, &caller.name),
            counted(calls.len() as u64, "call"),
            time(worst.micros),
            calls[0].age
        );
        if let Some(key) =
            server.keys.large.iter().find(|key| worst.argument.is_some_and(|word| word.bytes() == key.name))
        {
            text += &format!(". That key is large: {}", bytes(key.bytes));
        }
        let kind = if calls[0].age <= server.period.as_secs() { Kind::SlowCommand } else { Kind::EarlierSlowCommand };
        causes.push(kind.at(&server.address, text, ADVICE));
    }
    if causes.is_empty() {
        causes.extend(costly_command(server));
    }
    causes
}

/// Calls of a millisecond stay below the limit of the slow log, but many of them fill a thread.
fn costly_command(server: &Examination) -> Option<Cause> {
    let calls = server
        .calls()
        .into_iter()
        .filter(|calls| calls.micros / calls.count >= 1000)
        .max_by_key(|calls| calls.micros)?;
    let micros = server.without_waits(calls.micros);
    let share = percent(micros, server.period.as_micros() as u64);
    let each = time(micros / calls.count);
    let text =
        format!("the command {} is slow: {each} a call, and {share} % of the time", calls.command.to_uppercase());
    (share >= 20)
        .then(|| Kind::SlowCommand.at(&server.address, text, "To see its client, set slowlog-log-slower-than to 1000"))
}

fn client_buffers(server: &Examination) -> Option<Cause> {
    fn field<'l>(line: &'l str, name: &str) -> &'l str {
        line.split(' ').find_map(|word| word.strip_prefix(name)).unwrap_or_default()
    }
    let all = server.after.number("mem_clients_normal");
    let size = |line: &str| field(line, "tot-mem=").parse::<u64>().unwrap_or(0);
    let list = server.clients.text();
    let largest = list.lines().filter(|line| !field(line, "flags=").contains('S')).max_by_key(|line| size(line))?;
    let name = client(field(largest, "addr="), field(largest, "name="));
    let text = format!("the buffers of clients take {}, and those of {name} take {}", bytes(all), bytes(size(largest)));
    let advice = "Let clients read their replies and close unused connections. CLIENT KILL ends one";
    (percent(all, server.after.number("used_memory")) >= 20)
        .then(|| Kind::ClientBuffers.at(&server.address, text, advice))
}

fn memory(server: &Examination) -> Option<Cause> {
    const ADVICE: &str = "Raise maxmemory, add a shard, or store less";
    let limit = bytes(server.after.number("maxmemory"));
    let refused = server.a_second(server.grown_part("errorstat_OOM", "count"));
    if refused > 0 && server.after.is_primary() {
        let text =
            format!("its memory is full: it refuses {} a second at maxmemory {limit}", counted(refused, "write"));
        return Some(Kind::FullMemory.at(&server.address, text, ADVICE));
    }
    let evicted = server.a_second(server.grown("evicted_keys"));
    let text = format!("it evicts {} a second at maxmemory {limit}", counted(evicted, "key"));
    (evicted > 0).then(|| Kind::Eviction.at(&server.address, text, ADVICE))
}

fn spanning(server: &Examination) -> Option<Cause> {
    let rate = server.a_second(server.grown("plain_spanning_requests"));
    let all = server.ops().saturating_add(server.a_second(server.grown("plain_forwarded_requests")));
    if rate < SPANNING || percent(rate, all.max(rate)) < SPANNING {
        return None;
    }
    let mut text = format!("{} a second span shards", counted(rate, "request"));
    if let Some(key) = server.after.get("spanning_key0").and_then(|value| part(value, "key")) {
        text += &format!(", most often with the key \"{key}\"");
    }
    Some(Kind::Spanning.at(&server.address, text, "Give keys that are used together one hash tag, as in {user1}:cart"))
}

/// It goes by bytes. One command that loses its processor would outweigh thousands of others in time.
fn hot_key(server: &Examination) -> Option<Cause> {
    let report = &server.hot_keys;
    let (key, sampled) = report.field("by-net-bytes")?.pairs().next()?;
    let traffic = number(sampled).saturating_mul(number(report.field("sample-ratio")?));
    let share = percent(traffic, number(report.field("total-net-bytes")?));
    let ops = server.ops();
    let text = format!(
        "the key {} is hot: it has {share} % of the traffic, at {} ops/s in all",
        quoted(key.bytes()),
        thousands(ops)
    );
    let advice = "Cache it in the application, or spread it over several keys";
    (ops >= BUSY_OPS && share >= HOT).then(|| Kind::HotKey.at(&server.address, text, advice))
}

/// The server's own work, as the latency monitor has it.
fn stall(server: &Examination) -> Option<Cause> {
    server.latency.items().iter().find_map(|entry| {
        let [event, at, millis, ..] = entry.items() else { return None };
        let event = event.text();
        let micros = number(millis).saturating_mul(1000);
        let text = format!("{event} has kept clients waiting for {}, {} s ago", time(micros), age(server, at)?);
        let is_notable = micros >= NOTABLE && !event.ends_with("command");
        is_notable.then(|| Kind::Stall.at(&server.address, text, "LATENCY DOCTOR at that host tells more"))
    })
}

pub(super) fn busiest_commands(servers: &[Examination], most: usize) -> Vec<Vec<String>> {
    let mut sums: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for server in servers {
        for calls in server.calls() {
            let (count, micros) = sums.entry(calls.command).or_default();
            *count = count.saturating_add(calls.count);
            *micros = micros.saturating_add(calls.micros);
        }
    }
    let total = sums.values().map(|(_, micros)| *micros).fold(0, u64::saturating_add);
    let mut commands = Vec::from_iter(sums.keys().copied());
    commands.sort_by_key(|command| sums.get(command).map(|(_, micros)| Reverse(*micros)));
    let row = |command: &str| {
        let (count, micros) = sums[command];
        let name = crate::text::plain(&command.to_uppercase().replace('|', " "));
        vec![
            name,
            format!("{} %", percent(micros, total)),
            counted(count, "call"),
            format!("{} each", time(micros / count)),
        ]
    };
    commands.into_iter().take(most).map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARVED: &str = "network_threads_waiting_usec:980000 network_threads_running_usec:20000";

    #[test]
    fn waits_for_a_processor_make_no_command_costly() {
        let count = |host: &str| {
            causes(&Examination::sample("a:1", &format!("role:master cmdstat_incr:calls=100,usec=600000 {host}"))).len()
        };
        assert_eq!([count("network_threads_running_usec:900000"), count(STARVED)], [1, 0]);
    }

    #[test]
    fn a_script_in_the_slow_log_is_named_with_its_client_unless_it_has_waited_for_a_processor() {
        let found = |host: &str| {
            let bulk = |text: &str| Reply::Bulk(text.into());
            let mut entry = Vec::from([0, 0, 400_000].map(Reply::Int));
            entry.extend([Reply::Array(vec![bulk("fcall"), bulk("sum")]), bulk("c:9"), bulk("reports")]);
            causes(&Examination {
                slow_log: Reply::Array(vec![Reply::Array(entry)]),
                ..Examination::sample("a:1", host)
            })
        };
        let idle = "network_threads_waiting_usec:980 network_threads_running_usec:20";
        assert!(found(idle)[0].text.contains("FCALL \"sum\" of the client reports at c:9"));
        assert!(found(STARVED).is_empty());
    }
}
