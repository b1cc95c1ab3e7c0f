//! Measures a large cluster: how long its nodes take to agree on a failure, how much they send, and how long they take to recover
//! from a partition. The result is a table and a plot, as text and as SVG.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use super::world::{Fault, Traffic, World};
use crate::node::Node;
use crate::{Config, Epoch, NodeFlags, NodeId, NodesConf, SLOTS, SavedNode};

/// Interval at which the nodes with news of a failure are counted.
const LOOK: Duration = Duration::from_millis(20);
/// How long traffic is counted.
const QUIET: Duration = Duration::from_secs(10);
/// How long a third of the nodes is cut off, in node timeouts.
const CUT_OFF: u32 = 3;
/// Width of the text plot, in characters.
const WIDTH: usize = 50;
/// Size of the SVG, and the margin around the plot.
const CANVAS: (f64, f64) = (720.0, 360.0);
const MARGIN: f64 = 48.0;

type Curve = Vec<Point>;

struct Point {
    /// Since the fault.
    time: Duration,
    /// Number of nodes that knew of the failure by then.
    known: usize,
}

/// Measures a cluster in which half of the nodes are replicas, at the default node timeout. Prints the results, and draws them
/// into the file SIM_SVG: `cargo xtask cluster large`.
#[test]
fn a_large_cluster_agrees_on_a_failure_and_settles_after_a_cut() -> Result<(), String> {
    let hosts: usize = std::env::var("SIM_NODES").ok().and_then(|nodes| nodes.parse().ok()).unwrap_or(20);
    let mut world = World::new(1, Config::default());
    let timeout = world.config.node_timeout;
    world.lay_out(hosts / 2, 1, hosts % 2);
    world.is_large = true;
    start_formed(&mut world)?;
    world.traffic = Some(Traffic::default());
    world.pass(QUIET)?;
    let Traffic { packets, bytes } = world.traffic.take().unwrap_or_default();
    let a_node = |sum: u64| sum as f64 / QUIET.as_secs_f64() / hosts as f64;
    let packets = a_node(packets);
    let bytes = a_node(bytes);
    let crash = watch(&mut world, 0, Fault::Crash(0), timeout)?;
    let silence = watch(&mut world, 1, Fault::PowerOff(1), timeout)?;
    // The third never contains both a primary and its replica.
    let is_in_third = |host: &usize| (host % world.primaries + host / world.primaries).is_multiple_of(3);
    let third: BTreeSet<usize> = (0..hosts).filter(is_in_third).collect();
    let replaced = watch_cut(&mut world, third, timeout)?;
    world.pass((timeout * CUT_OFF).saturating_sub(replaced))?;
    let healed = world.now;
    world.fault_at(healed, Fault::Heal);
    world.await_all("all to agree after the cut", World::agrees)?;
    let settled = world.now.since(healed);
    let time = |curve: &Curve, part: f64| reached(curve, (hosts as f64 * part) as usize);
    println!("{hosts} nodes, half of them replicas, cluster-node-timeout {} s\n", timeout.as_secs());
    let line = |name: &str, value: String| println!("{name:<58} {value}");
    line("packets a node and second, while nothing happens", format!("{packets:.1}"));
    line("KiB a node and second", format!("{:.1}", bytes / 1024.0));
    for (name, curve) in [("a process dies", &crash), ("a machine falls silent", &silence)] {
        line(&format!("{name}: half of the nodes know it after"), format!("{:.2?}", time(curve, 0.5)));
        line(&format!("{name}: all do after"), format!("{:.2?}", time(curve, 0.999)));
    }
    line("a third is cut off: others lead for all of its primaries after", format!("{replaced:.2?}"));
    line("a third was cut off: all agree again after", format!("{settled:.2?}"));
    plot("nodes that know that a process has died", &crash, hosts);
    plot("nodes that know that a machine is silent", &silence, hosts);
    let svg = picture(hosts, &[("a process dies", &crash), ("a machine falls silent", &silence)]);
    assert!(svg.contains("<polyline") && svg.ends_with("</svg>\n"));
    if let Some(path) = std::env::var_os("SIM_SVG") {
        std::fs::write(&path, &svg).expect("the plot's place can be written to");
        println!("\ndrawn: {}", path.display());
    }
    assert!(time(&crash, 0.999) < Duration::from_secs(1));
    assert!(time(&silence, 0.999) < timeout * 3 / 2);
    // In a cluster of a thousand nodes, the replicas of 167 primaries take turns.
    assert!(replaced < timeout * 5 / 2);
    assert!(settled < timeout * 3);
    Ok(())
}

