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
use quorate_stdx::wire;
use quorate_topology::Address;

use super::Serve;
use super::channel::{Channel, Security};
use super::message::{Progress, Report, Servers, Standing};
use crate::deployment::Deployment;
use crate::frame::{MAGIC, seal, strip_magic, unseal};
use crate::recording::Recording;
use crate::spool::Spool;
use crate::timing::{GRACE, age};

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
        let saved = strip_magic(&bytes).and_then(|mut rest| {
            unseal(&mut rest).and_then(|(saved, _)| Saved::decode(saved)).context("it is damaged")
        });
        saved.map(Some).with_context(|| format!("can't use {}. Start with an empty --dir", path.display()))
    }

    pub(super) fn store(&self, folder: &Path) -> Result<()> {
        let mut bytes = MAGIC.to_vec();
        let path = folder.join(STATE);
        let next = folder.join(STATE).with_extension("new");
        seal(&self.encode(), &mut bytes);
        let store = || {
            let mut file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&next)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
            std::fs::rename(&next, &path)?;
            quorate_stdx::file::sync_folder(folder)
        };
        store().with_context(|| format!("can't write {}", path.display()))
    }

    /// The journal that the site writes, plays or sets aside.
    pub(super) fn journal(&self) -> u64 {
        self.site.journal(match self.site.role {
            _ if self.is_migration => 1,
            Role::Fencing { term, .. } => term,
            _ => self.site.term,
        })
    }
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
    /// The other link, if it is connected and plays our journal.
    pub(super) fn standby(&self) -> Option<&Standing> {
        self.peer.as_ref().filter(|peer| self.connections > 0 && peer.site.follows(&self.site))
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
        self.require_network().and_then(|()| self.security.dial(other))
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

    /// Waits until `look` finds something; `None` after `limit`.
    pub(super) fn await_state<T>(&self, limit: Duration, mut look: impl FnMut(&mut State) -> Option<T>) -> Option<T> {
        let mut state = self.state();
        let deadline = Instant::now() + limit;
        loop {
            let found = look(&mut state);
            if found.is_some() || self.changed.wait_until(&mut state, deadline).timed_out() {
                return found;
            }
        }
    }

    pub(super) fn report(&self) -> Report {
        let state = self.state();
        let peer = state.peer.as_ref().filter(|_| state.connections > 0);
        let following = state.peer.as_ref().filter(|peer| peer.site.follows(&state.site));
        let time = following.map_or(state.progress.time, |peer| peer.progress.time);
        let other = match (&self.options.peer, &self.options.migration.from) {
            (Some(address), _) => format!("{address} ({})", peer.map_or("not connected", |peer| peer.site.role.name())),
            (None, from) => from.iter().map(|seeds| format!("{} (source of a migration)", seeds.0[0])).collect(),
        };
        let is_migrated = self.foreign.is_some() && state.site.role.leads();
        let behind = match time.map(age) {
            _ if matches!(state.site.role, Role::Fencing { .. }) => {
                Some("the other site was promoted, and this one sets its further writes aside")
            }
            None if !is_migrated => Some("the standby has reported no complete state yet"),
            Some(lag) if lag > GRACE => {
                Some("the standby catches up. If the lag grows, the network or the standby is too slow")
            }
            _ => None,
        };
        let is_own_first = self.foreign.is_some() || state.problems.work.is_some() || state.problems.unstored.is_some();
        let problem = between(&state, peer).filter(|_| !is_own_first).or_else(|| state.own_problem());
        let theirs = || Some(format!("at the other site, {}", peer?.problem.as_ref()?));
        Report {
            site: state.site,
            other,
            time,
            lag_ms: time.map(|time| age(time).as_millis() as u64),
            copies: state.copies + state.recording.as_ref().map_or(0, |recording| recording.status().copies),
            journal_bytes: state.spool.index().bytes,
            problem: problem.or_else(theirs).or(behind.map(str::to_owned)),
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
