//! The function libraries of the server: one store for all threads. Snapshots save it, and replicas copy it.
//!
//! A set of libraries (`LibrarySet`) never changes. Each change makes a new set and increments the store's epoch. A thread
//! keeps the set that it saw last. When the epoch has changed, it takes the new set and makes a new interpreter. Only a
//! thread that has exclusive access or loads a snapshot changes the libraries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_config::Config;
use quorate_resp::Protocol;
use quorate_scripting::{
    Function, Functions, Host, InvalidRequest, Library, LibraryError, LogLevel, Options, Replicate, ScriptId, Stop,
};
use rpds::RedBlackTreeMapSync;
use smallvec::SmallVec;

use crate::os::log;

/// How long a library's code may run while it is loaded.
const LOADING_TIME: Duration = Duration::from_millis(500);

/// A set of libraries, with an index of their functions. A clone takes constant time.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct LibrarySet {
    libraries: RedBlackTreeMapSync<Arc<[u8]>, Arc<Library>>,
    /// Keyed by name in lower case, because FCALL ignores case.
    functions: RedBlackTreeMapSync<SmallVec<u8, 32>, Found>,
}

/// The key of a function in `LibrarySet::functions`.
fn lower(name: &[u8]) -> SmallVec<u8, 32> {
    let mut name = SmallVec::from(name);
    name.make_ascii_lowercase();
    name
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub library: Arc<Library>,
    index: usize,
    /// The ID under which a thread remembers whether it needs exclusive access.
    pub id: ScriptId,
}

impl Found {
    pub fn function(&self) -> &Function {
        &self.library.functions[self.index]
    }
}

/// The reason why a library can't be added.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Taken {
    /// There is a library of that name.
    #[error("Library '{0}' already exists")]
    Library(String),
    /// Another library has a function of that name.
    #[error("Function {0} already exists")]
    Function(String),
}

impl LibrarySet {
    /// Adds a library. If `replaces`, it may take the place of one with the same name. An error changes nothing.
    pub fn add(&mut self, library: Library, replaces: bool) -> Result<(), Taken> {
        let shown = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        if !replaces && self.libraries.get(library.name.as_slice()).is_some() {
            return Err(Taken::Library(shown(&library.name)));
        }
        for function in &library.functions {
            if self.functions.get(&lower(&function.name)).is_some_and(|found| found.library.name != library.name) {
                return Err(Taken::Function(shown(&function.name)));
            }
        }
        self.remove(&library.name);
        let library = Arc::new(library);
        for (index, function) in library.functions.iter().enumerate() {
            let found = Found { library: Arc::clone(&library), index, id: ScriptId::of(&function.name) };
            self.functions.insert_mut(lower(&function.name), found);
        }
        self.libraries.insert_mut(library.name.as_slice().into(), library);
        Ok(())
    }

    /// Removes a library. Returns false if there is none of that name.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(library) = self.libraries.get(name).cloned() else { return false };
        self.libraries.remove_mut(name);
        for function in &library.functions {
            self.functions.remove_mut(&lower(&function.name));
        }
        true
    }

    /// Finds a function by name, ignoring case.
    pub fn find(&self, function: &[u8]) -> Option<&Found> {
        self.functions.get(&lower(function))
    }

    /// Whether the set has this library, with the same source.
    pub fn has(&self, library: &Arc<Library>) -> bool {
        self.libraries.get(library.name.as_slice()) == Some(library)
    }

    /// All libraries, sorted by name.
    pub fn libraries(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.libraries.values()
    }

    /// Number of functions.
    pub fn functions(&self) -> usize {
        self.functions.size()
    }

    /// Bytes of all libraries' sources.
    pub fn bytes(&self) -> u64 {
        self.libraries().map(|library| library.source.len() as u64).sum()
    }
}

/// The current set of libraries, shared by all threads.
#[derive(Default)]
pub struct Libraries {
    library_set: Mutex<Arc<LibrarySet>>,
    epoch: AtomicU64,
}

impl Libraries {
    pub fn library_set(&self) -> Arc<LibrarySet> {
        Arc::clone(&self.library_set.lock())
    }

    /// Replaces the current set.
    pub fn set(&self, library_set: LibrarySet) {
        *self.library_set.lock() = Arc::new(library_set);
        self.epoch.fetch_add(1, Ordering::Release);
    }

    pub fn flush(&self) {
        self.set(LibrarySet::default());
    }

