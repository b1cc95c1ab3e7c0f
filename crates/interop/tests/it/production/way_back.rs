//! A store goes back to the release before, and forward again.
//!
//! `QUORATE_EARLIER_BINARY` names that release. Without it, the binary under test plays both.

use quorate_interop::{Hosts, binary};

#[test]
fn a_store_goes_back_host_by_host_with_its_keys_users_and_settings() {
    let earlier = std::env::var_os("QUORATE_EARLIER_BINARY").unwrap_or_else(binary);
    let Some(mut shop) = Hosts::store("") else { return };
    shop.roles();
    for line in ["acl setuser app on >secret ~* +@all", "config set slowlog-max-len 77", "config rewrite"] {
        assert_eq!(shop.ask(1, 6379, line), "OK");
    }
    let mut keys = 0;
    for program in [earlier, binary()] {
        for host in 1..=3 {
            assert!(shop[host].shut_down());
            keys += 1;
            shop.await_write(host % 3 + 1, &format!("set {keys} 1"));
            shop.start_build(host, &program);
            shop.roles();
        }
        for host in 1..=3 {
            assert_eq!(shop.ask(host, 6379, "--user app --pass secret --no-auth-warning dbsize"), keys.to_string());
            assert_eq!(shop.ask(host, 6380, "config get slowlog-max-len"), "slowlog-max-len\n77");
        }
    }
}
