//! `quorate init --from`: a new deployment that begins with the data in copied directories.
//!
//! It only reads these directories. The first hosts get the data of one shard each, and the others begin as their empty replicas. So no
//! vote, ID, address or secret of the original comes along.

use std::cmp::Reverse;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use quorate_cluster::{DataOrigin, NodeFlags, NodesConf};
use quorate_config::{Config, directives};
use quorate_formats::aof::Manifest;
use quorate_stdx::{Merit, Order, Slots, best_copy, file};

use super::directory::{Access, create, read};
use super::host::Host;
use super::log_end::LogEnd;
use super::{audit, random_word, users};

/// The server gives the data a new lineage when it finds this file.
const NEW_DATASET: &str = "new-dataset";

/// A copied directory.
pub(super) struct Source {
    path: PathBuf,
    shard: Shard,
    end: LogEnd,
    /// No server starts in the directory while these files are open.
    _locks: Vec<File>,
}

/// The shard of a directory, as its nodes.conf has it.
struct Shard {
    slots: Slots,
    epoch: u64,
    is_replica: bool,
    cluster: Option<String>,
    /// The slots of other shards whose keys are left over here.
    dirty: Slots,
}

/// Returns one directory for each shard: the best by the order of copies, or else the longest under the latest primary.
pub(super) fn choose(paths: &[PathBuf], hosts: usize) -> Result<Vec<Source>> {
    ensure!(
        paths.len() == 1 || !paths.iter().any(|path| path.is_file()),
        "a snapshot must be the only source; add further keys with quorate cluster import"
    );
    let mut sources = Vec::new();
    for path in paths {
        sources.push(Source::open(path).with_context(|| format!("can't use {}", path.display()))?);
    }
    sources.sort_by_key(|source| (Reverse(source.shard.epoch), source.shard.is_replica));
    let is_one_cluster = sources.windows(2).all(|pair| pair[0].shard.cluster == pair[1].shard.cluster);
    ensure!(is_one_cluster, "the directories belong to different deployments; name those of one");
    let mut chosen: Vec<Source> = Vec::new();
    let mut missing = Slots::all();
    sources.retain(|source| !source.shard.slots.is_empty());
    while let Some(index) = best_of_first_shard(&sources) {
        let source = sources.remove(index);
        let slots = &source.shard.slots;
        sources.retain(|other| other.shard.slots != *slots);
        ensure!(slots.are_in(&missing), "slots have moved between the copies; copy all shards again while none move");
        missing = missing.without(slots);
        chosen.push(source);
    }
    ensure!(
        missing.is_empty(),
        "no directory has the slots {}; add a copy of each shard to --from",
        missing.to_words(" ")
    );
    let needed = chosen.len() * super::FEWEST_HOSTS;
    ensure!(hosts >= needed, "the copies have {} shards; name at least {needed} hosts", chosen.len());
    Ok(chosen)
}

/// The index of the best copy of the first source's shard. That source must have the latest epoch.
fn best_of_first_shard(sources: &[Source]) -> Option<usize> {
    let latest = &sources.first()?.shard;
    let copies = Vec::from_iter((0..sources.len()).filter(|index| sources[*index].shard.slots == latest.slots));
    let is_ahead =
        |one: usize, other: usize| sources[one].end.holding().order(&sources[other].end.holding()) == Order::Ahead;
    let merit = |index: usize| Merit {
        // Only a load would tell.
        has_keys: true,
        is_current: sources[index].shard.epoch == latest.epoch,
        offset: sources[index].end.offset().redis_rank(),
    };
    best_copy(&copies, is_ahead, merit)
}

/// With other directives, the servers would not find the files of [`write`], and would start empty.
pub(super) fn require_usual_files(config: &Config) -> Result<()> {
    for (name, usual) in [
        ("appendonly", "yes"),
        ("appenddirname", "appendonlydir"),
        ("appendfilename", "appendonly.aof"),
        ("cluster-config-file", "nodes.conf"),
    ] {
        let spec = directives::find(name.as_bytes()).expect("it is a directive");
        ensure!(spec.get(config) == usual.as_bytes(), "--from needs '{name} {usual}'; leave that --set out");
    }
    Ok(())
}

