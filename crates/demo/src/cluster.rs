//! `demo cluster`: three primaries and three replicas at default settings, with a client for each third of the slots. A primary is
//! killed, its replica takes over, and the killed node comes back. Then two more nodes join, and slots move to them while the
//! clients go on.
//!
//! `quorate cluster` extends the cluster, as an operator would.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_console::Strategy;

use crate::Options;
use crate::interrupt::{self, PROBE_PAUSE, STEP_LIMIT, during, until};
use crate::lane::{Lane, Routes};
use crate::local::{self, Local};
use crate::node::Node;
use crate::screen::Screen;

/// The slots that `create` gives to each of the three primaries.
const THIRDS: [[u16; 2]; 3] = [[0, 5460], [5461, 10922], [10923, 16383]];

/// Runs the demonstration, and returns the number of acknowledged writes that were lost.
pub(crate) fn show(options: &Options) -> Result<u64> {
    let mut story = Story::begin(options)?;
    let time = options.seconds;
    story.watch(time)?;
    story.lose_a_primary()?;
    story.watch(time)?;
    story.bring_back()?;
    story.grow()?;
    story.watch(time)?;
    let lost = story.count()?;
    story.screen.tell();
    println!("\n{lost} acknowledged writes were lost");
    if options.keep {
        println!("The nodes are still running: quorate cluster info 127.0.0.1:{}", story.nodes[0].port);
        story.local.keep();
    }
    Ok(lost)
}

struct Story {
    nodes: Vec<Node>,
    lanes: Vec<Lane>,
    routes: Arc<Routes>,
    screen: Screen,
    /// The index of the node that was killed.
    dead: usize,
    local: Local,
}

impl Story {
    fn begin(options: &Options) -> Result<Story> {
        let mut screen = Screen::new();
        let local = Local::up(local::plan(Strategy::Cluster, 6, &options.setup), &mut screen)?;
        let nodes = local.nodes(local.plan.servers());
        screen.event("three primaries and three replicas form a cluster, at default settings");
        let routes = Arc::new(Routes::learn(local.plan.servers())?);
        let lanes = THIRDS.iter().map(|&[first, last]| Lane::start(&routes, first..=last)).collect();
        screen.event("three clients write numbered values, each to a third of the slots");
        Ok(Story { nodes, lanes, routes, screen, dead: 0, local })
    }

    fn watch(&mut self, time: Duration) -> Result<()> {
        during(time, || self.show_state())?;
        ensure!(self.lanes.iter().all(|lane| lane.count() > 0), "a third of the slots got no writes");
        Ok(())
    }

    fn show_state(&mut self) -> Result<()> {
        if self.screen.is_due() {
            let counts: Vec<String> = self.lanes.iter().map(|lane| lane.count().to_string()).collect();
            self.screen.state(&[format!("{} writes acknowledged", counts.join(" + "))]);
        }
        Ok(())
    }

    /// The longest pause of each third since the last call, in milliseconds.
    fn pauses(&self) -> Vec<u128> {
        self.lanes.iter().map(|lane| lane.longest_pause().as_millis()).collect()
    }

    /// Kills the primary of the first third and waits until its slots are written again.
    fn lose_a_primary(&mut self) -> Result<()> {
        let old = self.routes.owner(THIRDS[0][0]);
        self.dead = self.nodes.iter().position(|node| node.port == old).context("an unknown node owns slots")?;
        self.pauses();
        self.nodes[self.dead].kill()?;
        let killed = Instant::now();
        self.screen.event(format!("SIGKILL to the primary on port {old}, which owns a third of the slots"));
        let lane = &self.lanes[0];
        // Acknowledgements that the primary sent before it died may still be read, so the owner must have changed as well.
        let next = until("the slots of the dead primary are written again", || {
            let owner = self.routes.owner(THIRDS[0][0]);
            Ok((owner != old && lane.has_written_since(killed)).then_some(owner))
        })?;
        let after = killed.elapsed().as_millis();
        until("each third has been written", || {
            Ok(self.lanes.iter().all(|lane| lane.has_written_since(killed)).then_some(()))
        })?;
        let pauses = self.pauses();
        self.screen.event(format!("  {after:+5} ms  port {next} has taken over, and writes go on"));
        self.screen.event(format!(
            "the longest pause of writes was {} ms in the dead primary's slots, {} and {} ms in the others",
            pauses[0], pauses[1], pauses[2]
        ));
        Ok(())
    }

