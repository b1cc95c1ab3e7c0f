//! The file of the shared settings: how they come into force at the start, and the thread that appends each change.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_acl::Users;
use quorate_config::disk::is_out_of_space;
use quorate_config::shared::{Effect, Setting, SharedSettings, Subject};
use quorate_config::{Change, Conditions, Config, Loaded, Mode, Source, replace};

use super::{State, set_directives, set_users, value_of};
use crate::control::server::Server;
use crate::data::users;
use crate::os::log;
use crate::os::process::plain;

const FILE: &str = "shared-settings.conf";
/// The pause after a write has failed.
const WRITE_RETRY: Duration = Duration::from_secs(5);
/// The file is written anew when it has this many more lines than twice its settings.
const SPARE_LINES: usize = 100;

/// The settings that a server has read at its start.
pub struct Stored {
    pub(super) settings: SharedSettings,
    pub(super) sources: Vec<Source>,
}

/// The directives and users in the node's own config file and ACL file.
struct Own {
    loaded: Loaded,
    users: Users,
}

impl Own {
    fn read(sources: &[Source]) -> Option<Own> {
        let loaded = quorate_config::load(Mode::Server, sources).ok()?;
        Some(Own {
            users: users::configured(&loaded.config, &loaded.users, users::terms(&loaded.config)).ok()?,
            loaded,
        })
    }

    /// `None` for a default, because that may depend on the machine or the release.
    fn value(&self, subject: &Subject) -> Option<Vec<u8>> {
        let is_set = match subject {
            Subject::Directive(name) => self.loaded.sets(name),
            Subject::User(name) => self.users.get(name).is_some(),
        };
        is_set.then(|| value_of(subject, &self.loaded.config, &self.users))
    }
}

impl Stored {
    /// Reads the file in the current directory, and applies its directives. Returns the lines for the log, which is not open yet.
    ///
    /// # Errors
    /// The file can't be read. The text names the remedy.
    pub fn read(sources: Vec<Source>, config: &mut Config) -> Result<(Stored, Vec<String>), String> {
        let remedy = "If other nodes run, remove the file: they send its content again";
        let text = match replace::read(Path::new(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| format!("Can't read {FILE}: {}. {remedy}", plain(&error)))?,
        };
        let mut settings =
            SharedSettings::parse(&text).map_err(|line| format!("Line {line} of {FILE} is invalid. {remedy}"))?;
        let mut notes = Vec::new();
        if !settings.is_empty()
            && let Some(own) = Own::read(&sources)
        {
            for (Setting { subject, value, .. }, before) in Vec::from_iter(settings.iter().cloned()) {
                let effect = settings.on_start(&subject, own.value(&subject));
                if before.is_in_force() && effect == Some(Effect::Overridden) {
                    notes.push(format!(
                        "This node's files have changed {subject}, so they override the change on the client port"
                    ));
                }
                let is_replaced = matches!(effect, Some(Effect::Replaces(Some(in_files))) if in_files != value);
                if is_replaced && matches!(subject, Subject::Directive(_)) {
                    notes.push(format!(
                        "CONFIG SET has changed {subject}, so its value in this node's files has no effect"
                    ));
                }
            }
        }
        let mut stored = Stored { settings, sources };
        let count = stored.apply(|due| {
            set_directives(due, |pairs| {
                let change = Change::of(config, pairs, Conditions { loading: false, local: true });
                change.map(|change| *config = Arc::unwrap_or_clone(change.config)).map_err(|error| error.to_string())
            })
        });
        if count > 0 {
            notes.push(format!("{count} changes from the client port are in force; see {FILE}"));
        }
        Ok((stored, notes))
    }

    /// Applies the users of the file.
    pub fn set_users(&mut self, users: &mut Users, config: &Config) {
        self.apply(|due| set_users(due, users, users::terms(config)));
    }

    /// Gives `set` the settings that are in force, and returns their number. Those that it refuses wait for another attempt.
    fn apply(&mut self, set: impl for<'s> FnOnce(&[&'s Setting]) -> Vec<(&'s Subject, String)>) -> usize {
        let due =
            Vec::from_iter(self.settings.iter().filter(|(_, effect)| effect.is_in_force()).map(|(setting, _)| setting));
        let count = due.len();
        let refused = Vec::from_iter(set(&due).into_iter().map(|(subject, _)| subject.clone()));
        for subject in &refused {
            self.settings.set_effect(subject, Effect::Waiting);
        }
        count - refused.len()
    }
}

