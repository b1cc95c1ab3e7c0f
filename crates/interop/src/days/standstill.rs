//! Stops the writes of a store, in ways that only its operator can end.

use std::time::Instant;

use clap::ValueEnum;

use super::day::{Setting, Step};
use super::oracles::{Oracle, Violation};
use super::site::{Done, NODE_TIMEOUT, Site};
use crate::harness::fault::{Ends, Fault, around};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Manner {
    KillReplicas,
    KillPrimaryAndReplica,
    PausePrimaryAndReplica,
    /// No host of a shard reaches another host. Prometheus reaches them all.
    Separate,
    HangDisks,
    FillMemory,
    PauseWrites,
    DemandReplicas,
    /// A firewall keeps the clients' host away from the data ports. The store itself is healthy.
    LockOutProxies,
}

impl Site {
    /// The operator ends the fault when the page has come.
    pub(super) fn stand_still(&mut self, step: Step) -> Done {
        let primary = self.primary(step)?;
        let replicas = self.heal()?.remove(&primary).unwrap_or_default();
        let mut manner = step.rotate(Manner::value_variants().to_vec())[0];
        // A server that evicts would lose the dataset.
        if manner == Manner::FillMemory && (self.model.has(Setting::Maxmemory) || self.model.has(Setting::Cache)) {
            manner = Manner::DemandReplicas;
        }
        let maxmemory = self.deployment.info(primary, "INFO memory").number("maxmemory").unwrap_or(0);
        let commands = match manner {
            Manner::FillMemory => Some(("CONFIG SET maxmemory 1", format!("CONFIG SET maxmemory {maxmemory}"))),
            Manner::PauseWrites => Some(("CLIENT PAUSE 1000000 WRITE", "CLIENT UNPAUSE".to_owned())),
            Manner::DemandReplicas => {
                Some(("CONFIG SET min-replicas-to-write 99", "CONFIG SET min-replicas-to-write 0".to_owned()))
            }
            _ => None,
        };
        let since = Instant::now();
        if let Some((mistake, _)) = &commands {
            self.order(primary, mistake)?;
        }
        let faults = self.faults(manner, primary, &replicas);
        self.deployment.cause_all(faults);
        self.note("sleep 30");
        self.sleep(3 * NODE_TIMEOUT)?;
        self.judge_page(since)?;
        if !self.is_down()? && self.probe().is_err() && !self.is_down()? {
            let text = format!("writes fail after {manner:?}, but status does not say down");
            self.violations.push(Violation { oracle: Oracle::Status, text });
        }
        self.deployment.mend_noticed();
        commands.map_or(Ok(()), |(_, remedy)| self.order(primary, &remedy))
    }

    fn faults(&self, manner: Manner, primary: usize, replicas: &[usize]) -> Vec<Fault> {
        let clients = self.deployment.client_host();
        let shard = [&[primary], replicas].concat();
        let all_but_one = shard[..replicas.len()].iter().copied();
        match manner {
            Manner::KillReplicas => replicas.iter().copied().map(Fault::Kill).collect(),
            Manner::KillPrimaryAndReplica => all_but_one.map(Fault::Kill).collect(),
            Manner::PausePrimaryAndReplica => all_but_one.map(Fault::Pause).collect(),
            Manner::Separate => {
                let mut ends: Ends = shard.iter().flat_map(|host| around(&[*host], clients)).collect();
                ends.retain(|(from, to)| *from != clients && *to != clients);
                vec![Fault::Cut(ends)]
            }
            Manner::HangDisks => shard.into_iter().map(Fault::HungDisk).collect(),
            Manner::LockOutProxies => {
                // A machine takes only one rule.
                let lan = self.deployment.lan();
                let hosts = self.deployment.servers().into_iter().filter(|host| lan.machine(*host) == *host);
                let block = |host| Fault::BlockedPort(vec![(clients, host)], self.deployment.address(host).port());
                hosts.map(block).collect()
            }
            Manner::FillMemory | Manner::PauseWrites | Manner::DemandReplicas => Vec::new(),
        }
    }
}
