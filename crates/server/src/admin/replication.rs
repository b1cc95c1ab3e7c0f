//! Commands about replication: REPLICAOF, ROLE, WAIT and FAILOVER for operators and tools; PSYNC, SYNC and REPLCONF for
//! replicas.
//!
//! Orders and requests to synchronise run with exclusive access, because the machine decides on them while the data
//! plane stands still. So they are answered when they are done. This also holds within MULTI, which Sentinel uses for
//! its SLAVEOF.

use std::time::Duration;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::{Args, CommandError, Flags, Group, Origin, Outcome, Special};
use quorate_replication::primary::{self, Asks, Goal};
use quorate_replication::{
    Addr, Authority, Input, Order, PeerId, PeerState, PrimaryView, Psync, Replconf, Resync, RoleView, View, resync,
};
use quorate_resp::ReplyWriter;
use quorate_stdx::Offset;

use crate::admin::connection::shown_primary;
use crate::admin::declaration::{ANY_STATE, Declaration, OPERATOR, command};
use crate::admin::reply::{Compound, timeout_millis};
use crate::control::replication::{self, clock};
use crate::control::server::Server;
use crate::data::clients::client::{Blocked, Kind};
use crate::data::published::Role;
use crate::data::replication::appender::BUFFERED;
use crate::data::replication::replicas::Link;
use crate::data::request::call::{Access, Cx};
use crate::data::stats::member_reads::MemberReads;
use crate::persist::aof::Phase;

const ORDER: Flags =
    Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::STALE).and(Flags::EXCLUSIVE).and(Flags::NO_ASYNC_LOADING);
const HANDOVER: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::STALE).and(Flags::EXCLUSIVE);
const SYNCHRONISE: Flags =
    Flags::ADMIN.and(Flags::NO_SCRIPT).and(Flags::NO_ASYNC_LOADING).and(Flags::NO_MULTI).and(Flags::EXCLUSIVE);
const ANYTIME: Flags = ANY_STATE.and(Flags::FAST).and(Flags::NO_SCRIPT);

pub(super) static COMMANDS: &[Declaration] = &[
    command(Group::Server, "replicaof", Exactly(3), ORDER, replicaof)
        .about("5.0.0", "Follows a primary, or becomes one.")
        .arguments("args( host-port{ host port=integer } | no-one{ no=token`NO` one=token`ONE` } )")
        .special(Special::ReplicaOf),
    command(Group::Server, "rejoin", AtLeast(1), ORDER, rejoin)
        .about("7.2.0", "Follows a primary, and sets aside the writes that it lacks.")
        .arguments("primary?{ host port=integer newshard?=token`NEWSHARD` } newcluster?=token`NEWCLUSTER`"),
    command(Group::Server, "slaveof", Exactly(3), ORDER, replicaof)
        .about("1.0.0", "Follows a primary, or becomes one.")
        .arguments("args( host-port{ host port=integer } | no-one{ no=token`NO` one=token`ONE` } )")
        .replaced_by("5.0.0", "REPLICAOF")
        .special(Special::ReplicaOf),
    command(Group::Server, "failover", AtLeast(1), HANDOVER, failover)
        .about("6.2.0", "Hands the primary role over to an up-to-date replica.")
        .arguments(
            "target`TO`?{ host port=integer force=token`FORCE`? } abort=token`ABORT`? \
             milliseconds=integer`TIMEOUT`?",
        ),
    command(Group::Server, "role", Exactly(1), ANYTIME, role)
        .about("2.8.12", "Returns the replication role, offset and linked servers.")
        .categories(&["admin", "dangerous"]),
    command(Group::Server, "psync", AtLeast(3), SYNCHRONISE, psync)
        .about("2.8.0", "Starts a partial or full sync of a replica.")
        .arguments("replicationid offset=integer"),
    command(Group::Server, "sync", Exactly(1), SYNCHRONISE, sync).about("1.0.0", "Starts a full sync of a replica."),
    command(Group::Server, "replconf", AtLeast(1), OPERATOR.and(Flags::ALLOW_BUSY).and(Flags::SYSTEM), replconf)
        .about("3.0.0", "Reports the options and the offset of a replica to its primary.")
        .special(Special::ReplConf),
    command(Group::Generic, "wait", Exactly(3), Flags::BLOCKING, wait)
        .about("3.0.0", "Waits until replicas have this connection's writes.")
        .arguments("numreplicas=integer timeout=integer")
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .special(Special::Wait)
        .categories(&["keyspace", "connection"]),
    command(Group::Generic, "waitaof", Exactly(4), Flags::BLOCKING, waitaof)
        .about("7.2.0", "Waits until this connection's writes are on disk.")
        .arguments("numlocal=integer numreplicas=integer timeout=integer")
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .special(Special::WaitAof)
        .categories(&["keyspace", "connection"]),
];

