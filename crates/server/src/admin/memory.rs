//! MEMORY: the memory that the data and the server use.

use std::sync::atomic::Ordering;

use quorate_commands::Arity::{AtLeast, Exactly};
use quorate_commands::Group::Server;
use quorate_commands::{Access, Args, CommandError, Flags, Keys, Origin, Outcome};
use quorate_keyspace::{Slot, SlotSet};

use crate::admin::declaration::{Declaration, TO_ALL_SHARDS, command, container, help};
use crate::data::memory::Survey;
use crate::data::request::call::{After, Cx};
use crate::data::txn::intents;
use crate::os::allocator::{self, Allocator};

/// The tips of subcommands to which each shard has its own answer.
const REPORTS: &[&str] = &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];

pub(super) static COMMANDS: &[Declaration] =
    &[container(Server, "memory", SUBCOMMANDS).about("4.0.0", "A container for commands on memory.")];

static SUBCOMMANDS: &[Declaration] = &[
    command(Server, "doctor", Exactly(2), Flags::NONE, doctor)
        .about("4.0.0", "Reports problems with memory usage.")
        .tips(REPORTS),
    help(Server, "4.0.0", |cx, _| cx.help(HELP)),
    command(Server, "malloc-stats", Exactly(2), Flags::NONE, malloc_stats)
        .about("4.0.0", "Returns the statistics of the memory allocator.")
        .tips(REPORTS),
    command(Server, "purge", Exactly(2), Flags::NONE, purge)
        .about("4.0.0", "Returns unused memory to the system.")
        .tips(TO_ALL_SHARDS),
    command(Server, "stats", Exactly(2), Flags::NONE, report)
        .about("4.0.0", "Returns memory statistics.")
        .tips(REPORTS),
    command(Server, "usage", AtLeast(3), Flags::READONLY.and(Flags::NO_EFFECT), usage)
        .about("4.0.0", "Returns the memory usage of a key in bytes.")
        .arguments("key=key#0 count=integer`SAMPLES`?")
        .complexity("O(N) in the number of elements of the value.")
        .keys(&[(Keys::At(2), Access::LOOK)]),
];

/// The fewest elements that MEMORY USAGE measures.
const SAMPLES: usize = 64;

fn usage(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(2);
    let mut samples = SAMPLES;
    for at in (3..args.len()).step_by(2) {
        if !args.is(at, "SAMPLES") || at + 1 == args.len() {
            return Err(CommandError::Syntax);
        }
        samples = match args.int_within(at + 1, 0, i64::MAX, CommandError::Syntax)? {
            0 => usize::MAX,
            asked => SAMPLES.max(asked as usize),
        };
    }
    let db = cx.session.db;
    let view = cx.access.view(SlotSet::One(Slot::of(key)), cx.scope);
    let is_client = cx.origin == Origin::Client;
    let slots = || view.held_slots();
    if is_client && intents::postpones(cx.data, &cx.local.published, cx.client, &mut cx.session, slots) {
        cx.local.after_command = After::Again;
        return Ok(());
    }
    let bytes = view.peek(db, key).map(|entry| entry.sampled_bytes(samples));
    drop(view);
    match bytes {
        // The 8 bytes are the key's cell in its slot's table.
        Some(bytes) => cx.reply().count(bytes + 8),
        None => cx.reply().null(),
    }
    Ok(())
}

fn purge(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    allocator::purge();
    cx.data.memory.forget_survey();
    cx.ok()
}

fn malloc_stats(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let mut text = Vec::new();
    let mut options = tikv_jemalloc_ctl::stats_print::Options::default();
    options.skip_per_arena = true;
    if tikv_jemalloc_ctl::stats_print::stats_print(&mut text, options).is_err() {
        return Err(CommandError::text("ERR the allocator does not answer"));
    }
    cx.text(text)
}

/// A value of MEMORY STATS.
enum Figure {
    Count(u64),
    Ratio(f64),
}

impl Figure {
    fn write(&self, reply: &mut quorate_resp::ReplyWriter<'_>, name: &str) {
        reply.bulk(name.as_bytes());
        match self {
            Figure::Count(count) => reply.int(i64::try_from(*count).unwrap_or(i64::MAX)),
            Figure::Ratio(ratio) => reply.double_text(format!("{ratio}").as_bytes()),
        }
    }
}

fn ratio(of: u64, to: u64) -> f64 {
    of as f64 / to.max(1) as f64
}

