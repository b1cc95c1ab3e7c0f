//! The self-description of a node, read from its answers.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_resp::Reply;

use crate::Address;
use crate::activity::{Totals, Work};
use crate::cluster::{Cluster, MOST_TEXTS, Member};
use crate::info::{Info, part};
use crate::journal::{Journal, ReadOnly};
use crate::kind::{Finding, Kind};
use crate::neighbours::{self, Neighbours};
use crate::proxy::Proxy;
use crate::question::Question;
use crate::reach::Reach;
use crate::recovery::Copy;
use crate::refusal::{Limit, Refusal};
use crate::sentinel::{Watched, WatchedPeer};

/// The program that a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Make {
    Quorate,
    /// Redis, or a program that INFO doesn't tell apart from it.
    Redis,
    Valkey,
}

/// The kind of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// A server with data, outside of a cluster.
    Server,
    /// A server with data, in cluster mode.
    ClusterNode,
    Sentinel,
}

/// A replica as its primary sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// The address that the replica announces.
    pub address: Address,
    /// `online`, or a step of the full sync, such as `wait_bgsave`.
    pub state: String,
    /// The acknowledged replication offset, in bytes.
    pub offset: u64,
    /// Seconds since the last acknowledgement.
    pub lag: u64,
}

/// The role of a node in replication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    Primary,
    Replica {
        /// The address of its primary.
        of: Address,
        /// Whether the link to the primary is up, and the replica receives the stream.
        is_linked: bool,
        /// Whether a full sync is running.
        is_syncing: bool,
        /// Seconds since the link broke; 0 if it never was up.
        down_for: u64,
    },
    /// A Sentinel has no data, so it has no role in replication.
    Sentinel,
}

impl Role {
    /// The word in reports and JSON.
    pub fn word(&self) -> &'static str {
        match self {
            Role::Primary => "primary",
            Role::Replica { .. } => "replica",
            Role::Sentinel => "sentinel",
        }
    }
}

/// The current load of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Load {
    /// Commands of clients per second, without those that other nodes send to move slots or to replicate. In the first second, and if
    /// the server doesn't measure durations, all commands count.
    pub ops: u64,
    /// Received bytes per second.
    pub input: u64,
    /// Sent bytes per second.
    pub output: u64,
    /// Connected clients.
    pub clients: u64,
    /// The proxies that have a link to it, and those of their clients that have used it.
    pub proxies: u64,
    pub proxy_clients: u64,
    /// Clients that wait in a blocking command.
    pub blocked: u64,
    /// Used memory in bytes, as `maxmemory` counts it.
    pub memory: u64,
    /// `maxmemory` in bytes; 0 is no limit.
    pub max_memory: u64,
    /// The size of the disk with its append-only file, in bytes; 0 if that is unknown.
    pub disk_total: u64,
    /// Free bytes on that disk.
    pub disk_free: u64,
    /// Keys in all databases.
    pub keys: u64,
    /// Evicted keys since the start.
    pub evicted: u64,
}

/// The planned operations of a Quorate server since its start, and the clients that have noticed them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Planned {
    /// Failovers and shutdowns for which writes had to wait.
    pub operations: u64,
    /// Requests that had to wait.
    pub waited: u64,
    /// Clients that went to the new primary when they were told.
    pub moved: u64,
    /// Clients that were relayed to the new primary.
    pub relayed: u64,
    /// Clients that could not be relayed.
    pub refused: u64,
}

