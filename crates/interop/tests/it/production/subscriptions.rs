//! A subscription begins where its gateway has read it, and ends with its right. Proxies follow the settings of their hosts.
//! Further tests bound the cost of a message, and the backlog for subscribers that are away.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use quorate_client::Client;
use quorate_interop::{Hosts, Server, Talk, await_that, one_of};
use quorate_stdx::Rng;

use super::operator::parts_of;

/// The addresses of a proxy, and of the client ports of the primary and of a replica.
type Gateways = [SocketAddr; 3];

#[test]
fn subscriptions_begin_and_end_as_on_one_server_at_each_gateway() {
    let shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    let proxy = shop.proxy("");
    for check in [
        a_message_behind_a_subscription_reaches_it_and_no_earlier_one_does,
        a_subscription_behind_another_request_begins_when_it_is_read,
        a_message_behind_a_switch_of_subscriptions_comes_once_and_under_the_new_name,
        a_message_that_has_counted_a_subscriber_reaches_it_however_it_leaves,
        no_reply_to_a_subscriber_overtakes_an_acknowledged_message,
        pipelined_changes_get_the_replies_of_one_server_with_its_rights,
    ] {
        check(&shop, [proxy.address(), shop.socket_address(primary, 6379), shop.socket_address(replica, 6379)]);
        await_no_subscriber(&mut shop.client_at(primary, 6379));
    }
}

fn await_no_subscriber(client: &mut Client) {
    let requests = "PUBSUB CHANNELS; PUBSUB NUMPAT; PUBSUB SHARDCHANNELS";
    await_that("the subscribers are gone", || client.ask(requests) == "[]; 0; []");
}

/// Publishes right behind each SUBSCRIBE, as redis-py's users do.
fn greet_rooms(subscriber: &mut Client, publisher: &mut Client) {
    for room in 0..100 {
        assert_eq!(publisher.ask(&format!("PUBLISH room{room} early")), "0");
        subscriber.send(&format!("SUBSCRIBE room{room}"));
        publisher.ask(&format!("PUBLISH room{room} joined"));
        assert_eq!(subscriber.hear(), format!("[subscribe room{room} 1]"));
        assert_eq!(publisher.ask(&format!("PUBLISH room{room} confirmed")), "1");
        assert_eq!(subscriber.hear(), format!("[message room{room} joined]"));
        assert_eq!(subscriber.hear(), format!("[message room{room} confirmed]"));

        subscriber.send("UNSUBSCRIBE");
        let count = publisher.ask(&format!("PUBLISH room{room} leaving"));
        let mut heard = subscriber.hear();
        if count == "1" || heard.starts_with("[message") {
            assert_eq!(heard, format!("[message room{room} leaving]"));
            heard = subscriber.hear();
        }
        assert_eq!(heard, format!("[unsubscribe room{room} 0]"));
    }
}

fn a_message_behind_a_subscription_reaches_it_and_no_earlier_one_does(shop: &Hosts, gateways: Gateways) {
    for gateway in gateways {
        greet_rooms(&mut shop.log_in(gateway), &mut shop.log_in(gateway));
    }
    let [_, primary, _] = gateways;
    let mut client = shop.log_in(primary);
    client.ask("HELLO 3");
    assert_eq!(client.ask("PUBLISH own early; SUBSCRIBE own; PING"), "0; >[subscribe own 1]; PONG");
}

fn a_subscription_behind_another_request_begins_when_it_is_read(shop: &Hosts, [proxy, ..]: Gateways) {
    let [mut subscriber, mut publisher] = [(); 2].map(|()| shop.log_in(proxy));
    subscriber.ask("HELLO 3");
    for (room, before) in ["SET a 1", "PUBLISH other 1", "SELECT 0", "EVAL return 0"].repeat(10).into_iter().enumerate()
    {
        subscriber.send(&format!("{before}; SUBSCRIBE room{room}"));
        publisher.ask(&format!("PUBLISH room{room} joined"));
        subscriber.hear();
        assert_eq!(subscriber.hear(), format!(">[subscribe room{room} {}]", room + 1));
        publisher.ask(&format!("PUBLISH room{room} confirmed"));
        assert_eq!(subscriber.hear(), format!(">[message room{room} joined]"), "{before}");
        assert_eq!(subscriber.hear(), format!(">[message room{room} confirmed]"));
    }
    assert_eq!(subscriber.ask("PUBLISH own early; SET a 1; SUBSCRIBE own; PING"), "0; OK; >[subscribe own 41]; PONG");
    subscriber.send("PUBLISH own late; PING");
    let heard = [(); 3].map(|()| subscriber.hear());
    assert_eq!(heard[2], "PONG", "{heard:?}");
}

