//! Builds for two processors compute the same values, and open the same files.
//!
//! `cargo xtask arm64` names the second build in `QUORATE_OTHER_BINARY`. Without it, the binary under test plays both.

use std::ffi::OsString;
use std::process::Command;

use quorate_interop::{Ran, Server, await_data, await_that, binary, repository};
use quorate_stdx::Rng;

use super::operator::{run, written_for_cli};

fn builds() -> [OsString; 2] {
    [binary(), std::env::var_os("QUORATE_OTHER_BINARY").unwrap_or_else(binary)]
}

/// Writes that compute with floats or vectors, one a line. A replica computes most of them again.
fn writes() -> String {
    let mut rng = Rng::new(1);
    let mut lines = String::new();
    for index in 0..200 {
        let [x, y] = [(); 2].map(|()| rng.below(160_000_000) as f64 / 1_000_003.0 - 80.0);
        let bit = rng.below(50_000);
        lines += &format!(
            "INCRBYFLOAT sum {x}\nHINCRBYFLOAT sums field {y}\nZINCRBY scores {x} {index}\nGEOADD places {x} {y} {index}\n\
             PFADD visitors {x} {y}\nSETBIT bits {bit} 1\n\
             EVAL \"return redis.call('ZADD', KEYS[1], ARGV[1] * 1e6 % ARGV[2], ARGV[1])\" 1 remainders {x} {y}\n"
        );
    }
    lines
        + "GEOSEARCHSTORE distances places FROMLONLAT 13.4 52.5 BYRADIUS 20000 km STOREDIST\n\
           ZUNIONSTORE weighted 2 scores distances WEIGHTS 0.1 1.7\n\
           PFDEBUG TODENSE visitors\nPFMERGE all visitors\nPFCOUNT all\nBITOP NOT inverse bits\nBITCOUNT inverse\n"
}

#[test]
fn a_mixed_store_fails_over_in_both_directions_with_equal_data() {
    let Some(mut shop) = written_for_cli("--set enable-debug-command=yes") else { return };
    std::fs::write(shop.path("writes"), writes()).unwrap();
    let [first, second] = builds();
    let mut results = Vec::new();
    for (of_primary, of_replicas) in [(&first, &second), (&second, &first)] {
        shop.start_build(1, of_primary);
        shop.start_build(2, of_replicas);
        shop.start_build(3, of_replicas);
        await_that("the first host leads", || {
            let [primary, ..] = shop.roles();
            if primary != 1 {
                shop.ask(1, 6380, "cluster failover");
            }
            primary == 1
        });
        if let Some((_, digest)) = results.last() {
            assert_eq!(shop.ask(1, 6380, "debug digest"), *digest, "the log of the other build");
        }
        assert_eq!(shop.ask(1, 6379, "flushall"), "OK");
        let client = "REDISCLI_AUTH=$(cat shop/password) redis-cli --tls --cacert shop/ca.crt -h #.1 < writes";
        let replies = run(&shop, client).must();
        assert_eq!(shop.ask(1, 6379, "dbsize"), "11", "{replies}");
        let digest = shop.ask(1, 6380, "debug digest");
        assert_eq!(digest.len(), 40, "{digest}");

        shop.kill(1);
        shop.await_write(2, "set probe 1");
        assert_eq!(shop.ask(2, 6379, "del probe"), "1");
        for host in [2, 3] {
            await_data("a host of the other build has equal data", || shop.ask(host, 6380, "debug digest") == digest);
        }
        shop.kill(2);
        shop.kill(3);
        results.push((replies, digest));
    }
    assert_eq!(results[0], results[1]);
}

#[test]
fn both_builds_find_the_same_data_in_the_files_of_each_release() {
    for (release, has_log) in [("4ff5fab", "yes"), ("d44b77b", "no"), ("7fd2d2c", "yes")] {
        let [first, second] = builds().map(|build| {
            let mut server = Server::start(&[]);
            server.kill();
            let files = repository("crates/interop/tests/stored/servers").join(release).join(".");
            Ran::of(Command::new("cp").arg("-r").arg(files).arg(server.directory())).must();
            server
                .kill_and_start(&[build, "server".into()], &["--appendonly", has_log, "--enable-debug-command", "yes"]);
            await_data(&format!("the files of {release} are loaded"), || {
                server.try_ask("DBSIZE").parse().is_ok_and(|keys: u64| keys > 0)
            });
            server.ask("DEBUG DIGEST")
        });
        assert_eq!(first.len(), 40, "{first}");
        assert_eq!(first, second, "{release}");
    }
}
