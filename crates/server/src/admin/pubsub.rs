//! The commands of Pub/Sub.

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::PubSub;
use quorate_commands::{Args, Arity, CommandError, Flags, Origin, Outcome, Split};
use quorate_resp::ReplyWriter;
use quorate_sentinel::hello::CHANNEL;
use quorate_values::{Case, glob_matches};

use crate::admin::declaration::{ANY_STATE, Declaration, command, container};
use crate::admin::observed;
use crate::data::clients::subscriptions::Kind;
use crate::data::push::message_log;
use crate::data::push::pubsub::Source;
use crate::data::push::pubsub::{Listener, leave};
use crate::data::request::call::Cx;
use crate::data::request::call::functions::ServerRun;
use crate::data::request::dispatch::bad_subcommand;
use crate::data::request::receipts;

const PUBLISHING: Flags = ASKING.and(Flags::FAST).and(Flags::MAY_REPLICATE);
const ASKING: Flags = Flags::PUBSUB.and(ANY_STATE);

const fn subscribing(name: &'static str, arity: Arity, run: ServerRun) -> Declaration {
    command(PubSub, name, arity, ASKING.and(Flags::NO_SCRIPT), run).complexity("O(N) in the number of names.")
}

pub(super) static COMMANDS: &[Declaration] = &[
    subscribing("subscribe", AtLeast(2), |cx, args| subscribe(cx, args, Kind::Channel))
        .about("2.0.0", "Subscribes to channels.")
        .arguments("channel*"),
    subscribing("psubscribe", AtLeast(2), |cx, args| subscribe(cx, args, Kind::Pattern))
        .about("2.0.0", "Subscribes to patterns of channels.")
        .arguments("pattern=pattern*"),
    subscribing("ssubscribe", AtLeast(2), |cx, args| subscribe(cx, args, Kind::Shard))
        .about("7.0.0", "Subscribes to shard channels.")
        .arguments("shardchannel*"),
    subscribing("unsubscribe", AtLeast(1), |cx, args| unsubscribe(cx, args, Kind::Channel))
        .about("2.0.0", "Unsubscribes from channels.")
        .arguments("channel?*"),
    subscribing("punsubscribe", AtLeast(1), |cx, args| unsubscribe(cx, args, Kind::Pattern))
        .about("2.0.0", "Unsubscribes from patterns of channels.")
        .arguments("pattern=pattern?*"),
    subscribing("sunsubscribe", AtLeast(1), |cx, args| unsubscribe(cx, args, Kind::Shard))
        .about("7.0.0", "Unsubscribes from shard channels.")
        .arguments("shardchannel?*"),
    command(PubSub, "publish", Exactly(3), PUBLISHING, publish)
        .about("2.0.0", "Sends a message to a channel.")
        .arguments("channel message")
        .complexity("O(N+M) for N subscribers of the channel and M patterns of all clients.")
        .split(Split::Message { is_sharded: false }),
    command(PubSub, "spublish", Exactly(3), PUBLISHING, spublish)
        .about("7.0.0", "Sends a message to a shard channel.")
        .arguments("shardchannel message")
        .complexity("O(N) for N subscribers of the channel.")
        .split(Split::Message { is_sharded: true }),
    container(PubSub, "pubsub", SUBCOMMANDS).about("2.8.0", "A container for Pub/Sub commands."),
];

static SUBCOMMANDS: &[Declaration] = &[
    command(PubSub, "channels", AtLeast(2), ASKING, |cx, args| channels(cx, args, Kind::Channel))
        .about("2.8.0", "Lists the channels that have subscribers.")
        .arguments("pattern=pattern?"),
    command(PubSub, "help", Exactly(2), ASKING, |cx, _| cx.help(HELP)).about("6.2.0", "Explains the subcommands."),
    command(PubSub, "numpat", Exactly(2), ASKING, numpat).about("2.8.0", "Counts the patterns that have subscribers."),
    command(PubSub, "numsub", AtLeast(2), ASKING, |cx, args| numsub(cx, args, Kind::Channel))
        .about("2.8.0", "Counts the subscribers of channels.")
        .arguments("channel?*"),
    command(PubSub, "shardchannels", AtLeast(2), ASKING, |cx, args| channels(cx, args, Kind::Shard))
        .about("7.0.0", "Lists the shard channels that have subscribers.")
        .arguments("pattern=pattern?"),
    command(PubSub, "shardnumsub", AtLeast(2), ASKING, |cx, args| numsub(cx, args, Kind::Shard))
        .about("7.0.0", "Counts the subscribers of shard channels.")
        .arguments("shardchannel?*"),
];

/// Confirms a change to the client. The count is of channels and patterns together, or only of sharded channels.
fn confirm_change(cx: &mut Cx<'_, '_>, kind: Kind, name: Option<&[u8]>) {
    let command = cx.command.spec.name;
    let sharded = cx.session.subscriptions.of(Kind::Shard).len();
    let count = if kind == Kind::Shard { sharded } else { cx.session.subscriptions.len() - sharded };
    confirm(&mut cx.reply(), command.as_bytes(), name, count);
}

/// Confirms that a subscription has begun or ended. The client now has `count` of them.
pub(crate) fn confirm(reply: &mut ReplyWriter<'_>, command: &[u8], name: Option<&[u8]>, count: usize) {
    reply.push(3);
    reply.bulk(command);
    reply.bulk_or_null(name);
    reply.count(count);
}

