//! INFO persistence.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_config::Profile;

use super::parts::Decimal;
use super::{Lines, Subject};
use crate::data::published::Loading;
use crate::data::published::disk_room::DiskRoom;
use crate::data::replication::disk_watch::DiskState;
use crate::os::clock::unix_now;
use crate::persist::aof::Figures;
use crate::persist::aof::space::next_base_size;
use crate::persist::aof::waits_for_disk;
use crate::persist::save::Progress;
use crate::persist::{LoadProgress, Storage};

pub(super) fn persistence(lines: &mut Lines, Subject { server, .. }: &Subject<'_>) {
    let figures = server.persistence.figures(server);
    let published = server.published();
    let loading = published.loading;
    let progress = figures.progress.as_deref();
    let status = |has_failed: bool| if has_failed { "err" } else { "ok" };
    let seconds = |time: Option<Duration>| time.map_or(-1, |time| time.as_secs() as i64);
    lines.section("Persistence");
    lines.flag("loading", loading == Loading::Blocking);
    lines.flag("async_loading", loading == Loading::Async);
    lines.flag("writes_refused", published.refuses_writes_after_failed_save() || published.disk_room.stops_writes());
    obstacles_to_writes(lines, server);
    let old_bytes = progress.map_or(0, Progress::old_bytes);
    lines.field("current_cow_peak", old_bytes);
    lines.field("current_cow_size", old_bytes);
    lines.field("current_cow_size_age", 0);
    lines.field("current_fork_perc", Decimal(progress.map_or(0.0, Progress::percent), ""));
    lines.field("current_save_keys_processed", progress.map_or(0, Progress::keys));
    lines.field("current_save_keys_total", progress.map_or(0, Progress::keys_total));
    lines.field("rdb_changes_since_last_save", server.changes_since_save());
    lines.flag("rdb_bgsave_in_progress", figures.is_saving);
    lines.field("rdb_last_save_time", figures.last_save.seconds());
    lines.word("rdb_last_bgsave_status", status(figures.runs.last_failed));
    lines.field("rdb_last_bgsave_time_sec", seconds(figures.runs.last_took));
    lines.field("rdb_current_bgsave_time_sec", seconds(figures.running_for));
    lines.field("rdb_saves", figures.runs.done);
    lines.field("rdb_last_cow_size", figures.runs.last_old_bytes);
    lines.field("rdb_last_load_keys_expired", figures.expired_at_load);
    lines.field("rdb_last_load_keys_loaded", figures.loaded);
    let aof = server.aof.figures(server);
    lines.flag("aof_enabled", aof.is_enabled);
    lines.flag("aof_rewrite_in_progress", aof.is_rewriting);
    lines.flag("aof_rewrite_scheduled", aof.is_scheduled);
    lines.field("aof_last_rewrite_time_sec", seconds(aof.runs.last_took));
    lines.field("aof_current_rewrite_time_sec", seconds(aof.running_for));
    lines.word("aof_last_bgrewrite_status", status(aof.runs.last_failed));
    lines.field("aof_rewrites", aof.runs.done);
    lines.field("aof_rewrites_consecutive_failures", aof.failures);
    lines.word("aof_last_write_status", status(aof.has_write_error));
    lines.field("aof_last_cow_size", aof.runs.last_old_bytes);
    lines.flag("module_fork_in_progress", false);
    lines.field("module_fork_last_cow_size", 0);
    if aof.is_enabled {
        lines.field("aof_current_size", aof.size);
        lines.field("aof_base_size", aof.base_size);
        lines.flag("aof_pending_rewrite", aof.is_scheduled);
        lines.field("aof_buffer_length", aof.buffered);
        lines.flag("aof_pending_bio_fsync", aof.is_syncing);
        lines.field("aof_delayed_fsync", aof.delayed);
        if let Some(time) = server.disk.watch.sync_times.recent(server.mono())
            && waits_for_disk(&server.config.load())
        {
            lines.field("aof_recent_fsync_usec", time.as_micros());
        }
    }
    disk_space(lines, server, &aof);
    files(lines, server, &aof);
    if loading != Loading::No {
        load_progress(lines, &server.persistence.loading);
    }
}

fn obstacles_to_writes(lines: &mut Lines, server: &Storage) {
    let published = server.published();
    if published.disk_room == DiskRoom::ReplicasFull {
        lines.field("replica_disks_full", 1);
    }
    let disk = match server.disk.state(server.mono()) {
        DiskState::Works => "ok",
        DiskState::Hangs => "hangs",
        DiskState::BlocksWrites => "blocks_writes",
    };
    lines.word("disk_status", disk);
    if published.settings.refuses_locks {
        lines.flag("lock_quarantine", true);
    }
}

fn disk_space(lines: &mut Lines, storage: &Storage, aof: &Figures) {
    let Some(space) = aof.space else { return };
    let base = next_base_size(storage);
    lines.field("disk_total_bytes", space.total);
    lines.field("disk_free_bytes", space.free);
    lines.field("disk_needed_bytes", space.needed(base));
    lines.flag("disk_space_low", space.is_low(base) || storage.disk.is_full());
    lines.flag("disk_full", storage.disk.is_full());
}

fn files(lines: &mut Lines, storage: &Storage, aof: &Figures) {
    let config = storage.config.load();
    let is_switched_off = config.general.profile == Profile::Store && !config.append_only.enabled;
    if !aof.is_enabled && !is_switched_off {
        return;
    }
    if config.general.profile == Profile::Store {
        lines.flag("aof_syncs_each_write", waits_for_disk(&config));
    }
    lines.flag("aof_follows_data", storage.aof.follows_data() && aof.former_home.is_none());
    if let Some(path) = &aof.former_home {
        let path = path.display();
        lines
            .field("aof_problem", format!("a restart would not find its directory at {path}. Move the directory back"));
    } else if let Some(damage) = &aof.damage {
        lines.field("aof_problem", format!("{damage}. Keep it running until it has written them again"));
    }
}

fn load_progress(lines: &mut Lines, LoadProgress { since, total, loaded }: &LoadProgress) {
    let since = since.load(Relaxed);
    let total = total.load(Relaxed);
    let loaded = loaded.load(Relaxed);
    let elapsed = (unix_now().seconds() - since).max(0) as u64;
    let left = (elapsed * total.saturating_sub(loaded)).checked_div(loaded).unwrap_or(1);
    lines.field("loading_start_time", since);
    lines.field("loading_total_bytes", total);
    lines.field("loading_rdb_used_mem", 0);
    lines.field("loading_loaded_bytes", loaded);
    let percent = if total == 0 { 0.0 } else { loaded as f64 * 100.0 / total as f64 };
    lines.field("loading_loaded_perc", Decimal(percent, ""));
    lines.field("loading_eta_seconds", left);
}
