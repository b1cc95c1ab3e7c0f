//! INFO memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::parts::{Decimal, Human};
use super::{Lines, Subject};
use crate::control::cluster::state::Node;
use crate::control::server::Server;
use crate::data::memory::{Survey, evict};
use crate::os::allocator::{self, Allocator};
use crate::os::process;

pub(super) fn memory(lines: &mut Lines, subject: &Subject<'_>) {
    let Subject { server, config, .. } = subject;
    let Survey { allocator, muzzy, resident } = server.memory.survey(&server.trackers);
    let used = server.memory.used();
    let peak = server.memory.peak().max(used);
    let clients = subject.sum(|stats| stats.gauges.client_bytes.get()).max(0) as u64;
    let replog = server.replog.heap_bytes() as u64;
    let startup = server.memory.at_start.load(Ordering::Relaxed);
    let overhead = (startup + clients + replog).min(used);
    lines.section("Memory");
    lines.bytes("used_memory", used);
    lines.bytes("used_memory_rss", resident);
    lines.bytes("used_memory_peak", peak);
    lines.field("used_memory_peak_perc", Decimal(percent(used, peak), "%"));
    lines.field("used_memory_overhead", overhead);
    lines.field("used_memory_startup", startup);
    lines.field("used_memory_dataset", used - overhead);
    let dataset = percent(used - overhead, used.saturating_sub(startup)).min(100.0);
    lines.field("used_memory_dataset_perc", Decimal(dataset, "%"));
    lines.field("allocator_allocated", allocator.allocated);
    lines.field("allocator_active", allocator.active);
    lines.field("allocator_resident", allocator.resident);
    lines.field("allocator_muzzy", muzzy);
    lines.bytes("total_system_memory", process::system_memory());
    scripts(lines, server);
    lines.bytes("maxmemory", config.memory.max);
    lines.word("maxmemory_policy", config.memory.policy_word());
    lines.word("maxmemory_spares_locks", "yes");
    lines.field("memory_limit", config.memory.limit);
    fragmentation(lines, &allocator, used, resident);
    let excess = server.replog.excess_bytes(u64::MAX);
    let uncounted = evict::uncounted(server, config.memory.max) + server.memory.of_clients();
    lines.field("mem_not_counted_for_evict", uncounted);
    lines.field("mem_replication_backlog", server.replog.backlog().map_or(0, |_| replog));
    lines.field("mem_total_replication_buffers", replog);
    // The part of the log that is kept only because a replica has not read it yet.
    lines.field("mem_clients_slaves", if server.replicas.all().is_empty() { 0 } else { excess });
    lines.field("mem_clients_normal", clients);
    let of_links = |node: &Node| node.links.waiting.lock().values().map(|waiting| waiting.allocated).sum::<usize>();
    lines.field("mem_cluster_links", server.node().map_or(0, of_links));
    lines.field("mem_aof_buffer", server.aof.figures(server).buffered);
    lines.word("mem_allocator", allocator::NAME);
    // A table grows one small part at a time, so there is never a second one.
    lines.field("mem_overhead_db_hashtable_rehashing", 0);
    lines.field("active_defrag_running", server.defrag.running.load(Ordering::Relaxed));
    lines.field("lazyfree_pending_objects", server.space.reclaim().pending());
    lines.field("lazyfreed_objects", server.space.reclaim().freed());
}

fn scripts(lines: &mut Lines, server: &Arc<Server>) {
    let sources = server.scripts.cache.bytes();
    let machines = server.scripts.vm_bytes();
    let library_set = server.libraries.library_set();
    let function_machines = server.scripts.function_vm_bytes();
    lines.field("used_memory_lua", machines);
    lines.field("used_memory_vm_eval", machines);
    lines.field("used_memory_lua_human", Human(machines));
    lines.field("used_memory_scripts_eval", sources);
    lines.field("number_of_cached_scripts", server.scripts.cache.count());
    lines.field("number_of_functions", library_set.functions());
    lines.field("number_of_libraries", library_set.libraries().len());
    lines.field("used_memory_vm_functions", function_machines);
    lines.bytes("used_memory_vm_total", machines + function_machines);
    lines.field("used_memory_functions", library_set.bytes());
    lines.bytes("used_memory_scripts", sources + library_set.bytes());
}

fn fragmentation(lines: &mut Lines, allocator: &Allocator, used: u64, resident: u64) {
    let ratio = |of: u64, to: u64| if to == 0 { 0.0 } else { of as f64 / to as f64 };
    let apart = |of: u64, to: u64| of as i64 - to as i64;
    let Allocator { allocated, active, resident: mapped, .. } = *allocator;
    lines.field("allocator_frag_ratio", Decimal(ratio(active, allocated), ""));
    lines.field("allocator_frag_bytes", apart(active, allocated));
    lines.field("allocator_rss_ratio", Decimal(ratio(mapped, active), ""));
    lines.field("allocator_rss_bytes", apart(mapped, active));
    lines.field("rss_overhead_ratio", Decimal(ratio(resident, mapped), ""));
    lines.field("rss_overhead_bytes", apart(resident, mapped));
    lines.field("mem_fragmentation_ratio", Decimal(ratio(resident, used), ""));
    lines.field("mem_fragmentation_bytes", apart(resident, used));
}

fn percent(of: u64, to: u64) -> f64 {
    if to == 0 { 0.0 } else { of as f64 * 100.0 / to as f64 }
}
