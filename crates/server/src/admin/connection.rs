//! Commands about the connection itself: PING, ECHO, SELECT, HELLO, AUTH, QUIT, RESET.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use quorate_acl::{DEFAULT, Reason};
use quorate_cluster::SlotStates;
use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Connection;
use quorate_commands::{Args, CommandError, Flags, Origin, Outcome, Special};
use quorate_config::RedisVersion;
use quorate_gateway::ClientLogin;
use quorate_keyspace::Db;
use quorate_resp::{Protocol, ReplyWriter};

use crate::admin::declaration::{ANY_STATE, Declaration, TO_ALL_SHARDS, command};
use crate::admin::reply::{Compound, error};
use crate::data::clients::client::{Closing, Kind, Peer, ReplyMode};
use crate::data::clients::client_list::is_printable;
use crate::data::forward::login::{NODE_USER, Secrets};
use crate::data::push::{pubsub, tracking};
use crate::data::request::call::Cx;
use crate::data::request::guard;
use crate::data::request::route;

const ANYTIME: Flags = ANY_STATE.and(Flags::FAST);
const FIRST: Flags = ANYTIME.and(Flags::NO_SCRIPT).and(Flags::NO_AUTH).and(Flags::ALLOW_BUSY);

pub(super) static COMMANDS: &[Declaration] = &[
    command(Connection, "ping", AtLeast(1), Flags::FAST.and(Flags::SENTINEL).and(Flags::NO_EFFECT), ping)
        .about("1.0.0", "Returns PONG, or the argument.")
        .arguments("message?")
        .special(Special::Ping)
        .tips(TO_ALL_SHARDS),
    command(Connection, "echo", Exactly(2), ANYTIME.and(Flags::NO_EFFECT), echo)
        .about("1.0.0", "Returns the argument.")
        .arguments("message"),
    command(Connection, "select", Exactly(2), ANYTIME.and(Flags::NO_EFFECT), select)
        .about("1.0.0", "Selects the connection's database.")
        .arguments("index=integer")
        .special(Special::Select),
    command(Connection, "hello", AtLeast(1), FIRST, hello)
        .about("6.0.0", "Sets the protocol version, and describes the server.")
        .arguments("arguments?{ protover=integer auth`AUTH`?{ username password } clientname`SETNAME`? }")
        .special(Special::Login),
    command(Connection, "auth", AtLeast(2), FIRST, auth)
        .about("1.0.0", "Authenticates the connection.")
        .arguments("username@6.0.0? password")
        .special(Special::Login),
    command(Connection, "quit", AtLeast(1), FIRST, quit)
        .about("1.0.0", "Closes the connection.")
        .special(Special::Quit),
    command(Connection, "reset", Exactly(1), FIRST, reset)
        .about("6.2.0", "Resets the connection to its initial state.")
        .special(Special::Reset),
];

pub(crate) const WRONG_LOGIN: CommandError =
    CommandError::text("WRONGPASS invalid username-password pair or user is disabled.");
pub(crate) const NO_PASSWORD: CommandError = CommandError::text(
    "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
);
pub(crate) const HELLO_BEFORE_LOGIN: CommandError = CommandError::text(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
);

fn ping(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() > 2 {
        return Err(CommandError::Arity("ping".to_owned()));
    }
    if let Some(text) = args.get(1) {
        if cx.origin == Origin::Replication {
            if let (Some(node), Some(states)) = (cx.server().node(), SlotStates::parse(text)) {
                node.submit(cx.data, quorate_cluster::Input::SlotStates(states));
            }
            if let Some(record) = quorate_txn::Record::parse(text) {
                cx.data.txn.follow(cx.data, record);
            }
            if let Some(record) = quorate_gateway::ShareRecord::parse(text) {
                cx.data.shares.follow(cx.data, record);
                // The usual reply would copy the whole share.
                cx.reply().simple("PONG");
                return Ok(());
            }
        }
        super::journal::on_ping(cx, text);
    }
    // A Sentinel's first PING arrives before its connection is set aside. A PONG would end the failover.
    if cx.session.is_observer
        && let Some(error) = cx.data.commit_point.complaint(cx.data)
    {
        return Err(error);
    }
    if cx.session.client_session().is_some()
        && let Some(complaint) = cx.data.service.complaint()
    {
        return Err(CommandError::Text(complaint.into()));
    }
    let in_subscription = cx.session.is_subscriber() && cx.session.protocol == Protocol::Resp2;
    pong(&mut cx.reply(), in_subscription, args.get(1));
    Ok(())
}