/// The self-description of a node.
#[derive(Debug, Clone, PartialEq)]
pub struct Facts {
    /// The ID of the process, which changes with each start.
    pub run_id: String,
    pub make: Make,
    /// The version of the program; `?` if it is unknown.
    pub version: String,
    pub part: Part,
    pub role: Role,
    /// Seconds since the start.
    pub uptime: u64,
    /// The replication ID of its data.
    pub history: String,
    /// The previous replication ID, which a promotion has replaced.
    pub continues: String,
    /// The replication offset of its data, in bytes.
    pub offset: u64,
    /// The connected replicas.
    pub replicas: Vec<Attached>,
    pub load: Load,
    /// Its client port without TLS, and with TLS. 0 means that there is none.
    pub plain_ports: [u16; 2],
    pub planned: Planned,
    pub totals: Totals,
    /// The work of the last one or two seconds. None in the first second.
    pub recent: Option<Work>,
    /// Problems that the node itself reports.
    pub complaints: Vec<Finding>,
    /// Conditions that the node reports, but that an operator may have intended.
    pub warnings: Vec<String>,
    /// `availability-zone`
    pub zone: Option<String>,
    /// `machine-name`
    pub machine: Option<String>,
    /// The reason for which a primary takes no writes. None if it takes writes, or is no primary.
    pub refusal: Option<Refusal>,
    /// The servers that must have a write before its client gets the reply. None without `sync-replication`, and for a
    /// replica.
    pub sync_members: Option<u64>,
    /// The addresses of these servers. Empty for a primary before 0.3.0.
    pub sync_set: Vec<Address>,
    /// The other voters of a primary's sync set. Empty for a host of an earlier release.
    pub sync_witnesses: Vec<Address>,
    /// The members of the sync set that are silent, so that writes wait for them.
    pub sync_lagging: u64,
    /// The mean wait of replies for the sync set in the last second, in microseconds.
    pub reply_delay: Option<u64>,
    /// The present time of an fsync. `None` unless writes wait for it.
    pub fsync: Option<Duration>,
    /// It is at `maxclients`, its certificate has expired, or its client port can't serve.
    pub turns_clients_away: bool,
    /// A primary of a cluster lets writes wait, because it may be cut off.
    pub holds_writes: bool,
    /// It pauses writes until a replica has taken over.
    pub is_handing_over: bool,
    /// The limit at which a primary rejects writes.
    pub limit: Option<Limit>,
    /// Why its sync set holds writes back, or would after one more failure. It is among the complaints, too.
    pub sync_obstacle: Option<String>,
    /// It runs with `sync-replication`.
    pub is_durable: bool,
    pub copy: Copy,
    pub reach: Reach,
    /// The backups and links that it expects.
    pub journals: Vec<Journal>,
    /// The proxies that have a link to it. Empty for a host of 0.4.0.
    pub proxies: Vec<Proxy>,
    pub read_only: Option<ReadOnly>,
    /// Subscribers to the hellos of Sentinels. Most of them are Sentinels.
    pub listeners: u64,
    /// The primaries that a Sentinel watches. Empty for a server.
    pub watched: Vec<Watched>,
    /// The cluster as this node sees it. None outside of a cluster.
    pub cluster: Option<Cluster>,
}

pub(crate) const LOADS: &str = "is loading its dataset";
pub(crate) const MAXCLIENTS: &str = "it refuses new applications at maxclients";
const NEARLY_FULL: &str =
    "it uses more than 90 % of maxmemory, and evicts no keys. Delete keys, raise maxmemory, or add a shard";
const OVERCOMMITTED: &str =
    "its maxmemory exceeds 80 % of memory-limit, so it may be killed. Lower maxmemory, or give it more memory";

/// The answers of one round.
pub(crate) type Answers = BTreeMap<Question, Reply>;

/// The maximum number of entries that are read from one list. It is enough for any real deployment, and limits the memory that a
/// hostile answer can take.
pub(crate) const LONGEST_LIST: usize = 1000;

