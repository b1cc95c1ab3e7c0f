//! Compares the clocks of a replica and its primary, on a short connection of its own. The stream can't carry them: it may lag, and
//! it is replayed later.
//!
//! ```text
//!   REPLCONF capa clock                   +OK clock               in the handshake; other primaries answer +OK
//!   REPLCONF clock                        [stamp, time, agreed]   only the stamp while the primary has no time to share
//!   REPLCONF clock port stamp wall time   the same
//! ```
//!
//! The stamp is the primary's monotonic clock. The replica says what its clocks showed at that stamp, so no delay falsifies a reading.
//! Times are Unix milliseconds, and the replica's `time` is `-` unless it has one from a group.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::Thread;
use std::time::Duration;

use quorate_client::Client;
use quorate_commands::{Args, CommandError, Outcome};
use quorate_replication::clock::{Distance, LONGEST_ROUND_TRIP, PERIOD, Reading, VALIDITY};
use quorate_resp::Reply;
use quorate_stdx::{Mono, UnixMs};

use super::settings;
use crate::data::clients::client::Peer;
use crate::data::forward::login::Credentials;
use crate::data::published::Role;
use crate::data::request::call::Cx;
use crate::data::state::Data;
use crate::os::clock::unix_now;
use crate::os::{dial, log};

/// The reply to `REPLCONF capa clock`.
pub const OFFER: &str = "OK clock";
/// Time for connecting, and for each reply.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Answers REPLCONF CLOCK.
pub fn answer(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let data = cx.data;
    let clock = &cx.data.ttl_clock;
    match (args.len(), &cx.session.peer) {
        (2, _) => {}
        (6, Peer::Inet { remote, .. }) => {
            let stamp = Mono(u64::try_from(args.int(3)?).map_err(|_| CommandError::NotInteger)?);
            let at = |index| args.int(index).map(|time| Distance::of(UnixMs(time), stamp));
            let reading = Reading { wall: at(4)?, time: at(5).ok(), until: data.mono() + VALIDITY };
            // The bus brings the clocks of a cluster.
            if !data.is_clustered {
                let name = format!("{} {}", remote.ip(), args.int(2)?);
                data.change_clock(|clock| clock.on_reading(data.mono(), name, reading));
            }
        }
        _ => return Err(CommandError::Syntax),
    }
    let now = data.mono();
    let mut numbers = vec![now.0 as i64];
    if let Some(time) = clock.shared(now) {
        numbers.push(time.0);
        numbers.push(clock.agreed(now).0);
    }
    let mut reply = cx.reply();
    reply.array(numbers.len());
    for number in numbers {
        reply.int(number);
    }
    Ok(())
}

/// The state of the link to our primary.
pub(super) struct PrimaryLink {
    pub(super) address: SocketAddr,
    pub(super) streams: bool,
}

/// Starts a thread that compares clocks. It ends when `link` returns `None`. Unparking the thread causes a comparison.
pub(super) fn start(data: &Arc<Data>, link: impl Fn() -> Option<PrimaryLink> + Send + 'static) -> io::Result<Thread> {
    let data = Arc::clone(data);
    let work = move || {
        let link_of_replica = || {
            let link = link()?;
            if data.published().role == Role::Primary { None } else { Some(link) }
        };
        let streams = || link_of_replica().is_some_and(|link| link.streams);
        while let Some(link) = link_of_replica() {
            if let Err(error) = compare(&data, link.address, streams) {
                log::verbose(&format!("Can't compare clocks with the primary: {error}"));
            }
            std::thread::park_timeout(PERIOD);
        }
    };
    std::thread::Builder::new().name("clock".to_owned()).spawn(work).map(|handle| handle.thread().clone())
}

fn compare(data: &Data, address: SocketAddr, streams: impl Fn() -> bool) -> io::Result<()> {
    let config = data.config.load_full();
    let contexts = data.tls.load_full();
    let tls = match contexts.as_ref() {
        Some(contexts) if config.tls.replication => Some(contexts.outgoing()),
        _ => None,
    };
    let stream = dial::connect(&config, &address.ip().to_string(), address.port(), EXCHANGE_TIMEOUT)?;
    let mut client = Client::over(stream, tls, EXCHANGE_TIMEOUT)?;
    if let Some(credentials) = Credentials::of(&config) {
        client.call(&credentials.request())?;
    }
    let first = ask(data, &mut client, &[])?;
    let own_time = match data.ttl_clock.shared(first.arrived_at) {
        Some(time) => time.0.to_string(),
        None => "-".to_owned(),
    };
    let port = settings::of(&config, None).port.to_string();
    let wall = unix_now().0.to_string();
    let second = ask(data, &mut client, &[&port, &first.stamp, &wall, &own_time])?;
    // A primary whose data we have refused has not set our expiries.
    if let Some(Times { time, agreed }) = second.times
        && streams()
    {
        let now = second.arrived_at;
        data.change_clock(|clock| clock.on_primary(now, Distance::of(time, now), Distance::of(agreed, now)));
    }
    Ok(())
}

/// The primary's reply to REPLCONF CLOCK.
struct ClockReply {
    stamp: String,
    /// `None` while the primary has no time to share.
    times: Option<Times>,
    arrived_at: Mono,
}

struct Times {
    /// The time by which keys expire.
    time: UnixMs,
    /// The time that the wall clock should show.
    agreed: UnixMs,
}

fn ask(data: &Data, client: &mut Client, words: &[&str]) -> io::Result<ClockReply> {
    let sent_at = data.mono();
    let reply = client.call(&[&["REPLCONF", "clock"], words].concat())?;
    let arrived_at = data.mono();
    let Reply::Array(items) = &reply else { return Err(io::Error::other(format!("it answers {reply:?}"))) };
    if arrived_at.since(sent_at) > LONGEST_ROUND_TRIP {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let [Reply::Int(stamp), rest @ ..] = &items[..] else { return Err(io::ErrorKind::InvalidData.into()) };
    let times = match *rest {
        [Reply::Int(time), Reply::Int(agreed), ..] => Some(Times { time: UnixMs(time), agreed: UnixMs(agreed) }),
        _ => None,
    };
    Ok(ClockReply { stamp: stamp.to_string(), times, arrived_at })
}
