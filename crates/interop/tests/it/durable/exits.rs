//! Nothing that depends on an unconfirmed write leaves the process, and errors leave connections in a known state.

use quorate_client::Client;
use quorate_interop::{Make, Server, Talk, Traffic, Wire, await_that, items, shown};

use super::*;

/// A frozen replica stays in the sync set, so nothing is committed. The other one still lets the primary lead.
pub(super) const STUCK: &str =
    "min-sync-replicas 9\nrepl-ping-replica-period 3600\nenable-debug-command yes\nenable-module-command yes";

/// The commands of the manual's table, which never wait.
fn exempt() -> Vec<String> {
    let manual = include_str!("../../../../../docs/durable.md");
    let section = manual.split("### Commands that never wait").nth(1).unwrap().split("\n#").next().unwrap();
    let cells = section.lines().filter_map(|line| line.strip_prefix('|')?.split('|').nth(1)).skip(2);
    cells.flat_map(|cell| cell.split(',')).map(|name| name.trim().to_lowercase().replace(' ', "|")).collect()
}

#[test]
fn no_command_of_the_table_answers_early_unless_the_manual_lists_it() {
    let [primary, member, _other] = shard(STUCK);
    let target = Server::configured(Make::Ours, "");
    let all = primary.ask("COMMAND LIST");
    let exempt = exempt();
    let all: Vec<&str> = all.trim_matches(['[', ']']).split(' ').collect();
    assert!(exempt.iter().all(|name| all.contains(&name.as_str())), "the manual lists an unknown command: {exempt:?}");
    let is_container = |name: &str| all.iter().any(|other| other.starts_with(&format!("{name}|")));
    let is_exempt = |name: &str| {
        name != "cluster|flushslot"
            && exempt.iter().any(|listed| name == listed || name.split('|').next() == Some(listed))
    };
    let request = |name: &&str| {
        let arity = shown(&items(&items(&primary.connect().reply(&format!("COMMAND INFO {name}")))[0])[1]);
        let words = arity.parse::<isize>().unwrap().unsigned_abs() - name.split('|').count();
        match *name {
            "migrate" => format!("MIGRATE 127.0.0.1 {} moved 0 5000 COPY", target.port()),
            _ => format!("{}{}", name.replace('|', " "), " 1".repeat(words)),
        }
    };
    let mut requests: Vec<String> =
        all.iter().filter(|name| !is_container(name) && !is_exempt(name)).map(request).collect();
    assert!(requests.len() > 200, "{requests:?}");
    // It holds other writes back, and FLUSHALL must not take its key.
    requests.retain(|request| !request.starts_with("MIGRATE"));

    let _writer = leave_unconfirmed(&primary, &member, "SET 1 unconfirmed");
    let wires: Vec<Wire> = requests.iter().map(|request| primary.saying(request)).collect();
    primary.await_turns();
    let heard = requests.iter().zip(&wires).map(|(request, wire)| (request, wire.arrived().unwrap_or_default()));
    let early: Vec<_> = heard.filter(|(_, reply)| !reply.is_empty() && !reply.starts_with("-UNCOMMITTED")).collect();
    assert!(early.is_empty(), "{early:#?}");

    let _writer = run(&primary, "SET moved unconfirmed");
    let migrate = request(&"migrate");
    let mover = run(&primary, &migrate);
    assert_eq!((mover.arrived(), keys(&target)), (None, 0));
    member.signal("-CONT");
    await_that("the key is sent once it is committed", || primary.try_ask(&format!("{migrate} REPLACE")) == "OK");
    assert_eq!(keys(&target), 1);
}

#[test]
fn a_read_waits_for_each_write_to_its_slots_and_for_no_other() {
    let [primary, member, other] = shard(STUCK);
    primary.ask("MSET kept 1 a 1 b 1 c 1 d 1 e 1 f 1 g 1");
    assert_eq!(other.ask("GET kept"), "1");
    let _writer = leave_unconfirmed(&primary, &member, "SET new unconfirmed");
    let mut waiting = Vec::new();
    let script = "EVAL \"redis.call('DEL', KEYS[1])\" 1 d";
    for (write, key) in [
        ("DEL a", "a"),
        ("RENAME b moved", "moved"),
        ("MULTI\r\nDEL c\r\nEXEC", "c"),
        (script, "d"),
        ("EVAL \"redis.call('DEL', 'f') redis.call('RENAME', 'g', 'h')\" 0", "h"),
        ("EVAL \"redis.call('XGROUP', 'CREATE', 'stream', 'group', '$', 'MKSTREAM')\" 0", "stream"),
        ("MOVE e 1", "e"),
        ("MULTI\r\nSET a 1\r\nSWAPDB 0 1\r\nEXEC", "kept"),
    ] {
        for server in [&primary, &other] {
            let reads = server.ask("GET kept; MGET kept; MULTI; GET kept; EXEC");
            assert_eq!(reads, "1; [1]; OK; QUEUED; [1]", "before {write}");
        }
        waiting.push(run(&primary, write));
        let offset = |server: &Server| server.info("master_repl_offset");
        await_that("the replica has the write", || offset(&other) == offset(&primary));
        for server in [&primary, &other] {
            let readers = [format!("GET {key}"), format!("EXISTS kept {key}"), format!("GET {key}\r\nGET kept")]
                .map(|read| server.saying(&read));
            server.await_turns();
            assert!(readers.iter().all(|reader| reader.arrived().is_none()), "after {write}");
        }
    }
}

