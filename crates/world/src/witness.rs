//! A voter without data: a Sentinel, or a server without `sync-replication`.

use std::collections::VecDeque;

use quorate_stdx::ReplId;
use quorate_syncset::{Reply, Request, Saved, Voter};

use crate::env::Env;
use crate::folder::Folder;

#[derive(Default)]
pub(crate) struct Witness {
    /// It reads its file with the first request.
    voter: Option<(ReplId, Voter)>,
    held: VecDeque<HeldReply>,
}

struct HeldReply {
    /// The write that it waits for.
    write: usize,
    conn: u64,
    reply: Reply,
}

impl Witness {
    pub(crate) fn answer(&mut self, env: &mut Env, folder: &mut Folder, conn: u64, request: &Request) {
        let (id, voter) = self.voter.get_or_insert_with(|| {
            let (id, saved) = folder.votes.clone().unwrap_or_else(|| (ReplId::random(&mut env.dice), Saved::default()));
            (id, Voter::new(id, Saved { is_complete: false, ..saved }, env.mono()))
        });
        let (reply, must_store) = voter.handle(env.mono(), request, None);
        if must_store {
            folder.write_votes(env, *id, voter.saved().clone());
        }
        self.held.push_back(HeldReply { write: folder.last_write(), conn, reply });
        self.release(env, folder);
    }

    /// Sends the replies whose votes are on disk.
    pub(crate) fn release(&mut self, env: &mut Env, folder: &Folder) {
        while let Some(HeldReply { conn, reply, .. }) = self.held.pop_front_if(|held| held.write <= folder.written) {
            env.send_verdict(conn, reply);
        }
    }
}
