//! The directory for an application's host. It has the addresses, the CA and the passwords, and nothing with which a process could pass
//! for a node.

use std::path::Path;

use anyhow::Result;
use quorate_access::{ADDRESSES, APPLICATION, PROXY_PASSWORD, PROXY_PORT, port_of_host};

use super::directory::{Access, NewDirectory, read, replace};
use super::ports::Ports;
use super::{CONFIG, PASSWORD, Plan};

pub(super) fn update(directory: &Path, plan: &Plan) -> Result<()> {
    let path = directory.join(APPLICATION);
    if path.join(CONFIG).exists() || plan.seeds.iter().any(|host| host.name() == APPLICATION) {
        eprintln!("warning: a host has the name {APPLICATION}, so there is no directory for applications");
        return Ok(());
    }
    if path.exists() {
        return write(directory, &path, plan);
    }
    let new = NewDirectory::begin(&path)?;
    write(directory, new.path(), plan)?;
    new.finish()
}

fn write(directory: &Path, path: &Path, plan: &Plan) -> Result<()> {
    if plan.has_tls {
        replace(&path.join("ca.crt"), &read(&directory.join("ca.crt"))?, Access::All)?;
    }
    replace(&path.join(PASSWORD), &format!("{}\n", plan.password), Access::Owner)?;
    let secret = plan.secret.split_ascii_whitespace().next().unwrap_or_default();
    let of_proxies = quorate_tls::proxy_password(secret.as_bytes());
    replace(&path.join(PROXY_PASSWORD), &format!("{of_proxies}\n"), Access::Owner)?;
    if plan.ports.proxy() != Ports::USUAL.proxy() {
        replace(&path.join(PROXY_PORT), &format!("{}\n", plan.ports.proxy()), Access::All)?;
    }
    // With the scheme, a lost ca.crt is an error, and never sends the password without TLS.
    let scheme = if plan.has_tls { "rediss" } else { "redis" };
    let mut lines = String::new();
    for host in &plan.seeds {
        let port = port_of_host(&directory.join(host.name()), plan.ports.data);
        lines += &format!("{scheme}://{}:{port}\n", host.in_address());
    }
    replace(&path.join(ADDRESSES), &lines, Access::All)
}
