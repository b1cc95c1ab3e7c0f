//! Measures memory: the bytes per key and per element, and the extra memory of a snapshot under writes.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::cases::Part::{self, Key, Numbered, Value, Word};
use super::cases::{MOST_KEYS, Reply};
use super::probe::{Rate, Writers};
use super::proc;
use super::progress;
use super::report::{Figure, Unit};
use super::server::{Affinity, Kind, Launch, Launcher, Server};
use super::stalls::{filled, sleep, until};
use super::throughput;

/// The names of fields and members in small collections.
const NAMES: [&str; 10] =
    ["name:00", "name:01", "name:02", "name:03", "name:04", "name:05", "name:06", "name:07", "name:08", "name:09"];

/// One kind of data.
struct Content {
    /// The name of its figure.
    name: &'static str,
    /// Adds a key, or an element of the only key.
    request: Vec<Part>,
    reply: Reply,
    /// Factor for the number of keys of the run. Resident memory grows in pages of 2 MiB, which would hide differences
    /// of 2 bytes in a million elements.
    times: u64,
}

fn contents() -> [Content; 5] {
    let small = |command, pair: fn(&'static str) -> [Part; 2]| -> Vec<Part> {
        [Word(command), Key].into_iter().chain(NAMES.into_iter().flat_map(pair)).collect()
    };
    [
        Content {
            name: "resident bytes per key (16-byte key, 64-byte value)",
            request: vec![Word("SET"), Key, Value],
            reply: Reply::Ok,
            times: 1,
        },
        Content {
            name: "resident bytes per hash (10 fields and values of 7 bytes)",
            request: small("HSET", |name| [Word(name), Word("value:0")]),
            reply: Reply::Integer(10),
            times: 1,
        },
        Content {
            name: "resident bytes per sorted set (10 members of 7 bytes)",
            request: small("ZADD", |name| [Word("10"), Word(name)]),
            reply: Reply::Integer(10),
            times: 1,
        },
        Content {
            name: "resident bytes per member of a large set (16 bytes)",
            request: vec![Word("SADD"), Word("set"), Numbered("member:0")],
            reply: Reply::Integer(1),
            times: 1,
        },
        Content {
            name: "resident bytes per element of a long list (14 bytes)",
            request: vec![Word("RPUSH"), Word("list"), Numbered("item:0")],
            reply: Reply::Integer(1),
            times: 10,
        },
    ]
}

/// Resident bytes per key or element, in servers that were just started and filled with `count` of them. Adds to `skipped` why
/// servers of other projects are left out.
pub(super) fn per_element(
    launcher: &Launcher,
    kinds: &[Kind],
    count: u64,
    skipped: &mut Vec<String>,
) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for content in contents() {
        let mut figure = Figure::new(content.name.to_owned(), Unit::Bytes);
        let count = (count * content.times).min(MOST_KEYS);
        for &kind in kinds {
            progress::show(&format!("{}: {}", content.name, kind.name()));
            match grown(launcher, kind, &content, count) {
                Ok(bytes) => figure.push(kind, [bytes as f64 / count as f64].into_iter().collect()),
                Err(error) => throughput::excuse(content.name, kind, &error, skipped)?,
            }
            progress::clear();
        }
        figures.push(figure);
    }
    Ok(figures)
}

/// The resident bytes by which a server grows with `count` elements.
fn grown(launcher: &Launcher, kind: Kind, content: &Content, count: u64) -> Result<u64> {
    let server = launcher.start(&Launch::of(kind, Affinity::ServerCore))?;
    let before = settled(&server)?;
    throughput::send_to_each(&server, &content.request, content.reply, count, 1)?;
    Ok(settled(&server)?.saturating_sub(before))
}

/// Resident bytes, when they have stopped changing. Before that, a hash table may still be moving, or freed memory may not be back
/// at the kernel.
fn settled(server: &Server) -> Result<u64> {
    let mut resident = proc::resident(server.pid())?;
    for _ in 0..20 {
        sleep(Duration::from_millis(300))?;
        let before = std::mem::replace(&mut resident, proc::resident(server.pid())?);
        if before.abs_diff(resident) < resident / 1000 {
            break;
        }
    }
    Ok(resident)
}

/// The peak memory of a server and its children during a BGSAVE, relative to the memory before. Meanwhile random keys are
/// overwritten as fast as the server can.
pub(super) fn during_snapshot(launcher: &Launcher, kinds: &[Kind], keys: u64, repeats: usize) -> Result<Vec<Figure>> {
    let mut figure = Figure::new("peak memory of a BGSAVE under full write load / before".to_owned(), Unit::Times);
    for &kind in kinds {
        progress::show(&format!("snapshot memory of {}", kind.name()));
        let server = filled(launcher, kind, Affinity::Anywhere, &[], keys)?;
        let writers = Writers::start(server.port, keys, Rate::Full);
        let mut client = server.client()?;
        let mut growth = Vec::new();
        for _ in 0..repeats {
            // Overwriting fragments the memory at first, which is not caused by the snapshot.
            sleep(Duration::from_millis(500))?;
            let before = proc::footprint(server.pid())?;
            let mut peak = before;
            client.call(&["BGSAVE"])?;
            until("BGSAVE is done", Duration::from_millis(2), || {
                peak = peak.max(proc::footprint(server.pid())?);
                Ok(client.info("persistence", "rdb_bgsave_in_progress")? == "0")
            })?;
            ensure!(client.info("persistence", "rdb_last_bgsave_status")? == "ok", "BGSAVE failed");
            growth.push(peak as f64 / before as f64);
        }
        writers.finish()?;
        figure.push(kind, growth.into_iter().collect());
        progress::clear();
    }
    Ok(vec![figure])
}
