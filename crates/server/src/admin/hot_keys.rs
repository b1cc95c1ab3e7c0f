//! HOTKEYS: starts and stops the search for the keys with the most load, and reports its result.
//!
//! While a session is active, all requests take the long path. Otherwise it costs them nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Args, CommandError, Flags, Outcome};
use quorate_resp::ReplyWriter;

use crate::admin::declaration::{Declaration, command, container, help};
use crate::admin::reply::{Compound, error};
use crate::data::request::call::Cx;
use crate::data::stats::hot_keys::{HotKeys, Plan, Ranking, Total};

const READING: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT);
const CHANGING: Flags = READING.and(Flags::EXCLUSIVE);

pub(super) static COMMANDS: &[Declaration] = &[container(Server, "hotkeys", SUBCOMMANDS)
    .about("8.6.0", "A container for commands that find the keys with the most load.")
    .complexity("O(1)")];

static SUBCOMMANDS: &[Declaration] = &[
    command(Server, "get", Exactly(2), READING, get)
        .about("8.6.0", "Returns the keys with the most load.")
        .tips(&["nondeterministic_output"]),
    help(Server, "8.6.0", |cx, _| cx.help(HELP)),
    command(Server, "reset", Exactly(2), CHANGING, reset).about("8.6.0", "Forgets the result of the last measurement."),
    command(Server, "start", AtLeast(2), CHANGING, start)
        .about("8.6.0", "Starts to measure the load of keys.")
        .arguments(
            "metrics`METRICS`{ count=integer cpu=token`CPU`? net=token`NET`? } k=integer`COUNT`? \
             seconds=integer`DURATION`? ratio=integer`SAMPLE`? slots`SLOTS`?{ count=integer slot=integer* }",
        ),
    command(Server, "stop", Exactly(2), CHANGING, stop).about("8.6.0", "Ends the measurement, and keeps its result."),
];

/// Parses the number at `at`, from 1 to `most`. Errors call it `name`.
fn number(args: Args<'_>, at: usize, name: &str, most: i64) -> Result<usize, CommandError> {
    let number = args.int(at).ok().filter(|number| (1..=most).contains(number));
    number.map(|number| number as usize).ok_or_else(|| error(format!("{name} must be between 1 and {most}")))
}

/// Parses METRICS with its count and names, and returns the index behind them.
fn metrics(args: Args<'_>, plan: &mut Plan) -> Result<usize, CommandError> {
    if args.len() < 4 {
        return Err(CommandError::Arity("hotkeys|start".to_owned()));
    }
    if !args.is(2, "METRICS") {
        return Err(error("METRICS parameter is required"));
    }
    let end = 4 + number(args, 3, "", 2).map_err(|_| error("METRICS count must be > 0 and <= 2"))?;
    if end > args.len() {
        return Err(error("METRICS count does not match number of metric types provided"));
    }
    for (name, is_wanted) in [("CPU", &mut plan.by_cpu), ("NET", &mut plan.by_net)] {
        match (4..end).filter(|at| args.is(*at, name)).count() {
            count @ (0 | 1) => *is_wanted = count == 1,
            _ => return Err(error(format!("METRICS {name} defined more than once!"))),
        }
    }
    if plan.by_cpu || plan.by_net { Ok(end) } else { Err(error("METRICS no valid metrics passed. Supported: CPU|NET")) }
}

/// Parses the count at `at` and the slots behind it. They must be this node's.
fn slots(cx: &Cx<'_, '_>, args: Args<'_>, at: usize) -> Result<Vec<u16>, CommandError> {
    let routing = cx.local.published.cluster.as_ref();
    let routing = routing.ok_or_else(|| error("SLOTS parameter cannot be used in non-cluster mode"))?;
    let count = number(args, at, "SLOTS count", quorate_cluster::SLOTS.into())?;
    if count >= args.len() - at {
        return Err(error("not enough slot numbers provided"));
    }
    let slot = |index| match super::cluster::slot(args, index)? {
        slot if routing.map.is_held_here(slot) => Ok(slot),
        slot => Err(error(format!("slot {slot} not handled by this node"))),
    };
    let mut slots = (at + 1..=at + count).map(slot).collect::<Result<Vec<u16>, _>>()?;
    slots.sort_unstable();
    if slots.windows(2).any(|pair| pair[0] == pair[1]) { Err(error("duplicate slot number")) } else { Ok(slots) }
}

fn start(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if cx.data.published().measures_keys {
        return Err(error("hotkey tracking session already in progress"));
    }
    let mut plan = Plan { by_cpu: false, by_net: false, count: 10, duration: None, ratio: 1, slots: Vec::new() };
    let mut at = metrics(args, &mut plan)?;
    while at < args.len() {
        match args.at(at).to_ascii_uppercase().as_slice() {
            _ if at + 1 == args.len() => return Err(CommandError::Syntax),
            b"COUNT" => plan.count = number(args, at + 1, "COUNT", 64)?,
            b"DURATION" => {
                plan.duration = Some(Duration::from_secs(number(args, at + 1, "DURATION", 1_000_000)? as u64));
            }
            b"SAMPLE" => {
                let ratio = number(args, at + 1, "", i32::MAX.into());
                plan.ratio = ratio.map_err(|_| error("SAMPLE ratio must be positive"))? as u64;
            }
            b"SLOTS" if !plan.slots.is_empty() => return Err(error("SLOTS parameter already specified")),
            b"SLOTS" => {
                plan.slots = slots(cx, args, at + 1)?;
                at += plan.slots.len();
            }
            _ => return Err(CommandError::Syntax),
        }
        at += 2;
    }
    let session = Arc::new(HotKeys::new(plan, cx.now.unix));
    cx.data.publish(|next| next.hot_keys = Some(session));
    cx.ok()
}

