//! Finds the servers of a deployment from any of them, and keeps knowing which are its primaries.
//!
//! Each address has a thread, so a server that hangs delays no news about another one. The threads also deliver our report.

mod address_file;
mod facts;
mod sentinels;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use parking_lot::{Condvar, Mutex};
pub(crate) use quorate_access::discovery::read_cluster;
use quorate_access::{Connection, Login};
use quorate_client::Reply;
use quorate_journal::picture::Picture;
use quorate_journal::readiness::Memory;
use quorate_journal::{CopyBackoff, Primary, Registration, SourceClock};
use quorate_stdx::{Now, Slots, UnixMs};
use quorate_topology::{Address, Info};

pub(crate) use self::facts::{Facts, branches_in, own_slots, registration_in};
use self::facts::{Observer, Report};
use self::sentinels::SentinelSearch;
use crate::connection::with_certificate_warning;
use crate::process::spawn;
use crate::timing::{GRACE, HEARTBEAT, LastingError, RETRY_PAUSE, SILENCE_LIMIT, now, retry};

/// Its threads end when it is dropped.
pub(crate) struct Deployment {
    pub(crate) login: Login,
    sentinels: SentinelSearch,
    /// The name under which the servers know this backup or link.
    pub(crate) name: String,
    /// Remembers the addresses, for a start at which the seeds are gone.
    address_file: Option<PathBuf>,
    stored_text: Mutex<String>,
    /// `None` until a server has answered.
    clock: Mutex<Option<SourceClock>>,
    /// All recordings of this deployment share it.
    pub(crate) copy_backoff: Mutex<CopyBackoff>,
    picture: Mutex<Picture<Address, Arc<Facts>>>,
    hurry: Arc<Hurry>,
    health: Mutex<Option<Health>>,
}

/// Shortens the pauses of the threads after calls of [`Deployment::refresh_topology_soon`].
#[derive(Default)]
struct Hurry {
    calls: Mutex<Option<Calls>>,
    begun: Condvar,
}

/// A series of calls that are less than a heartbeat apart.
#[derive(Clone, Copy)]
struct Calls {
    first_at: Instant,
    last_at: Instant,
}

impl Hurry {
    /// Waits until the next look at a server is due.
    fn pause(&self) {
        let mut calls = self.calls.lock();
        let pause = match *calls {
            Some(Calls { first_at, last_at }) if last_at.elapsed() < HEARTBEAT => {
                // The pause grows with the length of the trouble.
                let backoff = first_at.elapsed() / 50;
                backoff.clamp(RETRY_PAUSE, HEARTBEAT)
            }
            _ => HEARTBEAT,
        };
        self.begun.wait_for(&mut calls, pause);
    }
}

#[derive(Clone)]
struct Health {
    /// The newest instant that is safe.
    safe_until: UnixMs,
    /// Why there is no newer one; may be empty.
    problem: String,
}

impl Deployment {
    pub(crate) fn watch(
        seeds: &[Address],
        login: &Login,
        master_name: Option<&str>,
        name: &str,
        file: Option<&Path>,
    ) -> Arc<Deployment> {
        let remembered = file.and_then(|file| quorate_config::replace::read(file).ok()).unwrap_or_default();
        let remembered = String::from_utf8_lossy(&remembered).into_owned();
        let picture = Picture::new(now().mono, address_file::parse(seeds, &remembered));
        let addresses = picture.addresses();
        let picture = Mutex::new(picture);
        let name = name.to_owned();
        // A file of the user may have the same name.
        let address_file = if address_file::is_text(&remembered) { file.map(Path::to_owned) } else { None };
        let deployment = Arc::new(Deployment {
            login: login.with_limit(SILENCE_LIMIT),
            sentinels: SentinelSearch::new(master_name),
            name,
            address_file,
            stored_text: Mutex::new(remembered),
            clock: Mutex::default(),
            copy_backoff: Mutex::default(),
            picture,
            hurry: Arc::default(),
            health: Mutex::default(),
        });
        for address in addresses {
            deployment.observe(address);
        }
        deployment
    }

