//! Deletes the journals that no restore within `--keep` needs. A journal is deleted as a whole, and only if a later one can be read.

use anyhow::{Result, bail};
use quorate_archive::Archive;
use quorate_stdx::UnixMs;

use super::breaks::Break;
use super::inspection::problems;
use super::listing::{EXPIRED_OBJECT, Journal, PIN_PREFIX, path, start_of};
use crate::process::log;
use crate::timing::{DAY, age};
use crate::units::shown_time;

#[derive(Clone, Copy)]
pub(super) struct Policy {
    /// The oldest instant to keep.
    pub(super) keep_from: UnixMs,
    /// Whether the last instant before each break stays, however old it is.
    pub(super) keeps_breaks: bool,
}

fn has_last_instant_before(journal: &Journal, found: &Break) -> bool {
    journal.span().is_some_and(|span| span.from < found.at && span.to >= found.last_before)
}

fn is_pinned(journal: &Journal) -> bool {
    let mut pin_times = journal.object_names.iter().filter_map(|name| name.strip_prefix(PIN_PREFIX)?.parse().ok());
    pin_times.any(|time| age(UnixMs(time)) < DAY)
}

/// The journal that has the oldest instant to keep, and those that end before it does. Journals from `running_journal` on may still grow.
fn expired(journals: &[Journal], keep_from: UnixMs, running_journal: u64) -> Option<(&Journal, Vec<&Journal>)> {
    let is_old = |time| time < keep_from;
    let begins_early = |journal: &&Journal| {
        !journal.has_object(EXPIRED_OBJECT) && journal.span().is_some_and(|span| is_old(span.from))
    };
    let oldest_kept = journals.iter().filter(begins_early).max_by_key(|journal| journal.end_time())?;
    let is_needless = |old: &&Journal| {
        let end = old.end_time();
        old.id < running_journal && end < oldest_kept.end_time() && is_old(end) && !is_pinned(old)
    };
    Some((oldest_kept, journals.iter().filter(is_needless).collect()))
}

pub(super) fn apply(archive: &Archive, policy: Policy, running_journal: u64) -> Result<()> {
    let journals = Journal::all(archive)?;
    for journal in journals.iter().filter(|journal| journal.has_object(EXPIRED_OBJECT)) {
        delete(archive, journal.id)?;
    }
    let Some((oldest_kept, mut old)) = expired(&journals, policy.keep_from, running_journal) else { return Ok(()) };
    for found in Break::stored(archive)? {
        if policy.keeps_breaks {
            old.retain(|journal| !has_last_instant_before(journal, &found));
        } else if found.at < policy.keep_from {
            archive.delete(&found.object_name())?;
        }
    }
    if old.is_empty() {
        return Ok(());
    }
    if let Some(problem) = problems(archive, oldest_kept).first() {
        bail!("{problem}");
    }
    for journal in old {
        delete(archive, journal.id)?;
    }
    Ok(())
}

/// The mark comes first and goes last, so a journal that is half deleted doesn't look damaged.
fn delete(archive: &Archive, id: u64) -> Result<()> {
    let Some(journal) = Journal::find(archive, id)? else { return Ok(()) };
    if is_pinned(&journal) && !journal.has_object(EXPIRED_OBJECT) {
        return Ok(());
    }
    archive.put(&path(id, EXPIRED_OBJECT), b"")?;
    for name in journal.object_names.iter().filter(|name| *name != EXPIRED_OBJECT) {
        archive.delete(&path(id, name))?;
    }
    archive.delete(&path(id, EXPIRED_OBJECT))?;
    log(format_args!("Deleted the journal that began at {}", shown_time(start_of(id))));
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Rng, seeds};

    use super::super::listing::{Part, Period};
    use super::super::plan::choose;
    use super::*;
    use crate::timing::now;

    #[test]
    fn retention_changes_no_restore_within_the_kept_time_and_spares_a_running_one() {
        let start = now().unix;
        let mut deleted = 0;
        let hours_ago = |hours: u64| start + -(hours as i64 * 3_600_000);
        for seed in seeds(500) {
            let mut rng = Rng::new(seed);
            let mut journals = Vec::from_iter((0..rng.below(8)).map(|index| {
                let to = rng.below(100);
                let length = rng.below(3) * rng.below(20);
                let whole = (rng.below(6) > 0).then(|| Period { from: hours_ago(to + length), to: hours_ago(to) });
                let part = Part { first_batch: 1, last_batch: 9, whole_period: whole, last_flush_at: None };
                let pin = format!("{PIN_PREFIX}{}", hours_ago(rng.below(200)).0);
                let id = (hours_ago(to + length).0 as u64) << 20 | index;
                Journal { id, parts: vec![part], object_names: vec![part.to_string(), pin], ..Journal::default() }
            }));
            let keep = rng.below(80);
            let restored = |journals: &[Journal]| {
                let times = (0..=keep).map(|hours| Some(hours_ago(hours))).chain([None]);
                Vec::from_iter(times.map(|at| Some(choose(journals, at).ok()?.span()?.to.min(at.unwrap_or(start)))))
            };
            let before = restored(&journals);
            let old = expired(&journals, hours_ago(keep) + -1_800_000, u64::MAX);
            let old = Vec::from_iter(
                old.into_iter().flat_map(|(_, old)| old).inspect(|old| assert!(!is_pinned(old))).map(|old| old.id),
            );
            journals.retain(|journal| !old.contains(&journal.id));
            assert_eq!(restored(&journals), before, "seed {seed}");
            deleted += old.len();
        }
        assert!(deleted > 0);
    }
}
