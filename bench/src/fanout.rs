//! Measures the cost of a message to many subscribers.
//!
//! One connection publishes in batches of 16, and waits for the replies to each batch. A hundred others subscribe, and a thread
//! beside the load generator reads their messages. The figure is the server's CPU time for each message to one subscriber.

use std::net::{Ipv4Addr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::epoll;

use super::cases::{Batch, Part, Reply, Walk};
use super::load::{Bounds, Load};
use super::options::Effort;
use super::proc;
use super::progress;
use super::report::{Figure, Unit};
use super::server::{Affinity, Kind, Launch, Launcher, Server};

const SUBSCRIBERS: usize = 100;
const PIPELINE: usize = 16;
const PUBLISH: &[Part] = &[Part::Word("PUBLISH"), Part::Word("channel"), Part::Value];
/// How long the last messages may take to arrive.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Subject {
    kind: Kind,
    server: Server,
    load: Load,
    subscribers: Subscribers,
    nanos: Vec<f64>,
    messages_a_second: Vec<f64>,
}

pub(super) fn cost(launcher: &Launcher, kinds: &[Kind], effort: &Effort) -> Result<Vec<Figure>> {
    let mut subjects = Vec::new();
    for &kind in kinds {
        let server = launcher.start(&Launch::of(kind, Affinity::ServerCore))?;
        let subscribers = Subscribers::start(server.port)?;
        let batch = Batch::new(PUBLISH, PIPELINE, Walk::ascending(1));
        let load = Load::connect(&server.endpoint, 1, PIPELINE, batch, Reply::Integer(SUBSCRIBERS as u64))?;
        server.pause()?;
        subjects.push(Subject { kind, server, load, subscribers, nanos: Vec::new(), messages_a_second: Vec::new() });
    }
    for round in 0..effort.rounds {
        progress::show(&format!("fanout round {}/{}", round + 1, effort.rounds));
        subjects.rotate_left(usize::from(round > 0));
        for subject in &mut subjects {
            subject.round(effort).with_context(|| format!("fanout {}", subject.kind.name()))?;
        }
    }
    progress::clear();
    subjects.sort_by_key(|subject| kinds.iter().position(|&kind| kind == subject.kind));
    let mut measured = Vec::new();
    for subject in subjects {
        subject.subscribers.finish()?;
        measured.push((subject.kind, subject.nanos, subject.messages_a_second));
    }
    Ok(figures(measured).into())
}

/// The CPU time per message in nanoseconds, and the messages per second. The elements of `measured` have the same order.
fn figures(measured: Vec<(Kind, Vec<f64>, Vec<f64>)>) -> [Figure; 2] {
    let mut nanos = Figure::new(format!("CPU per message to one of {SUBSCRIBERS} subscribers"), Unit::Nanos);
    let mut rate = Figure::new(format!("messages to {SUBSCRIBERS} subscribers"), Unit::PerSecond);
    for (kind, of_nanos, of_rate) in measured {
        nanos.push(kind, of_nanos.into_iter().collect());
        rate.push(kind, of_rate.into_iter().collect());
    }
    [nanos, rate]
}

impl Subject {
    fn round(&mut self, effort: &Effort) -> Result<()> {
        self.server.resume()?;
        let pid = self.server.pid();
        let before = (self.subscribers.bytes(), proc::cpu(pid)?, Instant::now());
        let bounds = Bounds { warmup: Duration::ZERO, window: effort.window, requests: u64::MAX };
        self.load.measure(bounds, || Ok(Duration::ZERO))?;
        // All published messages have to arrive, because their delivery is part of the measured CPU time.
        let messages = self.subscribers.settle(before.0)?;
        let (cpu, elapsed) = (proc::cpu(pid)?.saturating_sub(before.1), before.2.elapsed());
        self.nanos.push(cpu.as_nanos() as f64 / messages as f64);
        self.messages_a_second.push(messages as f64 / elapsed.as_secs_f64());
        self.server.pause()
    }
}

