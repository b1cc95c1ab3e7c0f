//! The weights of slots: their keys, or their processor time or traffic during a measurement.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use quorate_access::Connection;
use quorate_client::Reply;

use crate::cluster_view::{ClusterView, Member};
use crate::plan::{Move, Share};
use crate::terminal::ProgressBar;
use crate::weighted_balance::{Weights, carried};

/// A criterion for balancing slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub(crate) enum By {
    /// Number of slots.
    #[default]
    Slots,
    /// Number of keys.
    Keys,
    /// Processor time of commands during the measurement.
    Load,
    /// Bytes of requests and replies during the measurement.
    Traffic,
}

impl By {
    /// Its name in a sentence.
    pub(crate) fn word(self) -> &'static str {
        match self {
            By::Slots => "slots",
            By::Keys => "keys",
            By::Load => "processor time",
            By::Traffic => "traffic",
        }
    }

    /// The fields of CLUSTER SLOT-STATS to add up.
    fn fields(self) -> &'static [&'static str] {
        match self {
            By::Slots | By::Keys => &[],
            By::Load => &["cpu-usec"],
            By::Traffic => &["network-bytes-in", "network-bytes-out"],
        }
    }
}

/// The weights of the slots of all primaries, by anything but their number. `measure` is the length of a measurement, if one is needed.
///
/// # Errors
/// A node doesn't report them, or there were no requests during the measurement.
pub(crate) fn weigh(cluster: &mut ClusterView, by: By, measure: Duration) -> Result<Weights> {
    let mut read = || -> Result<Weights> {
        let mut all = Weights::new();
        for primary in cluster.primaries_mut() {
            all.extend(if by == By::Keys { keys(primary)? } else { costs(&mut primary.node, by)? });
        }
        Ok(all)
    };
    let before = read()?;
    if by == By::Keys {
        return Ok(before);
    }
    wait(by, measure);
    let grown = |(slot, cost): (u16, f64)| (slot, (cost - before.get(&slot).unwrap_or(&0.0)).max(0.0));
    let weights: Weights = read()?.into_iter().map(grown).collect();
    if weights.values().all(|weight| *weight == 0.0) {
        bail!("no slot had any load in {} s; measure under load, or for longer (--measure)", measure.as_secs());
    }
    Ok(weights)
}

/// Prints each node's part of the load, before and after the moves.
pub(crate) fn show(cluster: &ClusterView, shares: &[Share], weights: &Weights, moves: &[Move], by: By) {
    let total: f64 = weights.values().sum();
    let percent = |weight: f64| if total > 0.0 { weight * 100.0 / total } else { 0.0 };
    println!(">>> Shares of the {}:", by.word());
    for share in shares {
        let going = |away: bool| {
            let is_ours = |step: &&Move| share.id == if away { step.from } else { step.to };
            moves.iter().filter(is_ours).map(|step| carried(&step.slots, weights)).sum::<f64>()
        };
        let now = carried(&share.slots, weights);
        let then = now - going(true) + going(false);
        println!("    {}: {:.1} % -> {:.1} %", cluster.label(share.id), percent(now), percent(then));
    }
}

fn wait(by: By, time: Duration) {
    let begun = Instant::now();
    let mut bar = ProgressBar::waiting(format!("measuring {}", by.word()));
    while begun.elapsed() < time {
        bar.at(0, "");
        std::thread::sleep(Duration::from_millis(100).min(time));
    }
}

/// The number of keys in each slot of a node.
fn keys(member: &mut Member) -> Result<Weights> {
    let slots: Vec<u16> = member.reported.slots.iter().collect();
    let counts = member.node.count_in_slots(&slots)?;
    Ok(slots.into_iter().zip(counts).map(|(slot, count)| (slot, count as f64)).collect())
}

/// The cost of each slot since the node began to count.
fn costs(node: &mut Connection, by: By) -> Result<Weights> {
    let stats = node.call(&["CLUSTER", "SLOT-STATS", "SLOTSRANGE", "0", "16383"]).with_context(|| {
        format!("{} does not report the load of each slot; use --by keys or --by slots instead", node.address)
    })?;
    let Reply::Array(rows) = stats else { bail!("{} does not list its slots", node.address) };
    let mut costs = Weights::new();
    for row in &rows {
        let [Reply::Int(slot), counts] = row.items() else { bail!("{} does not list its slots", node.address) };
        let mut cost = 0.0;
        for name in by.fields() {
            let count = counts.field(name).and_then(Reply::integer).with_context(|| {
                format!("{} does not measure its slots; run CONFIG SET cluster-slot-stats-enabled yes", node.address)
            })?;
            cost += count as f64;
        }
        costs.insert(u16::try_from(*slot).unwrap_or_default(), cost);
    }
    Ok(costs)
}
