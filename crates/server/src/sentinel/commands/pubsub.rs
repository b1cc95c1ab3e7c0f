//! SUBSCRIBE and related commands for events, and PUBLISH for the hellos of other Sentinels.

use std::collections::BTreeSet;

use quorate_acl::Request;
use quorate_sentinel::{Input, hello};

use super::{Cx, Outcome};
use crate::admin::pubsub;
use crate::sentinel::clients::Client;
use crate::sentinel::users::catalog;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Channel,
    Pattern,
}

fn names(client: &mut Client, kind: Kind) -> &mut BTreeSet<Vec<u8>> {
    if kind == Kind::Pattern { &mut client.patterns } else { &mut client.channels }
}

pub(super) fn begin(cx: &mut Cx<'_>, kind: Kind) -> Outcome {
    for name in &cx.words[1..] {
        names(cx.client(), kind).insert(name.to_vec());
        confirm(cx, Some(name));
    }
    Ok(())
}

pub(super) fn end(cx: &mut Cx<'_>, kind: Kind) -> Outcome {
    let leaving: Vec<Vec<u8>> = match &cx.words[1..] {
        [] => names(cx.client(), kind).iter().cloned().collect(),
        named => named.iter().map(|name| name.to_vec()).collect(),
    };
    if leaving.is_empty() {
        confirm(cx, None);
    }
    for name in leaving {
        names(cx.client(), kind).remove(&name);
        confirm(cx, Some(&name));
    }
    Ok(())
}

fn confirm(cx: &mut Cx<'_>, name: Option<&[u8]>) {
    let client = cx.client();
    let command = client.command;
    let count = client.subscriptions();
    pubsub::confirm(&mut client.reply(), command.as_bytes(), name, count);
}

pub(super) fn publish(cx: &mut Cx<'_>) -> Outcome {
    if cx.word(1) != hello::CHANNEL.as_bytes() {
        return Err("ERR Only HELLO messages are accepted by Sentinel instances.".to_owned());
    }
    let hello = hello::parse(cx.word(2)).map_err(|error| format!("ERR Invalid hello: {error}"))?;
    let command = catalog().find(b"sentinel|is-master-down-by-addr").expect("a Sentinel has this command");
    let vote = Request { command, is_free: false, first_argument: None, keys: &[], channels: &[] };
    if cx.client().user.check(&vote).is_err() {
        return Err(
            "NOPERM Only Sentinels may send hellos. Their user needs +sentinel|is-master-down-by-addr".to_owned()
        );
    }
    cx.shell.tell(Input::Heard { conn: None, hello });
    cx.count(1)
}
