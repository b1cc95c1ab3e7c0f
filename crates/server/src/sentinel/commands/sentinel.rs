//! SENTINEL: the choice of the subcommand, and the subcommands that change something.

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::{Arity, Flags, Group, Run, Spec};
use quorate_sentinel::hello::{parse_epoch, parse_name};
use quorate_sentinel::{Failpoints, Input, Order, RunId, period};
use quorate_stdx::{Addr, is_host};
use quorate_values::{Case, glob_matches};

use super::{Cx, Outcome, sentinel_set as set, sentinel_show as show, unknown_subcommand, wrong_number};
use crate::os::log;

type Handler = fn(&mut Cx<'_>) -> Outcome;

pub(super) struct Subcommand {
    pub(super) spec: Spec,
    /// The minimum and the maximum number of words, if they differ from the arity that COMMAND reports.
    words: Option<(usize, usize)>,
    run: Handler,
}

pub(super) static SENTINEL: Spec = Spec {
    run: Run::Container,
    complexity: "Depends on subcommand.",
    ..sub("sentinel", AtLeast(2), sentinel, "2.8.4", "A container for Sentinel commands.").spec
};

const fn sub(name: &'static str, arity: Arity, run: Handler, since: &'static str, summary: &'static str) -> Subcommand {
    let group = Group::Sentinel;
    let flags = Flags::ADMIN;
    let spec = Spec { name, group, arity, flags, since, summary, run: Run::Server, ..Spec::BLANK };
    Subcommand { spec, words: None, run }
}

impl Subcommand {
    const fn taking(self, least: usize, most: usize) -> Subcommand {
        Subcommand { words: Some((least, most)), ..self }
    }

    const fn arguments(self, arguments: &'static str) -> Subcommand {
        Subcommand { spec: Spec { arguments, ..self.spec }, ..self }
    }

    const fn flags(self, flags: Flags) -> Subcommand {
        Subcommand { spec: Spec { flags, ..self.spec }, ..self }
    }
}

pub(super) static SUBCOMMANDS: &[Subcommand] = &[
    sub("ckquorum", Exactly(3), show::ckquorum, "2.8.4", "Checks whether a failover could be authorized.")
        .arguments("primary-name"),
    sub("config", AtLeast(4), set::config, "6.2.0", "Shows or changes settings that apply to all primaries.")
        .arguments("action( set`SET`*{ parameter value } | parameter`GET`* )")
        .taking(3, usize::MAX),
    sub("debug", AtLeast(2), debug, "7.0.0", "Shows or changes the time settings of the protocol.")
        .arguments("data?*{ parameter value }"),
    sub("explain", Exactly(3), show::explain, "7.2.0", "Explains the last failover."),
    sub("failover", AtLeast(3), failover, "2.8.4", "Fails over without asking other Sentinels.")
        .arguments("primary-name coordinated=token`COORDINATED`@9.0.0?")
        .taking(3, 6),
    sub("flushconfig", Exactly(2), flushconfig, "2.8.4", "Writes the configuration and the state to disk."),
    sub("forget", AtLeast(5), forget, "7.2.0", "Forgets a replica or a Sentinel.").taking(5, 6),
    sub("get-master-addr-by-name", Exactly(3), show::address, "2.8.4", "Returns the address of a primary.")
        .arguments("primary-name"),
    sub("get-primary-addr-by-name", Exactly(3), show::address, "8.0.0", "Returns the address of a primary.")
        .arguments("primary-name"),
    sub("help", Exactly(2), show::help, "6.2.0", "Describes the subcommands.").flags(Flags::LOADING.and(Flags::STALE)),
    sub("info-cache", AtLeast(3), show::info_cache, "3.2.0", "Returns the last INFO of primaries and their replicas.")
        .arguments("nodename*"),
    sub("is-master-down-by-addr", Exactly(6), is_down, "2.8.4", "Tells whether a primary seems down, and votes.")
        .arguments("ip port=integer current-epoch=integer runid"),
    sub("is-primary-down-by-addr", Exactly(6), is_down, "8.0.0", "Tells whether a primary seems down, and votes.")
        .arguments("ip port=integer current-epoch=integer runid"),
    sub("master", Exactly(3), show::primary, "2.8.4", "Shows the state of a primary.").arguments("primary-name"),
    sub("masters", Exactly(2), show::primaries, "2.8.4", "Shows the state of all primaries."),
    sub("monitor", Exactly(6), monitor, "2.8.4", "Starts to monitor a primary.")
        .arguments("name ip port=integer quorum=integer"),
    sub("myid", Exactly(2), show::myid, "6.2.0", "Returns the ID of this Sentinel."),
    sub("pending-scripts", Exactly(2), show::pending_scripts, "2.8.4", "Shows running and waiting scripts."),
    sub("primaries", Exactly(2), show::primaries, "8.0.0", "Shows the state of all primaries."),
    sub("primary", Exactly(3), show::primary, "8.0.0", "Shows the state of a primary.").arguments("primary-name"),
    sub("remove", Exactly(3), remove, "2.8.4", "Stops monitoring a primary.").arguments("primary-name"),
    sub("replicas", Exactly(3), show::replicas, "5.0.0", "Shows the state of the replicas of a primary.")
        .arguments("primary-name"),
    sub("reset", Exactly(3), reset, "2.8.4", "Forgets what is known about some primaries.")
        .arguments("pattern=pattern"),
    sub("sentinels", Exactly(3), show::sentinels, "2.8.4", "Shows the state of the other Sentinels of a primary.")
        .arguments("primary-name"),
    sub("set", AtLeast(5), set::set, "2.8.4", "Changes the settings of a primary.")
        .arguments("primary-name data*{ option value }"),
    sub("simulate-failure", AtLeast(3), simulate_failure, "3.2.0", "Makes this Sentinel crash after a given step.")
        .arguments("mode?*( crash-after-election=token | crash-after-promotion=token | help=token )")
        .taking(2, usize::MAX),
    sub("slaves", Exactly(3), show::replicas, "2.8.0", "Shows the state of the replicas of a primary.")
        .arguments("primary-name"),
    sub("tilt", Exactly(2), show::tilt, "7.2.0", "Returns the time in TILT mode."),
];

/// The names of all subcommands.
pub fn all_subcommands() -> impl Iterator<Item = &'static str> {
    SUBCOMMANDS.iter().map(|sub| sub.spec.name)
}