/// Adds the data and a nodes.conf to the hosts' directories in `site`. The nodes find each other's addresses through their seeds.
pub(super) fn write(site: &Path, hosts: &[Host], sources: &[Source], databases: u32) -> Result<()> {
    let ids = Vec::from_iter(hosts.iter().map(|_| random_word()));
    let cluster = format!("{:016x}", rand::random::<u64>().max(1));
    let settings = if sources[0].path.is_dir() { users::settings_from(&sources[0].path)? } else { None };
    for (own, host) in hosts.iter().enumerate() {
        let mut text = String::new();
        for (index, id) in ids.iter().enumerate() {
            let shard = index % sources.len();
            let epoch = shard + 1;
            let flag = if index == own { "myself" } else { "noaddr" };
            let line = match sources.get(index) {
                Some(source) => format!("master - 0 0 {epoch} disconnected {}", source.shard.slots.to_words(" ")),
                None => format!("slave {} 0 0 {epoch} disconnected", ids[shard]),
            };
            text += &format!("{id} :0@0 {flag},{line}\n");
        }
        text +=
            &format!("vars currentEpoch {} lastVoteEpoch 0 cluster {cluster} seats {}", sources.len(), ids.join(","));
        let directory = site.join(host.name());
        if let Some(source) = sources.get(own) {
            source
                .copy_data(&directory, databases)
                .with_context(|| format!("can't take the data of {}", source.path.display()))?;
            if !source.shard.dirty.is_empty() {
                text += &format!(" dirty {}", source.shard.dirty.to_words(","));
            }
        }
        if let Some(settings) = &settings {
            create(&directory.join(users::SHARED_SETTINGS), settings, Access::Owner)?;
        }
        create(&directory.join("nodes.conf"), &format!("{text}\n"), Access::All)?;
        file::sync_directory(&directory)?;
    }
    Ok(())
}

pub(super) fn summary(hosts: &[Host], sources: &[Source]) -> String {
    let mut text = String::new();
    for (host, source) in hosts.iter().zip(sources) {
        text += &format!("{} has the data of {}.\n", host.name(), source.path.display());
    }
    text + "The sources are unchanged. The users of a directory are taken over, except default, but not its settings.\n\
            When the store is healthy, delete nodes.conf, new-dataset and appendonlydir from the host directories that you keep \
            as spares.\n\
            Otherwise a host that has lost its disk would return with the first data.\n"
}

