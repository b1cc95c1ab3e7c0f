//! Translates the configuration for the replication machine.

use std::net::IpAddr;
use std::time::Duration;

use quorate_config::Config;
use quorate_replication::{Addr, Config as Settings, Secret};
use quorate_stdx::ReplId;

use crate::data::forward::login::Credentials;

/// The version that we announce to our primary: the first one of Valkey that has the newest format which we can read. A
/// primary of Valkey chooses the format of its snapshot by this version. To an older one it can't send hash fields that
/// expire, and then it sends no snapshot at all. Redis' primaries ignore the version.
const ANNOUNCED: &str = "9.0.0";

/// `member` is our id in the sync set and that of our shard, if `sync-replication` is on.
pub fn of(config: &Config, member: Option<(ReplId, Option<ReplId>)>) -> Settings {
    let replication = &config.replication;
    let credentials = Credentials::of(config);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let diskless_delay = replication.diskless_sync_delay;
    let accepts_loss = member.is_some() && replication.accepts_loss;
    let announce_ip = match &replication.announce_ip {
        Some(ip) => Some(text(ip.as_bytes())),
        None if member.is_some() => sole_address(config),
        None => None,
    };
    Settings {
        timeout: replication.timeout,
        ping_period: replication.ping_period,
        diskless: replication.diskless_sync,
        diskless_delay: if diskless_delay.is_zero() { None } else { Some(diskless_delay) },
        diskless_max_replicas: replication.diskless_sync_max_replicas as usize,
        backlog_size: replication.backlog_size,
        // The members of a sync set compare their offsets, so these must go on counting.
        backlog_ttl: if member.is_some() { Duration::ZERO } else { replication.backlog_ttl.unwrap_or_default() },
        min_replicas: replication.min_replicas as usize,
        max_lag: replication.max_lag.unwrap_or(Duration::ZERO),
        user: credentials.as_ref().and_then(|own| own.user.as_deref()).map(text),
        password: credentials.as_ref().map(|own| Secret(text(&own.password))),
        port: match replication.announce_port {
            0 if config.tls.replication && config.tls.port > 0 => config.tls.port,
            0 => config.network.port,
            port => port,
        },
        announce_ip,
        version: ANNOUNCED.to_owned(),
        member,
        priority: replication.priority,
        announced: replication.announced,
        append_only: config.append_only.enabled,
        // The others may have gone on without our data. The sync set lets only its leader send a snapshot.
        refuse_empty_primary: replication.refuse_empty_primary != Some(false) && !accepts_loss,
        keeps_refusing: replication.refuse_empty_primary.is_some() || member.is_some(),
        sets_aside: sets_aside(config, member.is_some()),
        planted: None,
    }
}

/// Whether this server saves the writes that its primary lacks. A cache doesn't.
pub fn sets_aside(config: &Config, is_durable: bool) -> bool {
    let may_lose_writes = !is_durable || config.replication.accepts_loss;
    let is_cache = may_lose_writes && !crate::persist::has_files(config);
    config.replication.set_aside && !is_cache
}

/// The only address that this server listens on, if there is just one. The members of a sync set must reach each other, and
/// outgoing connections may come from another address.
fn sole_address(config: &Config) -> Option<String> {
    let [only] = &config.network.bind[..] else { return None };
    let ip: IpAddr = only.to_string().trim_start_matches('-').parse().ok()?;
    (!ip.is_unspecified()).then(|| ip.to_string())
}

/// The primary that `replicaof` names.
pub fn primary(config: &Config) -> Option<Addr> {
    let primary = config.replication.primary.as_ref()?;
    Some(Addr::new(String::from_utf8_lossy(primary.host.as_bytes()), primary.port))
}
