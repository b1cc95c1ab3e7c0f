//! A node's copy of the shared settings, and the changes that it has not saved yet.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate_config::Source;
use quorate_config::shared::{Effect, Setting, SharedSettings, Subject};
use quorate_stdx::UnixMs;

/// The longest wait of a network thread for the file. After it, the change relies on the other nodes' disks.
const SAVE_WAIT: Duration = Duration::from_millis(300);

#[derive(Default)]
pub struct Shared {
    pub(super) state: Mutex<State>,
    /// Signals work for the thread that writes the file, and the end of that work.
    pub(super) file_signal: Condvar,
    /// See `first_users.rs`. Each login reads it, so it needs no lock.
    pub(super) is_blank: AtomicBool,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) settings: SharedSettings,
    /// The sources of this node's configuration.
    pub(super) sources: Vec<Source>,
    /// The subjects whose lines the file lacks.
    pub(super) unsaved: BTreeSet<Subject>,
    /// The file must be written anew.
    pub(super) is_outdated: bool,
    /// The server has written or read its configuration or ACL file.
    pub(super) has_new_sources: bool,
    pub(super) is_saving: bool,
    /// The last write has failed on a full disk.
    pub(super) lacks_room: bool,
    pub(super) has_threads: bool,
    /// The start of this process.
    pub(super) started_at: UnixMs,
}

impl State {
    pub(super) fn needs_saving(&self) -> bool {
        !self.unsaved.is_empty() || self.is_outdated || self.has_new_sources
    }
}

impl Shared {
    /// Waits until the file has all changes, but not for a disk that hangs. Returns false if the disk has no room for them.
    pub fn await_saved(&self) -> bool {
        let mut state = self.state.lock();
        self.file_signal.wait_while_for(&mut state, |state| state.is_saving || state.needs_saving(), SAVE_WAIT);
        !state.lacks_room
    }

    /// Must follow each command that writes or reads the configuration file or the ACL file.
    pub fn on_new_sources(&self) {
        let mut state = self.state.lock();
        state.has_new_sources = !state.settings.is_empty();
        self.file_signal.notify_all();
    }

    /// The settings of the deployment that this node could not apply.
    pub fn waiting(&self) -> Vec<Setting> {
        let state = self.state.lock();
        state
            .settings
            .iter()
            .filter(|(_, effect)| *effect == Effect::Waiting)
            .map(|(setting, _)| setting.clone())
            .collect()
    }
}
