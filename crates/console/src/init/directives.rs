//! The operator's own lines for the config file of each host: those of `--set` and `--metrics`.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, anyhow, bail, ensure};
use quorate_config::{Config, Mode, Source, directives};

/// Directives that `--set` refuses, each with the way to set it.
const RESERVED: [(&str, &str); 10] = [
    ("port tls-port cluster-port", "use --data-port"),
    ("plain-port plain-tls-port plain-sentinel-port", "use --port"),
    ("metrics-bind metrics-port", "use --metrics"),
    ("availability-zone", "name each host as HOST=ZONE"),
    ("requirepass", "use quorate password --stdin when the store runs"),
    ("user aclfile", "send ACL SETUSER when the store runs"),
    ("profile", "use --profile"),
    ("plain-sentinel-name", "use --sentinel-name"),
    ("tls-cert-file tls-key-file tls-ca-cert-file", "use --certificates"),
    ("dir cluster-join cluster-secret cluster-announce-hostname cluster-announce-ip", "each host has its own value"),
];
/// These may have a line for each first argument.
const REPEATED: [&str; 3] = ["client-output-buffer-limit", "include", "rename-command"];

/// One line of a config file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Directive(String);

impl Directive {
    /// Reads `NAME VALUE` or `NAME=VALUE`.
    pub(super) fn parse(text: &str) -> Result<Directive> {
        ensure!(!text.contains(['\n', '\r']), "expected one line; repeat --set for each directive");
        let parts = text.trim().split_once([' ', '\t', '=']);
        let Some((name, value)) = parts else { bail!("expected a directive with its value, such as 'maxmemory 2gb'") };
        let is_name =
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        ensure!(is_name, "expected the name of a directive first, such as in 'maxmemory 2gb'");
        let value = value.trim_start_matches([' ', '\t', '=']).trim_end();
        let line = format!("{} {}", name.to_ascii_lowercase(), if value.is_empty() { "\"\"" } else { value });
        let subject = subject_of(&line);
        if let Some((_, remedy)) = RESERVED.iter().find(|(names, _)| names.split(' ').any(|name| name == subject)) {
            bail!("{subject} can't be set here; {remedy}");
        }
        Ok(Directive(line))
    }

    pub(super) fn line(&self) -> &str {
        &self.0
    }
}

/// Lines with the same subject replace each other.
fn subject_of(line: &str) -> String {
    let line = line.to_ascii_lowercase();
    let mut words = line.split_whitespace();
    let name = words.next().unwrap_or_default();
    let name = directives::find(name.as_bytes()).map_or(name, |spec| spec.name);
    if REPEATED.contains(&name) { format!("{name} {}", words.next().unwrap_or_default()) } else { name.to_owned() }
}

pub(super) fn lines(directives: &[Directive]) -> String {
    directives.iter().map(|directive| format!("{}\n", directive.0)).collect()
}

pub(super) fn merged(old: &[Directive], new: &[Directive]) -> Vec<Directive> {
    with_lines(&lines(old), &lines(new)).lines().map(|line| Directive(line.to_owned())).collect()
}

/// Appends `new` to the text of a config file, and removes the lines that it replaces.
pub(super) fn with_lines(old: &str, new: &str) -> String {
    let subjects = Vec::from_iter(new.lines().map(subject_of));
    let kept = old.lines().filter(|line| !subjects.contains(&subject_of(line)));
    String::from_iter(kept.map(|line| format!("{line}\n"))) + new
}

/// Reads them as a server will.
pub(super) fn load(profile: &str, directives: &[Directive]) -> Result<Config> {
    let text = format!("{}profile {profile}\n", lines(directives));
    let loaded = quorate_config::load(Mode::Server, &[Source::Text(text.into_bytes())]);
    Ok(loaded.map_err(|error| anyhow!("a server would refuse --set. {error}"))?.config)
}

/// The value of `--metrics`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Metrics {
    pub(super) bind: Option<IpAddr>,
    pub(super) port: Option<u16>,
}

impl Metrics {
    pub(super) fn parse(text: &str) -> Result<Metrics> {
        let metrics = if let Ok(address) = text.parse::<SocketAddr>() {
            Metrics { bind: Some(address.ip()), port: Some(address.port()) }
        } else if let Ok(address) = text.trim_start_matches('[').trim_end_matches(']').parse() {
            Metrics { bind: Some(address), port: None }
        } else if let Ok(port) = text.parse() {
            Metrics { bind: None, port: Some(port) }
        } else {
            bail!("expected an IP address, a port or both, such as ::, 9200 or 0.0.0.0:9200");
        };
        ensure!(metrics.port != Some(0), "expected a port above 0");
        let fits_all_hosts = metrics.bind.is_none_or(|address| address.is_unspecified() || address.is_loopback());
        ensure!(fits_all_hosts, "only one host has this address; use :: or 0.0.0.0 for all addresses of each");
        Ok(metrics)
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn a_directive_replaces_the_lines_of_its_subject_under_each_name() {
        let old = "# hz\nSLAVE-PRIORITY 1\nhz 5\nrename-command KEYS a\nrename-command DEBUG b\n";
        let new = ["replica-priority=2", "Rename-Command keys c", "save="].map(|text| Directive::parse(text).unwrap());
        assert_eq!(
            with_lines(old, &lines(&new)),
            "# hz\nhz 5\nrename-command DEBUG b\nreplica-priority 2\nrename-command keys c\nsave \"\"\n"
        );
    }

    #[test]
    fn no_accepted_text_changes_a_port_or_the_password() {
        let pieces = ["port", "PORT", "requirepass", "hz", "7", " ", " ", "=", "\n", "\r", "\"", "'", "\t", "#"];
        for seed in 0..3000 {
            let mut rng = Rng::new(seed);
            let text =
                String::from_iter((0..3 + rng.below(4)).map(|_| pieces[rng.below(pieces.len() as u64) as usize]));
            let Ok(directive) = Directive::parse(&text) else { continue };
            assert_eq!(Directive::parse(directive.line()).ok().as_ref(), Some(&directive), "{text:?}");
            if let Ok(config) = load("none", &[directive]) {
                assert!(config.network.port == 6379 && config.security.password.is_none(), "{text:?}");
            }
        }
    }
}
