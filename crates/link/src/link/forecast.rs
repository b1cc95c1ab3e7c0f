//! The check of readiness for `quorate migrate check`, before a link runs. It changes nothing at either side.

use anyhow::Result;
use quorate_access::{Address, Login};
use quorate_journal::readiness::{Findings, Purpose, compare};
use quorate_stdx::SLOTS;

use super::readiness::outline;
use crate::deployment::Deployment;
use crate::player::{EMPTYING_ADVICE, Player};
use crate::timing::LastingError;

/// Each side is some of its servers, and their login.
///
/// # Errors
/// A side doesn't answer, or refuses a question.
pub fn check(old: (&[Address], &Login), new: (&[Address], &Login)) -> Result<Findings> {
    let master_name = None;
    let [source, target] = [old, new].map(|(seeds, login)| Deployment::watch_anonymously(seeds, login, master_name));
    let old_primaries = source.await_primaries()?;
    let new_primaries = target.await_primaries()?;
    let present = outline(&source)?;
    let mut expected = outline(&target)?;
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
    for tried in [player.require_empty(EMPTYING_ADVICE), player.require_support(database_count, spans_slots)] {
        match tried {
            Err(error) if error.is::<LastingError>() => findings.blockers.push(format!("{error:#}")),
            tried => tried?,
        }
    }
    findings.blockers.dedup();
    Ok(findings)
}