#[test]
fn migrate_moves_a_key_that_clients_keep_writing() {
    let [primary, _replica] = shard("");
    let target = Server::configured(Make::Ours, "");
    let write = |client: &mut Client| drop(client.reply("INCR hot"));
    set(&primary, "hot", "0");
    let migrate = format!("MIGRATE 127.0.0.1 {} hot 0 5000 COPY REPLACE", target.port());
    Traffic::repeating((0..4).map(|_| primary.connect()), write, |_| {
        for _ in 0..20 {
            primary.order(&migrate);
        }
    });
}

#[test]
fn after_an_unknown_outcome_no_client_has_the_data_or_a_wrong_idea_of_its_connection() {
    let [primary, member, _other] = shard(STUCK);
    let listeners = [
        ("SUBSCRIBE orders", ":1\r\n"),
        ("HELLO 3\nPSUBSCRIBE ord*", "ord*\r\n:1\r\n"),
        ("CLIENT SETNAME sentinel-01234567-pubsub\nSUBSCRIBE orders", ":1\r\n"),
        ("HELLO 3\nCLIENT TRACKING ON BCAST", "+OK\r\n"),
    ];
    let mut listeners = listeners.map(|(requests, end)| {
        let mut wire = primary.saying(requests);
        wire.until(end);
        wire
    });
    let mut reader = primary.saying("EXISTS order");
    assert_eq!(reader.until("\r\n"), ":0\r\n");
    let mut writer = leave_unconfirmed(&primary, &member, "MULTI\nSET order paid\nPUBLISH orders paid\nEXEC");
    let closing =
        ["GET order\nQUIT", "GET order\nPOST /", "GET order\n*x", "GET order\nCLIENT KILL SKIPME no USER nobody\nQUIT"];
    let changing = ["GET order\nMULTI", "GET order\nSELECT 1", "GET order\nWATCH order", "MULTI\nSELECT 1\nEXEC"];
    let mut ending: Vec<_> = closing.into_iter().chain(changing).map(|lines| (lines, primary.saying(lines))).collect();

    reader.say("PING");
    assert_eq!(reader.until("\r\n"), "+PONG\r\n", "an earlier read is no reason to wait");
    for _ in 0..4 {
        assert!(writer.until("\r\n").starts_with("-UNCOMMITTED"));
    }
    writer.say("PING");
    assert_eq!(writer.until("\r\n"), "+PONG\r\n", "its transaction has ended");
    for listener in &mut listeners {
        assert_eq!(listener.rest_or_reset(), "");
    }
    for (lines, wire) in &mut ending {
        let rest = wire.rest_or_reset();
        assert!(rest.lines().all(|line| line.starts_with("-UNCOMMITTED")), "{lines}: {rest}");
    }
}

#[test]
fn a_message_reaches_another_shard_only_when_its_transaction_is_committed() {
    let nodes = cluster(2, 4, STUCK);
    await_that("a witness votes", || voters(&nodes[0]) == 3);
    let mut subscriber = nodes[1].saying("SUBSCRIBE orders");
    subscriber.until(":1\r\n");
    nodes[2].signal("-STOP");
    let script = "EVAL \"redis.call('SET', 'b', 2) redis.call('PUBLISH', 'orders', 'second')\" 1 b";
    let _writers = ["MULTI\nSET b 1\nPUBLISH orders first\nEXEC", script].map(|lines| run(&nodes[0], lines));
    // This message takes the same link later, and doesn't wait.
    let _marker = nodes[0].saying("CLIENT SYNC-REPLICATION OFF\nPUBLISH orders marker");
    let early = subscriber.until("marker\r\n");
    assert!(!early.contains("first") && !early.contains("second"), "{early}");
    nodes[2].signal("-CONT");
    assert!(subscriber.until("second\r\n").contains("first"));
}

#[test]
fn a_subscriber_whose_messages_wait_keeps_its_output_limit() {
    let [primary, member, _other] = shard(&format!("{STUCK}\nclient-output-buffer-limit pubsub 64kb 0 0"));
    let mut subscriber = primary.saying("SUBSCRIBE news");
    subscriber.until(":1\r\n");
    let _writer = leave_unconfirmed(&primary, &member, "SET order unconfirmed");
    let _publishers = [(); 3].map(|()| primary.saying(&format!("PUBLISH news {}", "x".repeat(30_000))));
    primary.await_turns();
    assert_eq!(primary.info("client_output_buffer_limit_disconnections"), "1");
    assert_eq!(subscriber.rest_or_reset(), "");
}

#[test]
fn a_primary_that_may_not_lead_refuses_scripts_and_messages_like_writes() {
    let primary = durable("");
    for request in ["SET order paid", "EVAL return(1) 0", "PUBLISH news 1", "SPUBLISH news 1", "PFCOUNT order"] {
        assert!(primary.try_ask(request).starts_with("NOREPLICAS"), "{request}");
    }
}
