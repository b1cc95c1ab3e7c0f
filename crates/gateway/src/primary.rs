//! The primary's end of the client port.

pub(crate) mod feeds;
pub(crate) mod full_disk;
pub(crate) mod grant;
pub(crate) mod search;
pub mod watch;