    /// A number that changes with each change of the libraries.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }
}

/// Finds out which functions a library's source registers. It runs the source in an interpreter of its own.
pub struct Reader {
    options: Options,
    functions: Option<Functions>,
}

impl Reader {
    pub fn new(options: Options) -> Reader {
        Reader { options, functions: None }
    }

    pub fn read(&mut self, source: &[u8]) -> Result<Library, LibraryError> {
        let functions = self.functions.get_or_insert_with(|| Functions::on_trial(self.options.clone()));
        functions.load(source, &mut LoadDeadline::start())
    }
}

/// The options for an interpreter of scripts or functions.
pub fn options(config: &Config) -> Options {
    Options {
        seed: rand::random(),
        version: config.general.reported_version.numbers(),
        deprecated_api: config.deprecated_script_api,
        ..Options::default()
    }
}

/// The host of a library that is being loaded: it only limits the time.
pub struct LoadDeadline {
    until: Instant,
}

impl LoadDeadline {
    /// Starts the time that a library gets (`LOADING_TIME`).
    pub fn start() -> LoadDeadline {
        LoadDeadline { until: Instant::now() + LOADING_TIME }
    }
}

impl Host for LoadDeadline {
    fn call(&mut self, _: &[&[u8]], reply: &mut Vec<u8>) {
        reply.extend_from_slice(b"-ERR a library that is being loaded calls no commands\r\n");
    }

    fn set_protocol(&mut self, _: Protocol) {}

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        write_log(level, message);
    }

    fn set_replication(&mut self, _: Replicate) {}

    fn may_run(&mut self, _: &[&[u8]]) -> Result<bool, InvalidRequest> {
        Err(InvalidRequest::UnknownCommand)
    }

    fn should_stop(&mut self) -> Option<Stop> {
        (Instant::now() >= self.until).then_some(Stop::LoadTimeout)
    }
}

/// Writes a script's message to the server's log.
pub fn write_log(level: LogLevel, message: &[u8]) {
    let text = String::from_utf8_lossy(message);
    match level {
        LogLevel::Debug => log::debug(&text),
        LogLevel::Verbose => log::verbose(&text),
        LogLevel::Notice => log::notice(&text),
        LogLevel::Warning => log::warning(&text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: &str, functions: &[&str]) -> Library {
        let mut source = format!("#!lua name={name}\n");
        for function in functions {
            source += &format!("redis.register_function('{function}', function() end)\n");
        }
        Reader::new(Options::default()).read(source.as_bytes()).unwrap()
    }

    #[test]
    fn a_library_is_replaced_only_if_that_is_wanted_and_never_takes_anothers_function() {
        let mut library_set = LibrarySet::default();
        library_set.add(library("a", &["f", "g"]), false).unwrap();
        library_set.add(library("b", &["h"]), false).unwrap();
        assert_eq!(library_set.add(library("a", &["f"]), false), Err(Taken::Library("a".to_owned())));
        assert_eq!(library_set.add(library("b", &["f"]), true), Err(Taken::Function("f".to_owned())));
        assert_eq!((library_set.libraries().len(), library_set.functions()), (2, 3));
        library_set.add(library("a", &["g"]), true).unwrap();
        assert!(library_set.find(b"f").is_none());
        assert_eq!(library_set.find(b"g").unwrap().function().name, b"g");
        assert_eq!(library_set.find(b"G"), library_set.find(b"g"));
        assert_eq!(library_set.add(library("c", &["H"]), false), Err(Taken::Function("H".to_owned())));
        assert!(library_set.remove(b"a") && !library_set.remove(b"a"));
        assert_eq!((library_set.libraries().len(), library_set.functions()), (1, 1));
    }

    #[test]
    fn a_change_copies_few_entries_of_a_large_set() {
        let mut before = LibrarySet::default();
        let model = library("a", &["f"]);
        for name in (0..3000).map(|number| number.to_string().into_bytes()) {
            let functions = vec![Function { name: name.clone(), ..model.functions[0].clone() }];
            before.add(Library { name, functions, ..model.clone() }, false).unwrap();
        }
        let references = || before.libraries().map(Arc::strong_count).sum::<usize>();
        let alone = references();
        let mut after = before.clone();
        assert!(after.remove(b"17") && after.add(model, false).is_ok());
        assert!(references() - alone < 100, "{} entries were copied", references() - alone);
    }
}
