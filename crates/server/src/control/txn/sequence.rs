//! Turns commands into steps for the owners of their keys, and the answers into replies.
//!
//! Commands share a round until one of them needs its answers to go on. So most transactions take a single round.

use std::collections::VecDeque;

use quorate_cluster::Map;
use quorate_commands::split::{self, Progress};
use quorate_commands::{Args, Flags, Origin, Split};
use quorate_gateway::Reads;
use quorate_keyspace::{Db, Slot, SlotSet};
use quorate_resp::{Protocol, ReplyWriter};
use quorate_txn::Query;

use super::query::{Action, Answer, Gate, Key, MALFORMED, REPLY_TOO_LONG, Step, Version, Write, borrowed, error_reply};
use crate::data::table::{Command, Runner};
use crate::data::txn::{Call, Watched};

/// Most keys of one request that the balancer learns of.
const NOTED_KEYS: usize = 256;

/// The state of the client while the commands run.
pub(super) struct Setting<'s> {
    pub(super) map: &'s Map,
    pub(super) db: Db,
    pub(super) protocol: Protocol,
    /// The length that the output may reach, in bytes.
    pub(super) limit: usize,
    pub(super) source: Source,
    /// The whole request is an EXEC.
    pub(super) is_transaction: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Client,
    Transaction,
    /// `gate` is the strictest one for the script's writes; `None` until its first write has decided that.
    Script {
        gate: Option<Gate>,
        has_written: bool,
    },
}

/// All that an attempt learns besides its reply.
#[derive(Default)]
pub(super) struct Notes {
    pub(super) keys: Vec<Vec<u8>>,
    /// The versions of the streams that a blocking command has seen.
    pub(super) versions: Vec<(Vec<u8>, Version)>,
    pub(super) has_written: bool,
    pub(super) reads: Reads,
}

/// A command that has begun.
struct Begun {
    /// Its index among the calls.
    index: usize,
    /// The replies to its earlier steps.
    rounds: Vec<Vec<Vec<u8>>>,
    /// The number of its steps in the present round.
    asked: usize,
    /// Its steps' keys, if it may block.
    keys: Vec<Vec<u8>>,
    is_whole: bool,
    reply: Option<Vec<u8>>,
}

#[derive(Default)]
pub(super) struct Sequence {
    /// The number of watched keys in the present round.
    watched: usize,
    begun: VecDeque<Begun>,
    /// The index of the next call.
    next: usize,
    /// No step depends on the answers to the present round.
    is_in_last_round: bool,
}

/// Whether one shard has all these slots.
pub(super) fn is_together(map: &Map, slots: &SlotSet) -> bool {
    let mut owners = slots.iter().map(|slot| map.owner(slot.index() as u16).map(|owner| owner.id));
    owners.next().is_none_or(|first| owners.all(|owner| owner == first))
}

/// Whether a [`Sequence`] can run a command. The others need a thread of their own.
pub(super) fn takes(map: &Map, command: &Command, args: Args<'_>) -> bool {
    let spec = command.spec;
    let slots = SlotSet::of_keys(command.spec.keys_of(args));
    let is_on_keys = matches!(command.runner, Runner::Data(_)) || (spec.only_reads() && !spec.flags.has(Flags::SCRIPT));
    matches!(spec.split, Split::Message { .. })
        || (is_on_keys
            && slots != SlotSet::None
            && !spec.needs_exclusive(args)
            && (spec.split.has_steps() || is_together(map, &slots)))
}

impl Setting<'_> {
    pub(super) fn gate(&self, flags: Flags) -> Gate {
        match (self.source, Gate::of(flags)) {
            (Source::Script { gate: Some(Gate::Write), .. }, Gate::Memory) => Gate::Write,
            (_, gate) => gate,
        }
    }

    /// The reply that ends the request, because an owner has refused a step.
    pub(super) fn refusal(&self, error: &[u8]) -> Vec<u8> {
        let head: &[u8] = if self.is_transaction { b"EXECABORT Transaction discarded because of: " } else { b"" };
        error_reply([head, error].concat())
    }

    pub(super) fn origin(&self) -> Origin {
        if matches!(self.source, Source::Script { .. }) { Origin::Script } else { Origin::Transaction }
    }

    /// The action that runs a command. The output has `used` bytes.
    pub(super) fn action(&self, words: Vec<Vec<u8>>, used: usize) -> Action {
        let is_resp3 = self.protocol == Protocol::Resp3;
        let is_of_script = self.origin() == Origin::Script;
        Action::Command { db: self.db.0, words, is_resp3, is_of_script, room: self.limit.saturating_sub(used) as u64 }
    }
}

impl Notes {
    pub(super) fn note(&mut self, command: &Command, args: Args<'_>) {
        let room = NOTED_KEYS - self.keys.len();
        self.keys.extend(command.spec.keys_of(args).take(room).map(<[u8]>::to_vec));
        if command.spec.flags.has(Flags::READONLY) {
            self.reads = self.reads.max(Reads::Tracked);
        }
    }

    pub(super) fn note_untracked(&mut self, is_untracked: bool) {
        self.reads = self.reads.max(if is_untracked { Reads::Untracked } else { Reads::None });
    }
}

