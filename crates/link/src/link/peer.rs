//! The two connections between the links. Each link dials one, and only sends on it: its standing, and at the source the batches.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_journal::{Batch, Checkpoint, Identity, Position, Role};
use quorate_stdx::codec::Wire;
use quorate_topology::Address;

use super::channel::Channel;
use super::fence;
use super::message::{Message, Order, Servers, Standing};
use super::state::{Charge, Link, State};
use crate::frame::{BatchId, Frame};
use crate::recording::Recording;
use crate::spool::Spool;
use crate::timing::{HEARTBEAT, RETRY_PAUSE, SILENCE_LIMIT, pause};

pub(super) fn keep_sending(link: &Link) {
    let Some(address) = &link.options.peer else { return };
    loop {
        // A clone must tell nothing. But a link whose servers are down may still have batches for the one that calls it.
        if !link.await_until(HEARTBEAT, |state| state.charge == Charge::Held || state.incoming_connections > 0) {
            continue;
        }
        let ended = match ask_for_identity(link, address) {
            Ok(answer) => send(link, answer).context("the connection to the other link has ended"),
            Err(error) => Err(error.context("the other link can't be reached")),
        };
        link.change_state(|state| state.problems.connection = ended.err().map(|error| format!("{error:#}")));
        // The other link is back when it connects.
        let connections_before = link.state().incoming_connections;
        link.await_until(HEARTBEAT, |state| state.incoming_connections > connections_before);
        pause(RETRY_PAUSE);
    }
}

/// The other link's reply to [`Order::Identity`], and a connection that can go on.
pub(super) struct Answer {
    channel: Channel,
    /// False for version 0.3.0, which closes the connection at an unknown message.
    keeps_identity: bool,
    pub(super) identity: Option<Identity>,
}

pub(super) fn ask_for_identity(link: &Link, address: &Address) -> Result<Answer> {
    // The first failure may also be a restart.
    for _ in 0..2 {
        let mut channel = link.dial(address)?;
        if let Ok(reply) = channel.order(Order::Identity) {
            return Ok(Answer { channel, keeps_identity: true, identity: Wire::decode(&reply).flatten() });
        }
    }
    Ok(Answer { channel: link.dial(address)?, keeps_identity: false, identity: None })
}

fn send(link: &Link, answer: Answer) -> Result<()> {
    let Answer { mut channel, keeps_identity, .. } = answer;
    link.change_state(|state| state.problems.connection = None);
    let mut told_standing: Option<Standing> = None;
    let mut told_at = Instant::now();
    let mut connected_at = Instant::now();
    let mut last_sent: Option<Position> = None;
    loop {
        // The sync waits for the disk, so the state is not locked meanwhile.
        let spool = Arc::clone(&link.state().spool);
        // The version is read before the batches, so the wait below misses no later one.
        let version = spool.version();
        let last_synced = spool.sync()?;
        let state = link.state();
        state.require_no_other_holder()?;
        // A new role may have brought another spool during the sync, and the standing must not mix the two.
        let is_spool_replaced = !Arc::ptr_eq(&spool, &state.spool);
        if is_spool_replaced {
            continue;
        }
        let standing = own_standing(link, &state, last_synced);
        let is_connected_both_ways =
            standing.has_incoming_connection && state.peer.as_ref().is_some_and(|peer| peer.has_incoming_connection);
        if is_connected_both_ways {
            connected_at = Instant::now();
        }
        // After a partition, TCP may wait minutes before it sends again.
        ensure!(
            connected_at.elapsed() < SILENCE_LIMIT,
            "it doesn't answer. Check that it runs, its --peer, and the network"
        );
        let standby = state.connected_standby().cloned();
        let recording = state.recording.clone();
        drop(state);
        if told_standing.as_ref() != Some(&standing) || told_at.elapsed() >= HEARTBEAT / 2 {
            channel.send(&Message::Standing { standing: standing.clone() })?;
            told_standing = Some(standing);
            told_at = Instant::now();
        }
        let mut frames = Vec::new();
        if let Some(standby) = standby.filter(|standby| !standby.is_ahead_of(&spool)) {
            let after = send_after(&spool, &standby, last_sent);
            if let Some(recording) = recording {
                request_base_if_needed(&recording, &spool, &standby, after);
            }
            if let Some(after) = after {
                frames = spool.read_to_newest(after, Batch::USUAL_BYTES)?;
            }
        }
        match frames.last() {
            Some(last) => {
                last_sent = Some(Position { journal: spool.journal, batch: last.position.batch });
                let checkpoint = if keeps_identity { Checkpoint::decode(&spool.index().checkpoint) } else { None };
                channel.send(&match checkpoint {
                    Some(Checkpoint { identity, .. }) => Message::BatchesOf { frames, identity },
                    None => Message::Batches { frames },
                })?;
            }
            None => spool.await_change(version, HEARTBEAT / 2),
        }
    }
}

/// The batch behind which this connection goes on; `None` if the standby needs a new base.
fn send_after(spool: &Spool, standby: &Standing, last_sent: Option<Position>) -> Option<u64> {
    let needed_after = standby_resumes_after(spool, standby);
    let Some(sent) = last_sent.filter(|sent| sent.journal == spool.journal) else { return needed_after };
    match needed_after {
        Some(needed_after) if needed_after > sent.batch => Some(needed_after),
        // The standby's last word doesn't count the batches that are on their way.
        _ => Some(sent.batch),
    }
}

fn own_standing(link: &Link, state: &State, last_synced: BatchId) -> Standing {
    let problem = state.own_problem();
    let addresses = link.local.addresses().iter().map(ToString::to_string).collect();
    Standing {
        site: state.site,
        has_incoming_connection: state.incoming_connections > 0,
        last_stored: if state.site.role == Role::Standby { last_synced } else { BatchId::default() },
        progress: state.progress,
        problem,
        servers: Servers { addresses, link_name: link.local.name.clone() },
    }
}