pub(super) const NO_SUCH: &str = "ERR No such master with that name";

pub(super) fn sentinel(cx: &mut Cx<'_>) -> Outcome {
    let name = cx.text(1).to_lowercase();
    let found = SUBCOMMANDS.iter().find(|sub| sub.spec.name == name);
    let Some(Subcommand { spec, words, run }) = found else { return Err(unknown_subcommand(cx)) };
    let count = cx.words.len();
    if !words.map_or(spec.arity.accepts(count), |(least, most)| (least..=most).contains(&count)) {
        return Err(wrong_number(&format!("sentinel|{name}")));
    }
    run(cx)
}

/// Queues an input that the machine answers to the client.
fn ask(cx: &mut Cx<'_>, input: Input) -> Outcome {
    cx.client().awaits_answer = true;
    cx.shell.tell(input);
    Ok(())
}

/// Passes an order to the machine, which answers it.
pub(super) fn order(cx: &mut Cx<'_>, order: Order) -> Outcome {
    ask(cx, Input::Ordered { by: cx.id, order })
}

/// The name of the primary in this word. Returns an error if the Sentinel doesn't monitor it.
pub(super) fn known(cx: &Cx<'_>, index: usize) -> Result<String, String> {
    let name = cx.text(index);
    if cx.shell.machine.names().any(|known| known == name) { Ok(name) } else { Err(NO_SUCH.to_owned()) }
}

fn is_down(cx: &mut Cx<'_>) -> Outcome {
    let port: u16 = cx.int(3)?;
    let primary = Addr::new(cx.text(2), port);
    let epoch = parse_epoch(cx.word(4)).ok_or("ERR value is not an integer or out of range")?;
    let candidate = match cx.word(5) {
        b"*" => None,
        id => Some(RunId::parse(id).ok_or("ERR Invalid run ID: expected 40 hexadecimal digits")?),
    };
    ask(cx, Input::Asked { by: cx.id, primary, epoch, candidate })
}

