//! Certificates that expire, change or don't fit: in `quorate init`, servers, Sentinels and backups.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_interop::certificates::Authority;
use quorate_interop::{Make, Process, Ran, await_that, binary, free_port, is_redis_installed};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};

use super::{Shop, three_hosts};

impl Shop {
    fn copy_identity(&self, from: &str, to: &str) {
        for end in ["crt", "key"] {
            fs::copy(self.path(&format!("{from}.{end}")), self.path(&format!("{to}.{end}"))).unwrap();
        }
    }

    fn expire(&self, host: u8) {
        self.end_certificate(host, &format!("shop/#.{host}"), UNIX_EPOCH + Duration::from_secs(978_307_200));
    }

    fn end_certificate(&self, host: u8, directory: &str, end: SystemTime) {
        let read_key = |name: &str| KeyPair::from_pem(&fs::read_to_string(self.path(name)).unwrap()).unwrap();
        let mut authority = CertificateParams::default();
        authority.distinguished_name.push(DnType::CommonName, "Authority of a Quorate deployment");
        let issuer = Issuer::new(authority, read_key("shop/ca.key"));
        let mut params = CertificateParams::new([format!("{}.{host}", self.network)]).unwrap();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + end.duration_since(UNIX_EPOCH).unwrap();
        let certificate = params.signed_by(&read_key(&format!("{directory}/node.key")), &issuer).unwrap();
        fs::write(self.path(&format!("{directory}/node.crt")), certificate.pem()).unwrap();
    }
}

#[test]
fn init_refuses_certificates_that_nodes_would_refuse_and_warns_of_missing_names() {
    let shop = Shop::new();
    shop.init("--hosts #.1 #.2 #.3");
    let init = |line: &str| shop.run(binary(), &format!("init {line}"));
    init("other --hosts #.1 #.2 #.4").must();
    shop.copy_identity("shop/#.2/node", "shop/#.2");
    shop.copy_identity("shop/#.3/node", "shop/#.3");
    shop.expire(1);
    let line = "new --hosts #.1 #.2 #.3 --certificates shop --alias redis.example";
    for (source, error) in [("other/#.1/node", "no CA in shop/ca.crt"), ("shop/#.1/node", "expired at 2001")] {
        shop.copy_identity(source, "shop/#.1");
        init(line).require_refusal(error);
    }
    shop.copy_identity("shop/#.2/node", "shop/#.1");
    let warned = init(line);
    assert!(
        warned.is_ok() && warned.said().contains(&format!("not for {}.1, redis.example", shop.network)),
        "{warned}"
    );

    shop.copy_identity("other/#.4/node", "other/#.4");
    init("shop --add #.4 --certificates other").require_refusal("no CA in shop/ca.crt");
    fs::copy(shop.path("other/ca.key"), shop.path("shop/ca.key")).unwrap();
    init("shop --renew").require_refusal("no CA in shop/ca.crt");
}

#[test]
fn hosts_replace_expired_certificates_by_themselves_and_refuse_those_of_others() {
    if !is_redis_installed() {
        return;
    }
    let mut shop = Shop::new();
    shop.init("--hosts #.1 #.2 #.3");
    let advice = shop.init("--renew");
    let renewed = advice.split(' ').nth(1).unwrap().trim_end_matches('.');
    for host in 1..=3 {
        shop.expire(host);
        shop.start(host);
        await_that("the server runs", || {
            shop.ask(host, 6380, "--insecure info server").contains("expires_in_seconds:0")
        });
        shop.copy_identity(&format!("{renewed}/#.{host}/node"), &format!("host{host}/node"));
    }
    shop.await_health("3 nodes");

    shop.run(binary(), "init other --hosts #.1 #.2 #.3").must();
    shop.copy_identity("other/#.1/node", "host1/node");
    shop.copy_identity("host3/node", "host2/node");
    for (host, reason) in [(1, "no CA in ca.crt"), (2, "is not for")] {
        let reply = shop.ask(host, 6380, "config set tls-cert-file node.crt");
        assert!(reply.contains(reason), "{reply}");
        await_that("the status shows the refusal", || {
            shop.run(binary(), "status --tls --cacert shop/ca.crt #.1:6380").out.contains(reason)
        });
    }
}

#[test]
fn a_primary_is_replaced_when_only_its_certificate_expires() {
    if !is_redis_installed() {
        return;
    }
    let shop = three_hosts();
    let [primary, first, second] = shop.roles();
    assert_eq!(shop.ask(first, 6379, "set order paid"), "OK");
    await_that("the server takes the certificate before it expires", || {
        shop.end_certificate(primary, &format!("host{primary}"), SystemTime::now() + Duration::from_secs(3));
        shop.ask(primary, 6380, "--insecure config set tls-cert-file node.crt") == "OK"
    });
    await_that("another host leads", || {
        [first, second].iter().any(|host| shop.ask(*host, 6380, "role").starts_with("master"))
    });
    await_that("it serves the key", || shop.ask(first, 6379, "get order") == "paid");
}

#[test]
fn a_sentinel_and_a_backup_follow_their_files() {
    let old = Authority::with_both();
    let new = Authority::with_both();
    let (server, port) = old.start(Make::Ours, &[]).unwrap();
    let sentinel_port = free_port();
    fs::write(old.file("sentinel.conf"), format!("port 0\n{}", old.lines("server", Some(sentinel_port)))).unwrap();
    let command = |line: String| {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).current_dir(old.file("")).env_remove("QUORATE_AUTH").env_remove("REDISCLI_AUTH");
        command
    };
    let log = |name: &str| File::create(old.file(name)).unwrap();
    let _sentinel = Process::start(command("sentinel sentinel.conf".to_owned()).stdout(log("sentinel.log")));
    let backup =
        format!("backup run 127.0.0.1:{port} {} --dir spool --upload-every 1s {}", old.path("backups"), old.flags());
    let _backup = Process::start(command(backup).stderr(log("backup.log")));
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
        Ran::of(&mut command(format!("status {} 127.0.0.1:{port}", new.flags())))
            .out
            .contains("contains no private key")
    });
}
