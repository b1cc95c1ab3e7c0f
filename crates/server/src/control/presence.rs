//! Looks for another process with our IDs, for a server or a Sentinel. [`quorate_node::presence`] judges the answers.
//!
//! The first rounds run before the process opens a port or changes its state. A thread of its own runs the later ones.

mod note;
mod probe;
pub mod server;

use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, bail};
use parking_lot::{Condvar, Mutex};
use quorate_advice::Advice;
use quorate_node::presence::{ASKED_MAX, Answer, Doubt, Origin, Presence, Question, Record, Standing};
use quorate_stdx::Addr;

use crate::os::clock::Uptime;
use crate::os::{dial, log, process};
use note::{Note, NoteFile};
pub use probe::Prober;

static SEARCH: OnceLock<Search> = OnceLock::new();

/// The IDs of this process, and the addresses that it knows.
#[derive(Clone, Default)]
pub struct Identity {
    pub ids: Vec<String>,
    /// Our own address, as our files have it.
    pub last_address: Option<Addr>,
    /// The data ports of the peers, the closest first.
    pub peers: Vec<Addr>,
    pub buses: Vec<Addr>,
    pub seeds: Vec<Addr>,
}

struct Search {
    presence: Mutex<Presence>,
    /// Signals that a round may be wanted.
    signal: Condvar,
    /// Addresses from which a message with our ID has come. Our own may be among them.
    suspects: Mutex<Vec<Addr>>,
    clock: Uptime,
    note: NoteFile,
    /// The way from a copy to a process of its own.
    advice: String,
}

/// Returns when this process may run. `note` is the file that keeps the result for later starts.
///
/// # Errors
/// Another process has one of our IDs, or had it at an earlier start. The text is for the operator.
pub fn check(identity: &Identity, prober: Prober, note: &Path, advice: String) -> anyhow::Result<()> {
    let note = NoteFile::new(note, &identity.ids);
    let earlier = note.read();
    let last_address = match &earlier {
        Some(Note::MovedFrom(addr) | Note::CopyOf(addr)) => Some(addr),
        None => identity.last_address.as_ref(),
    };
    let origin = match last_address {
        Some(addr) if prober.is_own(addr) => Origin::Here,
        Some(addr) => Origin::Elsewhere(addr.clone()),
        None => Origin::Unknown,
    };
    let clock = Uptime::start();
    let presence = Mutex::new(Presence::new(rand::random(), origin.clone(), clock.now(), None));
    let search = Search { presence, signal: Condvar::new(), suspects: Mutex::default(), clock, note, advice };
    let search = SEARCH.get_or_init(|| search);
    // A copy that has come to its original's address is a restored backup.
    if let Some(Note::CopyOf(holder)) = &earlier
        && !prober.listens_at(holder)
    {
        bail!(search.refusal_of_copy(holder));
    }
    if let Origin::Elsewhere(addr) = origin {
        log::notice(&format!("This directory has last run at {addr}. Checking that it no longer does"));
        search.note.write(&Note::MovedFrom(addr));
    }
    let prober = Arc::new(prober);
    let mut standing = search.run_round(identity, &prober)?;
    while standing == Standing::Checking {
        search.await_round();
        standing = search.run_round(identity, &prober)?;
    }
    if standing == Standing::Alone {
        log::warning("No peer answers. This process connects to none of their old addresses until one does");
        dial::hold(identity.peers.iter().chain(&identity.buses));
    }
    Ok(())
}

/// Starts the thread for the later rounds, if [`check`] has run. It ends the process if it finds an earlier one with our ID.
///
/// # Errors
/// The operating system has no thread left.
pub fn watch(present: impl Fn() -> (Identity, Prober) + Send + 'static) -> anyhow::Result<()> {
    let Some(search) = SEARCH.get() else { return Ok(()) };
    let run = move || {
        loop {
            search.await_round();
            let (identity, prober) = present();
            if let Err(refusal) = search.run_round(&identity, &Arc::new(prober)) {
                // A shutdown would hand over, and so act under the ID once more.
                log::fatal(&refusal.to_string());
                log::flush();
                process::remove_pid_file();
                std::process::exit(1);
            }
        }
    };
    let thread = std::thread::Builder::new().name("presence".to_owned()).spawn(run);
    thread.map(drop).context("can't start the thread that looks for copies")
}

