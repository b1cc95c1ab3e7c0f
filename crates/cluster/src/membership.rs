//! Which nodes belong to the cluster: its identity, joining, and the bootstrap of a new cluster.

pub(crate) mod absent_voters;
pub(crate) mod bootstrap;
pub(crate) mod identity;
pub(crate) mod joining;
pub mod placement;
pub(crate) mod rejoining;
pub(crate) mod retirement;
mod rivals;
pub(crate) mod second_founding;