    /// For a command that neither registers at the servers nor remembers their addresses.
    pub(crate) fn watch_anonymously(seeds: &[Address], login: &Login, master_name: Option<&str>) -> Arc<Deployment> {
        Deployment::watch(seeds, login, master_name, "", None)
    }

    /// Waits until all slots have a primary. Fails at once if no server accepts us.
    pub(crate) fn await_primaries(&self) -> Result<Vec<Arc<Facts>>> {
        let started_at = Instant::now();
        retry(GRACE, || {
            let picture = self.picture.lock();
            // A seed of a new cluster is accepted only when the remembered addresses have failed.
            let may_change = picture.knows_cluster() && started_at.elapsed() < SILENCE_LIMIT;
            let refusal = picture.refusal();
            drop(picture);
            match refusal {
                Some(why) if !may_change => Err(LastingError(why).into()),
                _ => {
                    // The first answer of a server begins the search.
                    self.primaries_of_all_slots()?;
                    ensure!(
                        !self.sentinels.is_under_way() || started_at.elapsed() > GRACE / 2,
                        "its Sentinels are still unknown"
                    );
                    self.primaries_of_all_slots()
                }
            }
        })
    }

    /// The primaries that answer. Some may have no slots.
    pub(crate) fn primaries(&self) -> Vec<Arc<Facts>> {
        self.picture.lock().primaries(now().mono).iter().map(|seen| Arc::clone(&seen.details)).collect()
    }

    /// The primaries with slots, if they have all.
    pub(crate) fn primaries_of_all_slots(&self) -> Result<Vec<Arc<Facts>>> {
        let primaries = Vec::from_iter(self.primaries().into_iter().filter(|primary| !primary.slots.is_empty()));
        let served: Slots = primaries.iter().map(|primary| &primary.slots).sum();
        self.require_all_slots(&served)?;
        Ok(primaries)
    }

    /// An error that explains why slots are not `present`, if any are missing.
    pub(crate) fn require_all_slots(&self, present: &Slots) -> Result<()> {
        let missing = Slots::all().without(present);
        let Some((first, last)) = missing.ranges().first().copied() else { return Ok(()) };
        self.refresh_topology_soon();
        let why = self.picture.lock().failure_for_slots(&missing).map(|why| format!(": {why}")).unwrap_or_default();
        if present.is_empty() {
            bail!("no primary answers{why}");
        }
        bail!("no primary serves the slots {first} to {last} alone{why}")
    }

    /// The other primaries in the cluster of this one.
    pub(crate) fn neighbours_of(&self, primary: &Facts) -> Vec<Primary> {
        let Some(cluster) = &primary.cluster else { return Vec::new() };
        let is_member = |other: &Facts| cluster.members.iter().any(|member| other.node_id() == Some(&member.id));
        let others =
            self.servers().into_iter().filter(|it| it.is_primary && it.run_id != primary.run_id && is_member(it));
        others.map(|other| Primary { slots: other.slots.clone(), branches: other.branches.clone() }).collect()
    }

    /// Any other server that claims the slots of a doubted primary comes first.
    pub(crate) fn set_doubted(&self, primary: &Facts, is_doubted: bool) {
        self.picture.lock().set_doubted(&primary.run_id, is_doubted);
    }

    /// The time by the servers' clocks; `None` until one has answered.
    pub(crate) fn now(&self) -> Option<Now> {
        self.clock.lock().map(|clock| clock.read(now()))
    }

    /// The same, but by the clock of this machine until then.
    pub(crate) fn time(&self) -> UnixMs {
        self.now().unwrap_or_else(now).unix
    }

    /// Zero for a time in the future.
    pub(crate) fn age(&self, time: UnixMs) -> Duration {
        Duration::from_millis(u64::try_from(self.time() - time).unwrap_or(0))
    }

