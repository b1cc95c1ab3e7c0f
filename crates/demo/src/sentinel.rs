//! `demo sentinel`: three Sentinels watch a primary with two replicas, at default settings. A client asks them for the primary,
//! writes to it, and asks again when it fails. Then the primary is killed.
//!
//! One Sentinel's published events show what the Sentinels see and decide. At the end all acknowledged numbers are read back from
//! the new primary, and the killed server is started again.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_client::{Client, Reply};
use quorate_console::Strategy;
use quorate_topology::handover::named_primary;

use crate::Options;
use crate::interrupt::{self, STEP_LIMIT, during, until};
use crate::local::{self, Local};
use crate::node::Node;
use crate::screen::Screen;
use crate::writer::Writer;

/// The name of the primary in the Sentinels' configuration.
const NAME: &str = "mymaster";
/// The events to show.
const TOLD: [&str; 9] = [
    "+sdown",
    "+odown",
    "+try-failover",
    "+vote-for-leader",
    "+elected-leader",
    "+selected-slave",
    "+promoted-slave",
    "+switch-master",
    "+convert-to-slave",
];

/// Runs the demonstration, and returns the number of acknowledged writes that were lost.
pub(crate) fn show(options: &Options) -> Result<u64> {
    let mut story = Story::begin(options)?;
    story.watch(options.seconds)?;
    let next = story.lose_the_primary()?;
    story.watch(options.seconds)?;
    let lost = story.count(next)?;
    story.bring_back(next)?;
    story.screen.tell();
    println!("\n{lost} acknowledged writes were lost");
    if options.keep {
        println!("The servers are still running: redis-cli -p {} SENTINEL EXPLAIN {NAME}", story.sentinels[0].port);
        story.local.keep();
    }
    Ok(lost)
}

struct Story {
    servers: Vec<Node>,
    sentinels: Vec<Node>,
    writer: Writer,
    screen: Screen,
    events: Receiver<(Instant, String)>,
    started: Instant,
    local: Local,
}

impl Story {
    fn begin(options: &Options) -> Result<Story> {
        let started = Instant::now();
        let mut screen = Screen::new();
        let local = Local::up(local::plan(Strategy::Sentinel, 3, &options.setup), &mut screen)?;
        let servers = local.nodes(local.plan.servers());
        let mut sentinels = local.nodes(local.plan.sentinels());
        let primary = servers[0].port;
        screen.event(format!("a primary on port {primary}, two replicas, three Sentinels at default settings"));
        for sentinel in &mut sentinels {
            until("the Sentinels know each other and the replicas", || {
                let reply = sentinel.call(&["SENTINEL", "MASTER", NAME])?;
                let knows_two = |name| reply.field(name).is_some_and(|count| count.text() == "2");
                let knows_all = knows_two("num-slaves") && knows_two("num-other-sentinels");
                Ok((knows_all && sentinel.call(&["SENTINEL", "CKQUORUM", NAME]).is_ok()).then_some(()))
            })?;
        }
        screen.event("the Sentinels know each other, and the replicas are in sync");
        let events = listen(sentinels[0].address())?;
        let target = ask(&mut sentinels).context("no Sentinel names a primary")?;
        let writer = Writer::start(target);
        screen.event("a client asks a Sentinel for the primary, and writes numbered values there");
        Ok(Story { servers, sentinels, writer, screen, events, started, local })
    }

    /// Shows the events that the Sentinel has published, with the time since the kill.
    fn tell_events(&mut self, since: Option<Instant>) {
        while let Ok((at, event)) = self.events.try_recv() {
            let after = since.map_or_else(String::new, |since| {
                format!("  {:+5} ms", at.saturating_duration_since(since).as_millis())
            });
            self.screen.event(format!("{after}  {event}"));
        }
    }

    fn watch(&mut self, time: Duration) -> Result<()> {
        during(time, || {
            self.tell_events(None);
            if self.screen.is_due() {
                let line = format!("{} writes acknowledged", self.writer.acknowledged());
                self.screen.state(&[line]);
            }
            Ok(())
        })?;
        ensure!(self.writer.acknowledged() > 0, "no write was acknowledged in {} s", self.started.elapsed().as_secs());
        Ok(())
    }

    /// Kills the primary, and lets the client ask until a Sentinel names another. Returns the index of the new primary.
    fn lose_the_primary(&mut self) -> Result<usize> {
        let old = self.servers[0].port;
        self.servers[0].kill()?;
        let killed = Instant::now();
        let before = self.writer.acknowledged();
        self.screen.event(format!("SIGKILL to the primary on port {old}; {before} writes are acknowledged"));
        let mut next = old;
        let deadline = killed + STEP_LIMIT;
        while self.writer.acknowledged() <= before || self.writer.outage().is_none() {
            interrupt::check()?;
            ensure!(Instant::now() < deadline, "no Sentinel names a primary that takes writes");
            if let Some(target) = ask(&mut self.sentinels).filter(|target| target.port() != next) {
                next = target.port();
                self.writer.turn_to(target);
                let after = killed.elapsed().as_millis();
                self.screen.event(format!("  {after:+5} ms  a Sentinel names port {next} as the primary"));
            }
            self.tell_events(Some(killed));
            std::thread::sleep(Duration::from_millis(1));
        }
        let outage = self.writer.outage().unwrap_or_default().as_millis();
        self.screen.event(format!("writes are acknowledged again, after a pause of {outage} ms"));
        self.servers.iter().position(|server| server.port == next).context("a Sentinel names an unknown server")
    }

    /// Reads back all acknowledged writes, and returns the number that the new primary lacks.
    fn count(&mut self, primary: usize) -> Result<u64> {
        let acknowledged = self.writer.stop();
        let lost = self.servers[primary].missing(acknowledged)?;
        let port = self.servers[primary].port;
        self.screen.event(format!("port {port} lacks {lost} of {acknowledged} acknowledged writes"));
        Ok(lost)
    }

    /// Starts the killed server again. Its configuration still makes it a primary.
    fn bring_back(&mut self, primary: usize) -> Result<()> {
        let port = self.servers[primary].port;
        self.servers[0].start_again()?;
        let begun = Instant::now();
        let old = self.servers[0].port;
        self.screen.event(format!("the old primary on port {old} is started again"));
        until("the old primary follows the new one", || Ok(self.servers[0].follows(port).then_some(())))?;
        let after = begun.elapsed().as_millis();
        self.tell_events(None);
        self.screen.event(format!("it follows port {port} and is in sync, {after} ms after its start"));
        Ok(())
    }
}

/// The address of the primary, from the first Sentinel that knows it.
fn ask(sentinels: &mut [Node]) -> Option<SocketAddr> {
    sentinels.iter_mut().find_map(|sentinel| {
        let port = named_primary(&sentinel.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", NAME]).ok()?)?.port;
        Some(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
    })
}

/// Subscribes to the events of a Sentinel.
fn listen(sentinel: SocketAddr) -> Result<Receiver<(Instant, String)>> {
    let mut client = Client::connect(sentinel, Duration::from_secs(3600))?;
    client.call(&["PSUBSCRIBE", "*"])?;
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        while let Ok(Reply::Array(items)) = client.receive() {
            let words: Vec<String> = items.iter().map(Reply::text).collect();
            let [_, _, event, about] = &words[..] else { continue };
            if TOLD.contains(&event.as_str()) && sender.send((Instant::now(), format!("{event} {about}"))).is_err() {
                return;
            }
        }
    });
    Ok(receiver)
}
