//! The facts about a request and about this node that decide where the request runs.

use std::sync::OnceLock;

use quorate_cluster::Map;
use quorate_commands::split::Shards;
use quorate_commands::{Args, CommandError, Flags, Special, Split};
use quorate_gateway::{Basis, Effect, Needs, Policy, Standing, policy_at_proxy, policy_of, slot_of_cursor};
use quorate_keyspace::{Slot, SlotSet};
use quorate_values::parse_u64_leniently;

use crate::data::clients::client::Session;
use crate::data::published::disk_room::DiskRoom;
use crate::data::published::{Loading, Published, Role};
use crate::data::request::route;
use crate::data::state::Data;
use crate::data::table::{Command, Runner, table};

const PASSWORD: &str = "ERR The nodes log in at each other with this password, so it must change in steps. Run ACL SETUSER default \
                        >NEW, then CONFIG SET masterauth NEW, then ACL SETUSER default <OLD";
/// Subcommands of DEBUG whose argument is a key.
const DEBUG_ON_KEY: [&str; 6] = ["OBJECT", "SDSLEN", "LISTPACK", "QUICKLIST", "HTSTATS-KEY", "DIGEST-VALUE"];
/// Libraries and monitors send these. No flag says that they change nothing.
const ADMINISTRATIVE_READS: [&str; 4] = ["config|get", "latency|latest", "slowlog|get", "slowlog|len"];

/// Whether this node may run requests about data for the client port.
pub(super) fn leads(published: &Published) -> bool {
    published.role == Role::Primary
        && published.loading == Loading::No
        && published.cluster.as_ref().is_none_or(|routing| routing.map.may_serve)
}

/// Whether this node leads these slots, and neither its role nor one of them is about to change.
#[inline]
pub(super) fn is_settled_here(published: &Published, mut slots: impl Iterator<Item = Slot>) -> bool {
    if !leads(published) || published.held || published.handover || published.disk_room == DiskRoom::Full {
        return false;
    }
    let Some(routing) = &published.cluster else { return true };
    slots.all(|slot| is_settled(&routing.map, slot))
}

/// Whether a slot belongs to this node, and is not about to leave it.
#[inline]
pub(super) fn is_settled(map: &Map, slot: Slot) -> bool {
    let slot = slot.index() as u16;
    map.is_ours(slot) && !map.is_moving(slot) && !map.is_held(slot)
}

#[inline]
pub(super) fn basis(published: &Published) -> Basis<'_> {
    let standing = match &published.role {
        Role::Primary => Standing::Primary,
        Role::Replica(following) if following.accepted.is_refusal() => Standing::Refusing,
        Role::Replica(_) | Role::Proxy => Standing::Replica,
    };
    Basis { map: published.cluster.as_ref().map(|routing| &routing.map), standing }
}

/// The policy for a request. Outside of a cluster, all shards are one.
#[inline]
pub(super) fn policy(is_clustered: bool, command: &Command, args: Args<'_>) -> Policy {
    static POLICIES: OnceLock<Vec<Policy>> = OnceLock::new();
    let policies = POLICIES.get_or_init(|| all_policies(policy_of));
    match policies[command.index] {
        Policy::ReadShards(_) | Policy::EachShard(_) | Policy::AllShards if !is_clustered => Policy::Keys,
        Policy::EachShard(_) if debugged_key(command, args).is_some() => Policy::Keys,
        policy => policy,
    }
}

/// The policy for a request in a cluster.
#[inline]
pub(super) fn cluster_policy(command: &Command, args: Args<'_>) -> Policy {
    let is_clustered = true;
    policy(is_clustered, command, args)
}

/// The policy for a request at a proxy.
#[inline]
pub(super) fn proxy_policy(command: &Command) -> Policy {
    static POLICIES: OnceLock<Vec<Policy>> = OnceLock::new();
    POLICIES.get_or_init(|| all_policies(policy_at_proxy))[command.index]
}

/// The policy of each command and subcommand, by its index.
fn all_policies(policy_of: fn(&str, bool) -> Policy) -> Vec<Policy> {
    let mut policies = vec![Policy::Here; table().count()];
    let mut add = |command: &Command| {
        let is_data = matches!(command.runner, Runner::Data(_));
        policies[command.index] = policy_of(&command.full_name, is_data);
    };
    for command in table().commands() {
        for subcommand in &command.subcommands {
            add(subcommand);
        }
        add(command);
    }
    policies
}

/// The error if the client port of a cluster refuses a command within a transaction or a script.
pub fn refusal(command: &Command, args: Args<'_>) -> Option<CommandError> {
    match cluster_policy(command, args) {
        Policy::Refused(text) => Some(CommandError::text(text)),
        _ => None,
    }
}