// ---- orders -----------------------------------------------------------------------------------------------

fn replicaof(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if cx.data.is_clustered {
        return Err(CommandError::text("ERR REPLICAOF not allowed in cluster mode."));
    }
    if args.is(1, "no") && args.is(2, "one") {
        // A Sentinel knows the priority, and overrides it only for an operator who has named this replica.
        if !cx.session.is_observer && !cx.data.published().leads() {
            let shard = cx.data.commit_point.identity().and_then(|(_, shard)| shard);
            let priority = cx.data.config.load().replication.priority;
            quorate_node::sync_set::check_promotion(shard, priority).map_err(CommandError::text)?;
        }
        return give(cx, Order::Lead);
    }
    follow(cx, args, if cx.session.is_observer { Authority::Automatic } else { Authority::Operator })
}

/// REJOIN [host port [NEWSHARD] | NEWCLUSTER]
fn rejoin(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if cx.data.is_clustered {
        return super::cluster::rejoin(cx, args);
    }
    if args.len() < 3 {
        return Err(CommandError::text("ERR Outside of a cluster, REJOIN needs the host and the port of the primary"));
    }
    let changes_shard = args.get(3).is_some();
    if changes_shard && (!args.is(3, "newshard") || args.get(4).is_some()) {
        return Err(CommandError::Syntax);
    }
    follow(cx, args, Authority::Automatic)?;
    if let Some(set) =
        cx.server().sync_set.as_ref().filter(|_| changes_shard && cx.data.published().role != Role::Primary)
    {
        set.order(quorate_syncset::Input::Leave { leads: false });
    }
    Ok(())
}

fn follow(cx: &mut Cx<'_, '_>, args: Args<'_>, by: Authority) -> Outcome {
    let to = address(args, 1, 2).map_err(|_| INVALID_PORT)?;
    if cx.session.kind == Kind::Replica {
        return Err(CommandError::text("ERR Command is not valid when client is a replica."));
    }
    give(cx, Order::Follow { to, by })
}

const INVALID_PORT: CommandError = CommandError::text("ERR Invalid master port");

fn address(args: Args<'_>, host: usize, port: usize) -> Result<Addr, CommandError> {
    let port = args.int(port)?;
    let port = u16::try_from(port).map_err(|_| INVALID_PORT)?;
    Ok(Addr::new(String::from_utf8_lossy(args.at(host)), port))
}

fn give(cx: &mut Cx<'_, '_>, order: Order) -> Outcome {
    let answer = replication::order(cx.server(), &mut cx.everyone(), order);
    // The state of the dataset may have changed with the role. Later commands of this turn must see that.
    cx.local.published = cx.data.published();
    cx.out.extend_from_slice(answer.line().as_bytes());
    cx.out.extend_from_slice(b"\r\n");
    Ok(())
}

