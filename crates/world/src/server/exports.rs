//! Both ends of a slot migration. The source sends its keys once while clients write, and again when their writes are held.

use std::time::Duration;

use quorate_cluster::{Answer, Epoch, ExportNews, Input, NodeId, Order, Output, Slots, TransferId};
use quorate_sim::{End, MS};
use quorate_stdx::{Mono, Offset};

use super::Server;
use super::commit_point::Reply;
use super::data::Entry;
use crate::env::{Env, Message, Purpose, Timer, host_at};
use crate::keys::{Key, slot_of};

/// The source gives up if the target owes a reply for this time.
const TIMEOUT: Duration = Duration::from_secs(10);

/// CLUSTER SYNCSLOTS and its replies.
#[derive(Debug)]
pub(crate) enum Transfer {
    Establish(NodeId, Slots),
    /// With the offset of the source that the target must confirm, if these keys are the last.
    Keys(Vec<Key>, Option<u64>),
    Take(Epoch),
    Verdict(NodeId, Slots),
    News(ExportNews),
}

pub(super) struct Export {
    id: TransferId,
    slots: Slots,
    /// The machine wants the log sent up to here.
    drains: Option<u64>,
    asked_at: Option<Mono>,
}

fn send(env: &mut Env, conn: u64, from: End, transfer: Transfer) {
    env.send(conn, from, Message::Transfer(Box::new(transfer)));
}

impl Server {
    pub(super) fn perform_export(&mut self, env: &mut Env, output: Output) {
        let node = self.node();
        let me = node.part.machine().id();
        match output {
            Output::StartExport { id, slots, ip, .. } => {
                let conn = env.dial(host_at(&ip), Purpose::Export(id));
                send(env, conn, End::Client, Transfer::Establish(me, slots.clone()));
                node.exports.insert(conn, Export { id, slots, drains: None, asked_at: Some(env.mono()) });
            }
            Output::AskVerdict { id, slots, ip, .. } => {
                let conn = env.dial(host_at(&ip), Purpose::Export(id));
                send(env, conn, End::Client, Transfer::Verdict(me, slots));
            }
            Output::Drain { id, .. } | Output::Grant { id, .. } | Output::EndExport { id } => {
                let Some((&conn, export)) = node.exports.iter_mut().find(|(_, export)| export.id == id) else { return };
                match output {
                    Output::Drain { upto, .. } => export.drains = Some(upto),
                    Output::Grant { epoch, .. } => send(env, conn, End::Client, Transfer::Take(epoch)),
                    _ => {
                        node.exports.remove(&conn);
                        env.close(conn, End::Client);
                    }
                }
            }
            other => unreachable!("{other:?} concerns no export"),
        }
    }

    pub(super) fn on_copied(&mut self, env: &mut Env, conn: u64) {
        let Some(export) = self.cluster.as_ref().and_then(|node| node.exports.get(&conn)) else { return };
        send(env, conn, End::Client, Transfer::Keys(self.data.keys.in_slots(&export.slots), None));
        self.tell_cluster(env, Input::ExportProgress { id: export.id, news: ExportNews::Copied });
    }

    /// Sends the last keys of each export whose writes are held and committed.
    pub(super) fn drain_exports(&mut self, env: &mut Env) {
        let data = &self.data;
        let now = env.mono();
        for (conn, export) in self.cluster.iter_mut().flat_map(|node| &mut node.exports) {
            if let Some(upto) = export.drains.take_if(|upto| data.commit_point.lets(now, Offset(*upto))) {
                send(env, *conn, End::Client, Transfer::Keys(data.keys.in_slots(&export.slots), Some(upto)));
                export.asked_at = Some(now);
            }
        }
    }

    pub(super) fn end_silent_exports(&mut self, env: &mut Env) {
        let is_silent = |export: &Export| export.asked_at.is_some_and(|at| env.mono().since(at) > TIMEOUT);
        if let Some((&conn, export)) = self.node().exports.iter().find(|(_, export)| is_silent(export)) {
            let id = export.id;
            env.close(conn, End::Client);
            self.on_export(env, conn, id, None);
        }
    }

    pub(super) fn on_export(&mut self, env: &mut Env, conn: u64, id: TransferId, message: Option<Message>) {
        let exports = &mut self.node().exports;
        let news = match message {
            Some(Message::Transfer(transfer)) => {
                let Transfer::News(news) = *transfer else { unreachable!("the target sends only news") };
                news
            }
            None | Some(Message::Refused) if exports.remove(&conn).is_some() => ExportNews::Broken("closed".to_owned()),
            _ => return,
        };
        exports.entry(conn).and_modify(|export| export.asked_at = None);
        match news {
            ExportNews::Accepted => env.within(300 * MS, Timer::Copied(conn)),
            ExportNews::Verdict(_) => env.close(conn, End::Client),
            // The server reports the distance all the time. A machine that has ended its pause needs that to begin the next one.
            ExportNews::Drained(_) => self.tell_cluster(env, Input::ExportProgress { id, news: ExportNews::Behind(0) }),
            _ => {}
        }
        self.tell_cluster(env, Input::ExportProgress { id, news });
    }

    pub(super) fn on_import(&mut self, env: &mut Env, conn: u64, id: TransferId, message: Option<Message>) {
        let transfer = match message {
            Some(Message::Transfer(transfer)) => *transfer,
            None if self.node().map.has_import(id) => return self.tell_cluster(env, Input::ImportClosed { id }),
            _ => return,
        };
        let news = match transfer {
            _ if self.data.state.is_loading => return env.close(conn, End::Server),
            Transfer::Establish(from, slots) => {
                let is_empty = self.data.keys.in_slots(&slots).is_empty();
                refusal(self.order_cluster(env, Order::ImportSlots { id, from, slots, is_empty }))
                    .or(Some(ExportNews::Accepted))
            }
            Transfer::Keys(keys, upto) => self.import(env, conn, id, keys, upto),
            Transfer::Take(epoch) => refusal(self.node().part.order(env.clock(), Order::Granted { id, epoch }).0),
            Transfer::Verdict(from, slots) => match self.order_cluster(env, Order::Verdict { id, from, slots }) {
                Answer::Word(word) => Some(ExportNews::Verdict(word == "TAKEN")),
                _ => return env.close(conn, End::Server),
            },
            Transfer::News(_) => unreachable!("only the target sends news"),
        };
        if let Some(news) = news {
            send(env, conn, End::Server, Transfer::News(news));
        }
    }

    fn import(
        &mut self,
        env: &mut Env,
        conn: u64,
        id: TransferId,
        keys: Vec<Key>,
        upto: Option<u64>,
    ) -> Option<ExportNews> {
        let state = self.data.state;
        let map = &self.node().map;
        let may_import = map.has_import(id) && keys.iter().all(|key| map.may_import(id, slot_of(*key)));
        if !may_import || !state.leads() || state.hands_over {
            return Some(ExportNews::Refused("There is no such migration".to_owned()));
        }
        for key in keys {
            env.ledger.exported.set(key, true);
            self.change(env, Entry::Set(key));
        }
        self.data.commit_point.hold(env.mono(), self.data.end(), Reply::Import { conn, upto: upto? });
        None
    }
}

fn refusal(answer: Answer) -> Option<ExportNews> {
    match answer {
        Answer::Refused(why) => Some(ExportNews::Refused(why)),
        Answer::Outdated(epoch) => Some(ExportNews::Outdated(epoch)),
        Answer::Ok | Answer::Word(_) => None,
    }
}
