//! Performs the outputs of the machine of this cluster node (`cluster/state.rs`).
//!
//! ```text
//!   CLUSTER ... (exclusive) ───────┐
//!   PUBLISH, SPUBLISH ─────────────┤  inputs   ┌─────────┐  outputs   ┌─► links, nodes.conf, the log: the bus thread
//!   the bus thread: packets, links ┼──────────►│ machine │───────────►│
//!   timers, state of replication ──┘           └─────────┘            └─► the data plane, with exclusive access
//! ```
//!
//! **Two queues.** The bus thread performs outputs for the bus in order, and never waits for the data plane. So a slow
//! command can't make this node look dead. Other outputs need the data plane to stand still: another slot map, another
//! primary, a pause of writes. A thread with exclusive access performs all of these that are due, in order. The control
//! thread makes sure that this happens soon.
//!
//! **The barrier.** An output for the data plane that follows a change of this node's own state waits until nodes.conf
//! has it. An operator's command doesn't wait: as in Redis, it answers when it is in force, and nodes.conf is written
//! afterwards.
//!
//! [`quorate_node::cluster`] keeps both queues.

mod authentication;
mod bus;
mod clock;
mod drops;
mod export;
mod file;
pub mod import;
mod isolation;
pub mod layout;
mod load;
mod seeds;
mod settings;
pub mod state;
pub mod status;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_cluster::{Answer, Input, Order, Output, Slots};
use quorate_keyspace::{Db, Slot};
use quorate_node::cluster::{follow_order, is_turn};
use quorate_replication::Addr;

use crate::control::replication;
use crate::control::server::Server;
use crate::data::clients::sessions::Everyone;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::{Loading, Role};
use crate::data::push::maintenance::Event;
use crate::data::routing::Routing;
use crate::os::log;

pub use bus::start;
pub use export::piece::read_piece;
use file::Saved;
use state::Node;

/// Gives the machine an operator's order with exclusive access. Its effect on clients is in force when this
/// returns.
pub fn order(server: &Arc<Server>, node: &Node, everyone: &mut Everyone<'_, '_>, order: Order) -> Answer {
    let mut inner = node.inner.lock();
    status::tell(server, &mut inner);
    let (answer, for_sync_set) = inner.change(|part| part.order(server.now(), order));
    drop(inner);
    if let (Some(set), Some(input)) = (&server.sync_set, for_sync_set) {
        set.order(input);
    }
    perform_tasks(server, node, everyone, u64::MAX);
    node.wake();
    answer
}

/// Performs the tasks for which the data plane must stand still.
pub fn perform(server: &Arc<Server>, node: &Node, everyone: &mut Everyone<'_, '_>) {
    perform_tasks(server, node, everyone, node.persisted.load(Ordering::Acquire));
    if node.has_new_map.swap(false, Ordering::AcqRel)
        && let Some(routing) = &server.published().cluster
    {
        let is_elsewhere = |channel: &[u8]| !routing.map.is_held_here(Slot::of(channel).index() as u16);
        crate::data::push::pubsub::end_shard_channels(server, everyone, is_elsewhere);
    }
}

fn perform_tasks(server: &Arc<Server>, node: &Node, everyone: &mut Everyone<'_, '_>, persisted: u64) {
    loop {
        let task = node.inner.lock().part.next_task(persisted);
        let Some(task) = task else {
            if !find_occupied(server, node) {
                return;
            }
            continue;
        };
        let is_turn = is_turn(&task);
        perform_task(server, node, everyone, task);
        if is_turn {
            node.inner.lock().part.end_turn();
        }
    }
}

/// Tells the machine which slots have keys, if it has asked and all data are loaded. Returns whether it did.
fn find_occupied(server: &Server, node: &Node) -> bool {
    if server.published().loading != Loading::No || !node.wants_occupied.swap(false, Ordering::AcqRel) {
        return false;
    }
    let next = |from: usize| server.space.next_occupied_in_any(from).map(Slot::index);
    let occupied: Slots = std::iter::successors(next(0), |slot| next(slot + 1)).map(|slot| slot as u16).collect();
    node.submit(server, Input::Occupied(occupied));
    true
}

