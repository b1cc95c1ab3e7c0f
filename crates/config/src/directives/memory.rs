//! The memory limit, the eviction of keys, and the effort for the removal of expired keys.

use crate::choice::Choice;
use crate::config::Config;
use crate::quantity::{INT, LONG, decimal, memory, memory_or_percent};
use crate::spec::{Apply, Flags, Form, NO_UNIT, Spec, choice, kept, number, switch};

#[derive(Debug, Clone, PartialEq)]
pub struct Memory {
    /// `maxmemory` in bytes; 0 is no limit.
    pub max: u64,
    /// `maxmemory-policy`: the keys that are evicted first.
    pub policy: Policy,
    /// `maxmemory-samples`: keys that are compared for each eviction, 1 to 64.
    pub samples: u32,
    /// `maxmemory-eviction-tenacity`: time that eviction may delay a client, from 0 (almost none) to 100 (no limit).
    pub eviction_tenacity: u32,
    /// `replica-ignore-maxmemory`: a replica evicts no keys itself, but follows its primary.
    pub replica_ignores_max: bool,
    /// `active-expire-effort`: share of time for the search for expired keys, 1 to 10.
    pub expire_effort: u32,
    /// `lfu-log-factor`: the higher it is, the more accesses it takes to increment a key's counter.
    pub lfu_log_factor: u32,
    /// `lfu-decay-time`: minutes after which a key's counter decreases by one; 0 means never.
    pub lfu_decay_minutes: u32,
}

impl Default for Memory {
    fn default() -> Memory {
        Memory {
            max: 0,
            policy: Policy::NoEviction,
            samples: 5,
            eviction_tenacity: 10,
            replica_ignores_max: true,
            expire_effort: 1,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
        }
    }
}

/// The keys that are evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Keys with an expiry: the least recently used.
    VolatileLru,
    /// Keys with an expiry: the least frequently used.
    VolatileLfu,
    /// Keys with an expiry: any.
    VolatileRandom,
    /// Keys with an expiry: those that expire first.
    VolatileTtl,
    /// Keys with an expiry: the least recently modified.
    VolatileLrm,
    /// All keys: the least recently modified.
    AllKeysLrm,
    /// All keys: the least recently used.
    AllKeysLru,
    /// All keys: the least frequently used.
    AllKeysLfu,
    /// All keys: any.
    AllKeysRandom,
    /// No keys. Writes are refused.
    NoEviction,
}

impl Policy {
    /// Whether the policy depends on how often a key is used, and not on when.
    pub fn counts_uses(self) -> bool {
        matches!(self, Policy::VolatileLfu | Policy::AllKeysLfu)
    }

    /// Whether only changes count as uses of a key.
    pub fn ignores_reads(self) -> bool {
        matches!(self, Policy::VolatileLrm | Policy::AllKeysLrm)
    }
}

impl Choice for Policy {
    const WORDS: &'static [(&'static str, Policy)] = &[
        ("volatile-lru", Policy::VolatileLru),
        ("volatile-lfu", Policy::VolatileLfu),
        ("volatile-random", Policy::VolatileRandom),
        ("volatile-ttl", Policy::VolatileTtl),
        ("volatile-lrm", Policy::VolatileLrm),
        ("allkeys-lru", Policy::AllKeysLru),
        ("allkeys-lfu", Policy::AllKeysLfu),
        ("allkeys-random", Policy::AllKeysRandom),
        ("allkeys-lrm", Policy::AllKeysLrm),
        ("noeviction", Policy::NoEviction),
    ];
}

impl Memory {
    /// The name of the policy, as in INFO.
    pub fn policy_word(&self) -> &'static str {
        self.policy.as_word()
    }
}

pub(super) static TABLE: &[Spec] = &[
    number("maxmemory", memory(0, u64::MAX as i128), |c| c.memory.max.into(), |c, n| c.memory.max = n as u64)
        .applies(Apply::MaxMemory)
        .means("Evict keys or refuse writes when the server uses more memory. 0 is no limit."),
    choice(
        "maxmemory-policy",
        Policy::words,
        |c| c.memory.policy.as_word(),
        |c, word| c.memory.policy = Choice::named(word),
    )
    .means(
        "The keys to evict. `volatile` considers only keys that expire. `lru` is least recently used, `lfu` least \
         frequently used, `lrm` least recently modified, and `ttl` next to expire.",
    ),
    number("maxmemory-samples", decimal(1, 64), |c| c.memory.samples.into(), |c, n| c.memory.samples = n as u32)
        .takes("keys")
        .means("The candidates that are compared for each eviction. More are more exact, and slower."),
    number(
        "maxmemory-eviction-tenacity",
        decimal(0, 100),
        |c| c.memory.eviction_tenacity.into(),
        |c, n| {
            c.memory.eviction_tenacity = n as u32;
        },
    )
    .takes(NO_UNIT)
    .means("How long eviction may delay a command: 0 is hardly at all, 10 about 0.5 ms, and 100 without a limit."),
    switch(
        "replica-ignore-maxmemory",
        |c| c.memory.replica_ignores_max,
        |c: &mut Config, on| c.memory.replica_ignores_max = on,
    )
    .also(&["slave-ignore-maxmemory"])
    .means("A replica evicts no keys itself, but follows the evictions of its primary."),
    number(
        "active-expire-effort",
        decimal(1, 10),
        |c| c.memory.expire_effort.into(),
        |c, n| {
            c.memory.expire_effort = n as u32;
        },
    )
    .takes(NO_UNIT)
    .means("The CPU time for the search for expired keys: from at most 25 % of a core to at most 43 %."),
    kept(
        "lazyexpire-nested-arbitrary-keys",
        Form::Switch,
        "yes",
        "SCAN, KEYS and RANDOMKEY never remove expired keys in a transaction or script",
    )
    .is(Flags::HIDDEN)
    .later(),
    number(
        "lfu-log-factor",
        decimal(0, INT),
        |c| c.memory.lfu_log_factor.into(),
        |c, n| {
            c.memory.lfu_log_factor = n as u32;
        },
    )
    .takes(NO_UNIT)
    .means("The higher it is, the more accesses a key needs to raise its LFU counter."),
    number(
        "lfu-decay-time",
        decimal(0, INT),
        |c| c.memory.lfu_decay_minutes.into(),
        |c, n| {
            c.memory.lfu_decay_minutes = n as u32;
        },
    )
    .takes("minutes")
    .means("The idle time after which a key's LFU counter falls by one. 0 is never."),
    kept("maxmemory-scripts", Form::Number(memory_or_percent(LONG)), "0", "the cache of scripts has no limit in bytes")
        .later(),
];
