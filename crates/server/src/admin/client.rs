//! CLIENT: lists and closes connections, and sets their options.

mod filter;
mod kill;
mod maintenance;
mod pause;
mod tracking;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Connection;
use quorate_commands::{Args, CommandError, Flags, Outcome};

use crate::admin::declaration::{ANY_STATE, Declaration, TO_ALL_NODES, command, container, help};
use crate::admin::reply::error;
use crate::control::observers;
use crate::data::clients::client::{ReplyMode, Session};
use crate::data::clients::client_list::{describe, is_printable};
use crate::data::request::call::Cx;
use crate::data::stats::slot_load::request_bytes;

const OWN: Flags = Flags::NO_SCRIPT.and(ANY_STATE);
const OTHERS: Flags = OWN.and(Flags::ADMIN).and(Flags::EXCLUSIVE);

pub(super) static COMMANDS: &[Declaration] =
    &[container(Connection, "client", SUBCOMMANDS).about("2.4.0", "A container for client connection commands.")];

static SUBCOMMANDS: &[Declaration] = &[
    command(Connection, "caching", Exactly(3), OWN, tracking::caching)
        .about("6.0.0", "Turns tracking on or off for one command.")
        .arguments("mode( yes=token`YES` | no=token`NO` )"),
    command(Connection, "capa", AtLeast(3), OWN, capa)
        .about("8.0.0", "Declares the capabilities of the client.")
        .arguments("capability*"),
    command(Connection, "getname", Exactly(2), OWN, getname).about("2.6.9", "Returns the connection's name."),
    command(Connection, "getredir", Exactly(2), OWN, tracking::getredir)
        .about("6.0.0", "Returns the ID of the client that gets invalidation messages."),
    help(Connection, "5.0.0", |cx, _| cx.help(HELP)),
    command(Connection, "id", Exactly(2), OWN, id).about("5.0.0", "Returns the connection's ID."),
    command(Connection, "import-source", Exactly(3), OWN, import_source)
        .about("8.1.0", "Lets the connection use expired keys during an import.")
        .arguments("enabled( on=token`ON` | off=token`OFF` )"),
    command(Connection, "info", Exactly(2), OWN, info)
        .about("6.2.0", "Describes the connection.")
        .tips(&["nondeterministic_output"]),
    command(Connection, "kill", AtLeast(3), OTHERS, kill::kill).about("2.4.0", "Closes connections.").arguments(
        "filter( old-format\"ip:port\"!2.8.12 | new-format*( client-id=integer`ID`@2.8.12?* | \
             client-type`TYPE`@2.8.12?( normal=token`NORMAL` | master=token`MASTER`@3.2.0 | \
             primary=token`PRIMARY`@8.0.0 | slave=token`SLAVE` | replica=token`REPLICA`@5.0.0 | \
             pubsub=token`PUBSUB` ) | username`USER`? | addr\"ip:port\"`ADDR`? | laddr\"ip:port\"`LADDR`@6.2.0? | \
             skipme`SKIPME`?( yes=token`YES` | no=token`NO` ) | maxage=integer`MAXAGE`@8.0.0? | name`NAME`@9.0.0? \
             | idle=integer`IDLE`@9.0.0? | flags`FLAGS`@9.0.0? | lib-name`LIB-NAME`@9.0.0? | \
             lib-ver`LIB-VER`@9.0.0? | db=integer`DB`@9.0.0? | capa`CAPA`@9.0.0? | ip`IP`@9.0.0? | \
             not-client-type`NOT-TYPE`@9.0.0?( normal=token`NORMAL` | master=token`MASTER` | \
             primary=token`PRIMARY` | slave=token`SLAVE` | replica=token`REPLICA` | pubsub=token`PUBSUB` ) | \
             not-client-id=integer`NOT-ID`@9.0.0?* | not-username`NOT-USER`@9.0.0? | \
             not-addr\"ip:port\"`NOT-ADDR`@9.0.0? | not-laddr\"ip:port\"`NOT-LADDR`@9.0.0? | \
             not-name`NOT-NAME`@9.0.0? | not-flags`NOT-FLAGS`@9.0.0? | not-lib-name`NOT-LIB-NAME`@9.0.0? | \
             not-lib-ver`NOT-LIB-VER`@9.0.0? | not-db=integer`NOT-DB`@9.0.0? | not-capa`NOT-CAPA`@9.0.0? | \
             not-ip`NOT-IP`@9.0.0? ) )",
    ),
    command(Connection, "list", AtLeast(2), OTHERS, kill::list)
        .about("2.4.0", "Describes all connections.")
        .arguments(
            "client-type`TYPE`@5.0.0?( normal=token`NORMAL` | master=token`MASTER` | replica=token`REPLICA` | \
             pubsub=token`PUBSUB` ) client-id=integer`ID`@6.2.0?* username`USER`@8.1.0? \
             addr\"ip:port\"`ADDR`@8.1.0? laddr\"ip:port\"`LADDR`@8.1.0? skipme`SKIPME`@8.1.0?( yes=token`YES` | \
             no=token`NO` ) maxage=integer`MAXAGE`@8.1.0? name`NAME`@9.0.0? idle=integer`IDLE`@9.0.0? \
             flags`FLAGS`@9.0.0? lib-name`LIB-NAME`@9.0.0? lib-ver`LIB-VER`@9.0.0? db=integer`DB`@9.0.0? \
             capa`CAPA`@9.0.0? ip`IP`@9.0.0? not-client-type`NOT-TYPE`@9.0.0?( normal=token`NORMAL` | \
             master=token`MASTER` | replica=token`REPLICA` | pubsub=token`PUBSUB` ) \
             not-client-id=integer`NOT-ID`@9.0.0?* not-username`NOT-USER`@9.0.0? \
             not-addr\"ip:port\"`NOT-ADDR`@9.0.0? not-laddr\"ip:port\"`NOT-LADDR`@9.0.0? \
             not-name`NOT-NAME`@9.0.0? not-flags`NOT-FLAGS`@9.0.0? not-lib-name`NOT-LIB-NAME`@9.0.0? \
             not-lib-ver`NOT-LIB-VER`@9.0.0? not-db=integer`NOT-DB`@9.0.0? not-capa`NOT-CAPA`@9.0.0? \
             not-ip`NOT-IP`@9.0.0?",
        )
        .tips(&["nondeterministic_output"]),
    command(Connection, "maint_notifications", AtLeast(3), OWN, maintenance::maint_notifications)
        .about("7.2.0", "Announces planned operations.")
        .arguments("enabled( on=token`ON` | off=token`OFF` ) endpoint-type`MOVING-ENDPOINT-TYPE`?"),
    command(Connection, "no-evict", Exactly(3), OWN.and(Flags::ADMIN), no_evict)
        .about("7.0.0", "Exempts the connection from client eviction.")
        .arguments("enabled( on=token`ON` | off=token`OFF` )"),
    command(Connection, "no-touch", Exactly(3), OWN, no_touch)
        .about("7.2.0", "Keeps reads from updating access times.")
        .arguments("enabled( on=token`ON` | off=token`OFF` )"),
    command(Connection, "pause", AtLeast(3), OTHERS, pause::pause)
        .about("3.0.0", "Delays the commands of all clients.")
        .arguments("timeout=integer mode@6.2.0?( write=token`WRITE` | all=token`ALL` )"),
    command(Connection, "reply", Exactly(3), OWN, reply)
        .about("3.2.0", "Switches replies on or off.")
        .arguments("action( on=token`ON` | off=token`OFF` | skip=token`SKIP` )"),
    command(Connection, "setinfo", Exactly(4), OWN, setinfo)
        .about("7.2.0", "Sets the name or version of the client library.")
        .arguments("attr( libname`LIB-NAME` | libver`LIB-VER` )")
        .tips(TO_ALL_NODES),
    command(Connection, "setname", Exactly(3), OWN, setname)
        .about("2.6.9", "Names the connection.")
        .arguments("connection-name")
        .tips(TO_ALL_NODES),
    command(Connection, "sync-replication", Exactly(3), OWN, sync_replication)
        .about("7.2.0", "Chooses whether replies wait for replicas.")
        .arguments("enabled( on=token`ON` | off=token`OFF` )"),
    command(Connection, "tracking", AtLeast(3), OWN, tracking::tracking)
        .about("6.0.0", "Switches the tracking of keys on or off.")
        .arguments(
            "status( on=token`ON` | off=token`OFF` ) client-id=integer`REDIRECT`? prefix`PREFIX`?*+ \
             bcast=token`BCAST`? optin=token`OPTIN`? optout=token`OPTOUT`? noloop=token`NOLOOP`?",
        ),
    command(Connection, "trackinginfo", Exactly(2), OWN, tracking::trackinginfo)
        .about("6.2.0", "Describes the connection's tracking."),
    command(Connection, "unblock", AtLeast(3), OTHERS, pause::unblock)
        .about("5.0.0", "Unblocks a client that waits in a blocking command.")
        .arguments("client-id=integer unblock-type?( timeout=token`TIMEOUT` | error=token`ERROR` )"),
    command(Connection, "unpause", Exactly(2), OTHERS, pause::unpause).about("6.2.0", "Ends CLIENT PAUSE."),
];

