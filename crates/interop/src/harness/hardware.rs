//! Gives each host a wall clock that can jump, a disk that can become slow, and boots of its own.
//!
//! Namespaces can't do that. So each process loads `hardware.c`, which replaces some functions of the C library. It
//! reads its settings, the *dials*, from a file that the test changes.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use super::journal::run;

/// The additional time of an fsync on a disk that hangs. No test lasts that long.
pub(super) const HUNG_SYNC: Duration = Duration::from_secs(3600);

/// The fields of `struct dials`, by their offsets in bytes.
const CLOCK_OFFSET: u64 = 0;
const SYNC_DELAY: u64 = 8;
const DELAYED_SYNCS: u64 = 16;
const BOOTS: u64 = 24;
const SIZE: u64 = 32;

/// The clock and the disk of one host, with or without a namespace.
pub struct Hardware {
    dials: File,
    directory: tempfile::TempDir,
}

impl Default for Hardware {
    fn default() -> Hardware {
        let directory = tempfile::tempdir().expect("a temporary directory can be created");
        let library = directory.path().join("hardware.so");
        // A compiler would disturb the runs that are under way.
        static COMPILED: OnceLock<Vec<u8>> = OnceLock::new();
        let compiled = COMPILED.get_or_init(|| {
            let compile = ["cc", "-shared", "-fPIC", "-o", &library.to_string_lossy(), "-x", "c", "-"];
            run(&compile, include_str!("hardware.c")).expect("there is a C compiler");
            std::fs::read(&library).expect("the compiler has written it")
        });
        std::fs::write(&library, compiled).expect("the file can be written");
        let dials = File::create_new(directory.path().join("dials")).expect("the file can be created");
        dials.set_len(SIZE).expect("the file can be written");
        Hardware { dials, directory }
    }
}

impl Hardware {
    /// The environment of a program that uses this hardware.
    pub(super) fn variables(&self) -> [(&str, PathBuf); 2] {
        let path = self.directory.path();
        [("LD_PRELOAD", path.join("hardware.so")), ("QUORATE_DIALS", path.join("dials"))]
    }

    /// The same as words before a command.
    pub fn prefix(&self) -> Vec<OsString> {
        let [library, dials] = self.variables().map(|(name, path)| format!("{name}={}", path.display()).into());
        vec!["env".into(), library, dials]
    }

    fn read(&self, dial: u64) -> i64 {
        let mut bytes = [0; 8];
        self.dials.read_exact_at(&mut bytes, dial).expect("the file has all dials");
        i64::from_ne_bytes(bytes)
    }

    fn write(&self, dial: u64, value: i64) {
        self.dials.write_all_at(&value.to_ne_bytes(), dial).expect("the file has all dials");
    }

    /// Sets how many seconds the wall clock is ahead of the true one.
    pub(crate) fn set_clock(&self, seconds: i64) {
        self.write(CLOCK_OFFSET, seconds);
    }

    /// Lets the next process find that the machine has booted.
    pub(crate) fn boot(&self) {
        self.write(BOOTS, self.read(BOOTS) + 1);
    }

    /// Lets each fsync take longer by `delay`, also one that is under way.
    pub fn delay(&self, delay: Duration) {
        self.write(SYNC_DELAY, delay.as_micros() as i64);
    }

    /// Lets no fsync end until the next [`Hardware::delay`].
    pub fn hang(&self) {
        self.delay(HUNG_SYNC);
    }

    /// Whether the disk is slow, but has not delayed any fsync yet.
    pub(super) fn has_unused_delay(&self) -> bool {
        self.read(SYNC_DELAY) > 0 && self.read(DELAYED_SYNCS) == 0
    }
}