pub(super) fn refusal_of_config_set(data: &Data, args: Args<'_>) -> Option<CommandError> {
    let mut names = args.from(2).iter().step_by(2);
    let sets_password = names.clone().any(|name| name.eq_ignore_ascii_case(b"requirepass"));
    if sets_password && data.config.load().cluster.secret.is_none() {
        return Some(CommandError::text(PASSWORD));
    }
    let name =
        names.find(|name| quorate_config::directives::find(name).is_some_and(|spec| spec.is_about_one_node()))?;
    let why = b"' is about one node, so the client port refuses it. Set it on that node's data port";
    Some(CommandError::Bytes([b"ERR The directive '", *name, why].concat()))
}

fn debugged_key<'a>(command: &Command, args: Args<'a>) -> Option<&'a [u8]> {
    let names_key =
        command.spec.special == Special::Debug && args.len() > 2 && DEBUG_ON_KEY.iter().any(|name| args.is(1, name));
    if names_key { args.get(2) } else { None }
}

/// The slots that decide where a request runs.
pub(super) fn slots(session: &Session, command: &Command, args: Args<'_>) -> SlotSet {
    if command.spec.split == Split::Shards(Shards::Cursor) {
        let slot = slot_of_cursor(parse_u64_leniently(args.at(1)).unwrap_or(0));
        return Slot::new(slot.into()).map_or(SlotSet::None, SlotSet::One);
    }
    match debugged_key(command, args) {
        Some(key) => SlotSet::One(Slot::of(key)),
        None => route::slots_of(session, command, args),
    }
}

/// Whether a command needs nothing but its keys, and doesn't block.
pub(super) fn is_simple(command: &Command, args: Args<'_>) -> bool {
    matches!(command.runner, Runner::Data(_))
        && !command.spec.flags.has(Flags::BLOCKING)
        && cluster_policy(command, args) == Policy::Keys
        && !command.has_patterns(args)
}

/// The slot of a simple command, if it has only one.
pub(super) fn only_slot(command: &Command, args: Args<'_>) -> Option<Slot> {
    match SlotSet::of_keys(command.spec.keys_of(args)) {
        SlotSet::One(slot) if is_simple(command, args) => Some(slot),
        _ => None,
    }
}

/// Whether a request is the BGSAVE for which all shards save one instant.
pub fn saves_all_shards(command: &Command, args: Args<'_>) -> bool {
    command.spec.special == Special::BgSave && args.len() == 1
}

/// The needs of a request, besides its [`slots`].
pub(super) fn needs(session: &Session, command: &Command, args: Args<'_>) -> Needs {
    let Some(transaction) = &session.transaction else {
        let all_shards = command.has_patterns(args) || cluster_policy(command, args) == Policy::AllShards;
        let script = command.spec.flags.has(Flags::SCRIPT);
        return Needs { all_shards, primary: script, script };
    };
    let mut needs = Needs::default();
    for queued in &transaction.queue {
        let command = queued.command;
        let words = queued.words();
        let args = Args::new(&words);
        let uses_databases = matches!(command.spec.split, Split::Shards(_))
            || matches!(cluster_policy(command, args), Policy::ReadShards(_) | Policy::EachShard(_));
        needs.all_shards |= uses_databases || command.has_patterns(args);
        needs.primary |= matches!(command.runner, Runner::Server) && command.spec.split == Split::None;
        needs.script |= command.spec.flags.has(Flags::SCRIPT);
    }
    needs
}

/// Whether it is harmless to run a request again whose reply was lost.
pub fn is_repeatable(command: &Command) -> bool {
    let flags = command.spec.flags;
    let only_looks = !command.shows_data
        && command.spec.special != Special::Exec
        && !flags.has(Flags::MAY_REPLICATE)
        && !flags.has(Flags::ADMIN);
    // A second XREAD with `$` would skip entries.
    let blocks_or_writes = flags.has(Flags::BLOCKING) || flags.has(Flags::WRITE);
    (flags.has(Flags::READONLY) || only_looks) && !blocks_or_writes
}

/// The most that a second run of a request could do.
#[inline]
pub(super) fn effect_of(session: &Session, command: &Command) -> Effect {
    let is_unlogged =
        |command: &Command| command.spec.flags.has(Flags::ADMIN) || command.spec.special == Special::Migrate;
    let mut queue = session.transaction.iter().flat_map(|transaction| &transaction.queue);
    if is_repeatable(command) {
        Effect::None
    } else if is_unlogged(command) || queue.any(|queued| is_unlogged(queued.command)) {
        if ADMINISTRATIVE_READS.contains(&command.full_name.as_str()) { Effect::None } else { Effect::Unlogged }
    } else {
        Effect::Logged
    }
}
