//! The state that network threads need besides the data. It is published as a whole, so that one counter shows whether
//! any of it has changed.

pub mod disk_room;

use std::sync::Arc;

use quorate_acl::Users;
use quorate_commands::{Args, Class, Settings, Spec};
use quorate_config::{Config, EventClasses, Memory, MemoryBudget, Permission, Policy, RedisVersion};
use quorate_keyspace::{AccessPolicy, Expiry, Lazy, Scope};
use quorate_replication::clock::Trust;
use quorate_stdx::{Mono, Rng, UnixMs};
use quorate_values::Limits;

use self::disk_room::DiskRoom;
use crate::data::routing::Routing;
use crate::data::stats::hot_keys::HotKeys;
use crate::data::stats::slot_load::{Load, SlotLoad};
use crate::data::users;
use crate::os::clock::unix_now;
use crate::os::ticks::nanos;

/// The lowest effective `maxmemory-clients`, bytes. Below it hardly any client could stay connected.
const CLIENT_MEMORY_MIN: u64 = 128 << 10;

/// With a lower threshold in nanoseconds, the primary's slow log would miss the reads at members.
const MEMBER_READ_NANOS: u64 = 1_000_000;

/// The derivations between slots, such as RENAME and SUNIONSTORE, that enter the log as commands. The others enter it as their results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoggedDerivations {
    All,
    /// Those with a large result. A journal's target may have to copy the inputs to another shard, which takes longer than a small
    /// result. And a cluster without a sync set may have replicas of Redis that this primary has not met yet.
    Large,
    /// A backup or a link of version 0.5.0 records this shard.
    None,
}

