//! Nothing that depends on an unconfirmed write leaves the process, and errors leave connections in a known state.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use quorate_client::Reply;
use quorate_interop::{TIMEOUT, await_that};

use super::*;

/// A frozen replica stays in the sync set, so nothing is committed. The other one still lets the primary lead.
const STUCK: &str =
    "min-sync-replicas 9\nrepl-ping-replica-period 3600\nenable-debug-command yes\nenable-module-command yes";

struct Wire(TcpStream);

impl Wire {
    /// Connects, and sends these lines at once.
    fn saying(server: &Server, lines: &str) -> Wire {
        let mut wire = Wire(TcpStream::connect(server.address()).unwrap());
        wire.0.set_read_timeout(Some(TIMEOUT)).unwrap();
        wire.say(lines);
        wire
    }

    fn say(&mut self, lines: &str) {
        self.0.write_all(format!("{lines}\n").as_bytes()).unwrap();
    }

    /// The bytes up to `end`, or up to the end of the connection.
    fn until(&mut self, end: &str) -> String {
        let (mut heard, mut byte) = (Vec::new(), [0]);
        while !heard.ends_with(end.as_bytes()) {
            match self.0.read(&mut byte) {
                Ok(1) => heard.push(byte[0]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    panic!("timed out after {:?}", heard.escape_ascii().to_string())
                }
                _ => break,
            }
        }
        String::from_utf8_lossy(&heard).into_owned()
    }

    /// The bytes up to the end of the connection.
    fn rest(&mut self) -> String {
        self.until("\0")
    }

    /// The bytes that have arrived.
    fn arrived(&mut self) -> String {
        let mut bytes = [0; 256];
        self.0.set_nonblocking(true).unwrap();
        let count = self.0.read(&mut bytes).unwrap_or(0);
        self.0.set_nonblocking(false).unwrap();
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }
}

/// Waits until the only network thread has run all earlier requests, and has delivered their messages.
fn await_turns(server: &Server) {
    let mut client = server.connect();
    (0..3).for_each(|_| assert_eq!(text(&client.call(&["PING"]).unwrap()), "PONG"));
}

/// Freezes a member, and leaves a write unconfirmed.
fn leave_unconfirmed(primary: &Server, member: &Server, key: &str) -> Wire {
    member.signal("-STOP");
    let writer = Wire::saying(primary, &format!("SET {key} unconfirmed"));
    await_turns(primary);
    writer
}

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
    let (all, exempt) = (ask(&primary, "COMMAND LIST"), exempt());
    let all: Vec<&str> = all.split(' ').collect();
    assert!(exempt.iter().all(|name| all.contains(&name.as_str())), "the manual lists an unknown command: {exempt:?}");
    let is_container = |name: &str| all.iter().any(|other| other.starts_with(&format!("{name}|")));
    let is_exempt = |name: &str| {
        name != "cluster|flushslot"
            && exempt.iter().any(|listed| name == listed || name.split('|').next() == Some(listed))
    };
    let request = |name: &&str| {
        let Some(Reply::Array(about)) = primary.call(&["COMMAND", "INFO", name]) else { panic!("{name}") };
        let Reply::Array(fields) = &about[0] else { panic!("{name}") };
        let words = text(&fields[1]).parse::<isize>().unwrap().unsigned_abs() - name.split('|').count();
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

    let _writer = leave_unconfirmed(&primary, &member, "1");
    let mut wires: Vec<Wire> = requests.iter().map(|request| Wire::saying(&primary, request)).collect();
    await_turns(&primary);
    let heard = requests.iter().zip(&mut wires).map(|(request, wire)| (request, wire.arrived()));
    let early: Vec<_> = heard.filter(|(_, reply)| !reply.is_empty() && !reply.starts_with("-UNCOMMITTED")).collect();
    assert!(early.is_empty(), "{early:#?}");

    let _writer = Wire::saying(&primary, "SET moved unconfirmed");
    await_turns(&primary);
    let migrate = request(&"migrate");
    let mut mover = Wire::saying(&primary, &migrate);
    await_turns(&primary);
    assert_eq!((mover.arrived(), keys(&target)), (String::new(), 0));
    member.signal("-CONT");
    await_that("the key is sent once it is committed", || ask(&primary, &format!("{migrate} REPLACE")) == "OK");
    assert_eq!(keys(&target), 1);
}

