//! Answers the gateway's questions about commands, and about the node of a client session.

use std::sync::Arc;

use quorate_commands::split::Shards;
use quorate_commands::{Args, CommandError, Flags, Special, Split};
use quorate_gateway::{Address, Counter, Effect, KeyMerge, Needs, Policy, Role};
use quorate_keyspace::{Slot, SlotSet};
use quorate_resp::{Limits, Protocol};
use quorate_stdx::Now;
use quorate_values::{Case, glob_matches};

use crate::data::clients::client::Kind;
use crate::data::forward::connection::ClientDriver;
use crate::data::forward::scripts::scripts_of;
use crate::data::forward::{bundle, placement, spanning};
use crate::data::network::input_order;
use crate::data::request::guard::Refusal;
use crate::data::request::{dispatch, gates, guard};
use crate::data::scripts::cache::Retention;
use crate::data::table::{Command, Runner};
use crate::data::txn::intents::has_other_shards;

const NOT_IN_MULTI: &str = "ERR This command goes to several nodes, so the client port refuses it inside a transaction";
const ONE_DATABASE: &str = "ERR This cluster has one database. Set cluster-databases on all of its nodes";

impl quorate_gateway::Command for &'static Command {
    #[inline]
    fn resolve(words: &[&[u8]]) -> Option<Self> {
        dispatch::resolve(Args::new(words)).ok()
    }

    #[inline]
    fn role(self) -> Role {
        match self.spec.special {
            _ if matches!(self.runner, Runner::Data(_)) => Role::Other,
            Special::Multi => Role::Multi,
            Special::Exec => Role::Exec,
            Special::Select => Role::Select,
            Special::Reset => Role::Reset,
            Special::Discard | Special::Unwatch | Special::Quit => Role::Release,
            Special::ReadMode => Role::ReadMode,
            Special::Wait => Role::Wait,
            Special::BgSave => Role::BgSave,
            Special::ConfigSet => Role::ConfigSet,
            Special::Eval => Role::Eval,
            Special::ScriptLoad => Role::ScriptLoad,
            _ if input_order::is_publish(self) => Role::Publish,
            _ => match self.full_name.as_str() {
                "ping" | "echo" => Role::Echo,
                "client|caching" => Role::Caching,
                "client|reply" => Role::ReplyMode,
                _ => Role::Other,
            },
        }
    }

    fn is_write(self) -> bool {
        self.spec.flags.has(Flags::WRITE)
    }

    fn is_write_with_short_reply(self, words: &[&[u8]]) -> bool {
        self.spec.is_write_with_short_reply(Args::new(words))
    }

    fn is_blocking(self) -> bool {
        self.spec.flags.has(Flags::BLOCKING)
    }

    fn is_repeatable(self) -> bool {
        placement::is_repeatable(self)
    }

    fn may_publish(self) -> bool {
        self.spec.flags.any(Flags::MAY_REPLICATE.and(Flags::SCRIPT))
    }

    fn changes_session(self) -> bool {
        self.changes_session
    }

    fn is_never_queued(self) -> bool {
        dispatch::runs_inside_multi(self)
    }

    fn is_refused_in_transaction(self) -> bool {
        self.spec.flags.has(Flags::NO_MULTI)
    }

    fn only_slot(self, words: &[&[u8]]) -> Option<u16> {
        placement::only_slot(self, Args::new(words)).map(|slot| slot.index() as u16)
    }

    fn key_merge(self) -> Option<KeyMerge> {
        match self.spec.split {
            Split::Sum => Some(KeyMerge::Sum),
            Split::Items => Some(KeyMerge::Items),
            Split::Pairs => Some(KeyMerge::Pairs),
            _ => None,
        }
    }
}

