//! Runs a script, or a transaction with one, with exclusive access although it may not use every key.
//!
//! A script can't tell beforehand which keys it needs. So it runs with an undo, and nobody learns of it before its end. If it meets
//! a slot that a transaction has locked, it is taken back and waits for that slot. If it meets a slot of another shard on the plain
//! port, it is taken back and runs on several shards.

use quorate_commands::{Args, Flags, Origin, Split};
use quorate_keyspace::{Slot, SlotSet, Undo};

use crate::data::published::{Published, Role};
use crate::data::request::call::{After, Cx};
use crate::data::request::held_back::{HeldBack, Obstacle, Trial};
use crate::data::request::shares;
use crate::data::table::{Command, Runner};
use crate::data::txn::intents;

/// Begins a trial if the request needs one. It has a script and exclusive access.
pub fn begin(cx: &mut Cx<'_, '_>) {
    let published = &cx.local.published;
    let meets_locks = cx.data.space.intents().any() && published.role == Role::Primary;
    if cx.origin == Origin::Client && (meets_locks || intents::may_span(published, &cx.session)) {
        let trial = Trial {
            undo: Some(Undo::default()),
            slots: Vec::new(),
            obstacle: None,
            held_back: HeldBack::default(),
            output_before: cx.out.len(),
            db_before: cx.session.db,
        };
        cx.local.trial = Some(Box::new(trial));
    }
}

/// Ends the trial, if there is one. Returns false if the request is taken back, and must run again.
#[inline]
pub fn end(cx: &mut Cx<'_, '_>) -> bool {
    match cx.local.trial.take() {
        Some(trial) => conclude(cx, *trial),
        None => true,
    }
}

#[cold]
fn conclude(cx: &mut Cx<'_, '_>, trial: Trial) -> bool {
    let Trial { undo, slots, obstacle, mut held_back, output_before, db_before } = trial;
    let mut view = cx.access.view(SlotSet::None, cx.scope);
    view.resume_undo(undo.expect("each command returns it"));
    let Some(obstacle) = obstacle else {
        view.keep_changes();
        held_back.record_messages(cx.data, cx.local);
        held_back.reveal(cx.data, cx.local, cx.session.durability.waits_for_replicas);
        return true;
    };
    view.take_back();
    drop(view);
    cx.local.discard_effects();
    cx.local.ready_keys.clear();
    cx.out.truncate(output_before);
    cx.session.db = db_before;
    cx.local.after_command = After::Again;
    if intents::may_span(&cx.local.published, &cx.session) {
        intents::coordinate(&mut cx.session);
    } else {
        let awaited_slots = match obstacle {
            Obstacle::Locked => Some(SlotSet::of_slots(slots.into_iter())),
            Obstacle::Unbounded | Obstacle::Elsewhere => None,
        };
        intents::postpone(cx.data, cx.client, &mut cx.session, awaited_slots);
    }
    false
}

/// Whether a script of the client port may use this slot without other nodes.
pub fn is_here(published: &Published, slot: Slot) -> bool {
    let number = slot.index() as u16;
    published.cluster.as_ref().is_none_or(|routing| routing.map.is_ours(number) && !routing.map.is_moving(number))
}

/// Records the slots of a command of the request, and returns whether it may run. If not, it has got a reply that nobody will see.
pub fn try_admit(cx: &mut Cx<'_, '_>, command: &Command, args: Args<'_>) -> bool {
    let spec = command.spec;
    let may_span = intents::may_span(&cx.local.published, &cx.session);
    let Some(trial) = cx.local.trial.as_deref_mut() else { return true };
    let is_bounded = match command.runner {
        Runner::Data(_) => !matches!(spec.split, Split::Shards(_)) && !command.has_patterns(args),
        _ => spec.flags.any(Flags::SCRIPT.and(Flags::NO_EFFECT)) || matches!(spec.split, Split::Message { .. }),
    };
    if !is_bounded {
        trial.obstacle.get_or_insert(Obstacle::Unbounded);
    }
    for slot in spec.keys_of(args).map(Slot::of) {
        if trial.slots.last() != Some(&slot) {
            trial.slots.push(slot);
        }
        if may_span && !is_here(&cx.local.published, slot) {
            trial.obstacle.get_or_insert(Obstacle::Elsewhere);
        } else if cx.data.space.intents().has(slot)
            || (may_span && shares::is_script_behind(cx.data, &cx.session, slot))
        {
            trial.obstacle.get_or_insert(Obstacle::Locked);
        }
    }
    let is_stopped = trial.is_stopped();
    if is_stopped {
        cx.reply().error(b"ERR the request ends here");
    }
    !is_stopped
}
