//! Lets a change of the users take effect in all sessions.
//!
//! Users are published state ([`Published::users`]). Each session also has its user, and a
//! flag that says whether any check is necessary. So a request of an unrestricted user costs one look at the session.
//! The thread that changes users has exclusive access, and updates every session before another thread continues.

use std::cmp::Ordering;
use std::sync::Arc;

use quorate_acl::{User, Users};
use quorate_commands::Args;
use quorate_topology::RecordKind;

use crate::data::clients::client::{Client, ClientId, Closing, Session};
use crate::data::clients::sessions::Everyone;
use crate::data::clients::subscriptions::Kind;
use crate::data::published::Published;
use crate::data::request::guard;
use crate::data::state::Data;
use crate::data::table::table;

/// Puts changed users in force. `own` is the client whose command does it.
///
/// This closes all clients whose user no longer exists, and those with a subscription that their user may no longer have.
/// On the client port, the same holds for a blocked request.
pub fn put_in_force(data: &Data, everyone: &mut Everyone<'_, '_>, own: ClientId, users: Users) {
    record_changes(data, &data.published().users, &users);
    close_remote_subscribers(data, everyone, &users);
    let users = Arc::new(users);
    data.publish(|published| published.users = Arc::clone(&users));
    bring_up_to_date(data, everyone, own);
}

/// Ends the subscriptions that lose their right with `users`, for the clients of other nodes. Such a node may learn of the change only
/// after later messages.
fn close_remote_subscribers(data: &Data, everyone: &mut Everyone<'_, '_>, users: &Users) {
    let published = data.published();
    let mut victims = Vec::new();
    for client in &data.clients.all() {
        let mut session = everyone.session(client);
        if session.remote().is_none() || session.proxied().is_some() || session.subscriptions.is_empty() {
            continue;
        }
        let may_stay = |users: &Users| {
            let user = session.user.as_ref().and_then(|described| users.get(described.name()));
            user.is_some_and(|user| !has_forbidden_subscription(&session, user))
        };
        if !may_stay(&published.users) || may_stay(users) {
            continue;
        }
        if let Some(remote) = session.remote_mut().filter(|_| published.leads()) {
            remote.dismiss("");
        }
        client.condemn();
        victims.push(client.id);
    }
    data.dismiss(victims);
}

/// The names stay out, as in the slow log: a mistyped command may have a password in their place.
fn record_changes(data: &Data, before: &Users, after: &Users) {
    let text = match after.len().cmp(&before.len()) {
        Ordering::Greater => "added a user",
        Ordering::Less => "deleted a user",
        Ordering::Equal => "set the passwords or rights of a user",
    };
    data.record(RecordKind::Setting, text);
}

/// Updates every session to the users in force; see [`put_in_force`].
pub fn bring_up_to_date(data: &Data, everyone: &mut Everyone<'_, '_>, own: ClientId) {
    let published = data.published();
    let clients = data.clients.all();
    let mut victims = Vec::new();
    for client in &clients {
        let mut session = everyone.session(client);
        let may_stay = update_user(data, &published, client, &mut session);
        if may_stay {
            continue;
        }
        if client.id == own {
            session.closing = Some(Closing::AfterReplies);
            continue;
        }
        client.condemn();
        // Its thread may be unable to close it now, but the other end must learn of it at once.
        session.socket.shut();
        victims.push(client.id);
    }
    data.dismiss(victims);
}

/// Closes the clients of each user that has lost a password since `earlier`. They may have logged in with it after its end.
pub fn close_outdated_logins(data: &Data, everyone: &mut Everyone<'_, '_>, earlier: &Users) {
    let mut victims = Vec::new();
    for client in &data.clients.all() {
        let session = everyone.session(client);
        let Some(user) = &session.user else { continue };
        let has_lost_password =
            |before: &Arc<User>| before.passwords().iter().any(|digest| !user.passwords().contains(digest));
        let has_logged_in = session.authenticated && session.remote().is_none() && !session.is_peer();
        if has_logged_in && earlier.get(user.name()).is_some_and(has_lost_password) {
            client.condemn();
            session.socket.shut();
            victims.push(client.id);
        }
    }
    data.dismiss(victims);
}

/// Gives a session the present rules of its user. Returns false if the client must be closed.
fn update_user(data: &Data, published: &Published, client: &Client, session: &mut Session) -> bool {
    // The gateway decides about the user of a remote session.
    if session.remote().is_some() && session.proxied().is_none() {
        return true;
    }
    let Some(before) = &session.user else { return true };
    let Some(user) = published.users.get(before.name()) else { return false };
    let has_changed = !Arc::ptr_eq(user, before);
    if has_changed {
        if has_forbidden_subscription(session, user) || awaits_forbidden_request(session, user) {
            return false;
        }
        // Otherwise the client of a proxy would lose its login only at the next failover.
        let login = session.proxied().and_then(|proxied| proxied.login.as_ref());
        if login.is_some_and(|login| !user.lets_in(&login.password)) {
            return false;
        }
        session.user = Some(Arc::clone(user));
    }
    // The change of another user may still decide whether clients must log in.
    session.update_unrestricted(published.needs_auth);
    *client.restricted_user.lock() = guard::restricted_user_of(session);
    if has_changed {
        data.waiters.set_user(client.id, session.user.as_ref());
    }
    true
}

/// Whether a client of the client port waits elsewhere with a request that this user may not send.
fn awaits_forbidden_request(session: &Session, user: &User) -> bool {
    let words: Vec<&[u8]> = session.awaited_request().iter().map(Vec::as_slice).collect();
    let command = words.first().and_then(|name| table().find(name));
    command.is_some_and(|command| guard::check(user, command, Args::new(&words)).is_err())
}

/// Whether a client has a subscription that this user may not have.
fn has_forbidden_subscription(session: &Session, user: &User) -> bool {
    session.subscriptions.iter().any(|(kind, name)| !user.may_listen(name, kind == Kind::Pattern))
}