impl Sequence {
    /// The queries that must precede the first commands of an EXEC.
    pub(super) fn watch(&mut self, watched: &Watched) -> Vec<Query> {
        self.watched = watched.keys.len();
        let query = |(db, name): &(Db, Box<[u8]>)| {
            Step::of(Action::Watch { key: Key::new(*db, name), number: watched.number }).on([Slot::of(name)])
        };
        watched.keys.iter().map(query).collect()
    }

    pub(super) fn is_in_last_round(&self) -> bool {
        self.is_in_last_round
    }

    /// Takes the answers to the last queries.
    ///
    /// # Errors
    /// The reply that ends the request.
    pub(super) fn on_answers(
        &mut self,
        answers: Vec<Answer>,
        setting: &Setting<'_>,
        notes: &mut Notes,
    ) -> Result<(), Vec<u8>> {
        let mut answers = answers.into_iter();
        let is_unchanged = |answer| matches!(answer, Answer::Watch { has_changed: false });
        if !answers.by_ref().take(std::mem::take(&mut self.watched)).all(is_unchanged) {
            let mut reply = Vec::new();
            ReplyWriter::new(&mut reply, setting.protocol).null_array();
            return Err(reply);
        }
        for begun in self.begun.iter_mut().filter(|begun| begun.reply.is_none()) {
            let mut replies = Vec::with_capacity(begun.asked);
            let mut keys = std::mem::take(&mut begun.keys).into_iter();
            for answer in answers.by_ref().take(begun.asked) {
                replies.push(match answer {
                    Answer::Reply { bytes, version, is_untracked, .. } => {
                        notes.note_untracked(is_untracked);
                        notes.versions.extend(keys.next().map(|key| (key, version)));
                        bytes
                    }
                    Answer::Refused { error } => return Err(setting.refusal(&error)),
                    _ => return Err(error_reply(MALFORMED)),
                });
            }
            begun.rounds.push(replies);
        }
        Ok(())
    }

    /// Appends the replies that are complete to `out`, and returns the next queries. There are none at the end.
    ///
    /// # Errors
    /// The reply that ends the request.
    pub(super) fn advance(
        &mut self,
        calls: &[Call],
        setting: &Setting<'_>,
        notes: &mut Notes,
        out: &mut Vec<u8>,
    ) -> Result<Vec<Query>, Vec<u8>> {
        let mut queries = Vec::new();
        let mut may_go_on = true;
        for begun in &mut self.begun {
            may_go_on = begun.advance(&calls[begun.index], setting, notes, (&mut queries, out.len()));
        }
        while let Some(call) = calls.get(self.next).filter(|_| may_go_on) {
            let rounds = Vec::new();
            let keys = Vec::new();
            let reply = call.refusal.clone();
            let mut begun = Begun { index: self.next, rounds, asked: 0, keys, is_whole: false, reply };
            may_go_on = begun.advance(call, setting, notes, (&mut queries, out.len()));
            self.begun.push_back(begun);
            self.next += 1;
        }
        self.is_in_last_round = may_go_on;
        while let Some(reply) = self.begun.front_mut().and_then(|begun| begun.reply.take()) {
            self.begun.pop_front();
            out.extend_from_slice(&reply);
        }
        if out.len() > setting.limit { Err(error_reply(REPLY_TOO_LONG)) } else { Ok(queries) }
    }
}

impl Begun {
    /// Finds the reply, or adds the next steps. Returns whether the next command may join their round.
    fn advance(
        &mut self,
        call: &Call,
        setting: &Setting<'_>,
        notes: &mut Notes,
        (queries, used): (&mut Vec<Query>, usize),
    ) -> bool {
        if self.reply.is_some() {
            return true;
        }
        let spec = call.command.spec;
        let words = borrowed(&call.words);
        let args = Args::new(&words);
        let gate = setting.gate(spec.flags);
        if self.rounds.is_empty() {
            notes.note(call.command, args);
            let (slots, action) = match spec.split {
                Split::Message { is_sharded } => {
                    let write = Write::Message { channel: words[1].to_vec(), payload: words[2].to_vec(), is_sharded };
                    (SlotSet::One(Slot::of(words[1])), Some(Action::Write { write }))
                }
                _ => (SlotSet::of_keys(spec.keys_of(args)), None),
            };
            // A blocking command must report each of its streams.
            let reports = spec.split == Split::Streams && setting.source == Source::Client;
            self.is_whole = !reports && is_together(setting.map, &slots);
            if self.is_whole {
                let action = action.unwrap_or_else(|| setting.action(call.words.clone(), used));
                queries.push(Step { action, gate, counts_as: call.words[0].clone() }.on(slots.iter()));
                self.asked = 1;
                return true;
            }
        }
        let progress = match self.is_whole {
            true => Progress::Reply(self.rounds[0].remove(0)),
            false => split::next(spec, args, setting.protocol, &self.rounds),
        };
        match progress {
            Progress::Reply(reply) => {
                notes.has_written |= gate != Gate::Open;
                self.reply = Some(reply);
                true
            }
            Progress::Steps { steps, is_last } => {
                self.asked = steps.len();
                let mut counts_as = if self.rounds.is_empty() { call.words[0].clone() } else { Vec::new() };
                for split::Step { key, words } in steps {
                    let action = setting.action(words, used);
                    let counts_as = std::mem::take(&mut counts_as);
                    queries.push(Step { action, gate, counts_as }.on([Slot::of(args.at(key))]));
                    if spec.split == Split::Streams && setting.source == Source::Client {
                        self.keys.push(call.words[key].clone());
                    }
                }
                is_last
            }
        }
    }
}