/// The state that network threads need besides the data. It is replaced as a whole while all of them are quiet.
#[derive(Clone)]
pub struct Published {
    /// The settings of data commands.
    pub settings: Settings,
    /// The same for the client port, where a node of a cluster counts as a standalone server.
    pub plain_settings: Settings,
    /// How accesses to keys are recorded: LRU or LFU.
    pub access: AccessPolicy,
    /// `notify-keyspace-events`
    pub notify: Class,
    /// Whether there may be a client with CLIENT TRACKING in BCAST mode. Then each change of a key must be recorded
    /// ([`crate::data::push::tracking`]).
    pub broadcasts: bool,
    /// `tracking-table-max-keys`; 0 for no limit.
    pub tracked_keys_max: usize,
    pub role: Role,
    pub loading: Loading,
    /// The users with their ACL rules.
    pub users: Arc<Users>,
    /// Whether clients must authenticate first.
    pub needs_auth: bool,
    /// Whether another thread frees large values that expire or are replaced (`lazyfree-lazy-expire`,
    /// `lazyfree-lazy-data-del`).
    pub lazy: Lazy,
    /// The same for evicted values (`lazyfree-lazy-eviction`).
    pub lazy_eviction: bool,
    /// Whether FLUSHALL and FLUSHDB free memory on another thread by default (`lazyfree-lazy-user-flush`).
    pub lazy_user_flush: bool,
    /// `hz`: rounds of upkeep per second.
    pub hz: u32,
    /// The memory limit, the eviction policy, and the effort of active expiry.
    pub memory: Memory,
    /// `min-replicas-to-write`.
    pub min_replicas: usize,
    /// `min-replicas-max-lag` in seconds.
    pub min_replicas_max_lag: u64,
    /// `stop-writes-on-bgsave-error`.
    pub stop_writes_on_failed_save: bool,
    /// Whether the last save failed.
    pub save_failed: bool,
    /// The reason why the append-only file can't be written; `None` if it can.
    pub append_failure: Option<Arc<str>>,
    pub disk_room: DiskRoom,
    pub disk_room_since: Mono,
    /// `enable-debug-command`
    pub debug_command: Permission,
    /// SLOWLOG or LATENCY records commands that take at least this number of nanoseconds.
    pub notable: u64,
    /// `latency-tracking`
    pub track_latency: bool,
    /// The pause of clients, if there is one.
    pub pause: Option<Pause>,
    /// Whether writes wait for the end of a failover.
    pub handover: bool,
    /// Whether writes wait until Sentinels or the voters of the sync set have confirmed our role, or because a cluster's
    /// primary may be cut off. Each thread sets this in its own copy; see `control/replication/lease.rs`, `control/sync_set.rs` and
    /// `control/cluster/isolation.rs`.
    pub held: bool,
    /// How far this server relies on the time by which keys expire.
    pub clock: Trust,
    /// Maximum length of a request in bytes.
    pub query_limit: usize,
    /// Seconds without a request after which a client is closed; 0 for never.
    pub timeout: u64,
    pub reported_version: RedisVersion,
    pub output_limits: OutputLimits,
    /// Maximum memory of all clients together in bytes (`maxmemory-clients`).
    pub client_memory: Option<u64>,
    /// The buffers of clients don't count for `maxmemory`, and a client's requests wait until it reads its replies. That is so with
    /// a profile, unless nothing limits these buffers.
    pub isolates_clients: bool,
    /// See [`MemoryBudget::nearly_full`].
    pub is_nearly_full: bool,
    pub most_pending: MostPending,
    /// The parts of `memory-limit`, if that is set.
    pub budget: Option<MemoryBudget>,
    /// The longest reply that a read may build before it has reserved room; `usize::MAX` if nothing waits for room.
    pub first_reply_bytes: usize,
    /// Whether none of the above can refuse a command of an authenticated client, as long as memory has room.
    pub gates_open: bool,
    /// The slot map; `None` outside a cluster.
    pub cluster: Option<Arc<Routing>>,
    /// The load of each slot; `None` if it isn't counted.
    pub slot_load: Option<Arc<SlotLoad>>,
    /// The current or the last session of HOTKEYS.
    pub hot_keys: Option<Arc<HotKeys>>,
    /// Whether that session is active.
    pub measures_keys: bool,
    /// Whether [`Published::note_load`] has any effect.
    pub measures_load: bool,
    /// `import-mode`: keys neither expire actively nor are evicted, because their source decides that.
    pub imports: bool,
    /// This primary takes writes only from a journal. Its keys neither expire nor are evicted.
    pub is_standby: bool,
    /// Pub/Sub messages and keyspace events enter the replication log (`push/message_log.rs`).
    pub logs_messages: bool,
    /// The end of the log when this primary's shard got its first slot; `None` if the node has not led since.
    pub first_slot_at: Option<quorate_stdx::Offset>,
    /// A backup or a link relies on this shard.
    pub is_recorded: bool,
    /// A journal records this primary outside of a cluster, and may be played into any shards.
    pub logs_by_slot: bool,
    pub logged_derivations: LoggedDerivations,
    /// `plain-replica-reads`, unless another directive needs all reads at the primary.
    pub spreads_reads: bool,
    /// Whether nothing at all can refuse a command of an authenticated client: `gates_open`, and outside a cluster.
    /// It is also false while HOTKEYS or `import-mode` needs a look at each request.
    pub fast_path: bool,
}

/// The limit of each class of clients.
#[derive(Debug, Clone, Copy, Default)]
pub struct OutputLimits {
    pub normal: OutputLimit,
    pub replica: OutputLimit,
    pub pubsub: OutputLimit,
}

/// Most pending output of a normal client, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct MostPending {
    evictable: usize,
    /// With CLIENT NO-EVICT, `maxmemory-clients` doesn't apply.
    protected: usize,
}

impl MostPending {
    /// `no_evict` is the client's CLIENT NO-EVICT.
    #[inline(always)]
    pub fn of(&self, no_evict: bool) -> usize {
        if no_evict { self.protected } else { self.evictable }
    }
}

/// `client-output-buffer-limit`: when a client that doesn't read its replies is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutputLimit {
    /// A client with more bytes than this is closed at once; 0 for no limit.
    pub hard: usize,
    /// A client with more bytes than this for `seconds` is closed; 0 for no limit.
    pub soft: usize,
    /// Time for which the soft limit may be exceeded.
    pub seconds: u64,
}

