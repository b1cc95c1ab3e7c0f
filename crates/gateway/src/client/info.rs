//! The text of INFO on the client port: that of a standalone primary without replicas, which has the data of all shards.

use quorate_stdx::info::{self, Line};

/// The sections that describe the gateway. The others describe the primaries.
const OWN_SECTIONS: [&str; 8] =
    ["server", "clients", "replication", "cpu", "modules", "cluster", "gateway", "spanning"];

/// Fields that are sums over all primaries.
const SUMS: [&str; 19] = [
    "blocked_clients",
    "total_blocking_keys",
    "total_watched_keys",
    "used_memory",
    "used_memory_rss",
    "used_memory_dataset",
    "used_memory_peak",
    "maxmemory",
    "lazyfree_pending_objects",
    "lazyfreed_objects",
    "rdb_changes_since_last_save",
    "total_commands_processed",
    "instantaneous_ops_per_sec",
    "expired_keys",
    "expired_subkeys",
    "evicted_keys",
    "keyspace_hits",
    "keyspace_misses",
    "total_error_replies",
];

/// Flags that are set if they are on any primary.
const FLAGS: [&str; 3] = ["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"];

/// Sections with lines such as `db0:keys=1,expires=0`, of which each primary has its own.
const TABLES: [&str; 3] = ["keyspace", "commandstats", "errorstats"];

/// Whether INFO with these arguments needs no other node.
pub fn is_own(sections: &[&[u8]]) -> bool {
    let is_own = |name: &[u8]| OWN_SECTIONS.iter().any(|own| name.eq_ignore_ascii_case(own.as_bytes()));
    !sections.is_empty() && sections.iter().all(|name| is_own(name) && !name.eq_ignore_ascii_case(b"clients"))
}

struct Section<'t> {
    title: &'t str,
    /// Each name with its value.
    fields: Vec<(&'t str, String)>,
}

fn parse(text: &str) -> Vec<Section<'_>> {
    let mut sections: Vec<Section<'_>> = Vec::new();
    for line in info::lines(text) {
        match (line, sections.last_mut()) {
            (Line::Section { title }, _) => sections.push(Section { title, fields: Vec::new() }),
            (Line::Field { name, value }, Some(section)) => section.fields.push((name, value.to_owned())),
            (Line::Field { .. }, None) => {}
        }
    }
    sections
}

fn print(sections: &[Section<'_>]) -> String {
    let text = |Section { title, fields }: &Section<'_>| {
        fields.iter().fold(format!("# {title}\r\n"), |text, (name, value)| text + name + ":" + value + "\r\n")
    };
    sections.iter().map(text).collect::<Vec<_>>().join("\r\n")
}

/// Hides the role of a node, and its cluster. `port` is the one to which the client has connected.
pub fn as_standalone(text: &str, port: u16) -> String {
    let mut sections = parse(text);
    for Section { title, fields } in &mut sections {
        match *title {
            "Cluster" => *fields = vec![("cluster_enabled", "0".to_owned())],
            "Replication" => {
                let stays = ["master_replid", "master_repl_offset", "second_repl_offset", "repl_backlog"];
                fields.retain(|(name, _)| stays.iter().any(|start| name.starts_with(start)));
                let role = [("role", "master"), ("connected_slaves", "0"), ("master_failover_state", "no-failover")];
                fields.splice(0..0, role.map(|(name, value)| (name, value.to_owned())));
            }
            _ => {}
        }
        for (name, value) in fields {
            match *name {
                "redis_mode" | "server_mode" => "standalone".clone_into(value),
                "tcp_port" => *value = port.to_string(),
                // Requests wait while a node loads its data.
                "loading" | "async_loading" => "0".clone_into(value),
                _ => {}
            }
        }
    }
    print(&sections)
}

/// Turns the text of [`as_standalone`] into that of a replica whose primary has this address.
pub fn as_replica(text: &str, host: &str, port: u16) -> String {
    let role = format!("\nrole:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:up");
    text.replace("\nrole:master", &role)
}

