//! A host whose disk stays slow first gives up its role, and then its place in the sync set.

use quorate_interop::{Hosts, Talk as _, await_that};

#[test]
fn a_primary_with_a_slow_disk_hands_over_and_stays_out_until_it_keeps_up() {
    let shop = Hosts::empty().found(3, "--no-tls --set enable-debug-command=yes");
    let [slow, replica, other] = shop.roles();
    let mut client = shop.client_at(replica, 6379);
    let mut count = 0;
    let mut write_until = |what: &str, members: &str| {
        await_that(what, || {
            count += 1;
            assert_eq!(client.ask("INCR count"), count.to_string());
            [replica, other].into_iter().any(|host| shop.client_at(host, 6380).info("sync_repl_members") == members)
        });
    };
    shop.client_at(slow, 6380).order("DEBUG AOF-FLUSH-SLEEP 100000");
    write_until("another host leads", "3");
    write_until("the slow host is out", "2");
    shop.client_at(slow, 6380).order("DEBUG AOF-FLUSH-SLEEP 0");
    write_until("it is back", "3");
}
