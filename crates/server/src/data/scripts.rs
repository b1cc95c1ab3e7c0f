//! The scripts of the server: the cache that all threads share, and each thread's own interpreter.
//!
//! # How scripts run at the same time
//!
//! A script declares its keys. It locks their slots, like any command, and runs beside others. But it can also use a
//! key that it did not declare, and Redis would run it. So do we, by these rules:
//!
//! 1. *While a script holds slots, it never waits for another one.* So scripts can't deadlock, whatever they do.
//! 2. *Everything a script has done can be taken back.* The old values of changed keys are kept until its end
//!    (`keyspace/undo.rs`). Its effects are gathered, and logged only then. Everything that other clients would see at
//!    once (PUBLISH, events, MONITOR, the statistics) is held back until then.
//! 3. *When a script needs more than it holds*, everything is taken back, and it runs again with exclusive access,
//!    where it can reach everything. Its client notices only the time. "More" means another slot, a command on all keys
//!    or on the server, or changes whose old values take too much memory ([`MOST_UNDO`]). The commands of
//!    queues keep only the elements that they change (`commands/inverse.rs`).
//! 4. *The thread remembers such a script* (a loner), and gives it exclusive access at once from then on. After
//!    `PROBATION` runs that did not need it, the script runs beside others again.
//!
//! Scripts in a transaction run with exclusive access, as the whole transaction does. If a request with exclusive access may meet
//! a locked slot or another shard, it keeps an undo too (`request/trial.rs`).
//!
//! # The cache
//!
//! All threads share the sources. Each thread compiles a script when it runs it for the first time. SCRIPT FLUSH
//! empties the shared cache and increments its epoch. A thread whose interpreter has an older epoch drops everything it
//! has compiled before it looks a script up. Scripts that the cache has evicted are dropped when the thread has
//! compiled some more.

pub mod cache;
pub mod functions;
pub mod script_flags;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, RecursiveRwLock};
use quorate_commands::CommandError;
use quorate_keyspace::Exclusive;
use quorate_scripting::{
    Call, Engine, Flags, Functions, Held, Host, LibraryError, LoadError, Options, Outcome, ScriptId,
};

use crate::data::clients::sessions::{Everyone, SessionMut, StillBusy};
use crate::data::memory::{Memory, Meter};
use crate::data::push::trackers::Trackers;
use crate::data::scripts::cache::{Cache, Retention, Usage};
use crate::data::scripts::functions::{Found, Libraries, LibrarySet, LoadDeadline};
use crate::data::state::Data;
use crate::data::stats::slowlog::Sender;

/// Most old values to keep for a script, roughly, in bytes.
pub const MOST_UNDO: usize = 32 << 10;
/// Runs with exclusive access that did not need it, after which a script runs beside others again.
const PROBATION: u8 = 32;
/// A thread looks for evicted scripts whenever it has compiled this many.
const SWEEP: usize = 64;

/// The error for commands that have to wait for a busy script.
const BUSY: CommandError =
    CommandError::text("BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.");
/// The error for commands that have to wait for a busy function.
const BUSY_FUNCTION: CommandError =
    CommandError::text("BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.");

/// The scripts of the server, and those that run now.
#[derive(Default)]
pub struct Scripts {
    pub cache: Cache,
    epoch: AtomicU64,
    runs: Mutex<Vec<Arc<Run>>>,
    /// Number of scripts that have run for longer than `busy-reply-threshold`.
    busy: Arc<RecursiveRwLock<usize>>,
    /// Whether `busy` is above 0, for a cheap check.
    any_busy: AtomicBool,
}

impl Scripts {
    pub fn source(&self, id: &ScriptId) -> Option<Arc<[u8]>> {
        self.cache.get(id).map(|cached| cached.source)
    }

    pub fn exists(&self, id: &ScriptId) -> bool {
        self.cache.get(id).is_some()
    }

    /// Adds the script of an EVAL that runs elsewhere. One that does not compile can't be run by its name.
    pub fn remember(&self, source: &[u8]) {
        self.cache.add(ScriptId::of(source), source, Retention::Evictable);
    }

    /// Empties the cache (SCRIPT FLUSH).
    pub fn flush(&self) {
        self.cache.clear();
        self.epoch.fetch_add(1, Ordering::Release);
    }

    /// Bytes that all threads' interpreters of scripts hold.
    pub fn vm_bytes(&self) -> u64 {
        self.runs.lock().iter().map(|run| run.vm_bytes.load(Ordering::Relaxed)).sum()
    }

