//! Detects failed nodes, and decides which replica takes over.

mod cause;
pub(crate) mod crash;
pub(crate) mod data_port;
pub(crate) mod election;
pub(crate) mod failure;
pub(crate) mod health;
pub(crate) mod isolation;
pub(crate) mod last_write;
pub(crate) mod manual;
pub(crate) mod prospects;
pub(crate) mod quick;
pub(crate) mod replica_migration;
pub(crate) mod restart;
pub(crate) mod voters;
