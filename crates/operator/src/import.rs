//! `import`: moves or copies the keys of another server or cluster to the nodes that own their slots.

mod source;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_access::{Connection, text};
use quorate_client::Reply;

use self::source::{Source, SourceOptions};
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
    #[command(flatten)]
    source: SourceOptions,
    /// Keep the keys at the source (default: move them, which needs a single server that allows MIGRATE).
    #[arg(long)]
    copy: bool,
    /// Overwrite existing keys in the cluster (default: stop at the first one).
    #[arg(long)]
    replace: bool,
}

/// Carries out `quorate cluster import`.
///
/// # Errors
/// The source can't be used, the cluster lacks one of its databases, or a key is refused. Keys moved by then stay moved.
pub(crate) fn run(cluster: &mut ClusterView, how: &ImportOptions, options: &Options) -> Result<()> {
    let from = &how.source.from;
    let failure = || format!("can't import from {from}");
    let mut source = Source::open(&how.source).with_context(failure)?;
    if let Some(owners) = &source.owners {
        let own = quorate_access::discovery::read_cluster(&mut cluster.members[0].node)?;
        ensure!(owners.keys().all(|id| own.member(id).is_none()), "{}: it is the same cluster", failure());
        ensure!(how.copy, "{}: the keys of a cluster can't be moved; add --copy", failure());
    }
    let mut keys = 0;
    for server in &mut source.servers {
        keys += server.count_keys()? as usize;
        let databases = server.databases()?;
        ensure!(
            from.database.is_none_or(|named| databases.iter().all(|db| *db == named)),
            "{}: the URL names one database, but the import takes all. If you want that, leave the number out",
            failure()
        );
        if let Some(last) = databases.into_iter().max() {
            check_database(cluster, last).with_context(failure)?;
        }
    }
    let verb = if how.copy { "Copying" } else { "Moving" };
    options.announce(format!(">>> {verb} {keys} keys from {from} to the cluster"));
    if options.dry_run {
        return Ok(());
    }
    options.confirm("Do you want to proceed?")?;
    let mut bar = ProgressBar::new(format!("{from}"), keys);
    let mut done = 0;
    for server in &mut source.servers {
        for db in server.databases()? {
            let count = |keys: usize| {
                done += keys;
                bar.at(done, "");
            };
            server.in_database(db, |server| import_database(cluster, server, db, how, count))?;
        }
    }
    drop(bar);
    source.require_settled().context("the copy may lack keys")?;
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
    let options = Vec::from_iter(how.replace.then_some("REPLACE"));
    loop {
        let reply = source.call(&["SCAN", &cursor, "COUNT", &COUNT.to_string()])?;
        let Reply::Array(parts) = reply else { bail!("{from} sends an invalid reply to SCAN") };
        let [next, Reply::Array(found)] = &parts[..] else { bail!("{from} sends an invalid reply to SCAN") };
        let found: Vec<Vec<u8>> = found.iter().map(|key| key.bytes().to_vec()).collect();
        for (target, keys) in by_target(cluster, found)? {
            // Hosted services forbid MIGRATE. But only MIGRATE moves a key without losing a write to it.
            let has_tls = cluster.login.tls.is_some();
            if how.copy {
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
