//! CLIENT LIST and CLIENT KILL.

use std::sync::Arc;

use quorate_commands::{Args, CommandError, Outcome};

use super::filter::{Filter, INVALID_ID};
use crate::data::clients::client::{Client, ClientId, Closing, Session};
use crate::data::clients::client_list::describe;
use crate::data::request::call::Cx;
use crate::data::stats::slot_load::request_bytes;

/// Calls `work` for each connection to which `filter` applies, in the order of their IDs. The calling thread has
/// exclusive access.
fn each(cx: &mut Cx<'_, '_>, filter: &Filter<'_>, mut work: impl FnMut(&Arc<Client>, &mut Session)) {
    let now = cx.now;
    let is_plain = cx.session.port_session.is_some();
    // A Sentinel closes clients so that they look for the new primary. Those of the client port need not.
    let sees_port_clients = is_plain || !cx.session.is_observer;
    let leads = cx.local.published.leads();
    let own_link = cx.session.remote().map(|remote| (cx.client.worker, remote.link()));
    let clients = cx.data.clients.all();
    let mut everyone = cx.everyone();
    for client in clients {
        let mut session = everyone.session(&client);
        // The client port knows only its own clients. A remote session is a part of one of them.
        let is_known = match session.remote() {
            // A primary stands in for the proxies, except for the one that asks.
            Some(remote) => session.proxied().is_some() && leads && own_link != Some((client.worker, remote.link())),
            None if session.client_session().is_some() => sees_port_clients,
            None => !is_plain,
        };
        if is_known && filter.applies(&client, &session, now) {
            work(&client, &mut session);
        }
    }
}

pub(super) fn list(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let filter = Filter::parse(cx.data, args, &CommandError::text("ERR Invalid client ID"))?;
    let now = cx.now;
    let own = cx.client.id;
    let mut text = String::new();
    let mut describe = |client: &Arc<Client>, session: &mut Session| {
        if client.id == own && filter.skips_me == Some(true) {
            return;
        }
        let under_way = if client.id == own { request_bytes(args) } else { 0 };
        text += &describe(client, session, now, under_way);
        text.push('\n');
    };
    cx.with_output_in_place(|cx| each(cx, &filter, &mut describe));
    cx.text(text)
}

pub(super) fn kill(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let old_form = args.len() == 3;
    let filter = match old_form {
        true => Filter::of_address(args.at(2)),
        false => Filter::parse(cx.data, args, &INVALID_ID)?,
    };
    let killed = end(cx, &filter, filter.skips_me.unwrap_or(!old_form));
    if old_form {
        return if killed > 0 { cx.ok() } else { Err(CommandError::text("ERR No such client")) };
    }
    cx.count(killed)
}

/// Closes the selected connections, and returns their number. Our own is closed after its reply, unless `spares_me` is
/// set.
fn end(cx: &mut Cx<'_, '_>, filter: &Filter<'_>, spares_me: bool) -> usize {
    let own = cx.client.id;
    let mut victims: Vec<ClientId> = Vec::new();
    let mut keys_at_proxies = Vec::new();
    let mut killed = 0;
    each(cx, filter, |client, session| {
        if client.id != own {
            keys_at_proxies.extend(session.proxied().and_then(|proxied| proxied.key));
            if let Some(remote) = session.remote_mut() {
                remote.dismiss("");
            }
            client.condemn();
            // The client's thread may be busy, but the other end must notice at once.
            session.socket.shut();
            victims.push(client.id);
            killed += 1;
        } else if !spares_me {
            session.closing = Some(Closing::AfterReplies);
            killed += 1;
        }
    });
    for key in keys_at_proxies {
        cx.data.killed_clients.lock().add(key);
    }
    // They leave all lists now, before their threads close them.
    cx.data.dismiss(victims);
    killed
}
