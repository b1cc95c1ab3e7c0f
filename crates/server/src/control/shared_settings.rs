//! Keeps the directives and users that clients change on the client port the same at all nodes, also across restarts.
//!
//! The gateway records a change, saves it, and sends it to the other nodes before it replies. `exchange.rs` brings it to the nodes that
//! missed it, and `file.rs` stores it. `quorate_config::shared` decides which of two changes counts.

mod exchange;
mod file;
mod first_users;
pub mod state;

use std::sync::Arc;

use parking_lot::MutexGuard;
use quorate_acl::{DEFAULT, Terms, User, Users};
use quorate_config::shared::{Effect, Setting, Subject};
use quorate_config::{Change, Conditions, Config, directives};

pub use self::file::Stored;
use self::state::{Shared, State};
use crate::control::apply;
use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::clients::sessions::Everyone;
use crate::data::published::Loading;
use crate::data::request::user_changes;
use crate::data::users;
use crate::os::clock::unix_now;
use crate::os::log;

/// The value that a subject has with this configuration and these users.
fn value_of(subject: &Subject, config: &Config, users: &Users) -> Vec<u8> {
    match subject {
        Subject::Directive(name) => directives::find(name).map(|spec| match spec.name {
            "notify-keyspace-events" => config.events.spelled_out(),
            _ => spec.get(config),
        }),
        Subject::User(name) => users.get(name).map(|user| user.rules()),
    }
    .unwrap_or_default()
}

/// Applies directives together, because some are only valid together. If that fails, applies each that is valid alone.
/// Returns the others with their errors.
fn set_directives<'s>(
    settings: &[&'s Setting],
    mut set: impl FnMut(&[(&[u8], &[u8])]) -> Result<(), String>,
) -> Vec<(&'s Subject, String)> {
    let pair = |setting: &&'s Setting| match &setting.subject {
        Subject::Directive(name) => Some((&setting.subject, (&name[..], &setting.value[..]))),
        Subject::User(_) => None,
    };
    let (subjects, pairs): (Vec<_>, Vec<_>) = settings.iter().filter_map(pair).unzip();
    if pairs.is_empty() || (pairs.len() > 1 && set(&pairs).is_ok()) {
        return Vec::new();
    }
    subjects.into_iter().zip(pairs).filter_map(|(subject, pair)| Some((subject, set(&[pair]).err()?))).collect()
}

/// Applies the users among `settings`. Returns those with invalid rules, each with its error.
fn set_users<'s>(settings: &[&'s Setting], users: &mut Users, terms: Terms<'_>) -> Vec<(&'s Subject, String)> {
    let mut refused = Vec::new();
    for Setting { subject, value, .. } in settings {
        let Subject::User(name) = subject else { continue };
        if value.is_empty() {
            users.remove(name);
            continue;
        }
        let words = Vec::from_iter([&b"reset"[..]].into_iter().chain(value.split(|byte| *byte == b' ')));
        let rules = quorate_acl::merge(&words).ok().filter(|_| quorate_acl::is_valid_name(name));
        match rules.as_ref().map(|rules| User::new(name, terms).with(rules, terms)) {
            Some(Ok(user)) => users.insert(user),
            Some(Err((_, error))) => refused.push((subject, format!("ERR {error}"))),
            None => refused.push((subject, "ERR invalid user".to_owned())),
        }
    }
    refused
}

/// `requirepass` replaces the passwords of the default user, so these two subjects belong together.
fn implied_by(subject: &Subject) -> Option<Subject> {
    matches!(subject, Subject::Directive(name) if name == b"requirepass").then(|| Subject::User(DEFAULT.to_vec()))
}

impl Shared {
    /// Takes over the settings that the server has read at its start.
    pub fn restore(&self, server: &Server, stored: Stored) {
        if stored.settings.is_empty() {
            self.note_start_without_settings(server);
        }
        let mut state = self.state.lock();
        state.settings = stored.settings;
        state.sources = stored.sources;
        state.started_at = unix_now();
        state.is_outdated = !state.settings.is_empty();
    }

    /// Starts the threads. A node without a client port gets them with its first setting.
    pub fn start(&self, server: &Arc<Server>) {
        let mut state = self.state.lock();
        if state.is_outdated || server.config.load().plain.is_on() {
            self.on_change(server, &mut state);
        }
    }

