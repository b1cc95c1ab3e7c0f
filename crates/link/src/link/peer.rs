//! The two connections between the links. Each link dials one, and only sends on it: its standing, and at the source the batches.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_journal::{Batch, Role};

use super::channel::Channel;
use super::message::{Message, Standing};
use super::state::Link;
use crate::frame::Frame;
use crate::spool::Spool;
use crate::timing::{HEARTBEAT, RETRY, SILENCE, pause};

pub(super) fn keep_sending(link: &Link) {
    let Some(address) = &link.options.peer else { return };
    loop {
        let channel = link.dial(address).context("the other link can't be reached");
        let ended =
            channel.and_then(|channel| send(link, channel).context("the connection to the other link has ended"));
        link.change(|state| state.problems.broken = ended.err().map(|error| format!("{error:#}")));
        // The other link is back when it connects.
        let connections = link.state().connections;
        link.await_state(HEARTBEAT, |state| (state.connections > connections).then_some(()));
        pause(RETRY);
    }
}

fn send(link: &Link, mut channel: Channel) -> Result<()> {
    link.change(|state| state.problems.broken = None);
    let mut told = None::<(Standing, Instant)>;
    let mut heard = Instant::now();
    let mut sent = None;
    loop {
        let spool = Arc::clone(&link.state().spool);
        let version = spool.version();
        let received = spool.sync()?;
        let state = link.state();
        if !Arc::ptr_eq(&spool, &state.spool) {
            continue;
        }
        let standing = Standing {
            site: state.site,
            hears: state.connections > 0,
            received: if state.site.role == Role::Standby { received } else { (0, 0) },
            progress: state.progress,
            problem: state.own_problem(),
            servers: (link.local.addresses().iter().map(ToString::to_string).collect(), link.local.name.clone()),
        };
        // After a partition, TCP may wait minutes before it sends again.
        if standing.hears && state.peer.as_ref().is_some_and(|peer| peer.hears) {
            heard = Instant::now();
        }
        ensure!(heard.elapsed() < SILENCE, "it doesn't answer. Check that it runs, its --peer, and the network");
        let standby = state.standby().cloned();
        let recording = state.recording.clone();
        drop(state);
        if told.as_ref().is_none_or(|(before, at)| *before != standing || at.elapsed() >= HEARTBEAT / 2) {
            channel.send(&Message::Standing { standing: standing.clone() })?;
            told = Some((standing, Instant::now()));
        }
        let mut frames = Vec::new();
        if let Some(standby) = standby {
            let sent_until = sent.filter(|(journal, _)| *journal == spool.journal).map(|(_, after)| after);
            let after = sent_until.max(resume_at(&spool, &standby));
            let wanted = standby.progress.wants_base.max(after.is_none().then_some(standby.received.0));
            let wanted = wanted.filter(|wanted| spool.index().base <= *wanted || after.is_none());
            if let Some((wanted, recording)) = wanted.zip(recording) {
                let start = spool.index().start();
                recording.want_base(wanted.max(start));
            }
            frames = after.map_or(Ok(frames), |after| spool.read(after, u64::MAX, Batch::USUAL))?;
        }
        match frames.last() {
            Some(last) => {
                sent = Some((spool.journal, last.position.batch));
                channel.send(&Message::Batches { frames })?;
            }
            None => spool.wait(version, HEARTBEAT / 2),
        }
    }
}

/// The batch behind which the standby can go on; `None` if it needs a new base.
fn resume_at(spool: &Spool, standby: &Standing) -> Option<u64> {
    let index = spool.index();
    let (number, checksum) = standby.received;
    let continues = index.continues(number) && index.get(number).map_or(0, |batch| batch.checksum) == checksum;
    continues.then_some(number).or_else(|| (index.base > number.max(index.start())).then(|| index.base - 1))
}

pub(super) fn receive(link: &Link, mut channel: Channel, first: Standing) -> Result<()> {
    ensure!(first.servers.1 != link.local.name, "--peer names this link itself");
    link.change(|state| {
        state.connections += 1;
        state.peer = Some(first);
    });
    let mut next = || match channel.receive().and_then(|message| link.require_network().map(|()| message))? {
        Message::Standing { standing } => {
            link.change(|state| state.peer = Some(standing));
            Ok(())
        }
        Message::Batches { frames } => store(link, frames),
        _ => bail!("the other link has sent an order"),
    };
    let ended = loop {
        if let Err(error) = next() {
            break Err(error);
        }
    };
    link.change(|state| state.connections -= 1);
    ended
}

/// An error ends the connection, and the source goes on from the batch that we name next.
fn store(link: &Link, mut frames: Vec<Frame>) -> Result<()> {
    // The lock keeps the role, and keeps a second connection out.
    let mut state = link.state();
    let journal = state.spool.journal;
    let last = state.spool.index().end().0;
    frames.retain(|frame| {
        state.site.role == Role::Standby && frame.position.journal == journal && frame.position.batch > last
    });
    let stored = state.spool.append(&frames, Vec::new());
    state.problems.unstored = stored.as_ref().err().map(|error| format!("{error:#}"));
    stored
}
