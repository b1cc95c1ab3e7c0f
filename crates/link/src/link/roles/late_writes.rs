//! Watches the old servers after a migration. They can't be fenced, so a forgotten client may still write there.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Result, ensure};
use quorate_commands::{Flags, TABLE};
use quorate_journal::{OnBreak, Origin};
use quorate_topology::{Info, part};

use super::Worker;
use crate::deployment::Deployment;
use crate::link::late_catalog::LateCatalog;
use crate::link::set_aside::{Deletions, count_writes};
use crate::spool::Spool;
use crate::timing::{HEARTBEAT, LastingError, SILENCE_LIMIT};

/// The number of calls that may reach a replica in the form of an expiry, by the `run_id` of each primary.
type Calls = BTreeMap<String, u64>;

#[derive(Default)]
pub(super) struct LateWrites {
    /// The last batch that was searched for them.
    last_searched: u64,
    has_found_any: bool,
    /// A shard was copied again, so its single writes are unknown.
    has_found_copy: bool,
    catalog: Option<LateCatalog>,
    /// Deletions have arrived since the calls were last counted.
    has_new_deletions: bool,
    counted_at: Option<Instant>,
    first_calls: Option<Calls>,
    /// False after a restart of the link.
    counts_since_switch: bool,
}

/// Redis logs an expiry like a client's deletion, but counts only the client's in its statistics.
fn count_calls(source: &Deployment) -> Result<Calls> {
    let mut calls = Calls::new();
    for primary in source.primaries_of_all_slots()? {
        let info = Info::read(&source.connect(&primary, SILENCE_LIMIT)?.call(&["INFO", "commandstats"])?);
        let calls_of = |name| part(info.get(&format!("cmdstat_{name}"))?, "calls")?.parse::<u64>().ok();
        let deleting = TABLE.iter().filter(|spec| spec.flags.has(Flags::LOGS_DELETION));
        calls.insert(primary.run_id.clone(), deleting.filter_map(|spec| calls_of(spec.name)).sum());
    }
    Ok(calls)
}

impl LateWrites {
    pub(super) fn before_switch(source: &Deployment) -> LateWrites {
        let first_calls = count_calls(source).ok();
        LateWrites { counts_since_switch: first_calls.is_some(), first_calls, ..LateWrites::default() }
    }

    pub(super) fn deletions(&self, source: &Deployment) -> Deletions {
        let has_no_calls = self.counts_since_switch && count_calls(source).ok() == self.first_calls;
        if has_no_calls { Deletions::OfServers } else { Deletions::Unknown }
    }
}

impl Worker {
    pub(super) fn watch_old_source(&mut self) -> Result<()> {
        let Origin::Promotion { batch, .. } = self.saved.site.origin else { return Ok(()) };
        let spool = self.spool();
        // This journal is only set aside, so a break can destroy nothing.
        self.ensure_recording().set_on_break(OnBreak::Follow);
        if self.late_writes.catalog.is_none() {
            self.late_writes.catalog = Some(self.late_catalog(batch)?);
        }
        let late = &mut self.late_writes;
        // The batches up to the promotion have no late writes.
        let search_after = late.last_searched.max(batch);
        for frame in spool.read_to_newest(search_after, Spool::NO_BYTE_LIMIT)? {
            let counts = count_writes(&frame)?;
            late.has_found_any |= counts.of_clients > 0;
            late.has_new_deletions |= counts.deletions > 0;
            late.has_found_copy |= frame.header.kind.is_copy();
            if let (Some(catalog), Some(next)) = (&mut late.catalog, &frame.header.catalog) {
                let changes = catalog.advance(next);
                late.has_found_any |= !changes.writes.is_empty();
            }
            late.last_searched = frame.position.batch;
        }
        let needs_count = !late.has_found_any && (late.has_new_deletions || late.first_calls.is_none());
        if needs_count && late.counted_at.is_none_or(|at| at.elapsed() >= HEARTBEAT) {
            late.counted_at = Some(Instant::now());
            let calls = count_calls(self.link.source())?;
            late.has_found_any = *late.first_calls.get_or_insert_with(|| calls.clone()) != calls;
            late.has_new_deletions = false;
        }
        let remedy = "Stop their clients; quorate link end sets these writes aside";
        ensure!(
            !late.has_found_any,
            LastingError(format!("the old servers have taken writes since the switch. {remedy}"))
        );
        let why = "the old servers may have taken writes since the switch: this link has missed a part of their stream";
        ensure!(
            !late.has_found_copy,
            LastingError(format!("{why}. Stop their clients; quorate link end sets their keys aside"))
        );
        Ok(())
    }
}