fn failover(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if cx.data.is_clustered {
        return Err(CommandError::text(
            "ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.",
        ));
    }
    if args.len() == 2 && args.is(1, "abort") {
        return give(cx, Order::AbortFailover);
    }
    if args.len() == 2 && args.is(1, "cancel") {
        return give(cx, Order::CancelFailover);
    }
    let mut target = None;
    let mut force = false;
    let mut timeout = None;
    let mut hold = false;
    let mut at = 1;
    while at < args.len() {
        let left = args.len() - at - 1;
        if args.is(at, "timeout") && left >= 1 && timeout.is_none() {
            let millis = args.int(at + 1)?;
            let millis =
                u64::try_from(millis).map_err(|_| CommandError::text("ERR FAILOVER timeout must be greater than 0"))?;
            timeout = Some(Duration::from_millis(millis));
            at += 2;
        } else if args.is(at, "hold") && !hold {
            hold = true;
            at += 1;
        } else if args.is(at, "to") && left >= 2 && target.is_none() {
            target = Some(address(args, at + 1, at + 2)?);
            at += 3;
        } else if args.is(at, "force") && !force {
            force = true;
            at += 1;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    match timeout {
        _ if !hold => give(cx, Order::Failover { target, force, timeout }),
        Some(timeout) if target.is_none() && !force => give(cx, Order::Hold { timeout }),
        _ => Err(CommandError::text("ERR FAILOVER HOLD requires a timeout, and accepts no other option.")),
    }
}

fn role(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let mut view = cx.server().control.view(cx.server());
    if let Some(primary) = shown_primary(cx) {
        let mut reply = cx.reply();
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(primary.ip().to_string().as_bytes());
        reply.int(primary.port().into());
        reply.bulk(b"connected");
        reply.int(view.offset.0 as i64);
        return Ok(());
    }
    if cx.session.port_session.is_some() {
        view.role = RoleView::Primary;
        view.replicas = Vec::new();
    }
    write_role(&mut cx.reply(), &view);
    Ok(())
}

/// Writes the reply of ROLE.
pub fn write_role(reply: &mut ReplyWriter<'_>, view: &View) {
    match &view.role {
        RoleView::Primary => {
            let online: Vec<_> = view.replicas.iter().filter(|replica| replica.state == PeerState::Online).collect();
            reply.array(3);
            reply.bulk(b"master");
            reply.int(view.offset.0 as i64);
            reply.array(online.len());
            for replica in online {
                reply.strings(&[&replica.addr.host, &replica.addr.port.to_string(), &replica.offset.to_string()]);
            }
        }
        RoleView::Replica(PrimaryView { addr, link, has_history, offset, .. }) => {
            reply.array(5);
            reply.bulk(b"slave");
            reply.bulk(addr.host.as_bytes());
            reply.int(i64::from(addr.port));
            reply.bulk(link.word().as_bytes());
            let known = view.backlog.is_some() && *has_history;
            reply.int(if known { offset.0 as i64 } else { -1 });
        }
    }
}

// ---- replicas ---------------------------------------------------------------------------------------------

fn psync(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let words = args.words();
    let Some(psync) = Psync::parse(words[1], words[2], &words[3..]) else {
        let addr = cx.session.peer.remote();
        crate::os::log::warning(&format!("Replica {addr} asks for synchronization but with a wrong offset"));
        return Err(CommandError::NotInteger);
    };
    synchronise(cx, Asks::Psync(psync))
}

fn sync(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    synchronise(cx, Asks::Sync)
}

/// Makes this connection a replica's, unless the machine refuses.
fn synchronise(cx: &mut Cx<'_, '_>, asks: Asks) -> Outcome {
    if cx.session.kind == Kind::Replica {
        return Ok(());
    }
    if cx.origin != Origin::Client {
        return Err(CommandError::text("ERR PSYNC can't be part of a transaction"));
    }
    let introduction = cx.session.introduction.as_deref().cloned().unwrap_or_default();
    let ip = cx.session.peer.host();
    let is_replica = introduction.port != 0 && !introduction.rdb_only;
    if is_replica && cx.data.is_clustered && cx.data.space.databases() > 1 && !introduction.knows_cluster_databases() {
        return Err(CommandError::text("ERR With cluster-databases, replicas must run Quorate or Valkey 9"));
    }
    // A download replaces no dataset.
    let needs_all = !introduction.rdb_only && needs_all(cx.server(), &asks);
    super::sync_set::admit(cx.server(), &introduction, &ip, needs_all)?;
    if let Some(node) = cx.server().node() {
        node.look(|machine| quorate_node::cluster::admit(machine, needs_all)).map_err(CommandError::text)?;
    }
    let Ok(socket) = cx.session.socket.try_clone() else {
        return Err(CommandError::text("ERR no file descriptor is left for a replica, raise 'maxclients'"));
    };
    // Earlier replies that are not sent yet must precede the output of the link.
    let pending = cx.out.split_off(std::mem::take(&mut cx.session.sent_len));
    cx.out.clear();
    if let Some(stream) = cx.session.socket.tcp()
        && cx.data.config.load().replication.disable_tcp_nodelay
    {
        // An error doesn't matter: this only affects the number of packets.
        let _ = stream.set_nodelay(false);
    }
    let link = Link::new(cx.client, &introduction, socket, pending, &cx.data.replicas.traffic);
    cx.data.replicas.add(&link);
    cx.session.kind = Kind::Replica;
    let asked = primary::Input::Asked { replica: PeerId(cx.client.id.0), ip, asks, introduction };
    replication::submit_exclusively(cx.server(), &mut cx.everyone(), Input::Primary(asked));
    Ok(())
}

/// REPLCONF cluster-primary ID: a replica asks whether this is the node that it should follow. The answer keeps it from
/// replacing its data by those of a node that only has the same address.
fn confirm_node(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let id = cx.server().node().map(|node| node.look(|machine| machine.id()).to_string());
    let refusal = match id {
        Some(id) if args.is(2, &id) => {
            cx.session.introduction.get_or_insert_default().names_node = true;
            return cx.ok();
        }
        Some(id) => format!("WRONGNODE this is node {id}"),
        None => "WRONGNODE this server is no cluster node".to_owned(),
    };
    Err(CommandError::Bytes(refusal.into_bytes()))
}

/// Whether a replica would get a snapshot. The calling thread has exclusive access, so the log doesn't move.
fn needs_all(server: &Server, asks: &Asks) -> bool {
    match asks {
        Asks::Psync(psync) => {
            let verdict = resync(&server.history.load(), server.replog.backlog(), psync);
            matches!(verdict, Resync::Full(_))
        }
        Asks::Sync => true,
    }
}

fn replconf(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.is(1, "cluster-primary") {
        return confirm_node(cx, args);
    }
    if args.is(1, "clock") {
        return clock::answer(cx, args);
    }
    let introduction = cx.session.introduction.get_or_insert_default();
    match introduction.replconf(args.from(1)) {
        // This error tells a member of a sync set that it must not load our snapshot.
        Ok(Replconf::Introduced) if args.len() > 3 && args.is(3, "sync-shard") && !cx.data.commit_point.is_on() => {
            return Err(CommandError::text("ERR sync-replication is off on this server"));
        }
        Ok(Replconf::Introduced) if args.from(1).ends_with(&[b"capa", b"clock"]) => cx.reply().simple(clock::OFFER),
        Ok(Replconf::Introduced) => cx.reply().ok(),
        Ok(Replconf::Acked { applied, fsynced }) => {
            let Some(link) = cx.data.replicas.get(cx.client.id) else { return Ok(()) };
            link.acknowledge(applied, fsynced, cx.now.mono);
            let is_full = args.words().ends_with(&quorate_replication::wire::DISK_FULL.map(str::as_bytes));
            if is_full != link.has_full_disk() {
                link.set_full_disk(is_full);
                cx.data.disk.wake_syncer();
            }
            cx.data.commit_point.on_acked(cx.server());
            let acked = primary::Input::Acked { replica: PeerId(cx.client.id.0), applied, fsynced };
            replication::submit(cx.server(), Input::Primary(acked));
            if let Some(reads) = args.words().iter().find_map(|word| MemberReads::parse(word)) {
                count_member_reads(cx, &reads);
            }
        }
        // Only our primary may ask for this, and its stream is not run here.
        Ok(Replconf::AckWanted) => {}
        Err(error) => return Err(CommandError::Bytes(error.into_bytes())),
    }
    Ok(())
}

fn count_member_reads(cx: &Cx<'_, '_>, reads: &MemberReads) {
    for calls in &reads.commands {
        cx.local.stats.called_at_member(calls);
    }
    if let Access::Active(locker) = &cx.access {
        locker.counters().hits.add(reads.hits);
        locker.counters().misses.add(reads.misses);
    }
}

// ---- waiting ----------------------------------------------------------------------------------------------

/// The offset that a client's WAIT waits for. The client may have written to our former primary through the same
/// connection, if that relays it. So the offset is at least that of our promotion.
fn written(cx: &Cx<'_, '_>) -> Offset {
    let own = if cx.session.last_write_end == BUFFERED { cx.data.replog.end() } else { cx.session.last_write_end };
    cx.server().history.load().previous().map_or(own, |(_, promoted_at)| promoted_at.max(own))
}

fn wait(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let has_handed_over = matches!(&cx.server().published().role, Role::Replica(replica) if replica.has_handed_over);
    if has_handed_over && cx.session.last_write_end > Offset(0) {
        // The client can't be relayed. This server only knows that its successor has the client's writes.
        args.int(1)?;
        timeout(cx, args, 2)?;
        return cx.int(1);
    }
    if cx.data.published().role != Role::Primary {
        return Err(CommandError::text(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is \
             configured to be writable (which is not the default) writes to replicas are just local and are not \
             propagated.",
        ));
    }
    // As in Redis, a negative number is no error. It is reached at once.
    let replicas = usize::try_from(args.int(1)?).unwrap_or(0);
    let timeout = timeout(cx, args, 2)?;
    let offset = written(cx);
    let have = cx.data.replicas.count_acked(offset);
    if have >= replicas || cx.origin != Origin::Client {
        return cx.int(have as i64);
    }
    block(cx, Goal { offset, replicas, durable: false, local: false }, timeout)
}

fn waitaof(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let local = args.int(1)?;
    if !(0..=1).contains(&local) {
        return Err(CommandError::text("ERR value is out of range, value must between 0 and 1"));
    }
    let replicas = args.count(2).ok_or(CommandError::NotPositive)?;
    let timeout = timeout(cx, args, 3)?;
    if cx.data.published().role != Role::Primary {
        return Err(CommandError::text(
            "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local \
             and are not propagated.",
        ));
    }
    if local == 1 && cx.server().aof.phase() == Phase::Off {
        return Err(CommandError::text("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."));
    }
    let offset = written(cx);
    let have = cx.data.replicas.count_fsynced(offset);
    let has = cx.server().aof.durable_offset().is_some_and(|upto| upto >= offset);
    if (have >= replicas && (has || local == 0)) || cx.origin != Origin::Client {
        let mut reply = cx.reply();
        reply.array(2);
        reply.int(i64::from(has));
        reply.int(have as i64);
        return Ok(());
    }
    block(cx, Goal { offset, replicas, durable: true, local: local == 1 }, timeout)
}

/// Parses a timeout in milliseconds; `None` (0) waits forever. Its end must be a valid Unix time.
fn timeout(cx: &Cx<'_, '_>, args: Args<'_>, index: usize) -> Result<Option<Duration>, CommandError> {
    let millis = timeout_millis(args, index)?;
    cx.now.unix.0.checked_add(millis).ok_or(CommandError::TimeoutOutOfRange)?;
    Ok((millis > 0).then(|| Duration::from_millis(millis as u64)))
}

fn block(cx: &mut Cx<'_, '_>, goal: Goal, timeout: Option<Duration>) -> Outcome {
    cx.session.blocked = Some(Blocked::OnAnswer);
    let deadline = timeout.map(|timeout| cx.data.mono() + timeout);
    replication::wait(cx.server(), cx.client.id, goal, deadline);
    Ok(())
}
