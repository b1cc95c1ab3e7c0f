//! Size limits of the compact encodings.
//!
//! They are configuration, not state: each call that changes a value gets the current limits. So `CONFIG SET` takes
//! effect at the next change of a value, and converts nothing by itself. Names and defaults are those of Redis 7.2.

use crate::stream::Window;

/// Limits of the compact encodings. The fields are named after the directives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Most fields of a hash that is one listpack.
    pub hash_max_listpack_entries: usize,
    /// Longest field or value in the listpack of a hash, bytes.
    pub hash_max_listpack_value: usize,
    /// Most members of an intset.
    pub set_max_intset_entries: usize,
    /// Most members of a set that is one listpack.
    pub set_max_listpack_entries: usize,
    /// Longest member in the listpack of a set, bytes.
    pub set_max_listpack_value: usize,
    /// Most members of a sorted set that is one listpack.
    pub zset_max_listpack_entries: usize,
    /// Longest member in the listpack of a sorted set, bytes.
    pub zset_max_listpack_value: usize,
    /// Above 0: most elements in a node of a list. -1 to -5: 4, 8, 16, 32 or 64 KiB per node.
    pub list_max_listpack_size: i32,
    /// An element of at least this many bytes gets a list node of its own. 0 leaves that to the size of a node. Only
    /// DEBUG QUICKLIST-PACKED-THRESHOLD and tests set it.
    pub list_packed_threshold: usize,
    /// Longest sparse HyperLogLog, bytes.
    pub hll_sparse_max_bytes: usize,
    /// Most bytes in a node of a stream; 0 is no limit.
    pub stream_node_max_bytes: usize,
    /// Most entries in a node of a stream; 0 is no limit.
    pub stream_node_max_entries: usize,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`, for streams that have no window of their own.
    pub stream_idmp: Window,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            hash_max_listpack_entries: 128,
            hash_max_listpack_value: 64,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            list_max_listpack_size: -2,
            list_packed_threshold: 0,
            hll_sparse_max_bytes: 3000,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            stream_idmp: Window::default(),
        }
    }
}
