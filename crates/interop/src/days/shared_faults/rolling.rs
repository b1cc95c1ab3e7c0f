//! Restarts each server in turn as systemd does, and waits for nothing but READY=1.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use crate::days::day::Step;
use crate::days::oracles::{Oracle, Violation};
use crate::days::site::{Done, Site};
use crate::router::texts;

/// Long enough that a server misses writes, and leaves the sync set.
const DOWNTIME: Duration = Duration::from_millis(500);

/// Reads the messages that have arrived, in the format of sd_notify(3).
fn receive_ready(socket: &UnixDatagram) -> Result<(), String> {
    let mut message = [0; 4096];
    while let Ok(length) = socket.recv(&mut message) {
        if String::from_utf8_lossy(&message[..length]).lines().any(|line| line == "READY=1") {
            return Ok(());
        }
    }
    Err("it has not sent READY=1".to_owned())
}

impl Site {
    /// The operator does not look at the roles, and goes on after a machine is destroyed.
    pub(in crate::days) fn restart_by_readiness(&mut self, step: Step) -> Done {
        let hosts = step.rotate(self.deployment.servers());
        self.schedule_destruction(step, 3 * DOWNTIME * hosts.len() as u32)?;
        for host in hosts {
            if self.destroyed().contains(&host) {
                continue;
            }
            if step.is_quick() {
                self.deployment.kill(host);
            } else {
                self.stop(&[host])?;
            }
            self.hold(DOWNTIME)?;
            if !self.destroyed().contains(&host) {
                self.start_supervised(host)?;
            }
            if self.destroyed().is_empty() && !self.is_in_sync_set(host) {
                let text = format!("host {host} has sent READY=1, but is in no sync set");
                self.violations.push(Violation { oracle: Oracle::Status, text });
            }
        }
        Ok(())
    }

    fn start_supervised(&mut self, host: usize) -> Done {
        let path = self.path(&format!("host{host}.notify"));
        let failed = |error: std::io::Error| format!("{path}: {error}");
        let socket = UnixDatagram::bind(&path).map_err(failed)?;
        socket.set_nonblocking(true).map_err(failed)?;
        let words = &mut self.deployment[host].argv;
        words.splice(..0, ["env".into(), format!("NOTIFY_SOCKET={path}").into()]);
        words.extend(["--supervised".into(), "systemd".into()]);
        self.deployment.launch(host);
        self.deployment.install(host);
        self.note("sleep 2 # Left out: the wait for READY=1.");
        self.wait(&format!("host {host} is ready"), |site| {
            if site.destroyed().contains(&host) { Ok(()) } else { receive_ready(&socket) }
        })?;
        Ok(std::fs::remove_file(&path).map_err(failed)?)
    }

    fn is_in_sync_set(&self, host: usize) -> bool {
        let deployment = &self.deployment;
        let is_host = |member: String| {
            let (name, port) = member.rsplit_once(':').unwrap_or_default();
            deployment.directory.lock().resolve(name.trim_matches(['[', ']']), port) == Some(deployment.address(host))
        };
        let members = |primary| Some(texts(deployment.call(primary, &["SYNCSET", "INFO"])?.field("sync-set")?.clone()));
        deployment.primaries().into_iter().filter_map(members).flatten().any(is_host)
    }
}
