//! The calls from the request path to the layers above it: persistence and the control plane.

use std::any::Any;

use mio::Token;
use quorate_cluster::TransferId;
use quorate_replication::Input;
use quorate_stdx::{Lineage, Mono, Offset};

use crate::data::clients::handoff::Batch;
use crate::data::clients::id::ClientId;
use crate::data::txn::Inbox;

/// The server implements this. Commands in `admin/` reach the whole server through [`Any`].
pub trait Drivers: Any + Send + Sync {
    /// Gives the replication machine an input.
    fn submit(&self, input: Input);

    /// Ends the WAIT of a client that is gone. The client gets no reply.
    fn abandon_wait(&self, client: ClientId);

    /// Lets each protocol decide again whose decision in the write fence has expired.
    fn renew_fence(&self, now: Mono);

    /// Accepts the connections that wait at a listener. They come as messages to the caller, which is the only network thread.
    fn accept(&self, listener: Token);

    /// Wakes the threads that poll, after a change has ended their idle backoff.
    fn wake_pollers(&self);

    /// Runs requests of a client at the new primary.
    fn relay(&self, batch: Batch);

    /// Reports that a client which has been relayed is gone.
    fn end_relay(&self, client: ClientId);

    /// The lineage of the dataset, up to the end of the log.
    fn lineage(&self) -> Lineage;

    /// The cluster, for a proxy whose connection has come to this address.
    fn layout(&self, own_ip: std::net::IpAddr, is_encrypted: bool) -> quorate_gateway::Layout;

    /// The addresses that our replicas have announced.
    fn replica_addresses(&self) -> Vec<quorate_gateway::Address>;

    /// Waits a short time until the changes of directives and users are on disk.
    /// Returns false if the disk has no room for them.
    fn await_saved_settings(&self) -> bool;

    /// Whether this user was changed or deleted on the client port, so that all nodes get the same one.
    fn shares_user(&self, name: &[u8]) -> bool;

    /// Has the log written to the append-only file, or synced. A network thread calls this before it sends replies.
    fn write_log(&self);

    /// The offset up to which the log is on disk; `None` while the files do not hold the dataset.
    fn durable_offset(&self) -> Option<Offset>;

    /// Reports that more of the log is on disk.
    fn on_disk_moved(&self);

    /// Reports that the append-only files have lost acknowledged writes.
    fn on_files_lost(&self);

    /// Writes the files with our identity and our votes again if they are missing.
    fn restore_small_files(&self);

    /// Whether a newer slot map only waits for exclusive access. If so, postponed requests are resumed after it.
    fn await_newer_map(&self) -> bool;

    /// Sends a Pub/Sub message to the other nodes of the cluster, or of the shard.
    fn publish_to_cluster(&self, is_sharded: bool, channel: &[u8], payload: &[u8]);

    /// Ends the process for a shutdown, while the caller has exclusive access and writes that it can't take back. Returns
    /// only if the append-only file does not hold the dataset yet.
    fn exit_in_script(&self);

    /// Wakes the thread of the sync set.
    fn wake_sync_set(&self);

    /// Reports that no open transaction pins the slots any more that a migration holds.
    fn on_slots_unpinned(&self, id: TransferId);

    /// Starts the driver of transactions over shards.
    fn start_transactions(&self) -> Inbox;

    /// Reports that the connection of a slot import has closed.
    fn on_import_closed(&self, id: TransferId);
}
