//! Runs the requests about the session within a remote session's batch. Each succeeds, or the batch ends before it.

use std::sync::Arc;

use quorate_commands::Args;
use quorate_gateway::SessionRequest;
use quorate_keyspace::Db;

use crate::data::clients::client::{Blocked, Client, Session};
use crate::data::forward::proxied::rights;
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::request::dispatch;
use crate::data::request::dispatch::{Step, resolve};
use crate::data::stats::Verdict;

impl Worker {
    /// Runs a request of a batch of the kind `BatchKind::Session`.
    pub(super) fn run_in_session(
        &mut self,
        client: &Arc<Client>,
        words: &[&[u8]],
        run: impl FnOnce(&mut Worker) -> Step,
    ) -> Step {
        let Thread { data, presence, local, net, .. } = &mut self.thread;
        let args = Args::new(words);
        let Ok(command) = resolve(args) else { return run(self) };
        let mut session = presence.session(client);
        if session.transaction.is_some() && !dispatch::runs_inside_multi(command) {
            // As for a queue that the gateway sends, EXEC checks the rights and the state of the node.
            dispatch::queue(local, &mut session, command, args);
            return Step::Done;
        }
        let request = SessionRequest::of(command, words, data.space.databases());
        let step = match request {
            None => run(self),
            Some(SessionRequest::Echo) => self.run_words_here(client, words),
            Some(request) if request != SessionRequest::Select(None) && rights::may_send(&session, words) => {
                match request {
                    SessionRequest::Multi => session.transaction = Some(Box::default()),
                    SessionRequest::Select(Some(db)) => session.db = Db(db),
                    _ => {}
                }
                local.count_call(command, 0, Verdict::Done);
                session.reply().simple("OK");
                Step::Done
            }
            Some(_) => {
                cut_short(&mut session);
                net.links.primary.note_progress(client.id);
                Step::Postponed
            }
        };
        let mut session = self.thread.presence.session(client);
        if step == Step::Done
            && session.transaction.is_none()
            && let Some(remote) = session.remote_mut()
        {
            remote.note_session_request(request);
        }
        step
    }
}

/// Ends the batch of a remote session before its next request, which the gateway routes again at once.
pub(super) fn cut_short(session: &mut Session) {
    session.blocked = Some(Blocked::OnLink);
    if let Some(remote) = session.remote_mut() {
        remote.cut_short();
    }
}
