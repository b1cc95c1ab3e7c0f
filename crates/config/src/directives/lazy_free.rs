//! The directives that free memory in the background instead of in the command that removes the key.

use crate::declaration::directives;
use crate::spec::{Form, kept};

directives! {
    pub struct LazyFree in Config.lazy_free;

    /// Free large evicted values in the background.
    pub eviction: bool = false,
        switch("lazyfree-lazy-eviction");

    /// Free large expired values in the background.
    pub expire: bool = false,
        switch("lazyfree-lazy-expire");

    /// Free large values in the background when a command such as RENAME overwrites them.
    pub server_del: bool = false,
        switch("lazyfree-lazy-server-del");

    /// Let DEL work like UNLINK.
    pub user_del: bool = false,
        switch("lazyfree-lazy-user-del");

    /// Let FLUSHALL and FLUSHDB without an option work like ASYNC.
    pub user_flush: bool = false,
        switch("lazyfree-lazy-user-flush");

    kept("replica-lazy-flush", Form::Switch, "no", "a full sync always frees the old dataset in the background")
        .also(&["slave-lazy-flush"]);
}