    /// Bytes that all threads' interpreters of functions hold.
    pub fn function_vm_bytes(&self) -> u64 {
        self.runs.lock().iter().map(|run| run.function_vm_bytes.load(Ordering::Relaxed)).sum()
    }

    /// Bytes that become free when the current scripts and functions end.
    pub fn passing_bytes(&self) -> u64 {
        self.runs.lock().iter().map(|run| run.going.load(Ordering::Acquire).max(run.passing()) as u64).sum()
    }

    /// The error for a client that has to wait for a busy script.
    pub fn busy_error(&self) -> CommandError {
        let functions_only = {
            let runs = self.runs.lock();
            let mut busy = runs.iter().filter_map(|run| run.busy.lock().as_ref().map(|busy| busy.kind)).peekable();
            busy.peek().is_some() && busy.all(|kind| kind == Kind::Function)
        };
        if functions_only { BUSY_FUNCTION } else { BUSY }
    }

    /// The busy function that has run for longest; `None` if no function is busy.
    pub fn busy_function(&self) -> Option<BusyScript> {
        self.busy_scripts().into_iter().find(|busy| busy.kind == Kind::Function)
    }

    /// The busy scripts and functions, the oldest first.
    pub fn busy_scripts(&self) -> Vec<BusyScript> {
        let mut all = Vec::from_iter(self.runs.lock().iter().filter_map(|run| run.busy.lock().clone()));
        all.sort_by_key(|busy| busy.since);
        all
    }

    /// Whether any script is busy.
    pub fn is_busy(&self) -> bool {
        self.any_busy.load(Ordering::Relaxed)
    }

    /// Returns a guard if a script is busy. While the guard lives, the script stays busy.
    pub fn while_busy(&self) -> Option<StillBusy> {
        // SAFETY: only `Busy` changes the number, and it lives within the run of its script.
        unsafe { StillBusy::of(&self.busy) }
    }

    /// All sessions, for a command with exclusive access, which may be part of a busy script.
    pub fn everyone<'s, 'b>(
        &'s self,
        own: &'s mut SessionMut<'_>,
        exclusive: &'s mut Exclusive<'b>,
    ) -> Everyone<'s, 'b> {
        // SAFETY: `while_busy` passes the same lock.
        unsafe { own.everyone(exclusive, &self.busy) }
    }

    /// Ends all running scripts once they are overdue, even those that have written, because the server shuts down.
    pub fn end_all(&self) {
        for run in &*self.runs.lock() {
            let ended = |state| (state != State::IDLE).then_some(State::ENDED);
            // A thread that runs no script stays idle.
            let _ = run.state.try_update(Ordering::AcqRel, Ordering::Acquire, ended);
        }
    }

    /// Ends all running scripts, or all running functions, that have not written yet.
    pub fn kill(&self, kind: Kind) -> Kill {
        let mut killed = false;
        let mut spared = false;
        let mut others = false;
        for run in &*self.runs.lock() {
            if run.kind() != kind {
                others |= run.state.load(Ordering::Acquire) != State::IDLE;
                continue;
            }
            match run.state.compare_exchange(State::RUNS, State::KILLED, Ordering::AcqRel, Ordering::Acquire) {
                Ok(_) | Err(State::KILLED) => killed = true,
                Err(State::WROTE) => spared = true,
                Err(_) => {}
            }
        }
        match (killed, spared) {
            (true, _) => Kill::Done,
            (false, true) => Kill::Unkillable,
            (false, false) if others && self.is_busy() => Kill::OtherKind,
            (false, false) => Kill::NoneRuns,
        }
    }
}

/// The result of SCRIPT KILL or FUNCTION KILL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kill {
    /// At least one script ends.
    Done,
    /// The running scripts have already written.
    Unkillable,
    NoneRuns,
    /// Only the other kind is running: a function for SCRIPT KILL, a script for FUNCTION KILL.
    OtherKind,
}

/// Tells apart the targets of SCRIPT KILL and of FUNCTION KILL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Kind {
    /// A script (EVAL).
    #[default]
    Script,
    /// A function of a library (FCALL).
    Function,
}

/// A busy script, for FUNCTION STATS and SLOWLOG RUNNING.
#[derive(Debug, Clone)]
pub struct BusyScript {
    pub kind: Kind,
    /// The function's name.
    pub name: Vec<u8>,
    /// The command that called it.
    pub words: Vec<Vec<u8>>,
    pub since: Instant,
    pub sender: Sender,
}

