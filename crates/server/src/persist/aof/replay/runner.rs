//! Runs the commands of an append-only file on one thread, as an internal client.

use std::io;
use std::sync::Arc;

use mio::net::UnixStream;
use quorate_commands::{Args, Origin};
use quorate_keyspace::{Db, Scope};
use quorate_stdx::{Now, Rng};

use super::Trouble;
use crate::data::clients::client::{Kind, Peer, ReplyMode, Session, Socket};
use crate::data::clients::sessions::Private;
use crate::data::request::call::{Access, After, Cx, Local};
use crate::data::request::{dispatch, stream};
use crate::data::stats::Statistics;
use crate::data::table::Command;
use crate::persist::Storage;
use crate::persist::load::Place;

pub(super) struct Runner<'a> {
    storage: &'a Arc<Storage>,
    client: Private,
    local: Local,
    scope: Scope,
    /// The time at the last check for other work.
    pub(super) now: Now,
    /// The reply to the last request, which nobody reads.
    reply: Vec<u8>,
    /// Keeps the other end of the client's socket open.
    _other_end: UnixStream,
}

impl<'a> Runner<'a> {
    pub(super) fn new(storage: &'a Arc<Storage>) -> io::Result<Runner<'a>> {
        let (socket, other_end) = UnixStream::pair()?;
        let mut session = Session::new(Socket::Unix(socket), Peer::Unix(String::new()), storage.mono());
        session.kind = Kind::Primary;
        session.become_superuser();
        session.reply_mode = ReplyMode::Off;
        let mut scope = storage.published().scope(storage.now().unix, Rng::new(0));
        scope.expiry = stream::EXPIRY;
        // These commands were counted when clients ran them, so their statistics go to a throwaway copy.
        let mut local = Local::new(storage.published(), Arc::new(Statistics::default()), 0);
        // Subscribers have had their events, too.
        local.events = Default::default();
        Ok(Runner {
            storage,
            client: Private::new(session),
            local,
            scope,
            now: storage.now(),
            reply: Vec::new(),
            _other_end: other_end,
        })
    }

    /// Continues in `db`, outside of any transaction.
    pub(super) fn restart_in(&mut self, db: Db) {
        let mut session = self.client.session();
        session.db = db;
        session.transaction = None;
    }

    pub(super) fn db(&mut self) -> Db {
        self.client.session().db
    }

    pub(super) fn is_in_transaction(&mut self) -> bool {
        self.client.session().transaction.is_some()
    }

    /// A member must be active.
    pub(super) fn run(
        &mut self,
        place: &mut Place<'_, '_>,
        command: &'static Command,
        words: &[&[u8]],
    ) -> Result<(), Trouble> {
        let args = Args::new(words);
        let mut session = self.client.session();
        if session.transaction.is_some() && !dispatch::runs_inside_multi(command) {
            dispatch::queue(&mut self.local, &mut session, command, args);
            session.out.clear();
            return Ok(());
        }
        let needs_exclusive = dispatch::needs_exclusive(&session, command, args);
        let key = words.get(1).filter(|_| command.has_one_key_first);
        let key_place = key.map(|key| quorate_keyspace::Place::of(session.db, key));
        let storage = self.storage;
        let scope = &self.scope;
        let own = &mut self.client;
        let local = &mut self.local;
        let now = self.now;
        let origin = Origin::Replication;
        let reply = &mut self.reply;
        let mut call = |access: Access<'_, '_>| {
            reply.clear();
            let (client, session) = own.split();
            Cx {
                data: &storage.data,
                client,
                session,
                access,
                scope,
                local: &mut *local,
                net: None,
                out: &mut *reply,
                output_limit: usize::MAX,
                now,
                origin,
                command,
            }
            .call_at(args, None, key_place);
            std::mem::take(&mut local.after_command) == After::Again
        };
        let again = match place {
            Place::Exclusive(exclusive) => call(Access::Exclusive(exclusive)),
            Place::Member(member) => {
                let again = !needs_exclusive && call(Access::Active(member));
                if needs_exclusive || again {
                    member.leave();
                    member.exclusively(|exclusive| call(Access::Exclusive(exclusive)));
                    member.enter();
                }
                false
            }
        };
        debug_assert!(!again, "a command with exclusive access never runs again");
        self.local.flushed_databases.clear();
        self.check_limits(command)
    }

    /// Redis ignores all errors in its file. But a member of a sync set vouches for each write up to its offset.
    fn check_limits(&self, command: &Command) -> Result<(), Trouble> {
        const ERRORS: [&str; 4] =
            ["SELECT is not allowed", "DB index is out of range", "proto-max-bulk-len", "bit offset"];
        if self.storage.commit_point.is_on()
            && let Some(failure) = stream::of_reply(command, &self.reply, &[])
            && ERRORS.iter().any(|error| failure.why.contains(error))
        {
            return Err(Trouble::BeyondLimit(failure.why));
        }
        Ok(())
    }
}
