//! Finds the binary under test. Cargo does not build it for the tests of this crate, so it may be older than its sources.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::SystemTime;

const REMEDY: &str = "run cargo build --release, or name a binary in QUORATE_BINARY";

/// The binary under test: `QUORATE_BINARY`, or the build with `--release` if it is up to date, or else that in the same profile.
///
/// # Panics
/// If it was not built, or a source has changed since.
pub fn binary() -> OsString {
    static FOUND: OnceLock<OsString> = OnceLock::new();
    FOUND.get_or_init(|| std::env::var_os("QUORATE_BINARY").unwrap_or_else(|| last_build().into())).clone()
}

fn last_build() -> PathBuf {
    // A tool is beside the server's binary, and a test is somewhere below it. Cargo keeps its lock in that directory.
    let program = std::env::current_exe().expect("a program has a path");
    let directory = program.ancestors().skip(1).find(|directory| directory.join(".cargo-lock").exists());
    let directory = directory.or(program.parent()).expect("a program is in a directory");
    let optimized = directory.with_file_name("release").join("quorate");
    if optimized.is_file() && newer_source(&optimized).is_none() {
        return optimized;
    }
    let built = directory.join("quorate");
    assert!(built.is_file(), "{} is missing; {REMEDY}", built.display());
    if let Some(source) = newer_source(&built) {
        panic!("{} is older than {}; {REMEDY}", built.display(), source.display());
    }
    built
}

/// A source that has changed since the binary was built. Cargo lists the sources beside the binary, as a rule of make.
fn newer_source(binary: &Path) -> Option<PathBuf> {
    let modified = |path: &Path| path.metadata().and_then(|metadata| metadata.modified()).ok();
    let built = modified(binary)?;
    let now = SystemTime::now();
    let rule = std::fs::read_to_string(binary.with_extension("d")).ok()?.replace("\\ ", "\0");
    let (_, prerequisites) = rule.split_once(": ")?;
    let mut sources = prerequisites.split_whitespace().map(|path| PathBuf::from(path.replace('\0', " ")));
    // No build could catch up with a time in the future.
    sources.find(|source| modified(source).is_some_and(|changed| built < changed && changed <= now))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_binary_is_stale_once_a_listed_source_has_changed() {
        let directory = tempfile::tempdir().unwrap();
        let [binary, source, other] = ["quorate", "my lib.rs", "other.rs"].map(|name| directory.path().join(name));
        let now = SystemTime::now();
        let hour = Duration::from_secs(3600);
        let write = |path: &Path, time| File::create(path).unwrap().set_modified(time).unwrap();
        write(&binary, now - hour);
        write(&source, now);
        assert_eq!(newer_source(&binary), None, "cargo has written no list");
        let rule = format!("{}: gone.rs {}/my\\ lib.rs\n", binary.display(), directory.path().display());
        std::fs::write(binary.with_extension("d"), rule).unwrap();
        assert_eq!(newer_source(&binary), Some(source.clone()));
        write(&other, now);
        for time in [now - 2 * hour, now + hour] {
            write(&source, time);
            assert_eq!(newer_source(&binary), None);
        }
    }
}