fn a_message_behind_a_switch_of_subscriptions_comes_once_and_under_the_new_name(shop: &Hosts, gateways: Gateways) {
    for gateway in gateways {
        let [mut subscriber, mut publishers @ ..] = [(); 3].map(|()| shop.log_in(gateway));
        subscriber.ask("SUBSCRIBE room");
        for round in 0..100 {
            let publisher = &mut publishers[round % 2];
            subscriber.send("UNSUBSCRIBE room; PSUBSCRIBE ro*");
            publisher.ask("PUBLISH room wide");
            let heard = [(); 3].map(|()| subscriber.hear());
            assert_eq!(heard, ["[unsubscribe room 0]", "[psubscribe ro* 1]", "[pmessage ro* room wide]"]);
            subscriber.send("PUNSUBSCRIBE; SUBSCRIBE room");
            publisher.ask("PUBLISH room narrow");
            let heard = [(); 3].map(|()| subscriber.hear());
            assert_eq!(heard, ["[punsubscribe ro* 0]", "[subscribe room 1]", "[message room narrow]"]);
        }
    }
}

fn a_message_that_has_counted_a_subscriber_reaches_it_however_it_leaves(shop: &Hosts, [proxy, primary, _]: Gateways) {
    let ways = ["MULTI; UNSUBSCRIBE room; EXEC", "RESET", "UNSUBSCRIBE room", "UNSUBSCRIBE; UNSUBSCRIBE"];
    // A proxy refuses such a transaction.
    for (gateway, ways) in [(proxy, &ways[1..]), (primary, &ways[..])] {
        let [mut subscriber, mut publisher] = [(); 2].map(|()| shop.log_in(gateway));
        for leave in ways.repeat(30) {
            subscriber.ask(&format!("HELLO 3 AUTH default {}", shop.password()));
            subscriber.send("SUBSCRIBE room");
            publisher.ask("PING");
            subscriber.send(&format!("{leave}; ECHO left"));
            let mut counted = Vec::from_iter((0..3).filter(|n| publisher.ask(&format!("PUBLISH room {n}")) == "1"));
            // After RESET, the client is logged out.
            let is_last = |heard: &String| heard == "left" || heard.contains("NOAUTH");
            for heard in std::iter::repeat_with(|| subscriber.hear()).take_while(|heard| !is_last(heard)) {
                counted.retain(|n| !heard.contains(&format!("[message room {n}]")));
            }
            assert_eq!(counted, [0; 0], "{leave}");
        }
    }
}

fn no_reply_to_a_subscriber_overtakes_an_acknowledged_message(shop: &Hosts, [_, primary, replica]: Gateways) {
    let mut publisher = shop.log_in(primary);
    for request in ["PING", "RESET", "QUIT"].repeat(30) {
        let mut subscriber = shop.log_in(replica);
        subscriber.ask("SUBSCRIBE news");
        publisher.ask("PUBLISH news 1");
        assert_eq!(subscriber.ask(request), "[message news 1]", "{request}");
        assert_ne!(subscriber.hear(), "closed", "{request}");
    }
}

