//! Answers the orders on one connection. Those that change the role go to the role's thread, and this one waits for their end.

use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, ensure};
use crossbeam_channel::Sender;
use quorate_journal::Role;
use quorate_stdx::codec::Wire as _;
use quorate_topology::Address;

use super::channel::Channel;
use super::message::{Message, Order};
use super::roles::Request;
use super::state::{Link, State};
use super::verify::{self, Reader};
use crate::timing::{GRACE, HEARTBEAT, PATIENCE, age};

const NEEDS_BOTH_ERROR: &str = "a switch needs both links. If the other site is lost, use quorate link promote";

pub(super) fn serve(link: &Link, mut channel: Channel, mut message: Message, requests: &Sender<Request>) -> Result<()> {
    let mut reader = Reader::new(link.source());
    while let Message::Order { order } = message {
        let state = link.state();
        let peer = state.peer.as_ref().map(|peer| peer.site);
        let has_source = peer.is_some_and(|peer| state.site.follows(&peer));
        let has_standby = peer.is_some_and(|peer| peer.follows(&state.site));
        drop(state);
        let result = match (&order, &link.options.peer) {
            (Order::Status, _) => Ok(link.report().encode()),
            (Order::Switch, Some(other)) if has_source => switch_at_source(link, other),
            (Order::Verify, Some(other)) if has_standby => {
                link.dial(other).and_then(|mut standby| standby.order(order))
            }
            (Order::Switch, Some(_)) => switch(link, requests).map(Vec::from),
            (Order::Switch | Order::Promote { .. }, _) => order_opening(link, requests, order).map(Vec::from),
            (Order::Rejoin | Order::End { .. }, _) => ask_worker(link, requests, order).map(Vec::from),
            (Order::Verify, _) => verify::run(link).map(Vec::from),
            (Order::Cut | Order::Catalog | Order::Scan | Order::Digests { .. }, _) => {
                verify::answer(link, &mut reader, order)
            }
        };
        channel.reply(result)?;
        message = channel.receive()?;
    }
    Ok(())
}

/// Passes the order to switch on to the link of the source.
fn switch_at_source(link: &Link, source: &Address) -> Result<Vec<u8>> {
    let reply = link.dial(source).context(NEEDS_BOTH_ERROR)?.order(Order::Switch)?;
    // The other link has answered when its role is stored, and its word may arrive here a moment later.
    link.await_until(HEARTBEAT, |state| {
        state.connected_standby().is_some_and(|standby| standby.progress.whole_at.is_some())
    });
    Ok(reply)
}

fn ask_worker(link: &Link, requests: &Sender<Request>, order: Order) -> Result<String> {
    let (reply, answer) = crossbeam_channel::bounded(1);
    requests.send(Request { order, reply }).map_err(|_| anyhow!("the link is ending"))?;
    link.wake();
    answer.recv()?
}

fn problem_text(link: &Link) -> String {
    link.report().problem.unwrap_or("the standby is behind".to_owned())
}

/// Gives an order that ends with this site as the source.
fn order_opening(link: &Link, requests: &Sender<Request>, order: Order) -> Result<String> {
    let text = ask_worker(link, requests, order)?;
    let is_open = link.await_until(PATIENCE, |state| state.site.role == Role::Source);
    ensure!(is_open, "the promotion is stored, but this site accepts no writes yet: {}", problem_text(link));
    Ok(text)
}

fn is_standby_ready(state: &State) -> bool {
    let Some(standby) = state.connected_standby() else { return false };
    let is_healthy = standby.problem.is_none() && state.problems.connection.is_none();
    let is_recent = standby.progress.whole_at.is_some_and(|time| age(time) < HEARTBEAT / 2 * 3);
    is_healthy && is_recent && standby.progress.last_played.is_some()
}

fn switch(link: &Link, requests: &Sender<Request>) -> Result<String> {
    let site = link.state().site;
    ensure!(site.role != Role::Standby, "{NEEDS_BOTH_ERROR}: {}", problem_text(link));
    ensure!(site.role == Role::Source, "nothing was changed: the role of this site is {}", site.role.name());
    // Writes stop only when the standby has shown that it can follow quickly.
    let is_ready = link.await_until(GRACE, is_standby_ready);
    ensure!(is_ready, "nothing was changed: {}", problem_text(link));
    let started_at = Instant::now();
    ask_worker(link, requests, Order::Switch)?;
    let switch_outcome = |state: &mut State| {
        if let Some(why) = state.problems.abandoned_switch.take() {
            return Some(Err(why));
        }
        let peer = state.peer.as_ref()?.site;
        let is_done = peer.role == Role::Source && state.site.follows(&peer);
        is_done.then(|| Ok(started_at.elapsed()))
    };
    let ended = link
        .await_state(PATIENCE, switch_outcome)
        .with_context(|| format!("the switch is decided, but not complete: {}", problem_text(link)))?;
    let write_pause =
        ended.map_err(|why| anyhow!("the switch is given up, and the source accepts writes again: {why}"))?;
    link.await_until(HEARTBEAT, |state| state.progress.whole_at.is_some());
    let other = link.options.peer.as_ref().map(ToString::to_string).unwrap_or_default();
    Ok(format!(
        "The site of {other} accepts writes now, after at most {:.2} s without them. Send the applications there.",
        write_pause.as_secs_f64()
    ))
}