impl Standing {
    /// Whether this standby has batches that the source's spool has never had. A new base could then set it back.
    pub(super) fn is_ahead_of(&self, spool: &Spool) -> bool {
        let index = spool.index();
        let BatchId { number, checksum } = self.last_stored;
        let has_other_batch =
            index.get(number).is_some_and(|own| own.checksum != checksum) && index.last_base <= number;
        has_other_batch || self.highest_batch() > index.last_number()
    }

    pub(super) fn highest_batch(&self) -> u64 {
        self.last_stored.number.max(self.progress.wants_base_after.unwrap_or(0))
    }
}

/// Lets the recording at this link go on, although the standby loses data by that.
pub(super) fn accept_breaks(link: &Link) {
    let recording = link.state().recording.clone();
    if let Some(recording) = recording {
        recording.accept_breaks();
    }
}

/// `resumes_after` is `None` if the spool has nothing with which the standby can go on.
fn request_base_if_needed(recording: &Recording, spool: &Spool, standby: &Standing, resumes_after: Option<u64>) {
    let wanted_after = standby.progress.wants_base_after;
    let last_stored = standby.last_stored.number;
    let after = match (resumes_after, wanted_after) {
        (None, None) => last_stored,
        (None, Some(wanted_after)) => wanted_after.max(last_stored),
        (Some(_), Some(wanted_after)) if spool.index().last_base <= wanted_after => wanted_after,
        _ => return,
    };
    // A base that the spool has dropped is of no use.
    let last_dropped = spool.index().number_before_first();
    recording.request_base(after.max(last_dropped));
}

/// The batch behind which the standby can go on; `None` if it needs a new base.
fn standby_resumes_after(spool: &Spool, standby: &Standing) -> Option<u64> {
    let index = spool.index();
    let BatchId { number, checksum } = standby.last_stored;
    let own_checksum = index.get(number).map_or(0, |batch| batch.checksum);
    if index.has_all_after(number) && own_checksum == checksum {
        return Some(number);
    }
    let is_base_later = index.last_base > number;
    let is_base_in_spool = index.last_base > index.number_before_first();
    (is_base_later && is_base_in_spool).then(|| index.last_base - 1)
}

pub(super) fn receive(link: &Link, mut channel: Channel, first: Standing) -> Result<()> {
    ensure!(first.servers.link_name != link.local.name, "--peer names this link itself");
    channel.expect_heartbeats()?;
    let mut checked_against = String::new();
    require_peer(link, &first, &mut checked_against)?;
    link.change_state(|state| {
        state.incoming_connections += 1;
        state.peer = Some(first);
    });
    let ended = keep_receiving(link, &mut channel, checked_against);
    link.change_state(|state| state.incoming_connections -= 1);
    ended
}

/// Fails for the link of a site that was replaced, and fences its servers. It has the secret, but `--peer` leads elsewhere.
///
/// `checked_against` is the name of the known peer at the last check of this connection.
fn require_peer(link: &Link, caller: &Standing, checked_against: &mut String) -> Result<()> {
    let known_name = link.state().other_servers.link_name.clone();
    let is_checked = std::mem::replace(checked_against, known_name.clone()) == known_name;
    if is_checked || known_name == caller.servers.link_name {
        return Ok(());
    }
    let site = link.state().site;
    let address = link.options.peer.as_ref().context("this link has no peer")?;
    let is_peer = match link.dial(address).and_then(|mut channel| channel.order(Order::Name)) {
        Ok(name) => name == caller.servers.link_name.as_bytes(),
        // The peer is down, or runs version 0.2.0.
        Err(_) => !site.outdates(&caller.site),
    };
    if !is_peer && site.outdates(&caller.site) {
        fence::close_all(&link.local.login, &caller.servers, site.term)?;
    }
    ensure!(is_peer, "--peer leads to another link");
    Ok(())
}

/// Only an error ends it.
fn keep_receiving(link: &Link, channel: &mut Channel, mut checked_against: String) -> Result<()> {
    loop {
        let message = channel.receive()?;
        link.require_network()?;
        link.state().require_no_other_holder()?;
        match message {
            Message::Standing { standing } => {
                require_peer(link, &standing, &mut checked_against)?;
                link.change_state(|state| state.peer = Some(standing));
            }
            Message::Batches { frames } => store_batches(link, frames, Vec::new())?,
            Message::BatchesOf { frames, identity } => store_batches(link, frames, identity.encode())?,
            _ => bail!("the other link has sent an order"),
        }
    }
}

/// An error ends the connection, and the source goes on from the batch that we name next.
fn store_batches(link: &Link, mut frames: Vec<Frame>, identity: Vec<u8>) -> Result<()> {
    // The source waits while this thread reads nothing.
    let has_room = link.await_until(HEARTBEAT * 2, |state| !state.spool.is_full());
    if !has_room {
        let why =
            "the journal of the standby has reached --max-journal or its share of the disk, so it takes no more writes";
        link.state().problems.spool = Some(why.to_owned());
        bail!(why);
    }
    // The lock keeps the role, and keeps a second connection out.
    let mut state = link.state();
    let journal = state.spool.journal;
    let last_stored = state.spool.index().last_number();
    let is_standby = state.site.role == Role::Standby;
    frames.retain(|frame| is_standby && frame.position.journal == journal && frame.position.batch > last_stored);
    let stored = state.spool.append(&frames, identity);
    state.problems.spool = stored.as_ref().err().map(|error| format!("{error:#}"));
    stored
}
