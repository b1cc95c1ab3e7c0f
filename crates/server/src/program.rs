//! The start of a server: the sources of its configuration, the order of the steps, and its endpoint for metrics.

pub mod metrics;
pub mod options;
pub mod proxy;
pub mod start;