pub(crate) const INVALID_NAME: CommandError =
    CommandError::text("ERR Client names cannot contain spaces, newlines or special characters.");

fn id(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.int(cx.client.id.0 as i64)
}

fn getname(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let name = cx.session.name.clone();
    cx.reply().bulk_or_null((!name.is_empty()).then_some(&name));
    Ok(())
}

fn setname(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    set_name(&mut cx.session, args.at(2))?;
    cx.ok()
}

/// Names a connection. Fails if CLIENT LIST can't show the name.
pub fn set_name(session: &mut Session, name: &[u8]) -> Outcome {
    if !is_printable(name) {
        return Err(INVALID_NAME);
    }
    session.name = name.to_vec();
    session.is_observer = observers::is_name(name);
    Ok(())
}

fn setinfo(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let field = String::from_utf8_lossy(args.at(2));
    let place = if args.is(2, "LIB-NAME") {
        &mut cx.session.library.name
    } else if args.is(2, "LIB-VER") {
        &mut cx.session.library.version
    } else {
        return Err(error(format!("Unrecognized option '{field}'")));
    };
    if !is_printable(args.at(3)) {
        return Err(error(format!("{field} cannot contain spaces, newlines or special characters.")));
    }
    *place = args.at(3).to_vec();
    cx.ok()
}