fn stop(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    if cx.data.published().measures_keys {
        cx.data.publish(|next| {
            if let Some(session) = &next.hot_keys {
                session.stop();
            }
        });
        cx.reply().ok();
    } else {
        cx.reply().null();
    }
    Ok(())
}

fn reset(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    if cx.data.published().measures_keys {
        return Err(error("hotkey tracking session in progress, stop tracking first"));
    }
    cx.data.publish(|next| next.hot_keys = None);
    cx.ok()
}

/// The figures of a session that its options ask for, in the order of Redis.
fn figures(session: &HotKeys) -> Vec<(&'static str, u64)> {
    let micros = |total: &Total| total.nanos.load(Ordering::Relaxed) / 1000;
    let bytes = |total: &Total| total.bytes.load(Ordering::Relaxed);
    let plan = &session.plan;
    let (duration, cpu) = session.spent();
    let selects = !plan.slots.is_empty();
    let samples = !plan.slots.is_empty() && plan.ratio > 1;
    let all = [
        (samples, "sampled-commands-selected-slots-us", micros(&session.sampled)),
        (selects, "all-commands-selected-slots-us", micros(&session.selected)),
        (true, "all-commands-all-slots-us", micros(&session.all)),
        (samples, "net-bytes-sampled-commands-selected-slots", bytes(&session.sampled)),
        (selects, "net-bytes-all-commands-selected-slots", bytes(&session.selected)),
        (true, "net-bytes-all-commands-all-slots", bytes(&session.all)),
        (true, "collection-start-time-unix-ms", session.started.0 as u64),
        (true, "collection-duration-ms", duration.as_millis() as u64),
        (plan.by_cpu, "total-cpu-time-user-ms", cpu.user.as_millis() as u64),
        (plan.by_cpu, "total-cpu-time-sys-ms", cpu.system.as_millis() as u64),
        (plan.by_net, "total-net-bytes", bytes(&session.all)),
    ];
    all.into_iter().filter(|(is_shown, ..)| *is_shown).map(|(_, name, figure)| (name, figure)).collect()
}

fn get(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let published = cx.data.published();
    let mut reply = cx.reply();
    let Some(session) = &published.hot_keys else {
        reply.null();
        return Ok(());
    };
    let plan = &session.plan;
    let figures = figures(session);
    reply.array(1);
    reply.map(3 + figures.len() + usize::from(plan.by_cpu) + usize::from(plan.by_net));
    reply.field("tracking-active").int(session.is_active().into());
    reply.field("sample-ratio").int(plan.ratio as i64);
    let is_served = |slot: &u16| published.cluster.as_ref().is_none_or(|routing| routing.map.is_held_here(*slot));
    let is_selected =
        |slot: &u16| if plan.slots.is_empty() { is_served(slot) } else { plan.slots.binary_search(slot).is_ok() };
    let selected: quorate_cluster::Slots = (0..quorate_cluster::SLOTS).filter(is_selected).collect();
    reply.field("selected-slots").array(selected.ranges().len());
    for (first, last) in selected.ranges() {
        let ends = &[first, last][..1 + usize::from(first != last)];
        reply.array(ends.len());
        for slot in ends {
            reply.int((*slot).into());
        }
    }
    for (name, figure) in figures {
        reply.field(name).int(figure as i64);
    }
    if plan.by_cpu {
        ranking(&mut reply, "by-cpu-time-us", &session.cpu, plan.count, 1000);
    }
    if plan.by_net {
        ranking(&mut reply, "by-net-bytes", &session.net, plan.count, 1);
    }
    Ok(())
}

/// Writes a name and the top keys, each before its sum in multiples of `unit`.
fn ranking(reply: &mut ReplyWriter<'_>, name: &str, ranking: &Ranking, count: usize, unit: u64) {
    let top = ranking.top(count);
    reply.field(name).array(2 * top.len());
    for (key, sum) in top {
        reply.bulk(&key);
        reply.int(sum.div_ceil(unit) as i64);
    }
}

static HELP: &[&str] = &[
    "START METRICS <count> [CPU] [NET] [COUNT <keys>] [DURATION <seconds>] [SAMPLE <ratio>] [SLOTS <count> <slot> ...]",
    "    Measure the CPU time or the traffic of each key. GET reports the <keys> heaviest ones (default: 10).",
    "    With SAMPLE, one in <ratio> commands counts. SLOTS selects slots of this cluster node.",
    "STOP",
    "    End the measurement, and keep its result.",
    "GET",
    "    Return the result of the current or the last measurement.",
    "RESET",
    "    Forget the result.",
];
