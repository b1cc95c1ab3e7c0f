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
        comparison.compare(keys, true)?;
    }
    while let Some(keys) = comparison.standby.scan()? {
        comparison.compare(keys, false)?;
    }
    let own_users = comparison.compare_catalogs()?;
    let Comparison { equal, changing, differences, lines, .. } = comparison;
    let mut counts =
        format!("{equal} keys are equal, and {changing} changed too often or expire too soon to be compared.");
    counts.extend(own_users.iter().map(|name| format!("\nOnly the standby has the user {name}, and keeps it.")));
    ensure!(differences == 0, "differences: {differences}\n{lines}{counts}");
    Ok(format!("No differences: {counts}"))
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
        let played = self.link.await_state(PATIENCE, |state| (state.progress.played >= Some(last)).then_some(last));
        played.with_context(|| format!("the standby is behind: {}", self.link.report().problem.unwrap_or_default()))
    }

    /// Of the standby's own keys, only those count that the source lacks. The others were compared before.
    fn compare(&mut self, mut keys: Vec<Key>, are_of_source: bool) -> Result<()> {
        for _ in 0..ATTEMPTS {
            let played = self.link.state().progress.played.context("the standby is copied again")?;
            let start = now().unix;
            let horizon = start + SILENCE.as_millis() as i64;
            let theirs: Vec<Option<u64>> = self.ask(Order::Digests { keys: keys.clone(), horizon })?;
            let (asked, theirs): (Vec<Key>, Vec<_>) =
                keys.into_iter().zip(theirs).filter(|(_, theirs)| are_of_source || theirs.is_none()).unzip();
            let mut pairs = Vec::from_iter(theirs.into_iter().zip(self.standby.digests(&asked, horizon)?).zip(asked));
            let is_late = now().unix > horizon;
            for ((digest, _), _) in pairs.extract_if(.., |((theirs, ours), _)| theirs == ours).filter(|_| are_of_source)
            {
                *if digest.is_some() { &mut self.equal } else { &mut self.changing } += 1;
            }
            if pairs.is_empty() {
                return Ok(());
            }
            let written = self.written_since(played)?.filter(|_| !is_late);
            keys = Vec::new();
            for (digests, (db, name)) in pairs {
                let how = match digests {
                    (_, None) => "is missing",
                    (None, _) => "is not at the source",
                    _ => "has another value or expiry",
                };
                match written.as_ref().is_none_or(|written| written.contains(&name)) {
                    true => keys.push((db, name)),
                    false => self.note(format_args!("the key {} in database {db} {how}", name.escape_ascii())),
                }
            }
        }
        self.changing += keys.len() as u64;
        Ok(())
    }

    /// The names of the keys that were written behind this batch; `None` if any may have changed.
    fn written_since(&mut self, mut after: u64) -> Result<Option<BTreeSet<Vec<u8>>>> {
        let last = self.catch_up()?;
        let mut written = BTreeSet::new();
        let spool = Arc::clone(&self.link.state().spool);
        while after < last {
            let Some(frames) = spool.read(after, last, Batch::USUAL).ok().filter(|frames| !frames.is_empty()) else {
                return Ok(None);
            };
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
        // Servers of different makes name their defaults differently.
        let rules = |rules: &[&[u8]]| {
            let is_default = |rule: &[u8]| {
                rule.ends_with(b"sanitize-payload") || [b"alldbs".as_slice(), b"resetchannels"].contains(&rule)
            };
            BTreeSet::from_iter(rules.iter().filter(|rule| !is_default(rule)).map(|rule| rule.to_vec()))
        };
        let ours = users(&ours);
        let theirs = users(&theirs);
        for (name, wanted) in theirs.iter().filter(|(name, _)| !kept.contains(**name)) {
            if ours.get(name).map(|present| rules(present)) != Some(rules(wanted)) {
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
