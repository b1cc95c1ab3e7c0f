//! Tests `quorate init` and the deployment that it writes, with loopback addresses as hosts. `page.rs` follows docs/production.md.

mod architectures;
mod budget;
mod certificates;
pub(crate) mod clones;
mod compose;
mod connections;
mod copies;
mod directory;
mod disks;
mod doctor;
mod exactly_once;
mod examples;
mod guides;
mod health;
mod heavy_work;
mod libraries;
mod old_disks;
mod one_server;
mod operator;
mod page;
mod proxy;
mod reachability;
mod reads;
mod restarts;
mod shards;
mod shared_hosts;
mod subscriptions;
mod targets;
mod way_back;

use quorate_interop::{Hosts, Server, await_data};

#[test]
fn an_idle_node_takes_less_than_a_hundredth_of_a_core() {
    let Some(shop) = Hosts::store("") else { return };
    crate::server::idle::require_idle(&Vec::from_iter(shop.running().map(Server::pid)), 1.0);
}

#[test]
fn three_hosts_survive_a_new_password_the_loss_of_each_and_a_power_failure_that_empties_one() {
    let Some(mut shop) = Hosts::store("") else { return };
    assert_eq!(shop.ask(2, 6379, "-n 15 set hello world"), "OK");
    shop.kill(3);
    let old = shop.password();
    shop.must("password shop");
    shop.must("password shop");
    assert_eq!([shop.ask(1, 6379, "ping"), shop.ask(2, 6379, &format!("auth {old}"))], ["PONG", "OK"]);
    shop.must("password shop --end-old");
    shop.start(3);
    shop.await_health("3 nodes");
    assert!((1..=3).all(|host| shop.ask(host, 6379, &format!("auth {old}")).starts_with("WRONGPASS")));
    assert_eq!(shop.ask(1, 6379, "config rewrite"), "OK");

    assert!(shop.read("host1/quorate.conf").contains("dir $CONFIG_DIR\n"));
    assert!(shop.tool("status --tls --cacert shop/ca.crt #.1:6379").said().contains("3 nodes"));
    shop.must("cluster backup --tls --cacert shop/ca.crt #.1:6380 backup");
    let without_tls = shop.tool("cluster backup #.1:6380 other").said();
    assert!(without_tls.contains("AUTH") && !without_tls.contains("AUTH new"), "{without_tls}");

    for host in 1..=3 {
        shop.kill(host);
        shop.await_write(host % 3 + 1, &format!("set key{host} 1"));
        shop.start(host);
        shop.await_health("3 nodes");
    }

    let primary = shop.primary();
    shop.kill_all();
    shop.lose_data(primary);
    shop.start_all(1..=3);
    shop.await_health("3 nodes");
    assert_eq!([shop.ask(1, 6379, "exists key1 key2 key3"), shop.ask(2, 6379, "-n 15 get hello")], ["3", "world"]);
}

fn restore_a_backup(shop: &Hosts) {
    assert_eq!([shop.ask(1, 6379, "set kept 1"), shop.ask(1, 6379, "-n 15 set expiring 2 ex 1000")], ["OK", "OK"]);
    let cluster =
        |verb: &str, rest: &str| shop.tool(&format!("cluster {verb} --tls --cacert shop/ca.crt #.1:6380 {rest}"));
    await_data("the backup has both keys", || {
        (1..=3).all(|host| shop.ask(host, 6380, "info keyspace").contains("db15"))
    });
    cluster("backup", "backup").must();
    let files = std::fs::read_dir(shop.path("backup")).unwrap().map(|entry| entry.unwrap().path());
    let file = files.filter(|path| path.extension().is_some_and(|it| it == "rdb")).last().unwrap();
    assert_eq!(shop.ask(1, 6379, "flushall"), "OK");

    let source = Server::start_with(&[], &file);
    let import = || cluster("import", &format!("--from {} --copy --yes", source.address()));
    import().require(0, "[OK] 2 keys copied");
    assert_eq!([shop.ask(2, 6379, "ttl kept"), shop.ask(2, 6379, "-n 15 get expiring")], ["-1", "2"]);
    assert!(shop.ask(2, 6379, "-n 15 ttl expiring").parse::<i64>().unwrap() > 0);
    let again = import();
    assert!(!again.is_ok() && again.said().contains("BUSYKEY"), "{again}");
}

#[test]
fn a_backup_is_restored_further_hosts_become_a_shard_and_certificates_are_renewed_in_place() {
    let Some(mut shop) = Hosts::store("") else { return };
    restore_a_backup(&shop);
    assert_eq!(shop.ask(1, 6379, "mset a 1 b 2 c 3"), "OK");
    shop.init("--add #.4 #.5 #.6");
    shop.start_all(4..=6);
    shop.await_health("cluster of 2 shards");
    assert_eq!(shop.ask(6, 6379, "exists a b c"), "3");

    shop.init("--renew");
    for host in 1..=6 {
        operator::run(&shop, &format!("cp shop/renewed-*/#.{host}/node.* host{host}")).must();
    }
    assert_eq!(shop.ask(5, 6379, "config set tls-cert-file node.crt"), "OK");
    assert!(shop.ask(5, 6380, "info server").contains("tls_server_cert_expires_in_seconds:70"));
    shop.await_health("6 nodes");
}
