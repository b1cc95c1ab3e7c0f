//! Finds the servers of a deployment from any of them, and keeps knowing which are its primaries.
//!
//! Each address has a thread, so a server that hangs delays no news about another one. The threads also deliver our report.

mod facts;
mod picture;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use parking_lot::{Condvar, Mutex};
use quorate_client::Reply;
use quorate_journal::Registration;
use quorate_stdx::{Slots, UnixMs};
use quorate_topology::Address;

use self::facts::Observer;
pub(crate) use self::facts::{Facts, own_slots, read_cluster};
use self::picture::Picture;
use crate::connection::{Access, Connection};
use crate::process::spawn;
use crate::timing::{GRACE, HEARTBEAT, Lasting, RETRY, SILENCE, age, retry};
use crate::units::Seeds;

/// Its threads end when it is dropped.
pub(crate) struct Deployment {
    pub(crate) access: Access,
    /// The name under which the servers know this backup or link.
    pub(crate) name: String,
    /// Remembers the addresses, for a start at which the seeds are gone.
    file: Option<PathBuf>,
    picture: Mutex<Picture>,
    /// The first and the last of the present calls of [`Deployment::hurry`].
    hurried: Arc<(Mutex<Option<Span>>, Condvar)>,
    /// The newest instant that is safe, and why there is no newer one.
    report: Mutex<Option<(UnixMs, String)>>,
}

type Span = (Instant, Instant);

impl Deployment {
    pub(crate) fn watch(seeds: &Seeds, access: Access, name: &str, file: Option<&Path>) -> Arc<Deployment> {
        let remembered = file.and_then(|file| quorate_config::replace::read(file).ok()).unwrap_or_default();
        let picture = Picture::new(&seeds.0, &String::from_utf8_lossy(&remembered));
        let addresses = picture.addresses();
        let picture = Mutex::new(picture);
        let name = name.to_owned();
        let file = file.map(Path::to_owned);
        let deployment =
            Arc::new(Deployment { access, name, file, picture, hurried: Arc::default(), report: Mutex::default() });
        for address in addresses {
            deployment.observe(address);
        }
        deployment
    }

    /// Waits until all slots have a primary. Fails at once if no server accepts us.
    pub(crate) fn await_primaries(&self) -> Result<Vec<Arc<Facts>>> {
        retry(GRACE, || {
            let refusal = self.picture.lock().refusal();
            refusal.map_or_else(|| self.all_primaries(), |why| Err(Lasting(why).into()))
        })
    }

    /// The primaries that answer. Some may have no slots.
    pub(crate) fn primaries(&self) -> Vec<Arc<Facts>> {
        self.picture.lock().primaries()
    }

    /// The primaries with slots, if they have all.
    pub(crate) fn all_primaries(&self) -> Result<Vec<Arc<Facts>>> {
        let primaries = Vec::from_iter(self.primaries().into_iter().filter(|primary| !primary.slots.is_empty()));
        self.require_all(&primaries.iter().map(|primary| &primary.slots).sum())?;
        Ok(primaries)
    }

    /// An error that explains why slots are not `present`, if any are missing.
    pub(crate) fn require_all(&self, present: &Slots) -> Result<()> {
        let missing = Slots::all().without(present);
        let Some((first, last)) = missing.ranges().first().copied() else { return Ok(()) };
        self.hurry();
        let why = self.picture.lock().failure(&missing).map(|why| format!(": {why}")).unwrap_or_default();
        match present.is_empty() {
            true => bail!("no primary answers{why}"),
            false => bail!("no primary serves the slots {first} to {last} alone{why}"),
        }
    }

    /// All servers with data that answer.
    pub(crate) fn servers(&self) -> Vec<Arc<Facts>> {
        self.picture.lock().servers()
    }

    pub(crate) fn addresses(&self) -> Vec<Address> {
        self.picture.lock().addresses()
    }

    pub(crate) fn connect(&self, server: &Facts, limit: Duration) -> Result<Connection> {
        self.access.connect(&server.address, limit)
    }

    /// Looks at the servers often for a moment, because a role may be changing.
    pub(crate) fn hurry(&self) {
        let mut hurried = self.hurried.0.lock();
        let now = Instant::now();
        let first = hurried.filter(|(_, last)| now - *last < HEARTBEAT).map(|(first, _)| first);
        *hurried = Some((first.unwrap_or(now), now));
        if first.is_none() {
            self.hurried.1.notify_all();
        }
    }

    pub(crate) fn report(&self, safe: UnixMs, problem: Option<&str>) {
        *self.report.lock() = Some((safe, problem.unwrap_or_default().to_owned()));
    }

    /// Makes the shards expect our reports, as far as they don't.
    pub(crate) fn register(&self, registration: &Registration) -> Result<()> {
        let lacks = |primary: &&Arc<Facts>| {
            primary.is_ours && !primary.slots.is_empty() && primary.registration.as_ref() != Some(registration)
        };
        for primary in self.primaries().iter().filter(lacks) {
            self.register_at(&mut self.connect(primary, SILENCE)?, registration)?;
        }
        Ok(())
    }

    pub(crate) fn register_at(&self, primary: &mut Connection, registration: &Registration) -> Result<()> {
        let Registration { kind, term } = registration;
        primary.call(&["JOURNAL", "REGISTER", &self.name, kind, &term.to_string()]).map(drop)
    }

    /// Returns whether a shard has known the name.
    pub(crate) fn forget(&self, name: &str) -> Result<bool> {
        let mut was_known = false;
        retry(GRACE, || {
            self.all_primaries()?;
            let may_know = |primary: &&Arc<Facts>| {
                primary.is_ours && (primary.registration.is_some() || !primary.slots.is_empty())
            };
            for primary in self.primaries().iter().filter(may_know) {
                was_known |= self.connect(primary, SILENCE)?.call(&["JOURNAL", "FORGET", name])? == Reply::Int(1);
            }
            Ok(was_known)
        })
    }

    fn observe(self: &Arc<Self>, address: Address) {
        let deployment: Weak<Deployment> = Arc::downgrade(self);
        let hurried = Arc::clone(&self.hurried);
        spawn(move || {
            let mut observer = None;
            while deployment.upgrade().is_some_and(|deployment| deployment.look(&address, &mut observer)) {
                let mut span = hurried.0.lock();
                let hurry = span.filter(|(_, last)| last.elapsed() < HEARTBEAT);
                let pause = hurry.map_or(HEARTBEAT, |(first, _)| (first.elapsed() / 50).clamp(RETRY, HEARTBEAT));
                hurried.1.wait_for(&mut span, pause);
            }
        });
    }

    /// Returns whether the address still belongs to the deployment.
    fn look(self: &Arc<Self>, address: &Address, observer: &mut Option<Observer>) -> bool {
        let report = self.report.lock().clone().map(|(safe, problem)| (age(safe), problem));
        let connected = observer.take().map_or_else(|| Observer::connect(&self.access, address), Ok);
        let facts = connected.and_then(|mut connected| {
            let facts = connected.look(&self.access, &self.name, report)?;
            *observer = Some(connected);
            Ok(facts)
        });
        let mut picture = self.picture.lock();
        let new = picture.note(address, facts.map_err(|error| format!("{error:#}")));
        let stays = picture.keeps(address);
        let text = picture.to_text();
        drop(picture);
        if let Some(file) = self.file.as_ref().filter(|_| !new.is_empty() || !stays) {
            // Without the file, the next start has only the seeds.
            let _ = quorate_config::replace::write(file, text.as_bytes());
        }
        for address in new {
            self.observe(address);
        }
        stays
    }
}
