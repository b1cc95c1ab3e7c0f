//! Takes a backup and restores it, with the steps of docs/snapshots.md. The application is stopped meanwhile.

use std::fs;

use super::day::Setting;
use super::directives::ADMIN;
use super::site::{Done, Site};
use crate::harness::deployment::{Role, SERVER_PORT};

impl Site {
    pub(super) fn restore(&mut self) -> Done {
        let gate = self.clients.crew.gate.clone();
        let _closed = gate.write();
        self.await_replicas()?;
        let backup = self.path("backup");
        self.shell(&["rm", "-rf", &backup])?;
        self.shell(&["mkdir", &backup])?;
        self.old_directories.clear();
        if self.model.topology.is_cluster() { self.restore_cluster(&backup) } else { self.restore_primary(&backup) }
    }

    fn restore_primary(&mut self, backup: &str) -> Done {
        let (primary, replicas) = self.heal()?.pop_first().unwrap_or_default();
        let snapshot = self.deployment[primary].directory().join("dump.rdb").display().to_string();
        let copy = format!("{backup}/dump.rdb");
        self.await_persistence(primary)?;
        self.order(primary, "BGSAVE")?;
        self.await_persistence(primary)?;
        self.shell(&["cp", &snapshot, &copy])?;
        self.order(primary, "FLUSHALL")?;
        self.order_each(&self.deployment.servers(), "CONFIG REWRITE")?;
        let sentinels = self.deployment.sentinels();
        for hosts in [&sentinels[..], &replicas, &[primary]] {
            self.stop(hosts)?;
        }
        self.deployment.remove_files(primary, |_| true);
        self.shell(&["cp", &copy, &snapshot])?;
        let has_log = self.model.has(Setting::Everysec) || self.model.has(Setting::Always);
        self.edit(primary, "appendonly", "no")?;
        self.start(&[primary])?;
        if has_log {
            self.edit(primary, "appendonly", "yes")?;
            self.order(primary, "CONFIG SET appendonly yes")?;
            self.await_persistence(primary)?;
        }
        for host in &replicas {
            self.deployment.remove_files(*host, |name| name == "dump.rdb" || name == "appendonlydir");
        }
        self.start(&replicas)?;
        self.await_links()?;
        self.start(&sentinels)
    }

    fn restore_cluster(&mut self, backup: &str) -> Done {
        let entry = self.entry(usize::MAX);
        self.tool(&format!("cluster backup {entry} {backup}"))?;
        let hosts = self.deployment.all();
        self.deployment.kill_together(&hosts);
        for host in &hosts {
            self.deployment.remove_files(*host, |_| true);
            self.configure(*host, *host);
        }
        self.start(&hosts)?;
        self.form_cluster()?;
        self.settle()?;
        let files = fs::read_dir(backup).map_err(|error| error.to_string())?.flatten().map(|entry| entry.path());
        let mut files: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "rdb")).collect();
        files.sort();
        for (index, file) in files.iter().enumerate() {
            let host = self.provide(Role::Separate, 0)?;
            // The names of the snapshots contain node IDs, which differ in each run.
            let snapshot = self.deployment[host].directory().join("dump.rdb");
            self.note(format!("cp \"$(ls {backup}/*.rdb | sed -n {}p)\" {}", index + 1, snapshot.display()));
            fs::copy(file, snapshot).map_err(|error| error.to_string())?;
            // The tool needs a client port of the source. MIGRATE uses TLS only with `tls-cluster`.
            let mut source = self.deployment.endpoint(host);
            if self.model.has_tls() {
                let plain = (SERVER_PORT + 1).to_string();
                self.edit(host, "port", &plain)?;
                self.edit(host, "tls-cluster", "yes")?;
                source = format!("{}:{plain}", source.rsplit_once(':').unwrap_or_default().0);
            }
            self.start(&[host])?;
            let login = match (self.model.has(Setting::Users), self.model.has(Setting::Password)) {
                (true, _) => format!(" --from-user {ADMIN} --from-pass {}", self.password),
                (_, true) => format!(" --from-pass {}", self.password),
                _ => String::new(),
            };
            self.tool(&format!("cluster import {entry} --from {source} --copy{login}"))?;
            self.stop(&[host])?;
            self.deployment.nodes.remove(&host);
        }
        self.load_functions()
    }
}