/// Writes each change to the file, until the process ends.
pub(super) fn run(server: &Arc<Server>) {
    let shared = &server.shared;
    // The lines in the file; `None` if the next write must replace it.
    let mut own = None::<Own>;
    let mut lines = None::<usize>;
    let mut state = shared.state.lock();
    loop {
        state.is_saving = false;
        shared.file_signal.notify_all();
        shared.file_signal.wait_while(&mut state, |state| !state.needs_saving());
        state.is_saving = true;
        let has_new_sources = std::mem::take(&mut state.has_new_sources);
        if has_new_sources && let Some(before) = &own {
            note_files(&mut state, before);
        }
        if has_new_sources || own.is_none() {
            let sources = state.sources.clone();
            own = parking_lot::MutexGuard::unlocked(&mut state, || Own::read(&sources));
        }
        if let Some(own) = &own {
            compare(server, &mut state, own, has_new_sources);
            if has_new_sources {
                note_files(&mut state, own);
            }
        }
        let unsaved = std::mem::take(&mut state.unsaved);
        let is_outdated = std::mem::take(&mut state.is_outdated);
        let longer = lines.map(|lines| lines + unsaved.len());
        lines = longer.filter(|lines| !is_outdated && *lines <= 2 * state.settings.len() + SPARE_LINES);
        let appends = lines.is_some();
        let text = match appends {
            true => unsaved.iter().flat_map(|subject| state.settings.stored_lines(subject)).collect(),
            false => state.settings.text(),
        };
        lines = lines.or(Some(state.settings.len()));
        let written = parking_lot::MutexGuard::unlocked(&mut state, || write(&text, appends));
        state.lacks_room = written.as_ref().is_err_and(is_out_of_space);
        if let Err(error) = written {
            log::warning(&format!(
                "Can't write {FILE}, so a restart may undo changes from the client port: {}",
                plain(&error)
            ));
            state.is_saving = false;
            lines = None;
            shared.file_signal.notify_all();
            shared.file_signal.wait_while_for(&mut state, |state| state.unsaved.is_empty(), WRITE_RETRY);
            state.is_outdated = true;
        }
    }
}

/// Remembers these files, so that they are no edit if they return.
fn note_files(state: &mut State, own: &Own) {
    for subject in Vec::from_iter(state.settings.iter().map(|(setting, _)| setting.subject.clone())) {
        state.settings.note_files(&subject, own.value(&subject));
    }
    state.is_outdated = true;
}

/// Notes which values of the node's own files the settings replace. If the server has just written these files, a change that was
/// made on this node alone is in them, and stays.
fn compare(server: &Server, state: &mut State, own: &Own, has_new_sources: bool) {
    let config = server.config.load();
    let published = server.published();
    let subjects: BTreeSet<Subject> = match has_new_sources {
        true => state.settings.iter().map(|(setting, _)| setting.subject.clone()).collect(),
        false => state.unsaved.clone(),
    };
    for subject in subjects {
        let Some((setting, before)) = state.settings.get(&subject).filter(|(_, effect)| effect.is_in_force()) else {
            continue;
        };
        let in_files = value_of(&subject, &own.loaded.config, &own.users);
        let effect = match before {
            _ if in_files == setting.value => Effect::Replaces(own.value(&subject)),
            _ if has_new_sources && in_files == value_of(&subject, &config, &published.users) => Effect::Overridden,
            Effect::Applied => Effect::Replaces(own.value(&subject)),
            _ => continue,
        };
        if effect != *before {
            state.settings.set_effect(&subject, effect);
            state.unsaved.insert(subject);
        }
    }
}

fn write(text: &[u8], appends: bool) -> io::Result<()> {
    // The file has passwords, and its replacement inherits this mode.
    let mut file = OpenOptions::new().append(true).create(!appends).mode(0o600).open(FILE)?;
    if appends { file.write_all(text).and_then(|()| file.sync_data()) } else { replace::write(Path::new(FILE), text) }
}
