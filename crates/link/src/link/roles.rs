//! The thread that does the work of the site's role, and alone changes it. [`Site`] decides what follows from the other link's role.
//!
//! Each step looks at the servers, and does what is missing. So a step can fail at any point, and a restart needs no code of its own.

mod changes;
mod standby;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use anyhow::{Result, ensure};
use crossbeam_channel::{Receiver, Sender};
use quorate_journal::{Origin, Position, Registration, Role, Site};

use self::standby::Standby;
use super::message::{Order, Progress};
use super::state::{Link, Saved};
use super::{fence, set_aside};
use crate::player::Player;
use crate::process::{log, spawn};
use crate::recording::{Options, Recording};
use crate::spool::Spool;
use crate::timing::{CLOSING, GRACE, HEARTBEAT, Lasting, RETRY, SILENCE, pause, retry};

pub(super) struct Request {
    pub(super) order: Order,
    pub(super) reply: Sender<Result<String>>,
}

pub(super) struct Worker {
    link: Arc<Link>,
    saved: Saved,
    player: Player,
    standby: Standby,
    /// When the checks of each second were last done.
    checked: Option<Instant>,
    fence: Option<JoinHandle<()>>,
    late_writes: LateWrites,
}

/// The writes that the old servers have taken after a migration.
#[derive(Default)]
struct LateWrites {
    /// The last batch that was searched for them.
    searched: u64,
    count: u64,
}

impl Worker {
    pub(super) fn new(link: Arc<Link>, saved: Saved) -> Worker {
        let player = Player::new(&link.local);
        Worker {
            player,
            link,
            saved,
            standby: Standby::default(),
            checked: None,
            fence: None,
            late_writes: LateWrites::default(),
        }
    }

    pub(super) fn run(mut self, requests: &Receiver<Request>) {
        let mut failing_since = None;
        while !self.saved.is_ended {
            let spool = self.spool();
            let version = spool.version();
            if let Ok(Request { order, reply }) = requests.try_recv() {
                let result = self.obey(&order);
                // The operator may have stopped waiting.
                let _ = reply.send(result);
                continue;
            }
            match self.step() {
                Ok(()) => {
                    failing_since = None;
                    self.publish_problem(None);
                    spool.wait(version, HEARTBEAT);
                }
                Err(error) => {
                    let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
                    let is_worth_telling = error.is::<Lasting>() || failing_for > SILENCE;
                    self.publish_problem(is_worth_telling.then(|| format!("{error:#}")));
                    pause((failing_for / 20).clamp(RETRY, HEARTBEAT / 2));
                }
            }
        }
        // The process ends with this thread, and the operator still needs the reply.
        pause(HEARTBEAT / 5);
    }

    /// Without a failure of the role's work, a refused catalog is the problem.
    fn publish_problem(&self, failure: Option<String>) {
        let refused = self.standby.refused.as_ref().map(|refusal| refusal.why.clone());
        let problem = failure.or(refused);
        if self.link.state().problems.work != problem {
            self.link.change(|state| state.problems.work = problem);
        }
    }

    fn spool(&self) -> Arc<Spool> {
        Arc::clone(&self.link.state().spool)
    }

    fn save(&mut self, change: impl FnOnce(&mut Saved)) -> Result<()> {
        let mut next = self.saved.clone();
        change(&mut next);
        if next != self.saved {
            next.store(&self.link.options.dir)?;
            self.saved = next;
        }
        Ok(())
    }

    fn take_role(&mut self, role: Role) -> Result<()> {
        self.enter(Site { role, ..self.saved.site })
    }

    /// Stores the next state, and only then shows it to others.
    fn enter(&mut self, site: Site) -> Result<()> {
        let link = Arc::clone(&self.link);
        let mut spool = self.spool();
        let journal = Saved { site, ..self.saved.clone() }.journal();
        let is_new = journal != spool.journal;
        if is_new {
            spool = Spool::open(&link.options.dir, journal, link.options.max_journal)?;
        }
        self.save(|saved| {
            saved.site = site;
            if is_new {
                saved.catalog = None;
            }
        })?;
        log(format_args!("This site is now: {}, in term {}", site.role.name(), site.term));
        let mut ended = None;
        link.change(|state| {
            state.site = site;
            state.spool = spool;
            state.progress = Progress::default();
            state.problems.work = None;
            state.problems.unstored = None;
            let ends_recording = is_new || matches!(site.role, Role::Fencing { .. });
            if ends_recording && let Some(recording) = state.recording.take() {
                state.copies += recording.status().copies;
                ended = Some(recording);
            }
        });
        if let Some(recording) = ended {
            recording.stop();
        }
        self.standby = Standby::default();
        self.checked = None;
        Ok(())
    }

