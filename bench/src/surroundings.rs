//! Describes what the number of executed instructions depends on, besides the sources: the compilers, libraries and machine.
//!
//! Counts can be compared only if all of it is the same. So the counts in the repository are stored together with this description.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use crate::workspace::output;

/// Features of x86-64 that valgrind passes on to programs. Libraries choose their fastest code by them. valgrind hides later ones,
/// such as AVX-512.
const FEATURES: [&str; 10] = ["ssse3", "sse4_2", "pclmulqdq", "aes", "avx", "avx2", "f16c", "rdrand", "abm", "rdtscp"];

/// What the counts depend on, by name.
pub(super) type Surroundings = BTreeMap<String, String>;

/// The surroundings of this process, which must also have built the server.
pub(super) fn here() -> Result<Surroundings> {
    let first_line = |program: &str, option: &str| -> Result<String> {
        let printed = output(Command::new(program).arg(option))?;
        Ok(printed.lines().next().unwrap_or_default().trim().to_owned())
    };
    let clock = fs::read_to_string("/sys/devices/system/clocksource/clocksource0/current_clocksource");
    let found = [
        ("valgrind", first_line("valgrind", "--version").context("install valgrind (cargo xtask peers)")?),
        ("rustc", first_line("rustc", "-V")?),
        ("RUSTFLAGS", env::var("RUSTFLAGS").unwrap_or_default()),
        // Incremental builds inline fewer functions.
        ("CARGO_INCREMENTAL", env::var("CARGO_INCREMENTAL").unwrap_or_default()),
        // It compiles jemalloc, Luau and the cryptography.
        ("C compiler", first_line("cc", "--version")?),
        ("C library", first_line("getconf", "GNU_LIBC_VERSION")?),
        ("processor", features(&fs::read_to_string("/proc/cpuinfo").unwrap_or_default())),
        // The server reads the time stamp counter only if the system keeps time by it.
        ("clock", clock.unwrap_or_default().trim().to_owned()),
    ];
    Ok(found.map(|(name, value)| (name.to_owned(), value)).into())
}

/// The architecture and those of [`FEATURES`] that the processor has.
fn features(cpuinfo: &str) -> String {
    let flags =
        cpuinfo.lines().find_map(|line| line.strip_prefix("flags")?.split_once(':')).map_or("", |(_, flags)| flags);
    let has = |feature: &&str| flags.split_ascii_whitespace().any(|flag| flag == *feature);
    let mut words = vec![env::consts::ARCH];
    words.extend(FEATURES.into_iter().filter(has));
    words.join(" ")
}

/// What differs from the surroundings of the stored counts, in one line; `None` if nothing does.
pub(super) fn difference(stored: &Surroundings, here: &Surroundings) -> Option<String> {
    let shown =
        |value: Option<&String>| value.filter(|value| !value.is_empty()).map_or("nothing", String::as_str).to_owned();
    let names = stored.keys().chain(here.keys().filter(|name| !stored.contains_key(*name)));
    let changed = names.filter(|name| stored.get(*name) != here.get(*name));
    let changes: Vec<String> = changed
        .map(|name| format!("{name} is {} instead of {}", shown(here.get(name)), shown(stored.get(name))))
        .collect();
    (!changes.is_empty()).then(|| changes.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_names_what_has_changed() {
        let of = |pairs: &[(&str, &str)]| -> Surroundings {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let stored = of(&[("rustc", "1.95"), ("RUSTFLAGS", ""), ("clock", "tsc")]);
        assert_eq!(difference(&stored, &stored), None);
        let here = of(&[("rustc", "1.96"), ("RUSTFLAGS", "-Copt-level=3"), ("clock", "tsc"), ("new", "x")]);
        let text =
            "RUSTFLAGS is -Copt-level=3 instead of nothing; rustc is 1.96 instead of 1.95; new is x instead of nothing";
        assert_eq!(difference(&stored, &here).as_deref(), Some(text));
    }

    #[test]
    fn only_features_that_valgrind_passes_on_count() {
        let cpuinfo = "processor\t: 0\nflags\t\t: fpu ssse3 avx avx2 avx512f rdrand\n";
        assert_eq!(features(cpuinfo), format!("{} ssse3 avx avx2 rdrand", env::consts::ARCH));
        assert_eq!(features(""), env::consts::ARCH);
    }
}
