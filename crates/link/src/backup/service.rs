//! `quorate backup run` and `take`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_archive::Archive;
use quorate_stdx::UnixMs;

use super::listing::{new_journal, start_of};
use super::ownership::Owner;
use super::upload::Upload;
use super::{Run, Source, TAKING, retention};
use crate::deployment::Deployment;
use crate::process::{ProblemLog, create_folder, lock_folder, log, spawn, stop_flag};
use crate::spool::Spool;
use crate::timing::{GRACE, HEARTBEAT, Lasting, PATIENCE, REPLAY, RETRY, age, now, pause};
use crate::units::shown_time;

/// Most bytes in the spool of `take`.
const TAKE_LIMIT: u64 = 1 << 30;

struct Service<'s> {
    options: &'s Run,
    archive: Arc<Archive>,
    source: Arc<Deployment>,
    owner: Owner,
    /// The oldest first. A journal runs until the next one can be restored.
    uploads: Vec<Upload>,
    /// The last run of retention.
    retention: Option<(Instant, JoinHandle<()>)>,
}

pub(super) fn run(options: &Run) -> Result<()> {
    let _lock = lock_folder(&options.dir)?;
    let is_of_link = options.dir.join(crate::link::STATE).exists();
    ensure!(!is_of_link, "{} belongs to a link. Choose another --dir", options.dir.display());
    let (archive, source) = options.source.open("", Some(&options.dir.join("servers")))?;
    let mut service =
        Service { options, archive, source, owner: Owner::default(), uploads: Vec::new(), retention: None };
    let journals = Spool::list(&options.dir)?;
    // A first start shows mistakes at once. A later one must outlast an outage.
    if journals.is_empty() {
        service.source.await_primaries()?;
        service.owner.claim(&service.archive, &service.source)?;
    }
    let stop = stop_flag()?;
    log(format_args!("Backing up to {}", service.archive));
    for journal in journals {
        service.start(journal)?;
    }
    let mut safe = None;
    let mut reported = ProblemLog::default();
    while !stop.load(Ordering::Relaxed) {
        let failure = service.step().err().map(|error| format!("{error:#}"));
        pause(if failure.is_some() { HEARTBEAT } else { RETRY.max(options.upload_every / 100).min(HEARTBEAT) });
        let oldest = service.uploads.first();
        safe = safe.max(service.uploads.iter().filter_map(|upload| upload.newest).max());
        let problem = failure.or_else(|| oldest?.recording.status().problem);
        let problem = problem.or_else(|| safe.is_none().then(|| "the first copy is under way".to_owned()));
        let begun = oldest.map(|upload| start_of(upload.spool.journal));
        service.source.report(safe.or(begun).unwrap_or(now().unix), problem.as_deref());
        reported.note(problem);
    }
    service.keep_location()?;
    let upload = service.uploads.first_mut().context("nothing was recorded")?;
    let cut = upload.recording.cut(GRACE);
    upload.upload_all(&service.archive).and(cut).context("the last writes are not in the backup")?;
    log(format_args!("Stopped. The backup ends at {}", shown_time(upload.newest.unwrap_or_default())));
    Ok(())
}

impl Service<'_> {
    fn start(&mut self, journal: u64) -> Result<()> {
        self.uploads.push(Upload::start(&self.source, &self.options.dir, journal, self.options.max_journal)?);
        Ok(())
    }

    fn end(&mut self, index: usize) -> Result<()> {
        let journal = self.uploads.remove(index).spool.journal;
        Spool::remove(&self.options.dir, journal)
    }

    fn keep_location(&mut self) -> Result<()> {
        let own = self.uploads.last().map_or(0, |upload| upload.spool.journal);
        self.owner.keep(&self.archive, &self.source, own)
    }

    fn step(&mut self) -> Result<()> {
        self.keep_location()?;
        let is_old =
            |upload: &Upload| upload.newest.is_some() && age(start_of(upload.spool.journal)) > self.options.full_every;
        if self.uploads.len() < 2 && self.uploads.iter().all(is_old) {
            self.start(new_journal(now().unix))?;
        }
        for index in (0..self.uploads.len()).rev() {
            match self.uploads[index].step(&self.archive, self.options.upload_every) {
                Err(error) if error.is::<Lasting>() => {
                    log(format_args!("{error}, so a new one begins"));
                    self.end(index)?;
                }
                result => result?,
            }
        }
        if self.uploads.get(1).is_some_and(|next| next.newest.is_some()) {
            self.uploads[0].upload_all(&self.archive)?;
            self.end(0)?;
        }
        self.start_retention();
        Ok(())
    }

    /// It reads a whole journal, which must not delay the uploads.
    fn start_retention(&mut self) {
        let Some(keep) = self.options.keep else { return };
        let Some(running) = self.uploads.first().map(|upload| upload.spool.journal) else { return };
        let interval = (keep / 10).min(REPLAY * 6);
        if self.retention.as_ref().is_none_or(|(at, thread)| thread.is_finished() && at.elapsed() > interval) {
            let archive = Arc::clone(&self.archive);
            let failed = |error| log(format_args!("Old journals are not deleted: {error:#}"));
            self.retention =
                Some((Instant::now(), spawn(move || retention::apply(&archive, keep, running).unwrap_or_else(failed))));
        }
    }
}

pub(super) fn take(options: &Source, folder: Option<PathBuf>) -> Result<()> {
    let (archive, source) = options.open(TAKING, None)?;
    source.await_primaries()?;
    Owner::default().claim(&archive, &source)?;
    let folder = folder.unwrap_or_else(std::env::temp_dir).join(format!("quorate-take-{:016x}", rand::random::<u64>()));
    create_folder(&folder)?;
    let upload = Upload::start(&source, &folder, new_journal(now().unix), TAKE_LIMIT);
    let taken = upload.and_then(|upload| await_instant(upload, &archive, &source));
    let removed = std::fs::remove_dir_all(&folder);
    let forgotten = source.forget(&source.name);
    println!("Saved the state of {} in {archive}.", shown_time(taken?));
    forgotten.context("the servers still expect this backup; run quorate backup forget")?;
    removed.with_context(|| format!("can't remove {}", folder.display()))
}

fn await_instant(mut upload: Upload, archive: &Archive, source: &Deployment) -> Result<UnixMs> {
    let stop = stop_flag()?;
    let mut advanced = Instant::now();
    loop {
        upload.step(archive, GRACE)?;
        source.report(now().unix, None);
        let status = upload.recording.status();
        match (upload.newest, status.problem) {
            (Some(time), _) => return Ok(time),
            _ if stop.load(Ordering::Relaxed) => bail!("stopped before the copy was complete"),
            (_, Some(problem)) if status.is_lasting || advanced.elapsed() > PATIENCE => bail!(problem),
            _ if status.is_copying => advanced = Instant::now(),
            _ => {}
        }
        pause(RETRY);
    }
}