impl Facts {
    /// Reads the answers of one round. None if INFO has no known role: then the node is neither a server nor a Sentinel.
    pub(crate) fn read(answers: &Answers) -> Option<Facts> {
        let info = Info::read(answers.get(&Question::Info)?);
        let part = part_of(&info)?;
        let role = match part {
            Part::Sentinel => Role::Sentinel,
            Part::Server | Part::ClusterNode => role(&info)?,
        };
        Some(Facts {
            run_id: info.get("run_id").unwrap_or_default().to_owned(),
            make: make(&info),
            version: version(&info).to_owned(),
            part,
            uptime: info.number("uptime_in_seconds"),
            history: info.get("master_replid").unwrap_or_default().to_owned(),
            continues: info.get("master_replid2").unwrap_or_default().to_owned(),
            offset: info.offset(),
            replicas: info.numbered("slave").filter_map(|(_, value)| attached(value)).take(LONGEST_LIST).collect(),
            load: load(&info),
            plain_ports: ["plain_port", "plain_tls_port"].map(|field| u16::try_from(info.number(field)).unwrap_or(0)),
            planned: planned(&info),
            totals: Totals::read(&info, answers.get(&Question::Durations)),
            recent: None,
            complaints: complaints(&info),
            warnings: warnings(&info),
            zone: info.get("availability_zone").filter(|zone| !zone.is_empty()).map(str::to_owned),
            machine: info.get("machine_name").map(str::to_owned),
            refusal: Refusal::of(&info).or_else(|| said_misconf(answers).then_some(Refusal::CannotSave)),
            is_durable: info.get("sync_repl_wait_reason").is_some(),
            sync_lagging: info.number("sync_repl_lagging_members"),
            sync_members: info.get("sync_repl_members").map(|_| info.number("sync_repl_members")),
            sync_set: sync_set(&info),
            sync_witnesses: addresses(&info, "sync_repl_witness"),
            reply_delay: info.parsed("sync_repl_recent_wait_usec").filter(|micros| *micros > 0),
            fsync: info.parsed("aof_recent_fsync_usec").map(Duration::from_micros),
            turns_clients_away: info.flag("maxclients_reached")
                || info.get("plain_obstacle").is_some()
                || certificate_lasts(&info) == Some(0),
            holds_writes: info.flag("unreplicated_writes_held"),
            is_handing_over: info.says("paused_reason", "failover_in_progress"),
            limit: Limit::of(&info),
            sync_obstacle: info.get("sync_repl_obstacle").map(str::to_owned),
            copy: Copy::read(&info),
            reach: Reach::of(&info),
            journals: Journal::list(&info),
            proxies: Proxy::list(&info),
            read_only: ReadOnly::of(&info),
            listeners: listeners(answers),
            watched: if part == Part::Sentinel { watched(answers) } else { Vec::new() },
            cluster: (part == Part::ClusterNode).then(|| {
                let get = |question| answers.get(&question).unwrap_or(&Reply::Null);
                Cluster::read(get(Question::ClusterNodes), get(Question::ClusterInfo)).with_info(&info)
            }),
            role,
        })
    }

    /// All questions for the node, including those that the answers so far have led to.
    pub(crate) fn wanted(answers: &Answers) -> Vec<Question> {
        let mut wanted = vec![Question::Info];
        let Some(info) = answers.get(&Question::Info).map(Info::read) else { return wanted };
        let has_failed = |field: &&str| info.says(field, "err");
        // Redis' INFO doesn't tell whether the server also refuses writes. That depends on its configuration.
        if ["rdb_last_bgsave_status", "aof_last_write_status"].iter().any(has_failed) {
            wanted.push(Question::Ping);
        }
        wanted.extend(Neighbours::question(&info));
        match part_of(&info) {
            None => {}
            Some(Part::Server) => wanted.extend([Question::Listeners, Question::Durations]),
            Some(Part::ClusterNode) => {
                wanted.extend([Question::ClusterInfo, Question::Durations]);
            }
            Some(Part::Sentinel) => {
                let masters = answers.get(&Question::SentinelMasters).map(Watched::list).unwrap_or_default();
                let is_ours = make(&info) == Make::Quorate;
                for Watched { name, .. } in masters.into_iter().take(LONGEST_LIST) {
                    wanted.extend([
                        Question::SentinelReplicas(name.clone()),
                        Question::SentinelSentinels(name.clone()),
                        Question::SentinelQuorum(name.clone()),
                    ]);
                    if is_ours {
                        wanted.push(Question::SentinelExplain(name));
                    }
                }
            }
        }
        wanted
    }

    /// Calls `ask` until all questions are answered. Returns the node's INFO and its facts. None if `ask` returns None, or if the
    /// answers can't be read.
    pub fn ask(mut ask: impl FnMut(&[Question]) -> Option<Vec<Reply>>) -> Option<(Info, Facts)> {
        let mut answers = Answers::new();
        loop {
            let mut missing = Facts::wanted(&answers);
            missing.retain(|question| !answers.contains_key(question));
            if missing.is_empty() {
                return Some((Info::read(answers.get(&Question::Info)?), Facts::read(&answers)?));
            }
            let replies = ask(&missing)?;
            if replies.len() != missing.len() {
                return None;
            }
            answers.extend(missing.into_iter().zip(replies));
        }
    }