fn subscribe(cx: &mut Cx<'_, '_>, args: Args<'_>, kind: Kind) -> Outcome {
    if kind == Kind::Shard && cx.origin == Origin::Transaction {
        return Err(CommandError::text("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
    }
    let listener = Listener { client: cx.client.id, worker: cx.client.worker };
    for name in args.from(1) {
        cx.data.pubsub.subscribe(&mut cx.session, kind, name, listener);
        confirm_change(cx, kind, Some(name));
    }
    if let Some(node) = cx.server().node()
        && cx.session.port_session.is_none()
        && cx.data.pubsub.begin_to_need_bus(cx.data.mono())
    {
        node.wake();
    }
    Ok(())
}

fn unsubscribe(cx: &mut Cx<'_, '_>, args: Args<'_>, kind: Kind) -> Outcome {
    let mut leaving: Vec<Box<[u8]>> = args.from(1).iter().map(|name| Box::from(*name)).collect();
    if leaving.is_empty() {
        leaving = cx.session.subscriptions.of(kind).iter().cloned().collect();
        if leaving.is_empty() {
            confirm_change(cx, kind, None);
        }
    }
    for name in leaving {
        leave(cx.data, cx.client.id, &mut cx.session, kind, &name);
        confirm_change(cx, kind, Some(&name));
    }
    Ok(())
}

fn publish(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    // The first hello on a Sentinel's connection comes before the connection is set aside.
    if cx.session.is_observer && args.at(1) == CHANNEL.as_bytes() {
        observed::hear(cx.server(), args.at(2));
    }
    cx.session.durability.shows_data |= args.at(1) != CHANNEL.as_bytes();
    let is_sharded = false;
    send(cx, args, is_sharded)
}

fn spublish(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let is_sharded = true;
    send(cx, args, is_sharded)
}

fn send(cx: &mut Cx<'_, '_>, args: Args<'_>, is_sharded: bool) -> Outcome {
    let source = match cx.origin {
        Origin::Replication => Source::Stream,
        _ if args.at(1) == CHANNEL.as_bytes() => Source::Hello,
        _ => cx.local.message_source(cx.data),
    };
    let mut count_before = usize::MAX;
    if source == Source::Logged {
        count_before = cx.data.pubsub.receivers(args.at(1), is_sharded);
        cx.local.messages.add_message(is_sharded, args.at(1), args.at(2));
    }
    if cx.origin == Origin::Client {
        log(cx, args, is_sharded);
    }
    let count = cx.data.pubsub.publish_as(cx.data, source, is_sharded, args.at(1), args.at(2));
    pass_on(cx, args, is_sharded);
    cx.session.has_published = true;
    // Other threads change subscriptions meanwhile. Only one that has counted on both sides of the append is sure to get the message.
    cx.count(count.min(count_before))
}

/// The request must be in the log before a subscriber's thread has the message.
fn log(cx: &mut Cx<'_, '_>, args: Args<'_>, is_sharded: bool) {
    let Some(recorder) = cx.session.recorder() else {
        message_log::append_alone(cx.data, &mut cx.local.messages, &[]);
        return;
    };
    let mut reply = Vec::new();
    quorate_resp::push_int(&mut reply, cx.data.pubsub.receivers(args.at(1), is_sharded) as i64);
    receipts::log_message(cx.data, cx.local, recorder, &reply);
}

/// Forwards a message to our replicas, or in a cluster to the other nodes.
fn pass_on(cx: &mut Cx<'_, '_>, args: Args<'_>, sharded: bool) {
    match cx.data.is_clustered {
        true => cx.local.publish_to_cluster(
            cx.data,
            cx.session.durability.waits_for_replicas,
            sharded,
            args.at(1),
            args.at(2),
        ),
        // Sentinels also send their hellos to each replica.
        false if args.at(1) == CHANNEL.as_bytes() && cx.server().is_closed() => {}
        false => cx.local.effects.tell(),
    }
}

fn channels(cx: &mut Cx<'_, '_>, args: Args<'_>, kind: Kind) -> Outcome {
    if args.len() > 3 {
        return Err(bad_subcommand(args));
    }
    let mut found = cx.data.pubsub.names(kind);
    if let Some(pattern) = args.get(2) {
        found.retain(|name| glob_matches(pattern, name, Case::Sensitive));
    }
    cx.strings(&found)
}

fn numsub(cx: &mut Cx<'_, '_>, args: Args<'_>, kind: Kind) -> Outcome {
    let counts: Vec<usize> = args.from(2).iter().map(|name| cx.data.pubsub.listeners(kind, name)).collect();
    let mut reply = cx.reply();
    reply.array(2 * counts.len());
    for (name, count) in args.from(2).iter().zip(counts) {
        reply.bulk(name);
        reply.count(count);
    }
    Ok(())
}

fn numpat(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.count(cx.data.pubsub.len(Kind::Pattern))
}

static HELP: &[&str] = &[
    "CHANNELS [<pattern>]",
    "    List the channels that have subscribers.",
    "NUMPAT",
    "    Count the patterns that have subscribers.",
    "NUMSUB [<channel> ...]",
    "    Count the subscribers of each channel, without those of patterns.",
    "SHARDCHANNELS [<pattern>]",
    "    List the shard channels that have subscribers.",
    "SHARDNUMSUB [<shardchannel> ...]",
    "    Count the subscribers of each shard channel.",
];
