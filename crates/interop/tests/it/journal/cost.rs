//! The cost of a backup, the writes that it can lose, and the time of a restore.

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_interop::idle::cpu;
use quorate_interop::{Make, Ran, Server, await_that, is_measurement, median, peers, skip_unless};

use super::bank::Layout::Spread;
use super::bank::{Bank, audit};
use super::tools::Tools;
use super::{now, site, size};

#[test]
fn the_loss_of_the_source_and_its_recorder_costs_at_most_the_time_between_uploads() {
    let tools = Tools::new();
    let source = site::start(3, 0);
    let target = site::start(1, 0);
    let (option, seconds) = size((" --upload-every 1s", 2), ("", 45));
    let mut backup = tools.record(source.plain_address(0), &format!("--dir spool{option}"));
    let bank = Bank::open(&site::directory(&source), Spread);
    let start = now();
    let mut oldest = 0;
    while now() < start + seconds * 1000 {
        bank.go_on(20);
        oldest = oldest.max(now() - tools.span().unwrap().1);
    }
    backup.kill();
    let end = now();
    let transfers = bank.close();
    drop(source);
    tools.must(&format!("backup restore archive {}", target.plain_address(0)));
    let present = audit(&site::directory(&target), Spread);
    let first_lost = transfers.iter().filter(|it| !present.contains(&it.id)).map(|it| it.acknowledged).min();
    let lost = end - first_lost.unwrap_or(end);
    println!("the backup was at most {oldest} ms old, and the last {lost} ms are lost");
    assert!(!present.is_empty() && lost.max(oldest) <= 15_000);
}

/// Sends small writes as fast as possible. Returns the server's processor time for them.
fn write(server: &Server, count: u64) -> Duration {
    let line = format!("-p {} -n {count} -c 8 -P 32 -r 1000000 -d 32 -t set -q", server.port());
    let used = cpu(server.pid());
    Ran::of(Command::new("redis-benchmark").args(line.split(' '))).must();
    cpu(server.pid()) - used
}

#[test]
fn a_recorder_keeps_up_in_bounded_memory_and_costs_its_source_what_a_replica_does() {
    skip_unless!(peers::has_program("redis-benchmark"));
    let lines = "enable-debug-command yes\nnetwork-threads 1";
    let tools = Tools::new();
    let recorded = Server::configured(Make::Ours, lines);
    let replicated = Server::configured(Make::Ours, lines);
    let replica = replicated.replica(lines);
    let mut backup = tools.record(recorded.address(), "--dir spool --upload-every 500ms");
    replica.await_link();
    let mut rates = Vec::new();
    let mut ratios = Vec::new();
    let count = size(50_000, 3_000_000);
    for _ in 0..size(1, 7) {
        let start = Instant::now();
        let with_recorder = write(&recorded, count);
        tools.await_upload();
        rates.push(count as f64 / start.elapsed().as_secs_f64());
        let with_replica = write(&replicated, count);
        let offset = |server: &Server| server.figure("master_repl_offset");
        await_that("the replica has caught up", || offset(&replica) >= offset(&replicated));
        ratios.push(with_recorder.div_duration_f64(with_replica));
    }
    let peak = backup.peak_memory() >> 20;
    assert!(backup.shut_down());
    let rate = median(rates);
    let ratio = median(ratios);
    println!("{rate:.0} writes a second in {peak} MiB; the source needs {ratio:.2} times its time with a replica");
    assert!(peak < 256 && recorded.figure("sync_full") == 1);
    assert!(!is_measurement() || (rate >= 200_000.0 && ratio <= 1.03));
}

#[test]
fn a_restore_takes_time_in_proportion_to_its_keys() {
    let restore = |keys: u64| {
        let tools = Tools::new();
        let source = site::start(1, 0);
        let target = site::start(1, 0);
        source.node(0).order(&format!("DEBUG POPULATE {keys} key 64"));
        tools.must(&format!("backup take {} archive", source.plain_address(0)));
        drop(source);
        let start = Instant::now();
        tools.must(&format!("backup restore archive {}", target.plain_address(0)));
        let time = start.elapsed();
        assert_eq!(target.node(0).ask("DBSIZE"), keys.to_string());
        println!("{keys} keys are restored in {time:.1?}");
        time
    };
    let [few, many] = [1, 10].map(|factor| restore(factor * size(2000, 1_000_000)));
    assert!(!is_measurement() || (few <= Duration::from_secs(10) && many <= few * 12));
}
