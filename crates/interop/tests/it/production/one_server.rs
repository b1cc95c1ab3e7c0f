//! Each host and a proxy behave as one server does, for the order of messages and for slow commands.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_interop::{Hosts, Talk, await_that, items};

/// A gateway knows the owner's clock only roughly. So it passes on a message that another gateway has acknowledged a moment before.
#[test]
fn a_subscriber_gets_each_later_message_and_none_that_its_gateway_has_acknowledged_before() {
    let shop = Hosts::unencrypted();
    let proxy = shop.proxy("");
    let client = |way: usize| if way == 0 { proxy.log_in(&shop.password()) } else { shop.client_at(way, 6379) };
    for way in 0..4 {
        let mut subscriber = client(way);
        let mut publishers = [0, 1, 2, 3].map(client);
        for round in 0..100 {
            assert_eq!(publishers[way].ask("MULTI; INCR n; PUBLISH news early; EXEC").rsplit(' ').next(), Some("0]"));
            assert_eq!(subscriber.ask("SUBSCRIBE news"), "[subscribe news 1]");
            publishers[round % 4].ask(&format!("MULTI; INCR n; PUBLISH news {round}; EXEC"));
            assert_eq!(subscriber.ask("UNSUBSCRIBE news"), format!("[message news {round}]"), "way {way}");
            assert_eq!(subscriber.hear(), "[unsubscribe news 0]");
        }
    }
}

#[test]
fn no_message_comes_twice_when_the_node_of_its_publisher_dies() {
    let mut shop = Hosts::unencrypted();
    for is_at_primary in [true, false] {
        let [primary, replica, gateway] = shop.roles();
        let victim = if is_at_primary { primary } else { replica };
        let mut subscribers = ["SUBSCRIBE news", "PSUBSCRIBE n*"].map(|request| {
            let mut subscriber = shop.client_at(gateway, 6379);
            subscriber.ask(request);
            subscriber
        });
        let mut publisher = shop.client_at(victim, 6380);
        await_that("the victim knows both subscribers", || {
            publisher.ask("PUBSUB NUMSUB news; PUBSUB NUMPAT") == "[news 1]; 1"
        });

        // The gateway finds the end of its link while the copies from the bus are still unread.
        shop[gateway].signal("-STOP");
        publisher.fill(10, (0..500).map(|number| format!("PUBLISH news {number}")));
        shop.kill(victim);
        shop[gateway].signal("-CONT");
        // A primary that leads again after its restart lacks the missed messages, so the gateway would close the subscribers.
        await_that("another host leads", || shop.hosts().into_iter().any(|host| shop.leads(host)));
        shop.start(victim);
        shop.roles();

        assert_eq!(shop.client_at(gateway, 6380).ask("PUBLISH news end"), "2");
        for subscriber in &mut subscribers {
            let mut heard = BTreeSet::new();
            for message in std::iter::repeat_with(|| subscriber.hear()).take_while(|it| !it.ends_with("end]")) {
                assert!(heard.insert(message.clone()), "{message} has come twice");
            }
            assert!(!heard.is_empty());
        }
    }
}

#[test]
fn a_slow_read_gets_its_reply_and_other_clients_only_wait() {
    let shop = Hosts::unencrypted();
    let [primary, replica, other] = shop.roles();
    let proxy = shop.proxy("");
    let mut report = shop.client_at(replica, 6379);
    report.fill(100, (0..5000).map(|member| format!("ZADD sales {member} {member}")));
    // Two at the primary's host, so that each of its threads has one.
    let mut writers = [
        proxy.log_in(&shop.password()),
        shop.client_at(primary, 6379),
        shop.client_at(primary, 6379),
        shop.client_at(other, 6379),
    ];
    let mut set_count = 10.0;
    for round in 1..=20 {
        let began = Instant::now();
        report.send(&format!("ZUNION {}{}", set_count as usize, " sales".repeat(set_count as usize)));
        // The writes must come while the read runs.
        let early_reply = report.receive_within(Duration::from_millis(200)).unwrap();
        for (index, writer) in writers.iter_mut().enumerate() {
            writer.send(&format!("INCR n{index}"));
        }
        assert_eq!(items(&early_reply.unwrap_or_else(|| report.receive().unwrap())).len(), 5000);
        let seconds = began.elapsed().as_secs_f64();
        for writer in &mut writers {
            assert_eq!(writer.hear(), round.to_string(), "beside a read of {seconds} s");
        }
        if seconds > 6.5 {
            return;
        }
        set_count *= (8.0 / seconds).min(10.0);
    }
    panic!("no read was slow");
}