impl Source {
    fn open(path: &Path) -> Result<Source> {
        if path.is_file() {
            let shard = Shard { slots: Slots::all(), epoch: 0, is_replica: false, cluster: None, dirty: Slots::none() };
            return Ok(Source { path: path.to_owned(), shard, end: LogEnd::default(), _locks: Vec::new() });
        }
        let mut locks = Vec::new();
        let mut shard = None;
        // `cluster-config-file` may have any name.
        for conf in files_ending_in(path, "conf")? {
            let file = File::open(&conf).with_context(|| format!("can't read {}", conf.display()))?;
            if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
                bail!("a server runs in this directory. Stop it, or name a snapshot of its volume");
            }
            locks.push(file);
            let text = read(&conf).unwrap_or_default();
            if text.contains("\nvars currentEpoch ") {
                ensure!(shard.is_none(), "it has the files of several nodes; keep those of one");
                let parsed =
                    NodesConf::parse(text.as_bytes()).with_context(|| format!("{} is damaged", conf.display()))?;
                shard = parsed.as_ref().map(Shard::of_node).transpose()?;
            }
        }
        let shard = match shard {
            Some(shard) => shard,
            None => {
                let votes = read(&path.join("sync-set.conf"));
                Shard::of_member(&votes.context(
                    "it is no directory of a node, or of a server with sync-replication. For Redis, name its dump.rdb",
                )?)
            }
        };
        Ok(Source { path: path.to_owned(), shard, end: end_of_log(path).unwrap_or_default(), _locks: locks })
    }

    /// Copies the append-only file. Without one, the snapshot becomes its base.
    fn copy_data(&self, host_directory: &Path, databases: u32) -> Result<()> {
        let is_snapshot = self.path.is_file();
        let manifests = if is_snapshot { Vec::new() } else { manifests_in(&self.path)? };
        let snapshots = if is_snapshot { vec![self.path.clone()] } else { files_ending_in(&self.path, "rdb")? };
        let (mut manifest, beside) = match (&manifests[..], &snapshots[..]) {
            ([path], _) => (Manifest::parse(&file::read_text(path)?)?, path),
            ([], [path]) => (Manifest::of_old_file(path.file_name().unwrap_or_default().as_encoded_bytes()), path),
            ([], []) => bail!("it has no data files, as in a cache. Leave --from out"),
            _ => bail!("it has several append-only files or snapshots; keep only the right one"),
        };
        manifest.history.clear();
        if manifests.is_empty() {
            super::snapshot::check(beside, databases)?;
        } else {
            audit::check(&manifest, beside, databases)?;
        }
        let target = host_directory.join("appendonlydir");
        fs::create_dir(&target)?;
        for part in manifest.parts() {
            let name = &*String::from_utf8_lossy(&part.name);
            fs::copy(beside.with_file_name(name), target.join(name))
                .and_then(|_| File::open(target.join(name))?.sync_all())
                .with_context(|| format!("can't copy {name}"))?;
        }
        create(&target.join("appendonly.aof.manifest"), &String::from_utf8_lossy(&manifest.to_bytes()), Access::All)?;
        file::sync_directory(&target)?;
        create(&host_directory.join(NEW_DATASET), "", Access::All)
    }
}

impl Shard {
    fn of_node(conf: &NodesConf) -> Result<Shard> {
        let own =
            conf.nodes.iter().find(|node| node.flags.any(NodeFlags::MYSELF)).expect("a valid file names its own node");
        ensure!(
            own.migrating.is_empty() && own.importing.is_empty(),
            "its slots were moving; copy it again while none move"
        );
        let primary = conf.nodes.iter().find(|node| Some(node.id) == own.primary).unwrap_or(own);
        let has_synced = conf.data != DataOrigin::OtherShard;
        Ok(Shard {
            slots: if has_synced { primary.slots.clone() } else { Slots::none() },
            epoch: primary.config_epoch.0,
            is_replica: primary.id != own.id,
            cluster: conf.cluster.map(|id| id.to_string()),
            dirty: conf.dirty.clone(),
        })
    }

    /// A member of a sync set without a cluster has all slots. Its last vote names the term and the leader.
    fn of_member(votes: &str) -> Shard {
        let words_after = |start: &str| {
            let rest = votes.lines().find_map(|line| line.strip_prefix(start));
            rest.unwrap_or_default().split_whitespace()
        };
        let id = words_after("data ").next().unwrap_or_default();
        let mut vote = words_after(&format!("vote {id} "));
        let epoch = vote.next().and_then(|term| term.parse().ok()).unwrap_or(0);
        let is_replica = vote.next() != words_after("member ").next();
        Shard { slots: Slots::all(), epoch, is_replica, cluster: Some(id.to_owned()), dirty: Slots::none() }
    }
}

fn manifests_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut manifests = Vec::new();
    for entry in fs::read_dir(directory)? {
        // Most entries are no directories.
        manifests.extend(files_ending_in(&entry?.path(), "manifest").unwrap_or_default());
    }
    Ok(manifests)
}

fn end_of_log(directory: &Path) -> Option<LogEnd> {
    LogEnd::read(&manifests_in(directory).ok()?.pop()?)
}