    /// Locks the state, after it has learned of the node's cluster.
    fn lock(&self, server: &Server) -> MutexGuard<'_, State> {
        let cluster = server.node().and_then(|node| node.look(|cluster| cluster.cluster_id()));
        let mut state = self.state.lock();
        let has_file = !state.settings.is_empty();
        if cluster.is_some_and(|id| state.settings.belong_to(id.to_string().as_bytes())) && has_file {
            state.is_outdated = true;
            self.file_signal.notify_all();
        }
        state
    }

    fn on_change(&self, server: &Arc<Server>, state: &mut State) {
        self.file_signal.notify_all();
        if std::mem::replace(&mut state.has_threads, true) {
            return;
        }
        for (name, run) in [("settings", exchange::run as fn(&Arc<Server>)), ("settings-file", file::run)] {
            let server = Arc::clone(server);
            if let Err(error) = std::thread::Builder::new().name(name.to_owned()).spawn(move || run(&server)) {
                log::warning(&format!(
                    "Can't start the thread '{name}', so changes on the client port may be lost: {error}"
                ));
            }
        }
    }

    /// Records the present values of these subjects, and returns their lines for the other nodes. Needs exclusive access.
    pub fn record(&self, server: &Arc<Server>, subjects: impl IntoIterator<Item = Subject>) -> Vec<Vec<u8>> {
        let config = server.config.load();
        let users = &server.published().users;
        let mut state = self.lock(server);
        let mut lines = Vec::new();
        for subject in subjects.into_iter().flat_map(|subject| [implied_by(&subject), Some(subject)]).flatten() {
            let value = value_of(&subject, &config, users);
            lines.push(state.settings.record(subject.clone(), value, unix_now(), server.process_tag()).line());
            state.unsaved.insert(subject);
        }
        self.on_change(server, &mut state);
        lines
    }

    pub fn has_user(&self, name: &[u8]) -> bool {
        self.state.lock().settings.get(&Subject::User(name.to_vec())).is_some_and(|(_, effect)| effect.is_in_force())
    }

    /// The lines for another node; `None` if our settings have its digest.
    pub fn lines_unless(&self, server: &Server, digest: u64) -> Option<Vec<Vec<u8>>> {
        let settings = &self.lock(server).settings;
        (settings.digest() != digest).then(|| settings.offered().map(Setting::line).collect())
    }

    /// Puts in force those of `settings` that are new or still waiting. `own` is the client whose command does it.
    ///
    /// # Errors
    /// The reply for the first setting that this node refuses. It stays waiting, and the others are in force.
    pub fn adopt(
        &self,
        server: &Arc<Server>,
        everyone: &mut Everyone<'_, '_>,
        own: ClientId,
        settings: &[Setting],
    ) -> Result<(), String> {
        let mut state = self.lock(server);
        for setting in settings {
            let _ = state.settings.merge(setting);
        }
        let entries = || settings.iter().filter_map(|setting| state.settings.get(&setting.subject));
        let waiting = || entries().filter(|(_, effect)| *effect == Effect::Waiting).map(|(setting, _)| setting);
        let implied = waiting().filter_map(|setting| state.settings.get(&implied_by(&setting.subject)?));
        let due = Vec::from_iter(waiting().chain(implied.map(|(setting, _)| setting)).cloned());
        if due.is_empty() {
            return Ok(());
        }
        let due = Vec::from_iter(&due);
        let earlier_users = Arc::clone(&server.published().users);
        let is_catching_up = due.iter().any(|setting| setting.is_from_before(state.started_at));
        let conditions = Conditions { loading: server.published().loading != Loading::No, local: true };
        let mut refused = set_directives(&due, |pairs| {
            let change = Change::of(&server.config.load(), pairs, conditions);
            change.and_then(|change| apply::apply(server, &change)).map_err(|error| error.to_string())
        });
        if due.iter().any(|setting| matches!(setting.subject, Subject::User(_))) {
            let mut users = Users::clone(&server.published().users);
            refused.extend(set_users(&due, &mut users, users::terms(&server.config.load())));
            user_changes::put_in_force(server, everyone, own, users);
        }
        if is_catching_up {
            user_changes::close_outdated_logins(server, everyone, &earlier_users);
        }
        for Setting { subject, .. } in due {
            match refused.iter().find(|(other, _)| *other == subject) {
                Some((_, error)) => {
                    log::warning(&format!("Can't apply {subject}, as changed on the client port: {error}"))
                }
                None => state.settings.set_effect(subject, Effect::Applied),
            }
            state.unsaved.insert(subject.clone());
        }
        self.on_change(server, &mut state);
        refused.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
    }
}