impl OutputLimit {
    /// The bytes that output may not exceed even for a moment. `memory` is `maxmemory-clients`, if that applies.
    pub fn at_once(self, memory: Option<u64>) -> usize {
        let soft_at_once = if self.seconds == 0 { self.soft } else { 0 };
        let limits = [self.hard, soft_at_once, memory.unwrap_or(0) as usize];
        limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(usize::MAX)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    Primary,
    Replica(Following),
    /// It has no data, and follows nobody.
    Proxy,
}

/// The state of a replica, as far as its clients depend on it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Following {
    /// `replica-read-only`
    pub read_only: bool,
    /// `replica-serve-stale-data`
    pub serves_stale: bool,
    /// Whether the stream of the primary is received.
    pub link_up: bool,
    /// Whether the data is a state of our primary's history. This is so once the primary has let us continue, or once
    /// its snapshot is loaded. A broken link doesn't change it. Otherwise the end of our log can't be compared with the
    /// offsets of the primary or of its other replicas.
    pub has_history: bool,
    /// Whether the primary has writes that this replica failed to apply or to load.
    pub is_stuck: bool,
    /// The process from which clients may get data, and this server its users.
    pub accepted: quorate_replication::Acceptance,
    /// Whether this server was the primary, and has handed all its writes over to the one that it follows.
    pub has_handed_over: bool,
    /// Until then, this server relays clients to the replica that has taken its place (`data/request/route/relay.rs`). `None` if it
    /// was no primary before.
    pub relays_until: Option<Mono>,
    /// Whether the link is up and no client was ever relayed. Then a read needs no other check.
    pub gates_open: bool,
}