/// The reply to SYNCSET LOCATE.
///
/// # Errors
/// The error for the client.
pub fn answer(
    text: &[u8],
    own_ids: &[String],
    record: impl FnOnce(&Question) -> Option<Record>,
) -> Result<String, &'static str> {
    let question = std::str::from_utf8(text).ok().and_then(Question::parse).ok_or("ERR invalid request for an ID")?;
    let Some(search) = SEARCH.get() else { return Ok(Answer::STRANGER.to_text()) };
    let record = record(&question);
    let answer = search.presence.lock().on_question(&question, own_ids, record, search.clock.now());
    search.signal.notify_one();
    Ok(answer.to_text())
}

/// A message with our ID names this address as its sender.
pub fn suspect(addr: Addr) {
    let Some(search) = SEARCH.get() else { return };
    let mut suspects = search.suspects.lock();
    if suspects.len() < ASKED_MAX && !suspects.contains(&addr) {
        suspects.push(addr);
        search.presence.lock().want_round();
        search.signal.notify_one();
    }
}

pub fn has_met_copy() -> bool {
    SEARCH.get().is_some_and(|search| search.presence.lock().has_met_copy())
}

impl Search {
    fn await_round(&self) {
        let mut presence = self.presence.lock();
        self.signal.wait_while(&mut presence, |presence| presence.pause().is_none());
        let pause = presence.pause().unwrap_or_default();
        drop(presence);
        std::thread::sleep(pause);
    }

    /// Fails if this process is refused.
    fn run_round(&self, identity: &Identity, prober: &Arc<Prober>) -> anyhow::Result<Standing> {
        let mut peers = self.suspects.lock().clone();
        peers.retain(|addr| !prober.is_own(addr));
        // A copy may announce the address of its original.
        peers.extend(identity.last_address.iter().filter(|addr| addr.host == prober.announced.host).cloned());
        peers.extend(identity.peers.iter().chain(&identity.seeds).cloned());

        let mut presence = self.presence.lock();
        let asked = presence.begin_round(&peers);
        let question = presence.question(identity.ids.clone());
        let limit = presence.round_limit();
        drop(presence);
        let answers = prober.ask_all(asked, &question, limit);

        let mut presence = self.presence.lock();
        let was_member = matches!(presence.standing(), Standing::Member { .. });
        let earlier_doubt = presence.doubt().cloned();
        presence.on_round(&answers, self.clock.now());
        let standing = presence.standing().clone();
        let doubt = presence.doubt().cloned();
        drop(presence);

        match (&standing, &doubt) {
            (Standing::Refused { holder, is_copy: true }, _) => {
                self.note.write(&Note::CopyOf(holder.clone()));
                bail!(self.refusal_of_copy(holder));
            }
            (Standing::Refused { holder, is_copy: false }, _) => bail!(
                "A copy of this directory has taken over its ID at {holder}, so this process takes no part. To return here, stop \
                 that process and start this one again. {}",
                self.advice
            ),
            (Standing::Member { .. }, _) if !was_member => {
                self.note.remove();
                dial::release();
            }
            (Standing::Checking | Standing::Alone, Some(new)) if doubt != earlier_doubt => self.log_doubt(new),
            _ => {}
        }
        Ok(standing)
    }

    fn log_doubt(&self, doubt: &Doubt) {
        let sign = match doubt {
            Doubt::Reached(addr) => format!("a peer still reaches its ID at {addr}"),
            Doubt::Mute(addr) => format!("its former address {addr} still accepts connections"),
            Doubt::PeerWasCopied(addr) => format!("its peer {addr} has just been copied"),
        };
        log::warning(&format!("This process waits, because it may be a copy: {sign}. {}", self.advice));
    }

    fn refusal_of_copy(&self, holder: &Addr) -> String {
        format!(
            "This is a copy of the process at {holder}, so it takes no part. {}. {}",
            Advice::ReplaceOriginal { note: self.note.path().display().to_string() },
            self.advice
        )
    }
}
