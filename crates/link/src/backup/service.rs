//! `quorate backup run` and `take`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use quorate_archive::Archive;
use quorate_stdx::UnixMs;

use super::listing::{new_journal_id, start_of};
use super::ownership::Owner;
use super::upload::Upload;
use super::{RUN_SUFFIX, Run, Source, TAKE_SUFFIX, retention};
use crate::deployment::Deployment;
use crate::process::{ProblemLog, create_folder, lock_folder, log, spawn, stop_flag};
use crate::spool::Spool;
use crate::timing::{GRACE, HEARTBEAT, LastingError, PATIENCE, REPLAY_WINDOW, RETRY_PAUSE, age, now, pause};
use crate::units::shown_time;

/// Most bytes in the spool of `take`.
const TAKE_SPOOL_BYTES: u64 = 1 << 30;
const MAX_RETENTION_INTERVAL: Duration = REPLAY_WINDOW.saturating_mul(6);

struct Service<'s> {
    options: &'s Run,
    archive: Arc<Archive>,
    source: Arc<Deployment>,
    owner: Owner,
    /// The oldest first. A journal runs until the next one can be restored.
    uploads: Vec<Upload>,
    last_retention: Option<RetentionRun>,
}

struct RetentionRun {
    began_at: Instant,
    thread: JoinHandle<()>,
}

pub(super) fn run(options: &Run) -> Result<()> {
    let _lock = lock_folder(&options.dir)?;
    let is_of_link = options.dir.join(crate::link::STATE_FILE).exists();
    ensure!(!is_of_link, "{} belongs to a link. Choose another --dir", options.dir.display());
    let (archive, source) = options.source.open(RUN_SUFFIX, Some(&options.dir.join("servers")))?;
    let mut service =
        Service { options, archive, source, owner: Owner::default(), uploads: Vec::new(), last_retention: None };
    let journals = Spool::list(&options.dir)?;
    // A first start shows mistakes at once. A later one must outlast an outage.
    if journals.is_empty() {
        service.source.await_primaries()?;
        service.owner.claim(&service.archive, &service.source)?;
    }
    let stop = stop_flag()?;
    log(format_args!("Backing up to {}", service.archive));
    for journal in journals {
        service.start_upload(journal)?;
    }
    let interval = (options.upload_every / 100).clamp(RETRY_PAUSE, HEARTBEAT);
    let mut safe_until = None;
    let mut problem_log = ProblemLog::default();
    while !stop.load(Ordering::Relaxed) {
        let failure = service.step().err().map(|error| format!("{error:#}"));
        pause(if failure.is_some() { HEARTBEAT } else { interval });
        let oldest = service.uploads.first();
        let newest = service.uploads.iter().filter_map(|upload| upload.newest_instant).max();
        if newest > safe_until {
            safe_until = newest;
        }
        let mut problem = failure.or_else(|| oldest?.recording.status().problem);
        if problem.is_none() && safe_until.is_none() {
            problem = Some("the first copy is under way".to_owned());
        }
        let begun_at = oldest.map(|upload| start_of(upload.spool.journal));
        service.source.report_health(safe_until.or(begun_at).unwrap_or(now().unix), problem.as_deref());
        problem_log.note(problem);
    }
    service.keep_location()?;
    let upload = service.uploads.first_mut().context("nothing was recorded")?;
    let cut = upload.recording.await_cut(GRACE);
    let uploaded = upload.upload_all(&service.archive);
    uploaded.and(cut).context("the last writes are not in the backup")?;
    log(format_args!("Stopped. The backup ends at {}", shown_time(upload.newest_instant.unwrap_or_default())));
    Ok(())
}

