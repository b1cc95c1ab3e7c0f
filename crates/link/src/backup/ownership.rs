//! Keeps two deployments from sharing a location. Their instants would mix, and the retention of each would delete those of the other.
//!
//! An object names the servers whose backup writes here. Another deployment may take the location over once that backup has stopped
//! writing, as after a restore. The first backup may return later, so a running one keeps checking.

use std::time::Instant;

use anyhow::{Result, ensure};
use quorate_archive::Archive;
use quorate_stdx::UnixMs;

use super::listing::Journal;
use crate::deployment::Deployment;
use crate::process::log;
use crate::timing::{ABANDONED_AFTER, GRACE, HEARTBEAT, age, pause};

/// Has the `run_id` of each server, one in a line.
const OWNER_OBJECT: &str = "source";
/// Lower than the ID of any journal.
const NO_JOURNAL: u64 = 0;

#[derive(Default)]
pub(super) struct Owner {
    /// The servers that this process has last named in the object.
    noted_run_ids: Vec<String>,
    last_check: Option<Check>,
}

#[derive(Clone, Copy)]
struct Check {
    at: Instant,
    is_ours: bool,
}

fn run_ids(source: &Deployment) -> Vec<String> {
    source.servers().iter().map(|server| server.run_id.clone()).collect()
}

fn refusal(archive: &Archive) -> String {
    format!("the backup of another deployment writes to {archive}. Choose another location, or stop that backup")
}

impl Owner {
    /// Takes the location for a new backup. Also fails unless objects can be listed and written.
    pub(super) fn claim(&mut self, archive: &Archive, source: &Deployment) -> Result<()> {
        // This only tests the right to list.
        archive.list("0")?;
        if let Some(time) = self.rival_wrote_at(archive, source, NO_JOURNAL)? {
            log(format_args!("Other servers have just written to {archive}. Waiting to see whether they go on"));
            for _ in age(time).as_secs()..ABANDONED_AFTER.as_secs() {
                pause(HEARTBEAT);
                let newest = self.rival_wrote_at(archive, source, NO_JOURNAL)?;
                ensure!(newest.is_none_or(|newest| newest == time), refusal(archive));
            }
        }
        archive.put("README", b"This is a backup of Quorate. `quorate backup list` shows what it can restore.\n")?;
        self.note_servers(archive, run_ids(source))
    }

    /// Fails while another deployment has the location. `own_journal` is the last journal that this backup has begun.
    pub(super) fn keep(&mut self, archive: &Archive, source: &Deployment, own_journal: u64) -> Result<()> {
        let is_due = self.last_check.is_none_or(|check| check.at.elapsed() > GRACE);
        // While no server answers, nothing new is recorded.
        if is_due && !source.servers().is_empty() {
            let is_ours = self.rival_wrote_at(archive, source, own_journal)?.is_none();
            if is_ours {
                self.note_servers(archive, run_ids(source))?;
            }
            self.last_check = Some(Check { at: Instant::now(), is_ours });
        }
        ensure!(self.last_check.is_none_or(|check| check.is_ours), refusal(archive));
        Ok(())
    }

    /// The newest instant of another deployment, if that has taken the location since the journal `own_journal` began.
    fn rival_wrote_at(&mut self, archive: &Archive, source: &Deployment, own_journal: u64) -> Result<Option<UnixMs>> {
        let object = archive.get(OWNER_OBJECT)?.unwrap_or_default();
        let named = Vec::from_iter(String::from_utf8_lossy(&object).lines().map(str::to_owned));
        if run_ids(source).iter().chain(&self.noted_run_ids).any(|process| named.contains(process)) {
            return Ok(None);
        }
        // The object no longer has what this process wrote, so the next note must write it again.
        self.noted_run_ids.clear();
        let others = Journal::all(archive)?.into_iter().filter(|journal| journal.id > own_journal);
        let newest = others.map(|journal| journal.end_time()).max();
        Ok(newest.filter(|newest| age(*newest) < ABANDONED_AFTER))
    }

    fn note_servers(&mut self, archive: &Archive, present_run_ids: Vec<String>) -> Result<()> {
        if present_run_ids != self.noted_run_ids {
            archive.put(OWNER_OBJECT, (present_run_ids.join("\n") + "\n").as_bytes())?;
            self.noted_run_ids = present_run_ids;
        }
        Ok(())
    }
}