    /// The addresses of all other nodes that this one reports.
    pub fn named(&self) -> Vec<&Address> {
        let mut named = Vec::from_iter(neighbours::of_server(self.primary(), &self.replicas));
        named.extend(neighbours::of_sentinel(&self.watched));
        named.extend(self.cluster.iter().flat_map(neighbours::of_cluster));
        named
    }

    /// The mean wait of replies for the sync set, in microseconds: as we have measured it, or else as the server has.
    pub fn recent_reply_delay(&self) -> Option<u64> {
        self.recent.map_or(self.reply_delay, |work| work.reply_delay())
    }

    pub fn is_primary(&self) -> bool {
        self.role == Role::Primary
    }

    /// Whether the node is a server for data, not a Sentinel.
    pub fn holds_data(&self) -> bool {
        self.part != Part::Sentinel
    }

    /// Whether its `cluster-join` leads to another cluster.
    pub(crate) fn has_second_cluster(&self) -> bool {
        self.complaint_beginning("shares cluster-join").is_some()
    }

    /// Released servers report the problems of their cluster only as texts.
    pub(crate) fn complaint_beginning(&self, words: &str) -> Option<&Finding> {
        self.complaints.iter().find(|complaint| complaint.text.starts_with(words))
    }

    /// A cluster node's own line of CLUSTER NODES.
    pub fn myself(&self) -> Option<&Member> {
        self.cluster.as_ref()?.myself()
    }

    /// The address of its primary. None if it is not a replica.
    pub fn primary(&self) -> Option<&Address> {
        match &self.role {
            Role::Replica { of, .. } => Some(of),
            Role::Primary | Role::Sentinel => None,
        }
    }
}

pub(crate) fn part_of(info: &Info) -> Option<Part> {
    match info.get("redis_mode").or(info.get("server_mode")) {
        Some("sentinel") => Some(Part::Sentinel),
        Some("cluster") => Some(Part::ClusterNode),
        Some(_) => Some(Part::Server),
        None => info.get("role").map(|_| Part::Server),
    }
}

fn make(info: &Info) -> Make {
    if info.get("quorate_version").is_some() {
        Make::Quorate
    } else if info.get("valkey_version").is_some() || info.get("server_name") == Some("valkey") {
        Make::Valkey
    } else {
        Make::Redis
    }
}

fn version(info: &Info) -> &str {
    let version = info.get("quorate_version").or(info.get("valkey_version")).or(info.get("redis_version"));
    version.unwrap_or("?")
}

fn role(info: &Info) -> Option<Role> {
    match info.get("role")? {
        "master" | "primary" => Some(Role::Primary),
        "slave" | "replica" => Some(Role::Replica {
            of: info.primary()?,
            is_linked: info.is_linked(),
            is_syncing: info.flag("master_sync_in_progress"),
            down_for: info.number("master_link_down_since_seconds"),
        }),
        _ => None,
    }
}

/// `ip=127.0.0.1,port=6380,state=online,offset=42,lag=0`
pub(crate) fn attached(value: &str) -> Option<Attached> {
    let number = |name| part(value, name).and_then(|text| text.parse().ok()).unwrap_or(0);
    Some(Attached {
        address: Address::of(part(value, "ip")?, part(value, "port")?)?,
        state: part(value, "state").unwrap_or_default().to_owned(),
        offset: number("offset"),
        lag: number("lag"),
    })
}

fn load(info: &Info) -> Load {
    // The cast saturates: too large values become the maximum, and NaN becomes 0.
    let kilobytes = |name| (info.parsed(name).unwrap_or(0.0_f64) * 1024.0) as u64;
    Load {
        ops: info.number("instantaneous_ops_per_sec"),
        input: kilobytes("instantaneous_input_kbps"),
        output: kilobytes("instantaneous_output_kbps"),
        clients: info.number("connected_clients"),
        proxies: info.number("plain_proxies"),
        proxy_clients: info.number("plain_proxy_guests"),
        blocked: info.number("blocked_clients"),
        memory: info.counted_memory(),
        max_memory: info.number("maxmemory"),
        disk_total: info.number("disk_total_bytes"),
        disk_free: info.number("disk_free_bytes"),
        keys: info.keys(),
        evicted: info.number("evicted_keys"),
    }
}

