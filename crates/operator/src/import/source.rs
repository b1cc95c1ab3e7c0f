//! Finds the servers from which `import` takes keys. It sends only commands that hosted services allow.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use quorate_access::discovery::{self, Entry, read_cluster};
use quorate_access::{Connection, LoginOptions, Target, Variables};
use quorate_tls::Encryption;
use quorate_topology::{Cluster, Member};

use crate::node::CONNECT_TIMEOUT;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct SourceOptions {
    /// Server or cluster to take the keys from.
    #[arg(long, value_name = "TARGET")]
    pub(super) from: Target,
    /// Password for the source (default: the variable QUORATE_FROM_AUTH).
    #[arg(long, value_name = "PASSWORD")]
    from_pass: Option<String>,
    /// As --user, for the source.
    #[arg(long, value_name = "NAME")]
    from_user: Option<String>,
    /// As --tls, for the source.
    #[arg(long)]
    from_tls: bool,
    /// As --cacert, for the source.
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// As --cert, for the source.
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// As --key, for the source.
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
}

/// The first and last slot of each range, by the ID of its owner.
type Owners = BTreeMap<String, Vec<(u16, u16)>>;

pub(super) struct Source {
    /// A single server, or the primaries of a cluster.
    pub(super) servers: Vec<Connection>,
    /// `None` for a single server.
    pub(super) owners: Option<Owners>,
}

fn primaries(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.members.iter().filter(|member| !member.slots.is_empty())
}

fn owners(cluster: &Cluster) -> Owners {
    let ranges = |member: &Member| member.slots.iter().map(|range| (range.first, range.last)).collect();
    primaries(cluster).map(|member| (member.id.clone(), ranges(member))).collect()
}

impl Source {
    pub(super) fn open(options: &SourceOptions) -> Result<Source> {
        let SourceOptions { from, from_pass, from_user, from_tls, from_cacert, from_cert, from_key } = options.clone();
        let encryption =
            Encryption { tls: from_tls, cacert: from_cacert, cert: from_cert, key: from_key, ..Encryption::default() };
        let theirs = LoginOptions { password: from_pass, user: from_user, encryption, ..LoginOptions::default() };
        let login = theirs.login_with(&from, Variables::SOURCE, |_| ())?.with_limit(CONNECT_TIMEOUT);
        let Entry { connection, login } = discovery::enter_as_named(&from, &login)?;
        let mut entry = connection.patient()?;
        if !entry.info("INFO cluster")?.flag("cluster_enabled") {
            return Ok(Source { servers: vec![entry], owners: None });
        }
        let cluster = read_cluster(&mut entry)?;
        let mut servers = Vec::new();
        for primary in primaries(&cluster).filter(|primary| !primary.is_myself()) {
            let address =
                primary.address.as_ref().with_context(|| format!("its node {} has no address", primary.id))?;
            servers.push(Connection::open(address, &login)?.patient()?);
        }
        if primaries(&cluster).any(Member::is_myself) {
            servers.push(entry);
        }
        ensure!(!servers.is_empty(), "it knows no node with slots; name another node of its cluster");
        let mut source = Source { servers, owners: Some(owners(&cluster)) };
        source.require_settled()?;
        Ok(source)
    }

    /// A key that moves between two primaries could escape both scans.
    pub(super) fn require_settled(&mut self) -> Result<()> {
        let Some(expected) = &self.owners else { return Ok(()) };
        for server in &mut self.servers {
            let cluster = read_cluster(server)?;
            ensure!(
                cluster.moving.is_empty() && owners(&cluster) == *expected,
                "slots are changing their owner at {}; wait for the end, and import again with --replace",
                server.address
            );
        }
        Ok(())
    }
}