impl Service<'_> {
    fn start_upload(&mut self, journal: u64) -> Result<()> {
        self.uploads.push(Upload::start(&self.source, &self.options.dir, journal, self.options.max_journal)?);
        Ok(())
    }

    fn end_upload(&mut self, index: usize) -> Result<()> {
        let journal = self.uploads.remove(index).spool.journal;
        Spool::remove(&self.options.dir, journal)
    }

    fn keep_location(&mut self) -> Result<()> {
        let own_journal = self.uploads.last().map_or(0, |upload| upload.spool.journal);
        self.owner.keep(&self.archive, &self.source, own_journal)
    }

    fn step(&mut self) -> Result<()> {
        self.keep_location()?;
        let is_old = |upload: &Upload| {
            upload.newest_instant.is_some() && age(start_of(upload.spool.journal)) > self.options.full_every
        };
        let needs_new_journal = match &self.uploads[..] {
            [] => true,
            [only] => is_old(only),
            _ => false,
        };
        if needs_new_journal {
            self.start_upload(new_journal_id(now().unix))?;
        }
        for index in (0..self.uploads.len()).rev() {
            match self.uploads[index].step(&self.archive, self.options.upload_every) {
                Err(error) if error.is::<LastingError>() => {
                    log(format_args!("{error}, so a new one begins"));
                    self.end_upload(index)?;
                }
                result => result?,
            }
        }
        let can_restore_next = self.uploads.get(1).is_some_and(|next| next.newest_instant.is_some());
        if can_restore_next {
            self.uploads[0].upload_all(&self.archive)?;
            self.end_upload(0)?;
        }
        self.start_retention();
        Ok(())
    }

    /// It reads a whole journal, which must not delay the uploads.
    fn start_retention(&mut self) {
        let Some(keep) = self.options.keep else { return };
        let Some(running_journal) = self.uploads.first().map(|upload| upload.spool.journal) else { return };
        let interval = (keep / 10).min(MAX_RETENTION_INTERVAL);
        if let Some(last) = &self.last_retention
            && (!last.thread.is_finished() || last.began_at.elapsed() <= interval)
        {
            return;
        }
        let archive = Arc::clone(&self.archive);
        let began_at = Instant::now();
        let thread = spawn(move || {
            if let Err(error) = retention::apply(&archive, keep, running_journal) {
                log(format_args!("Old journals are not deleted: {error:#}"));
            }
        });
        self.last_retention = Some(RetentionRun { began_at, thread });
    }
}

pub(super) fn take(options: &Source, folder: Option<PathBuf>) -> Result<()> {
    let address_file = None;
    let (archive, source) = options.open(TAKE_SUFFIX, address_file)?;
    source.await_primaries()?;
    Owner::default().claim(&archive, &source)?;
    let parent = folder.unwrap_or_else(std::env::temp_dir);
    let folder = parent.join(format!("quorate-take-{:016x}", rand::random::<u64>()));
    create_folder(&folder)?;
    let upload = Upload::start(&source, &folder, new_journal_id(now().unix), TAKE_SPOOL_BYTES);
    let taken = upload.and_then(|upload| await_instant(upload, &archive, &source));
    let removed = std::fs::remove_dir_all(&folder);
    let forgotten = source.forget(&source.name);
    let time = taken?;
    println!("Saved the state of {} in {archive}.", shown_time(time));
    forgotten.context("the servers still expect this backup; run quorate backup forget")?;
    removed.with_context(|| format!("can't remove {}", folder.display()))
}

fn await_instant(mut upload: Upload, archive: &Archive, source: &Deployment) -> Result<UnixMs> {
    let stop = stop_flag()?;
    let mut advanced_at = Instant::now();
    loop {
        upload.step(archive, GRACE)?;
        let problem = None;
        source.report_health(now().unix, problem);
        let status = upload.recording.status();
        if let Some(time) = upload.newest_instant {
            return Ok(time);
        }
        ensure!(!stop.load(Ordering::Relaxed), "stopped before the copy was complete");
        if let Some(problem) = status.problem
            && (status.is_problem_lasting || advanced_at.elapsed() > PATIENCE)
        {
            bail!(problem);
        }
        if status.is_copying {
            advanced_at = Instant::now();
        }
        pause(RETRY_PAUSE);
    }
}
