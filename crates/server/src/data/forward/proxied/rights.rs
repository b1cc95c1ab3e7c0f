//! Checks all that a proxy asks for its remote sessions against their logins: profiles, subscriptions, the state in a batch, and requests.

use std::sync::Arc;

use quorate_acl::{Context, Reason};
use quorate_commands::{Args, CommandError, Flags, Special};
use quorate_gateway::{Batch, CHECK, Policy, Profile, STATE_FORBIDDEN, Stop, Topic};

use crate::data::clients::client::{Client, Session};
use crate::data::clients::client_list::is_printable;
use crate::data::forward::placement::{proxy_policy, refusal_of_config_set};
use crate::data::forward::remote_session::{hand_back, stop_unless_leading};
use crate::data::network::thread::Thread;
use crate::data::network::worker::Worker;
use crate::data::published::Published;
use crate::data::request::dispatch::{self, Step};
use crate::data::request::{gates, guard};
use crate::data::state::Data;
use crate::data::table::Command;

const LOGIN_ENDED: &str = "WRONGPASS The password or the user of this connection is no longer valid. Connect again";
const NOT_FORWARDED: CommandError = CommandError::text("ERR A proxy may not forward this command");

/// Whether the user of a session may send this request.
pub(in crate::data::forward) fn may_send(session: &Session, words: &[&[u8]]) -> bool {
    let args = Args::new(words);
    let is_allowed = |command| session.authenticated && guard::judge(session, command, args).is_none();
    session.unrestricted || dispatch::resolve(args).is_ok_and(is_allowed)
}

/// Whether the parts of a divided command prove the right to all of it. With selectors, each part could pass another one.
pub(in crate::data::forward) fn may_be_divided(session: &Session) -> bool {
    session.proxied().is_none() || session.user.as_ref().is_none_or(|user| user.other_selectors().is_empty())
}

/// Logs a remote session in as its profile says.
///
/// # Errors
/// The text for the client, which must be closed.
pub(in crate::data::forward) fn log_in(
    data: &Data,
    client: &Client,
    session: &mut Session,
    profile: &Profile<'_>,
) -> Result<(), &'static str> {
    let key = profile.proxied.as_ref().map(|proxied| proxied.key);
    if key.is_some_and(|key| data.killed_clients.lock().contains(key)) {
        // CLIENT KILL sends no error.
        return Err("");
    }
    let published = data.published();
    let login = profile.proxied.as_ref().and_then(|proxied| proxied.login.as_ref());
    session.become_default_user(&published);
    if let Some(login) = login {
        let Some(user) = published.users.get(&login.user).filter(|user| user.lets_in(&login.password)) else {
            guard::note(data, client, session, Reason::Auth, Context::TopLevel, b"AUTH", &login.user);
            return Err(LOGIN_ENDED);
        };
        session.log_in_as(user, &published);
    }
    if let Some(proxied) = session.proxied_mut() {
        proxied.key = key;
        proxied.login = login.cloned();
    }
    let may_track = profile.tracking.is_none() || may_send(session, &[b"CLIENT", b"TRACKING", b"ON"]);
    if may_track && is_printable(profile.name) { Ok(()) } else { Err(STATE_FORBIDDEN) }
}

pub(in crate::data::forward) fn may_listen(session: &Session, topic: Topic, is_on: bool, names: &[&[u8]]) -> bool {
    let command: &[u8] = match (topic, is_on) {
        (Topic::Channel, true) => b"SUBSCRIBE",
        (Topic::Channel, false) => b"UNSUBSCRIBE",
        (Topic::Pattern, true) => b"PSUBSCRIBE",
        (Topic::Pattern, false) => b"PUNSUBSCRIBE",
        (Topic::ShardChannel, true) => b"SSUBSCRIBE",
        (Topic::ShardChannel, false) => b"SUNSUBSCRIBE",
        (Topic::Commands, _) => b"MONITOR",
    };
    may_send(session, &[&[command], names].concat())
}

/// Whether the user could have brought a connection of its own into the state of this batch.
pub(in crate::data::forward) fn may_have_state(session: &Session, batch: &Batch<'_>) -> bool {
    if session.unrestricted {
        return true;
    }
    (batch.db == 0 || may_send(session, &[b"SELECT", batch.db.to_string().as_bytes()]))
        && (!batch.no_touch || may_send(session, &[b"CLIENT", b"NO-TOUCH", b"ON"]))
        && (batch.waits.is_none() || may_send(session, &[b"CLIENT", b"SYNC-REPLICATION", b"OFF"]))
}

