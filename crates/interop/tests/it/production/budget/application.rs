//! A connection that keeps neither its requests nor its replies, so that hundreds can move megabytes at once.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::LazyLock;

use quorate_interop::deadline::MISSED_DEADLINE;
use quorate_interop::{TIMEOUT, pause};

/// The bytes of all values. They can't be compressed.
static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut rng = quorate_stdx::Rng::new(1);
    Vec::from_iter((0..1 << 15).flat_map(|_| rng.next_u64().to_le_bytes()))
});

#[derive(Clone, Copy)]
pub(super) enum Word<'w> {
    Text(&'w str),
    /// So many bytes of filler.
    Value(usize),
}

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
    /// Short parts of requests that are not sent yet.
    unsent: Vec<u8>,
    /// It pauses before each read.
    pub(super) is_slow: bool,
}

impl Application {
    pub(super) fn connect(address: SocketAddr, password: &str) -> Application {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(4 * TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(4 * TIMEOUT)).unwrap();
        let mut application =
            Application { reader: BufReader::with_capacity(32 << 10, stream), unsent: Vec::new(), is_slow: false };
        application.say(&format!("AUTH {password}"));
        application
    }

    /// Queues a short request, whose words have spaces between them.
    pub(super) fn say(&mut self, request: &str) {
        self.unsent.extend_from_slice(request.as_bytes());
        self.unsent.extend_from_slice(b"\r\n");
    }

    pub(super) fn send(&mut self, words: &[Word<'_>]) -> io::Result<()> {
        write!(self.unsent, "*{}\r\n", words.len())?;
        for word in words {
            match *word {
                Word::Text(text) => write!(self.unsent, "${}\r\n{text}", text.len())?,
                Word::Value(len) => {
                    write!(self.unsent, "${len}\r\n")?;
                    self.flush()?;
                    for start in (0..len).step_by(FILLER.len()) {
                        in_time(self.reader.get_mut().write_all(&FILLER[..FILLER.len().min(len - start)]))?;
                    }
                }
            }
            self.unsent.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        let unsent = std::mem::take(&mut self.unsent);
        in_time(self.reader.get_mut().write_all(&unsent))
    }

    /// Sends all that is queued, and reads `count` replies.
    pub(super) fn hear(&mut self, mut count: usize) -> io::Result<Heard> {
        self.flush()?;
        let mut heard = Heard::default();
        while count > 0 {
            count -= 1;
            let mut line = String::new();
            in_time(self.reader.read_line(&mut line))?;
            let (kind, text) = line.trim_end().split_at_checked(1).ok_or(ErrorKind::UnexpectedEof)?;
            match (kind, text.parse::<usize>()) {
                ("-", _) => _ = heard.error.get_or_insert(text.to_owned()),
                (":", Ok(number)) => heard.number = number as i64,
                ("*", Ok(len)) => count += len,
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
