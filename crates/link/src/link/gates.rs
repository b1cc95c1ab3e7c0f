//! Gathers the facts that `promote` and `rejoin` show, and the losses for which they ask.

use anyhow::{Context as _, Result, ensure};
use quorate_access::Gate;
use quorate_journal::Role;
use quorate_journal::readiness::Outline;
use quorate_stdx::codec::Wire as _;

use super::Remote;
use super::message::{Contents, Order, Report};
use super::state::{FENCED_SOURCE_TEXT, Link};
use crate::deployment::Deployment;
use crate::units::{shown_size, shown_time};

/// The link's reply to [`Order::Contents`].
pub(super) fn contents(link: &Link, of_other_side: bool) -> Result<Vec<u8>> {
    match &link.options.peer {
        _ if !of_other_side => Ok(measure(&link.local)?.encode()),
        None => Ok(measure(link.source())?.encode()),
        Some(peer) => {
            // A promotion must not wait for a lost site.
            link.state().connected_peer().context("the other link is not connected")?;
            link.dial(peer)?.order(Order::Contents { of_other_side: false })
        }
    }
}

fn measure(servers: &Deployment) -> Result<Contents> {
    let mut contents = Contents { keys: servers.count_keys()?, used_bytes: 0, max_bytes: Some(0) };
    for primary in servers.primaries_of_all_slots()? {
        let memory = servers.memory_of(&primary)?;
        contents.used_bytes = contents.used_bytes.saturating_add(memory.used_bytes);
        contents.max_bytes = contents.max_bytes.zip(memory.max_bytes).map(|(sum, max)| sum.saturating_add(max));
    }
    Ok(contents)
}

/// Returns this side and the other. One is unknown if it doesn't answer, or if a link runs version 0.3.0.
fn show_sides(gate: &mut Gate, link: &Remote, report: &Report) -> [Option<Contents>; 2] {
    let ask = |of_other_side| Contents::decode(&link.ask(Order::Contents { of_other_side }).ok()?);
    let [own, other] = [false, true].map(ask);
    let size = |side: &Option<Contents>| match side {
        Some(side) => format!("{} keys in {}", side.keys, shown_size(side.used_bytes)),
        None => "keys unknown".to_owned(),
    };
    gate.show(format!("this site   {} ({}): {}", link.address, report.site.role.name(), size(&own)));
    gate.show(format!("other site  {}: {}", report.other_side, size(&other)));
    [own, other]
}

pub(super) fn before_promotion(link: &Remote) -> Result<Gate> {
    let report = link.report()?;
    let is_fenced = matches!(report.site.role, Role::Fencing { .. } | Role::Fenced)
        || report.problem.as_deref() == Some(FENCED_SOURCE_TEXT);
    ensure!(report.site.role != Role::Source || is_fenced, "nothing was changed: this site is the source already");
    let mut gate = Gate::default();
    let [_, other] = show_sides(&mut gate, link, &report);
    gate.add_loss("The other site accepts writes until it hears of the promotion.");
    if is_fenced {
        gate.add_loss("This site is fenced, and lacks all writes that the other one has taken since its promotion.");
    } else if let Some(time) = report.whole_at {
        gate.add_loss(format!("Its writes after {} may be missing here.", shown_time(time)));
    } else {
        gate.add_loss("This link doesn't know how many of its writes are missing here.");
    }
    if report.problem.is_none() && other.is_some() {
        gate.show("Both sites run, so quorate link switch would lose nothing.");
    }
    // A link of version 0.2.0 has no outline.
    let outline = link.ask(Order::Outline).ok().and_then(|reply| Outline::decode(&reply));
    for primary in outline.unwrap_or_default().primaries {
        gate.check_memory(&primary.address, primary.used_bytes, primary.max_bytes);
    }
    Ok(gate)
}

/// `None` if the site follows its source already.
pub(super) fn before_rejoin(link: &Remote, discards: bool) -> Result<Option<Gate>> {
    let report = link.report()?;
    let role = report.site.role;
    ensure!(!role.writes_journal(), "nothing was changed: the role of this site is {}", role.name());
    if role == Role::Standby && report.problem.is_none() {
        return Ok(None);
    }
    let mut gate = Gate::default();
    let [own, other] = show_sides(&mut gate, link, &report);
    if let (Some(own), Some(other)) = (&own, &other) {
        gate.check_memory(
            "This site",
            other.used_bytes,
            own.max_bytes.filter(|max| *max < other.max_bytes.unwrap_or(u64::MAX)),
        );
    }
    if own.is_some_and(|own| own.keys == 0) {
        return Ok(Some(gate));
    }
    // A fenced site has set aside all that the other one lacked at its promotion.
    if role == Role::Standby || other.is_some_and(|other| other.keys == 0) {
        gate.add_loss(
            "This site may have the only copy of keys that the other one has lost. A new copy replaces them.",
        );
    }
    if discards {
        gate.add_loss("With --discard, the keys of this site are not saved.");
    }
    Ok(Some(gate))
}
