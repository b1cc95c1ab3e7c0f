//! The state that the threads of a link share, and the part of it that survives a restart.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_journal::{Catalog, Role, Site};
use quorate_stdx::codec::Wire;
use quorate_stdx::{UnixMs, wire};
use quorate_topology::Address;

use super::Serve;
use super::channel::{Channel, Security};
use super::message::{Progress, Report, Servers, Standing};
use crate::deployment::Deployment;
use crate::frame::{MAGIC, seal, strip_magic, unseal};
use crate::player::catalog::users;
use crate::recording::Recording;
use crate::spool::Spool;
use crate::timing::{GRACE, age};
use crate::units::Seeds;

/// The file in `--dir`.
pub(crate) const STATE: &str = "link-state";

#[derive(Clone, PartialEq)]
pub(super) struct Saved {
    pub(super) site: Site,
    /// The name under which this site's servers know the link.
    pub(super) name: String,
    pub(super) is_migration: bool,
    pub(super) is_ended: bool,
    /// The other site's servers, for a fence.
    pub(super) others: Servers,
    /// The last one of the present term, and all users that the source has had.
    pub(super) catalog: Option<Catalog>,
    pub(super) users: BTreeSet<Vec<u8>>,
}

wire!(struct Saved { site, name, is_migration, is_ended, others, catalog, users });

impl Saved {
    pub(super) fn load(folder: &Path) -> Result<Option<Saved>> {
        let path = folder.join(STATE);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.with_context(|| format!("can't read {}", path.display()))?,
        };
        Saved::parse(&bytes)
            .map(Some)
            .with_context(|| format!("can't use {}. Start with an empty --dir", path.display()))
    }

    fn parse(bytes: &[u8]) -> Result<Saved> {
        let mut rest = strip_magic(bytes)?;
        unseal(&mut rest).and_then(|(payload, _)| Saved::decode(payload)).context("it is damaged")
    }

    pub(super) fn store(&self, folder: &Path) -> Result<()> {
        let mut bytes = MAGIC.to_vec();
        seal(&self.encode(), &mut bytes);
        replace_file(folder, &bytes).with_context(|| format!("can't write {}", folder.join(STATE).display()))
    }

    /// Remembers that the source has had the users of this catalog.
    pub(super) fn note_users(&mut self, catalog: &Catalog) {
        for name in users(catalog).into_keys() {
            self.users.insert(name.to_vec());
        }
    }

    /// The journal that the site writes, plays or sets aside.
    pub(super) fn journal(&self) -> u64 {
        if self.is_migration {
            return self.site.journal(1);
        }
        let term = match self.site.role {
            Role::Fencing { term, .. } => term,
            _ => self.site.term,
        };
        self.site.journal(term)
    }
}

/// Replaces the file [`STATE`] atomically and durably.
fn replace_file(folder: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let path = folder.join(STATE);
    let next = path.with_extension("new");
    let mut file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&next)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&next, &path)?;
    quorate_stdx::file::sync_folder(folder)
}

pub(super) struct State {
    pub(super) site: Site,
    pub(super) spool: Arc<Spool>,
    pub(super) recording: Option<Arc<Recording>>,
    pub(super) progress: Progress,
    pub(super) problems: Problems,
    /// The last word of the other link, and the number of its open connections to this one.
    pub(super) peer: Option<Standing>,
    pub(super) connections: usize,
    /// The shards that earlier recordings have copied.
    pub(super) copies: u64,
}

#[derive(Default)]
pub(super) struct Problems {
    /// The trouble of the role's work, and that of the connections between the links.
    pub(super) work: Option<String>,
    pub(super) broken: Option<String>,
    /// Why the last batches that arrived are not in the spool.
    pub(super) unstored: Option<String>,
    /// Why the last switch was given up.
    pub(super) abandoned: Option<String>,
}

impl State {
    fn connected_peer(&self) -> Option<&Standing> {
        if self.connections > 0 { self.peer.as_ref() } else { None }
    }

    /// The other link, if it is connected and plays our journal.
    pub(super) fn standby(&self) -> Option<&Standing> {
        self.connected_peer().filter(|peer| peer.site.follows(&self.site))
    }

    /// The problem that begins at this site.
    pub(super) fn own_problem(&self) -> Option<String> {
        let recorded = self.recording.as_ref().and_then(|recording| recording.status().problem);
        self.problems.work.clone().or(self.problems.unstored.clone()).or(recorded)
    }
}

pub(super) struct Link {
    pub(super) options: Serve,
    pub(super) security: Security,
    pub(super) local: Arc<Deployment>,
    /// The deployment of `--from`.
    pub(super) foreign: Option<Arc<Deployment>>,
    pub(super) state: Mutex<State>,
    pub(super) changed: Condvar,
}

impl Link {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Fails while `quorate chaos partition` separates the sites, which it does with a file in `--dir`.
    pub(super) fn require_network(&self) -> Result<()> {
        ensure!(!self.options.dir.join("cut-off").exists(), "quorate chaos has separated the sites");
        Ok(())
    }