/// Writes the reply of PING. A client is `in_subscription` if it has subscriptions and speaks RESP2.
pub(crate) fn pong(reply: &mut ReplyWriter<'_>, in_subscription: bool, text: Option<&[u8]>) {
    match text {
        text if in_subscription => reply.strings(&[b"pong", text.unwrap_or_default()]),
        Some(text) => reply.bulk(text),
        None => reply.simple("PONG"),
    }
}

fn echo(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    cx.bulk(args.at(1))
}

fn select(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let number = args.int32(1)?;
    if number != 0 && cx.data.is_clustered && cx.data.space.databases() == 1 {
        return Err(CommandError::text("ERR SELECT is not allowed in cluster mode"));
    }
    // Only the keys of the script's first database are known to be here.
    let has_moving = cx.local.published.cluster.as_ref().is_some_and(|routing| routing.map.has_moving());
    if cx.origin == Origin::Script && has_moving && usize::try_from(number) != Ok(cx.session.db.index()) {
        return Err(route::ONE_DATABASE);
    }
    match usize::try_from(number) {
        Ok(index) if index < cx.data.space.databases() => cx.session.db = Db(index as u16),
        _ => return Err(CommandError::text("ERR DB index is out of range")),
    }
    cx.ok()
}

fn quit(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.session.closing = Some(Closing::AfterReplies);
    cx.ok()
}

/// Authenticates the client if name and password are right. `word` is the name of its command, for the ACL log.
pub(super) fn let_in(cx: &mut Cx<'_, '_>, word: &[u8], user: &[u8], password: &[u8]) -> Outcome {
    // At a proxy, a primary has just accepted them.
    if let Some(client_session) = cx.session.client_session_mut().filter(|client| client.is_proxied()) {
        client_session.set_login(Some(ClientLogin { user: user.to_vec(), password: password.to_vec() }));
        return Ok(());
    }
    if user == NODE_USER && cx.data.is_clustered && Secrets::of(&cx.data.config.load()).accept_password(password) {
        cx.session.become_superuser();
        return Ok(());
    }
    let server = cx.server();
    if server.shared.is_blank(server) {
        let knows_password = cx.local.published.users.get(user).is_some_and(|known| known.lets_in(password));
        // Tools must be able to inspect a new node at its own port, which leads to no other node's data.
        if cx.session.port_session.is_some() || !knows_password {
            return Err(CommandError::Bytes(server.shared.refusal_of_login(server, knows_password).into_bytes()));
        }
    }
    // In a transaction that changes users, this thread's own copy is outdated.
    let published = cx.data.published();
    let Some(known) = published.users.get(user).filter(|known| known.lets_in(password)) else {
        let context = guard::context_of(&cx.session);
        guard::note(cx.data, cx.client, &cx.session, Reason::Auth, context, word, user);
        return Err(WRONG_LOGIN);
    };
    cx.session.log_in_as(known, &published);
    if let Some(proxied) = cx.session.proxied_mut() {
        proxied.login = Some(ClientLogin { user: user.to_vec(), password: password.to_vec() });
    }
    Ok(())
}

fn auth(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    match args.len() {
        2 if cx.local.published.users.default_user().has_no_password() && !cx.data.is_proxy() => {
            return Err(NO_PASSWORD);
        }
        2 => let_in(cx, args.at(0), DEFAULT, args.at(1))?,
        3 => let_in(cx, args.at(0), args.at(1), args.at(2))?,
        _ => return Err(CommandError::Syntax),
    }
    cx.ok()
}

/// The options of HELLO behind the protocol version.
pub(crate) struct Greeting<'a> {
    /// A user and its password.
    pub(crate) credentials: Option<(&'a [u8], &'a [u8])>,
    pub(crate) name: Option<&'a [u8]>,
}

