//! Compares a standby with its source while both run. It runs at the standby's link, and asks the source for digests.
//!
//! A key may differ only because a write is on its way. The journal tells that apart: a key really differs if no batch between the
//! two reads has named it.

mod digest;
mod reader;

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_journal::{Batch, Catalog, Entry, Role};
use quorate_resp::Requests;
use quorate_stdx::UnixMs;
use quorate_stdx::codec::Wire;

pub(super) use self::reader::Reader;
use super::channel::Channel;
use super::message::{Key, Order};
use super::state::Link;
use crate::player::catalog::users;
use crate::recording::keys_of;
use crate::timing::{GRACE, PATIENCE, SILENCE, now};

/// How often a key that keeps changing is compared.
const ATTEMPTS: usize = 3;
/// Most differences in the text.
const SHOWN: usize = 20;

/// The source's side.
pub(super) fn answer(link: &Link, reader: &mut Reader, order: Order) -> Result<Vec<u8>> {
    Ok(match order {
        Order::Scan => reader.scan()?.encode(),
        Order::Digests { keys, horizon } => reader.digests(&keys, horizon)?.encode(),
        Order::Catalog => reader.catalog()?.encode(),
        // Only `Order::Cut` is left.
        _ => {
            let recording = link.state().recording.clone();
            recording.context("the source is not recorded")?.cut(GRACE)?.encode()
        }
    })
}

enum Source {
    Remote(Box<Channel>),
    Local(Reader),
}

/// The side whose scan has found a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Source,
    Standby,
}

/// The digests of a key; `None` where it is missing or expires soon.
struct Digests {
    key: Key,
    source: Option<u64>,
    standby: Option<u64>,
}

struct Comparison<'l> {
    link: &'l Link,
    source: Source,
    standby: Reader,
    equal: u64,
    changing: u64,
    differences: u64,
    lines: String,
}

pub(super) fn run(link: &Link) -> Result<String> {
    ensure!(link.state().site.role == Role::Standby, "there is no standby to compare; see quorate link status");
    let source = match &link.options.peer {
        Some(other) => Source::Remote(Box::new(link.dial(other)?)),
        None => Source::Local(Reader::new(link.source())),
    };
    let standby = Reader::new(&link.local);
    let lines = String::new();
    let mut comparison = Comparison { link, source, standby, equal: 0, changing: 0, differences: 0, lines };
    comparison.catch_up()?;
    while let Some(keys) = comparison.ask(Order::Scan)? {
        comparison.compare(keys, Side::Source)?;
    }
    while let Some(keys) = comparison.standby.scan()? {
        comparison.compare(keys, Side::Standby)?;
    }
    let own_users = comparison.compare_catalogs()?;
    let Comparison { equal, changing, differences, lines, .. } = comparison;
    let mut counts =
        format!("{equal} keys are equal, and {changing} changed too often or expire too soon to be compared.");
    for name in own_users {
        counts += &format!("\nOnly the standby has the user {name}, and keeps it.");
    }
    ensure!(differences == 0, "differences: {differences}\n{lines}{counts}");
    Ok(format!("No differences: {counts}"))
}

/// Leaves out the defaults, which servers of different makes name differently.
fn comparable_rules<'r>(rules: &[&'r [u8]]) -> BTreeSet<&'r [u8]> {
    let is_default = |rule: &[u8]| rule.ends_with(b"sanitize-payload") || rule == b"alldbs" || rule == b"resetchannels";
    rules.iter().copied().filter(|rule| !is_default(rule)).collect()
}

