//! Measures the CPU time of many commands, briefly and with one client. It finds those that the throughput cases would overlook.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_resp::encode_request;

use super::client::SLOWEST_REPLY;
use super::options::Effort;
use super::report::Figure;
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::{interrupt, proc};

const REQUESTS: &str = include_str!("commands/requests.txt");
/// The name and the number of elements of each size. Small collections have a compact encoding.
const SIZES: [(&str, &str); 2] = [("small", "100"), ("large", "5000")];
/// Time for which a server gets one request again and again. It is short, because there are hundreds of requests.
const TURN: Duration = Duration::from_millis(15);
/// Requests that take less time than this are sent in a pipeline.
const QUICK: Duration = Duration::from_micros(500);
const PIPELINE: usize = 16;

/// Makes two keys of each type, which share half of their elements.
const FILL: &str = "local size, len = ARGV[1], tonumber(ARGV[2])
    for copy = 1, 2 do
        local function add(command, key, ...) redis.call(command, key .. '-' .. size .. copy, ...) end
        for index = 1, len do
            local number = index * 2017 % len + (copy - 1) * len / 2
            local member = 'member' .. number
            add('RPUSH', 'list', member) add('RPUSH', 'numbers', number)
            add('SADD', 'set', member) add('SADD', 'ints', number % 500 + copy * 50)
            add('ZADD', 'zset', number * 1.37, member) add('ZADD', 'words', 0, member)
            add('HSET', 'hash', member, number) add('PFADD', 'hll', number)
            add('GEOADD', 'geo', 13 + number * 0.7549 % 1, 38 + number * 0.5698 % 1, member)
            add('APPEND', 'text', redis.sha1hex(member):sub(1, 4))
            add('XADD', 'stream', index, 'name', member, 'number', number)
            for key = index * 4 - 4, index * 4 - 1 do redis.call('SET', 'key:' .. key, key) end
        end
        redis.call('XGROUP', 'CREATE', 'stream-' .. size .. copy, 'g', 0)
        redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'stream-' .. size .. copy, '>')
    end";
const LIBRARY: &str =
    "#!lua name=bench\nredis.register_function('f', function(keys) return redis.call('GET', keys[1]) end)";

/// Returns a figure for each request, with those last in which Quorate does worst. The servers take turns.
pub(super) fn cost(launcher: &Launcher, kinds: &[Kind], effort: &Effort) -> Result<Vec<Figure>> {
    let mut subjects = kinds.iter().map(|&kind| Subject::start(launcher, kind)).collect::<Result<Vec<_>>>()?;
    let mut figures = Vec::new();
    for line in lines() {
        interrupt::check()?;
        let mut quickest = Duration::MAX;
        for subject in &mut subjects {
            let took = subject.prepare(&line).with_context(|| format!("{line} on {}", subject.server.kind.name()))?;
            quickest = quickest.min(took);
        }
        for _ in 0..effort.rounds {
            for subject in &mut subjects {
                subject.turn(if quickest < QUICK { PIPELINE } else { 1 })?;
            }
        }
        let mut figure = Figure::new(line, "µs");
        for subject in &mut subjects {
            figure.push(subject.server.kind, subject.micros.drain(..));
        }
        figures.push(figure);
    }
    let ratio = |figure: &Figure| figure.against_better_peer().unwrap_or(0.0);
    figures.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
    for subject in subjects {
        subject.server.end()?;
    }
    Ok(figures)
}

fn lines() -> impl Iterator<Item = String> {
    REQUESTS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).flat_map(|line| {
        let sizes = if line.contains('%') { &SIZES[..] } else { &SIZES[..1] };
        sizes.iter().map(|(size, _)| line.replace('%', size))
    })
}

/// Splits at blanks outside of double quotes.
fn words(command: &str) -> impl Iterator<Item = &str> {
    let pieces = command.split('"').enumerate();
    pieces.flat_map(|(index, piece)| if index % 2 == 1 { vec![piece] } else { piece.split_whitespace().collect() })
}

struct Subject {
    server: Server,
    stream: BufReader<TcpStream>,
    request: Vec<u8>,
    micros: Vec<f64>,
}

