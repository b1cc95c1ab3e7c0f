//! SENTINEL: the subcommands that only show something.

use quorate_sentinel::settings::PERIOD_NAMES;
use quorate_sentinel::view::Fields;

use super::sentinel::{NO_SUCH, known};
use super::{Cx, Outcome};
use crate::admin::reply::Compound;

pub const HELP: [&str; 61] = [
    "SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CKQUORUM <master-name>",
    "    Check whether enough Sentinels can be reached to detect a failure of the primary and to authorize a failover.",
    "CONFIG GET <param> [<param> ...]",
    "    Show settings that apply to all primaries.",
    "CONFIG SET <param> <value> [<param> <value> ...]",
    "    Change settings that apply to all primaries.",
    "DEBUG [<param> <value> ...]",
    "    Show or change the time settings of the protocol, in milliseconds.",
    "EXPLAIN <master-name>",
    "    Explain the last failover, or why there was none.",
    "FAILOVER <master-name> [COORDINATED]",
    "    Fail over without asking other Sentinels. With COORDINATED, the primary hands over and loses no writes.",
    "FLUSHCONFIG",
    "    Write the configuration and the state to disk.",
    "FORGET <master-name> REPLICA <ip> <port>",
    "    Forget a replica. This Sentinel finds it again if it still follows the primary.",
    "FORGET <master-name> SENTINEL <id>",
    "    Forget another Sentinel. This Sentinel finds it again if it still runs.",
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the IP address and port of the primary with that name.",
    "GET-PRIMARY-ADDR-BY-NAME <master-name>",
    "    Same as GET-MASTER-ADDR-BY-NAME.",
    "HELP",
    "    Print this help.",
    "INFO-CACHE <master-name> [<master-name> ...]",
    "    Return the last INFO of primaries and their replicas, with its age in milliseconds.",
    "IS-MASTER-DOWN-BY-ADDR <ip> <port> <current-epoch> <runid>",
    "    Return whether this Sentinel considers the primary down, and its vote.",
    "IS-PRIMARY-DOWN-BY-ADDR <ip> <port> <current-epoch> <runid>",
    "    Same as IS-MASTER-DOWN-BY-ADDR.",
    "MASTER <master-name>",
    "    Show the state of a primary.",
    "MASTERS",
    "    Show the state of all primaries.",
    "MONITOR <name> <ip> <port> <quorum>",
    "    Start to monitor a primary.",
    "MYID",
    "    Return the ID of this Sentinel.",
    "PENDING-SCRIPTS",
    "    Show running and waiting scripts.",
    "PRIMARIES",
    "    Same as MASTERS.",
    "PRIMARY <master-name>",
    "    Same as MASTER.",
    "REMOVE <master-name>",
    "    Stop monitoring a primary.",
    "REPLICAS <master-name>",
    "    Show the state of the replicas of a primary.",
    "RESET <pattern>",
    "    Forget the replicas, Sentinels and failovers of all primaries whose names match the pattern.",
    "SENTINELS <master-name>",
    "    Show the state of the other Sentinels that monitor a primary.",
    "SET <master-name> <option> <value> [<option> <value> ...]",
    "    Change the settings of a primary.",
    "SIMULATE-FAILURE [CRASH-AFTER-ELECTION] [CRASH-AFTER-PROMOTION] [HELP]",
    "    Make this Sentinel crash after the given step. HELP lists the steps.",
    "SLAVES <master-name>",
    "    Same as REPLICAS.",
    "TILT",
    "    Return how long this Sentinel has been in TILT mode, in milliseconds; 0 if it is not.",
];

pub(super) fn help(cx: &mut Cx<'_>) -> Outcome {
    let mut reply = cx.reply();
    reply.array(HELP.len());
    for line in &HELP {
        reply.simple(line);
    }
    Ok(())
}

fn all(cx: &mut Cx<'_>, list: &[Fields]) -> Outcome {
    cx.reply().array(list.len());
    for fields in list {
        cx.reply().pairs(fields);
    }
    Ok(())
}

pub(super) fn primaries(cx: &mut Cx<'_>) -> Outcome {
    let machine = &cx.shell.machine;
    let list: Vec<Fields> = machine.names().filter_map(|name| machine.primary(name)).collect();
    all(cx, &list)
}

