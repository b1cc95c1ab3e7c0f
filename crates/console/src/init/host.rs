//! The name or the address of a host.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Result, bail};

/// The files beside the hosts' directories.
const RESERVED: [&str; 6] = [super::haproxy::HAPROXY, "ca.crt", "ca.key", super::HOSTS, super::PASSWORD, super::PLAN];
const LONGEST_NAME: usize = 253;

/// It is safe as the name of a directory, and as a word of a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Host(String);

impl Host {
    pub(super) fn parse(text: &str) -> Result<Host, String> {
        if let Ok(address) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
            return Ok(Host(address.to_string()));
        }
        let name = text.to_ascii_lowercase();
        let is_label = |label: &str| {
            let has_letters = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            has_letters && !label.is_empty() && !label.starts_with('-')
        };
        // A name that ends in a number is an address with a mistake.
        let ends_in_number = name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
        match name.len() <= LONGEST_NAME
            && name.split('.').all(is_label)
            && !ends_in_number
            && !RESERVED.contains(&&*name)
        {
            true => Ok(Host(name)),
            false => Err("expected a host name or an IP address, without a port; see --port".to_owned()),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.0
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.0.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// The form before a port.
    pub(super) fn in_address(&self) -> String {
        if self.0.contains(':') { format!("[{}]", self.0) } else { self.0.clone() }
    }

    /// The line by which its node differs from the others.
    pub(super) fn directive(&self) -> Option<String> {
        match self.0.parse::<IpAddr>() {
            Ok(address) => address.is_loopback().then(|| format!("bind {address}\n")),
            Err(_) => Some(format!("cluster-announce-hostname {}\n", self.0)),
        }
    }
}

/// The items of one argument, with commas or spaces between them.
#[derive(Debug, Clone)]
pub(super) struct List<T>(Vec<T>);

impl<T: Clone> List<T> {
    pub(super) fn parse(text: &str, item: fn(&str) -> Result<T, String>) -> Result<List<T>, String> {
        let words = text.split([',', ' ', '\t', '\r', '\n']).filter(|word| !word.is_empty());
        words.map(item).collect::<Result<_, _>>().map(List)
    }

    pub(super) fn join(lists: &[List<T>]) -> Vec<T> {
        lists.iter().flat_map(|List(items)| items.clone()).collect()
    }
}

pub(super) fn lines(hosts: &[Host]) -> String {
    hosts.iter().map(|host| format!("{}\n", host.0)).collect()
}

/// The value of `cluster-join`.
pub(super) fn seeds(hosts: &[Host]) -> String {
    Vec::from_iter(hosts.iter().map(Host::in_address)).join(" ")
}

pub(super) fn require_distinct(hosts: &[Host]) -> Result<()> {
    let mut seen = BTreeSet::new();
    match hosts.iter().find(|host| !seen.insert(&host.0)) {
        Some(twice) => bail!("the deployment has the host {} already; name each host once", twice.0),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_and_addresses_are_hosts() {
        let address = |text| Host::parse(text).map(|host| host.in_address()).ok();
        assert_eq!(address("DB1.example.com").as_deref(), Some("db1.example.com"));
        assert_eq!(address("0::1").as_deref(), Some("[::1]"));
        for wrong in ["", "..", "a/b", "a b", "a\nport 1", "db1:6379", "-a", "10.0.0.300", "password", "Ca.key"] {
            assert_eq!(address(wrong), None, "{wrong}");
        }
    }
}
