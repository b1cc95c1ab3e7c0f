//! SYNCSET: the servers that must have a write before its client gets the reply (`sync-replication`). Its members use
//! VOTE among themselves. A server with `sync-replication no` votes, too, for servers that name it as a witness.

use std::sync::Arc;

use quorate_commands::Arity::Exactly;
use quorate_commands::{Args, CommandError, Flags, Group, Origin, Outcome};
use quorate_node::leadership::Application;
use quorate_node::sync_set::{forced_election, retirement, single_copy};
use quorate_replication::Introduction;
use quorate_replication::{Authority, Order};
use quorate_resp::{Protocol, ReplyWriter};
use quorate_syncset::{Addr, Input, Request};

use crate::admin::declaration::{Declaration, OPERATOR, command, container};
use crate::admin::reply::Compound;
use crate::control::presence;
use crate::control::replication::{self, settings};
use crate::control::server::Server;
use crate::control::sync_set::{SyncSetThread, UNKNOWN_HOST, policy_of, reason};
use crate::data::clients::client::Blocked;
use crate::data::mailbox::ThreadMessage;
use crate::data::published::{Loading, Role};
use crate::data::request::call::Cx;

const ANYTIME: Flags = OPERATOR.and(Flags::NO_MULTI);

pub(super) static COMMANDS: &[Declaration] = &[container(Group::Server, "syncset", SUBCOMMANDS)
    .about("7.2.0", "A container for commands on the sync set.")
    .complexity("O(N) in the number of members.")];

static SUBCOMMANDS: &[Declaration] = &[
    command(Group::Server, "alone", Exactly(2), ANYTIME, alone)
        .about("7.2.0", "Lets this primary acknowledge writes with one copy, until a replica has synced."),
    command(Group::Server, "force", Exactly(2), ANYTIME, force)
        .about("7.2.0", "Makes this primary lead with the data that it has."),
    command(Group::Server, "help", Exactly(2), ANYTIME, |cx, _| cx.help(HELP))
        .about("7.2.0", "Explains the subcommands."),
    command(Group::Server, "info", Exactly(2), ANYTIME, info)
        .about("7.2.0", "Returns the members of the sync set and of the voters."),
    command(Group::Server, "leave", Exactly(2), ANYTIME.and(Flags::EXCLUSIVE), leave)
        .about("7.2.0", "Makes this replica give up its shard and its claim to the data."),
    command(Group::Server, "locate", Exactly(3), ANYTIME.and(Flags::NO_AUTH), locate)
        .about("7.2.0", "Tells a starting server where its ID runs. Servers use it among themselves.")
        .arguments("request"),
    command(Group::Server, "retire", Exactly(3), ANYTIME, retire)
        .about("7.2.0", "Removes a voter from the shard of this primary.")
        .arguments("address"),
    command(Group::Server, "vote", Exactly(3), ANYTIME, vote)
        .about("7.2.0", "Asks this server for its vote. Members use it among themselves.")
        .arguments("request"),
];

/// Asks the node whether the sync set lets a replica follow this server. `ip` is the address of its connection, and `needs_all` means
/// that a snapshot would replace its data. A refused replica keeps its data, and asks again.
pub(super) fn admit(server: &Server, replica: &Introduction, ip: &str, needs_all: bool) -> Outcome {
    let addr = Addr { host: replica.ip.as_deref().unwrap_or(ip).to_owned(), port: replica.port };
    let mut earlier_links = Vec::new();
    let mut other_lag = None;
    let mut view = None;
    if let (Some(set), Some(id)) = (&server.sync_set, replica.member) {
        earlier_links
            .extend(server.replicas.all().iter().filter(|link| link.member == Some(id)).map(|link| link.client));
        let mut peers = server.control.view(server).replicas;
        peers.retain(|peer| earlier_links.iter().any(|client| client.0 == peer.id.0));
        let elsewhere = peers.iter().filter(|peer| (&peer.addr.host, peer.addr.port) != (&addr.host, addr.port));
        other_lag = elsewhere.map(|peer| peer.lag).min();
        view = set.view();
    }
    let application = Application {
        introduction: replica,
        addr: &addr,
        needs_all,
        other_lag,
        view: view.as_deref(),
        lease: server.commit_point.use_lease(server),
    };
    server.commit_point.leadership().admit(&application, server.mono()).map_err(CommandError::text)?;
    // Only one link may acknowledge writes for a member.
    for client in earlier_links {
        server.condemn(client);
    }
    Ok(())
}

/// The address of a voter as SYNCSET INFO shows it.
fn name(addr: &Addr) -> String {
    match addr.host.as_str() {
        UNKNOWN_HOST => format!("localhost:{}", addr.port),
        _ => addr.unbracketed(),
    }
}

fn thread<'a>(cx: &Cx<'a, '_>) -> Result<&'a SyncSetThread, CommandError> {
    cx.server().sync_set.as_ref().ok_or(CommandError::text("ERR sync-replication is off on this server"))
}

