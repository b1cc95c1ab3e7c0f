//! Installs the Debian package in a container, and runs its units under real systemd.

use quorate_interop::systemd::Container;
use quorate_interop::{
    Server, Talk as _, await_data, await_that, build_package, connect, http, localhost, peers, try_ask,
};
use tempfile::TempDir;

const UNITS: &str = "quorate@main quorate@second quorate-sentinel@watch quorate@left quorate@right quorate-dashboard";

/// The file of `second` belongs to root, so each rewrite tries to give the new file away. The units forbid that call.
const CONFIGURE: &str = r"
cd /etc/quorate
printf 'port 6380\nreplicaof 127.0.0.1 6379\nappendonly yes\n' > second.conf
printf 'sentinel monitor mymaster 127.0.0.1 6379 1\n' > watch.conf
printf 'port 7000\n' > left.conf
printf 'port 7001\n' > right.conf
printf 'cluster-enabled yes\ncluster-join 127.0.0.1:7000 127.0.0.1:7001\ncluster-shards 1\n' | tee -a left.conf right.conf
printf 'cluster-replicas 1\nappendonly yes\n' | tee -a left.conf right.conf
printf 'repl-diskless-sync-delay 0\nshutdown-on-sigterm failover\n' | tee -a main.conf second.conf left.conf right.conf
echo WATCH=127.0.0.1:26379 > dashboard.env
chown quorate:quorate watch.conf left.conf right.conf
chown root:quorate second.conf
chmod 660 second.conf
";

/// Three servers with a password that a shell would change. The backup and the links use the package's examples.
const CONFIGURE_SITES: &str = r#"
cd /etc/quorate
port=6379
for name in east west new; do
    printf 'port %s\nrequirepass a$b#c\nrepl-diskless-sync-delay 0\n' $port > $name.conf
    port=$((port + 1))
done
example() { sed "s/'SECRET'/'a\$b#c'/; s/LINK_SECRET=/&shared/; $2" /usr/share/doc/quorate/examples/$1.env; }
umask 077
example backup > backup-east.env
example link 's/OTHER-SITE:7400/127.0.0.1:7401/' > link-east.env
example link 's/6379/6380/; s/OTHER-SITE:7400/127.0.0.1:7400 --standby --listen 127.0.0.1:7401/' > link-west.env
systemctl enable --now quorate@east quorate@west quorate@new quorate-backup@east quorate-link@east quorate-link@west
"#;

const INSTALL: &str = "dpkg --install /media/quorate_*.deb";

const PURGE: &str = r"
wants=/etc/systemd/system/multi-user.target.wants
mkdir -p $wants
ln -s /lib/systemd/system/quorate@.service $wants/quorate@main.service
ln -s /etc/systemd/system/quorate-own.service $wants
dpkg --purge quorate
[ ! -e /usr/bin/quorate ]
[ ! -e /etc/quorate ]
[ -s /var/lib/quorate/dump.rdb ]
[ ! -L $wants/quorate@main.service ]
[ -L $wants/quorate-own.service ]
";

fn ask(port: u16, request: &str) -> String {
    try_ask(localhost(port), request)
}

fn follows(replica: u16, primary: u16) -> bool {
    ask(replica, "INFO replication").contains(&format!("master_port:{primary}\r\nmaster_link_status:up"))
        && ask(primary, "INFO replication").contains("state=online")
}

/// Restarts a primary, which hands over to its replica first.
fn restart_primary(container: &Container, unit: &str, [primary, replica]: [u16; 2]) {
    await_that("the primary takes a write", || ask(primary, "SET key value") == "OK");
    container.run(&format!("systemctl restart {unit}"));
    await_that(&format!("{unit} follows its former replica"), || follows(primary, replica));
    await_data("the new primary has the write", || ask(replica, "GET key") == "value");
}

/// Boots a container that has the package in `/media`. That directory must outlast it.
fn boot() -> Option<(TempDir, Container)> {
    let place = tempfile::tempdir().unwrap();
    let container = peers::has_program("dpkg-deb").then(|| Container::boot(place.path()))??;
    build_package(place.path());
    Some((place, container))
}

#[test]
fn without_systemd_the_package_is_installed_runs_as_its_user_and_is_purged_except_for_the_data() {
    let Some((_place, container)) = boot() else { return };
    // By this directory, programs know that systemd runs.
    let said = container.run(&format!("rm -r /run/systemd/system; {INSTALL}"));
    assert!(said.contains("systemctl enable --now quorate@main"), "it must tell how to start a server: {said}");
    let as_its_user = "setpriv --reuid quorate --regid quorate --clear-groups";
    let server = format!("{as_its_user} quorate server /etc/quorate/main.conf --dir /var/lib/quorate");
    let stop = || {
        await_that("the installed server answers", || ask(6379, "SET key value") == "OK");
        assert_eq!(connect(6379).ask("SHUTDOWN SAVE"), "closed");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| container.within(stop));
        container.run(&format!("timeout 90 {server}"));
    });
    container.run(PURGE);
}

