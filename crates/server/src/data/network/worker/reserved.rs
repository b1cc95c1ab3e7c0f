//! Decides by its requests whether a connection beyond `maxclients` may stay; see [`crate::data::clients::reserve`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_commands::{Args, Flags, Group, Special};
use quorate_keyspace::Place;

use crate::data::clients::client::{Client, Kind, Session};
use crate::data::clients::reserve::Class;
use crate::data::network::listen::{self, FULL};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::request::dispatch::{self, Step};
use crate::data::request::guard;
use crate::data::state::Data;
use crate::data::table::Command;

impl Worker {
    #[cold]
    pub(super) fn request_in_reserve(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> Step {
        let may_stay = reseat(&mut self.thread, client, Args::new(words));
        let mut session = self.thread.presence.session(client);
        if !may_stay {
            self.thread.data.clients.rejected.fetch_add(1, Ordering::Relaxed);
            session.refuse(Some(FULL));
            return Step::Done;
        }
        let step = if session.tracking.is_some() {
            self.request_of_tracker(client, words, raw, place)
        } else if session.port_session.is_some() {
            self.request_of_client_port(client, words, raw, place)
        } else {
            dispatch::request(&mut self.thread, client, words, raw, place)
        };
        let mut session = self.thread.presence.session(client);
        let is_node = session.is_superuser() || matches!(session.kind, Kind::Replica | Kind::Importer);
        if is_node {
            leave(&self.thread.data, client, &mut session);
        }
        step
    }
}

/// Gives a client the place that suits its next request. Returns false if there is none.
fn reseat(thread: &mut Thread, client: &Client, args: Args<'_>) -> bool {
    let Thread { data, presence, local, .. } = thread;
    let mut session = presence.session(client);
    session.permit = listen::take_permit(data, &data.config.load(), &session.socket);
    if session.permit.is_some() {
        leave(data, client, &mut session);
        return true;
    }
    let Some(mut class) = data.clients.reserve.class_of(client.id) else { return false };
    // Any other request gets its usual error, and proves nothing.
    if let Ok(command) = dispatch::resolve(args)
        && !session.is_stranger(&local.published)
        && guard::judge(&session, command, args).is_none()
    {
        let Some(next) = class_after(class, command) else { return false };
        class = next;
    }
    listen::seat(data, client.id, class);
    true
}

/// `None` if the command shows that the client is an application.
fn class_after(class: Class, command: &Command) -> Option<Class> {
    if class == Class::Operator || command.spec.flags.has(Flags::ADMIN) {
        return Some(Class::Operator);
    }
    match command.spec.group {
        // A pool or a load balancer asks whether applications can use this host.
        Group::Connection if class == Class::NewAtPlainPort && command.spec.special == Special::Ping => None,
        Group::Connection => Some(class),
        Group::Server | Group::Cluster => Some(Class::Inquirer),
        // `quorate cluster` copies the functions to a new node.
        Group::Scripting if command.full_name.starts_with("function|") => Some(Class::Inquirer),
        _ => None,
    }
}

fn leave(data: &Data, client: &Client, session: &mut Session) {
    session.is_in_reserve = false;
    data.clients.reserve.leave(client.id);
}
