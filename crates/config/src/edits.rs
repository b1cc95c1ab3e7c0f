//! Finds the lines that an operator has changed in the file of a running server. They await a restart, so CONFIG REWRITE keeps them.
//!
//! Sentinels send CONFIG REWRITE with each failover, also between the edit and the restart. If the server has changed the same directive
//! meanwhile, its value wins. So does its role.

use std::path::Path;

use crate::config::Config;
use crate::directives;
use crate::line;
use crate::parse::{Kept, Loaded, Mode, Source, load};
use crate::spec::{Flags, How, Spec};

/// The state at the start or at the last rewrite, against which edits show.
#[derive(Debug, Clone)]
pub struct Baseline {
    /// It differs from `in_force` by the options of the command line.
    of_file: Config,
    in_force: Config,
    /// The names of the users in the file, without those of edits.
    users: Vec<Vec<u8>>,
}

impl Baseline {
    /// `in_force` has just been read from the file at `path`, and from the command line.
    pub fn at_start(path: &Path, in_force: &Config) -> Baseline {
        let Some(file) = read(path) else { return Baseline::after_rewrite(in_force, Vec::new()) };
        let users = file.users.iter().filter_map(|line| line.arguments.first().cloned()).collect();
        Baseline { of_file: file.config, in_force: in_force.clone(), users }
    }

    /// The file now has these values and users, apart from the edits that were kept.
    pub fn after_rewrite(in_force: &Config, users: Vec<Vec<u8>>) -> Baseline {
        Baseline { of_file: in_force.clone(), in_force: in_force.clone(), users }
    }

    /// The lines of the users that were added to the file at `path`, and are not among `in_force`.
    pub fn added_users(&self, path: &Path, in_force: &[Vec<u8>]) -> Vec<Kept> {
        let mut lines = read(path).map(|file| file.users).unwrap_or_default();
        lines.retain(|line| {
            line.arguments.first().is_some_and(|name| !self.users.contains(name) && !in_force.contains(name))
        });
        lines
    }

    /// The configuration for the next start: that in force, with the edits of the file at `path`.
    pub fn with_edits(&self, path: &Path, in_force: &Config) -> Config {
        let mut next = in_force.clone();
        let Some(file) = read(path).filter(|file| !file.seen.is_empty()) else { return next };
        let has_new_profile = file.config.general.profile != self.of_file.general.profile;
        for spec in directives::all().filter(|spec| spec.name != "replicaof") {
            let is_edited = spec.lines(&file.config) != spec.lines(&self.of_file);
            let is_set_since = spec.lines(in_force) != spec.lines(&self.in_force);
            // A missing line comes back as in Redis, unless only a restart could remove its effect.
            let is_meant = file.seen.contains(spec.name) || spec.flags.has(Flags::IMMUTABLE) || has_new_profile;
            if is_edited && is_meant && !is_set_since {
                copy(spec, &file.config, &mut next);
            }
        }
        next
    }
}

fn read(path: &Path) -> Option<Loaded> {
    load(Mode::Server, &[Source::File(path.to_owned())]).ok()
}

fn copy(spec: &Spec, from: &Config, to: &mut Config) {
    let mut how = How::Replace;
    for line in spec.lines(from) {
        let words = line::arguments(&line).unwrap_or_default();
        let arguments: Vec<&[u8]> = words.iter().skip(1).map(Vec::as_slice).collect();
        // If the value is refused, the one in force stays.
        let _ = spec.set(to, &arguments, how);
        how = How::Add;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Scope, UserLines, rewrite};

    fn config(text: &str) -> Config {
        load(Mode::Server, &[Source::Text(text.into())]).unwrap().config
    }

    #[test]
    fn a_rewrite_keeps_edits_unless_the_server_has_changed_the_same_directive() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("conf");
        let table = [
            // The file at the start, the edited file, the values in force at the rewrite, and the next start.
            [
                "hz 5",
                "hz 5\nsync-replication yes\nappendonly yes",
                "hz 6",
                "hz 6\nsync-replication yes\nappendonly yes",
            ],
            ["hz 5\nsync-replication yes", "hz 5", "hz 5\nsync-replication yes", "hz 5"],
            ["hz 5", "hz 7", "hz 6", "hz 6"],
            ["hz 5", "hz 5\nreplicaof h 1", "hz 5", "hz 5"],
            ["hz 5\ndatabases 4", "", "hz 5\ndatabases 4", "hz 5\ndatabases 4"],
        ];
        for [first, edited, in_force, next] in table {
            std::fs::write(&path, first).unwrap();
            let mut baseline = Baseline::at_start(&path, &config(first));
            std::fs::write(&path, edited).unwrap();
            let in_force = config(in_force);
            for _ in 0..2 {
                rewrite(&path, &baseline.with_edits(&path, &in_force), Scope::Changed, UserLines::default()).unwrap();
                baseline = Baseline::after_rewrite(&in_force, Vec::new());
                assert_eq!(read(&path).unwrap().config, config(next), "{edited}");
            }
        }
    }

    #[test]
    fn only_our_own_durations_take_units() {
        assert_eq!(
            config("lock-quarantine 60s\nprimary-lease-wait 2M"),
            config("lock-quarantine 60000\nprimary-lease-wait 120")
        );
        for refused in ["timeout 60s", "primary-lease-wait 1500ms", "lock-quarantine s", "lock-quarantine 9999h"] {
            assert!(load(Mode::Server, &[Source::Text(refused.into())]).is_err(), "{refused}");
        }
    }
}