pub(crate) fn sync_set(info: &Info) -> Vec<Address> {
    addresses(info, "sync_repl_member")
}

fn addresses(info: &Info, field: &'static str) -> Vec<Address> {
    let members = info.numbered(field).take(LONGEST_LIST);
    members.filter_map(|(_, value)| Address::of(part(value, "ip")?, part(value, "port")?)).collect()
}

fn planned(info: &Info) -> Planned {
    Planned {
        operations: info.number("planned_operations"),
        waited: info.number("planned_waiting_requests"),
        moved: info.number("planned_moved_clients"),
        relayed: info.number("planned_relayed_clients"),
        refused: info.number("planned_refused_clients"),
    }
}

/// Seconds until the node's certificate, an intermediate or their CA expires.
fn certificate_lasts(info: &Info) -> Option<u64> {
    // Valkey shows 0 without a certificate.
    info.get("tls_server_cert_expires_in_seconds").filter(|_| make(info) == Make::Quorate)?.parse().ok()
}

fn renewal_advice(info: &Info) -> String {
    format!("Replace {}; see quorate init --renew", info.get("tls_first_to_expire").unwrap_or("it"))
}

fn warnings(info: &Info) -> Vec<String> {
    let mut warnings =
        Vec::from_iter(info.numbered("config_warning").take(MOST_TEXTS).map(|(_, text)| text.to_owned()));
    if let Some(days) =
        certificate_lasts(info).map(|seconds| seconds.div_ceil(86_400)).filter(|days| (1..=30).contains(days))
    {
        warnings.push(format!("its certificate expires within {days} days. {}", renewal_advice(info)));
    }
    warnings.extend(info.numbered("tls_problem").take(MOST_TEXTS).map(|(_, text)| text.to_owned()));
    if let Some(content) = info.get("set_aside_newest") {
        warnings.push(format!("the last file that it has set aside holds {content}"));
    }
    if info.flag("lock_quarantine") {
        warnings.push("grants no lock until its lock-quarantine is over, because it may have lost some".to_owned());
    }
    if info.flag("replaced_at_start") {
        warnings.push(
            "it has started as the primary, but a replica with other data has replaced it. If that start was a restore, \
             stop the present primary with SHUTDOWN, put the backup into its directory, and start it"
                .to_owned(),
        );
    }
    if let Some(host) = info.get("lease_majority_host") {
        warnings.push(format!(
            "most of its Sentinels run on {host}, so it holds no writes back when it is cut off from them. Spread them \
             over three hosts"
        ));
    }
    warnings.extend(crate::disk::warning(info));
    warnings.extend(crate::disk::fsync_warning(info));
    warnings
}