impl Following {
    /// The state of a replica whose primary has not answered yet.
    pub fn new(config: &Config) -> Following {
        let read_only = config.replication.read_only;
        let serves_stale = config.replication.serve_stale_data;
        Following { read_only, serves_stale, ..Following::default() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loading {
    No,
    /// A dataset is being loaded, and no other is served.
    Blocking,
    /// A dataset is being loaded, and the old one is still served.
    Async,
}

/// A pause of clients, by CLIENT PAUSE or by a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    pub until: UnixMs,
    /// Whether reads wait too.
    pub all: bool,
}

impl Pause {
    /// The end of the pause of a shutdown.
    pub const ENDLESS: UnixMs = UnixMs(i64::MAX);
}

impl Default for Published {
    fn default() -> Published {
        Published::of(&Config::default())
    }
}

impl Published {
    /// The state of a server that has just started with this configuration.
    pub fn of(config: &Config) -> Published {
        let mut published = Published {
            settings: Settings::default(),
            plain_settings: Settings::default(),
            access: AccessPolicy::Lru,
            notify: Class::default(),
            broadcasts: false,
            tracked_keys_max: 0,
            role: Role::Primary,
            loading: Loading::No,
            users: Arc::new(users::of(config, users::terms(config))),
            needs_auth: false,
            lazy: Lazy::default(),
            lazy_eviction: false,
            lazy_user_flush: false,
            hz: 0,
            memory: Memory::default(),
            min_replicas: 0,
            min_replicas_max_lag: 0,
            stop_writes_on_failed_save: false,
            save_failed: false,
            append_failure: None,
            disk_room: DiskRoom::Ample,
            disk_room_since: Mono(0),
            debug_command: Permission::No,
            notable: u64::MAX,
            track_latency: true,
            pause: None,
            handover: false,
            held: false,
            clock: Trust::Alone,
            query_limit: 0,
            timeout: 0,
            reported_version: RedisVersion::NEWEST,
            output_limits: OutputLimits::default(),
            client_memory: None,
            isolates_clients: false,
            is_nearly_full: false,
            budget: None,
            first_reply_bytes: usize::MAX,
            most_pending: MostPending { evictable: usize::MAX, protected: usize::MAX },
            gates_open: true,
            cluster: None,
            slot_load: None,
            hot_keys: None,
            measures_keys: false,
            measures_load: false,
            imports: false,
            is_standby: false,
            logs_messages: false,
            first_slot_at: None,
            is_recorded: false,
            logs_by_slot: false,
            logged_derivations: LoggedDerivations::None,
            spreads_reads: false,
            fast_path: true,
        };
        published.follow(config);
        published.settle();
        published
    }

    /// Takes over everything that follows from the configuration. The rest (role, loading, pause) stays as it is.
    pub fn follow(&mut self, config: &Config) {
        self.settings = Settings {
            // These are set by DEBUG and at the start, not by the configuration.
            skip_checksums: self.settings.skip_checksums,
            refuses_locks: self.settings.refuses_locks,
            is_cluster_node: config.cluster.enabled,
            limits: Limits {
                list_packed_threshold: self.settings.limits.list_packed_threshold,
                ..config.encodings.limits
            },
            max_string: config.clients.bulk_len_max as usize,
            lazy_user_del: config.lazy_free.user_del,
        };
        self.access = if config.memory.policy.counts_uses() {
            AccessPolicy::Lfu {
                log_factor: config.memory.lfu_log_factor,
                decay_minutes: config.memory.lfu_decay_minutes,
            }
        } else if config.memory.policy.ignores_reads() {
            AccessPolicy::Lrm
        } else {
            AccessPolicy::Lru
        };
        self.notify = classes(config.events);
        self.tracked_keys_max = config.clients.tracked_keys_max as usize;
        self.lazy = Lazy { expire: config.lazy_free.expire, server_del: config.lazy_free.server_del };
        self.lazy_eviction = config.lazy_free.eviction;
        self.lazy_user_flush = config.lazy_free.user_flush;
        self.hz = config.general.timer_frequency;
        self.memory = config.memory.clone();
        self.min_replicas = config.replication.min_replicas as usize;
        // Without a maximum lag, no replica is counted, so none is required.
        match config.replication.max_lag {
            Some(lag) => self.min_replicas_max_lag = lag.as_secs(),
            None => self.min_replicas = 0,
        }
        self.stop_writes_on_failed_save = config.snapshots.stop_writes_on_error && !config.snapshots.save.is_empty();
        self.debug_command = config.general.debug_command;
        let notable = [config.slow_log.slower_than, config.latency.monitor_threshold];
        self.notable = notable.into_iter().flatten().min().map_or(u64::MAX, nanos);
        self.track_latency = config.latency.tracking;
        self.query_limit = config.clients.query_buffer_max as usize;
        self.reported_version = config.general.reported_version;
        self.timeout = config.network.timeout.map_or(0, |timeout| timeout.as_secs());
        self.follow_client_limits(config);
        self.imports = config.replication.import_mode;
        let evicts = config.memory.policy != Policy::NoEviction;
        let records_reads = self.notify.intersects(Class::KEY_MISS) || self.notable < MEMBER_READ_NANOS;
        self.spreads_reads =
            config.plain.replica_reads && config.cluster.enabled && !evicts && !records_reads && !self.imports;
        let counts_load = config.cluster.enabled && config.cluster.slot_stats.counts_load();
        if counts_load {
            self.slot_load.get_or_insert_default();
        } else {
            self.slot_load = None;
        }
        if let Role::Replica(following) = &mut self.role {
            following.read_only = config.replication.read_only;
            following.serves_stale = config.replication.serve_stale_data;
        }
    }

    fn follow_client_limits(&mut self, config: &Config) {
        let limits = &config.clients.output_buffer;
        let [normal, replica, pubsub] = [limits.normal, limits.replica, limits.pubsub].map(|limit| OutputLimit {
            hard: limit.hard as usize,
            soft: limit.soft as usize,
            seconds: limit.soft_time.as_secs(),
        });
        self.output_limits = OutputLimits { normal, replica, pubsub };
        let client_memory = config.clients.memory_max.bytes(config.memory.max);
        self.client_memory = client_memory.map(|limit| limit.max(CLIENT_MEMORY_MIN));
        self.isolates_clients = self.role == Role::Proxy || (config.has_profile() && self.client_memory.is_some());
        let room = self.client_memory.filter(|_| self.isolates_clients);
        // All threads may build such a reply at once.
        self.first_reply_bytes = room.map_or(usize::MAX, |limit| (limit as usize / 128).max(4 << 20));
        self.budget = MemoryBudget::of(config.memory.limit);
    }

    /// The most bytes that `maxmemory-clients` allows for one reply.
    pub fn longest_reply(&self) -> Option<u64> {
        let limit = self.client_memory?;
        Some(if self.isolates_clients && self.is_nearly_full { limit / 2 } else { limit })
    }

    /// Whether a command must wait now. `writes` says whether it is a write.
    pub fn is_paused(&self, writes: bool) -> bool {
        if writes && (self.handover || self.held || self.awaits_clock()) {
            return true;
        }
        let Some(pause) = self.pause else { return false };
        let applies = pause.all || writes;
        applies && unix_now() < pause.until
    }

    /// Whether this server's state lets members answer reads. It must hold at the member and at its primary.
    #[inline]
    pub fn lets_members_read(&self) -> bool {
        let writes = false;
        self.spreads_reads && !self.measures_keys && !self.is_standby && !self.doubts_clock() && !self.is_paused(writes)
    }

    /// Whether writes must wait now.
    pub fn pauses_writes(&self) -> bool {
        let writes = true;
        self.is_paused(writes)
    }

    /// Whether this is a replica that has lost its primary, and must not serve its data meanwhile.
    #[inline]
    pub fn refuses_stale(&self) -> bool {
        matches!(&self.role, Role::Replica(replica) if !replica.link_up && !replica.serves_stale)
    }

    /// Whether this primary lets commands on keys wait until other servers have confirmed its clock.
    pub fn awaits_clock(&self) -> bool {
        self.clock == Trust::Waiting && self.role == Role::Primary
    }

    /// Whether this is a primary with its data, which is not about to follow another node.
    pub fn leads(&self) -> bool {
        let follows = self.cluster.as_ref().is_some_and(|routing| !routing.map.is_of_primary());
        self.role == Role::Primary && self.loading == Loading::No && !follows
    }

    /// Whether a gateway would send a request to the same node in both states.
    pub fn routes_as(&self, other: &Published) -> bool {
        let map_of = |state: &Published| state.cluster.as_ref().map(|routing| Arc::as_ptr(&routing.map));
        self.leads() == other.leads() && self.handover == other.handover && map_of(self) == map_of(other)
    }

    /// Whether the source of an import or a journal decides which keys expire or are evicted, or no disk has room for that.
    pub fn keeps_keys(&self) -> bool {
        self.imports || self.is_standby || self.disk_room.stops_writes()
    }

    /// The spelling of DEL, UNLINK or HDEL with which this server logs an expiry or an eviction.
    pub fn own_removal<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        if self.is_recorded { quorate_journal::removal::marked(name) } else { name }
    }

    /// Whether the clock may be wrong, so that it must not remove keys.
    pub fn doubts_clock(&self) -> bool {
        matches!(self.clock, Trust::Waiting | Trust::Guessing)
    }

    /// Recomputes the fields that follow from others. Call this before the state is published.
    pub fn settle(&mut self) {
        self.plain_settings = Settings { is_cluster_node: false, ..self.settings.clone() };
        let normal = self.output_limits.normal;
        self.most_pending =
            MostPending { evictable: normal.at_once(self.longest_reply()), protected: normal.at_once(None) };
        self.needs_auth = !self.users.default_user().needs_no_login();
        self.gates_open = self.role == Role::Primary
            && self.loading == Loading::No
            && self.min_replicas == 0
            && self.pause.is_none()
            && !self.handover
            && !self.held
            && !self.is_standby
            && !self.doubts_clock()
            && self.append_failure.is_none()
            && self.disk_room == DiskRoom::Ample
            && !self.refuses_writes_after_failed_save();
        self.measures_keys = self.hot_keys.as_ref().is_some_and(|session| session.is_active());
        self.measures_load = self.measures_keys || self.slot_load.is_some();
        let is_special = self.cluster.is_some() || self.measures_keys || self.imports || self.isolates_clients;
        self.fast_path = self.gates_open && !is_special;
        if let Role::Replica(replica) = &mut self.role {
            replica.gates_open = replica.link_up && replica.relays_until.is_none();
        }
    }

    /// Counts the load of a command for its slot and its keys.
    pub fn note_load(&self, spec: &Spec, args: Args<'_>, load: Load) {
        if let Some(slots) = &self.slot_load {
            slots.note(spec, args, load);
        }
        if self.measures_keys
            && let Some(session) = &self.hot_keys
        {
            session.note(spec, args, load);
        }
    }

    /// Whether writes are refused because the last save failed.
    pub fn refuses_writes_after_failed_save(&self) -> bool {
        self.stop_writes_on_failed_save && self.save_failed
    }

    /// How client commands treat expired keys.
    pub fn expiry(&self) -> Expiry {
        match self.role {
            // While writes wait, nothing may change, so that a replica can catch up.
            Role::Primary if !self.pauses_writes() && !self.keeps_keys() && !self.doubts_clock() => Expiry::Remove,
            Role::Primary => Expiry::Defer,
            Role::Replica(_) | Role::Proxy => Expiry::Hide,
        }
    }

    /// `client-output-buffer-limit replica`, raised to the backlog's `size` in bytes. The backlog is kept anyway, so
    /// its bytes are no reason to close a replica.
    pub fn replica_output_limit(&self, size: u64) -> OutputLimit {
        let limit = self.output_limits.replica;
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        let raised = |bytes: usize| if bytes == 0 { 0 } else { bytes.max(size) };
        OutputLimit { hard: raised(limit.hard), soft: raised(limit.soft), ..limit }
    }

    /// Creates a scope for commands from `now` on.
    pub fn scope(&self, now: UnixMs, rng: Rng) -> Scope {
        Scope {
            now,
            expiry: self.expiry(),
            access: self.access,
            no_touch: false,
            lazy: self.lazy,
            reports_new: self.notify.intersects(Class::NEW),
            broadcasts: self.broadcasts,
            acting: 0.into(),
            rng: rng.into(),
        }
    }

    /// Updates a scope to the published state.
    pub fn update(&self, scope: &mut Scope) {
        scope.expiry = self.expiry();
        scope.access = self.access;
        scope.lazy = self.lazy;
        scope.reports_new = self.notify.intersects(Class::NEW);
        scope.broadcasts = self.broadcasts;
    }
}

/// The event classes for the letters of `notify-keyspace-events`.
fn classes(letters: EventClasses) -> Class {
    let named = letters.letters().map(|letter| match letter {
        b'K' => Class::KEYSPACE,
        b'E' => Class::KEYEVENT,
        b'g' => Class::GENERIC,
        b'$' => Class::STRING,
        b'l' => Class::LIST,
        b's' => Class::SET,
        b'h' => Class::HASH,
        b'z' => Class::ZSET,
        b'x' => Class::EXPIRED,
        b'e' => Class::EVICTED,
        b't' => Class::STREAM,
        b'm' => Class::KEY_MISS,
        b'd' => Class::MODULE,
        b'n' => Class::NEW,
        _ => Class::default(),
    });
    Class(named.fold(0, |all, class| all | class.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_with_default_settings_asks_no_gate() {
        let mut published = Published::default();
        assert!(published.fast_path && published.stop_writes_on_failed_save);
        published.save_failed = true;
        published.settle();
        assert!(!published.fast_path);
    }

    #[test]
    fn what_is_no_setting_outlives_a_change_of_settings() {
        let mut published = Published { loading: Loading::Async, ..Published::default() };
        published.settings.limits.list_packed_threshold = 7;
        published.follow(&Config::default());
        assert_eq!((published.loading, published.settings.limits.list_packed_threshold), (Loading::Async, 7));
    }
}