/// A user with only EVALSHA must not get to run scripts of its own.
pub(in crate::data::forward) fn may_add_scripts(session: &Session) -> bool {
    may_send(session, &[b"SCRIPT", b"LOAD", b""])
        || may_send(session, &[b"EVAL", b"", b"0"])
        || may_send(session, &[b"EVAL_RO", b"", b"0"])
}

/// A remote session with all that decides about its requests.
struct Applicant<'a> {
    data: &'a Data,
    published: &'a Published,
    client: &'a Client,
    session: &'a mut Session,
}

impl Applicant<'_> {
    fn require_right(&mut self, command: &Command, args: Args<'_>) -> Result<(), CommandError> {
        if self.session.unrestricted {
            return Ok(());
        }
        match gates::turn_away(self.published, self.session, command) {
            Some(error) => Err(error),
            None => self.require_rule(command, args),
        }
    }

    fn require_rule(&self, command: &Command, args: Args<'_>) -> Result<(), CommandError> {
        let Some(refusal) = guard::judge(self.session, command, args) else { return Ok(()) };
        Err(guard::explain(self.data, self.client, self.session, command, args, refusal, Context::TopLevel))
    }

    /// A request on several shards never meets the gates, so its rights are checked here.
    fn require_forwardable(&mut self, command: &Command, args: Args<'_>) -> Result<(), CommandError> {
        self.require_right(command, args)?;
        let is_for_any_node = self.session.remote().is_some_and(|remote| remote.is_for_any_node());
        match proxy_policy(command) {
            Policy::EachNode(_) if command.spec.special == Special::ConfigSet => {
                refusal_of_config_set(self.data, args).map_or(Ok(()), Err)
            }
            Policy::EachNode(_) => Ok(()),
            _ if is_for_any_node => Err(NOT_FORWARDED),
            Policy::Refused(_) | Policy::Here | Policy::Listen { .. } | Policy::Tracking => Err(NOT_FORWARDED),
            Policy::Exec => self.require_queue(),
            _ => Ok(()),
        }
    }

    /// One server refuses a command when it is queued, and then runs none of the transaction.
    fn require_queue(&self) -> Result<(), CommandError> {
        let multi = Args::new(&[b"MULTI"]);
        self.require_rule(dispatch::resolve(multi)?, multi)?;
        for queued in self.session.queued_commands() {
            let command = queued.command;
            let words = queued.words();
            let args = Args::new(&words);
            let special = command.spec.special;
            let may_be_queued = match proxy_policy(command) {
                Policy::Refused(_) | Policy::Listen { .. } | Policy::Tracking => false,
                Policy::Here => !command.changes_session || matches!(special, Special::Select | Special::ReadMode),
                Policy::EachNode(_) => special == Special::ScriptLoad,
                _ => true,
            };
            if !may_be_queued || special.is_never_queued() || command.spec.flags.has(Flags::NO_MULTI) {
                return Err(NOT_FORWARDED);
            }
            self.require_rule(command, args)?;
        }
        Ok(())
    }
}

impl Worker {
    /// Answers a check, or refuses a request. Returns `None` if the request goes on like that of a gateway.
    pub(in crate::data::forward) fn screen_request(&mut self, client: &Arc<Client>, words: &[&[u8]]) -> Option<Step> {
        let screened = match words {
            [CHECK, request @ ..] if !request.is_empty() => self.answer_check(client, request),
            _ => {
                let Thread { data, presence, local, .. } = &mut self.thread;
                let session = &mut *presence.session(client);
                let args = Args::new(words);
                let command = dispatch::resolve(args).ok()?;
                let mut applicant = Applicant { data, published: &local.published, client, session };
                Err(refused(applicant.require_forwardable(command, args).err()?))
            }
        };
        match screened {
            Ok(step) => Some(step),
            Err(stop) => {
                hand_back(&mut self.thread.presence.session(client), stop);
                self.thread.net.links.primary.note_progress(client.id);
                Some(Step::Postponed)
            }
        }
    }

    fn answer_check(&mut self, client: &Arc<Client>, words: &[&[u8]]) -> Result<Step, Stop> {
        let Thread { data, presence, local, .. } = &mut self.thread;
        if let Some(stop) = stop_unless_leading(data, &local.published) {
            return Err(stop);
        }
        let session = &mut *presence.session(client);
        let args = Args::new(words);
        let command = dispatch::resolve(args).map_err(refused)?;
        Applicant { data, published: &local.published, client, session }
            .require_right(command, args)
            .map_err(refused)?;
        // The proxy knows neither the passwords nor the number of databases.
        if matches!(command.spec.special, Special::Login | Special::Select) {
            return Ok(self.run_words_here(client, words));
        }
        session.reply().simple("OK");
        Ok(Step::Done)
    }
}

fn refused(error: CommandError) -> Stop {
    Stop::Refused(error.wire().to_vec())
}