#[test]
fn the_units_of_the_installed_package_rewrite_their_files_fail_over_and_restart() {
    let Some((_place, container)) = boot() else { return };
    container.run(INSTALL);
    container.run(CONFIGURE);
    container.run("systemctl enable --now quorate@main quorate@second");
    container.within(|| {
        // A Sentinel finds a later replica only after 10 s.
        await_that("the replica is linked", || follows(6380, 6379));
        container.run(&format!("systemctl start {UNITS}"));
        connect(6380).order("CONFIG SET maxmemory 64mb; CONFIG REWRITE; SAVE");
        let replicas = || ask(26379, "SENTINEL REPLICAS mymaster");
        await_that("the Sentinel has heard the replica", || replicas().contains("master-link-status ok"));
        await_that("the primary has heard the Sentinel", || ask(6379, "INFO replication").contains("sentinel_heard:1"));
        restart_primary(&container, "quorate@main", [6379, 6380]);
        container.run("grep -q '^replicaof 127.0.0.1 6380' /etc/quorate/main.conf");

        await_that("the nodes form a shard", || follows(7000, 7001) || follows(7001, 7000));
        match follows(7001, 7000) {
            true => restart_primary(&container, "quorate@left", [7000, 7001]),
            false => restart_primary(&container, "quorate@right", [7001, 7000]),
        }
        await_that("the dashboard shows the servers", || {
            http::get(7379, "/api/state").is_some_and(|(_, state)| state.contains("127.0.0.1:6380"))
        });
        let restarts = || container.run(&format!("systemctl show --value --property NRestarts {UNITS}"));
        assert_eq!(restarts().split_whitespace().collect::<String>(), "000000", "a process has died");

        container.run("grep -q '^sentinel monitor mymaster 127.0.0.1 6380' /etc/quorate/watch.conf");
        let id = connect(26379).ask("SENTINEL MYID");
        container.run("systemctl kill --signal KILL quorate@main quorate-sentinel@watch quorate-dashboard");
        await_that("systemd has restarted the processes", || {
            restarts().split_whitespace().collect::<String>() == "101001"
                && follows(6379, 6380)
                && ask(26379, "SENTINEL MYID") == id
                && http::get(7379, "/").is_some()
        });
    });
    container.run("dpkg --purge quorate; test -s /var/lib/quorate/second/dump.rdb");
    assert_eq!(container.run("systemctl list-units --state active --no-legend 'quorate*.service'"), "");
}

#[test]
fn the_units_of_a_backup_and_of_links_resume_after_a_kill_and_stop_without_loss() {
    let Some((_place, container)) = boot() else { return };
    container.run(INSTALL);
    container.run(CONFIGURE_SITES);
    container.within(|| {
        let [mut east, mut west, mut new] = [6379, 6380, 6381].map(connect);
        for client in [&mut east, &mut west, &mut new] {
            client.order("AUTH a$b#c");
        }
        let units = "quorate-backup@east quorate-link@east quorate-link@west";
        let starts = || container.run("journalctl --unit quorate-backup@east").matches("Backing up").count();
        for round in 1..=2 {
            if round == 2 {
                container.run(&format!("systemctl kill --signal KILL {units}"));
            }
            let count = east.ask("INCR count");
            await_data("the standby has the write", || west.ask("GET count") == count);
            await_that("the backup runs", || starts() == round);
        }
        let restarts = container.run(&format!("systemctl show --value --property NRestarts {units}"));
        assert_eq!(restarts.split_whitespace().collect::<String>(), "111");
        assert!(west.ask("INCR count").contains("READONLY"));
        east.ask("INCR count");
        // Each name is a transaction of its own. The server's job must find that of the backup, to wait for it.
        container.run("systemctl stop quorate-backup@east quorate@east; ! systemctl is-failed quorate-backup@east");
        container.run("QUORATE_AUTH='a$b#c' quorate backup restore /var/backups/quorate/db 127.0.0.1:6381");
        assert_eq!(new.ask("GET count"), "3");
    });
    container.run("dpkg --purge quorate; test -d /var/backups/quorate/db");
    assert_eq!(container.run("systemctl list-units --state active --no-legend 'quorate*.service'"), "");
}

#[test]
fn a_last_save_and_a_load_ask_systemd_for_more_time() {
    let server = Server::start(&["--supervised", "systemd"]);
    let path = server.directory().join("notify");
    let systemd = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let hears = |text: &str| {
        let mut message = [0; 256];
        await_that(text, || systemd.recv(&mut message).is_ok_and(|len| message[..len].starts_with(text.as_bytes())));
    };
    let mut server = server.under(vec!["env".into(), format!("NOTIFY_SOCKET={}", path.display()).into()]);
    server.order("SET k v");
    assert_eq!(server.ask("SHUTDOWN SAVE"), "closed");
    hears("STATUS=Saving the final");
    hears("EXTEND_TIMEOUT_USEC=");
    server.restart();
    hears("STATUS=Redis is loading");
    hears("EXTEND_TIMEOUT_USEC=");
}