fn info(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let line = cx.with_output_in_place(|cx| describe(cx.client, &cx.session, cx.now, request_bytes(args))) + "\n";
    cx.text(line)
}

/// Parses ON or OFF at `index`.
fn on_or_off(args: Args<'_>, index: usize) -> Result<bool, CommandError> {
    args.choice(index, &[("ON", true), ("OFF", false)]).ok_or(CommandError::Syntax)
}

fn no_evict(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    cx.session.no_evict = on_or_off(args, 2)?;
    cx.ok()
}

fn no_touch(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    cx.session.no_touch = on_or_off(args, 2)?;
    cx.ok()
}

fn import_source(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if !cx.local.published.imports && !args.is(2, "OFF") {
        return Err(CommandError::text("ERR Server is not in import mode"));
    }
    cx.session.is_import_source = on_or_off(args, 2)?;
    cx.ok()
}

fn sync_replication(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let waits = on_or_off(args, 2)?;
    cx.session.durability.choose_waits(Some(waits), cx.data.commit_point.is_on());
    if waits {
        // The next sweep counts exactly.
        cx.local.stats.gauges.cautious.add(1);
    }
    cx.ok()
}

fn reply(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.is(2, "ON") {
        cx.session.reply_mode = ReplyMode::On;
        cx.reply().ok();
    } else if args.is(2, "OFF") {
        cx.session.reply_mode = ReplyMode::Off;
    } else if args.is(2, "SKIP") {
        if cx.session.reply_mode != ReplyMode::Off {
            cx.session.reply_mode = ReplyMode::Skip;
        }
    } else {
        return Err(CommandError::Syntax);
    }
    Ok(())
}