fn pipelined_changes_get_the_replies_of_one_server_with_its_rights(shop: &Hosts, gateways @ [_, primary, _]: Gateways) {
    const USER: &str = "ACL SETUSER reader on >secret +@all -punsubscribe &a &b &c &a*";
    let alone = Server::start(&[]);
    let mut operators = [alone.connect(), shop.log_in(primary)];
    for operator in &mut operators {
        operator.order(USER);
    }
    let mut rng = Rng::new(1);
    let requests = [
        "SUBSCRIBE a",
        "SUBSCRIBE b",
        "SUBSCRIBE c",
        "SUBSCRIBE forbidden",
        "UNSUBSCRIBE a",
        "UNSUBSCRIBE b",
        "PSUBSCRIBE a*",
        "PUNSUBSCRIBE a*",
        "SSUBSCRIBE b",
        "SUNSUBSCRIBE",
        "PING",
    ];
    for mut client in gateways.map(|gateway| shop.log_in(gateway)) {
        let mut model = alone.connect();
        assert_eq!(client.ask("AUTH reader secret"), model.ask("AUTH reader secret"));
        for _ in 0..20 {
            let pipeline = Vec::from_iter((0..=rng.below(12)).map(|_| one_of(&mut rng, &requests))).join("; ");
            assert_eq!(client.ask(&pipeline), model.ask(&pipeline), "{pipeline}");
            let counts = operators
                .each_mut()
                .map(|operator| operator.ask("PUBSUB NUMSUB a b c forbidden; PUBSUB NUMPAT; PUBSUB SHARDCHANNELS"));
            assert_eq!(counts[1], counts[0], "{pipeline}");
        }
        drop((client, model));
        for operator in &mut operators {
            await_no_subscriber(operator);
        }
    }
}

#[test]
fn without_durable_writes_a_message_follows_the_subscription_of_another_thread() {
    let nodes = Hosts::replicated(1, &["--network-threads", "2"]);
    // The threads take new connections in turns.
    let [mut subscriber, mut publisher] = [(); 2].map(|()| nodes.connect(1));
    for _ in 0..5 {
        greet_rooms(&mut subscriber, &mut publisher);
    }
}

#[test]
fn a_message_follows_the_subscriptions_that_a_busy_thread_has_not_read_yet() {
    let server = Server::start(&["--network-threads", "2"]);
    // The threads take new connections in turns.
    let [mut subscriber, mut publisher] = [(); 2].map(|()| server.connect());
    let mut neighbour = server.wire();
    for room in 0..20 {
        neighbour.say("EVAL 'for i = 1, 300000 do end' 1 key");
        subscriber.send(&format!("SUBSCRIBE room{room}"));
        assert_eq!(publisher.ask(&format!("PUBLISH room{room} joined")), "1");
        assert_eq!(subscriber.hear(), format!("[subscribe room{room} {}]", room + 1));
        assert_eq!(subscriber.hear(), format!("[message room{room} joined]"));
        neighbour.expect("$-1\r\n");
    }
}

#[test]
fn a_host_that_has_missed_the_end_of_a_right_gives_its_subscriber_no_later_message() {
    let shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    let mut operator = shop.client_at(primary, 6379);
    operator.order("ACL SETUSER partner on >secret +subscribe &prices");
    let [mut partner, mut other] = [(); 2].map(|()| shop.client_at(replica, 6379));
    assert_eq!(partner.ask("AUTH partner secret; SUBSCRIBE prices"), "OK; [subscribe prices 1]");
    other.ask("SUBSCRIBE prices");
    shop[replica].signal("-STOP");
    assert_eq!(operator.ask("ACL DELUSER partner"), "1");
    operator.ask("PUBLISH prices 5");
    shop[replica].signal("-CONT");
    assert_eq!(other.hear(), "[message prices 5]");
    assert_eq!(partner.hear(), "closed");
}

#[test]
fn a_proxy_follows_the_directives_of_its_hosts() {
    let nodes = Hosts::cluster(3, 0, &["--plain-pipeline-order", "key"]);
    let proxy = Server::proxy(&nodes.node(0).address().to_string());
    let mut client = proxy.connect();
    client.order(&["SET a 1; SET b 1; SET c 1"; 10].join("; "));
    assert_eq!((0..3).map(|node| nodes.figure(node, "plain_spanning_requests")).sum::<u64>(), 0);

    client.order("CONFIG SET proto-max-bulk-len 1mb");
    await_that("the proxy refuses a long argument", || {
        let mut wire = proxy.wire();
        wire.send("*2\r\n$4\r\nECHO\r\n$2000000\r\n");
        wire.close_side();
        wire.rest_or_reset().contains("invalid bulk length")
    });
}