impl quorate_gateway::SessionDriver for ClientDriver<'_> {
    type Slots = SlotSet;

    fn slot_of(key: &[u8]) -> u16 {
        Slot::of(key).index() as u16
    }

    #[inline]
    fn slot_numbers(slots: &SlotSet) -> impl Iterator<Item = u16> + Clone {
        slots.as_slice().iter().map(|slot| slot.index() as u16)
    }

    fn matches(pattern: &[u8], channel: &[u8]) -> bool {
        glob_matches(pattern, channel, Case::Sensitive)
    }

    fn clock(&self) -> Now {
        self.data.now()
    }

    fn random(&mut self) -> u64 {
        rand::random()
    }

    #[inline]
    fn count(&mut self, counter: Counter, count: u64) {
        self.local.stats.gateway.counter(counter).add(count as i64);
    }

    fn limits(&self) -> Limits {
        Limits::authenticated(self.local.published.settings.max_string)
    }

    fn database_count(&self) -> usize {
        self.data.space.databases()
    }

    fn is_admitted(&self, command: &'static Command, words: &[&[u8]]) -> bool {
        let session = &*self.session;
        let flags = command.spec.flags;
        if !session.unrestricted && !self.is_allowed(command, Args::new(words)) {
            return false;
        }
        let only_listens = session.protocol == Protocol::Resp2 && session.is_subscriber();
        if only_listens && !gates::allowed_in_subscription(command) {
            return false;
        }
        if flags.has(Flags::ADMIN) {
            return gates::refuse_protected(self.data, &self.local.published, session, command).is_none();
        }
        let uses_keys = flags.any(Flags::WRITE.and(Flags::READONLY));
        session.kind != Kind::Monitor || !uses_keys
    }

    #[inline]
    fn policy(&self, command: &'static Command, words: &[&[u8]]) -> Policy {
        if self.data.is_proxy() {
            placement::proxy_policy(command)
        } else {
            placement::policy(self.data.is_clustered, command, Args::new(words))
        }
    }

    #[inline]
    fn refusal(&self, command: &'static Command, policy: Policy, words: &[&[u8]]) -> Option<Vec<u8>> {
        self.error_for(command, policy, Args::new(words)).map(|error| error.wire().to_vec())
    }

    #[inline]
    fn slots(&self, command: &'static Command, words: &[&[u8]]) -> SlotSet {
        if let Some(place) = self.place
            && command.has_one_key_first
        {
            return SlotSet::One(place.slot);
        }
        let slots = placement::slots(self.session, command, Args::new(words));
        match &self.session.watch {
            Some(watch) if command.spec.special == Special::Exec => {
                slots.union(SlotSet::of_keys(watch.keys.iter().map(|watched| &*watched.key)))
            }
            _ => slots,
        }
    }

    #[inline]
    fn needs(&self, command: &'static Command, words: &[&[u8]]) -> Needs {
        if command.plain.is_some() {
            Needs::default()
        } else {
            placement::needs(self.session, command, Args::new(words))
        }
    }

    #[inline]
    fn effect(&self, command: &'static Command) -> Effect {
        placement::effect_of(self.session, command)
    }

    #[inline]
    fn note_together(&self, slots: &SlotSet) {
        if !matches!(slots, SlotSet::One(_)) {
            self.data.txn.note_together(&self.local.published, slots);
        }
    }

    fn leads(&self) -> bool {
        placement::leads(&self.local.published)
    }

    fn leads_alone(&self) -> bool {
        let published = &self.local.published;
        placement::is_settled_here(published, std::iter::empty()) && !has_other_shards(published)
    }

    /// It can if it won't end up at another node, and needs no state that remote sessions keep.
    fn may_run_here(&self, command: &'static Command, needs: Needs, slots: &SlotSet) -> bool {
        let may_span = (needs.all_shards || needs.script) && has_other_shards(&self.local.published);
        if may_span || self.session.tracking.is_some() {
            return false;
        }
        let needs_remote = match command.runner {
            Runner::Data(_) => {
                command.spec.flags.has(Flags::BLOCKING) || command.spec.split == Split::Shards(Shards::Cursor)
            }
            _ if self.session.transaction.is_some() => self.session.watch.is_some(),
            _ => command.spec.special == Special::Migrate,
        };
        !needs_remote && placement::is_settled_here(&self.local.published, slots.iter())
    }

    fn may_publish_now(&mut self, rest_len: usize, has_changes: bool) -> bool {
        input_order::is_in_order(self.data, self.client.worker, self.session, rest_len, has_changes)
    }

    fn has_obstacle(&self) -> bool {
        self.data.service.verdict().obstacle().is_some()
    }

    fn replicas(&self) -> Vec<Address> {
        self.data.drivers().replica_addresses()
    }

    #[inline]
    fn use_scripts(&self, command: &'static Command, words: &[&[u8]]) -> bool {
        self.has_scripts(command, Args::new(words))
    }

    #[inline]
    fn scripts_to_share(&mut self, command: &'static Command, words: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
        self.load_new_scripts(command, Args::new(words))
    }

    fn script_sources(&self, command: &'static Command, words: &[&[u8]]) -> Vec<Arc<[u8]>> {
        scripts_of(self.session, command, Args::new(words))
            .iter()
            .filter_map(|id| self.data.scripts.source(id))
            .collect()
    }

    fn remember_script(&self, source: &[u8]) {
        self.keep_script(source, Retention::Evictable);
    }

    fn pin_script(&self, source: &[u8]) {
        self.keep_script(source, Retention::Pinned);
    }

    fn coordinate(&mut self, calls: Vec<quorate_gateway::Call<&'static Command>>) {
        bundle::submit(self.data, self.client, self.session, calls);
    }

    fn give_up_spanning(&mut self) {
        spanning::give_up(self.session);
    }
}

impl ClientDriver<'_> {
    /// Whether the client's login and the rules of its user allow this request.
    fn is_allowed(&self, command: &Command, args: Args<'_>) -> bool {
        let session = &*self.session;
        if session.is_stranger(&self.local.published) {
            return command.spec.flags.has(Flags::NO_AUTH);
        }
        match guard::judge(session, command, args) {
            None => true,
            // Queued commands are checked again when they run.
            Some(Refusal::Reaches(_)) => session.transaction.is_some(),
            Some(_) => false,
        }
    }

    /// The error if the client port doesn't take this request.
    fn error_for(&self, command: &Command, policy: Policy, args: Args<'_>) -> Option<CommandError> {
        let is_queued = self.session.transaction.is_some();
        if is_queued && (policy == Policy::NO_CLUSTER || command.spec.flags.has(Flags::NO_MULTI)) {
            return None;
        }
        let special = command.spec.special;
        match policy {
            Policy::Refused(text) => Some(CommandError::text(text)),
            Policy::EachNode(_) if is_queued && special != Special::ScriptLoad => {
                Some(CommandError::text(NOT_IN_MULTI))
            }
            Policy::EachNode(_) if special == Special::ConfigSet && !self.data.is_proxy() => {
                placement::refusal_of_config_set(self.data, args)
            }
            Policy::Here if special == Special::Select => self.refusal_of_select(args),
            _ => None,
        }
    }

    fn refusal_of_select(&self, args: Args<'_>) -> Option<CommandError> {
        let has_one_database = self.data.is_clustered && self.data.space.databases() == 1;
        let is_refused = has_one_database && args.int(1).is_ok_and(|db| db > 0);
        is_refused.then_some(CommandError::text(ONE_DATABASE))
    }
}
