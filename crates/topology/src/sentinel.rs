//! The view of a Sentinel: SENTINEL MASTERS, SLAVES, SENTINELS and CKQUORUM.

use std::time::Duration;

use quorate_resp::Reply;

use crate::Address;

/// The longest wait for the hello of a Sentinel. Each sends one every 2 s.
pub const HELLO_WAIT: Duration = Duration::from_millis(4500);

/// A replica or another Sentinel, as a Sentinel sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedPeer {
    pub address: Address,
    /// `slave` or `sentinel`, and problems: `s_down`, `o_down`, `disconnected`.
    pub flags: Vec<String>,
}

/// A primary that a Sentinel watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watched {
    /// The name by which clients ask for the primary.
    pub name: String,
    /// The address that clients get.
    pub primary: Address,
    /// `master`, and its state: `s_down`, `o_down`, `failover_in_progress`.
    pub flags: Vec<String>,
    /// The number of Sentinels that must see it down before a failover.
    pub quorum: u64,
    /// The epoch of the failover that made it primary.
    pub epoch: u64,
    pub replicas: Vec<WatchedPeer>,
    /// The other Sentinels that watch it.
    pub sentinels: Vec<WatchedPeer>,
    /// The reason why a failover could not be authorized. None if it could.
    pub refusal: Option<String>,
    /// The ACL of the primary forbids the Sentinel to confirm it.
    pub is_lease_refused: bool,
    /// The explanation of the last failover, in lines. Empty unless the Sentinel is one of ours.
    pub explanation: Vec<String>,
}

impl WatchedPeer {
    /// Reads the reply to SENTINEL SLAVES or SENTINELS.
    pub fn list(reply: &Reply) -> Vec<WatchedPeer> {
        let peer = |entry| Some(WatchedPeer { address: address_of(entry)?, flags: flags_of(entry) });
        reply.items().iter().filter_map(peer).collect()
    }

    /// Whether the Sentinel sees it as down.
    pub fn is_down(&self) -> bool {
        self.flags.iter().any(|flag| flag == "s_down" || flag == "o_down")
    }
}

impl Watched {
    pub fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|other| other == flag)
    }

    /// Reads the reply to SENTINEL MASTERS. The other replies are added later.
    pub fn list(masters: &Reply) -> Vec<Watched> {
        masters.items().iter().filter_map(Watched::read).collect()
    }

    fn read(entry: &Reply) -> Option<Watched> {
        Some(Watched {
            name: entry.field("name")?.text(),
            primary: address_of(entry)?,
            flags: flags_of(entry),
            quorum: number_of(entry, "quorum"),
            epoch: number_of(entry, "config-epoch"),
            replicas: Vec::new(),
            sentinels: Vec::new(),
            refusal: None,
            is_lease_refused: number_of(entry, "lease-refused") > 0,
            explanation: Vec::new(),
        })
    }
}

/// The address in an entry of SENTINEL MASTERS, SLAVES or SENTINELS.
pub(crate) fn address_of(entry: &Reply) -> Option<Address> {
    Address::of(&entry.field("ip")?.text(), &entry.field("port")?.text())
}

pub(crate) fn flags_of(entry: &Reply) -> Vec<String> {
    entry.field("flags").map(|flags| flags.text().split(',').map(str::to_owned).collect()).unwrap_or_default()
}

/// 0 if the field is missing, or no number.
pub(crate) fn number_of(entry: &Reply, name: &str) -> u64 {
    entry.field(name).and_then(|value| value.text().parse().ok()).unwrap_or(0)
}

/// The message by which a Sentinel introduces itself at the servers that it watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    pub sentinel: Address,
    pub id: String,
    /// The name of the primary.
    pub name: String,
    pub primary: Address,
    /// The epoch of the failover that has chosen this primary.
    pub config_epoch: u64,
}

impl Hello {
    pub fn parse(payload: &str) -> Option<Hello> {
        let [host, port, id, _epoch, name, primary_host, primary_port, config_epoch] =
            Vec::from_iter(payload.split(','))[..]
        else {
            return None;
        };
        Some(Hello {
            sentinel: Address::of(host, port)?,
            id: id.to_owned(),
            name: name.to_owned(),
            config_epoch: config_epoch.parse().ok()?,
            primary: Address::of(primary_host, primary_port)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{bulk, list};

    #[test]
    fn both_protocol_versions_are_read() {
        let new = Reply::Map(vec![(bulk("name"), bulk("m")), (bulk("quorum"), Reply::Int(2))]);
        for entry in [&list(&["name m quorum 2 odd"]).items()[0], &new] {
            assert_eq!(
                (entry.field("name"), number_of(entry, "quorum"), entry.field("odd")),
                (Some(&bulk("m")), 2, None)
            );
        }
        assert!(Watched::list(&Reply::Error(b"ERR".to_vec())).is_empty());
    }
}