/// The connections of the subscribers, and the thread that reads their messages.
struct Subscribers {
    bytes: Arc<AtomicU64>,
    /// Size of one message to one subscriber, in bytes.
    message: u64,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Subscribers {
    fn start(port: u16) -> Result<Subscribers> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut streams = Vec::with_capacity(SUBSCRIBERS);
        for token in 0..SUBSCRIBERS {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).context("can't connect a subscriber")?;
            subscribe(&mut stream)?;
            stream.set_nonblocking(true)?;
            epoll::add(&epoll, &stream, epoll::EventData::new_u64(token as u64), epoll::EventFlags::IN)?;
            streams.push(stream);
        }
        let (bytes, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (counted, told) = (Arc::clone(&bytes), Arc::clone(&stop));
        let thread = std::thread::spawn(move || read_messages(&epoll, &streams, &counted, &told));
        let value = "x".repeat(super::cases::VALUE_LEN);
        let message = format!("*3\r\n$7\r\nmessage\r\n$7\r\nchannel\r\n${}\r\n{value}\r\n", value.len()).len() as u64;
        Ok(Subscribers { bytes, message, stop, thread: Some(thread) })
    }

    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Acquire)
    }

    /// Waits until no more messages arrive. Returns the number of messages since the counter was at `before` bytes.
    fn settle(&self, before: u64) -> Result<u64> {
        let deadline = Instant::now() + TIMEOUT;
        let whole = self.message * SUBSCRIBERS as u64;
        loop {
            let seen = self.bytes();
            std::thread::sleep(Duration::from_millis(20));
            if self.bytes() == seen && (seen - before).is_multiple_of(whole) {
                ensure!(seen > before, "no message arrived");
                return Ok((seen - before) / self.message);
            }
            ensure!(Instant::now() < deadline, "some messages did not arrive within {TIMEOUT:?}");
        }
    }

    fn finish(mut self) -> Result<()> {
        self.stop.store(true, Ordering::Release);
        let thread = self.thread.take().context("it is finished once")?;
        thread.join().unwrap_or_else(|_| bail!("a thread of the benchmark panicked"))
    }
}

impl Drop for Subscribers {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
    }
}

fn subscribe(stream: &mut TcpStream) -> Result<()> {
    use std::io::{Read as _, Write as _};
    stream.write_all(b"*2\r\n$9\r\nSUBSCRIBE\r\n$7\r\nchannel\r\n")?;
    let mut reply = [0; b"*3\r\n$9\r\nsubscribe\r\n$7\r\nchannel\r\n:1\r\n".len()];
    stream.read_exact(&mut reply).context("can't subscribe")?;
    ensure!(reply.ends_with(b":1\r\n"), "the server refused SUBSCRIBE");
    Ok(())
}

fn read_messages(epoll: &OwnedFd, streams: &[TcpStream], counted: &AtomicU64, stop: &AtomicBool) -> Result<()> {
    let mut inbox = vec![0; 256 * 1024];
    let mut events = Vec::with_capacity(SUBSCRIBERS);
    let timeout = rustix::event::Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
    while !stop.load(Ordering::Acquire) {
        match epoll::wait(epoll, spare_capacity(&mut events), Some(&timeout)) {
            Err(rustix::io::Errno::INTR) => continue,
            waited => waited?,
        };
        for event in events.drain(..) {
            match rustix::io::read(streams[event.data.u64() as usize].as_fd(), &mut *inbox) {
                Ok(0) => bail!("the server closed the connection of a subscriber"),
                Ok(read) => _ = counted.fetch_add(read as u64, Ordering::AcqRel),
                Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error).context("can't read messages"),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::report::Report;
    use super::*;

    #[test]
    fn the_rate_of_messages_is_compared_with_that_of_redis() {
        let measured = vec![(Kind::Quorate, vec![400.0], vec![3e6]), (Kind::Redis, vec![800.0], vec![1.5e6])];
        let text = Report { figures: figures(measured).into(), ..Report::default() }.text();
        let cells: Vec<&str> = text.lines().last().unwrap().split('|').map(str::trim).collect();
        assert_eq!(cells, ["", "messages to 100 subscribers", "1/s", "3000k", "1500k", "2.00", ""]);
    }
}
