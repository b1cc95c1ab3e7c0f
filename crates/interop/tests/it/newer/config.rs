//! Compares the configuration with that of Redis 8 and Valkey 9: the directives and their values, files that move from
//! one server to the other and back, and the form of ACL rules.

use std::collections::BTreeMap;
use std::fs;

use quorate_interop::cluster::lone;
use quorate_interop::{Make, Server, Talk, assert_contains, await_that, binary, fields, free_port, items, shown};

use crate::server::acl::call;

const NEWER: [Make; 2] = [Make::Valkey, Make::Redis86];

fn configuration(server: &Server) -> BTreeMap<String, String> {
    fields(&server.connect().reply("CONFIG GET *"))
}

const COMMON: &str = "maxmemory 100mb\nlatency-tracking-info-percentiles 50 90.5\nmaxmemory-clients 5%\n\
    client-output-buffer-limit replica 512mb 128mb 30\nset-max-listpack-value 2048\noom-score-adj-values 1 2 3\n\
    user alice on nopass ~x* +@all -@dangerous +config|get\n";
const OF_VALKEY: &str = "primaryauth secret\nshutdown-on-sigterm now failover\ncommandlog-reply-larger-than -1\n\
    slot-migration-max-failover-repl-bytes -1\ncluster-announce-client-ipv6 2001:db8::1\navailability-zone here\n\
    hash-seed 0123456789abcdef\n";
const OF_REDIS: &str = "notify-keyspace-events Koc\nreplica-full-sync-buffer-limit 1gb\n\
    cluster-compatibility-sample-ratio 5\nvset-force-single-threaded-execution yes\n";

#[test]
fn a_file_of_a_newer_server_means_the_same_here_and_loses_nothing_on_its_way_back() {
    for (version, lines) in [(Make::Valkey, OF_VALKEY), (Make::Redis86, OF_REDIS)] {
        let Some(mut server) = Server::of(version, &[]) else { continue };
        fs::write(server.file(), format!("{COMMON}{lines}")).unwrap();
        let theirs = [version.program().unwrap().into(), server.file().into()];
        server.kill_and_start(&theirs, &["--enable-debug-command", "yes"]);
        // The file then has a line for every directive.
        server.order("DEBUG CONFIG-REWRITE-FORCE-ALL");
        let mut expected = configuration(&server);
        let users = server.ask("ACL LIST");

        server.kill_and_start(&[binary(), "server".into(), server.file().into()], &[]);
        let here = configuration(&server);
        for (name, value) in &expected {
            assert_eq!(here.get(name), Some(value), "{name} of {version:?}");
        }
        server.order("CONFIG SET maxmemory 7mb; CONFIG REWRITE");

        server.kill_and_start(&theirs, &[]);
        expected.insert("maxmemory".to_owned(), (7 << 20).to_string());
        assert_eq!(configuration(&server), expected, "{version:?}");
        assert_eq!(server.ask("ACL LIST"), users, "{version:?}");
    }
}

#[test]
fn lines_of_redis_8_10_and_valkey_9_2_start_the_server_and_survive_a_rewrite() {
    const LINES: &str = "hash-min-template-entries 4\nhash-max-template-entries 64\nhash-rdb-load-min-template-entries 4\n\
        repl-compression 3\nrepl-compression lz4\nrdbcompression no\nrdbcompression lz4\nforkless-policy prefer-forkless\n\
        cluster-replica-no-failover if-empty\nmaxmemory-scripts 5%\npriority-subnets \"10.0.0.0/8 ::1\"\npreload-file \"\"\n";
    let mut server = Server::configured(Make::Ours, LINES);
    for _ in 0..2 {
        let here = configuration(&server);
        let shown = ["rdbcompression", "repl-compression", "cluster-replica-no-failover"].map(|name| &*here[name]);
        assert_eq!(shown, ["yes", "lz4", "no"]);
        server.order("CONFIG REWRITE");
        server.restart();
    }
    assert_contains(&server.ask("CONFIG SET tls-expected-peer-name db.example"), &["can't ignore it safely"]);
}

const VALUES: [&str; 13] =
    ["", "abc", "-1", "3000000000", "99999999999999999999", "1.5", "10%", "yes", "1KB", "0", "a b", "70000", "NO"];

/// Directives that would need other certificates, addresses or limits of the system. `locale-collate` has no effect
/// here, so every name is accepted. `disable-thp` can be set at runtime, as in our first release. The name and the address
/// of a node must each stay one word in nodes.conf.
fn is_left_out(name: &str) -> bool {
    ["cluster-announce-human-nodename", "cluster-announce-ip"].contains(&name)
        || name.starts_with("tls-")
        || ["bind", "port", "dir", "maxclients", "locale-collate", "disable-thp"].contains(&name)
}

#[test]
fn values_are_accepted_shown_and_refused_as_by_both_newer_servers() {
    let [Some(valkey), Some(redis)] = NEWER.map(|version| Server::of(version, &[])) else { return };
    let ours = Server::start(&[]);
    let mut clients = [&valkey, &redis, &ours].map(Server::connect);
    let [of_valkey, of_redis, of_ours] = [&valkey, &redis, &ours].map(configuration);
    let names: Vec<&String> = of_valkey.keys().filter(|name| of_redis.contains_key(*name)).collect();
    assert!(names.len() > 150);
    for name in names {
        let before = of_ours.get(name).unwrap_or_else(|| panic!("{name} is missing"));
        if is_left_out(name) {
            continue;
        }
        for value in VALUES {
            let replies = clients.each_mut().map(|client| match client.ask_words(&["CONFIG", "SET", name, value]) {
                done if done == "OK" => fields(&client.reply(&format!("CONFIG GET {name}"))).remove(name),
                refusal => Some(refusal),
            });
            let [valkey, redis, ours] = replies;
            assert!(valkey != redis || ours == valkey, "{name} {value:?}: {ours:?}, and not {valkey:?}");
        }
        for (client, value) in clients.iter_mut().zip([&of_valkey[name], &of_redis[name], before]) {
            // It is refused if the directive can't change at runtime.
            client.ask_words(&["CONFIG", "SET", name, value]);
        }
    }
}