fn complaints(info: &Info) -> Vec<Finding> {
    let mut complaints = Vec::new();
    if info.flag("loading") {
        complaints.push(LOADS.into());
    }
    for (field, what) in [
        ("rdb_last_bgsave_status", "its last snapshot failed"),
        ("aof_last_bgrewrite_status", "the last rewrite of its append-only file failed"),
    ] {
        if info.says(field, "err") {
            complaints.push(Kind::SnapshotFailed.says(what));
        }
    }
    if info.flag("sentinel_copy_refused") {
        complaints.push(
            "a Sentinel with a copy of its file was refused, so fewer than three vote. See that one's log".into(),
        );
    }
    complaints.extend(crate::disk::complaints(info));
    if info.get("disk_status").is_some_and(|status| status != "ok") {
        complaints.push(crate::disk::HANGS.into());
    }
    let used = info.counted_memory();
    let most = info.number("maxmemory");
    // A cache that evicts keys is always nearly full.
    if most > 0 && used > most / 10 * 9 && info.get("maxmemory_policy") == Some("noeviction") {
        complaints.push(Kind::MemoryNearlyFull.says(NEARLY_FULL));
    }
    let limit = info.number("memory_limit");
    if limit > 0 && most > limit / 5 * 4 {
        complaints.push(Kind::Overcommitted.says(OVERCOMMITTED));
    }
    if info.number("sync_repl_members") == 1 {
        complaints.push(Kind::OnlyCopy.says("no replica has its acknowledged writes: it is alone in its sync set"));
    }
    if let Some(skew) = info.parsed::<i64>("clock_skew_ms").filter(|skew| *skew != 0) {
        let seconds = (skew.unsigned_abs() + 500) / 1000;
        let side = if skew > 0 { "ahead of" } else { "behind" };
        let text = format!(
            "its clock is {seconds} s {side} the time of its group, by which keys expire. Correct the clock, and run NTP"
        );
        complaints.push(text.into());
    }
    if info.get("clock_source") == Some("unconfirmed") {
        let text = "no majority has confirmed its clock since its machine booted, so it keeps expired keys. Start the other \
                    servers, and check their clocks";
        complaints.push(text.into());
    }
    if info.flag("maxclients_reached") {
        complaints.push(Kind::RefusesClients.says(format!(
            "{MAXCLIENTS} {}. Look for leaks with CLIENT LIST, or raise maxclients and ulimit -n",
            info.number("maxclients")
        )));
    }
    if certificate_lasts(info) == Some(0) {
        complaints.push(Kind::RefusesClients.says(format!("its certificate has expired. {}", renewal_advice(info))));
    }
    complaints.extend(info.get("sync_repl_obstacle").map(Finding::from));
    complaints.extend(info.numbered("cluster_problem").take(MOST_TEXTS).map(|(_, text)| text.into()));
    if let Some(error) = info.get("master_link_error") {
        complaints.push(Kind::NoLink.says(format!("it can't follow its primary: {error}")));
    }
    complaints
}

fn said_misconf(answers: &Answers) -> bool {
    matches!(answers.get(&Question::Ping), Some(Reply::Error(said)) if said.starts_with(b"MISCONF"))
}

fn listeners(answers: &Answers) -> u64 {
    let count = answers.get(&Question::Listeners).and_then(|reply| reply.items().get(1)?.integer());
    count.and_then(|count| u64::try_from(count).ok()).unwrap_or(0)
}

