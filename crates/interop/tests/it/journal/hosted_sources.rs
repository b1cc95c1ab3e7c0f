//! Sources that forbid PSYNC, as hosted services do: the tools name the one-time copy, and it works.

use quorate_interop::certificates::Authority;
use quorate_interop::cluster::{join, lone, shares, start};
use quorate_interop::{Make, Ran, Server, Talk, await_that, free_port, quorate, tool};

/// The rights that docs/migrate.md lists.
const READER: &str = "ACL SETUSER reader on >secret ~* +info +select +scan +dump +pttl +cluster|nodes";

fn target() -> Server {
    let target = lone(&[]);
    target.order("CLUSTER ADDSLOTSRANGE 0 16383");
    await_that("the target serves", || target.is_cluster_ok());
    target
}

#[test]
fn a_source_without_psync_leaves_the_target_open_and_is_copied_as_advised() {
    let target = target();
    let denied = Server::each(
        &[Make::Ours, Make::Redis],
        &["--user", "default", "on", "nopass", "~*", "+@all", "-psync", "-migrate"],
    );
    let hidden = Server::each(&[Make::Redis], &["--rename-command", "PSYNC", "hidden"]);
    for source in denied.chain(hidden) {
        source.order("SET kept 1");
        let [old, new] = [&source, &target].map(|server| server.address().to_string());
        let directory = tempfile::tempdir().unwrap();
        let mut serve = quorate(&format!("link serve {new} --from {old} --listen 127.0.0.1:{} --dir", free_port()));
        let served = Ran::of(serve.arg(directory.path()).env("QUORATE_LINK_SECRET", "s".repeat(64)));
        for ran in [served, tool(&format!("migrate check {old} --link"))] {
            let said = ran.said();
            assert!(!ran.is_ok() && said.contains("PSYNC"), "{ran}");
            let advice = said[said.find("cluster import").expect(&said)..].lines().next().unwrap();
            tool(&format!("{} --yes", advice.replace("NEW", &new).replace("OLD", &old))).require(0, "1 keys copied");
            assert_eq!(target.ask("GETDEL kept"), "1");
        }
        assert_eq!(source.figure("sync_full"), 0);
    }
}

#[test]
fn a_cluster_is_copied_with_tls_and_a_user_that_only_reads() {
    let authority = Authority::with_both();
    let tls_ports = [free_port(), free_port()];
    let start = |port: &u16| {
        let options = authority.options("server", Some(*port));
        let options = options.iter().map(String::as_str).chain(["--tls-cluster", "yes"]);
        start(Make::Ours, &Vec::from_iter(options))
    };
    let old = join(tls_ports.iter().filter_map(start).collect(), &shares(2));
    for (node, tag) in old.iter().zip(["{b}", "{a}"]) {
        node.order(READER);
        node.connect().fill(100, (0..250).map(|number| format!("SET {tag}{number} {number} EX 9000")));
    }
    let new = target();
    let flags = authority.flags().replace("--", "--from-");
    let from = format!("--from rediss://reader:secret@127.0.0.1:{} {flags}", tls_ports[0]);
    let import = |options: &str| tool(&format!("cluster import {} {from} {options}", new.address()));

    import("--yes").require_refusal("add --copy");
    import("--yes --copy").require(0, "500 keys copied");
    assert_eq!(new.ask("DBSIZE; GET {a}7; GET {b}8; PERSIST {a}7"), "500; 7; 8; 1");
    assert_eq!(old.iter().map(Server::key_count).sum::<usize>(), 500);

    old[1].open_slot(16383, &old[0]);
    import("--yes --copy --replace").require_refusal("changing their owner");
    tool(&format!("cluster import {0} --from {0} --yes --copy --replace", new.address()))
        .require_refusal("same cluster");
}