#[test]
fn a_limit_without_a_unit_and_one_below_the_memory_in_use_give_warnings() {
    let server = Server::start(&["--maxmemory", "100"]);
    server.await_log("WARNING: You specified a maxmemory value that is less than 1MB (current value is 100 bytes)");
    server.order("CONFIG SET maxmemory 0; CONFIG SET maxmemory 1");
    server.await_log("WARNING: the new maxmemory value set via CONFIG SET (1) is smaller than");
}

#[test]
fn clients_get_the_address_that_is_announced_for_them() {
    let server = lone(&["--cluster-announce-client-ipv4", "10.9.9.9"]);
    server.order("CONFIG SET cluster-announce-client-port 7777");
    await_that("clients get the address", || server.ask("CLUSTER NODES").contains(" 10.9.9.9:7777@"));
}

/// A `_` stands for a space within a word.
const RULES: [&str; 18] = [
    "-get",
    "+get -get",
    "+@all +get",
    "+@all -get +get",
    "+@all +client|id",
    "+GET +@READ -Config|Get",
    "+config|get +config|set +config",
    "+config +config|get",
    "-config|set -config",
    "+select|0 +select|1 +select|0",
    "+select +select|0",
    "+select|Ab -select",
    "+@read -@read +@write",
    "-@all -@string +incr",
    "sanitize-payload",
    "~a %R~b %W~b &c (+@all_-get_+get_~x)",
    "on nopass allkeys allchannels allcommands",
    "+@all -@dangerous reset",
];

#[test]
fn users_are_shown_as_newer_servers_show_them() {
    let ours = Server::start(&[]);
    for theirs in Server::each(&NEWER, &[]) {
        for rules in RULES {
            let [our, their] = [&ours, &theirs].map(|server| {
                let mut client = server.connect();
                client.must("ACL DELUSER u");
                assert_eq!(shown(&call(&mut client, &format!("ACL SETUSER u {rules}"))), "OK", "{rules}");
                let line = items(&client.reply("ACL LIST")).iter().map(shown).find(|line| line.starts_with("user u "));
                // Redis 8 shows this for every user, and Valkey 9 for none. Only Valkey has rules for databases.
                line.unwrap().replace(" sanitize-payload", "").replace(" alldbs", "").replace("(alldbs ", "(")
            });
            assert_eq!(our, their, "{rules}");
        }
    }
}

/// The settings of a Sentinel that any client can see.
fn watched(server: &Server) -> [BTreeMap<String, String>; 2] {
    let mut client = server.connect();
    let mut primary = fields(&client.reply("SENTINEL MASTER m"));
    let settings = "ip port quorum down-after-milliseconds failover-timeout parallel-syncs notification-script \
                    client-reconfig-script num-slaves num-other-sentinels";
    primary.retain(|name, _| settings.split(' ').any(|setting| setting == name));
    assert_eq!(primary.len(), settings.split(' ').count());
    let mut globals = fields(&client.reply("SENTINEL CONFIG GET *"));
    // Only Quorate has this one.
    globals.remove("forget-after");
    [primary, globals]
}

#[test]
fn a_file_of_a_newer_sentinel_means_the_same_here() {
    for version in NEWER.into_iter().filter(|version| version.program().is_some()) {
        let [primary, replica, sentinel] = [(); 3].map(|()| free_port());
        let lines = format!(
            "sentinel deny-scripts-reconfig no\nsentinel resolve-hostnames yes\nsentinel announce-hostnames yes\n\
             sentinel announce-ip localhost\nsentinel announce-port {sentinel}\nsentinel sentinel-user a\n\
             sentinel sentinel-pass b\nsentinel monitor m 127.0.0.1 {primary} 2\n\
             sentinel down-after-milliseconds m 300001\nsentinel failover-timeout m 60001\n\
             sentinel parallel-syncs m 2\nsentinel auth-user m c\nsentinel auth-pass m d#e\n\
             sentinel rename-command m CONFIG other\nsentinel master-reboot-down-after-period m 5000\n\
             sentinel notification-script m /bin/true\nsentinel client-reconfig-script m /bin/true\n\
             sentinel known-replica m 127.0.0.1 {replica}\n\
             sentinel known-sentinel m 127.0.0.1 {sentinel} be00dda0cba712b7fef2c8218de1ae21e10e9981\n"
        );
        let mut server = Server::sentinel(version, &lines);
        server.order("SENTINEL FLUSHCONFIG");
        let theirs = watched(&server);
        server.kill_and_start(&[binary(), "sentinel".into(), server.file().into()], &[]);
        assert_eq!(watched(&server), theirs, "{version:?}");
    }
}

#[test]
fn config_get_repeats_a_name_as_it_was_sent() {
    let server = Server::start(&[]);
    let reply = server.connect().reply("CONFIG GET MaxMemory MAXCLIENT?");
    assert_eq!([0, 2].map(|at| shown(&items(&reply)[at])), ["maxclients", "MaxMemory"]);
}
