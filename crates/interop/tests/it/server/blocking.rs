//! Clients that wait for keys, on a server with several network threads.

use quorate_client::Client;
use quorate_interop::{Server, Talk, Traffic, await_data, side_by_side};

fn start() -> Server {
    Server::start(&["--network-threads", "4"])
}

/// Sends a blocking command, and returns when its client is blocked.
fn block(client: &mut Client, line: &str, watcher: &mut Client) {
    client.send(line);
    await_blocked(watcher, 1);
}

pub(super) fn await_blocked(watcher: &mut Client, count: usize) {
    let wanted = format!("blocked_clients:{count}\r\n");
    await_data(&format!("{count} clients are blocked"), || watcher.ask("INFO clients").contains(&wanted));
}

/// Blocks a new client for each request, in this order.
fn queue(server: &Server, requests: &[&str]) -> Vec<Client> {
    let mut watcher = server.connect();
    let mut clients = Vec::new();
    for request in requests {
        clients.push(server.begin(request));
        await_blocked(&mut watcher, clients.len());
    }
    clients
}

#[test]
fn clients_are_served_in_order_also_if_some_wait_in_several_slots() {
    let server = start();
    let mut clients = queue(&server, &["BLPOP k 0"; 3]);
    assert_eq!([server.ask("RPUSH k a b"), clients[0].hear(), clients[1].hear()], ["2", "[k a]", "[k b]"]);
    await_blocked(&mut server.connect(), 1);
    assert_eq!([server.ask("EXISTS k; RPUSH k c"), clients[2].hear()], ["0; 1", "[k c]"]);
    await_blocked(&mut server.connect(), 0);

    let mixed = ["BLPOP k other 0", "BLPOP k 0", "BLPOP third k 0", "BLPOP k 0", "BLPOP k other 0"];
    let mut clients = queue(&server, &mixed);
    server.ask("RPUSH k 0 1 2 3; RPUSH k 4 5");
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.hear(), format!("[k {number}]"));
    }
    assert_eq!(server.ask("LLEN k"), "1");
}

#[test]
fn an_element_goes_from_hand_to_hand_across_slots() {
    let server = start();
    let mut clients = queue(&server, &["BLPOP none c 0", "BLMOVE b c LEFT RIGHT 0", "BRPOPLPUSH a b 0"]);
    assert_eq!(server.ask("RPUSH a x"), "1");
    assert_eq!(Vec::from_iter(clients.iter_mut().map(Client::hear)), ["[c x]", "x", "x"]);
    assert_eq!(server.ask("EXISTS a b c"), "0");
}

#[test]
fn waiting_ends_only_with_a_key_that_has_become_a_list_with_the_time_or_by_order() {
    let server = start();
    let mut watcher = server.connect();
    let mut client = server.connect();
    block(&mut client, "BRPOP k 0", &mut watcher);
    for line in ["SET k v", "DEL k", "ZADD k 1 m", "DEL k", "MULTI", "RPUSH k gone", "DEL k", "SET k v", "EXEC"] {
        watcher.ask(line);
    }
    await_blocked(&mut watcher, 1);
    assert_eq!(watcher.ask("DEL k; RPUSH other x; RENAME other k"), "1; 1; OK");
    assert_eq!(client.hear(), "[k x]");

    let id = client.ask("CLIENT ID");
    assert_eq!(client.ask("BLPOP k 0.01"), "nil");
    assert_eq!(client.ask("BLMOVE k d LEFT LEFT 0.01"), "nil");
    block(&mut client, "BLMPOP 0 1 k LEFT", &mut watcher);
    assert_eq!(watcher.ask(&format!("CLIENT UNBLOCK {id}")), "1");
    assert_eq!(client.hear(), "nil");
    block(&mut client, "BLPOP k 0", &mut watcher);
    assert_eq!(watcher.ask(&format!("CLIENT UNBLOCK {id} ERROR")), "1");
    assert_eq!(client.hear(), "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    assert_eq!(watcher.ask(&format!("CLIENT UNBLOCK {id}")), "0");
    assert_eq!(watcher.ask("RPUSH k x"), "1");
    assert_eq!(client.ask("BLPOP k 0"), "[k x]");
}

#[test]
fn each_element_reaches_exactly_one_of_many() {
    const EACH: usize = 400;
    let server = start();
    let keys = ["a", "b", "c"];
    let produce = |key| server.connect().fill(1, (0..EACH).map(|element| format!("RPUSH {key} {key}{element}")));
    let consume = |number: usize, traffic: &Traffic| {
        // Three consumers wait in the slots of all keys, and one in the slot of a single key.
        let line = if number < 3 { "BLPOP a b c stop 0" } else { "BLPOP b 0.5" };
        let mut consumer = server.connect();
        let mut taken = Vec::new();
        while let Some(("a" | "b" | "c", element)) = consumer.ask(line).trim_matches(['[', ']']).split_once(' ') {
            taken.push(element.to_owned());
        }
        traffic.step();
        taken
    };
    let taken = Traffic::during(0..4, consume, |consumers| {
        side_by_side(keys, produce);
        await_data("all elements are taken, and one consumer has ended", || {
            server.ask("EXISTS a b c") == "0" && consumers.steps() == 1
        });
        await_blocked(&mut server.connect(), 3);
        server.ask("RPUSH stop 1 2 3");
    });
    let mut taken = taken.concat();
    taken.sort_unstable();
    let mut expected: Vec<String> =
        keys.iter().flat_map(|key| (0..EACH).map(move |number| format!("{key}{number}"))).collect();
    expected.sort_unstable();
    assert_eq!(taken, expected);
}

/// Other threads send invalidations as soon as they are recorded. This may be before the waiting client's reply is
/// complete.
#[test]
fn who_is_served_hears_what_that_has_made_stale_behind_the_reply() {
    let server = start();
    let mut watcher = server.connect();
    let mut client = server.connect();
    client.ask("HELLO 3; CLIENT TRACKING ON");
    let ping = |other: &mut Client| drop(other.ask("PING"));
    Traffic::repeating((0..4).map(|_| server.connect()), ping, |_| {
        for round in 0..3000 {
            client.ask("LRANGE to 0 -1");
            block(&mut client, "BLMOVE from to LEFT LEFT 0", &mut watcher);
            watcher.ask("RPUSH from x");
            assert_eq!([client.hear(), client.hear()], ["x", ">[invalidate [to]]"], "round {round}");
            watcher.ask("DEL to");
        }
    });
}

#[test]
fn a_replica_serves_its_blocked_readers_after_each_kind_of_write() {
    let primary = start();
    let replica = primary.replica("network-threads 1");
    replica.await_link();
    let mut watcher = replica.connect();
    for requests in [
        "MULTI; XADD stream * field value; PUBLISH channel message; EXEC",
        "SELECT 1; XADD stream 99999999999999 field value; SWAPDB 0 1",
        "FLUSHALL; XADD stream 999999999999999 field value",
    ] {
        let mut reader = replica.connect();
        block(&mut reader, "XREAD BLOCK 0 STREAMS stream $", &mut watcher);
        primary.connect().fill(1, requests.split("; ").map(str::to_owned));
        assert!(reader.hear().contains("value"), "{requests:?}");
        assert_eq!(watcher.ask("CLIENT SETNAME watcher"), "OK");
    }
}