pub(super) fn primary(cx: &mut Cx<'_>) -> Outcome {
    let shown = cx.shell.machine.primary(&cx.text(2)).ok_or(NO_SUCH)?;
    cx.reply().pairs(&shown);
    Ok(())
}

pub(super) fn replicas(cx: &mut Cx<'_>) -> Outcome {
    let list = cx.shell.machine.replicas(&cx.text(2)).ok_or(NO_SUCH)?;
    all(cx, &list)
}

pub(super) fn sentinels(cx: &mut Cx<'_>) -> Outcome {
    let list = cx.shell.machine.peers(&cx.text(2)).ok_or(NO_SUCH)?;
    all(cx, &list)
}

pub(super) fn address(cx: &mut Cx<'_>) -> Outcome {
    let found = cx.shell.machine.address_of(&cx.text(2)).ok().flatten();
    match found {
        Some(addr) => cx.reply().strings(&[addr.host, addr.port.to_string()]),
        None => cx.reply().null_array(),
    }
    Ok(())
}

pub(super) fn myid(cx: &mut Cx<'_>) -> Outcome {
    let id = cx.shell.machine.id();
    cx.bulk(id.as_bytes())
}

pub(super) fn tilt(cx: &mut Cx<'_>) -> Outcome {
    let time = cx.shell.machine.tilt().map_or(0, |since| since.as_millis().max(1));
    cx.count(time as usize)
}

pub(super) fn explain(cx: &mut Cx<'_>) -> Outcome {
    let lines = cx.shell.machine.explain(&cx.text(2)).ok_or(NO_SUCH)?;
    cx.lines(&lines)
}

pub(super) fn ckquorum(cx: &mut Cx<'_>) -> Outcome {
    let quorum = cx.shell.machine.quorum(&known(cx, 2)?).ok_or(NO_SUCH)?;
    let usable = quorum.usable;
    if quorum.is_quorum && quorum.is_majority {
        let text = format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached");
        cx.reply().simple(&text);
        return Ok(());
    }
    let lacks = [
        (!quorum.is_quorum).then_some("Not enough available Sentinels to reach the specified quorum for this master"),
        (!quorum.is_majority)
            .then_some("Not enough available Sentinels to reach the majority and authorize a failover"),
    ];
    Err(format!("NOQUORUM {usable} usable Sentinels. {}", Vec::from_iter(lacks.into_iter().flatten()).join(". ")))
}

pub(super) fn periods(cx: &mut Cx<'_>) -> Outcome {
    let millis = cx.shell.machine.periods().all().into_iter().map(|period| period.as_millis().to_string());
    cx.reply().pairs(&Vec::from_iter(PERIOD_NAMES.iter().zip(millis)));
    Ok(())
}

pub(super) fn pending_scripts(cx: &mut Cx<'_>) -> Outcome {
    let scripts = cx.shell.machine.scripts();
    let mut reply = cx.reply();
    reply.array(scripts.len());
    for script in scripts {
        reply.map(5);
        let (flags, name, time) = match script.runs_for {
            Some(time) => ("running", "run-time", time),
            None => ("scheduled", "run-delay", script.starts_in),
        };
        reply.field("argv").strings(&script.argv);
        reply.field("flags").bulk(flags.as_bytes());
        reply.field("pid").bulk(b"0");
        reply.field(name).bulk(time.as_millis().to_string().as_bytes());
        reply.field("retry-num").bulk(script.tries.to_string().as_bytes());
    }
    Ok(())
}

/// For each name: the age and the text of the last INFO of the primary and of its replicas.
pub(super) fn info_cache(cx: &mut Cx<'_>) -> Outcome {
    let machine = &cx.shell.machine;
    let names: Vec<String> = (2..cx.words.len()).filter_map(|index| known(cx, index).ok()).collect();
    let caches: Vec<_> = names.iter().filter_map(|name| Some((name.clone(), machine.info_cache(name)?))).collect();
    let mut reply = cx.reply();
    reply.map(caches.len());
    for (name, cached) in caches {
        reply.field(&name).array(cached.len());
        for info in cached {
            reply.array(2);
            let (age, text) = info.map(|info| (info.age, info.text)).unzip();
            reply.int(age.unwrap_or_default().as_millis() as i64);
            reply.bulk_or_null(text.as_deref());
        }
    }
    Ok(())
}
