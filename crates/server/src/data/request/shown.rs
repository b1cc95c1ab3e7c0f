//! Finds the slots that a reply can show. With `sync-replication`, it waits only for the writes to these.

use quorate_commands::{Args, Flags, Special};
use quorate_keyspace::{Slot, SlotSet};
use quorate_resp::{Limits, Parsed, RequestParser};

use crate::data::clients::client::Session;
use crate::data::request::call::Request;
use crate::data::request::{dispatch, route};
use crate::data::state::Data;
use crate::data::table::Runner;

/// The slots of a request that runs without exclusive access; `None` unless it only reads keys that it names.
#[inline(never)]
pub(super) fn slots_of_read(session: &Session, request: Request<'_>) -> Option<SlotSet> {
    let Request { command, args, place, .. } = request;
    let only_reads = if command.spec.special == Special::Exec {
        let is_sound = session.transaction.as_ref().is_some_and(|transaction| !transaction.is_broken);
        let mut commands = session.queued_commands().iter().map(|queued| queued.command);
        is_sound && session.watch.is_none() && commands.all(|command| command.reads_named_keys)
    } else {
        command.reads_named_keys
    };
    if !only_reads {
        return None;
    }
    match place {
        Some(place) if command.has_one_key_first => Some(SlotSet::One(place.slot)),
        _ => match route::slots_of(session, command, args) {
            SlotSet::None => None,
            slots => Some(slots),
        },
    }
}

/// Such a request has run, and no earlier reply of its client waits for the whole log.
pub(super) fn wait_only_for(data: &Data, session: &mut Session, slots: &SlotSet) {
    if let Some(last_writes) = data.replog.last_writes() {
        session.durability.shows_data = false;
        session.durability.show_up_to(last_writes.end_of(slots.as_slice()));
    }
}

/// The slots that these requests of the log change; `None` unless each names all its keys.
pub(crate) fn slots_of_writes(requests: &[&[u8]]) -> Option<Vec<Slot>> {
    let mut slots = Vec::new();
    let mut parser = RequestParser::default();
    for request in requests {
        parser.clear();
        let is_whole = parser.parse(request, &Limits::authenticated(request.len())) == Parsed::Request(request.len());
        let words = Vec::from_iter(parser.arguments(request));
        if !is_whole || words.is_empty() {
            return None;
        }
        let args = Args::new(&words);
        let command = dispatch::resolve(args).ok()?;
        let spec = command.spec;
        let names_all_keys = matches!(command.runner, Runner::Data(_))
            && !spec.keys.is_empty()
            && !spec.flags.has(Flags::EXCLUSIVE)
            && spec.reaches.is_none();
        if !names_all_keys {
            return None;
        }
        slots.extend(spec.keys_of(args).map(Slot::of));
    }
    Some(slots)
}
