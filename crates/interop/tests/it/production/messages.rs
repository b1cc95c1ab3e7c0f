//! The cost of a message in a store, and the backlog for subscribers that are away.

use quorate_interop::{Talk as _, await_that};

use super::Shop;

#[test]
fn the_bus_carries_messages_only_to_a_data_port_with_subscribers() {
    let shop = Shop::unencrypted(55);
    let [primary, replica, _] = shop.unencrypted_roles();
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
        // After so many bytes, the primary asks again.
        publisher.ask_words(&["PUBLISH", "unheard", &"x".repeat(1 << 20)]);
    }
}
