//! GATEWAY: the login of another node, which forwards the requests of its client port. `data/forward/login.rs` has the other end.

use quorate_cluster::NodeId;
use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Flags, Outcome, Special};

use crate::admin::declaration::{ANY_STATE, Declaration, command, container};
use crate::admin::script::share;
use crate::admin::shared_settings::{adopt, settings};
use crate::data::clients::client::{Blocked, Kind, NodeLogin};
use crate::data::forward::login::{Prover, Secrets, VERSION};
use crate::data::mailbox::ThreadMessage;
use crate::data::request::call::Cx;

const ANYTIME: Flags = Flags::NO_SCRIPT.and(ANY_STATE).and(Flags::FAST);
const OF_NODES: Flags = ANYTIME.and(Flags::ADMIN).and(Flags::NO_MULTI).and(Flags::SKIP_SLOWLOG);
const LOGIN: Flags = OF_NODES.and(Flags::NO_AUTH);

pub(super) static COMMANDS: &[Declaration] = &[container(Server, "gateway", SUBCOMMANDS)
    .about("7.2.0", "A container for the commands with which nodes link their client ports.")
    .complexity("O(1)")];

static SUBCOMMANDS: &[Declaration] = &[
    command(Server, "address", Exactly(3), OF_NODES, address)
        .about("7.2.0", "Tells another node at which address this one reaches it.")
        .arguments("node-id"),
    command(Server, "adopt", AtLeast(3), OF_NODES.and(Flags::EXCLUSIVE), adopt)
        .about("7.2.0", "Applies directives and users from another node.")
        .arguments("setting*")
        .special(Special::OfGateway),
    command(Server, "echo", Exactly(3), OF_NODES, |cx, args| cx.bulk(args.at(2)))
        .about("7.2.0", "Returns the padding with which another node tests the network.")
        .arguments("padding"),
    command(Server, "hello", Exactly(3), LOGIN, hello)
        .about("7.2.0", "Returns a challenge for the login of another node.")
        .arguments("version=integer"),
    command(Server, "help", Exactly(2), ANYTIME, |cx, _| cx.help(HELP)).about("7.2.0", "Explains the subcommands."),
    command(Server, "open", Exactly(5), LOGIN, open)
        .about("7.2.0", "Logs another node in, which then acts for any user.")
        .arguments("purpose( link=token`LINK` | commands=token`COMMANDS` ) challenge proof"),
    command(Server, "ports", Exactly(2), OF_NODES, ports)
        .about("7.2.0", "Returns the ports for applications to another node."),
    command(Server, "proxy", AtLeast(6), LOGIN, super::proxy::open)
        .about("7.2.0", "Opens the link of a proxy, whose clients log in themselves.")
        .arguments("version=integer node user password*"),
    command(Server, "scripts", AtLeast(4), OF_NODES, share)
        .about("7.2.0", "Exchanges the sources of scripts with another node.")
        .arguments("count=integer sha1?* script?*")
        .special(Special::OfGateway),
    command(Server, "settings", Exactly(3), OF_NODES, settings)
        .about("7.2.0", "Returns the shared directives and users to another node.")
        .arguments("digest"),
];

fn hello(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.at(2) != VERSION {
        return Err(CommandError::text("ERR This node doesn't know that version of the link. Finish the upgrade"));
    }
    let challenge: [u8; 16] = rand::random();
    cx.session.node_login = NodeLogin::Challenged(Box::new(challenge));
    cx.bulk(&challenge)
}

/// Whether the connection's login gives it the right to act for any user.
fn is_trusted(cx: &Cx<'_, '_>) -> bool {
    let config = cx.data.config.load();
    let named = config.replication.user.as_ref().filter(|_| config.plain.is_on());
    let is_replication = named.is_some_and(|user| user.as_bytes() == cx.session.user_name());
    cx.session.unrestricted || (is_replication && !cx.session.is_stranger(&cx.local.published))
}

fn open(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let is_link = args.is(2, "LINK");
    if !(is_link || args.is(2, "COMMANDS")) || cx.session.kind != Kind::Normal {
        return Err(CommandError::Syntax);
    }
    let NodeLogin::Challenged(challenge) = std::mem::take(&mut cx.session.node_login) else {
        return Err(CommandError::text("ERR Send GATEWAY HELLO first"));
    };
    let secrets = Secrets::of(&cx.data.config.load());
    let challenges = [&challenge[..], args.at(3)];
    if secrets.is_empty() && !is_trusted(cx) {
        return Err(CommandError::text(
            "NOPERM A link needs a user that may do everything, or the masteruser of a node with plain-port. Set masterauth",
        ));
    }
    if !secrets.is_empty() && !secrets.accept(Prover::Gateway, challenges, args.at(4)) {
        return Err(CommandError::text("NOPERM A link must prove cluster-secret. Give all nodes the same one"));
    }
    cx.session.become_superuser();
    cx.session.node_login = NodeLogin::Open;
    let run_id = cx.data.run_id;
    let mut reply = cx.reply();
    reply.array(2);
    reply.bulk(run_id.as_bytes());
    reply.bulk(&secrets.prove(Prover::Owner, challenges));
    if is_link {
        // The next bytes are frames, and no requests.
        cx.session.blocked = Some(Blocked::OnLink);
        cx.data.send_to_worker(cx.client.worker, ThreadMessage::Link(cx.client.id));
    }
    Ok(())
}

fn address(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let found = NodeId::parse(args.at(2)).and_then(|id| crate::control::reach::working_address(cx.server(), id));
    cx.bulk(found.unwrap_or_default().as_bytes())
}

fn ports(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let offer = crate::control::reach::own_offer(cx.server());
    let mut reply = cx.reply();
    reply.array(4);
    reply.int(offer.plain_port.into());
    reply.int(offer.sentinel_port.into());
    reply.int(offer.serves.into());
    reply.int(offer.replica_port.into());
    Ok(())
}

static HELP: &[&str] = &[
    "HELLO <version>",
    "    Return a challenge for OPEN.",
    "OPEN (LINK|COMMANDS) <challenge> <proof>",
    "    Log a node in. <proof> shows that it knows cluster-secret; without a secret, it must have sent AUTH.",
    "    After LINK, the connection carries the requests of that node's client port.",
    "PROXY <version> <node> <user> <password> [<password> ...]",
    "    Open the link of a proxy: to this node if <node> is empty, otherwise through it to that address.",
    "ECHO <padding>",
    "    Return the padding. MONITOR doesn't show this.",
    "ADDRESS <node-id>",
    "    Return the IP address at which this node reaches that one, or an empty text.",
    "PORTS",
    "    Return the client port, the Sentinel port, and whether this node can serve.",
    "SCRIPTS <count> [<sha1> ...] [<script> ...]",
    "    Return the known sources for <count> digests, and cache the scripts as EVAL would.",
    "SETTINGS <digest>",
    "    Return the directives and users that were changed on the client port, unless they have this digest.",
    "ADOPT <setting> [<setting> ...]",
    "    Apply those of another node's settings that are newer than ours.",
];
