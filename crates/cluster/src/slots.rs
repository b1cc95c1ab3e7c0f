//! The owners of hash slots, and the ways in which slots move.

pub(crate) mod claims;
mod demotion;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod map;
mod reports;
pub(crate) mod requests;
pub(crate) mod reshard;
pub(crate) mod slot_states;
pub(crate) mod transfer;

pub use quorate_stdx::{SLOTS, Slots};
