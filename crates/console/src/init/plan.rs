//! All that the hosts of a deployment share, as init.json keeps it, and the config file that it gives a host.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use quorate_access::{InitFile, password_in};
use serde_json::{Value, json};

use super::directives::{self, Directive};
use super::directory::{Access, NewDirectory, read, replace};
use super::host::{self, Host};
use super::ports::Ports;
use super::zones::{Zones, is_zone};
use super::{CONFIG, Certificates, HOSTS, PASSWORD, PLAN, write_identity};

#[derive(Clone)]
pub(super) struct Plan {
    pub(super) profile: String,
    pub(super) secret: String,
    pub(super) password: String,
    pub(super) aliases: Vec<Host>,
    /// The hosts at which a new node looks for the cluster.
    pub(super) seeds: Vec<Host>,
    pub(super) zones: Zones,
    pub(super) has_tls: bool,
    /// `None` in the directory of an earlier release.
    pub(super) sentinel_name: Option<String>,
    pub(super) ports: Ports,
    pub(super) metrics_bind: Option<IpAddr>,
    pub(super) directives: Vec<Directive>,
}

fn zones_in(value: &Value) -> Option<Zones> {
    let zone = |zone: &Value| zone.as_str().filter(|zone| is_zone(zone)).map(str::to_owned);
    value.as_object()?.iter().map(|(host, name)| Some((host.clone(), zone(name)?))).collect()
}

fn directives_in(value: &Value) -> Option<Vec<Directive>> {
    value.as_array()?.iter().map(|line| Directive::parse(line.as_str()?).ok()).collect()
}

impl Plan {
    /// The text of init.json.
    pub(super) fn text(&self) -> String {
        let directives = Vec::from_iter(self.directives.iter().map(Directive::line));
        let aliases = Vec::from_iter(self.aliases.iter().map(Host::name));
        let fields = json!({
            "profile": self.profile, "secret": self.secret, "aliases": aliases, "tls": self.has_tls,
            "sentinel_name": self.sentinel_name, "zones": self.zones, "directives": directives,
            "port": self.ports.client, "data_port": self.ports.data, "metrics_port": self.ports.metrics,
            "metrics_bind": self.metrics_bind.map(|address| address.to_string()),
        });
        format!("{fields:#}\n")
    }

    pub(super) fn store(&self, directory: &Path) -> Result<()> {
        replace(&directory.join(PLAN), &self.text(), Access::Owner)
    }

    pub(super) fn read(directory: &Path) -> Result<Plan> {
        ensure!(
            directory.join(PLAN).exists() || !(directory.join(CONFIG).exists() || directory.ends_with(CONFIG)),
            "{} belongs to one host; name the directory of the whole deployment, which has {PLAN}",
            directory.display()
        );
        ensure!(
            !matches!(directory.join(PLAN).try_exists(), Ok(false)),
            "{} has no {PLAN}, so quorate init has not written it; begin with --hosts",
            directory.display()
        );
        let stored = InitFile::read(&directory.join(PLAN))?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let hosts = |value: &Value| value.as_array()?.iter().map(|host| Host::parse(host.as_str()?).ok()).collect();
        let profile = |value: &Value| text(value).filter(|name| name == "store" || name == "cache");
        let list = directory.join(HOSTS);
        let seed =
            |name| Host::parse(name).map_err(|why| anyhow::anyhow!("can't use '{name}' in {}: {why}", list.display()));
        let names = read(&list)?;
        Ok(Plan {
            profile: stored.field("profile", "\"store\" or \"cache\"", profile)?,
            secret: stored.field("secret", "the hosts' cluster-secret in quotes", text)?,
            password: password_in(&directory.join(PASSWORD))?,
            aliases: stored.field("aliases", "a list of host names, or []", hosts)?,
            seeds: names.split_whitespace().map(seed).collect::<Result<_>>()?,
            has_tls: stored.has_tls()?,
            sentinel_name: stored.optional_field("sentinel_name", "a name in quotes", text)?,
            zones: stored.optional_field("zones", "a zone for each host, or {}", zones_in)?.unwrap_or_default(),
            ports: Ports::read(&stored)?,
            metrics_bind: stored
                .optional_field("metrics_bind", "an IP address", |value| value.as_str()?.parse().ok())?,
            directives: stored
                .optional_field("directives", "a list of lines for --set", directives_in)?
                .unwrap_or_default(),
        })
    }

    pub(super) fn metrics_lines(&self, host: &Host) -> String {
        let mut lines = format!("metrics-port {}\n", self.ports.metrics);
        // Such hosts share a machine, so each must stay at its own address.
        if let Some(address) = self.metrics_bind.filter(|_| !host.is_loopback()) {
            lines += &format!("metrics-bind {address}\n");
        }
        lines
    }

    pub(super) fn write_host(
        &self,
        path: &Path,
        host: &Host,
        certificates: &Certificates,
        authority: Option<&str>,
    ) -> Result<NewDirectory> {
        let directory = NewDirectory::begin(path)?;
        let seeds = host::seeds(&self.seeds);
        let mut lines = format!("profile {}\ndir $CONFIG_DIR\ncluster-join {seeds}\n", self.profile);
        lines += &directives::lines(&self.directives);
        lines.extend(host.directive());
        if let Some(zone) = self.zones.get(host.name()) {
            lines += &format!("availability-zone {zone}\n");
        }
        lines += &self.ports.directives(self.has_tls);
        if self.metrics_bind.is_some() || self.ports.metrics != Ports::USUAL.metrics {
            lines += &self.metrics_lines(host);
        }
        if let Some(name) = &self.sentinel_name {
            lines += &format!("plain-sentinel-name {}\n", crate::local::quoted(name));
        }
        for (name, value) in [("cluster-secret", &self.secret), ("requirepass", &self.password)] {
            lines += &format!("{name} {}\n", crate::local::quoted(value));
        }
        if let (Some(identity), Some(authority)) = (certificates.of(host, &self.aliases)?, authority) {
            lines += "tls-cert-file node.crt\ntls-key-file node.key\n";
            write_identity(&directory, &identity)?;
            directory.write("ca.crt", authority, Access::All)?;
        }
        directory.write(CONFIG, &lines, Access::Owner)?;
        Ok(directory)
    }
}
