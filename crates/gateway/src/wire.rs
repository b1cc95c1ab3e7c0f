//! The formats that both ends share: the frames and messages of a link, and the records in the replication log.

pub(crate) mod cursor;
pub(crate) mod feed;
pub(crate) mod frame;
pub(crate) mod layout;
pub(crate) mod message;
pub(crate) mod query;
pub(crate) mod receipt;
pub(crate) mod receipt_copy;
pub(crate) mod report;
pub(crate) mod scanner;
pub(crate) mod share;
