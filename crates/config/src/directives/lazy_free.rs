//! The directives that free memory in the background instead of in the command that removes the key.

use crate::spec::{Spec, switch};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct LazyFree {
    /// `lazyfree-lazy-eviction`: evicted values.
    pub eviction: bool,
    /// `lazyfree-lazy-expire`: expired values.
    pub expire: bool,
    /// `lazyfree-lazy-server-del`: values that RENAME and similar commands overwrite.
    pub server_del: bool,
    /// `lazyfree-lazy-user-del`: values that DEL removes.
    pub user_del: bool,
    /// `lazyfree-lazy-user-flush`: the data that FLUSHALL and FLUSHDB remove without ASYNC or SYNC.
    pub user_flush: bool,
    /// `replica-lazy-flush`: the old dataset of a replica that a full sync replaces.
    pub replica_flush: bool,
}

pub(super) static TABLE: &[Spec] = &[
    switch("lazyfree-lazy-eviction", |c| c.lazy_free.eviction, |c, on| c.lazy_free.eviction = on)
        .means("Free large evicted values in the background."),
    switch("lazyfree-lazy-expire", |c| c.lazy_free.expire, |c, on| c.lazy_free.expire = on)
        .means("Free large expired values in the background."),
    switch("lazyfree-lazy-server-del", |c| c.lazy_free.server_del, |c, on| c.lazy_free.server_del = on)
        .means("Free large values in the background when a command such as RENAME overwrites them."),
    switch("lazyfree-lazy-user-del", |c| c.lazy_free.user_del, |c, on| c.lazy_free.user_del = on)
        .means("Let DEL work like UNLINK."),
    switch("lazyfree-lazy-user-flush", |c| c.lazy_free.user_flush, |c, on| c.lazy_free.user_flush = on)
        .means("Let FLUSHALL and FLUSHDB without an option work like ASYNC."),
    switch("replica-lazy-flush", |c| c.lazy_free.replica_flush, |c, on| c.lazy_free.replica_flush = on)
        .also(&["slave-lazy-flush"])
        .means("Free the old dataset in the background when a full sync replaces it."),
];
