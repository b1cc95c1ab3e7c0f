//! Random faults in quick succession, without an operator who waits until all is whole. Each swarm aims at one machine.
//!
//! A seed draws a deployment and its faults. Then all faults end, and the deployment must recover.

mod replication;
mod sentinel;
mod sync_set;