impl Subject {
    fn start(launcher: &Launcher, kind: Kind) -> Result<Subject> {
        let server = launcher.start(&Launch::of(kind, Affinity::ServerCore))?;
        let mut client = server.client()?;
        for (size, len) in SIZES {
            client.call(&["EVAL", FILL, "0", size, len])?;
        }
        client.call(&["FUNCTION", "LOAD", LIBRARY])?;
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, server.port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(SLOWEST_REPLY))?;
        let stream = BufReader::with_capacity(256 << 10, stream);
        Ok(Subject { server, stream, request: Vec::new(), micros: Vec::new() })
    }

    /// Sends encoded requests, and returns all their replies. An ECHO marks the end, because parsing would keep the server waiting.
    fn exchange(&mut self, requests: &[u8]) -> Result<Vec<u8>> {
        const END: &[u8] = b"$8\r\nthe-end!\r\n";
        self.stream.get_mut().write_all(&[requests, b"*2\r\n$4\r\nECHO\r\n", END].concat())?;
        let mut replies = Vec::new();
        while !replies.ends_with(END) {
            let len = replies.write(self.stream.fill_buf()?)?;
            ensure!(len > 0, "the server closed the connection");
            self.stream.consume(len);
        }
        replies.truncate(replies.len() - END.len());
        Ok(replies)
    }

    /// Encodes the commands of a line, and tries them once. Returns the time of that.
    fn prepare(&mut self, line: &str) -> Result<Duration> {
        self.request.clear();
        for command in line.split(';') {
            let arguments = words(command).map(|word| self.arguments(word)).collect::<Result<Vec<_>>>()?;
            encode_request(&mut self.request, &arguments.concat());
        }
        self.exchange(b"DEL d\r\n")?;
        let began = Instant::now();
        let replies = self.exchange(&self.request.clone())?;
        let time = began.elapsed();
        for reply in String::from_utf8_lossy(&replies).lines() {
            ensure!(!["-ERR", "-WRONG", "-NO"].iter().any(|code| reply.starts_with(code)), "{reply}");
        }
        Ok(time)
    }

    fn arguments(&mut self, word: &str) -> Result<Vec<Vec<u8>>> {
        let member = |number: u32| format!("member{number}").into_bytes();
        Ok(match word.split_once(':').unwrap_or((word, "")) {
            ("$members", _) => (0..100).step_by(5).map(member).collect(),
            ("$pairs", _) => {
                (0..100).flat_map(|number: u32| [number.to_string().into_bytes(), member(number)]).collect()
            }
            ("$bytes", len) => vec![vec![b'v'; len.parse()?]],
            ("$dump", key) => {
                let reply = self.exchange(format!("DUMP {key}\r\n").as_bytes())?;
                let payload = reply.splitn(2, |&byte| byte == b'\n').nth(1).and_then(|rest| rest.strip_suffix(b"\r\n"));
                vec![payload.with_context(|| format!("there is no key {key}"))?.to_vec()]
            }
            _ => vec![word.into()],
        })
    }

    fn turn(&mut self, pipeline: usize) -> Result<()> {
        let batch = self.request.repeat(pipeline);
        let before = proc::cpu(self.server.pid())?;
        let began = Instant::now();
        let mut requests = 0;
        while requests == 0 || began.elapsed() < TURN {
            self.exchange(&batch)?;
            requests += pipeline;
        }
        // The kernel counts the time of a running thread only now and then, so the server must fall asleep first.
        std::thread::sleep(Duration::from_millis(1));
        self.micros.push(proc::cpu(self.server.pid())?.saturating_sub(before).as_secs_f64() * 1e6 / requests as f64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_stands_for_each_size_and_a_script_is_one_word() {
        assert_eq!(
            Vec::from_iter(lines().filter(|line| line.starts_with("HKEYS"))),
            ["HKEYS hash-small1", "HKEYS hash-large1"]
        );
        assert_eq!(Vec::from_iter(words(" EVAL \"return 1\" 0")), ["EVAL", "return 1", "0"]);
    }
}
