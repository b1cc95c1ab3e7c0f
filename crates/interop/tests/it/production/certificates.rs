//! Certificates that expire, change or don't fit: in `quorate init`, servers, Sentinels and backups.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_interop::certificates::Authority;
use quorate_interop::{Hosts, Make, Process, assert_contains, await_that, free_port, quorate, tool};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

use super::operator::{await_text, written, written_for_cli};

fn copy_identity(shop: &Hosts, from: &str, to: &str) {
    for end in ["crt", "key"] {
        fs::copy(shop.path(&format!("{from}.{end}")), shop.path(&format!("{to}.{end}"))).unwrap();
    }
}

fn expire(shop: &Hosts, host: usize) {
    end_certificate(shop, host, &format!("shop/#.{host}"), UNIX_EPOCH + Duration::from_secs(978_307_200));
}

fn end_certificate(shop: &Hosts, host: usize, directory: &str, end: SystemTime) {
    let read_key = |name: &str| KeyPair::from_pem(&shop.read(name)).unwrap();
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, "Authority of a Quorate deployment");
    let issuer = Issuer::new(authority, read_key("shop/ca.key"));
    let mut params = CertificateParams::new([format!("{}.{host}", shop.network)]).unwrap();
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + end.duration_since(UNIX_EPOCH).unwrap();
    let certificate = params.signed_by(&read_key(&format!("{directory}/node.key")), &issuer).unwrap();
    fs::write(shop.path(&format!("{directory}/node.crt")), certificate.pem()).unwrap();
}

#[test]
fn init_refuses_certificates_that_nodes_would_refuse_and_warns_of_missing_names() {
    let shop = written("");
    let init = |line: &str| shop.tool(&format!("init {line}"));
    init("other --hosts #.1 #.2 #.4").must();
    copy_identity(&shop, "shop/#.2/node", "shop/#.2");
    copy_identity(&shop, "shop/#.3/node", "shop/#.3");
    expire(&shop, 1);
    let line = "new --hosts #.1 #.2 #.3 --certificates shop --alias redis.example";
    for (source, error) in [("other/#.1/node", "no CA in shop/ca.crt"), ("shop/#.1/node", "expired at 2001")] {
        copy_identity(&shop, source, "shop/#.1");
        init(line).require_refusal(error);
    }
    copy_identity(&shop, "shop/#.2/node", "shop/#.1");
    init(line).require(0, &shop.expand("not for #.1, redis.example"));

    copy_identity(&shop, "other/#.4/node", "other/#.4");
    init("shop --add #.4 --certificates other").require_refusal("no CA in shop/ca.crt");
    fs::copy(shop.path("other/ca.key"), shop.path("shop/ca.key")).unwrap();
    init("shop --renew").require_refusal("no CA in shop/ca.crt");
}

#[test]
fn hosts_replace_expired_certificates_by_themselves_and_refuse_those_of_others() {
    let Some(mut shop) = written_for_cli("") else { return };
    let advice = shop.init("--renew");
    let renewed = advice.split(' ').nth(1).unwrap().trim_end_matches('.');
    for host in 1..=3 {
        expire(&shop, host);
        shop.start(host);
        await_text(&shop, host, 6380, "--insecure info server", "expires_in_seconds:0");
        copy_identity(&shop, &format!("{renewed}/#.{host}/node"), &format!("host{host}/node"));
    }
    shop.await_health("3 nodes");

    shop.must("init other --hosts #.1 #.2 #.3");
    copy_identity(&shop, "other/#.1/node", "host1/node");
    copy_identity(&shop, "host3/node", "host2/node");
    for (host, reason) in [(1, "no CA in ca.crt"), (2, "is not for")] {
        assert_contains(&shop.ask(host, 6380, "config set tls-cert-file node.crt"), &[reason]);
        await_that("the status shows the refusal", || shop.status().out.contains(reason));
    }
}

#[test]
fn a_primary_is_replaced_when_only_its_certificate_expires() {
    let Some(shop) = Hosts::store("") else { return };
    let [primary, first, second] = shop.roles();
    assert_eq!(shop.ask(first, 6379, "set order paid"), "OK");
    await_that("the server takes the certificate before it expires", || {
        end_certificate(&shop, primary, &format!("host{primary}"), SystemTime::now() + Duration::from_secs(3));
        shop.ask(primary, 6380, "--insecure config set tls-cert-file node.crt") == "OK"
    });
    await_that("another host leads", || shop.leads(first) || shop.leads(second));
    await_that("it serves the key", || shop.ask(first, 6379, "get order") == "paid");
}

#[test]
fn a_sentinel_and_a_backup_follow_their_files() {
    let old = Authority::with_both();
    let new = Authority::with_both();
    let (server, port) = old.start(Make::Ours, &[]).unwrap();
    let sentinel_port = free_port();
    fs::write(old.file("sentinel.conf"), format!("port 0\n{}", old.lines("server", Some(sentinel_port)))).unwrap();
    let start = |line: &str, log: &str| Process::logged(quorate(line).current_dir(old.file("")), old.file(log));
    let _sentinel = start("sentinel sentinel.conf", "sentinel.log");
    let options = format!("--dir spool --upload-every 1s {}", old.flags());
    let _backup = start(&format!("backup run 127.0.0.1:{port} {} {options}", old.path("backups")), "backup.log");
    await_that("both run", || {
        server.ask("INFO replication").contains("kind=backup") && old.connect(sentinel_port).is_ok()
    });

    for name in ["ca.crt", "server.crt", "server.key", "client.crt", "client.key"] {
        fs::copy(new.file(name), old.file(name)).unwrap();
    }
    await_that("all use the new CA", || {
        let has_reloaded = fs::read_to_string(old.file("backup.log")).unwrap().contains("The TLS files have changed");
        has_reloaded && new.connect(port).is_ok() && new.connect(sentinel_port).is_ok()
    });
    server.ask("CLIENT KILL TYPE normal");
    fs::write(old.file("client.key"), "").unwrap();
    await_that("the backup connects again, and reports the broken file", || {
        tool(&format!("status {} 127.0.0.1:{port}", new.flags())).out.contains("contains no private key")
    });
}