fn report(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    use Figure::{Count, Ratio};
    let data = cx.data;
    cx.local.meter.tell(&data.memory);
    let Survey { allocator: memory, resident: process, .. } = data.memory.survey(&data.trackers);
    let clients = data.clients.count() as u64 * size_of::<crate::data::clients::client::Session>() as u64;
    let scripts = data.scripts.cache.bytes() + data.scripts.vm_bytes();
    let functions = data.libraries.library_set().bytes() + data.scripts.function_vm_bytes();
    let backlog = data.replog.heap_bytes() as u64;
    let in_use = data.space.databases_in_use(false).map(|db| (db.index(), data.space.len(db) as u64));
    let databases = Vec::from_iter(in_use.filter(|(_, keys)| *keys > 0));
    let keys: u64 = databases.iter().map(|(_, keys)| keys).sum();
    let tables = keys * 12;
    let startup = data.memory.at_start.load(Ordering::Relaxed);
    let overhead = startup + backlog + clients + scripts + functions + tables;
    let dataset = memory.allocated.saturating_sub(overhead);
    let grown = memory.allocated.saturating_sub(startup);
    let figures = [
        ("peak.allocated", Count(data.memory.peak())),
        ("total.allocated", Count(memory.allocated)),
        ("startup.allocated", Count(startup)),
        ("replication.backlog", Count(backlog)),
        ("clients.slaves", Count(0)),
        ("clients.normal", Count(clients)),
        ("cluster.links", Count(0)),
        ("aof.buffer", Count(0)),
        ("lua.caches", Count(scripts)),
        ("functions.caches", Count(functions)),
    ];
    let rest = [
        ("overhead.total", Count(overhead)),
        ("keys.count", Count(keys)),
        ("keys.bytes-per-key", Count(grown / keys.max(1))),
        ("dataset.bytes", Count(dataset)),
        ("dataset.percentage", Ratio(100.0 * ratio(dataset, grown))),
        ("peak.percentage", Ratio(100.0 * ratio(memory.allocated, data.memory.peak()))),
        ("allocator.allocated", Count(memory.allocated)),
        ("allocator.active", Count(memory.active)),
        ("allocator.resident", Count(memory.resident)),
        ("allocator-fragmentation.ratio", Ratio(ratio(memory.active, memory.allocated))),
        ("allocator-fragmentation.bytes", Count(memory.active.saturating_sub(memory.allocated))),
        ("allocator-rss.ratio", Ratio(ratio(memory.resident, memory.active))),
        ("allocator-rss.bytes", Count(memory.resident.saturating_sub(memory.active))),
        ("rss-overhead.ratio", Ratio(ratio(process, memory.resident))),
        ("rss-overhead.bytes", Count(process.saturating_sub(memory.resident))),
        ("fragmentation", Ratio(ratio(process, memory.allocated))),
        ("fragmentation.bytes", Count(process.saturating_sub(memory.allocated))),
    ];
    let mut reply = cx.reply();
    reply.map(figures.len() + databases.len() + rest.len());
    for (name, figure) in &figures {
        figure.write(&mut reply, name);
    }
    for (number, keys) in &databases {
        reply.bulk(format!("db.{number}").as_bytes());
        reply.map(3);
        // An expiry is stored in its entry, and each slot is its own table.
        Count(keys * 12).write(&mut reply, "overhead.hashtable.main");
        Count(0).write(&mut reply, "overhead.hashtable.expires");
        Count(0).write(&mut reply, "overhead.hashtable.slot-to-keys");
    }
    for (name, figure) in &rest {
        figure.write(&mut reply, name);
    }
    Ok(())
}

fn doctor(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let memory = Allocator::sample();
    let peak = cx.data.memory.peak();
    if memory.allocated < 5 << 20 {
        return cx.text("The server uses less than 5 MiB, which is too little for a diagnosis.\n");
    }
    let mut text = String::new();
    if ratio(peak, memory.allocated) > 1.5 {
        text += "- The peak was more than 1.5 times the current usage: the process may still hold freed memory.\n";
    }
    if ratio(memory.active, memory.allocated) > 1.4 && memory.active - memory.allocated > 10 << 20 {
        text += "- Memory is fragmented: run CONFIG SET activedefrag yes, or restart the server.\n";
    }
    if ratio(memory.resident, memory.active) > 1.1 && memory.resident - memory.active > 10 << 20 {
        text += "- The allocator holds many unused pages: run MEMORY PURGE to return them.\n";
    }
    if cx.data.scripts.cache.count() > 1000 {
        text += "- More than 1,000 scripts are cached: pass variable values as arguments, not in the script.\n";
    }
    cx.text(if text.is_empty() { "No memory problems found.\n" } else { &text })
}

static HELP: &[&str] = &[
    "DOCTOR",
    "    Report memory problems, and suggest remedies.",
    "MALLOC-STATS",
    "    Return the allocator's statistics.",
    "PURGE",
    "    Return unused memory to the operating system.",
    "STATS",
    "    Return the memory usage by purpose, in bytes.",
    "USAGE <key> [SAMPLES <count>]",
    "    Return the memory usage of a key and its value, in bytes.",
];