/// The gateway's own text with the figures of the primaries.
pub(crate) fn merge(own: &str, primaries: &[String]) -> String {
    let primaries: Vec<Vec<Section<'_>>> = primaries.iter().map(|text| parse(text)).collect();
    let mut sections = parse(own);
    for Section { title, fields } in &mut sections {
        let same_sections = primaries.iter().flatten().filter(|section| section.title == *title);
        let theirs: Vec<_> = same_sections.map(|section| &section.fields).collect();
        let is_in = |names: &[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(title));
        let Some(first) = theirs.first() else { continue };
        if is_in(&TABLES) {
            *fields = theirs.iter().copied().flatten().fold(Vec::new(), add_row);
            fields.sort_by_key(|(name, _)| name.strip_prefix("db").and_then(|number| number.parse::<u32>().ok()));
            continue;
        }
        if !is_in(&OWN_SECTIONS) {
            fields.clone_from(first);
        }
        let numbers = |name: &str| -> Vec<u64> {
            let named = theirs.iter().copied().flatten().filter(|(other, _)| *other == name);
            named.filter_map(|(_, value)| value.parse().ok()).collect()
        };
        for (name, value) in fields {
            match name.strip_suffix("_human") {
                Some(bytes) if SUMS.contains(&bytes) => *value = human(numbers(bytes).iter().sum()),
                None if SUMS.contains(name) => *value = numbers(name).iter().sum::<u64>().to_string(),
                None if FLAGS.contains(name) => *value = u8::from(numbers(name).contains(&1)).to_string(),
                _ => {}
            }
        }
    }
    print(&sections)
}

fn add_row<'t>(mut rows: Vec<(&'t str, String)>, (name, row): &(&'t str, String)) -> Vec<(&'t str, String)> {
    let Some((_, sum)) = rows.iter_mut().find(|(other, _)| other == name) else {
        rows.push((name, row.clone()));
        return rows;
    };
    let mut cells: Vec<(&str, f64)> = Vec::new();
    for (column, number) in sum.split(',').chain(row.split(',')).filter_map(|cell| cell.split_once('=')) {
        let number = number.parse().unwrap_or(0.0);
        match cells.iter_mut().find(|(other, _)| *other == column) {
            // An average can't be added.
            Some((_, known)) if matches!(column, "avg_ttl" | "usec_per_call") => *known = known.max(number),
            Some((_, known)) => *known += number,
            None => cells.push((column, number)),
        }
    }
    *sum = cells.iter().map(|(column, number)| format!("{column}={number}")).collect::<Vec<_>>().join(",");
    rows
}

/// Formats a number of bytes with two decimals and the largest unit that fits.
pub fn human(bytes: u64) -> String {
    in_largest_unit(bytes).map_or_else(|| format!("{bytes}B"), |(count, unit)| format!("{count:.2}{unit}"))
}

/// A number of bytes in the largest unit that fits, with the letter of that unit; `None` below 1024.
pub fn in_largest_unit(bytes: u64) -> Option<(f64, &'static str)> {
    let units = [(1u64 << 50, "P"), (1 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    units.into_iter().find(|(unit, _)| bytes >= *unit).map(|(unit, name)| (bytes as f64 / unit as f64, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_in_a_cluster_looks_like_a_standalone_primary() {
        let text = "# Server\r\nredis_mode:cluster\r\n\r\n# Replication\r\nrole:slave\r\nmaster_host:h\r\nmaster_repl_offset:7\r\n";
        let expected = "# Server\r\nredis_mode:standalone\r\n\r\n# Replication\r\nrole:master\r\nconnected_slaves:0\r\n\
                        master_failover_state:no-failover\r\nmaster_repl_offset:7\r\n";
        assert_eq!(as_standalone(text, 6379), expected);
    }

    #[test]
    fn keys_and_memory_are_sums_over_the_primaries() {
        let text = |memory, rows| {
            format!("# Memory\r\nused_memory:{memory}\r\nused_memory_human:?\r\n\r\n# Keyspace\r\n{rows}")
        };
        let primaries =
            [text(1024, "db2:keys=1,avg_ttl=5\r\n"), text(1024, "db0:keys=1,avg_ttl=0\r\ndb2:keys=2,avg_ttl=7\r\n")];
        let expected = text(2048, "db0:keys=1,avg_ttl=0\r\ndb2:keys=3,avg_ttl=7\r\n").replace('?', "2.00K");
        assert_eq!(merge(&text(9, "db5:keys=9\r\n"), &primaries), expected);
    }
}
