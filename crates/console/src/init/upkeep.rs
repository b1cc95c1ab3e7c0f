//! Keeps the directories of the hosts and of the link current, so that a host that has lost its disk can start from its directory again.
//!
//! The config file of a directory in which a server has run belongs to that server, and stays as it is. At its next start, the server
//! would let an edited password override the one that all hosts share.

use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::certificates::Identity;
use super::directory::{Access, read, replace};
use super::host::{self, Host};
use super::standby::{self, LINK, LINK_SETTINGS};
use super::{CONFIG, HOSTS, PASSWORD, Plan, application, haproxy, users};

/// Files that only a server or a link writes.
const SIGNS_OF_USE: [&str; 3] = ["sync-set.conf", "group-clock.conf", "data"];

fn is_in_use(directory: &Path) -> bool {
    let settings = directory.join(users::SHARED_SETTINGS);
    let has_own_settings = settings.exists() && !read(&settings).is_ok_and(|text| text.starts_with(users::UNUSED_MARK));
    has_own_settings || SIGNS_OF_USE.iter().any(|name| directory.join(name).exists())
}

pub(super) fn set_password(directory: &Path, hosts: &[Host], password: &str) -> Result<()> {
    for host in hosts {
        set_directive(&directory.join(host.name()), "requirepass", &crate::local::quoted(password), |_| true)?;
    }
    let of_link = directory.join(LINK).join(PASSWORD);
    if of_link.exists() {
        replace(&of_link, &format!("{password}\n"), Access::Owner)?;
    }
    Ok(())
}

/// The list of hosts is written last, so the same command completes an interrupted change.
pub(super) fn set_hosts(directory: &Path, hosts: &[Host]) -> Result<()> {
    // Seeds with ports are the operator's own.
    let is_ours = |seeds: &str| seeds.split_whitespace().all(|seed| Host::parse(seed).is_ok());
    for host in hosts {
        set_directive(&directory.join(host.name()), "cluster-join", &host::seeds(hosts), is_ours)?;
    }
    let plan = Plan { seeds: hosts.to_vec(), ..Plan::read(directory)? };
    if let Some(mut settings) = link_settings(directory)?
        && settings["servers"].as_str().is_some_and(|servers| servers.ends_with(&format!(":{}", plan.ports.data)))
    {
        settings["servers"] = json!(standby::servers(&plan));
        replace(&directory.join(LINK).join(LINK_SETTINGS), &format!("{settings:#}\n"), Access::All)?;
    }
    update_for_clients(directory, &plan)?;
    replace(&directory.join(HOSTS), &host::lines(hosts), Access::All)
}

/// Writes the files for applications and for a load balancer.
pub(super) fn update_for_clients(directory: &Path, plan: &Plan) -> Result<()> {
    application::update(directory, plan)?;
    haproxy::update(directory, plan)
}

/// The host whose name the link has in its certificate, wherever it runs. `None` without a link.
pub(super) fn link_name(directory: &Path) -> Result<Option<Host>> {
    let Some(settings) = link_settings(directory)? else { return Ok(None) };
    let address = settings["address"].as_str().and_then(quorate_topology::Address::parse);
    Ok(address.and_then(|address| Host::parse(&address.host).ok()))
}

/// `name` is that of a host's directory, or of the link's.
pub(super) fn set_identity(directory: &Path, name: &str, identity: &Identity) -> Result<()> {
    let place = directory.join(name);
    if !place.join("node.crt").exists() {
        return Ok(());
    }
    let authority = read(&directory.join("ca.crt"))?;
    let trusted = place.join("ca.crt");
    if !read(&trusted).is_ok_and(|trusted| trusted.contains(authority.trim())) {
        // A running process changes its CA in steps, together with all others.
        if is_in_use(&place) {
            eprintln!("{} has another ca.crt, and keeps its certificate. See tls.md", place.display());
            return Ok(());
        }
        replace(&trusted, &authority, Access::All)?;
    }
    replace(&place.join("node.key"), &identity.key, Access::Owner)?;
    replace(&place.join("node.crt"), &identity.certificate, Access::All)
}

pub(super) fn link_settings(directory: &Path) -> Result<Option<Value>> {
    let path = directory.join(LINK).join(LINK_SETTINGS);
    if !path.exists() {
        return Ok(None);
    }
    serde_json::from_str(&read(&path)?).with_context(|| format!("can't parse {}", path.display()))
}

/// Keeps all other lines. The directory may have moved to its host.
fn set_directive(host_directory: &Path, name: &str, value: &str, may_replace: fn(&str) -> bool) -> Result<()> {
    let path = host_directory.join(CONFIG);
    if !path.exists() || is_in_use(host_directory) {
        return Ok(());
    }
    let mut text = String::new();
    for line in read(&path)?.lines() {
        match line.trim().split_once(char::is_whitespace) {
            Some((word, old)) if word.eq_ignore_ascii_case(name) && may_replace(old) => {
                text += &format!("{name} {value}\n")
            }
            _ => text += &format!("{line}\n"),
        }
    }
    replace(&path, &text, Access::Owner)
}