fn watched(answers: &Answers) -> Vec<Watched> {
    let mut all = answers.get(&Question::SentinelMasters).map(Watched::list).unwrap_or_default();
    all.truncate(LONGEST_LIST);
    for watched in &mut all {
        let name = watched.name.clone();
        let get = |question: fn(String) -> Question| answers.get(&question(name.clone())).unwrap_or(&Reply::Null);
        watched.replicas = WatchedPeer::list(get(Question::SentinelReplicas));
        watched.sentinels = WatchedPeer::list(get(Question::SentinelSentinels));
        let is_refusal = |text: &String| text.starts_with("NOQUORUM") || text.starts_with("NOGOODSLAVE");
        watched.refusal = get(Question::SentinelQuorum).error().filter(is_refusal);
        watched.explanation = get(Question::SentinelExplain).items().iter().map(Reply::text).collect();
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(info: &str) -> Answers {
        Answers::from([(Question::Info, Reply::Bulk(info.into()))])
    }

    #[test]
    fn a_primary_and_a_replica_are_told_apart() {
        let primary = "redis_mode:standalone\r\nredis_version:7.0.15\r\nrun_id:r\r\nrole:master\r\nmaster_repl_offset:42\r\n\
            slave0:ip=h,port=7,state=online,offset=40,lag=1\r\ndb0:keys=3,expires=0\r\ndb2:keys=4,expires=0\r\n\
            rdb_last_bgsave_status:err\r\n";
        let facts = Facts::read(&answered(primary)).unwrap();
        assert_eq!((facts.make, facts.part, facts.offset, facts.load.keys), (Make::Redis, Part::Server, 42, 7));
        assert_eq!((facts.replicas[0].offset, facts.complaints.len()), (40, 1));
        let replica = "redis_mode:standalone\r\nquorate_version:1\r\nrole:slave\r\nmaster_host:h\r\nmaster_port:7\r\n\
            master_link_status:up\r\nslave_repl_offset:40\r\nmaster_repl_offset:41\r\n";
        let facts = Facts::read(&answered(replica)).unwrap();
        assert_eq!((facts.make, facts.offset, facts.primary()), (Make::Quorate, 40, Address::parse("h:7").as_ref()));
        assert_eq!(facts.complaints, []);
        let stuck = format!("{replica}master_link_error:'new' fails with 'ERR unknown command'\r\n");
        let complaints = Facts::read(&answered(&stuck)).unwrap().complaints;
        assert_eq!(
            complaints,
            [Kind::NoLink.says("it can't follow its primary: 'new' fails with 'ERR unknown command'")]
        );
    }

    #[test]
    fn a_server_whose_disk_failed_is_asked_whether_it_refuses_writes() {
        let mut answers = answered("role:master\r\nrdb_last_bgsave_status:err\r\n");
        assert!(Facts::wanted(&answers).contains(&Question::Ping));
        for (said, refuses) in [
            (Reply::Simple(b"PONG".to_vec()), false),
            (Reply::Error(b"NOPERM no permissions".to_vec()), false),
            (Reply::Error(b"MISCONF Errors writing to the AOF file".to_vec()), true),
        ] {
            answers.insert(Question::Ping, said);
            assert_eq!(Facts::read(&answers).unwrap().refusal, refuses.then_some(Refusal::CannotSave));
        }
    }

    #[test]
    fn memory_is_short_only_where_nothing_is_evicted() {
        let complaints = |used: u64, policy: &str| {
            let info = format!("role:master\r\nused_memory:{used}\r\nmaxmemory:1000\r\nmaxmemory_policy:{policy}\r\n");
            Facts::read(&answered(&info)).unwrap().complaints.len()
        };
        assert_eq!(
            [complaints(890, "noeviction"), complaints(920, "noeviction"), complaints(990, "allkeys-lru")],
            [0, 1, 0]
        );
    }

    #[test]
    fn a_primary_without_a_sync_replica_complains() {
        let read = |info: &str| {
            let facts = Facts::read(&answered(&format!("role:master\r\n{info}"))).unwrap();
            (facts.sync_members, facts.complaints.len())
        };
        assert_eq!(read(""), (None, 0));
        assert_eq!(read("sync_repl_members:2\r\n"), (Some(2), 0));
        assert_eq!(read("sync_repl_members:1\r\n"), (Some(1), 1));
    }

    #[test]
    fn what_has_no_role_is_no_server() {
        assert_eq!(Facts::read(&answered("<html>: hello")), None);
        assert_eq!(Facts::read(&answered("role:king\r\n")), None);
        assert_eq!(Facts::read(&Answers::new()), None);
    }

    #[test]
    fn each_part_is_asked_what_it_knows() {
        let count = |info: &str| Facts::wanted(&answered(info)).len();
        assert_eq!(Facts::wanted(&Answers::new()), [Question::Info]);
        assert_eq!(
            [count("role:master\r\n"), count("redis_mode:cluster\r\n"), count("redis_mode:sentinel\r\n")],
            [3, 4, 2]
        );
        let mut answers = answered("redis_mode:sentinel\r\nquorate_version:1\r\n");
        answers.insert(Question::SentinelMasters, crate::sample::list(&["name m ip h port 1"]));
        assert_eq!(Facts::wanted(&answers).len(), 6);
    }

    #[test]
    fn the_warning_about_memory_counts_as_maxmemory_does_and_has_advice() {
        let complaints = |buffers: u64| {
            let memory = "used_memory:1500\nmaxmemory:1000\nmaxmemory_policy:noeviction";
            Facts::read(&answered(&format!("role:master\n{memory}\nmem_not_counted_for_evict:{buffers}")))
                .unwrap()
                .complaints
        };
        assert_eq!(complaints(1000), []);
        assert!(complaints(550)[0].text.contains("raise maxmemory"));
    }

    #[test]
    fn maxmemory_must_leave_room_below_the_limit_of_the_process() {
        let complaints = |limit: u64| {
            Facts::read(&answered(&format!("role:master\nmaxmemory:750\nmemory_limit:{limit}"))).unwrap().complaints
        };
        assert_eq!(complaints(0), []);
        assert_eq!(complaints(1000), []);
        assert_eq!(complaints(900), [Kind::Overcommitted.says(OVERCOMMITTED)]);
    }
}