fn files_ending_in(directory: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let is_unfinished = entry.file_name().to_string_lossy().starts_with("temp-");
        if entry.path().extension().is_some_and(|own| own == extension) && !is_unfinished {
            found.push(entry.path());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Lineage, Offset, ReplId, Term, TermRecord};

    use super::*;

    #[test]
    fn the_longer_log_of_a_deposed_primary_loses_although_it_has_voted_since() {
        let place = tempfile::tempdir().unwrap();
        let [shard, old, new] = b"abc".map(|digit| ReplId::parse(&[digit; 40]).unwrap());
        let copy = |member: &str, branch: ReplId, number: u64, writes: usize| {
            let mut lineage = Lineage::of_file(None, Some((shard, Offset(10))), true);
            lineage.begin(branch, Offset(10));
            lineage.record_term(TermRecord { term: Term { shard, number }, branch });
            let mut log = Vec::new();
            quorate_formats::aof::write_position(&mut log, (branch, Offset(10)), &lineage);
            log.extend(b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n".repeat(writes));
            let path = place.path().join(member);
            fs::create_dir_all(path.join("log")).unwrap();
            fs::write(path.join("sync-set.conf"), format!("member {member}\ndata shard\nvote shard 2 successor\n"))
                .unwrap();
            fs::write(path.join("log/a.manifest"), "file a.1.incr.aof seq 1 type i\n").unwrap();
            fs::write(path.join("log/a.1.incr.aof"), log).unwrap();
            path
        };
        let paths = [copy("deposed", old, 1, 5), copy("successor", new, 2, 1)];
        assert_eq!(choose(&paths, 3).unwrap()[0].path, paths[1]);
    }

    #[test]
    fn a_directory_is_refused_if_its_node_could_not_read_its_nodes_conf() {
        let place = tempfile::tempdir().unwrap();
        let [own, primary] = ["a", "b"].map(|digit| digit.repeat(40));
        let open = |own_slots: &str, vars: &str| {
            let text = format!(
                "{own} :0@0 myself,slave {primary} 0 0 1 connected{own_slots}\n\
                 {primary} :0@0 master - 0 0 7 connected 0-99\n\
                 vars currentEpoch 7 {vars}\n"
            );
            fs::write(place.path().join("nodes.conf"), text).unwrap();
            Source::open(place.path()).map(|source| source.shard).map_err(|error| format!("{error:#}"))
        };
        let shard = open("", "lastVoteEpoch 0 dirty 100-101,200").unwrap();
        assert_eq!((shard.slots, shard.epoch, shard.is_replica), (Slots::of_range(0, 99), 7, true));
        assert_eq!(shard.dirty.to_words(","), "100-101,200");
        assert!(open("", "lastVoteEpoch 0 data other-shard").unwrap().slots.is_empty());
        assert!(open("", "lastVoteEpoch 0 dirty 99999").is_err_and(|error| error.contains("is damaged: line 3")));
        let moving = open(&format!(" [5-<-{primary}]"), "lastVoteEpoch 0");
        assert!(moving.is_err_and(|error| error.contains("were moving")));
    }

    #[test]
    fn a_replica_with_a_longer_log_outranks_its_primary() {
        let place = tempfile::tempdir().unwrap();
        let copy = |member: &str, end: u64| {
            let path = place.path().join(member);
            fs::create_dir_all(path.join("log")).unwrap();
            fs::write(path.join("sync-set.conf"), format!("member {member}\ndata shard\nvote shard 1 primary\n"))
                .unwrap();
            fs::write(path.join("log/a.manifest"), "file a.1.incr.aof seq 1 type i\n").unwrap();
            fs::write(path.join("log/a.1.incr.aof"), format!("#REPL:{}:{end}\r\n", "a".repeat(40))).unwrap();
            path
        };
        let paths = [copy("primary", 10), copy("replica", 20)];
        assert_eq!(choose(&paths, 3).unwrap()[0].path, paths[1]);
    }
}
