//! Answers the orders on one connection. Those that change the role go to the role's thread, and this one waits for their end.

use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, ensure};
use crossbeam_channel::Sender;
use quorate_journal::Role;
use quorate_stdx::codec::Wire as _;

use super::channel::Channel;
use super::message::{Message, Order};
use super::roles::Request;
use super::state::{Link, State};
use super::verify::{self, Reader};
use crate::timing::{GRACE, HEARTBEAT, PATIENCE, age};

const NEEDS_BOTH: &str = "a switch needs both links. If the other site is lost, use quorate link promote";

pub(super) fn serve(link: &Link, mut channel: Channel, mut message: Message, requests: &Sender<Request>) -> Result<()> {
    let mut reader = Reader::new(link.source());
    while let Message::Order { order } = message {
        let (site, peer) = {
            let state = link.state();
            (state.site, state.peer.as_ref().map(|peer| peer.site))
        };
        let (has_source, has_standby) = peer.map_or((false, false), |peer| (site.follows(&peer), peer.follows(&site)));
        let result = match (&order, &link.options.peer) {
            (Order::Status, _) => Ok(link.report().encode()),
            (Order::Switch, Some(other)) if has_source => {
                let source = link.dial(other).context(NEEDS_BOTH);
                let switched = source.and_then(|mut source| source.order(order));
                // The other link has answered when its role is stored, and its word may arrive here a moment later.
                switched.inspect(|_| _ = link.await_state(HEARTBEAT, |state| state.standby()?.progress.time))
            }
            (Order::Verify, Some(other)) if has_standby => {
                link.dial(other).and_then(|mut standby| standby.order(order))
            }
            (Order::Switch, Some(_)) => switch(link, requests).map(Vec::from),
            (Order::Switch | Order::Promote { .. }, _) => open(link, requests, order).map(Vec::from),
            (Order::Rejoin | Order::End { .. }, _) => request(link, requests, order).map(Vec::from),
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

fn request(link: &Link, requests: &Sender<Request>, order: Order) -> Result<String> {
    let (reply, answer) = crossbeam_channel::bounded(1);
    requests.send(Request { order, reply }).map_err(|_| anyhow!("the link is ending"))?;
    link.change(|_| {});
    answer.recv()?
}

fn why(link: &Link) -> String {
    link.report().problem.unwrap_or("the standby is behind".to_owned())
}

/// Gives an order that ends with this site as the source.
fn open(link: &Link, requests: &Sender<Request>, order: Order) -> Result<String> {
    let text = request(link, requests, order)?;
    let opened = link.await_state(PATIENCE, |state| (state.site.role == Role::Source).then_some(text.clone()));
    opened.with_context(|| format!("the promotion is stored, but this site accepts no writes yet: {}", why(link)))
}

fn switch(link: &Link, requests: &Sender<Request>) -> Result<String> {
    let site = link.state().site;
    ensure!(site.role != Role::Standby, "{NEEDS_BOTH}: {}", why(link));
    ensure!(site.role == Role::Source, "nothing was changed: the role of this site is {}", site.role.name());
    // Writes stop only when the standby has shown that it can follow quickly.
    let is_ready = |state: &mut State| {
        let standby =
            state.standby().filter(|standby| standby.problem.is_none() && standby.progress.played.is_some())?;
        standby.progress.time.filter(|time| age(*time) < HEARTBEAT / 2 * 3 && state.problems.broken.is_none())
    };
    link.await_state(GRACE, is_ready).with_context(|| format!("nothing was changed: {}", why(link)))?;
    let start = Instant::now();
    request(link, requests, Order::Switch)?;
    let end = |state: &mut State| {
        let is_done =
            state.peer.as_ref().is_some_and(|peer| peer.site.role == Role::Source && state.site.follows(&peer.site));
        state.problems.abandoned.take().map(Err).or(is_done.then(|| Ok(start.elapsed())))
    };
    let ended = link
        .await_state(PATIENCE, end)
        .with_context(|| format!("the switch is decided, but not complete: {}", why(link)))?;
    let pause = ended.map_err(|why| anyhow!("the switch is given up, and the source accepts writes again: {why}"))?;
    link.await_state(HEARTBEAT, |state| state.progress.time);
    let other = link.options.peer.as_ref().map(ToString::to_string).unwrap_or_default();
    Ok(format!(
        "The site of {other} accepts writes now, after at most {:.2} s without them. Send the applications there.",
        pause.as_secs_f64()
    ))
}
