//! Makes all servers of a shard equally slow.

use std::time::{Duration, Instant};

use super::{DANGER_TIME, FAULT_TIME};
use crate::days::dataset::key;
use crate::days::day::Step;
use crate::days::site::{Done, NODE_TIMEOUT, Site};
use crate::harness::fault::Fault;
use crate::router::words;

/// The least time until the reply to a slow write. The primary needs one half, and then the replicas need the other.
const SLOW_REPLY: Duration = Duration::from_millis(800);
/// The most sources of a slow union.
const SOURCES_MAX: usize = 100_000;

impl Site {
    pub(in crate::days) fn slow_disks(&mut self, step: Step) -> Done {
        let delay = Duration::from_millis(if step.is_quick() { 200 } else { 400 });
        self.schedule_destruction(step, DANGER_TIME)?;
        let hosts = self.deployment.all();
        self.deployment.cause_all(hosts.into_iter().map(|host| Fault::SlowDisk(host, delay)));
        self.hold(FAULT_TIME)?;
        self.deployment.mend();
        Ok(())
    }

    pub(in crate::days) fn slow_command(&mut self, step: Step) -> Done {
        if step.is_quick() { self.compute_unions(step) } else { self.sleep_in_turn(step) }
    }

    /// Sends ever larger unions, until one is slow on this machine and with this build.
    fn compute_unions(&mut self, step: Step) -> Done {
        let (mut client, tag) = self.connect_primary(step)?;
        let source = key(tag, "ranks");
        let script = "for i = 1, 2000 do redis.call('ZADD', KEYS[1], i, i) end";
        self.note(format!("# Left out: a ZUNIONSTORE that takes {SLOW_REPLY:?}."));
        self.pipe(&mut client, 1, |_| ["EVAL", script, "1", &source].map(str::to_owned).into())?;
        self.schedule_destruction(step, 2 * SLOW_REPLY)?;
        let mut count = 8;
        while count <= SOURCES_MAX {
            let sources = format!(" {source}").repeat(count);
            let begun = Instant::now();
            self.pipe(&mut client, 1, |_| words(format!("ZUNIONSTORE {} {count}{sources}", key(tag, "union"))))?;
            if begun.elapsed() >= SLOW_REPLY || !self.destroyed().is_empty() {
                return Ok(());
            }
            count *= if begun.elapsed() < SLOW_REPLY / 3 { 4 } else { 2 };
        }
        Err("no union is slow; choose another command".to_owned().into())
    }

    /// Stands for a longer write, without its processor time: it stops the primary, and then all replicas.
    fn sleep_in_turn(&mut self, step: Step) -> Done {
        let (primary, replicas) = step.rotate(Vec::from_iter(self.heal()?)).remove(0);
        let time = step.choose(&[NODE_TIMEOUT / 4, NODE_TIMEOUT * 3 / 4]).unwrap_or_default();
        let line = format!("DEBUG SLEEP {}", time.as_secs_f32());
        self.schedule_destruction(step, 2 * time)?;
        for hosts in [vec![primary], replicas] {
            let mut clients = Vec::new();
            for host in hosts.into_iter().filter(|host| !self.destroyed().contains(host)) {
                self.note(format!("cli {host} {line} &"));
                clients.push(self.connect(self.deployment.address(host))?);
            }
            self.note("wait $!");
            for client in &mut clients {
                client.push(&words(&line));
                client.flush().map_err(|error| format!("{line} fails: {error}"))?;
            }
            for client in &mut clients {
                self.await_success(client, &line)?;
            }
        }
        Ok(())
    }
}