impl<'a> Greeting<'a> {
    pub(crate) fn parse(args: Args<'a>) -> Result<Greeting<'a>, CommandError> {
        let mut credentials = None;
        let mut name = None;
        let mut at = 2;
        while at < args.len() {
            if args.is(at, "AUTH") && at + 2 < args.len() {
                credentials = Some((args.at(at + 1), args.at(at + 2)));
                at += 3;
            } else if args.is(at, "SETNAME") && at + 1 < args.len() {
                name = Some(args.at(at + 1));
                at += 2;
            } else {
                return Err(error(format!("Syntax error in HELLO option '{}'", String::from_utf8_lossy(args.at(at)))));
            }
        }
        name.is_none_or(is_printable).then_some(Greeting { credentials, name }).ok_or(super::client::INVALID_NAME)
    }
}

/// The protocol that HELLO asks for. `version` is `None` if the argument is no integer.
pub(crate) fn protocol_of(version: Option<i64>) -> Result<Protocol, CommandError> {
    match version {
        Some(2) => Ok(Protocol::Resp2),
        Some(3) => Ok(Protocol::Resp3),
        Some(_) => Err(CommandError::text("NOPROTO unsupported protocol version")),
        None => Err(CommandError::text("ERR Protocol version is not an integer or out of range")),
    }
}

fn hello(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let protocol = args.get(1).map_or(Ok(cx.session.protocol), |_| protocol_of(args.int(1).ok()))?;
    let Greeting { credentials, name } = Greeting::parse(args)?;
    if let Some((user, password)) = credentials {
        let_in(cx, args.at(0), user, password)?;
    }
    if cx.session.is_stranger(&cx.local.published) {
        return Err(HELLO_BEFORE_LOGIN);
    }
    if let Some(name) = name {
        super::client::set_name(&mut cx.session, name)?;
    }
    cx.session.protocol = protocol;
    greet(cx);
    Ok(())
}

/// The primary that the replica port claims to follow, which is the client port of its host. `None` for a client of another port.
pub(super) fn shown_primary(cx: &Cx<'_, '_>) -> Option<SocketAddr> {
    let Peer::Inet { local, .. } = &cx.session.peer else { return None };
    let is_at_replica_port =
        cx.session.client_session().is_some() && local.port() == cx.data.service.replica_port.load(Ordering::Relaxed);
    is_at_replica_port.then(|| SocketAddr::new(local.ip(), cx.data.config.load().plain.preferred_port()))
}

/// Writes the reply of HELLO.
fn greet(cx: &mut Cx<'_, '_>) {
    let is_plain = cx.session.port_session.is_some();
    let is_replica = if is_plain {
        shown_primary(cx).is_some()
    } else {
        matches!(cx.local.published.role, crate::data::published::Role::Replica(_))
    };
    let id = cx.client.id.0;
    let mode: &[u8] = if cx.data.is_clustered && !is_plain { b"cluster" } else { b"standalone" };
    let config = cx.data.config.load();
    let zone = config.general.availability_zone.as_bytes();
    let mut reply = cx.reply();
    reply.map(7 + usize::from(!zone.is_empty()));
    introduce(&mut reply, config.general.reported_version, id, mode);
    reply.field("role").bulk(if is_replica { b"replica" } else { b"master" });
    reply.field("modules").array(0);
    if !zone.is_empty() {
        reply.field("availability_zone").bulk(zone);
    }
}

/// Writes the first five fields of HELLO's reply.
pub(crate) fn introduce(reply: &mut ReplyWriter<'_>, redis_version: RedisVersion, id: u64, mode: &[u8]) {
    let version = if reply.protocol() == Protocol::Resp3 { 3 } else { 2 };
    reply.field("server").bulk(b"redis");
    reply.field("version").bulk(redis_version.to_string().as_bytes());
    reply.field("proto").int(version);
    reply.field("id").int(id as i64);
    reply.field("mode").bulk(mode);
}

fn reset(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    super::transactions::forget_watched(cx);
    pubsub::forget(cx.data, cx.client.id, &mut cx.session);
    tracking::end(cx.data, &mut cx.session);
    cx.data.maintenance.listen(&mut cx.session, None);
    let session = &mut *cx.session;
    session.durability.choose_waits(None, cx.data.commit_point.is_on());
    session.transaction = None;
    session.db = Db(0);
    session.protocol = Protocol::Resp2;
    session.name.clear();
    session.reply_mode = ReplyMode::On;
    session.no_evict = false;
    session.no_touch = false;
    session.is_import_source = false;
    session.routing.readonly = false;
    session.routing.asking = false;
    if session.kind == Kind::Monitor {
        session.kind = Kind::Normal;
        cx.data.monitors.remove(cx.client.id);
    }
    if let Some(client_session) = session.client_session_mut() {
        client_session.set_login(None);
    }
    session.become_default_user(&cx.data.published());
    cx.simple("RESET")
}