fn monitor(cx: &mut Cx<'_>) -> Outcome {
    let quorum: i64 = cx.int(5).map_err(|_| "ERR Invalid quorum")?;
    let port: i64 = cx.int(4).map_err(|_| "ERR Invalid port number")?;
    let quorum = u32::try_from(quorum).ok().filter(|&quorum| quorum > 0);
    let quorum = quorum.ok_or("ERR Quorum must be 1 or greater.")?;
    let host = cx.text(3);
    let may_be_name = cx.shell.machine.globals().resolve_hostnames;
    if !is_host(&host) || (!may_be_name && host.parse::<std::net::IpAddr>().is_err()) {
        return Err("ERR Invalid IP address or hostname specified".to_owned());
    }
    let port = u16::try_from(port).ok().filter(|&port| port > 0).ok_or("ERR Invalid port number")?;
    let name =
        parse_name(cx.word(2)).ok_or("ERR Invalid master name: use only letters, digits and the characters .-_")?;
    if cx.shell.machine.names().any(|known| known == name) {
        return Err("ERR Duplicate master name.".to_owned());
    }
    order(cx, Order::Monitor { name, addr: Addr::new(host, port), quorum })
}

fn remove(cx: &mut Cx<'_>) -> Outcome {
    let name = known(cx, 2)?;
    order(cx, Order::Remove { name })
}

fn reset(cx: &mut Cx<'_>) -> Outcome {
    let matches = |name: &&str| glob_matches(cx.word(2), name.as_bytes(), Case::Sensitive);
    let names = cx.shell.machine.names().filter(matches).map(str::to_owned).collect();
    order(cx, Order::Reset { names })
}

fn failover(cx: &mut Cx<'_>) -> Outcome {
    let name = known(cx, 2)?;
    let wanted = match cx.words.len() {
        3 => Order::Failover { name: name.clone(), is_coordinated: false },
        4 if cx.is(3, "COORDINATED") => Order::Failover { name: name.clone(), is_coordinated: true },
        6 if cx.is(3, "TO") => {
            let replica = Addr::checked(cx.word(4), cx.word(5)).ok_or("ERR Invalid address")?;
            Order::FailoverTo { name: name.clone(), replica }
        }
        _ => return Err("ERR syntax error".to_owned()),
    };
    log::warning(&format!("Executing user requested FAILOVER of '{name}'"));
    order(cx, wanted)
}

fn flushconfig(cx: &mut Cx<'_>) -> Outcome {
    order(cx, Order::Flush)
}

/// SENTINEL FORGET name REPLICA host port, or SENTINEL FORGET name SENTINEL id.
fn forget(cx: &mut Cx<'_>) -> Outcome {
    let name = known(cx, 2)?;
    match (cx.text(3).to_lowercase().as_str(), cx.words.len()) {
        ("replica" | "slave", 6) => {
            let addr = Addr::checked(cx.word(4), cx.word(5)).ok_or("ERR Invalid IP address or port")?;
            order(cx, Order::ForgetReplica { name, addr })
        }
        ("sentinel", 5) => {
            let id = RunId::parse(cx.word(4)).ok_or("ERR Invalid run ID: expected 40 hexadecimal digits")?;
            order(cx, Order::ForgetPeer { name, id })
        }
        _ => Err("ERR syntax error".to_owned()),
    }
}

fn simulate_failure(cx: &mut Cx<'_>) -> Outcome {
    let mut failpoints = Failpoints::default();
    for index in 2..cx.words.len() {
        match cx.text(index).to_lowercase().as_str() {
            "crash-after-election" => failpoints.after_election = true,
            "crash-after-promotion" => failpoints.after_promotion = true,
            "help" => return cx.lines(&["crash-after-election", "crash-after-promotion"]),
            _ => return Err("ERR Unknown failure simulation specified".to_owned()),
        }
    }
    order(cx, Order::Failpoints(failpoints))
}

fn debug(cx: &mut Cx<'_>) -> Outcome {
    if cx.words.len() == 2 {
        return show::periods(cx);
    }
    let mut periods = cx.shell.machine.periods().clone();
    for at in (2..cx.words.len()).step_by(2) {
        let name = cx.text(at);
        let unknown = || format!("ERR Unknown option or number of arguments for SENTINEL DEBUG '{name}'");
        let Some(place) = periods.by_name(&name).filter(|_| at + 1 < cx.words.len()) else { return Err(unknown()) };
        let value = cx.text(at + 1);
        let invalid = || format!("ERR Invalid argument '{value}' for SENTINEL DEBUG '{name}'");
        *place = period(&value).ok_or_else(invalid)?;
    }
    order(cx, Order::Periods(Box::new(periods)))
}