/// The values of `Run::state`.
struct State;

impl State {
    const IDLE: u8 = 0;
    const RUNS: u8 = 1;
    const WROTE: u8 = 2;
    const KILLED: u8 = 3;
    const ENDED: u8 = 4;
}

/// The current script of a thread, as other threads see it.
#[derive(Default)]
pub struct Run {
    state: AtomicU8,
    is_function: AtomicBool,
    vm_bytes: AtomicU64,
    function_vm_bytes: AtomicU64,
    /// Bytes that the Lua state of scripts holds now.
    held: Held,
    held_by_functions: Held,
    /// Bytes that are being freed now. They may still count as in use for a moment.
    going: AtomicUsize,
    busy: Mutex<Option<BusyScript>>,
}

impl Run {
    /// Marks the start of a script.
    pub fn begin(&self, kind: Kind) {
        self.is_function.store(kind == Kind::Function, Ordering::Relaxed);
        self.state.store(State::RUNS, Ordering::Release);
    }

    /// Marks its end.
    pub fn end(&self) {
        self.state.store(State::IDLE, Ordering::Release);
    }

    /// Bytes that become free when it ends.
    fn passing(&self) -> usize {
        self.held.passing() + self.held_by_functions.passing()
    }

    /// The kind of the current script, or of the last one.
    pub fn kind(&self) -> Kind {
        if self.is_function.load(Ordering::Relaxed) { Kind::Function } else { Kind::Script }
    }

    /// Whether SCRIPT KILL or FUNCTION KILL has ended it.
    pub fn is_killed(&self) -> bool {
        self.state.load(Ordering::Acquire) == State::KILLED
    }

    /// Whether it has to end because the server shuts down.
    pub fn is_ended(&self) -> bool {
        self.state.load(Ordering::Acquire) == State::ENDED
    }

    /// Marks that the script is about to write, so that it can't be killed any more. Returns false if it has been
    /// killed.
    pub fn may_write(&self) -> bool {
        let change = self.state.compare_exchange(State::RUNS, State::WROTE, Ordering::AcqRel, Ordering::Acquire);
        matches!(change, Ok(_) | Err(State::WROTE | State::ENDED))
    }
}

/// Marks a script as busy until it is dropped: see `net.rs`.
pub struct Busy {
    data: Arc<Data>,
    run: Arc<Run>,
}

impl Busy {
    /// From now on, clients that have to wait for the script get -BUSY.
    pub fn begin(data: Arc<Data>, run: Arc<Run>, what: BusyScript) -> Busy {
        *run.busy.lock() = Some(what);
        *data.scripts.busy.write() += 1;
        data.scripts.any_busy.store(true, Ordering::Relaxed);
        Busy { data, run }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        *self.run.busy.lock() = None;
        let mut busy = self.data.scripts.busy.write();
        *busy -= 1;
        self.data.scripts.any_busy.store(*busy > 0, Ordering::Relaxed);
    }
}

pub enum Program {
    /// A script, by the hash of its source.
    Script(ScriptId),
    Function(Found),
}

impl Program {
    /// The ID under which a thread remembers whether it needs exclusive access.
    pub fn id(&self) -> ScriptId {
        match self {
            Program::Script(id) => *id,
            Program::Function(found) => found.id,
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Program::Script(_) => Kind::Script,
            Program::Function(_) => Kind::Function,
        }
    }
}

pub struct Interpreter {
    /// The Lua state of scripts.
    pub engine: Engine,
    /// The options for the Lua state of functions.
    options: Options,
    /// The Lua state of functions; made at the first call of one.
    functions: Option<Functions>,
    /// The function libraries, as this thread last saw them.
    library_set: Arc<LibrarySet>,
    library_set_epoch: u64,
    /// The current script, shared with other threads.
    pub run: Arc<Run>,
    epoch: u64,
    /// The scripts that `engine` has compiled, with their state in the cache.
    compiled: HashMap<ScriptId, Arc<Usage>, foldhash::fast::RandomState>,
    /// Number of scripts compiled since the last search for evicted ones.
    unswept: usize,
    /// Scripts that need exclusive access, each with the number of its runs that did not.
    loners: HashMap<ScriptId, u8>,
}

