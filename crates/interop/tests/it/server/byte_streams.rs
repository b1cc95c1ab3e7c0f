//! Tests whole connections against Redis: drawn byte streams, cut into packets at random, must get the same bytes back and leave the
//! same data. A stream has inline commands, empty lines, transactions and large values, and ends in any way that a client can.
//!
//! `QUORATE_SEED` is the first seed, and `QUORATE_STREAMS` their number.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};

use quorate_client::{Client, Reply};
use quorate_interop::{Hosts, Make, Server, TIMEOUT, Talk, Wire, await_data, one_of, pause, setting, tests};
use quorate_stdx::Rng;

/// `S` stands for the key of a string, `L` for that of a list, and `V` for a value. `;` separates requests.
const REQUESTS: &[&str] = &[
    "SET S V",
    "SET S V",
    "GET S",
    "APPEND S V",
    "INCR S",
    "GETDEL S",
    "RPUSH L V V",
    "LPOP L",
    "LRANGE L 0 -1",
    "LMOVE L L LEFT RIGHT",
    "MSET S V S V",
    "MGET S S S",
    "DEL S L",
    "MULTI;APPEND S V;RPUSH L V;GET S;EXEC",
    "MULTI;SET S V;GET;EXEC",
    "WATCH S;MULTI;SET S V;EXEC",
    "MULTI;SET S V;DISCARD",
    "CLIENT REPLY SKIP;APPEND S V",
    "CLIENT REPLY OFF;APPEND S V;RPUSH L V;CLIENT REPLY ON",
    "EVAL return(redis.call('append',KEYS[1],ARGV[1])) 1 S V",
    "SELECT 1;APPEND S V;SELECT 0",
    "PING",
    "ECHO V",
    "LPUSH S V",
    "NOSUCH a",
    "GET",
];
/// The client port takes no element for a client that has ended its side, so only other clients send this.
const BLOCKING: &str = "RPUSH l0 V;BLPOP l0 0";
const EMPTY: &[&str] = &["\r\n", "\n", " \t \r\n", "*0\r\n", "*-1\r\n"];
const INVALID: &[&str] = &["*x\r\n", "*1\r\n$-2\r\n", "*2\r\n$3\r\nGET\r\n:1\r\n", "GET \"a\r\n", "*9999999999\r\n"];
const KEYS: u64 = 4;

/// The way in which a client ends its connection.
#[derive(Debug, Clone, PartialEq)]
enum Ending {
    /// It sends these bytes in one packet, and the server closes the connection.
    ByServer(String),
    /// It sends these bytes, closes its own side, and reads all replies.
    HalfClose(&'static str),
    /// It closes the connection without reading.
    Close,
}

struct Stream {
    seed: u64,
    bytes: Vec<u8>,
    /// The ends of all packets but the last, in ascending order.
    cuts: Vec<usize>,
    ending: Ending,
}

impl Stream {
    fn draw(seed: u64) -> Stream {
        let rng = &mut Rng::new(seed);
        let ending = match rng.below(5) {
            0 => Ending::ByServer(format!("QUIT\r\nSET {seed}:s0 late\r\n")),
            1 => Ending::ByServer(one_of(rng, INVALID).to_owned()),
            2 => Ending::HalfClose(one_of(rng, &["", "PIN", "*2\r\n$3\r\nGET\r\n$5\r\nab", "\r"])),
            _ => Ending::Close,
        };
        // The kernel discards bytes that it has not sent yet when a client closes with unread replies.
        let (most_requests, longest) =
            if ending == Ending::Close { (20, 100) } else { (60, one_of(rng, &[100, 300_000])) };
        let mut stream = Stream { seed, bytes: Vec::new(), cuts: Vec::new(), ending };
        for _ in 0..=rng.below(most_requests) {
            let blocks = matches!(stream.ending, Ending::ByServer(_)) && rng.below(20) == 0;
            for request in (if blocks { BLOCKING } else { one_of(rng, REQUESTS) }).split(';') {
                stream.add(rng, request, longest);
            }
        }
        stream.cuts = (0..one_of(rng, &[0, 1, 3, 12])).map(|_| rng.below(stream.bytes.len() as u64) as usize).collect();
        stream.cuts.sort_unstable();
        stream
    }

    /// Appends a request, and perhaps an empty one. `longest` is the most bytes of a value.
    fn add(&mut self, rng: &mut Rng, request: &str, longest: u64) {
        let word = |word: &str| match word {
            "S" | "L" => format!("{}:{}{}", self.seed, word.to_lowercase(), rng.below(KEYS)),
            "l0" => format!("{}:l0", self.seed),
            "V" if rng.below(12) == 0 => "v".repeat(rng.below(longest) as usize),
            "V" => one_of(rng, &["1", "", "two words", "\r\n", "*1\r\n$4\r\nPING\r\n", "\"quoted\""]).to_owned(),
            _ => word.to_owned(),
        };
        let words: Vec<String> = request.split(' ').map(word).collect();
        let text = if rng.below(3) == 0 && words.iter().all(|word| word.len() < 1000) {
            let is_bare = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte > b'\'');
            let quoted = words.iter().map(|word| if is_bare(word) { word.clone() } else { format!("{word:?}") });
            quoted.collect::<Vec<_>>().join(one_of(rng, &[" ", "  ", "\t"])) + one_of(rng, &["\r\n", "\n", " \r\n"])
        } else {
            let strings = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
            format!("*{}\r\n{}", words.len(), strings.collect::<String>())
        };
        self.bytes.extend_from_slice(text.as_bytes());
        // Redis would apply SKIP to the empty request.
        if rng.below(4) == 0 && !request.ends_with("SKIP") {
            self.bytes.extend_from_slice(one_of(rng, EMPTY).as_bytes());
        }
    }

