//! The two connections between the links. Each link dials one, and only sends on it: its standing, and at the source the batches.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_journal::{Batch, Position, Role};

use super::channel::Channel;
use super::message::{Message, Servers, Standing};
use super::state::{Link, State};
use crate::frame::{BatchId, Frame};
use crate::recording::Recording;
use crate::spool::Spool;
use crate::timing::{HEARTBEAT, RETRY, SILENCE, pause};

pub(super) fn keep_sending(link: &Link) {
    let Some(address) = &link.options.peer else { return };
    loop {
        let ended = match link.dial(address) {
            Ok(channel) => send(link, channel).context("the connection to the other link has ended"),
            Err(error) => Err(error.context("the other link can't be reached")),
        };
        link.change(|state| state.problems.broken = ended.err().map(|error| format!("{error:#}")));
        // The other link is back when it connects.
        let connections = link.state().connections;
        link.await_until(HEARTBEAT, |state| state.connections > connections);
        pause(RETRY);
    }
}

fn send(link: &Link, mut channel: Channel) -> Result<()> {
    link.change(|state| state.problems.broken = None);
    let mut told: Option<Standing> = None;
    let mut told_at = Instant::now();
    let mut heard = Instant::now();
    let mut last_sent: Option<Position> = None;
    loop {
        let spool = Arc::clone(&link.state().spool);
        let version = spool.version();
        let received = spool.sync()?;
        let state = link.state();
        if !Arc::ptr_eq(&spool, &state.spool) {
            continue;
        }
        let standing = standing(link, &state, received);
        // After a partition, TCP may wait minutes before it sends again.
        if standing.hears && state.peer.as_ref().is_some_and(|peer| peer.hears) {
            heard = Instant::now();
        }
        ensure!(heard.elapsed() < SILENCE, "it doesn't answer. Check that it runs, its --peer, and the network");
        let standby = state.standby().cloned();
        let recording = state.recording.clone();
        drop(state);
        if told.as_ref() != Some(&standing) || told_at.elapsed() >= HEARTBEAT / 2 {
            channel.send(&Message::Standing { standing: standing.clone() })?;
            told = Some(standing);
            told_at = Instant::now();
        }
        let mut frames = Vec::new();
        if let Some(standby) = standby {
            let sent_until = last_sent.filter(|sent| sent.journal == spool.journal).map(|sent| sent.batch);
            let after = sent_until.max(resume_at(&spool, &standby));
            if let Some(recording) = recording {
                request_base_if_needed(&recording, &spool, &standby, after);
            }
            if let Some(after) = after {
                frames = spool.read(after, u64::MAX, Batch::USUAL)?;
            }
        }
        match frames.last() {
            Some(last) => {
                last_sent = Some(Position { journal: spool.journal, batch: last.position.batch });
                channel.send(&Message::Batches { frames })?;
            }
            None => spool.wait(version, HEARTBEAT / 2),
        }
    }
}

/// `synced` is the last durable batch of the spool.
fn standing(link: &Link, state: &State, synced: BatchId) -> Standing {
    let problem = state.own_problem();
    let addresses = link.local.addresses().iter().map(ToString::to_string).collect();
    Standing {
        site: state.site,
        hears: state.connections > 0,
        received: if state.site.role == Role::Standby { synced } else { BatchId::default() },
        progress: state.progress,
        problem,
        servers: Servers { addresses, link_name: link.local.name.clone() },
    }
}

/// `resumes_after` is `None` if the spool has nothing with which the standby can go on.
fn request_base_if_needed(recording: &Recording, spool: &Spool, standby: &Standing, resumes_after: Option<u64>) {
    let wanted = standby.progress.wants_base;
    let after = match (resumes_after, wanted) {
        (None, _) => standby.received.number.max(wanted.unwrap_or(0)),
        (Some(_), Some(wanted)) if spool.index().base <= wanted => wanted,
        _ => return,
    };
    let start = spool.index().start();
    recording.want_base(after.max(start));
}

/// The batch behind which the standby can go on; `None` if it needs a new base.
fn resume_at(spool: &Spool, standby: &Standing) -> Option<u64> {
    let index = spool.index();
    let BatchId { number, checksum } = standby.received;
    let own_checksum = index.get(number).map_or(0, |batch| batch.checksum);
    if index.continues(number) && own_checksum == checksum {
        return Some(number);
    }
    let has_later_base = index.base > number.max(index.start());
    has_later_base.then(|| index.base - 1)
}

pub(super) fn receive(link: &Link, mut channel: Channel, first: Standing) -> Result<()> {
    ensure!(first.servers.link_name != link.local.name, "--peer names this link itself");
    link.change(|state| {
        state.connections += 1;
        state.peer = Some(first);
    });
    let ended = keep_receiving(link, &mut channel);
    link.change(|state| state.connections -= 1);
    ended
}

/// Only an error ends it.
fn keep_receiving(link: &Link, channel: &mut Channel) -> Result<()> {
    loop {
        let message = channel.receive()?;
        link.require_network()?;
        match message {
            Message::Standing { standing } => link.change(|state| state.peer = Some(standing)),
            Message::Batches { frames } => store(link, frames)?,
            _ => bail!("the other link has sent an order"),
        }
    }
}

/// An error ends the connection, and the source goes on from the batch that we name next.
fn store(link: &Link, mut frames: Vec<Frame>) -> Result<()> {
    // The lock keeps the role, and keeps a second connection out.
    let mut state = link.state();
    let journal = state.spool.journal;
    let last = state.spool.index().last();
    let is_standby = state.site.role == Role::Standby;
    frames.retain(|frame| is_standby && frame.position.journal == journal && frame.position.batch > last);
    let stored = state.spool.append(&frames, Vec::new());
    state.problems.unstored = stored.as_ref().err().map(|error| format!("{error:#}"));
    stored
}