fn locate(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let answer = presence::server::answer(cx.server(), args.at(2)).map_err(CommandError::text)?;
    cx.bulk(answer.as_bytes())
}

fn vote(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let text = String::from_utf8_lossy(args.at(2));
    let request = Request::parse(&text)
        .map_err(|error| CommandError::Bytes(format!("ERR invalid request for a vote: {error}").into_bytes()))?;
    if cx.origin != Origin::Client {
        return Err(CommandError::text("ERR SYNCSET VOTE can't be part of a transaction"));
    }
    match &cx.server().sync_set {
        Some(thread) => thread.ask(cx.client.id, request),
        None => ask_witness(cx, request)?,
    }
    cx.session.blocked = Some(Blocked::OnAnswer);
    Ok(())
}

fn ask_witness(cx: &Cx<'_, '_>, request: Request) -> Outcome {
    let server = Arc::clone(cx.server());
    let client = cx.client.id;
    let answer = move |answer: Result<String, String>| {
        let mut reply = Vec::new();
        // Texts and errors are the same in both protocols.
        let mut writer = ReplyWriter::new(&mut reply, Protocol::Resp2);
        match answer {
            Ok(text) => writer.bulk(text.as_bytes()),
            Err(error) => writer.error(error.as_bytes()),
        }
        server.send_to_client(client, |client| ThreadMessage::Answer { client, reply });
    };
    cx.server().witness.ask(request, answer).map_err(|error| CommandError::Bytes(error.into_bytes()))
}

fn alone(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let thread = thread(cx)?;
    let order = single_copy(thread.view().as_deref(), policy_of(&cx.data.config.load()));
    thread.order(order.map_err(CommandError::text)?);
    cx.ok()
}

fn force(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let thread = thread(cx)?;
    let published = cx.data.published();
    // The gates let it pass during loading, because its flags are released.
    let order = forced_election(published.loading != Loading::No, published.role == Role::Primary);
    thread.order(order.map_err(CommandError::text)?);
    cx.ok()
}

fn leave(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let thread = thread(cx)?;
    if cx.data.published().role == Role::Primary {
        return Err(CommandError::text("ERR Only a replica can leave its shard. Name its next primary first"));
    }
    thread.order(Input::Leave { leads: false });
    // The first role is not known before the dataset is loaded, and a cluster gives its own orders.
    let is_settled = !cx.data.is_clustered && !cx.server().node_state().is_loading;
    if let Some(to) = settings::primary(&cx.data.config.load()).filter(|_| is_settled) {
        replication::order(cx.server(), &mut cx.everyone(), Order::Follow { to, by: Authority::Operator });
    }
    cx.ok()
}

fn retire(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let thread = thread(cx)?;
    let wanted = String::from_utf8_lossy(args.at(2)).replace(['[', ']'], "");
    let min_replicas = policy_of(&cx.data.config.load()).kept_replicas();
    let order = retirement(thread.view().as_deref(), thread.member(), min_replicas, |addr| {
        name(addr).eq_ignore_ascii_case(&wanted)
    });
    thread.order(order.map_err(CommandError::text)?);
    cx.ok()
}

fn info(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let thread = thread(cx)?;
    let own = thread.member();
    let view = thread.view();
    let closed = cx.data.commit_point.closed_reason();
    let mut reply = cx.reply();
    reply.map(8);
    reply.field("id").bulk(own.as_bytes());
    reply.field("waits").bulk(closed.map_or("", reason).as_bytes());
    let view = view.as_deref();
    let shard = view.and_then(|view| view.shard).map_or(String::new(), |shard| shard.to_string());
    let leader = view.and_then(|view| view.leader).map_or(String::new(), |leader| leader.to_string());
    reply.field("shard").bulk(shard.as_bytes());
    reply.field("term").int(view.map_or(0, |view| view.term as i64));
    reply.field("leader").bulk(leader.as_bytes());
    let (sync, lagging) = view.map_or((&[][..], &[][..]), |view| (&view.sync[..], &view.lagging[..]));
    for (part, members) in [("sync-set", sync), ("lagging", lagging)] {
        reply.field(part).strings(&Vec::from_iter(members.iter().map(|(_, addr)| name(addr))));
    }
    let voters = view.map_or(&[][..], |view| &view.voters[..]);
    reply.field("voters").strings(&Vec::from_iter(voters.iter().map(|voter| name(&voter.addr))));
    Ok(())
}

static HELP: &[&str] = &[
    "ALONE",
    "    Let this primary acknowledge writes with one copy, until a replica has synced.",
    "FORCE",
    "    Make this primary lead with the data that it has. Acknowledged writes that it lacks are lost.",
    "INFO",
    "    Return the members of the sync set, those that lag, the voters, and why writes wait.",
    "LEAVE",
    "    Make this replica give up its shard, so that any primary may replace its data.",
    "LOCATE <request>",
    "    Tell a starting server where its ID runs. Servers use it among themselves.",
    "RETIRE <host:port>",
    "    Remove a server or a witness from the voters of this primary's shard.",
    "VOTE <request>",
    "    Ask this server for its vote. Members use it among themselves.",
];