    /// Sends the stream with this ending, and returns all bytes that come back.
    fn play(&self, address: SocketAddr, ending: &Ending) -> Vec<u8> {
        let Wire(mut socket) = Wire::to(address);
        socket.set_nodelay(true).unwrap();
        let mut start = 0;
        for (index, cut) in self.cuts.iter().enumerate() {
            socket.write_all(&self.bytes[std::mem::replace(&mut start, *cut)..*cut]).unwrap();
            // Some packets arrive while the server works on earlier ones, and some after that.
            if index % 3 == 0 { pause() } else { std::thread::yield_now() }
        }
        let last = match ending {
            Ending::ByServer(last) => last.as_str(),
            Ending::HalfClose(last) => last,
            Ending::Close => "",
        };
        socket.write_all(&[&self.bytes[start..], last.as_bytes()].concat()).unwrap();
        let mut replies = Vec::new();
        if matches!(ending, Ending::HalfClose(_)) {
            socket.shutdown(Shutdown::Write).unwrap();
        }
        if *ending != Ending::Close {
            let read = socket.read_to_end(&mut replies);
            read.unwrap_or_else(|error| panic!("seed {}: the connection doesn't end in order: {error}", self.seed));
        }
        replies
    }

    /// The replies of Redis. It would drop those that it has not sent when the client's side ends, so it gets QUIT instead.
    fn expected(&self, redis: SocketAddr) -> Vec<u8> {
        if matches!(self.ending, Ending::ByServer(_)) {
            return self.play(redis, &self.ending);
        }
        let replies = self.play(redis, &Ending::ByServer("QUIT\r\n".to_owned()));
        if self.ending == Ending::Close { Vec::new() } else { replies.strip_suffix(b"+OK\r\n").unwrap().to_vec() }
    }

    fn data(&self, client: &mut Client) -> Vec<Reply> {
        let of_key = |(db, key)| {
            let [string, list] = ["s", "l"].map(|kind| format!("{}:{kind}{key}", self.seed));
            format!("SELECT {db}; TYPE {string}; GET {string}; LRANGE {list} 0 -1; LRANGE {string} 0 -1")
        };
        let keys = [1, 0].into_iter().flat_map(|db| (0..KEYS).map(move |key| (db, key)));
        let requests = Vec::from_iter(keys.map(of_key)).join("; ");
        client.send(&requests);
        requests.split("; ").map(|_| client.receive().unwrap()).collect()
    }
}

fn behaves_like_redis(address: SocketAddr) {
    let Some(redis) = Server::of(Make::Redis88, &[]) else { return };
    let mut reference = redis.connect();
    let mut client = Client::connect(address, TIMEOUT).unwrap();
    for stream in (setting("QUORATE_SEED", 0)..).take(setting("QUORATE_STREAMS", 100) as usize).map(Stream::draw) {
        let expected = stream.expected(redis.address());
        let given = stream.play(address, &stream.ending);
        let equal = expected.iter().zip(&given).take_while(|(expected, given)| expected == given).count();
        let near =
            |bytes: &[u8]| bytes[equal.saturating_sub(40)..bytes.len().min(equal + 120)].escape_ascii().to_string();
        let Stream { seed, ending, .. } = &stream;
        assert!(given == expected, "seed {seed}, {ending:?}\nRedis: {}\nours:  {}", near(&expected), near(&given));
        let data = stream.data(&mut reference);
        await_data(&format!("seed {seed} has left the data of Redis"), || stream.data(&mut client) == data);
    }
}

tests! {
    the_normal_port_takes_any_stream_as_redis_does => behaves_like_redis(Server::start(&[]).address());
}

#[test]
fn so_do_a_durable_primary_and_the_plain_port_of_its_replica() {
    let nodes = Hosts::replicated(2, &["--sync-replication", "yes"]);
    nodes.connect(1).order("SET ready 1");
    behaves_like_redis(nodes.node(0).address());
    nodes.connect(1).order("FLUSHALL");
    behaves_like_redis(nodes.plain_address(1));
}

#[test]
fn so_do_three_shards_with_either_order_of_pipelines() {
    let nodes = Hosts::cluster(3, 0, &[]);
    behaves_like_redis(nodes.plain_address(0));
    assert_eq!(nodes.connect(1).ask("FLUSHALL; CONFIG SET plain-pipeline-order key"), "OK; OK");
    behaves_like_redis(nodes.plain_address(1));
}