fn capa(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    // Unknown capabilities are ignored, because other servers may know them.
    cx.session.routing.redirect |= (2..args.len()).any(|index| args.is(index, "redirect"));
    cx.ok()
}

static HELP: &[&str] = &[
    "CACHING (YES|NO)",
    "    Track the keys of the next command (YES, with OPTIN), or ignore them (NO, with OPTOUT).",
    "CAPA <option> [options...]",
    "    Declare the capabilities of the client. The only known option is redirect.",
    "GETNAME",
    "    Return the connection's name.",
    "GETREDIR",
    "    Return the ID of the client that gets invalidation messages: 0 is this one, -1 means no tracking.",
    "ID",
    "    Return the connection's ID.",
    "IMPORT-SOURCE (ON|OFF)",
    "    With import-mode, let this connection read and change keys whose time has passed.",
    "INFO",
    "    Describe the connection in the format of LIST.",
    "KILL <ip:port>",
    "    Close the connection from this address.",
    "KILL <filter> <value> [<filter> <value> ...]",
    "    Close the connections that match all filters:",
    "    * ADDR (<ip:port>|<unixsocket>:0), LADDR (<ip:port>|<unixsocket>:0), IP <ip>",
    "    * ID <client-id> [<client-id> ...], NAME <name>, USER <username>, DB <number>",
    "    * TYPE (NORMAL|PRIMARY|REPLICA|PUBSUB), FLAGS <letters>, CAPA <letters>: as LIST shows them",
    "    * LIB-NAME <name>, LIB-VER <version>",
    "    * MAXAGE <seconds>, IDLE <seconds>: connected, or without a request, for at least this time",
    "    * NOT-<filter> <value>: the opposite of any filter except MAXAGE and IDLE",
    "    * SKIPME (YES|NO): keep this connection open (default: YES).",
    "LIST [<filter> <value> ...]",
    "    List all connections, or those that match all filters. They are those of KILL (SKIPME default: NO).",
    "MAINT_NOTIFICATIONS (ON|OFF) [MOVING-ENDPOINT-TYPE <type>]",
    "    Announce planned operations with push messages, which need RESP3. The type of address in MOVING is",
    "    internal-ip (default), external-ip, internal-fqdn, external-fqdn or none.",
    "NO-EVICT (ON|OFF)",
    "    Exempt the connection from client eviction (maxmemory-clients).",
    "NO-TOUCH (ON|OFF)",
    "    Keep this connection's reads from updating the access times of keys.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Delay all commands (default), or only writes, for <timeout> milliseconds.",
    "REPLY (ON|OFF|SKIP)",
    "    Turn replies on or off, or skip the reply to the next command.",
    "SETINFO (LIB-NAME|LIB-VER) <value>",
    "    Set the name or version of the client library.",
    "SETNAME <name>",
    "    Set the connection's name.",
    "SYNC-REPLICATION (ON|OFF)",
    "    Let this connection's replies wait until a replica has everything that they show, or send them at once.",
    "    The default is the directive sync-replication, with which ON waits for all members of the sync set.",
    "TRACKING (ON|OFF) [options ...]",
    "    Send invalidation messages for keys that this connection has read. Options are:",
    "    * REDIRECT <client-id>: send the messages to another connection.",
    "    * BCAST: report all changed keys, or those with a prefix, even if they were not read.",
    "    * PREFIX <prefix>: prefix of keys for BCAST. The option can be repeated.",
    "    * OPTIN, OPTOUT: track only, or ignore, the keys of a command that follows CLIENT CACHING.",
    "    * NOLOOP: ignore changes by this connection.",
    "TRACKINGINFO",
    "    Describe the connection's tracking.",
    "UNBLOCK <client-id> [TIMEOUT|ERROR]",
    "    Unblock a client, as after a timeout (default) or with an error.",
    "UNPAUSE",
    "    End CLIENT PAUSE.",
];
