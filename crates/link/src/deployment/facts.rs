//! Asks one server or Sentinel for its role, and for the others that it knows.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use quorate_client::Reply;
use quorate_journal::Registration;
use quorate_stdx::{Offset, ReplId, Slots};
use quorate_topology::{Address, Cluster, Info, Journal, Watched, part};

use crate::connection::{Access, Connection};
use crate::timing::SILENCE;

pub(crate) struct Facts {
    /// When the server was asked.
    pub(crate) at: Instant,
    /// Never that of a plain port.
    pub(crate) address: Address,
    pub(crate) info: Info,
    /// Its `run_id`.
    pub(crate) process: String,
    /// It has the command JOURNAL. Redis, Valkey and our earlier releases don't.
    pub(crate) is_ours: bool,
    pub(crate) is_primary: bool,
    /// All slots outside of a cluster. In a cluster, its own without those that move key by key.
    pub(crate) slots: Slots,
    /// Its entry for our name.
    pub(crate) registration: Option<Registration>,
    pub(crate) cluster: Option<Cluster>,
    /// Set for a Sentinel.
    pub(crate) watched: Option<Watched>,
    pub(crate) plain: Option<Address>,
    pub(super) others: Vec<Address>,
}

impl Facts {
    /// Its replication ID, and the previous one.
    pub(crate) fn histories(&self) -> [ReplId; 2] {
        let id = |field| self.info.get(field).and_then(|id| ReplId::parse(id.as_bytes())).unwrap_or(ReplId::NONE);
        ["master_replid", "master_replid2"].map(id)
    }

    /// The end of the previous history.
    pub(crate) fn fork(&self) -> Offset {
        Offset(self.info.number("second_repl_offset").saturating_sub(1))
    }

    /// Whether the backup or link with this name has just reported to it.
    pub(crate) fn hears_from(&self, name: &str) -> bool {
        Journal::list(&self.info).iter().any(|it| it.name == name && it.lag.is_some() && it.silence < SILENCE)
    }
}

pub(crate) fn read_cluster(connection: &mut Connection) -> Result<Cluster> {
    Ok(Cluster::read(&connection.call(&["CLUSTER", "NODES"])?, &Reply::Null))
}

/// The slots of which a node has all keys.
pub(crate) fn own_slots(cluster: &Cluster) -> Slots {
    let ranges = cluster.myself().into_iter().flat_map(|member| &member.slots);
    let mut slots = ranges.fold(Slots::none(), |slots, range| slots.and(&Slots::of_range(range.first, range.last)));
    let open = cluster.moving.iter().filter(|open| open.slot < quorate_stdx::SLOTS);
    for open in open {
        let _ = slots.remove(open.slot);
    }
    slots
}

pub(super) struct Observer {
    connection: Connection,
    is_ours: bool,
}

impl Observer {
    /// A plain port hides the roles, so this goes on to its node's normal port.
    pub(super) fn connect(access: &Access, address: &Address) -> Result<Observer> {
        let mut connection = access.connect(address, SILENCE)?;
        let info = Info::read(&connection.call(&["INFO"])?);
        let (plain, listener) = ports(access);
        if info.get(plain).is_some() && info.get(plain) == info.get("tcp_port") {
            let normal = info.get(listener).and_then(|listener| Address::of(&address.host, part(listener, "port")?));
            let Some(normal) = normal else { bail!("{address} is a plain port. Name the server's normal port") };
            connection = access.connect(&normal, SILENCE)?;
        }
        let may_have = info.get("quorate_version").is_some() && info.get("sentinel_masters").is_none();
        Ok(Observer { is_ours: may_have && connection.call_if_known(&["JOURNAL", "HELP"])?.is_some(), connection })
    }

    /// Also delivers the lag and the problem of `name`.
    pub(super) fn look(&mut self, access: &Access, name: &str, report: Option<(Duration, String)>) -> Result<Facts> {
        let connection = &mut self.connection;
        let at = Instant::now();
        let info = Info::read(&connection.call(&["INFO"])?);
        let entry = info.numbered("journal").find(|(_, value)| part(value, "name") == Some(name));
        let registration = entry.and_then(|(_, value)| {
            Some(Registration { kind: part(value, "kind")?.to_owned(), term: part(value, "term")?.parse().ok()? })
        });
        if let Some((lag, problem)) = report.filter(|_| registration.is_some()) {
            connection.ask(&["JOURNAL", "REPORT", name, &lag.as_millis().to_string(), &problem])?;
        }
        let mut cluster = None;
        let mut watched = None;
        let others = if info.get("sentinel_masters").is_some() {
            let Watched { name, primary, .. } = watched.insert(watched_by(connection, access)?);
            let sentinels = Watched::list(&connection.ask(&["SENTINEL", "SENTINELS", name])?);
            sentinels.into_iter().map(|sentinel| sentinel.primary).chain([primary.clone()]).collect()
        } else if info.flag("cluster_enabled") {
            let cluster = cluster.insert(read_cluster(connection)?);
            let members = cluster.members.iter().filter(|member| !member.has("handshake"));
            members.filter_map(|member| member.address.clone()).collect()
        } else {
            let replicas = info.numbered("slave").filter_map(|(_, value)| part(value, "ip").zip(part(value, "port")));
            replicas.filter_map(|(host, port)| Address::of(host, port)).chain(info.primary()).collect()
        };
        Ok(Facts {
            at,
            address: connection.address.clone(),
            process: info.get("run_id").map_or_else(|| connection.address.to_string(), str::to_owned),
            is_ours: self.is_ours,
            is_primary: info.is_primary() && !info.flag("loading"),
            slots: cluster.as_ref().map_or_else(Slots::all, own_slots),
            plain: info.get(ports(access).0).and_then(|port| Address::of(&connection.address.host, port)),
            info,
            registration,
            cluster,
            watched,
            others,
        })
    }
}

/// The fields of INFO with the plain port and the normal one.
fn ports(access: &Access) -> (&'static str, &'static str) {
    if access.tls.is_some() { ("plain_tls_port", "listener2") } else { ("plain_port", "listener0") }
}

fn watched_by(sentinel: &mut Connection, access: &Access) -> Result<Watched> {
    let mut all = Watched::list(&sentinel.call(&["SENTINEL", "MASTERS"])?);
    let names = Vec::from_iter(all.iter().map(|watched| &*watched.name)).join(", ");
    all.retain(|watched| access.master_name.as_ref().is_none_or(|name| *name == watched.name));
    match all.pop().filter(|_| all.is_empty()) {
        Some(watched) => Ok(watched),
        None => bail!("the Sentinel {} watches [{names}]. Choose one with --master-name", sentinel.address),
    }
}
