//! The check of readiness for `quorate migrate check`, before a link runs. It changes nothing at either side.

use std::sync::Arc;

use anyhow::{Error, Result};
use quorate_journal::readiness::{Findings, Purpose, compare};
use quorate_stdx::SLOTS;
use quorate_tls::Encryption;

use super::readiness::outline;
use crate::connection::AccessOptions;
use crate::deployment::Deployment;
use crate::player::Player;
use crate::timing::LastingError;
use crate::units;

pub struct Side {
    /// Any of its servers, as HOST:PORT.
    pub server: String,
    pub user: Option<String>,
    pub password: Option<String>,
    pub encryption: Encryption,
}

impl Side {
    fn watch(&self) -> Result<Arc<Deployment>> {
        let options = AccessOptions { user: self.user.clone(), master_name: None, encryption: self.encryption.clone() };
        let mut access = options.access()?;
        access.password.clone_from(&self.password);
        Ok(Deployment::watch_anonymously(&units::seeds(&self.server).map_err(Error::msg)?, access))
    }
}

/// # Errors
/// A side doesn't answer, or refuses a question.
pub fn check(old: &Side, new: &Side) -> Result<Findings> {
    let source = old.watch()?;
    let target = new.watch()?;
    let old_primaries = source.await_primaries()?;
    let new_primaries = target.await_primaries()?;
    let present = outline(&source, old.encryption.cacert.as_deref())?;
    let mut expected = outline(&target, new.encryption.cacert.as_deref())?;
    let total_bytes: u64 = present.primaries.iter().map(|memory| memory.used_bytes).sum();
    for (memory, primary) in expected.primaries.iter_mut().zip(&new_primaries) {
        let share = total_bytes / u64::from(SLOTS) * primary.slots.len() as u64;
        memory.used_bytes = memory.used_bytes.max(share);
    }
    let mut findings = compare(&present, &expected, Purpose::Migration);
    if new_primaries.iter().any(|new| old_primaries.iter().any(|old| old.run_id == new.run_id)) {
        findings.blockers.push("the target is the old deployment itself. Name a server of the new one".to_owned());
        return Ok(findings);
    }
    let dbs = old_primaries.iter().flat_map(|primary| primary.info.numbered("db"));
    let database_count = dbs.map(|(db, _)| db + 1).max().unwrap_or(0);
    let spans_slots = false;
    let mut player = Player::new(&target);
    for tried in [player.require_empty(), player.require_support(database_count, spans_slots)] {
        match tried {
            Err(error) if error.is::<LastingError>() => findings.blockers.push(format!("{error:#}")),
            tried => tried?,
        }
    }
    findings.blockers.dedup();
    Ok(findings)
}