impl Interpreter {
    pub fn new(scripts: &Scripts, options: Options) -> Interpreter {
        let run = Arc::<Run>::default();
        scripts.runs.lock().push(Arc::clone(&run));
        Interpreter {
            engine: Engine::new(Options { held: run.held.clone(), ..options.clone() }),
            options: Options { held: run.held_by_functions.clone(), ..options },
            functions: None,
            library_set: Arc::default(),
            library_set_epoch: 0,
            run,
            epoch: scripts.epoch.load(Ordering::Acquire),
            compiled: HashMap::default(),
            unswept: 0,
            loners: HashMap::new(),
        }
    }

    /// Begins with new Lua states if `redis.REDIS_VERSION` has changed, because their globals are read-only.
    #[inline]
    pub fn follow_version(&mut self, version: [u8; 3]) {
        if version != self.options.version {
            self.options.version = version;
            self.engine = Engine::new(Options { held: self.run.held.clone(), ..self.options.clone() });
            self.compiled = HashMap::default();
            self.functions = None;
        }
    }

    fn follow(&mut self, scripts: &Scripts) {
        let epoch = scripts.epoch.load(Ordering::Acquire);
        if epoch != self.epoch {
            self.epoch = epoch;
            self.engine.flush();
            self.compiled = HashMap::default();
            self.loners = HashMap::new();
        }
    }

    /// Compiles `source` and adds it to the shared cache.
    pub fn load(&mut self, scripts: &Scripts, source: &[u8], retention: Retention) -> Result<ScriptId, LoadError> {
        self.follow(scripts);
        let id = self.engine.load(source)?;
        if retention == Retention::Pinned || !self.use_compiled(scripts, &id) {
            self.note_compiled(id, scripts.cache.add(id, source, retention));
        }
        Ok(id)
    }

    /// Prepares the script with this hash for running. Returns false if the cache doesn't have it.
    pub fn find(&mut self, scripts: &Scripts, id: &ScriptId) -> bool {
        self.follow(scripts);
        if self.use_compiled(scripts, id) {
            return true;
        }
        // Another thread has already compiled it without an error.
        let Some(cache::Cached { source, usage }) = scripts.cache.get(id) else {
            return false;
        };
        if self.engine.load(&source).is_err() {
            return false;
        }
        scripts.cache.touch(&usage);
        self.note_compiled(*id, usage);
        true
    }

    /// Records a use of a script. Returns false unless this thread has compiled it and the cache still has it.
    fn use_compiled(&self, scripts: &Scripts, id: &ScriptId) -> bool {
        let usage = self.compiled.get(id).filter(|usage| !usage.is_evicted());
        usage.inspect(|usage| scripts.cache.touch(usage)).is_some()
    }

    /// Records a script that `engine` has compiled, and now and then drops others that the cache has evicted.
    fn note_compiled(&mut self, id: ScriptId, usage: Arc<Usage>) {
        self.unswept += usize::from(self.compiled.insert(id, usage).is_none());
        // With many pinned scripts the search is rarer, so that its cost stays proportional.
        if self.unswept >= SWEEP.max(self.compiled.len() / 8) {
            self.unswept = 0;
            for (evicted, _) in self.compiled.extract_if(|other, usage| *other != id && usage.is_evicted()) {
                self.engine.remove(&evicted);
                self.loners.remove(&evicted);
            }
        }
    }

    /// Finds a function by name, ignoring case.
    pub fn find_function(&mut self, libraries: &Libraries, name: &[u8]) -> Option<Found> {
        let epoch = libraries.epoch();
        if epoch != self.library_set_epoch {
            // Read the epoch first. If the set is newer than the epoch, it is only taken again next time.
            self.library_set_epoch = epoch;
            self.library_set = libraries.library_set();
            self.functions = None;
        }
        self.library_set.find(name).cloned()
    }

    /// Compiles a function's library, unless that was done before.
    pub fn make_ready(&mut self, found: &Found) -> Result<(), LibraryError> {
        let functions = self.functions.get_or_insert_with(|| {
            // Loading a library must not restart the sequence of random numbers.
            Functions::new(Options { seed: rand::random(), ..self.options.clone() })
        });
        if !functions.has(&found.library.name) {
            functions.load(&found.library.source, &mut LoadDeadline::start())?;
        }
        Ok(())
    }

    /// The flags that a script or function declares; `None` if a script declares none.
    pub fn declared(&self, program: &Program) -> Option<Flags> {
        match program {
            Program::Script(id) => self.engine.flags(id).flatten(),
            Program::Function(found) => Some(found.function().flags),
        }
    }

