//! A connection that keeps neither its requests nor its replies, so that hundreds can move megabytes at once.

use std::borrow::Cow;
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::LazyLock;

use quorate_interop::deadline::MISSED_DEADLINE;
use quorate_interop::{TIMEOUT, pause};

/// The bytes of all values. They can't be compressed.
static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut rng = quorate_stdx::Rng::new(1);
    Vec::from_iter((0..1 << 15).flat_map(|_| rng.next_u64().to_le_bytes()))
});

/// The sum of some replies.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// The first error.
    pub(super) error: Option<String>,
    /// The length of all strings.
    pub(super) bytes: usize,
    /// The last number.
    pub(super) number: i64,
}

pub(super) struct Application {
    reader: BufReader<TcpStream>,
    /// The parts of the queued requests. Values borrow the filler.
    unsent: Vec<Cow<'static, [u8]>>,
    /// The replies and messages that it still expects.
    pub(super) open_count: usize,
    /// It pauses before each read.
    pub(super) is_slow: bool,
}

impl Application {
    pub(super) fn connect(address: SocketAddr, password: &str) -> Application {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(4 * TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(4 * TIMEOUT)).unwrap();
        let reader = BufReader::with_capacity(32 << 10, stream);
        let mut application = Application { reader, unsent: Vec::new(), open_count: 0, is_slow: false };
        application.say(&format!("AUTH {password}"));
        application
    }

    /// Queues inline requests, which `; ` separates.
    pub(super) fn say(&mut self, requests: &str) {
        self.open_count += requests.split("; ").count();
        self.unsent.push(format!("{}\r\n", requests.replace("; ", "\r\n")).into_bytes().into());
    }

    /// Queues a request in which each word `?` stands for a value of `bytes` bytes.
    pub(super) fn send(&mut self, request: &str, bytes: usize) {
        self.open_count += 1;
        let mut text = format!("*{}\r\n", request.split(' ').count());
        for word in request.split(' ') {
            if word == "?" {
                self.unsent.push(format!("{text}${bytes}\r\n").into_bytes().into());
                let starts = (0..bytes).step_by(FILLER.len());
                self.unsent.extend(starts.map(|start| FILLER[..FILLER.len().min(bytes - start)].into()));
                text = "\r\n".to_owned();
            } else {
                text += &format!("${}\r\n{word}\r\n", word.len());
            }
        }
        self.unsent.push(text.into_bytes().into());
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        let mut writer = BufWriter::new(self.reader.get_ref());
        for part in self.unsent.drain(..) {
            in_time(writer.write_all(&part))?;
        }
        in_time(writer.flush())
    }

    /// [`Application::say`], and then [`Application::hear`].
    pub(super) fn ask(&mut self, requests: &str) -> io::Result<Heard> {
        self.say(requests);
        self.hear()
    }

    /// Sends all that is queued, and reads all that it expects.
    pub(super) fn hear(&mut self) -> io::Result<Heard> {
        self.flush()?;
        let mut heard = Heard::default();
        while self.open_count > 0 {
            self.open_count -= 1;
            let mut line = String::new();
            in_time(self.reader.read_line(&mut line))?;
            let (kind, text) = line.trim_end().split_at_checked(1).ok_or(ErrorKind::UnexpectedEof)?;
            match (kind, text.parse::<usize>()) {
                ("-", _) => _ = heard.error.get_or_insert(text.to_owned()),
                (":", Ok(number)) => heard.number = number as i64,
                ("*", Ok(len)) => self.open_count += len,
                ("$", Ok(len)) => {
                    self.skip(len + 2)?;
                    heard.bytes += len;
                }
                _ => assert!("+*$".contains(kind), "{line:?} is no reply"),
            }
        }
        Ok(heard)
    }

    fn skip(&mut self, mut len: usize) -> io::Result<()> {
        while len > 0 {
            if self.is_slow {
                pause();
            }
            let count = in_time(self.reader.fill_buf())?.len().min(len);
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            self.reader.consume(count);
            len -= count;
        }
        Ok(())
    }
}

/// A connection that stands still is not closed.
fn in_time<T>(result: io::Result<T>) -> io::Result<T> {
    let is_late = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    assert!(!is_late, "{MISSED_DEADLINE}a client has waited for two minutes");
    result
}
