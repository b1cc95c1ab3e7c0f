//! Answers observers even if the data plane is stuck. So it runs only requests that need neither keys nor a stopped
//! data plane.

use std::time::Instant;

use quorate_commands::{Args, CommandError, Special};
use quorate_replication::lease::Input;
use quorate_resp::{Protocol, ReplyWriter};
use quorate_sentinel::hello::{self, CHANNEL};

use crate::admin::{connection, info, lease, replication, script};
use crate::control::observers::{Asked, refuse};
use crate::control::server::Server;
use crate::data::clients::client::LastRequest;
use crate::data::published::disk_room::DISK_FULL;
use crate::data::published::{Loading, Pause};
use crate::data::replication::disk_watch::DiskState;
use crate::data::request::dispatch::resolve;
use crate::data::request::gates::{PRIMARY_DOWN, refuse_write};
use crate::data::request::guard;
use crate::data::scripts::Kind;
use crate::data::stats::Verdict;
use crate::data::table::Command;
use crate::os::ticks::nanos;

/// Answers a request. Returns false, and does nothing, if a network thread has to run it.
pub fn answer(asked: &Asked<'_>, args: Args<'_>, out: &mut Vec<u8>) -> bool {
    let Ok(command) = resolve(args) else { return false };
    // In RESP2 a subscriber may run only a few commands. Of these, only PING is answered here.
    if asked.is_subscriber && asked.protocol == Protocol::Resp2 && command.spec.special != Special::Ping {
        return false;
    }
    // A network thread refuses commands that the user may not run, and logs them.
    let limits = asked.client.restricted_user.lock().clone();
    if limits.is_some_and(|user| guard::check(&user, command, args).is_err()) {
        return false;
    }
    let began = Instant::now();
    let Some(result) = run(asked, command, args, out) else { return false };
    let verdict = if result.is_ok() { Verdict::Done } else { Verdict::Failed };
    asked.stats.called(command, nanos(began.elapsed()), verdict);
    if let Err(error) = result {
        refuse(out, asked.protocol, asked.stats, &error.wire());
    }
    *asked.client.last_request_aside.lock() = Some(LastRequest { at: asked.server.mono(), command });
    true
}

fn run(asked: &Asked<'_>, command: &Command, args: Args<'_>, out: &mut Vec<u8>) -> Option<Result<(), CommandError>> {
    let server = asked.server;
    let mut reply = ReplyWriter::new(out, asked.protocol);
    match command.full_name.as_str() {
        // PING asks whether this server is healthy.
        "ping" if args.len() == 1 => match ailment(server, command) {
            Some(error) => return Some(Err(error)),
            None => connection::pong(&mut reply, asked.is_subscriber && asked.protocol == Protocol::Resp2, None),
        },
        "info" => reply.verbatim(b"txt", info::text(server, args.from(1)).as_bytes()),
        "role" => replication::write_role(&mut reply, &server.control.view(server)),
        "publish" if args.at(1) == CHANNEL.as_bytes() => {
            hear(server, args.at(2));
            let count = server.pubsub.publish_hello(server, args.at(1), args.at(2));
            if let Some(node) = server.node() {
                node.publish(server, false, args.at(1), args.at(2));
            }
            reply.count(count);
        }
        "lease|confirm" | "tenure|confirm" => match lease::take_confirmation(server, asked.host, args) {
            Ok((by, stamp)) => {
                asked.sentinel.set(Some(by));
                reply.int(stamp.0 as i64);
            }
            Err(error) => return Some(Err(error)),
        },
        "script|kill" => return Some(script::end(server, Kind::Script).map(|()| reply.ok())),
        _ => return None,
    }
    Some(Ok(()))
}

/// Passes a Sentinel's hello to the lease, and notes its sender as a possible voter of the sync set.
pub fn hear(server: &Server, text: &[u8]) {
    let Ok(hello) = hello::parse(text) else { return };
    server.lease.submit(server, Input::Hello { by: hello.id, names: hello.primary.to_string() });
    if let Some(set) = &server.sync_set {
        set.add_witness(&hello.from.host, hello.from.port, server.mono());
    }
}

/// The error that PING returns; None if this server is healthy.
fn ailment(server: &Server, ping: &Command) -> Option<CommandError> {
    let published = server.published();
    if published.loading == Loading::Blocking {
        return Some(CommandError::text("LOADING Redis is loading the dataset in memory"));
    }
    if published.refuses_stale() {
        return Some(PRIMARY_DOWN);
    }
    if let Some(error) = server.commit_point.complaint(server) {
        return Some(error);
    }
    if let Some(error) = refuse_write(server, &published, ping, false) {
        return Some(error);
    }
    // As with Redis, the Sentinels' timeout begins when the writes stop, and not only at the exit.
    if published.leads() && published.pause.is_some_and(|pause| pause.until == Pause::ENDLESS) {
        return Some(CommandError::text("ERR The server shuts down, and takes no more writes"));
    }
    // A failover helps only if a replica has room.
    if server.disk.is_full() && published.leads() && !server.replicas.are_all_full() {
        return Some(DISK_FULL);
    }
    let now = server.mono();
    if server.disk.state(now) == DiskState::BlocksWrites {
        return Some(CommandError::text("HUNG Writes wait for a disk that does not answer"));
    }
    let (hangs, rests_for) = {
        let progress = server.progress();
        (progress.hangs(now), progress.rests_for(now))
    };
    if !hangs {
        return None;
    }
    // BUSY lets a Sentinel try SCRIPT KILL.
    if server.scripts.is_busy() {
        return Some(server.scripts.busy_error());
    }
    let text = format!("HUNG No network thread has made progress for {} milliseconds", rests_for.as_millis());
    Some(CommandError::Bytes(text.into_bytes()))
}