    /// Runs a script or a function that has been prepared.
    pub fn execute(&mut self, program: &Program, call: &Call<'_>, host: &mut dyn Host, reply: &mut Vec<u8>) -> Outcome {
        let end = match program {
            Program::Script(id) => self.engine.eval(id, call, host, reply),
            Program::Function(found) => {
                let functions = self.functions.as_mut().expect("the caller has made it ready");
                functions.call(&found.library.name, &found.function().name, call, host, reply)
            }
        };
        end.expect("the caller has found it")
    }

    /// Ends the run, and makes the freed memory count as free for all threads.
    pub fn end(&mut self, memory: &Memory, meter: &mut Meter, trackers: &Trackers) {
        self.run.going.store(self.run.passing(), Ordering::Relaxed);
        if self.engine.tidy() | self.functions.as_mut().is_some_and(Functions::tidy) {
            // A sample taken while the script ran may include this memory.
            meter.tell(memory);
            memory.sample(trackers);
        }
        // Publishes the lower figure of used memory. With the old one, another thread would evict keys.
        self.run.going.store(0, Ordering::Release);
        self.run.vm_bytes.store(self.engine.vm_memory() as u64, Ordering::Relaxed);
        let functions = self.functions.as_ref().map_or(0, Functions::vm_memory);
        self.run.function_vm_bytes.store(functions as u64, Ordering::Relaxed);
        self.run.end();
    }

    /// Whether the script needs exclusive access, by its earlier runs.
    pub fn is_loner(&self, id: &ScriptId) -> bool {
        !self.loners.is_empty() && self.loners.contains_key(id)
    }

    /// Records that the script needs exclusive access.
    pub fn note_loner(&mut self, id: ScriptId) {
        self.loners.insert(id, 0);
    }

    /// Records that a run with exclusive access did not need it.
    pub fn note_harmless(&mut self, id: &ScriptId) {
        if let Some(runs) = self.loners.get_mut(id) {
            *runs += 1;
            if *runs >= PROBATION {
                self.loners.remove(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_one_thread_loads_is_found_by_all_until_it_is_flushed() {
        let scripts = Scripts::default();
        let mut one = Interpreter::new(&scripts, Options::default());
        let mut other = Interpreter::new(&scripts, Options::default());
        let id = one.load(&scripts, b"return 1", Retention::Evictable).unwrap();
        assert!(scripts.exists(&id) && other.find(&scripts, &id));
        scripts.flush();
        assert!(!one.find(&scripts, &id) && !other.find(&scripts, &id));
        assert_eq!(one.load(&scripts, b"return 1", Retention::Evictable), Ok(id));
        assert!(other.find(&scripts, &id));
        assert_eq!(scripts.cache.count(), 1);
    }

    #[test]
    fn a_thread_drops_the_scripts_that_the_cache_has_evicted() {
        let scripts = Scripts::default();
        let mut interpreter = Interpreter::new(&scripts, Options::default());
        let mut load = |number| interpreter.load(&scripts, format!("return {number}").as_bytes(), Retention::Evictable);
        let ids: Vec<ScriptId> = (0..2000).map(|number| load(number).unwrap()).collect();
        assert!(interpreter.engine.len() < 2 * cache::EVALUATED_MAX, "{}", interpreter.engine.len());
        assert!(!interpreter.find(&scripts, &ids[1499]) && interpreter.find(&scripts, &ids[1500]));
    }

    #[test]
    fn what_has_written_is_not_killed_and_what_was_killed_does_not_write() {
        let scripts = Scripts::default();
        assert_eq!(scripts.kill(Kind::Script), Kill::NoneRuns);
        let run = Interpreter::new(&scripts, Options::default()).run;
        run.begin(Kind::Script);
        assert!(run.may_write() && run.may_write());
        assert_eq!(scripts.kill(Kind::Script), Kill::Unkillable);
        assert!(!run.is_killed());
        run.begin(Kind::Script);
        assert_eq!(scripts.kill(Kind::Script), Kill::Done);
        assert!(run.is_killed() && !run.may_write());
        run.end();
        assert_eq!(scripts.kill(Kind::Script), Kill::NoneRuns);
    }

    #[test]
    fn a_loner_is_trusted_again_after_its_probation() {
        let scripts = Scripts::default();
        let mut interpreter = Interpreter::new(&scripts, Options::default());
        let id = ScriptId::of(b"x");
        interpreter.note_loner(id);
        for _ in 0..PROBATION {
            assert!(interpreter.is_loner(&id));
            interpreter.note_harmless(&id);
        }
        assert!(!interpreter.is_loner(&id));
    }
}