    fn step(&mut self) -> Result<()> {
        let state = self.link.state();
        let peer = state.peer.clone();
        let played = state.progress.played;
        drop(state);
        if let Some(peer) = peer {
            let next = self.saved.site.meet(&peer.site, played);
            if self.saved.site.pair == 0 && next.pair != 0 {
                self.require_nothing_to_lose(&next)?;
            }
            if next != self.saved.site {
                return self.enter(next);
            }
            if peer.site.pair == next.pair && peer.servers != self.saved.others {
                self.save(|saved| saved.others = peer.servers)?;
            }
        }
        let worked = match self.saved.site.role {
            Role::Source if self.saved.is_migration => self.watch_old_source(),
            Role::Source | Role::Closed { .. } => self.lead(),
            Role::Standby => self.follow(),
            Role::Closing => return self.close(),
            Role::Opening => return self.open(),
            Role::Fencing { batch, .. } => return self.set_aside(batch),
            Role::Fenced => Err(Lasting(self.fenced_text()).into()),
        };
        let checked = self.check();
        worked.and(checked)
    }

    /// Repairs what a failover or a restart of a server may have undone.
    fn check(&mut self) -> Result<()> {
        if self.checked.is_some_and(|at| at.elapsed() < HEARTBEAT) {
            return Ok(());
        }
        let site = self.saved.site;
        let link = Arc::clone(&self.link);
        self.fence_other_site();
        match site.role {
            Role::Source => {
                let is_read_only = link.local.primaries().iter().any(|primary| primary.info.flag("journal_read_only"));
                if is_read_only {
                    self.release()?;
                }
            }
            Role::Fenced | Role::Closed { .. } => {
                self.player.refresh()?;
                self.player.close_open_slots(Position::VOID)?;
            }
            Role::Standby => self.player.refresh()?,
            _ => {}
        }
        link.local.register(&site.registration())?;
        for journal in Spool::list(&link.options.dir)? {
            if journal != self.saved.journal() {
                Spool::remove(&link.options.dir, journal)?;
            }
        }
        self.checked = Some(Instant::now());
        Ok(())
    }

    /// Opens the slots that this link has closed. A fence of the other site stays, and so does a restore.
    fn release(&mut self) -> Result<()> {
        let site = self.saved.site;
        let near_terms = site.term.saturating_sub(1)..=site.term + 1;
        let is_ours = |journal| near_terms.clone().any(|term| site.journal(term) == journal);
        self.player.refresh()?;
        self.player.shift(|position| position.filter(|position| !is_ours(position.journal)))?;
        let is_fenced = self.player.positions()?.contains(&Some(Position::VOID));
        let why = "the other site was promoted, and has fenced these servers. Connect the links again";
        ensure!(!is_fenced, Lasting(why.to_owned()));
        Ok(())
    }

    /// After a promotion, it keeps calling the old servers until their link knows.
    fn fence_other_site(&mut self) {
        let site = self.saved.site;
        let link = Arc::clone(&self.link);
        let others = self.saved.others.clone();
        let is_due = site.fences(link.state().peer.as_ref().map(|peer| &peer.site));
        let is_idle = self.fence.as_ref().is_none_or(JoinHandle::is_finished);
        if is_due && is_idle && link.require_network().is_ok() {
            self.fence = Some(spawn(move || fence::close_all(&link.local.access, &others, site.term)));
        }
    }