    /// All servers with data that answer.
    pub(crate) fn servers(&self) -> Vec<Arc<Facts>> {
        self.picture.lock().servers(now().mono).iter().map(|seen| Arc::clone(&seen.details)).collect()
    }

    pub(crate) fn addresses(&self) -> Vec<Address> {
        self.picture.lock().addresses()
    }

    pub(crate) fn connect(&self, server: &Facts, limit: Duration) -> Result<Connection> {
        Connection::open(&server.address, &self.login)?.with_limit(limit)
    }

    pub(crate) fn memory_of(&self, server: &Facts) -> Result<Memory> {
        let info = Info::read(&self.connect(server, SILENCE_LIMIT)?.call(&["INFO", "memory"])?);
        Ok(Memory {
            address: server.address.to_string(),
            used_bytes: info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict")),
            max_bytes: info.parsed("maxmemory").filter(|max| *max > 0),
        })
    }

    /// Asks the primaries anew.
    pub(crate) fn count_keys(&self) -> Result<u64> {
        let mut count = 0_u64;
        for primary in self.primaries_of_all_slots()? {
            let info = Info::read(&self.connect(&primary, SILENCE_LIMIT)?.call(&["INFO", "keyspace"])?);
            count = count.saturating_add(info.keys());
        }
        Ok(count)
    }

    /// The answers of the Sentinels that we reach.
    pub(crate) fn sentinels(&self) -> Vec<Arc<Facts>> {
        let picture = self.picture.lock();
        let answers = picture.addresses().into_iter().filter_map(|address| picture.answer_of(now().mono, &address));
        answers.map(|seen| Arc::clone(&seen.details)).filter(|facts| facts.watched.is_some()).collect()
    }

    /// Waits until the Sentinels have named the primary anew. A deposed one doesn't know that it is.
    pub(crate) fn confirm_primaries(&self) -> Result<()> {
        let since = Instant::now();
        retry(GRACE, || {
            let sentinels = self.sentinels();
            let why = "no Sentinel confirms the primary. Start one, or restart the link with the primary's address";
            ensure!(!sentinels.is_empty() || !self.picture.lock().knows_sentinel(), LastingError(why.to_owned()));
            if let Some(late) = sentinels.iter().find(|sentinel| sentinel.asked_at < since) {
                self.refresh_topology_soon();
                bail!("the Sentinel {} doesn't answer", late.address);
            }
            self.primaries_of_all_slots().map(drop)
        })
    }

    /// Looks at the servers often for a moment, because a role may be changing.
    pub(crate) fn refresh_topology_soon(&self) {
        let mut calls = self.hurry.calls.lock();
        let now = Instant::now();
        match &mut *calls {
            Some(series) if now - series.last_at < HEARTBEAT => series.last_at = now,
            _ => {
                *calls = Some(Calls { first_at: now, last_at: now });
                self.hurry.begun.notify_all();
            }
        }
    }

    pub(crate) fn report_health(&self, safe_until: UnixMs, problem: Option<&str>) {
        let problem = with_certificate_warning(problem, self.login.tls.as_ref());
        *self.health.lock() = Some(Health { safe_until, problem: problem.unwrap_or_default() });
    }

    pub(crate) fn stop_reporting(&self) {
        *self.health.lock() = None;
    }

    /// Makes the shards expect our reports, as far as they don't.
    pub(crate) fn register(&self, registration: &Registration) -> Result<()> {
        for primary in &self.primaries() {
            let is_registered = primary.registration.as_ref() == Some(registration);
            if primary.has_journal_command && !primary.slots.is_empty() && !is_registered {
                let mut connection = self.connect(primary, SILENCE_LIMIT)?;
                self.register_at(&mut connection, registration)?;
            }
        }
        Ok(())
    }

