//! Performs the gateway's decision about each request of a client session.

use std::sync::Arc;

use quorate_commands::{Args, CommandError, Flags, Special};
use quorate_gateway::{Decision, Policy, Push};
use quorate_keyspace::Place;

use crate::data::clients::client::{Client, Excess, ReplyMode};
use crate::data::forward::placement::policy;
use crate::data::forward::{host, member_reads, placement, spanning};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::request::call::Request;
use crate::data::request::dispatch;
use crate::data::request::dispatch::Step;
use crate::data::table::{Command, table};
use crate::data::txn::intents::has_other_shards;

pub(super) const UNSAVED: &[u8] =
    b"-MISCONF The change is in force, but this host's disk is full, so a restart may undo it. Free space, and repeat it\r\n";

impl Worker {
    /// Runs a request of a client session or a remote session.
    pub(crate) fn request_of_client_port(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> Step {
        let args = Args::new(words);
        if let Some(key_place) = place
            && let Some(command) = self.simple_local_command(client, args, key_place)
        {
            return dispatch::resolved(&mut self.thread, client, Request { command, args, raw, place });
        }
        let is_answered = member_reads::try_answer(&mut self.thread, client, args, place);
        if is_answered {
            return Step::Done;
        }
        let decision = host::with(&mut self.thread, client, |gateway| {
            gateway.driver.place = place;
            gateway.decide(words)
        });
        match decision {
            None => self.request_of_remote(client, words, raw, place),
            Some(Decision::Postponed) => Step::Postponed,
            Some(Decision::Answered) => Step::Done,
            Some(Decision::Refuse(command, error)) => {
                self.refuse_at_gateway(client, command, &CommandError::Bytes(error))
            }
            Some(Decision::Queue(command)) => {
                let mut session = self.thread.presence.session(client);
                session.command_count += 1;
                dispatch::queue(&mut self.thread.local, &mut session, command, args);
                Step::Done
            }
            Some(Decision::Run) => self.run_here(client, words, raw, place),
            Some(Decision::RunAndStartOver) => {
                let step = self.run_here(client, words, raw, place);
                host::with(&mut self.thread, client, |gateway| gateway.renew_remotes());
                step
            }
            Some(Decision::RunSubscriptions) => self.change_subscriptions(client, words),
            Some(Decision::RunFirst(policy)) => self.run_here_then_spread(client, words, policy),
            Some(Decision::Spans(command)) => spanning::on_request(&mut self.thread, client, command, args),
        }
    }

    /// The command, if it is the most common request of a client session: one on a single key of this node. The gateway would only
    /// say `Run`.
    #[inline]
    fn simple_local_command(&mut self, client: &Client, args: Args<'_>, place: Place) -> Option<&'static Command> {
        let Thread { data, presence, local, .. } = &mut self.thread;
        let mut session = presence.session(client);
        let is_here = placement::is_settled_here(&local.published, std::iter::once(place.slot))
            && session.client_session().is_some_and(|client| client.is_first_try())
            && session.transaction.is_none()
            && session.tracking.is_none();
        if !is_here {
            return None;
        }
        let command = table().find(args.at(0))?;
        let is_simple = command.plain.is_some()
            && command.spec.arity.accepts(args.len())
            && policy(data.is_clustered, command, args) == Policy::Keys;
        // The gateway would send such a write through a remote session (`gateway/client/decision.rs`).
        let needs_commit_first =
            has_other_shards(&local.published) && command.spec.flags.has(Flags::WRITE) && data.has_feed();
        if !is_simple || needs_commit_first {
            return None;
        }
        session.durability.outlast_role(data.commit_point.role_changes());
        Some(command)
    }

    fn refuse_at_gateway(&mut self, client: &Client, command: &'static Command, error: &CommandError) -> Step {
        let Thread { presence, local, .. } = &mut self.thread;
        let session = &mut *presence.session(client);
        session.command_count += 1;
        local.stats.rejected(command);
        if command.spec.special == Special::Exec {
            session.watch = None;
        }
        if error.wire().starts_with(b"LOADING") {
            // Clients would not look for this word behind EXECABORT.
            dispatch::send_elsewhere(local, session, command, error);
        } else {
            dispatch::refuse(local, session, Some(command), error);
        }
        Step::Done
    }

    fn change_subscriptions(&mut self, client: &Arc<Client>, words: &[&[u8]]) -> Step {
        let step = self.run_words_here(client, words);
        if step == Step::Done {
            host::with(&mut self.thread, client, |gateway| gateway.finish_change());
        }
        step
    }

    /// Gives the gateway a message from the mailbox, for a client whose subscriptions are changing.
    #[cold]
    pub(crate) fn pass_to_gateway(&mut self, client: &Client, message: Push<'_>) {
        host::with(&mut self.thread, client, |gateway| gateway.on_published(message));
    }

    /// Runs a request in the client's own session.
    pub(super) fn run_here(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        raw: Option<&[u8]>,
        place: Option<Place>,
    ) -> Step {
        self.thread.local.logs_by_slot = self.thread.data.is_clustered;
        let is_tracking = self.thread.presence.session(client).tracking.is_some();
        let step = if is_tracking {
            self.dispatch_tracked(client, words, raw, place)
        } else {
            dispatch::request(&mut self.thread, client, words, raw, place)
        };
        self.thread.local.logs_by_slot = false;
        step
    }

    /// The same for a request of which only the words are known.
    pub(super) fn run_words_here(&mut self, client: &Arc<Client>, words: &[&[u8]]) -> Step {
        let raw = None;
        let place = None;
        self.run_here(client, words, raw, place)
    }

    /// Runs a request here, and keeps its reply until the other nodes have answered too.
    fn run_here_then_spread(&mut self, client: &Arc<Client>, words: &[&[u8]], policy: Policy) -> Step {
        let mut session = self.thread.presence.session(client);
        let start = session.out.len();
        let mode = std::mem::replace(&mut session.reply_mode, ReplyMode::On);
        let step = self.run_words_here(client, words);
        let mut session = self.thread.presence.session(client);
        session.reply_mode = mode;
        if step == Step::Postponed || session.output_excess == Excess::Fatal {
            return step;
        }
        // The request counts when it is answered.
        session.command_count -= 1;
        let mut reply = session.out.split_off(start);
        if session.client_session().is_some_and(|client_session| client_session.has_changed_settings()) {
            let has_room = self.thread.data.drivers().await_saved_settings();
            if !has_room {
                reply = UNSAVED.to_vec();
            }
        }
        // A client that has closed itself gets its reply afterwards.
        let closes_after_reply = session.closing.take().is_some();
        host::with(&mut self.thread, client, |gateway| gateway.spread(policy, words, reply, closes_after_reply));
        Step::Postponed
    }
}