    /// Starts the recording, unless it runs already.
    fn record(&mut self) -> Arc<Recording> {
        let mut state = self.link.state();
        let site = self.saved.site;
        let skips_copy = site.role == Role::Opening && site.origin == Origin::Switch;
        let is_limited = !matches!(site.role, Role::Fencing { .. });
        let registration = Registration { kind: "link".to_owned(), term: site.term };
        let options = Options { registration, skips_copy, is_limited };
        let spool = Arc::clone(&state.spool);
        let start = || Arc::new(Recording::start(self.link.source(), &spool, options));
        Arc::clone(state.recording.get_or_insert_with(start))
    }

    /// A journal begins only when there is a standby for it.
    fn lead(&mut self) -> Result<()> {
        let spool = self.spool();
        let standby = self.link.state().standby().cloned();
        if standby.is_some() || spool.index().last() > 0 {
            self.record();
        }
        let Some(standby) = standby else { return Ok(()) };
        // A promotion may leave batches unplayed, which must then be set aside here. But they must not block a large copy.
        let is_full = spool.index().bytes > spool.limit / 2;
        let first_kept = if is_full { standby.received.number } else { standby.progress.played.unwrap_or(0) };
        spool.trim(first_kept)
    }

    fn close(&mut self) -> Result<()> {
        let site = self.saved.site;
        let recording = self.record();
        let start = Instant::now();
        let closed = Position { journal: site.journal(site.term + 1), batch: 0 };
        let player = &mut self.player;
        let spool = Arc::clone(&self.link.state().spool);
        let last = retry(CLOSING, || {
            player.refresh()?;
            player.close_open_slots(closed)?;
            player.await_replicas()?;
            let last = recording.cut(CLOSING.saturating_sub(start.elapsed()))?;
            player.refresh()?;
            let positions = player.positions()?;
            ensure!(positions == [Some(closed)], "a shard has failed over, or is being restored");
            spool.sync()?;
            Ok(last)
        });
        let decided = last.and_then(|last| self.take_role(Role::Closed { last }));
        let Err(error) = decided else { return Ok(()) };
        self.take_role(Role::Source)?;
        let released = self.release();
        self.link.change(|state| state.problems.abandoned = Some(format!("{error:#}")));
        released
    }

    fn open(&mut self) -> Result<()> {
        let site = self.saved.site;
        // With this position in the replicas, a failover loses none of the played batches, and `release` repairs the rest.
        self.player.refresh()?;
        self.link.local.register(&site.registration())?;
        let start = Position { journal: site.journal(site.term), batch: 0 };
        self.player.move_closed_slots(start)?;
        self.player.await_replicas()?;
        if site.origin == Origin::Switch {
            self.record().cut(GRACE)?;
            self.spool().sync()?;
        }
        self.player.open_all()?;
        self.take_role(Role::Source)
    }

    fn set_aside(&mut self, after: u64) -> Result<()> {
        // Each primary is closed by itself, because other shards may be gone.
        let local = &self.link.local;
        let term = self.saved.site.term;
        for primary in local.primaries() {
            let _ = fence::close(&local.access, &primary.address, &local.name, term);
        }
        self.player.refresh()?;
        self.player.shift(|_| Some(Position::VOID))?;
        let last = self.record().cut(GRACE)?;
        set_aside::write(&self.spool(), after, last, &self.link.options.dir)?;
        self.take_role(Role::Fenced)
    }

    fn fenced_text(&self) -> String {
        let folder = self.link.options.dir.join(set_aside::FOLDER);
        format!(
            "the servers are fenced, because their standby was promoted. Writes that it lacks are in {}. quorate link rejoin makes \
             them the standby",
            std::path::absolute(&folder).unwrap_or(folder).display()
        )
    }

    /// The source of a migration can't be fenced.
    fn watch_old_source(&mut self) -> Result<()> {
        let Origin::Promotion { batch, .. } = self.saved.site.origin else { return Ok(()) };
        let spool = self.spool();
        self.record();
        let late = &mut self.late_writes;
        for frame in spool.read(late.searched.max(batch), u64::MAX, usize::MAX)? {
            late.count += set_aside::count_writes(&frame)?;
            late.searched = frame.position.batch;
        }

        let remedy = "Stop their clients; quorate link end sets these writes aside";
        ensure!(late.count == 0, Lasting(format!("the old servers have taken writes since the switch. {remedy}")));
        Ok(())
    }
}
