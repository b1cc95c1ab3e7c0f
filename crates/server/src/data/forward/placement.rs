//! Finds the node that must run a request of a front.

use std::sync::OnceLock;

use quorate_cluster::Map;
use quorate_commands::{Args, CommandError, Flags, Group};
use quorate_keyspace::{Slot, SlotSet};
use quorate_route::{Policy, policy_of, slot_of_cursor};
use quorate_values::parse_u64_leniently;

use crate::data::clients::client::Session;
use crate::data::forward::gateway::Gateway;
use crate::data::forward::state::Target;
use crate::data::forward::topology::Basis;
use crate::data::published::{Loading, Published, Role};
use crate::data::request::route;
use crate::data::request::table::{Command, Runner, table};

/// Subcommands of DEBUG whose argument is a key.
const DEBUG_ON_KEY: [&str; 6] = ["OBJECT", "SDSLEN", "LISTPACK", "QUICKLIST", "HTSTATS-KEY", "DIGEST-VALUE"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Placement {
    At(Target),
    /// No primary is known for its keys.
    Nowhere,
    Spans,
}

/// Whether this node may run requests about data for the plain port.
pub(super) fn leads(published: &Published) -> bool {
    published.role == Role::Primary
        && published.loading == Loading::No
        && published.cluster.as_ref().is_none_or(|routing| routing.map.may_serve)
}

/// Whether this node leads these slots, and neither its role nor one of them is changing.
#[inline]
pub(super) fn is_settled_here(published: &Published, mut slots: impl Iterator<Item = Slot>) -> bool {
    let is_settled = |map: &Map, slot: u16| map.is_ours(slot) && !map.is_moving(slot) && !map.is_held(slot);
    leads(published)
        && !published.held
        && !published.handover
        && published
            .cluster
            .as_ref()
            .is_none_or(|routing| slots.all(|slot| is_settled(&routing.map, slot.index() as u16)))
}

#[inline]
pub(super) fn basis(published: &Published) -> Basis<'_> {
    let standing = match &published.role {
        Role::Primary => super::topology::Standing::Primary,
        Role::Replica(following) if following.refuses => super::topology::Standing::Refusing,
        Role::Replica(_) => super::topology::Standing::Replica,
    };
    (published.cluster.as_ref().map(|routing| &routing.map), standing)
}

/// The policy for a request. Outside of a cluster, all shards are one.
#[inline]
pub(super) fn policy(is_clustered: bool, command: &Command, args: Args<'_>) -> Policy {
    static POLICIES: OnceLock<Vec<Policy>> = OnceLock::new();
    let policies = POLICIES.get_or_init(|| {
        let mut policies = vec![Policy::Here; table().count()];
        for command in table().commands().iter().flat_map(|command| command.subcommands.iter().chain([command])) {
            policies[command.index] = policy_of(&command.full_name, matches!(command.runner, Runner::Data(_)));
        }
        policies
    });
    match policies[command.index] {
        Policy::ReadShards(_) | Policy::EachShard(_) | Policy::AllShards if !is_clustered => Policy::Keys,
        Policy::EachShard(_) if debugged_key(command, args).is_some() => Policy::Keys,
        policy => policy,
    }
}

/// The error if the plain port of a cluster refuses a command within a transaction or a script.
pub fn refusal(command: &Command, args: Args<'_>) -> Option<CommandError> {
    if let Policy::Refused(text) = policy(true, command, args) { Some(CommandError::text(text)) } else { None }
}

fn debugged_key<'a>(command: &Command, args: Args<'a>) -> Option<&'a [u8]> {
    args.get(2).filter(|_| command.spec.name == "debug" && DEBUG_ON_KEY.iter().any(|name| args.is(1, name)))
}

/// The slots that decide where a request runs.
pub(super) fn slots(session: &Session, command: &Command, args: Args<'_>) -> SlotSet {
    if command.spec.name == "scan" {
        let slot = slot_of_cursor(parse_u64_leniently(args.at(1)).unwrap_or(0));
        return Slot::new(slot.into()).map_or(SlotSet::None, SlotSet::One);
    }
    debugged_key(command, args)
        .map_or_else(|| route::slots_of(session, command, args), |key| SlotSet::One(Slot::of(key)))
}

/// Whether it is harmless to run a request again whose reply was lost.
pub fn is_repeatable(command: &Command) -> bool {
    let flags = command.spec.flags;
    let only_looks =
        !command.shows_data && !matches!(command.spec.name, "exec" | "publish") && !flags.has(Flags::ADMIN);
    // A second XREAD with `$` would skip entries.
    (flags.has(Flags::READONLY) || only_looks) && !flags.any(Flags::BLOCKING.and(Flags::WRITE))
}

impl Gateway<'_> {
    pub(super) fn place(&self, slots: &SlotSet) -> Placement {
        let topology = &self.links.topology;
        let mut owners = slots.iter().map(|slot| topology.owner(slot));
        let Some(first) = owners.next() else {
            let is_usable = |target: &&Target| self.links.find(target).is_some_and(|link| self.links.is_usable(link));
            let own = topology.primaries.iter().find(|target| **target == Target::Own);
            let any = own.or_else(|| topology.primaries.iter().find(is_usable)).or(topology.primaries.first());
            return any.cloned().map_or(Placement::Nowhere, Placement::At);
        };
        let mut placement = first.cloned().map_or(Placement::Nowhere, Placement::At);
        for owner in owners {
            if owner.is_none() || first.is_none() {
                return Placement::Nowhere;
            }
            if owner != first {
                placement = Placement::Spans;
            }
        }
        placement
    }

    /// Whether the front itself may run a request for this node. It may if the request can't end up at another node, and needs
    /// no state that guests keep.
    pub(super) fn may_run_here(&self, command: &Command, slots: &SlotSet) -> bool {
        let may_span =
            |command: &Command| command.spec.group == Group::Scripting && self.links.topology.primaries.len() > 1;
        let needs_guest = match command.runner {
            Runner::Data(_) => command.spec.flags.has(Flags::BLOCKING) || command.spec.name == "scan",
            _ if command.spec.name == "exec" => {
                let mut queue = self.session.transaction.iter().flat_map(|transaction| &transaction.queue);
                self.session.watch.is_some() || queue.any(|queued| may_span(queued.command))
            }
            _ => may_span(command) || matches!(command.spec.name, "watch" | "migrate"),
        };
        !needs_guest && self.session.tracking.is_none() && is_settled_here(&self.local.published, slots.iter())
    }
}
