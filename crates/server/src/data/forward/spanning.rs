//! Hands the requests of the plain port that span shards to the driver. The client is blocked until its reply comes as mail.

use std::sync::Arc;

use quorate_commands::{Args, Group};

use crate::data::clients::client::{Blocked, Client, Session};
use crate::data::clients::output_limit;
use crate::data::clients::transaction::Queued;
use crate::data::network::thread::Thread;
use crate::data::request::dispatch::{self, Step};
use crate::data::request::table::{Command, Runner};
use crate::data::state::Data;
use crate::data::txn::intents::has_other_shards;
use crate::data::txn::{Event, Job, Watched};

/// Whether [`on_request`] gets a request in a cluster wherever its keys are. The owners of watched keys keep their flags for the
/// driver. A script within a transaction may turn to another shard when earlier commands have written. The patterns of SORT
/// may lead to any shard.
pub fn takes(data: &Data, session: &Session, command: &Command, args: Args<'_>) -> bool {
    match (command.spec.name, &session.transaction) {
        ("watch", None) => true,
        ("bgsave", None) => args.len() == 1,
        ("exec", Some(transaction)) if !transaction.broken => {
            let mut specs = transaction.queue.iter().map(|queued| queued.command.spec);
            let has_script = specs.any(|spec| spec.group == Group::Scripting && !spec.keys.is_empty());
            let reaches = |queued: &Queued| {
                queued.command.spec.reaches.is_some() && has_patterns(queued.command, Args::new(&queued.words()))
            };
            session.watch.is_some()
                || (has_script && has_other_shards(&data.published()))
                || transaction.queue.iter().any(reaches)
        }
        (_, transaction) => transaction.is_none() && has_patterns(command, args),
    }
}

/// Whether a command on keys also uses keys that it doesn't name.
pub fn has_patterns(command: &Command, args: Args<'_>) -> bool {
    command.spec.reaches.is_some_and(|reaches| matches!(command.runner, Runner::Data(_)) && reaches(args))
}

/// Returns a script that has done nothing to its gateway, which then calls [`on_request`].
pub fn hand_back(session: &mut Session) {
    session.guest_mut().into_iter().for_each(|guest| guest.stop = Some(quorate_route::Stop::Spans));
}

/// Handles a request at the gateway. The client's earlier requests are answered, and its user may send this one.
pub fn on_request(thread: &mut Thread, client: &Arc<Client>, command: &'static Command, args: Args<'_>) -> Step {
    let mut session = thread.presence.session(client);
    (session.commands, session.last_command) = (session.commands + 1, Some(command));
    session.front_mut().into_iter().for_each(|front| front.note_sent(command.spec.flags, args));
    submit(&thread.data, client, &mut session, command, args);
    Step::Done
}

fn submit(data: &Data, client: &Client, session: &mut Session, command: &Command, args: Args<'_>) {
    let (commands, watched) = match command.spec.name {
        "watch" => match watch(session, args) {
            watched if watched.keys.is_empty() => return dispatch::append_committed_reply(session, b"+OK\r\n"),
            watched => (Vec::new(), Some(watched)),
        },
        "exec" => {
            let queue = session.transaction.take().map(|transaction| transaction.queue).unwrap_or_default();
            let watched = session.watch.take().map(|watch| Watched {
                flag: watch.flag,
                keys: watch.keys.into_iter().map(|(db, key, _)| (db, key)).collect(),
            });
            (queue.iter().map(|queued| owned(&queued.words())).collect(), watched)
        }
        _ => (vec![owned(args.words())], None),
    };
    let job = Job {
        worker: client.worker,
        client: client.id,
        alive: Arc::downgrade(session.front_mut().expect("a gateway has a front").spanning.insert(Arc::new(()))),
        db: session.db,
        protocol: session.protocol,
        limit: output_limit::most_pending(&data.published(), session),
        user: session.user.clone().filter(|_| !session.unrestricted),
        commands,
        is_transaction: command.spec.name == "exec",
        watched,
    };
    session.blocked = Some(Blocked::OnAnswer { until: None });
    data.txn.send(data, Event::Job(Box::new(job)));
}

/// Adds the keys of a WATCH to the session, and returns those that are new. A key that is watched again must keep its first watch,
/// also if its owner has lost that.
fn watch(session: &mut Session, args: Args<'_>) -> Watched {
    let (db, watch) = (session.db, session.watch.get_or_insert_default());
    let mut known: std::collections::HashSet<&[u8]> =
        watch.keys.iter().filter(|(at, _, _)| *at == db).map(|(_, key, _)| &**key).collect();
    let keys: Vec<(_, Box<[u8]>)> =
        args.from(1).iter().filter(|key| known.insert(key)).map(|key| (db, (*key).into())).collect();
    watch.bytes += keys.iter().map(|(_, key)| key.len()).sum::<usize>();
    watch.keys.extend(keys.iter().map(|(db, key)| (*db, key.clone(), false)));
    Watched { flag: Arc::clone(&watch.flag), keys }
}

fn owned(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}