    pub(crate) fn register_at(&self, primary: &mut Connection, registration: &Registration) -> Result<()> {
        let Registration { kind, term } = registration;
        let term = term.to_string();
        let reply = primary.ask(&["JOURNAL", "REGISTER", &self.name, kind, &term, "DERIVATIONS"])?;
        // Version 0.5.0 lacks the option.
        if reply.error().is_some_and(|error| error.starts_with("ERR wrong number")) {
            primary.call(&["JOURNAL", "REGISTER", &self.name, kind, &term])?;
        } else {
            primary.require_success(reply)?;
        }
        Ok(())
    }

    /// Returns whether a shard has known the name.
    pub(crate) fn forget(&self, name: &str) -> Result<bool> {
        let mut was_known = false;
        retry(GRACE, || {
            self.primaries_of_all_slots()?;
            for primary in &self.primaries() {
                let may_know = primary.registration.is_some() || !primary.slots.is_empty();
                if !primary.has_journal_command || !may_know {
                    continue;
                }
                let reply = self.connect(primary, SILENCE_LIMIT)?.call(&["JOURNAL", "FORGET", name])?;
                was_known |= reply == Reply::Int(1);
            }
            Ok(was_known)
        })
    }

    fn observe(self: &Arc<Self>, address: Address) {
        let deployment: Weak<Deployment> = Arc::downgrade(self);
        let hurry = Arc::clone(&self.hurry);
        spawn(move || {
            let mut observer = None;
            while let Some(deployment) = deployment.upgrade() {
                let is_still_needed = deployment.look(&address, &mut observer);
                // A sleeping thread must not keep the deployment alive.
                drop(deployment);
                if !is_still_needed {
                    break;
                }
                hurry.pause();
            }
        });
    }

    /// Returns whether the address still belongs to the deployment.
    fn look(self: &Arc<Self>, address: &Address, observer: &mut Option<Observer>) -> bool {
        let answer = self.ask(address, observer).map(Facts::into_sighting);
        let mut picture = self.picture.lock();
        let new_addresses = picture.note_answer(now().mono, address, answer.map_err(|error| format!("{error:#}")));
        if let Some(seen) = picture.answer_of(now().mono, address).cloned() {
            self.search_sentinels(&seen.details);
            let is_only_sentinel =
                seen.details.watched.is_some() && seen.known_addresses.len() == 1 && self.sentinels.has_found(address);
            if is_only_sentinel {
                picture.mention(now().mono, address);
            }
        }
        let is_still_needed = picture.retain_if_needed(now().mono, address);
        let text = address_file::to_text(picture.remembered());
        let clocks = Vec::from_iter(picture.servers(now().mono).iter().map(|seen| seen.details.clock));
        if !clocks.is_empty() {
            *self.clock.lock() = Some(SourceClock::median(clocks, now()));
        }
        drop(picture);
        self.remember(text);
        for address in new_addresses {
            self.observe(address);
        }
        is_still_needed
    }

    fn remember(&self, text: String) {
        let Some(file) = &self.address_file else { return };
        // A slow disk must not delay the news about other servers. The next look tries again.
        let Some(mut stored_text) = self.stored_text.try_lock() else { return };
        if *stored_text != text {
            // Without the file, the next start has only the seeds.
            let _ = quorate_config::replace::write(file, text.as_bytes());
            *stored_text = text;
        }
    }

    /// Keeps the connection in `observer` unless it fails.
    fn ask(&self, address: &Address, observer: &mut Option<Observer>) -> Result<Facts> {
        let health = self.health.lock().clone();
        let report = health.map(|health| Report { lag: self.age(health.safe_until), problem: health.problem });
        let mut connected = match observer.take() {
            Some(connected) => connected,
            None => Observer::connect(&self.login, address)?,
        };
        let clock = SourceClock::local(self.now().unwrap_or_else(now));
        let facts = connected.look(&self.login, self.sentinels.master_name().as_deref(), &self.name, report, clock)?;
        *observer = Some(connected);
        Ok(facts)
    }
}
