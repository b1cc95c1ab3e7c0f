//! The users of a Sentinel. Their ACL rules are those of a server, but for a Sentinel's commands.

use std::sync::{Arc, OnceLock};

use quorate_acl::{Catalog, Digest, Log, Terms, User, Users};
use quorate_commands::CATEGORIES;
use quorate_config::{Config, DefaultChannels};

use super::clients::{Client, Clients};
use super::commands;
use crate::control::sync_set::SERVER_USER;
use crate::program::metrics::OWN_USER;

/// The users, and the log of denied requests.
pub(super) struct Doors {
    pub(super) users: Users,
    pub(super) log: Log,
    /// The user of this process' own metrics. No rule changes it, and no list shows it.
    own: Arc<User>,
    /// The user of servers that ask for votes (`sync-replication`). It may do nothing else.
    server: Arc<User>,
}

impl Doors {
    /// `password` is that of the process itself.
    pub(super) fn new(users: Users, password: &[u8], terms: Terms<'_>) -> Doors {
        let with = |name: &[u8], rules: &[&str]| {
            let mut user = User::new(name, terms);
            for rule in rules {
                user.apply(rule.as_bytes(), terms).expect("these rules are right");
            }
            user
        };
        let mut own = with(OWN_USER, &["on", "+info", "+sentinel"]);
        own.set_password(Some(password));
        let server = with(SERVER_USER, &["on", "+syncset|vote"]);
        Doors { users, log: Log::default(), own: Arc::new(own), server: Arc::new(server) }
    }

    /// The user that may log in with this name and password.
    pub(super) fn find(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        let own = Some(&self.own).filter(|own| own.name() == name);
        own.into_iter().chain(self.users.get(name)).find(|user| user.lets_in(password))
    }

    /// The user of a server that asks for votes. `known` are the passwords with which this Sentinel logs in to servers.
    /// So a server needs no other password, even if this Sentinel has one of its own.
    pub(super) fn find_server<'a>(
        &self,
        name: &[u8],
        password: &[u8],
        known: impl Iterator<Item = &'a [u8]>,
    ) -> Option<&Arc<User>> {
        if name != SERVER_USER {
            return None;
        }
        let digest = Digest::of(password);
        // Compares all passwords, so that the duration doesn't tell which one matches.
        let is_known = known.fold(false, |found, known| Digest::of(known).matches(&digest) | found);
        is_known.then_some(&self.server)
    }

    /// Whether clients must authenticate.
    pub(super) fn need_auth(&self) -> bool {
        !self.users.default_user().needs_no_login()
    }
}

/// The commands that ACL rules can name here.
pub(super) fn catalog() -> &'static Catalog {
    static CATALOG: OnceLock<Catalog> = OnceLock::new();
    CATALOG.get_or_init(|| Catalog::new(CATEGORIES, commands::listed_for_rules()))
}

/// The context of ACL rules here.
pub(super) fn terms(config: &Config) -> Terms<'static> {
    Terms { catalog: catalog(), all_channels: config.security.channels == DefaultChannels::All }
}

/// Puts changed users in force. This closes all connections whose user no longer exists, and those with a subscription that
/// their user may no longer have.
pub(super) fn put_in_force(doors: &mut Doors, clients: &mut Clients, users: Users) {
    let is_fixed = |user: &Arc<User>| [&doors.own, &doors.server].iter().any(|fixed| Arc::ptr_eq(user, fixed));
    for client in clients.iter_mut().filter(|client| !is_fixed(&client.user)) {
        match users.get(client.user.name()) {
            Some(user) if !listens_to_more(client, user) => client.user = Arc::clone(user),
            _ => client.is_closing = true,
        }
    }
    doors.users = users;
}

fn listens_to_more(client: &Client, user: &User) -> bool {
    let channels = client.channels.iter().map(|name| (name, false));
    let patterns = client.patterns.iter().map(|name| (name, true));
    channels.chain(patterns).any(|(name, is_pattern)| !user.may_listen(name, is_pattern))
}