    /// Starts the killed node again.
    fn bring_back(&mut self) -> Result<()> {
        let next = self.routes.owner(THIRDS[0][0]);
        self.nodes[self.dead].start_again()?;
        let begun = Instant::now();
        let old = self.nodes[self.dead].port;
        self.screen.event(format!("the killed node on port {old} is started again"));
        until("the killed node follows the new primary", || Ok(self.nodes[self.dead].follows(next).then_some(())))?;
        let after = begun.elapsed().as_millis();
        self.screen.event(format!("it follows port {next} and is in sync, {after} ms after its start"));
        Ok(())
    }

    /// Adds two nodes: a primary, to which slots move, and its replica.
    fn grow(&mut self) -> Result<()> {
        let known = self.nodes[(self.dead + 1) % self.nodes.len()].address().to_string();
        for index in 6..8 {
            let mut node = self.local.add_server(index)?;
            node.await_ready()?;
            self.routes.add(node.port);
            self.nodes.push(node);
        }
        let [seventh, eighth] = [6, 7].map(|index: usize| self.nodes[index].port);
        let [primary, replica] = [6, 7].map(|index: usize| self.nodes[index].address().to_string());
        self.screen.event(format!("a seventh node, on port {seventh}, joins: quorate cluster add-node"));
        self.pauses();
        let begun = Instant::now();
        add_node(&[&primary, &known, "--yes"], || interrupt::check().and_then(|()| self.show_state()))?;
        let after = begun.elapsed().as_millis();
        self.routes.refresh()?;
        let count = self.routes.count(seventh);
        let pauses = self.pauses();
        let longest = pauses.iter().max().copied().unwrap_or_default();
        self.screen
            .event(format!("it owns {count} slots after {after} ms; the longest pause of a client was {longest} ms"));
        ensure!(count > 0, "no slot has moved to the new node");
        add_node(&[&replica, &known, "--replica-of", &primary, "--yes"], interrupt::check)?;
        until("the eighth node is in sync", || Ok(self.nodes[7].info()?.is_linked().then_some(())))?;
        self.screen.event(format!("an eighth node, on port {eighth}, follows it and is in sync"));
        Ok(())
    }

    /// Reads back all acknowledged writes, and returns the number that is missing.
    fn count(&mut self) -> Result<u64> {
        for lane in &mut self.lanes {
            lane.stop();
        }
        self.routes.refresh()?;
        let written: u64 = self.lanes.iter().map(Lane::count).sum();
        let lost = self.lanes.iter().map(Lane::missing).sum::<Result<u64>>()?;
        self.screen.event(format!("the cluster lacks {lost} of {written} acknowledged writes"));
        Ok(lost)
    }
}

/// Runs `quorate cluster add-node`, and calls `meanwhile` until it ends.
fn add_node(words: &[&str], mut meanwhile: impl FnMut() -> Result<()>) -> Result<()> {
    let mut command = Command::new(std::env::current_exe().context("can't find the program file of this process")?);
    command.args(["cluster", "add-node"]).args(words).stdin(Stdio::null());
    // The output is short enough for the pipes to hold it until the process has ended.
    let mut child =
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("can't run quorate cluster")?;
    let deadline = Instant::now() + STEP_LIMIT;
    while child.try_wait()?.is_none() {
        if let Err(error) = meanwhile() {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
            return Err(error);
        }
        if Instant::now() > deadline {
            let _ = child.kill();
        }
        std::thread::sleep(PROBE_PAUSE);
    }
    let output = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "quorate cluster add-node {}: {}\n{said}", words.join(" "), output.status);
    Ok(())
}
