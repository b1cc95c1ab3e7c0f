//! A voter without data: a Sentinel, or a server without `sync-replication`.

use quorate_sim::End;
use quorate_stdx::ReplId;
use quorate_syncset::{Request, Saved, Voter};

use crate::env::{Env, Message};
use crate::folder::Folder;

/// It reads its file with the first request.
#[derive(Default)]
pub(crate) struct Witness(Option<(ReplId, Voter)>);

impl Witness {
    pub(crate) fn answer(&mut self, env: &mut Env, folder: &mut Folder, conn: u64, request: &Request) {
        let (id, voter) = self.0.get_or_insert_with(|| {
            let (id, saved) = folder.votes.clone().unwrap_or_else(|| (ReplId::random(&mut env.dice), Saved::default()));
            (id, Voter::new(id, Saved { is_complete: false, ..saved }, env.mono()))
        });
        let (reply, must_store) = voter.handle(env.mono(), request, None);
        if must_store {
            folder.votes = Some((*id, voter.saved().clone()));
        }
        env.send(conn, End::Server, Message::Verdict(Box::new(reply)));
    }
}
