//! `import`: moves the keys of a server outside the cluster to the nodes that own their slots.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail};
use quorate_access::{Connection, LoginOptions, Target, Variables, discovery, text};
use quorate_client::Reply;

use crate::Options;
use crate::cluster_view::ClusterView;
use crate::moving::migrate_words;
use crate::terminal::ProgressBar;

/// The COUNT of each SCAN.
const COUNT: usize = 100;
const NEEDS_CERTIFICATES: &str =
    "can't move keys over TLS; give the source tls-cluster yes and certificates, or use --copy";

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ImportOptions {
    /// Server to take the keys from.
    #[arg(long, value_name = "TARGET")]
    from: Target,
    /// Keep the keys on that server (default: move them).
    #[arg(long)]
    copy: bool,
    /// Overwrite existing keys in the cluster (default: stop at the first one).
    #[arg(long)]
    replace: bool,
    /// Password for that server (default: the variable QUORATE_FROM_AUTH).
    #[arg(long, value_name = "PASSWORD")]
    from_pass: Option<String>,
    /// User name for that server.
    #[arg(long, value_name = "NAME")]
    from_user: Option<String>,
}

/// Carries out `quorate cluster import`.
///
/// # Errors
/// The server is a cluster node, the cluster lacks one of its databases, or a key is refused. Keys moved by then stay moved.
pub(crate) fn run(cluster: &mut ClusterView, how: &ImportOptions, options: &Options) -> Result<()> {
    // The options for TLS are those of the cluster. For MIGRATE, the server's own configuration decides.
    let theirs =
        LoginOptions { password: how.from_pass.clone(), user: how.from_user.clone(), ..LoginOptions::default() };
    let login = theirs.login_with(&how.from, Variables::SOURCE, |_| ())?.with_limit(crate::node::CONNECT_TIMEOUT);
    let mut source = discovery::enter_as_named(&how.from, &login)?.connection.patient()?;
    let from = source.peer;
    if source.info("INFO cluster")?.flag("cluster_enabled") {
        bail!("can't import from {from}: it is a cluster node");
    }
    let databases = source.databases()?;
    let keys = source.count_keys()? as usize;
    if let Some(last) = databases.iter().max() {
        check_database(cluster, *last).with_context(|| format!("can't import from {from}"))?;
    }
    let verb = if how.copy { "Copying" } else { "Moving" };
    println!(">>> {verb} {keys} keys from {from} to the cluster");
    if options.dry_run {
        return Ok(());
    }
    options.confirm("Do you want to proceed?")?;
    let mut bar = ProgressBar::new(format!("{from}"), keys);
    let mut done = 0;
    for db in databases {
        let count = |keys: usize| {
            done += keys;
            bar.at(done, "");
        };
        source.in_database(db, |source| import_database(cluster, source, db, how, count))?;
    }
    drop(bar);
    println!("[OK] {done} keys {}.", if how.copy { "copied" } else { "moved" });
    Ok(())
}

/// Checks that each primary has a database with this number, before any key moves.
fn check_database(cluster: &mut ClusterView, db: u32) -> Result<()> {
    for primary in cluster.primaries_mut() {
        if primary.node.in_database(db, |_| Ok(())).is_err() {
            bail!(
                "it has keys outside of database 0, and {} lacks database {db}; start all nodes with cluster-databases {}, or \
                 move these keys to database 0",
                primary.address,
                db + 1
            );
        }
    }
    Ok(())
}

/// Sends the keys of the selected database `db`, and reports each batch to `count`.
fn import_database(
    cluster: &mut ClusterView,
    source: &mut Connection,
    db: u32,
    how: &ImportOptions,
    mut count: impl FnMut(usize),
) -> Result<()> {
    let from = source.peer;
    let mut cursor = "0".to_owned();
    let options = Vec::from_iter(how.copy.then_some("COPY").into_iter().chain(how.replace.then_some("REPLACE")));
    loop {
        let reply = source.call(&["SCAN", &cursor, "COUNT", &COUNT.to_string()])?;
        let Reply::Array(parts) = reply else { bail!("{from} sends an invalid reply to SCAN") };
        let [next, Reply::Array(found)] = &parts[..] else { bail!("{from} sends an invalid reply to SCAN") };
        let found: Vec<Vec<u8>> = found.iter().map(|key| key.bytes().to_vec()).collect();
        for (target, keys) in by_target(cluster, found)? {
            // MIGRATE has TLS only if the source has certificates. But only MIGRATE moves a key without losing a write to it.
            let has_tls = cluster.login.tls.is_some();
            if has_tls && how.copy {
                let target = cluster.primaries_mut().find(|it| it.address == target).context("a primary has left")?;
                copy(source, &mut target.node, db, &keys, how)?;
            } else {
                // If a key has expired since SCAN, MIGRATE ignores it.
                let sent = source.call(&migrate_words(target, db, &options, &cluster.login, keys.iter().cloned()));
                sent.map_err(|error| if has_tls { error.context(NEEDS_CERTIFICATES) } else { error })?;
            }
            count(keys.len());
        }
        cursor = text(next);
        if cursor == "0" {
            return Ok(());
        }
    }
}

/// Groups keys by the address of the node that owns their slot.
fn by_target(cluster: &mut ClusterView, keys: Vec<Vec<u8>>) -> Result<BTreeMap<SocketAddr, Vec<Vec<u8>>>> {
    let ask = |key: &Vec<u8>| vec![b"CLUSTER".to_vec(), b"KEYSLOT".to_vec(), key.clone()];
    let requests: Vec<Vec<Vec<u8>>> = keys.iter().map(ask).collect();
    let slots = cluster.members[0].node.call_all(&requests)?;
    let mut targets = BTreeMap::<SocketAddr, Vec<Vec<u8>>>::new();
    for (key, slot) in keys.into_iter().zip(slots) {
        let slot =
            slot.integer().and_then(|slot| u16::try_from(slot).ok()).context("CLUSTER KEYSLOT returns no slot")?;
        let owner =
            cluster.owner(slot).with_context(|| format!("slot {slot} has no owner; run quorate cluster fix"))?;
        targets.entry(owner.address).or_default().push(key);
    }
    Ok(targets)
}

/// Copies keys through this process, with DUMP and RESTORE.
fn copy(
    source: &mut Connection,
    target: &mut Connection,
    db: u32,
    keys: &[Vec<u8>],
    how: &ImportOptions,
) -> Result<()> {
    let reads = keys.iter().flat_map(|key| [&b"DUMP"[..], b"PTTL"].map(|name| vec![name.to_vec(), key.clone()]));
    let replies = source.call_all(&Vec::from_iter(reads))?;
    let mut restores = Vec::new();
    ensure_no_error(source.peer, &replies)?;
    for (key, pair) in keys.iter().zip(replies.chunks(2)) {
        // Other replies mean that the key has expired since SCAN.
        if let [Reply::Bulk(payload), Reply::Int(ttl @ (-1 | 1..))] = pair {
            let words = [&b"RESTORE"[..], key, ttl.max(&0).to_string().as_bytes(), payload].map(<[u8]>::to_vec);
            restores.push(Vec::from_iter(words.into_iter().chain(how.replace.then(|| b"REPLACE".to_vec()))));
        }
    }
    target.in_database(db, |node| ensure_no_error(node.peer, &node.call_all(&restores)?))
}

fn ensure_no_error(node: SocketAddr, replies: &[Reply]) -> Result<()> {
    replies.iter().find_map(Reply::error).map_or(Ok(()), |error| bail!("{node} answers: {error}"))
}