#[test]
fn migrate_moves_a_key_that_clients_keep_writing() {
    let [primary, _replica] = shard("");
    let target = Server::configured(Make::Ours, "");
    let is_done = std::sync::atomic::AtomicBool::new(false);
    let write = || {
        let mut client = primary.connect();
        while !is_done.load(std::sync::atomic::Ordering::Relaxed) {
            client.call(&["INCR", "hot"]).unwrap();
        }
    };
    set(&primary, "hot", "0");
    let replies: Vec<String> = std::thread::scope(|scope| {
        (0..4).for_each(|_| _ = scope.spawn(write));
        let migrate = format!("MIGRATE 127.0.0.1 {} hot 0 5000 COPY REPLACE", target.port());
        let replies = (0..20).map(|_| ask(&primary, &migrate)).collect();
        is_done.store(true, std::sync::atomic::Ordering::Relaxed);
        replies
    });
    assert_eq!(replies, ["OK"; 20]);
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
        let mut wire = Wire::saying(&primary, requests);
        wire.until(end);
        wire
    });
    let mut reader = Wire::saying(&primary, "EXISTS order");
    assert_eq!(reader.until("\r\n"), ":0\r\n");
    member.signal("-STOP");
    let mut writer = Wire::saying(&primary, "MULTI\nSET order paid\nPUBLISH orders paid\nEXEC");
    await_turns(&primary);
    let closing = [
        "GET order\nQUIT",
        "GET order\nPOST /",
        "GET order\n*x\r",
        "GET order\nCLIENT KILL SKIPME no USER nobody\nQUIT",
    ];
    let changing = ["GET order\nMULTI", "GET order\nSELECT 1", "GET order\nWATCH order", "MULTI\nSELECT 1\nEXEC"];
    let mut ending: Vec<_> =
        closing.into_iter().chain(changing).map(|lines| (lines, Wire::saying(&primary, lines))).collect();

    reader.say("PING");
    assert_eq!(reader.until("\r\n"), "+PONG\r\n", "an earlier read is no reason to wait");
    (0..4).for_each(|_| assert!(writer.until("\r\n").starts_with("-UNCOMMITTED")));
    writer.say("PING");
    assert_eq!(writer.until("\r\n"), "+PONG\r\n", "its transaction has ended");
    listeners.iter_mut().for_each(|listener| assert_eq!(listener.rest(), ""));
    for (lines, wire) in &mut ending {
        let rest = wire.rest();
        assert!(rest.lines().all(|line| line.starts_with("-UNCOMMITTED")), "{lines}: {rest}");
    }
}

#[test]
fn a_message_reaches_another_shard_only_when_its_transaction_is_committed() {
    let nodes = cluster([1, 1], STUCK);
    await_that("a witness votes", || voters(&nodes[0]) == 3);
    let mut subscriber = Wire::saying(&nodes[1], "SUBSCRIBE orders");
    subscriber.until(":1\r\n");
    nodes[2].signal("-STOP");
    let script = "EVAL \"redis.call('SET', 'b', 2) redis.call('PUBLISH', 'orders', 'second')\" 1 b";
    let _writers = ["MULTI\nSET b 1\nPUBLISH orders first\nEXEC", script].map(|lines| {
        let wire = Wire::saying(&nodes[0], lines);
        await_turns(&nodes[0]);
        wire
    });
    // This message takes the same link later, and doesn't wait.
    let _marker = Wire::saying(&nodes[0], "CLIENT SYNC-REPLICATION OFF\nPUBLISH orders marker");
    let early = subscriber.until("marker\r\n");
    assert!(!early.contains("first") && !early.contains("second"), "{early}");
    nodes[2].signal("-CONT");
    assert!(subscriber.until("second\r\n").contains("first"));
}

#[test]
fn a_subscriber_whose_messages_wait_keeps_its_output_limit() {
    let [primary, member, _other] = shard(&format!("{STUCK}\nclient-output-buffer-limit pubsub 64kb 0 0"));
    let mut subscriber = Wire::saying(&primary, "SUBSCRIBE news");
    subscriber.until(":1\r\n");
    let _writer = leave_unconfirmed(&primary, &member, "order");
    let _publishers = [(); 3].map(|()| Wire::saying(&primary, &format!("PUBLISH news {}", "x".repeat(30_000))));
    await_turns(&primary);
    assert_eq!(primary.info("client_output_buffer_limit_disconnections"), "1");
    assert_eq!(subscriber.rest(), "");
}

#[test]
fn a_primary_that_may_not_lead_refuses_scripts_and_messages_like_writes() {
    let primary = durable("");
    for request in
        ["SET order paid", "EVAL return(1) 0", "PUBLISH orders paid", "SPUBLISH orders paid", "PFCOUNT order"]
    {
        assert!(ask(&primary, request).starts_with("NOREPLICAS"), "{request}");
    }
}
