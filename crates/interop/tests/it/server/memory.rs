//! Tests the memory that data take, and that it comes back.

use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_interop::{Make, Server, Talk, Traffic, await_that, field, fields};

fn start() -> Server {
    Server::start(&["--network-threads", "1"])
}

/// Sends a command for each of these keys of 16 bytes, perhaps with a value of this length.
fn for_keys(server: &Server, numbers: impl Iterator<Item = u64>, command: &str, value: Option<usize>) {
    let value = value.map_or(String::new(), |len| format!(" {}", "v".repeat(len)));
    server.connect().fill(100, numbers.map(|number| format!("{command} key:{number:012}{value}")));
}

#[test]
fn keys_keep_their_budget_and_defragmentation_returns_the_memory_of_their_tables() {
    const KEYS: u64 = 500_000;
    let server = start();
    let [active, used] = ["allocator_active", "used_memory"].map(|name| server.figure(name));
    for_keys(&server, 0..KEYS, "SET", Some(64));
    let per_key = (server.figure("allocator_active") - active) / KEYS;
    assert!((96..=108).contains(&per_key), "{per_key}");

    for_keys(&server, (0..KEYS).filter(|number| number % 100 != 0), "DEL", None);
    // The tables had more than 4 MiB.
    await_that("their gaps count as free", || server.figure("used_memory") < used + (2 << 20));
    server.order("CONFIG SET active-defrag-ignore-bytes 1 active-defrag-cycle-min 25 activedefrag yes");
    await_that("their pages are free", || server.figure("allocator_active") < active + (4 << 20));
    assert_eq!(server.ask("DBSIZE"), (KEYS / 100).to_string());
}

#[test]
fn what_deletions_have_left_sparse_becomes_dense_and_stays_the_same() {
    let lines = "enable-debug-command yes\nactive-defrag-ignore-bytes 1mb\nactive-defrag-cycle-max 1";
    let server = Server::configured(Make::Ours, lines);
    let mut client = server.connect();
    client.order("DEBUG POPULATE 100000 key 200");
    let script = "for i = 1, 5000 do redis.call('RPUSH', 'list', i); redis.call('ZADD', 'zset', i, i) end \
                  for i = 0, 99999 do if i % 4 > 0 then redis.call('DEL', 'key:' .. i) end end";
    client.ask_words(&["EVAL", script, "0"]);
    let waste = || server.info("allocator_frag_ratio").parse::<f64>().unwrap() - 1.0;
    let sparse = waste();
    let digest = client.must("DEBUG DIGEST");
    let active = client.figure("allocator_active");
    assert!(sparse > 0.5, "{sparse}");
    let write = |(writer, round): &mut (Client, u64)| {
        *round += 1;
        writer.order(&format!("SET busy:{} {round}", *round % 50));
        assert_eq!(writer.ask(&format!("GETDEL busy:{}", *round % 50)), round.to_string());
    };
    Traffic::repeating([(server.connect(), 0)], write, |_| {
        // Defragmentation is stopped in the middle of a pass, and then started with a larger share of a processor. It
        // must continue at once. Only after a complete pass may it pause for 20 seconds, because the remaining waste
        // then counts as immovable.
        let deadline = Instant::now() + Duration::from_secs(15);
        for (word, runs) in [("yes", "1"), ("no", "0")] {
            client.order(&format!("CONFIG SET activedefrag {word}"));
            server.await_info("active_defrag_running", runs);
        }
        client.order("CONFIG SET active-defrag-cycle-max 99 active-defrag-cycle-min 90 activedefrag yes");
        let is_done = |client: &mut Client| {
            client.figure("active_defrag_hits") >= 25_000 && client.figure("active_defrag_running") == 0
        };
        while !is_done(&mut client) && Instant::now() < deadline {
            let now = client.figure("allocator_active");
            assert!(now < active + active / 8, "moving {active} bytes of data takes {now} bytes");
        }
    });
    let hits = client.figure("active_defrag_hits");
    let dense = waste();
    assert!(hits >= 25_000 && dense < sparse / 2.0, "{hits} moved: {sparse}, then {dense}");
    assert_eq!(client.must("DEBUG DIGEST"), digest);
}

#[test]
fn the_allocators_figures_show_a_write_at_once() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    for round in 0..5 {
        client.send(&format!("INFO memory; SETRANGE key:{round} 1000000 x; INFO memory"));
        let [before, _, after] = [(); 3].map(|()| field(&client.hear(), "allocator_allocated").parse::<u64>().ok());
        assert!(after.unwrap() > before.unwrap() + 500_000, "{before:?}, then {after:?}");
    }
}

#[test]
fn long_values_waste_less_than_a_page_and_leave_no_gaps() {
    for (len, count, figure, kib) in
        [(16 << 10, 2000, "allocator_active", 16), (33_000, 3000, "allocator_resident", 36)]
    {
        let server = start();
        let before = server.figure(figure);
        server.connect().fill(1, (0..count).map(|number| format!("SET key:{number:012} {}", "v".repeat(len))));
        // The growth may be less than the values, because pages from the start are returned or reused meanwhile.
        let after = server.figure(figure);
        assert!(after / count >= kib << 10, "{after} bytes can't hold the values of {len}");
        let per_key = (after - before) / count;
        assert!(per_key < (kib + 2) << 10, "{per_key} bytes for {len}");
    }
}

#[test]
fn huge_pages_are_allowed_only_while_the_kernel_could_fill_few_gaps_and_the_directive_permits() {
    let allows = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("THP_enabled:\t1");
    let server = start();
    for_keys(&server, 0..1000, "SET", Some(64 << 10));
    // The kernel may have none.
    let is_possible = allows(std::process::id());
    for (value, is_allowed) in [("no", is_possible), ("yes", false), ("no", is_possible)] {
        server.order(&format!("CONFIG SET disable-thp {value}"));
        await_that("the server obeys", || allows(server.pid()) == is_allowed);
    }
    for_keys(&server, (0..1000).step_by(2), "DEL", None);
    await_that("the returned pages stay returned", || {
        // jemalloc skips a purge while its background thread works on the same arena.
        server.order("MEMORY PURGE");
        !allows(server.pid())
    });
}

/// The kernel fills up each huge page that is in use at all, but only in the course of minutes.
#[test]
fn an_empty_server_has_begun_few_huge_pages() {
    let server = start();
    let smaps = std::fs::read_to_string(format!("/proc/{}/smaps", server.pid())).unwrap();
    let mut size = 0;
    let mut advised = 0;
    for line in smaps.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["Size:", kib, _] => size = kib.parse().unwrap(),
            ["VmFlags:", ref flags @ ..] if flags.contains(&"hg") => advised += size,
            _ => {}
        }
    }
    assert!(advised <= 8 << 10, "{advised} KiB");
}

#[test]
fn an_empty_server_has_no_huge_page_and_info_and_memory_stats_agree_about_it() {
    let server = Server::start(&[]);
    let memory = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", server.pid())).unwrap();
    assert_eq!(memory.lines().find_map(|line| line.strip_prefix("AnonHugePages:")).map(str::trim), Some("0 kB"));
    let stats = fields(&server.connect().reply("MEMORY STATS"));
    assert_eq!(server.figure("used_memory_startup").to_string(), stats["startup.allocated"]);
}
