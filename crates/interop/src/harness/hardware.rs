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
const SIZE: usize = 32;

/// The clock and the disk of one host, with or without a namespace.
pub struct Hardware {
    dials: File,
    directory: tempfile::TempDir,
}

impl Default for Hardware {
    fn default() -> Hardware {
        Hardware::create().expect("there is a C compiler")
    }
}

impl Hardware {
    pub(super) fn create() -> Result<Hardware, String> {
        let failed = |error: std::io::Error| error.to_string();
        let directory = tempfile::tempdir().map_err(failed)?;
        let library = directory.path().join("hardware.so");
        // A compiler would disturb the runs that are under way.
        static COMPILED: OnceLock<Result<Vec<u8>, String>> = OnceLock::new();
        let compiled = COMPILED.get_or_init(|| {
            let path = library.to_string_lossy();
            run(&["cc", "-shared", "-fPIC", "-o", &path, "-x", "c", "-"], include_str!("hardware.c"))?;
            std::fs::read(&library).map_err(failed)
        });
        std::fs::write(&library, compiled.as_ref()?).map_err(failed)?;
        let dials = File::create_new(directory.path().join("dials")).map_err(failed)?;
        dials.write_all_at(&[0; SIZE], 0).map_err(failed)?;
        Ok(Hardware { dials, directory })
    }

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
