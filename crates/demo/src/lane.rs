//! A cluster client for one range of slots. It writes numbered values and follows MOVED and ASK. When a node fails, it asks for the
//! slot owners again. Several such clients show how a failure affects each range.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use quorate_client::{Client, Reply};
use quorate_topology::Address;

use crate::writer::{Background, key};

const SLOTS: u16 = 16384;
/// The timeout for an answer, and for a connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after a refused or broken attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(2);
/// The number of values to read back at a time.
const BATCH: usize = 500;

/// The slot of a key without a hash tag: its CRC16 (XMODEM), as the cluster specification defines it.
fn slot(key: &str) -> u16 {
    let crc = key.bytes().fold(0u16, |crc, byte| {
        (0..8).fold(crc ^ u16::from(byte) << 8, |crc, _| if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 })
    });
    crc % SLOTS
}

/// The owner of each slot by port, as far as the clients know.
#[derive(Debug)]
pub(crate) struct Routes {
    owners: Mutex<Vec<u16>>,
    /// The nodes that can be asked for the owners.
    ports: Mutex<Vec<u16>>,
}

impl Routes {
    /// Asks the nodes at these ports for the slot owners.
    pub(crate) fn learn(ports: Vec<u16>) -> Result<Routes> {
        let routes = Routes { owners: Mutex::new(vec![0; SLOTS.into()]), ports: Mutex::new(ports) };
        routes.refresh().context("can't read the owners of the slots")?;
        Ok(routes)
    }

    /// Adds a node that can be asked.
    pub(crate) fn add(&self, port: u16) {
        self.ports.lock().push(port);
    }

    /// The port of the slot's owner; 0 if it has none.
    pub(crate) fn owner(&self, slot: u16) -> u16 {
        self.owners.lock()[usize::from(slot)]
    }

    /// The number of slots that the node at this port owns.
    pub(crate) fn count(&self, port: u16) -> usize {
        self.owners.lock().iter().filter(|&&owner| owner == port).count()
    }

    /// Asks for the owners again. The first answer counts.
    pub(crate) fn refresh(&self) -> Result<()> {
        let ports = self.ports.lock().clone();
        let map = ports.into_iter().find_map(|port| slots_by(port).ok()).context("no node answers CLUSTER SLOTS")?;
        *self.owners.lock() = map;
        Ok(())
    }
}

fn connect(port: u16) -> std::io::Result<Client> {
    Client::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port)), ANSWER_TIMEOUT)
}

fn slots_by(port: u16) -> Result<Vec<u16>> {
    let Reply::Array(ranges) = connect(port)?.call(&["CLUSTER", "SLOTS"])? else { bail!("CLUSTER SLOTS is no array") };
    let mut map = vec![0; SLOTS.into()];
    for range in &ranges {
        let [Reply::Int(first), Reply::Int(last), Reply::Array(owner), ..] = range.items() else { bail!("no range") };
        let Some(&Reply::Int(port)) = owner.get(1) else { bail!("an owner has no port") };
        for slot in usize::try_from(*first)?..=usize::try_from(*last)? {
            *map.get_mut(slot).context("there is no such slot")? = u16::try_from(port)?;
        }
    }
    Ok(map)
}

/// The client, with its thread.
pub(crate) struct Lane {
    shared: Arc<Shared>,
    thread: Background,
}

struct Shared {
    range: RangeInclusive<u16>,
    routes: Arc<Routes>,
    progress: Mutex<Progress>,
}

struct Progress {
    /// All numbers up to this one are acknowledged, as far as their keys are in the range.
    acknowledged: u64,
    /// The number of acknowledged writes.
    count: u64,
    /// The time of the last acknowledgement.
    last: Instant,
    /// The longest time between two acknowledgements.
    longest: Duration,
}

impl Lane {
    pub(crate) fn start(routes: &Arc<Routes>, range: RangeInclusive<u16>) -> Lane {
        let progress = Progress { acknowledged: 0, count: 0, last: Instant::now(), longest: Duration::ZERO };
        let shared = Arc::new(Shared { range, routes: Arc::clone(routes), progress: Mutex::new(progress) });
        Lane { thread: Background::start(&shared, Shared::run), shared }
    }