fn perform_task(server: &Arc<Server>, node: &Node, everyone: &mut Everyone<'_, '_>, task: Output) {
    match task {
        Output::Publish(map) => {
            let routing = Routing::new(map, &server.config.load());
            let routing = Arc::new(routing.after(server.published().cluster.as_deref()));
            let held_some = server.published().cluster.as_ref().is_some_and(|routing| routing.map.holds_any());
            if let Some(load) = &server.published().slot_load {
                load.forget(|slot| routing.map.is_held_here(slot.index() as u16));
            }
            if let Some(before) = &server.published().cluster {
                server.maintenance.compare(server, before, &routing);
            }
            // The keys of a slot that has left are deleted next, and a draft would bring some back.
            everyone.exclusive().drop_drafts();
            server.publish(|next| next.cluster = Some(routing));
            crate::data::request::route::after_change(&server.data);
            server.service.tell_sentinel_port();
            if std::mem::take(&mut node.inner.lock().is_map_awaited) || held_some {
                server.send_to_all(|| ThreadMessage::Resume);
            }
            node.has_new_map.store(true, Ordering::Release);
        }
        Output::Follow { node: primary, ip, port, consent } => {
            replication::order(server, everyone, follow_order(primary, Addr::new(ip, port), consent));
        }
        Output::Lead { has_all } => {
            replication::lead(server, everyone, !has_all);
        }
        Output::PauseWrites => {
            let offset = server.control.hold_writes(server);
            server.maintenance.announce(server, Event::FailingOver);
            if let Some(offset) = offset {
                node.submit(server, Input::WritesPaused { offset });
            }
        }
        Output::ResumeWrites => {
            server.publish(|next| next.handover = false);
            server.maintenance.end_failover(server);
            server.send_to_all(|| ThreadMessage::Resume);
        }
        Output::ReleaseWrites => node.release_writes(server),
        Output::HoldSlots { id } if server.txn.delays_migration(server) => {
            server.txn.send(server, crate::data::txn::Event::Hold(id));
        }
        Output::HoldSlots { id } => node.submit(server, Input::SlotsHeld { id, offset: server.replog.end().0 }),
        Output::DropKeys(slots) => node.drops.add(&server.data, slots),
        Output::FindOccupied => node.wants_occupied.store(true, Ordering::Release),
        Output::ShareSlotStates(states) => {
            if server.replog.is_on() && server.published().role == Role::Primary {
                let mut ping = Vec::new();
                quorate_resp::encode_request(&mut ping, &[b"PING", states.to_text().as_bytes()]);
                server.append_own_aside(&ping);
            }
        }
        Output::LeaveSyncSet => {
            if let Some(set) = &server.sync_set {
                set.order(quorate_syncset::Input::Leave { leads: false });
            }
        }
        Output::DropEverything => drop_everything(server, everyone),
        other => unreachable!("{other:?} is for the bus thread"),
    }
}

fn drop_everything(server: &Arc<Server>, everyone: &mut Everyone<'_, '_>) {
    server.replace_records(&[], &[], Default::default());
    for number in 0..server.space.databases() {
        server.space.reclaim().tables(everyone.exclusive().flush(Db(number as u16)));
    }
    replication::order(server, everyone, quorate_replication::Order::Forget);
    // The log has no record of this, so a restart would bring the keys back.
    if server.aof.phase() == crate::persist::aof::Phase::On {
        server.aof.ask(server, true);
    }
}

/// Subscribes the node to changes of the configuration.
pub fn attach(server: &Arc<Server>) {
    let listener = Arc::downgrade(server);
    server.on_config_change(move |change| {
        let Some(server) = listener.upgrade() else { return };
        let Some(node) = server.cluster.get() else { return };
        node.configure(&server, &change.config);
        let map = server.published().cluster.as_ref().map(|routing| Arc::clone(&routing.map));
        if let Some(map) = map {
            let routing = Arc::new(Routing::new(map, &change.config).after(server.published().cluster.as_deref()));
            server.publish(|next| next.cluster = Some(routing));
        }
    });
}

/// A warning without its subject, if clients need a password but other nodes don't.
pub fn open_bus(server: &Server) -> Option<&'static str> {
    let config = server.config.load();
    let checks_certificates = config.tls.cluster;
    let is_open = config.cluster.secret.is_none() && !checks_certificates && server.published().needs_auth;
    is_open.then_some(
        "asks clients for a password, but lets any node join and read published messages. Set cluster-secret at all nodes",
)
}

/// Opens nodes.conf and creates the node and its bus. Returns None if `cluster-enabled` is off.
///
/// # Errors
/// nodes.conf is damaged or in use, or the bus can't listen.
pub fn open(server: &Arc<Server>, seed: u64) -> anyhow::Result<Option<bus::Bus>> {
    if !server.config.load().cluster.enabled {
        return Ok(None);
    }
    let (saved, conf) = Saved::open(&server.config.load())?;
    if let Some(conf) = &conf {
        let me = conf.nodes.iter().find(|node| node.flags.any(quorate_cluster::NodeFlags::MYSELF));
        log::notice(&format!("Node configuration loaded, I'm {}", me.expect("a file without one is refused").id));
    }
    if let Some(warning) = open_bus(server) {
        log::warning(&format!("WARNING: This node {warning}"));
    }
    let node = Node::new(server, saved, conf, seed);
    isolation::follow(&server.fence, node.inner.lock().part.machine());
    // Before clients connect: without a map, a server counts as no cluster node.
    let map = node.inner.lock().part.take_first_map();
    let routing = Arc::new(Routing::new(map, &server.config.load()));
    server.publish(|next| next.cluster = Some(routing));
    assert!(server.cluster.set(node).is_ok(), "a server is one node");
    attach(server);
    Ok(Some(bus::Bus::open(server)?))
}
