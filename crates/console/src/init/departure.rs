//! Takes hosts out of the directory of a deployment, and finds those that are gone. It deletes no host's files.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use quorate_access::{Connection, LastingError, Login, LoginOptions, Target, discovery};
use quorate_operator::Membership;
use quorate_topology::{Address, Member};

use super::host::Host;
use super::{CONFIG, FEWEST_HOSTS, PLAN, Plan, time_stamp, upkeep};

/// `quorate init --remove`
pub(super) fn remove(directory: &Path, hosts: &[Host]) -> Result<String> {
    let mut listed = Plan::read(directory)?.seeds;
    for host in hosts {
        let name = host.name();
        let own = directory.join(name);
        ensure!(listed.contains(host) || own.join(CONFIG).exists(), "{} has no host {name}", directory.display());
        ensure!(
            !answers(&own),
            "the server of {name} still runs. Run quorate cluster leave {} unless it has left, and then stop it",
            crate::text::shell_path(&own)
        );
    }
    listed.retain(|host| !hosts.contains(host));
    ensure!(listed.len() >= FEWEST_HOSTS, "fewer than {FEWEST_HOSTS} hosts would remain; first add one with --add");
    upkeep::set_hosts(directory, &listed)?;
    let mut text = format!("The hosts are now {}.\n", Vec::from_iter(listed.iter().map(Host::name)).join(", "));
    for host in hosts {
        let own = directory.join(host.name());
        if own.exists() {
            let aside = directory.join(format!("removed-{}-{}", time_stamp(), host.name()));
            std::fs::rename(&own, &aside).with_context(|| format!("can't rename {}", own.display()))?;
            text += &format!("The directory of {} is now {}. ", host.name(), aside.display());
            text += "It may have data, so delete it only when quorate status says healthy.\n";
        }
    }
    let link = directory.join(super::standby::LINK);
    if link.exists() {
        let link = crate::text::shell_path(&link);
        text +=
            &format!("If the link ran there, copy its directory to another host, and run: quorate link serve {link}\n");
    }
    Ok(text)
}

/// Records a change that `quorate cluster` has made. `path` has named the deployment; it need not be in a directory of `quorate init`.
///
/// # Errors
/// The directory can't be read or written.
pub fn record_membership(path: &Path, host: &str, membership: Membership) -> Result<()> {
    let path = std::path::absolute(path)?;
    // The longest form is DIRECTORY/HOST/quorate.conf.
    let Some(directory) = path.ancestors().take(3).find(|directory| directory.join(PLAN).exists()) else {
        return Ok(());
    };
    // The config file of a host without a name doesn't tell its address.
    let of_path = path.strip_prefix(directory)?.iter().next().and_then(|name| name.to_str());
    let name = if membership == Membership::Stays { of_path.unwrap_or(host) } else { host };
    let Ok(host) = Host::parse(name) else { return Ok(()) };
    let Plan { seeds: mut hosts, password, .. } = Plan::read(directory)?;
    match (membership, hosts.contains(&host)) {
        (Membership::HasLeft, true) if hosts.len() > FEWEST_HOSTS => hosts.retain(|other| *other != host),
        (Membership::Stays, false) if directory.join(host.name()).exists() => {
            upkeep::set_password(directory, std::slice::from_ref(&host), &password)?;
            hosts.push(host);
        }
        _ => return Ok(()),
    }
    upkeep::set_hosts(directory, &hosts)
}

/// The hosts that don't answer, and that the running cluster doesn't know. Empty if the cluster can't tell.
pub(super) fn gone(directory: &Path, hosts: &[Host]) -> Vec<Host> {
    let Ok(members) = members(directory) else { return Vec::new() };
    // A node that fits no host may be any of them, for example behind NAT.
    if !members.iter().all(|member| hosts.iter().any(|host| is_at(member, host))) {
        return Vec::new();
    }
    let unknown = hosts.iter().filter(|host| !members.iter().any(|member| is_at(member, host)));
    unknown.filter(|host| !answers(&directory.join(host.name()))).cloned().collect()
}

fn members(directory: &Path) -> Result<Vec<Member>> {
    let target = Target::read(directory)?;
    let mut node = discovery::enter(&target, &LoginOptions::default().login(&target)?)?.connection;
    ensure!(node.info("CLUSTER INFO")?.says("cluster_state", "ok"), "the node's view may be outdated");
    let mut members = discovery::read_cluster(&mut node)?.members;
    members.retain(|member| !member.has("handshake"));
    Ok(members)
}

fn is_at(member: &Member, host: &Host) -> bool {
    let is_its_address = |address: &Address| address.host == host.name();
    member.hostname.as_deref() == Some(host.name()) || member.address.as_ref().is_some_and(is_its_address)
}

/// Whether the server of DIRECTORY/HOST runs.
fn answers(host_directory: &Path) -> bool {
    let Ok(target) = Target::read(host_directory) else { return false };
    LoginOptions::default().login(&target).is_ok_and(|login| answers_at(&target.addresses[0], &login))
}

/// A refused login is an answer, too: a host that has left misses later passwords.
fn answers_at(address: &Address, login: &Login) -> bool {
    Connection::open(address, login).err().is_none_or(|error| error.is::<LastingError>())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[test]
    fn a_server_that_refuses_the_login_still_runs() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().into();
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            while socket.read(&mut [0; 512]).is_ok_and(|count| count > 0) {
                socket.write_all(b"-WRONGPASS invalid username-password pair\r\n").unwrap();
            }
        });
        let login = Login { passwords: vec!["new".into()], ..Login::default() };
        assert!(answers_at(&address, &login.with_limit(std::time::Duration::from_secs(60))));
    }
}