    pub(crate) fn count(&self) -> u64 {
        self.shared.progress.lock().count
    }

    /// Whether a write was acknowledged after `since`.
    pub(crate) fn has_written_since(&self, since: Instant) -> bool {
        self.shared.progress.lock().last > since
    }

    /// The longest time between two acknowledgements since the last call.
    pub(crate) fn longest_pause(&self) -> Duration {
        std::mem::take(&mut self.shared.progress.lock().longest)
    }

    pub(crate) fn stop(&mut self) {
        self.thread.stop();
    }

    /// Reads back all acknowledged writes, and returns the number that is missing.
    pub(crate) fn missing(&self) -> Result<u64> {
        let Shared { range, routes, progress } = &*self.shared;
        let numbers = 1..=progress.lock().acknowledged;
        let mut of: HashMap<u16, Vec<u64>> = HashMap::new();
        for number in numbers {
            let slot = slot(&key(number));
            if range.contains(&slot) {
                of.entry(routes.owner(slot)).or_default().push(number);
            }
        }
        let mut missing = 0;
        for (port, numbers) in of {
            let mut client = connect(port)?;
            for batch in numbers.chunks(BATCH) {
                for &number in batch {
                    client.push(&["GET", &key(number)]);
                }
                client.flush()?;
                for &number in batch {
                    match client.receive()? {
                        Reply::Bulk(value) if value == number.to_string().as_bytes() => {}
                        Reply::Error(text) => bail!("GET {}: {}", key(number), String::from_utf8_lossy(&text)),
                        _ => missing += 1,
                    }
                }
            }
        }
        Ok(missing)
    }
}

/// The result of an attempt to write.
enum Attempt {
    Done,
    /// Send only the next attempt to the node at this port, after ASKING.
    Ask(u16),
    Again,
}

impl Shared {
    fn run(&self, stop: &AtomicBool) {
        let mut clients = HashMap::new();
        for number in 1.. {
            let slot = slot(&key(number));
            if !self.range.contains(&slot) {
                continue;
            }
            let mut asked = None;
            loop {
                if stop.load(Ordering::Acquire) {
                    return;
                }
                match self.attempt(&mut clients, slot, asked.take(), number) {
                    Attempt::Done => break,
                    Attempt::Ask(port) => asked = Some(port),
                    Attempt::Again => {}
                }
            }
            let mut progress = self.progress.lock();
            let now = Instant::now();
            let longest = progress.longest.max(now.duration_since(progress.last));
            *progress = Progress { acknowledged: number, count: progress.count + 1, last: now, longest };
        }
    }

    fn attempt(&self, clients: &mut HashMap<u16, Client>, slot: u16, asked: Option<u16>, number: u64) -> Attempt {
        let port = asked.unwrap_or_else(|| self.routes.owner(slot));
        let mut set = || {
            let client = clients.remove(&port).map_or_else(|| connect(port), Ok)?;
            let client = clients.entry(port).or_insert(client);
            if asked.is_some() {
                client.call(&["ASKING"])?;
            }
            client.call(&["SET", &key(number), &number.to_string()])
        };
        match set() {
            Ok(Reply::Simple(text)) if text == b"OK" => return Attempt::Done,
            Ok(Reply::Error(text)) => {
                let text = String::from_utf8_lossy(&text);
                match (text.split(' ').next(), text.split(' ').nth(2).and_then(Address::parse)) {
                    (Some("MOVED"), Some(to)) => {
                        self.routes.owners.lock()[usize::from(slot)] = to.port;
                        return Attempt::Again;
                    }
                    (Some("ASK"), Some(to)) => return Attempt::Ask(to.port),
                    _ => {}
                }
            }
            // This connection may still deliver replies to earlier requests.
            Ok(_) | Err(_) => drop(clients.remove(&port)),
        }
        std::thread::sleep(RETRY_PAUSE);
        // If no node answers, the next attempt fails too and asks again.
        let _ = self.routes.refresh();
        Attempt::Again
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_the_specification() {
        assert_eq!(slot("123456789"), 0x31c3);
        assert_eq!([slot("foo"), slot("hello"), slot("")], [12182, 866, 0]);
    }
}