#[test]
fn the_bus_carries_messages_only_to_a_data_port_with_subscribers() {
    let shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    let mut publisher = shop.client_at(primary, 6379);
    let mut at_client_port = shop.client_at(replica, 6379);
    at_client_port.ask("SUBSCRIBE news");
    let sent_count = || {
        let info = shop.client_at(primary, 6380).ask("CLUSTER INFO");
        quorate_interop::field(&info, "cluster_stats_messages_publish_sent").to_owned()
    };
    await_that("the bus carries no message", || {
        let before = sent_count();
        for _ in 0..20 {
            assert_eq!(publisher.ask("PUBLISH news early"), "1");
            assert_eq!(at_client_port.hear(), "[message news early]");
        }
        !before.is_empty() && sent_count() == before
    });
    for round in 0..20 {
        let mut at_data_port = shop.client_at(replica, 6380);
        at_data_port.ask(&format!("SUBSCRIBE round:{round}"));
        publisher.ask(&format!("PUBLISH round:{round} first"));
        assert_eq!(at_data_port.hear(), format!("[message round:{round} first]"));
        at_data_port.ask("UNSUBSCRIBE");
        // After 1 MiB of withheld messages, the primary asks the replica again whether it has subscribers.
        publisher.ask_words(&["PUBLISH", "unheard", &"x".repeat(1 << 20)]);
    }
}

#[test]
fn the_backlog_keeps_the_messages_for_a_proxy_that_is_away() {
    let shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let mut writer = shop.client_at(primary, 6379);
    writer.order("CONFIG SET repl-backlog-size 100mb");
    let proxy = shop.proxy("");
    let mut subscriber = proxy.log_in(&shop.password());
    subscriber.ask("SUBSCRIBE news");
    proxy.signal("-STOP");
    await_that("the primary gives the proxy up", || writer.ask("PUBSUB NUMSUB news") == "[news 0]");
    writer.ask("PUBLISH news missed");
    let value = "v".repeat(1_000_000);
    for _ in 0..40 {
        writer.ask_words(&["PUBLISH", "unheard", &value]);
    }
    // Otherwise the backlog would shrink to 32 MiB within this time.
    let mut node = shop.client_at(primary, 6380);
    let shrunk_at = node.figure("uptime_in_seconds") + 8;
    await_that("the writes are old", || node.figure("uptime_in_seconds") >= shrunk_at);
    proxy.signal("-CONT");
    assert_eq!(subscriber.hear(), "[message news missed]");
}

/// Each write to the append-only file states how much of it was synced before.
fn count_fsyncs(shop: &Hosts, host: usize) -> u64 {
    let mut sizes = BTreeSet::new();
    for file in parts_of(shop, host, "") {
        let bytes = std::fs::read(file).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        sizes.extend(text.lines().filter(|line| line.starts_with("#SYNCED")).map(str::to_owned));
    }
    sizes.len() as u64
}

#[test]
fn a_write_needs_an_fsync_and_a_message_none_of_its_own() {
    let shop = Hosts::unencrypted();
    let hosts @ [_, replica, _] = shop.roles();
    let mut client = shop.client_at(replica, 6379);
    let count_all = || hosts.iter().map(|host| count_fsyncs(&shop, *host)).sum::<u64>();
    let began = Instant::now();
    let before = count_all();
    for _ in 0..300 {
        assert_eq!(client.ask("PUBLISH news text"), "0");
    }
    let after_messages = count_all();
    let seconds = began.elapsed().as_secs();
    assert!(after_messages - before <= 3 * (seconds + 10), "{} in {seconds} s", after_messages - before);
    for _ in 0..50 {
        assert_eq!(client.ask("PUBLISH news text; SET key value"), "0; OK");
    }
    // The primary and at least one replica have synced each write.
    assert!(count_all() - after_messages >= 2 * 49);
}

#[test]
fn messages_for_a_node_that_hangs_take_little_memory() {
    // Otherwise the links to the node would be closed meanwhile.
    let shop = Hosts::empty().found(3, "--no-tls --set memory-limit=256mb --set cluster-node-timeout=60000");
    let [primary, replica, _] = shop.roles();
    let mut subscriber = shop.client_at(replica, 6380);
    subscriber.ask("SUBSCRIBE other");
    shop[replica].signal("-STOP");
    let mut publisher = shop.client_at(primary, 6379);
    let text = "m".repeat(1 << 20);
    for _ in 0..60 {
        assert_eq!(publisher.ask_words(&["PUBLISH", "news", &text]), "0");
    }
    let in_links = shop.client_at(primary, 6380).figure("mem_cluster_links");
    assert!(in_links < 30 << 20, "{in_links}");
}
