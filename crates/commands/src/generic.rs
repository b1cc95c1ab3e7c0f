//! Commands on keys of any type.

pub(crate) mod cursor;
pub(crate) mod dump;
pub(crate) mod expire;
pub(crate) mod object;
pub(crate) mod place;
pub(crate) mod read;
pub(crate) mod remove;
pub(crate) mod scan;
pub(crate) mod sort;
pub(crate) mod ttl;
