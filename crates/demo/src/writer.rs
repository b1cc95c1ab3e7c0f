//! The client whose writes must not be lost. It sends numbered values in order, and counts the acknowledged ones.
//!
//! A number is acknowledged when its `+OK` has been read. If a connection breaks, the client sends all unacknowledged numbers
//! again, to the current primary. Writing the same value to the same key twice does no harm.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_client::{Client, Reply};

/// The number of requests that are sent before their replies are read.
const DEPTH: u64 = 16;
/// The longest wait for a connection or a reply. It outlasts the time for which the replicas of `demo durable` stand still.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a refused or broken attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// A thread that works until its flag is set. It ends when this value is dropped.
pub(crate) struct Background {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Background {
    pub(crate) fn start<T: Send + Sync + 'static>(shared: &Arc<T>, work: fn(&T, &AtomicBool)) -> Background {
        let shared = Arc::clone(shared);
        let stop = Arc::<AtomicBool>::default();
        Background { stop: Arc::clone(&stop), thread: Some(std::thread::spawn(move || work(&shared, &stop))) }
    }

    pub(crate) fn stop(&mut self) {
        self.stop.store(true, Ordering::Release);
        // Writes that were acknowledged before a panic still count.
        self.thread.take().map(JoinHandle::join);
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    thread: Background,
}

struct Shared {
    /// All numbers from 1 to this one are acknowledged.
    acknowledged: AtomicU64,
    target: Mutex<SocketAddr>,
    gap: Mutex<Gap>,
}

/// The latest time without acknowledgements because of a failure.
#[derive(Clone, Copy, Debug, Default)]
struct Gap {
    last_before: Option<Instant>,
    /// True from a failed attempt until the next acknowledgement.
    is_open: bool,
    length: Duration,
}

pub(crate) fn key(number: u64) -> String {
    format!("demo:{number}")
}

impl Writer {
    pub(crate) fn start(target: SocketAddr) -> Writer {
        let shared =
            Arc::new(Shared { acknowledged: AtomicU64::new(0), target: Mutex::new(target), gap: Mutex::default() });
        Writer { thread: Background::start(&shared, Shared::run), shared }
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Acquire)
    }

    /// Sends all further writes to another server.
    pub(crate) fn turn_to(&self, target: SocketAddr) {
        *self.shared.target.lock() = target;
    }

    /// The time without acknowledgements at the latest failure. None while the failure lasts.
    pub(crate) fn outage(&self) -> Option<Duration> {
        let gap = *self.shared.gap.lock();
        (!gap.is_open).then_some(gap.length)
    }

    /// Stops writing, and returns the number of acknowledged writes.
    pub(crate) fn stop(&mut self) -> u64 {
        self.thread.stop();
        self.acknowledged()
    }
}

impl Shared {
    fn run(&self, stop: &AtomicBool) {
        while !stop.load(Ordering::Acquire) {
            let target = *self.target.lock();
            if self.write_to(target, stop).is_err() {
                self.gap.lock().is_open = true;
                std::thread::sleep(RETRY_PAUSE);
            }
        }
    }

    /// Writes until the connection breaks, a write is refused, or `stop` is set.
    fn write_to(&self, target: SocketAddr, stop: &AtomicBool) -> std::io::Result<()> {
        let mut client = Client::connect(target, WRITE_TIMEOUT)?;
        while !stop.load(Ordering::Acquire) {
            let first = self.acknowledged.load(Ordering::Acquire) + 1;
            for number in first..first + DEPTH {
                client.push(&["SET", &key(number), &number.to_string()]);
            }
            client.flush()?;
            for number in first..first + DEPTH {
                match client.receive()? {
                    Reply::Simple(text) if text == b"OK" => self.note(number),
                    other => return Err(std::io::Error::other(format!("SET answers {other:?}"))),
                }
            }
        }
        Ok(())
    }

    fn note(&self, number: u64) {
        let now = Instant::now();
        let mut gap = self.gap.lock();
        if std::mem::take(&mut gap.is_open) {
            gap.length = gap.last_before.map_or(Duration::ZERO, |before| now.duration_since(before));
        }
        gap.last_before = Some(now);
        self.acknowledged.store(number, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// Acknowledges `count` writes of one connection, and closes it.
    fn acknowledge(listener: &TcpListener, count: usize) {
        let (mut stream, _) = listener.accept().unwrap();
        assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
        stream.write_all("+OK\r\n".repeat(count).as_bytes()).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        // Closing a socket with unread bytes would discard the acknowledgements.
        while stream.read(&mut [0; 4096]).is_ok_and(|read| read > 0) {}
    }

    #[test]
    fn only_what_was_acknowledged_counts_and_the_rest_is_sent_again() {
        let first = TcpListener::bind("127.0.0.1:0").unwrap();
        let second = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut writer = Writer::start(first.local_addr().unwrap());
        acknowledge(&first, 5);
        writer.turn_to(second.local_addr().unwrap());
        drop(first);
        let (mut stream, _) = second.accept().unwrap();
        let mut request = [0; 64];
        let read = stream.read(&mut request).unwrap();
        assert!(String::from_utf8_lossy(&request[..read]).contains("demo:6\r\n"), "the sixth is the first in doubt");
        assert_eq!(writer.acknowledged(), 5);
        assert_eq!(writer.outage(), None);
        drop((stream, second));
        assert_eq!(writer.stop(), 5);
    }
}
