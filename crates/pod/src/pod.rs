//! The facts that the chart gives a pod: the options of its release, and its own variables.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::{Context as _, Result};
use quorate_access::Login;
use quorate_tls::Encryption;

use crate::api::Api;
use crate::roster::{Component, Roster};

/// The name under which the Sentinels know the primary.
pub(crate) const PRIMARY_NAME: &str = "mymaster";
/// The number of Sentinels that the chart runs, and a majority of them.
pub(crate) const SENTINELS: usize = 3;
pub(crate) const MAJORITY: usize = SENTINELS / 2 + 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Mode {
    Cluster,
    Sentinel,
    Replication,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The process in this pod.
    #[arg(value_enum)]
    pub(crate) component: Component,
    /// The kind of deployment.
    #[arg(long, value_enum)]
    pub(crate) mode: Mode,
    /// The release that has the Services. Other releases may join its cluster.
    #[arg(long, value_name = "NAME")]
    pub(crate) release: String,
    /// The domain of the namespace's Services.
    #[arg(long)]
    pub(crate) domain: String,
    /// Shards of a new cluster.
    #[arg(long, default_value_t = 3, value_name = "NUM")]
    pub(crate) shards: u32,
    /// Replicas of each primary in a cluster.
    #[arg(long, default_value_t = 1, value_name = "NUM")]
    pub(crate) replicas: u32,
    /// Assume that the data end with the process.
    #[arg(long)]
    pub(crate) no_volume: bool,
    /// The Secret whose password the next pod gets.
    #[arg(long, value_name = "NAME")]
    pub(crate) secret: Option<String>,
    /// Time for which the other pods must be ready before this one stops, so that DNS caches have their addresses.
    /// A bare number means seconds.
    #[arg(long, value_name = "DURATION", default_value = "35", value_parser = quorate_grammar::duration_or_seconds)]
    pub(crate) settle: Duration,
    /// Time after which the pod stops in any case. A bare number means seconds.
    #[arg(long, value_name = "DURATION", default_value = "540", value_parser = quorate_grammar::duration_or_seconds)]
    pub(crate) within: Duration,
    #[command(flatten)]
    pub(crate) encryption: Encryption,
}

pub(crate) struct Pod {
    pub(crate) options: Options,
    pub(crate) name: String,
    pub(crate) ip: IpAddr,
    pub(crate) login: Login,
}

impl Pod {
    pub(crate) fn new(options: Options) -> Result<Pod> {
        let name = variable("POD")?;
        let ip = variable("POD_IP")?.parse().context("POD_IP is no IP address")?;
        let login = Login {
            passwords: vec![variable("REDISCLI_AUTH")?],
            tls: options.encryption.outgoing()?,
            ..Login::default()
        };
        Ok(Pod { options, name, ip, login })
    }

    /// The password with which this pod has started.
    pub(crate) fn password(&self) -> &str {
        &self.login.passwords[0]
    }

    /// The name that resolves to all servers, or to all Sentinels.
    pub(crate) fn service(&self, component: Component) -> String {
        let kind = if component == Component::Server { "nodes" } else { "sentinel" };
        format!("{}-{kind}.{}", self.options.release, self.options.domain)
    }

    /// The name of this pod in DNS.
    pub(crate) fn host(&self) -> String {
        format!("{}.{}", self.name, self.service(self.options.component))
    }

    /// The name of the first server in DNS.
    pub(crate) fn first_host(&self) -> String {
        format!("{}-0.{}", self.options.release, self.service(Component::Server))
    }

    /// Without Sentinels, the Service that leads to the first server. Unlike a pod, it keeps its address.
    pub(crate) fn primary_service(&self) -> String {
        format!("{}-primary.{}", self.options.release, self.options.domain)
    }

    pub(crate) fn roster(&self) -> Result<Roster> {
        Api::of_this_pod()?.roster(&self.options.release)
    }

    /// The addresses that DNS has for a component. They may be out of date.
    pub(crate) fn resolve(&self, component: Component) -> Vec<IpAddr> {
        let found = (self.service(component), 0).to_socket_addrs();
        found.into_iter().flatten().map(|address| address.ip()).collect()
    }

    /// The addresses of the other pods that should run, with `None` for a pod without one. DNS stands in if Kubernetes gives no answer.
    pub(crate) fn others(&self, component: Component, roster: Option<&Roster>) -> Vec<Option<IpAddr>> {
        if let Some(roster) = roster {
            let others = roster.wanted(component).filter(|name| *name != self.name);
            return others.map(|name| roster.pod(&name).and_then(|pod| pod.ip)).collect();
        }
        let found = self.resolve(component);
        // A list without this pod is from before its start, and may lack others, too.
        let is_old = component == self.options.component && !found.contains(&self.ip);
        found.into_iter().filter(|ip| *ip != self.ip).map(Some).chain(is_old.then_some(None)).collect()
    }
}

pub(crate) fn variable(name: &str) -> Result<String> {
    std::env::var(name).with_context(|| format!("can't read the variable {name}, which the Helm chart sets"))
}
