//! Takes a replica out of a deployment that is no cluster. Otherwise the primary would miss its vote for durable writes, and the
//! Sentinels would report it as down for ever.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_access::{Connection, text};
use quorate_topology::Info;

use crate::log::Log;
use crate::pod::{PRIMARY_NAME, Pod};
use crate::roster::{Component, Roster};
use crate::volume::Volume;

/// The longest wait until the primary no longer lists this replica.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(10);
const ABSENCE_POLL: Duration = Duration::from_millis(200);

/// Does as much as the other pods allow, because this one ends anyway.
pub(crate) fn run(pod: &Pod, own: &mut Connection, roster: Option<&Roster>, log: &mut Log) -> Result<()> {
    let info = own.info("INFO")?;
    match leave_primary(pod, own, &info) {
        Ok(()) => Volume::of_this_pod().mark_as_left()?,
        Err(error) => log.say(format!("The primary may still count this replica: {error:#}")),
    }
    let host = pod.host();
    let port = Component::Server.port().to_string();
    for ip in pod.others(Component::Sentinel, roster).into_iter().flatten() {
        let forget = ["SENTINEL", "FORGET", PRIMARY_NAME, "REPLICA", &host, &port];
        if let Err(error) = pod.connect(ip, Component::Sentinel).and_then(|mut sentinel| sentinel.call(&forget)) {
            log.say(format!("A Sentinel may still know this replica: {error:#}"));
        }
    }
    Ok(())
}

fn leave_primary(pod: &Pod, own: &mut Connection, info: &Info) -> Result<()> {
    ensure!(info.is_linked(), "it has no link");
    let mut primary = pod.primary_of(info)?;
    let host = pod.host();
    if own.has_durable_writes()? {
        primary.call(&["SYNCSET", "RETIRE", &format!("{host}:{}", Component::Server.port())])?;
        await_absence(&mut primary, &["SYNCSET", "INFO"], &host)?;
    }
    // Sentinels find each linked replica again. Without a password, this one stays a replica, but gets no new link.
    own.call(&["CONFIG", "SET", "masterauth", ""])?;
    own.call(&["CLIENT", "KILL", "TYPE", "master"])?;
    await_absence(&mut primary, &["INFO", "replication"], &host)
}

/// Waits until the reply to a request no longer names `host`. Older replies to other clients have arrived then, too.
fn await_absence(primary: &mut Connection, words: &[&str], host: &str) -> Result<()> {
    let deadline = Instant::now() + ABSENCE_TIMEOUT;
    loop {
        let is_named = text(&primary.call(words)?).contains(host);
        sleep(ABSENCE_POLL);
        if !is_named {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{} still names it", words.join(" "));
    }
}