/// Starts nodes that know each other from their files. Introducing them to each other would take far longer than the measurement.
fn start_formed(world: &mut World) -> Result<(), String> {
    let hosts = world.hosts();
    let primaries = world.primaries;
    let ids: Vec<NodeId> = (0..hosts).map(|_| NodeId::random(&mut world.dice.0)).collect();
    let node = |host: usize| {
        let known = SavedNode { address: world.address(host), ..SavedNode::new(ids[host]) };
        if host >= primaries {
            return SavedNode { flags: NodeFlags::REPLICA, primary: Some(ids[host % primaries]), ..known };
        }
        let first_slot = |host: usize| (host * usize::from(SLOTS) / primaries) as u16;
        let slots = (first_slot(host)..first_slot(host + 1)).collect();
        SavedNode { flags: NodeFlags::PRIMARY, slots, config_epoch: Epoch(host as u64 + 1), ..known }
    };
    let nodes: Vec<SavedNode> = (0..hosts).map(node).collect();
    for host in 0..hosts {
        let mut nodes = nodes.clone();
        nodes[host].flags = nodes[host].flags.and(NodeFlags::MYSELF);
        let current_epoch = Epoch(primaries as u64);
        let conf = NodesConf { nodes, current_epoch, ..NodesConf::default() };
        world.disks[host] = Some(conf);
        world.start(host, true);
    }
    world.await_all("a cluster that works", |world| world.running().all(crate::Cluster::is_ok))?;
    // By then, every node has heard every other one.
    world.pass(Config::default().node_timeout)
}

/// Applies a fault to a host, and counts the nodes that mark it as failed until all others do. Then the host returns.
fn watch(world: &mut World, host: usize, fault: Fault, timeout: Duration) -> Result<Curve, String> {
    let victim = world.id(host);
    let begun = world.now;
    world.fault_at(begun, fault);
    let mut curve = Curve::new();
    world.time_until("all to know of the failure", LOOK, timeout * 6, |world| {
        let known = world.running().filter(|machine| machine.nodes.get(victim).is_some_and(Node::is_failed)).count();
        curve.push(Point { time: world.now.since(begun), known });
        known + 1 >= world.hosts()
    })?;
    world.fault_now(Fault::Start { host, keeps_data: true });
    world.await_all("all to agree again", World::agrees)?;
    Ok(curve)
}

/// Cuts hosts off, and waits until all primaries among them are replaced, in the view of one of the other nodes.
fn watch_cut(world: &mut World, cut: BTreeSet<usize>, timeout: Duration) -> Result<Duration, String> {
    let lost: BTreeSet<NodeId> = cut.iter().map(|host| world.id(*host)).collect();
    let witness = (0..world.hosts()).find(|host| !cut.contains(host)).expect("two thirds are left");
    world.fault_now(Fault::Partition(cut));
    let leads = |node: &Node| node.leads_shard() && lost.contains(&node.id);
    world.time_until("new primaries", LOOK, timeout * 6, |world| !world.node(witness).nodes.iter().any(leads))
}

fn reached(curve: &Curve, count: usize) -> Duration {
    let known_at_end = curve.last().map_or(0, |point| point.known);
    let found = curve.iter().find(|point| point.known >= count.min(known_at_end));
    found.map_or(Duration::ZERO, |point| point.time)
}

/// Draws up to about twenty bars, one for each point in time.
fn plot(name: &str, curve: &Curve, hosts: usize) {
    println!("\n{name}");
    let first = curve.iter().position(|point| point.known > 0).unwrap_or(0).saturating_sub(1);
    let shown = &curve[first..];
    let step = shown.len().div_ceil(20).max(1);
    for Point { time, known } in shown.iter().step_by(step).chain(curve.last()) {
        println!("{:>9.2} s |{:<WIDTH$}| {known}", time.as_secs_f64(), "#".repeat(known * WIDTH / hosts));
    }
}

/// Draws the curves as SVG, with the time on the x axis and the number of informed nodes on the y axis.
fn picture(hosts: usize, curves: &[(&str, &Curve)]) -> String {
    const COLOURS: [&str; 2] = ["#0b6", "#d50"];
    let (width, height) = CANVAS;
    let ends = curves.iter().filter_map(|(_, curve)| curve.last());
    let longest = ends.map(|end| end.time.as_secs_f64()).fold(0.1, f64::max);
    let x = |time: f64| MARGIN + time / longest * (width - 2.0 * MARGIN);
    let y = |known: usize| height - MARGIN - known as f64 / hosts as f64 * (height - 2.0 * MARGIN);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n\
         <text x=\"{MARGIN}\" y=\"24\" font-size=\"14\">Nodes of {hosts} that know of a failure</text>\n"
    );
    // Writing to a string can't fail.
    for quarter in 0..=4 {
        let known = hosts * quarter / 4;
        let time = longest * quarter as f64 / 4.0;
        let at = y(known);
        let below = height - MARGIN;
        let _ = write!(
            svg,
            "<line x1=\"{MARGIN}\" x2=\"{}\" y1=\"{at:.1}\" y2=\"{at:.1}\" stroke=\"#ddd\"/>\n\
             <text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{known}</text>\n\
             <text x=\"{:.1}\" y=\"{}\" text-anchor=\"middle\">{time:.1} s</text>\n",
            width - MARGIN,
            MARGIN - 6.0,
            at + 4.0,
            x(time),
            below + 18.0,
        );
    }
    for (place, ((name, curve), colour)) in curves.iter().zip(COLOURS).enumerate() {
        let points: Vec<String> =
            curve.iter().map(|point| format!("{:.1},{:.1}", x(point.time.as_secs_f64()), y(point.known))).collect();
        let _ = write!(
            svg,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>\n\
             <text x=\"{}\" y=\"{}\" text-anchor=\"end\" fill=\"{colour}\">{name}</text>\n",
            points.join(" "),
            width - MARGIN,
            MARGIN + 16.0 * (place as f64 + 1.0),
        );
    }
    svg + "</svg>\n"
}
