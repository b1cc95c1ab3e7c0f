//! Tests the memory that data take, and that it comes back.

use quorate_interop::{Server, Talk, await_that};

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
    let order = "CONFIG SET active-defrag-ignore-bytes 1 active-defrag-cycle-min 25 activedefrag yes";
    server.order(order);
    await_that("their pages are free", || server.figure("allocator_active") < active + (4 << 20));
    assert_eq!(server.ask("DBSIZE"), (KEYS / 100).to_string());
}

#[test]
fn a_long_value_takes_no_extra_page() {
    let server = start();
    let before = server.figure("allocator_active");
    for_keys(&server, 0..2000, "SET", Some(16 << 10));
    let per_key = (server.figure("allocator_active") - before) / 2000;
    assert!((16 << 10..18 << 10).contains(&per_key), "{per_key}");
}

#[test]
fn long_values_waste_less_than_a_page_and_leave_no_gaps() {
    let server = start();
    let before = server.figure("allocator_resident");
    server.connect().fill(1, (0..3000).map(|number| format!("SET key:{number} {}", "v".repeat(33_000))));
    let per_key = (server.figure("allocator_resident") - before) / 3000;
    assert!((36 << 10..38 << 10).contains(&per_key), "{per_key}");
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
    server.order("MEMORY PURGE");
    await_that("the returned pages stay returned", || !allows(server.pid()));
}

/// The kernel fills up each huge page that is in use at all, but only in the course of minutes.
#[test]
fn an_empty_server_has_begun_few_huge_pages() {
    let server = start();
    let smaps = std::fs::read_to_string(format!("/proc/{}/smaps", server.pid())).unwrap();
    let (mut size, mut advised) = (0, 0);
    for line in smaps.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["Size:", kib, _] => size = kib.parse().unwrap(),
            ["VmFlags:", ref flags @ ..] if flags.contains(&"hg") => advised += size,
            _ => {}
        }
    }
    assert!(advised <= 8 << 10, "{advised} KiB");
}