impl Comparison<'_> {
    fn ask<T: Wire>(&mut self, order: Order) -> Result<T> {
        let bytes = match &mut self.source {
            Source::Remote(channel) => channel.order(order)?,
            Source::Local(reader) => answer(self.link, reader, order)?,
        };
        T::decode(&bytes).context("the other link runs another release")
    }

    /// Waits until the standby has all writes up to now. Returns the batch that completes them.
    fn catch_up(&mut self) -> Result<u64> {
        let last = self.ask(Order::Cut)?;
        let has_played = self.link.await_until(PATIENCE, |state| state.progress.played >= Some(last));
        ensure!(has_played, "the standby is behind: {}", self.link.report().problem.unwrap_or_default());
        Ok(last)
    }

    /// Compares keys, and repeats that for those that differ and were written meanwhile.
    fn compare(&mut self, mut keys: Vec<Key>, found_at: Side) -> Result<()> {
        for _ in 0..ATTEMPTS {
            let played = self.link.state().progress.played.context("the standby is copied again")?;
            let horizon = now().unix + SILENCE.as_millis() as i64;
            let all = self.read_digests(keys, found_at, horizon)?;
            let is_late = now().unix > horizon;
            let (same, different): (Vec<_>, Vec<_>) =
                all.into_iter().partition(|digests| digests.source == digests.standby);
            if found_at == Side::Source {
                let present = same.iter().filter(|digests| digests.source.is_some()).count();
                self.equal += present as u64;
                self.changing += (same.len() - present) as u64;
            }
            if different.is_empty() {
                return Ok(());
            }
            let written = self.written_since(played)?;
            keys = Vec::new();
            for Digests { key, source, standby } in different {
                let may_have_changed = is_late || written.as_ref().is_none_or(|written| written.contains(&key.name));
                if may_have_changed {
                    keys.push(key);
                    continue;
                }
                let how = match (source, standby) {
                    (_, None) => "is missing",
                    (None, _) => "is not at the source",
                    _ => "has another value or expiry",
                };
                self.note(format_args!("the key {} in database {} {how}", key.name.escape_ascii(), key.db));
            }
        }
        self.changing += keys.len() as u64;
        Ok(())
    }

    /// Of the standby's own keys, only those count that the source lacks. The others were compared before.
    fn read_digests(&mut self, keys: Vec<Key>, found_at: Side, horizon: UnixMs) -> Result<Vec<Digests>> {
        let at_source: Vec<Option<u64>> = self.ask(Order::Digests { keys: keys.clone(), horizon })?;
        let mut all = Vec::new();
        for (key, source) in keys.into_iter().zip(at_source) {
            if found_at == Side::Source || source.is_none() {
                all.push(Digests { key, source, standby: None });
            }
        }
        let asked = Vec::from_iter(all.iter().map(|digests| digests.key.clone()));
        let at_standby = self.standby.digests(&asked, horizon)?;
        for (digests, standby) in all.iter_mut().zip(at_standby) {
            digests.standby = standby;
        }
        Ok(all)
    }

    /// The names of the keys that were written behind this batch; `None` if any may have changed.
    fn written_since(&mut self, mut after: u64) -> Result<Option<BTreeSet<Vec<u8>>>> {
        let last = self.catch_up()?;
        let mut written = BTreeSet::new();
        let spool = Arc::clone(&self.link.state().spool);
        while after < last {
            let frames = spool.read(after, last, Batch::USUAL).unwrap_or_default();
            if frames.is_empty() {
                return Ok(None);
            }
            for frame in frames {
                for entry in Entry::parse_all(&frame.entries()?).unwrap_or_default() {
                    let Entry::Write { request, .. } = entry else { return Ok(None) };
                    let mut requests = Requests::new(request);
                    let Some(request) = requests.read() else { bail!("a batch has an unknown entry") };
                    written.extend(keys_of(&request.words).map(<[u8]>::to_vec));
                }
                after = frame.position.batch;
            }
        }
        Ok(Some(written))
    }

    /// Returns the users that were created at the standby.
    fn compare_catalogs(&mut self) -> Result<Vec<String>> {
        let theirs: Catalog = self.ask(Order::Catalog)?;
        self.catch_up()?;
        let ours = self.standby.catalog()?;
        let kept = self.standby.kept_users(&self.link.options.users)?;
        if theirs.functions != ours.functions {
            self.note(format_args!("the function libraries differ"));
        }
        let ours = users(&ours);
        let theirs = users(&theirs);
        for (name, wanted) in theirs.iter().filter(|(name, _)| !kept.contains(**name)) {
            let is_equal = ours.get(name).is_some_and(|present| comparable_rules(present) == comparable_rules(wanted));
            if !is_equal {
                self.note(format_args!("the user {} is missing, or has other rules", name.escape_ascii()));
            }
        }
        let own = ours.into_keys().filter(|name| !theirs.contains_key(name) && !kept.contains(*name));
        Ok(own.map(|name| name.escape_ascii().to_string()).collect())
    }

    fn note(&mut self, difference: std::fmt::Arguments<'_>) {
        self.differences += 1;
        if self.differences <= SHOWN as u64 {
            self.lines += &format!("  {difference}\n");
        }
    }
}