    pub(super) fn dial(&self, other: &Address) -> Result<Channel> {
        self.require_network()?;
        self.security.dial(other)
    }

    /// The deployment that is recorded here.
    pub(super) fn source(&self) -> &Arc<Deployment> {
        self.foreign.as_ref().unwrap_or(&self.local)
    }

    /// Changes the state, and wakes all threads that wait for that or for the spool.
    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        let spool = Arc::clone(&state.spool);
        change(&mut state);
        drop(state);
        self.changed.notify_all();
        spool.wake();
    }

    /// Wakes all threads that wait for the state or for the spool.
    pub(super) fn wake(&self) {
        self.change(|_| {});
    }

    /// Waits until the condition holds. Returns false after `limit`.
    pub(super) fn await_until(&self, limit: Duration, holds: impl Fn(&State) -> bool) -> bool {
        self.await_state(limit, |state| holds(state).then_some(())).is_some()
    }

    /// Waits until `look` finds something; `None` after `limit`.
    pub(super) fn await_state<T>(&self, limit: Duration, mut look: impl FnMut(&mut State) -> Option<T>) -> Option<T> {
        let mut state = self.state();
        let deadline = Instant::now() + limit;
        loop {
            let found = look(&mut state);
            if found.is_some() {
                return found;
            }
            let waited = self.changed.wait_until(&mut state, deadline);
            if waited.timed_out() {
                return None;
            }
        }
    }

    pub(super) fn report(&self) -> Report {
        let state = self.state();
        let following = state.peer.as_ref().filter(|peer| peer.site.follows(&state.site));
        let time = following.map_or(state.progress.time, |peer| peer.progress.time);
        let problem = self.problem(&state).or_else(|| self.why_behind(&state, time).map(str::to_owned));
        let recent_copies = state.recording.as_ref().map_or(0, |recording| recording.status().copies);
        Report {
            site: state.site,
            other: self.describe_other(&state),
            time,
            lag_ms: time.map(|time| age(time).as_millis() as u64),
            copies: state.copies + recent_copies,
            journal_bytes: state.spool.index().bytes,
            problem,
        }
    }

    fn describe_other(&self, state: &State) -> String {
        if let Some(address) = &self.options.peer {
            let role = state.connected_peer().map_or("not connected", |peer| peer.site.role.name());
            return format!("{address} ({role})");
        }
        match &self.options.migration.from {
            Some(Seeds(seeds)) => format!("{} (source of a migration)", seeds[0]),
            None => String::new(),
        }
    }

    /// The most urgent problem of this site, of the way between the sites, or of the other site.
    fn problem(&self, state: &State) -> Option<String> {
        let peer = state.connected_peer();
        let is_own_first = self.foreign.is_some() || state.problems.work.is_some() || state.problems.unstored.is_some();
        if !is_own_first && let Some(problem) = between(state, peer) {
            return Some(problem);
        }
        if let Some(problem) = state.own_problem() {
            return Some(problem);
        }
        let problem = peer?.problem.as_ref()?;
        Some(format!("at the other site, {problem}"))
    }

    /// `time` is that of the last whole batch that the standby has played.
    fn why_behind(&self, state: &State, time: Option<UnixMs>) -> Option<&'static str> {
        if matches!(state.site.role, Role::Fencing { .. }) {
            return Some("the other site was promoted, and this one sets its further writes aside");
        }
        let is_migrated = self.foreign.is_some() && state.site.role.leads();
        match time.map(age) {
            None if !is_migrated => Some("the standby has reported no complete state yet"),
            Some(lag) if lag > GRACE => {
                Some("the standby catches up. If the lag grows, the network or the standby is too slow")
            }
            _ => None,
        }
    }
}

/// The problem that lies between the two sites.
fn between(state: &State, peer: Option<&Standing>) -> Option<String> {
    let site = state.site;
    let broken = state.problems.broken.as_deref();
    let text = match peer.map(|peer| peer.site) {
        None if matches!(site.role, Role::Closed { .. }) => {
            "a switch waits for the other link, and this site refuses writes. If the other site is lost, run quorate link promote here"
        }
        None => broken
            .unwrap_or("the other link doesn't connect to this one. Check that it runs, its --peer, and the network"),
        Some(other) if other.role.leads() && site.role.leads() && other.pair != site.pair => {
            "both links have begun as a source. Start one with --standby and an empty --dir"
        }
        Some(other) if other.pair != site.pair && other.pair != 0 && site.pair != 0 => {
            "the source's link has begun anew, so the standby keeps its data. If that link has a wrong --dir, correct it. Otherwise \
             quorate link rejoin at the standby replaces the data"
        }
        Some(other) if other.role == Role::Standby && site.role == Role::Standby => {
            "both links are standbys. Promote one, or start it without --standby"
        }
        Some(_) => broken?,
    };
    Some(text.to_owned())
}
