//! Finds the node that must run a request of a front.

use std::sync::OnceLock;

use quorate_cluster::Map;
use quorate_commands::split::Shards;
use quorate_commands::{Args, CommandError, Flags, Special, Split};
use quorate_keyspace::{Slot, SlotSet};
use quorate_route::{Destination, Needs, Policy, destination, policy_of, slot_of_cursor};
use quorate_values::parse_u64_leniently;

use crate::data::clients::client::Session;
use crate::data::clients::plain::Target;
use crate::data::forward::gateway::Gateway;
use crate::data::forward::topology::Basis;
use crate::data::published::{Loading, Published, Role};
use crate::data::request::route;
use crate::data::table::{Command, Runner, table};
use crate::data::txn::intents::has_other_shards;

/// Subcommands of DEBUG whose argument is a key.
const DEBUG_ON_KEY: [&str; 6] = ["OBJECT", "SDSLEN", "LISTPACK", "QUICKLIST", "HTSTATS-KEY", "DIGEST-VALUE"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Placement {
    At(Target),
    /// This primary coordinates it.
    Home(Target),
    /// This node coordinates it.
    Gateway,
    /// No primary is known for its keys.
    Nowhere,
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
    args.get(2).filter(|_| command.spec.special == Special::Debug && DEBUG_ON_KEY.iter().any(|name| args.is(1, name)))
}

/// The slots that decide where a request runs.
pub(super) fn slots(session: &Session, command: &Command, args: Args<'_>) -> SlotSet {
    if command.spec.split == Split::Shards(Shards::Cursor) {
        let slot = slot_of_cursor(parse_u64_leniently(args.at(1)).unwrap_or(0));
        return Slot::new(slot.into()).map_or(SlotSet::None, SlotSet::One);
    }
    debugged_key(command, args)
        .map_or_else(|| route::slots_of(session, command, args), |key| SlotSet::One(Slot::of(key)))
}

/// Whether a request is the BGSAVE for which all shards save one instant.
pub fn saves_all(command: &Command, args: Args<'_>) -> bool {
    command.spec.special == Special::BgSave && args.len() == 1
}

/// The needs of a request, besides its [`slots`].
pub(super) fn needs(session: &Session, command: &Command, args: Args<'_>) -> Needs {
    let Some(transaction) = &session.transaction else {
        let all_shards = command.has_patterns(args) || policy(true, command, args) == Policy::AllShards;
        let script = command.spec.flags.has(Flags::SCRIPT);
        return Needs { all_shards, primary: script, script };
    };
    transaction.queue.iter().fold(Needs::default(), |needs, queued| {
        let command = queued.command;
        let words = queued.words();
        let all_shards = matches!(command.spec.split, Split::Shards(_))
            || matches!(policy(true, command, Args::new(&words)), Policy::ReadShards(_) | Policy::EachShard(_))
            || command.has_patterns(Args::new(&words));
        let primary = matches!((command.runner, command.spec.split), (Runner::Server, Split::None));
        Needs {
            all_shards: needs.all_shards || all_shards,
            primary: needs.primary || primary,
            script: needs.script || command.spec.flags.has(Flags::SCRIPT),
        }
    })
}

/// Whether it is harmless to run a request again whose reply was lost.
pub fn is_repeatable(command: &Command) -> bool {
    let flags = command.spec.flags;
    let only_looks = !command.shows_data
        && command.spec.special != Special::Exec
        && !flags.has(Flags::MAY_REPLICATE)
        && !flags.has(Flags::ADMIN);
    // A second XREAD with `$` would skip entries.
    (flags.has(Flags::READONLY) || only_looks) && !flags.any(Flags::BLOCKING.and(Flags::WRITE))
}

impl Gateway<'_> {
    pub(super) fn place(&self, needs: Needs, slots: &SlotSet) -> Placement {
        let topology = &self.links.topology;
        let primaries = &self.links.topology.primaries;
        match destination(needs, slots.as_slice().iter().map(|slot| topology.number_of_owner(*slot)), primaries.len()) {
            Destination::Any => {
                let is_usable =
                    |target: &&Target| self.links.find(target).is_some_and(|link| self.links.is_usable(link));
                let own = primaries.iter().find(|target| **target == Target::Own);
                let any = own.or_else(|| primaries.iter().find(is_usable)).or(primaries.first());
                any.cloned().map_or(Placement::Nowhere, Placement::At)
            }
            Destination::Owner(number) => Placement::At(primaries[number].clone()),
            Destination::Home(number) => Placement::Home(primaries[number].clone()),
            Destination::Gateway => Placement::Gateway,
            Destination::Nowhere => Placement::Nowhere,
        }
    }

    /// Whether the front itself may run a request for this node. It may if the request can't end up at another node, and needs
    /// no state that guests keep.
    pub(super) fn may_run_here(&self, command: &Command, needs: Needs, slots: &SlotSet) -> bool {
        let may_span = (needs.all_shards || needs.script) && has_other_shards(&self.local.published);
        let needs_guest = may_span
            || match command.runner {
                Runner::Data(_) => {
                    command.spec.flags.has(Flags::BLOCKING) || command.spec.split == Split::Shards(Shards::Cursor)
                }
                _ if self.session.transaction.is_some() => self.session.watch.is_some(),
                _ => command.spec.special == Special::Migrate,
            };
        !needs_guest && self.session.tracking.is_none() && is_settled_here(&self.local.published, slots.iter())
    }
}
