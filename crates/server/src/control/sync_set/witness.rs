//! A voter without data: a Sentinel, or a server with `sync-replication no`.
//!
//! A vote must be durable before the reply leaves, and the disk may be slow. So a thread of its own answers. It starts
//! with the first request, because few processes are asked.

use std::path::{Path, PathBuf};

use crossbeam_channel::{Sender, bounded};
use parking_lot::Mutex;
use quorate_stdx::Mono;
use quorate_syncset::{Request, Saved, Voter};

use super::QUEUE_MAX;
use super::file::VotesFile;
use crate::os::clock::Uptime;
use crate::os::log;
use crate::os::process::plain;

/// The text of the reply, or the error for the client.
pub type Answer = Result<String, String>;

enum Job {
    /// With the function that gets the answer.
    Answer(Box<Request>, Box<dyn FnOnce(Answer) + Send>),
    LeaveShard,
}

/// See the module's text.
pub struct Witness {
    /// Our id and our votes.
    file: PathBuf,
    /// Leads to the thread; `None` before the first request.
    requests: Mutex<Option<Sender<Job>>>,
}

impl Witness {
    pub fn new(file: PathBuf) -> Witness {
        Witness { file, requests: Mutex::new(None) }
    }

    /// Hands in a request. The thread calls `reply` as soon as the answer may leave.
    ///
    /// # Errors
    /// The error for the client, if the thread can't be started or too many requests wait. `reply` is not called then.
    pub fn ask(&self, request: Request, reply: impl FnOnce(Answer) + Send + 'static) -> Result<(), String> {
        self.submit(Job::Answer(Box::new(request), Box::new(reply)))
    }

    /// This server gets the stream of a primary, so it no longer has the only copy of a write. If it was a member of a shard, it
    /// must not claim that when durable writes are switched on again.
    pub fn leave_shard(&self) {
        if self.file.exists() {
            // The next stream tries again.
            let _ = self.submit(Job::LeaveShard);
        }
    }

    fn submit(&self, job: Job) -> Result<(), String> {
        let mut requests = self.requests.lock();
        if requests.is_none() {
            *requests = Some(start(&self.file)?);
        }
        let sent = requests.as_ref().is_some_and(|requests| requests.try_send(job).is_ok());
        if sent { Ok(()) } else { Err("ERR Too many requests for votes are waiting. Ask again later".to_owned()) }
    }
}

fn start(file: &Path) -> Result<Sender<Job>, String> {
    let (sender, requests) = bounded(QUEUE_MAX);
    let file = file.to_owned();
    let run = move || {
        let mut ballot = Ballot::open(&file);
        while let Ok(job) = requests.recv() {
            ballot = ballot.or_else(|_| Ballot::open(&file));
            let ballot = ballot.as_mut().map_err(|error| format!("ERR {error}"));
            match job {
                Job::Answer(request, reply) => reply(ballot.and_then(|ballot| ballot.answer(&request))),
                Job::LeaveShard => ballot.into_iter().for_each(Ballot::leave_shard),
            }
        }
    };
    match std::thread::Builder::new().name("witness".to_owned()).spawn(run) {
        Ok(_) => Ok(sender),
        Err(error) => Err(format!("ERR Can't start the thread for votes: {}", plain(&error))),
    }
}

/// The votes, in memory and on disk.
struct Ballot {
    file: VotesFile,
    voter: Voter,
    started: Uptime,
    /// The file lacks a vote, so nothing may be answered.
    is_unsaved: bool,
    /// The last attempt to write the file has failed.
    has_failed: bool,
    /// The file was deleted, so only the votes are written again.
    has_left: bool,
}

impl Ballot {
    fn open(path: &Path) -> Result<Ballot, String> {
        let (file, mut saved) = VotesFile::open(path, rand::random())?;
        // If this server had data of a shard, it doesn't note any more what happens to them.
        saved.is_complete = false;
        let voter = Voter::new(file.member(), saved, Mono(0));
        Ok(Ballot { file, voter, started: Uptime::start(), is_unsaved: false, has_failed: false, has_left: false })
    }

    fn answer(&mut self, request: &Request) -> Answer {
        let (reply, must_store) = self.voter.handle(self.started.now(), request, None);
        self.is_unsaved |= must_store;
        if self.is_unsaved {
            self.save()?;
        }
        Ok(reply.to_text())
    }

    fn leave_shard(&mut self) {
        if self.voter.leave_shard().is_some() {
            self.is_unsaved = true;
            // A failure is logged, and the next answer tries again.
            let _ = self.save();
        }
    }

    fn save(&mut self) -> Result<(), String> {
        // An operator may have deleted the file. It must not come back with the old shard.
        self.has_left |= !self.file.path().exists();
        let saved = self.voter.saved();
        let written = match self.has_left {
            true => self.file.write(&Saved { votes: saved.votes.clone(), ..Saved::default() }),
            false => self.file.write(saved),
        };
        let had_failed = std::mem::replace(&mut self.has_failed, written.is_err());
        let Err(error) = written else {
            self.is_unsaved = false;
            return Ok(());
        };
        let text = format!("Can't write {}: {}", self.file.path().display(), plain(&error));
        if !had_failed {
            log::warning(&format!("{text}. This process doesn't vote until that works"));
        }
        Err(format!("ERR {text}"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_stdx::{ReplId, Rng};
    use quorate_syncset::{Reply, Verdict};

    use super::*;

    fn id(seed: u64) -> ReplId {
        ReplId::random(&mut Rng::new(seed))
    }

    fn elect(term: u64, candidate: u64) -> Request {
        Request::Elect { shard: id(0), term, candidate: id(candidate), knows: (0, 0) }
    }

    /// The thread of an earlier witness may still hold the lock for a moment.
    fn ask(witness: &Witness, request: Request) -> Result<Reply, String> {
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        loop {
            let (sender, replies) = bounded(1);
            witness.ask(request.clone(), move |answer| sender.send(answer).unwrap()).unwrap();
            match replies.recv_deadline(deadline).unwrap() {
                Err(error) if error.contains("Another process") && std::time::Instant::now() < deadline => {}
                answer => return answer.map(|text| Reply::parse(&text).unwrap()),
            }
        }
    }

    fn is_granted(reply: &Reply) -> bool {
        matches!(reply.verdict, Verdict::Granted { .. })
    }

    #[test]
    fn a_restarted_witness_remembers_its_id_and_its_votes() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("votes");
        let first = ask(&Witness::new(file.clone()), elect(3, 1)).unwrap();
        assert!(is_granted(&first));
        let restarted = Witness::new(file);
        let other = ask(&restarted, elect(3, 2)).unwrap();
        assert_eq!((other.by, other.term, is_granted(&other)), (first.by, 3, false));
        assert!(is_granted(&ask(&restarted, elect(3, 1)).unwrap()), "the same candidate asks again");
    }

    #[test]
    fn nothing_is_answered_before_the_vote_is_on_disk() {
        let folder = tempfile::tempdir().unwrap();
        let missing = folder.path().join("missing");
        let witness = Witness::new(missing.join("votes"));
        for _ in 0..2 {
            // The second request changes nothing, but the first vote is still not on disk.
            let error = ask(&witness, elect(1, 1)).unwrap_err();
            assert!(error.starts_with("ERR Can't write"), "{error}");
        }
        assert!(ask(&witness, Request::Ask { shard: id(0) }).is_err());
        std::fs::create_dir(missing).unwrap();
        assert!(is_granted(&ask(&witness, elect(1, 1)).unwrap()));
    }

    #[test]
    fn a_damaged_file_makes_the_witness_a_new_member() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("votes");
        let first = ask(&Witness::new(file.clone()), elect(1, 1)).unwrap();
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, &text[..text.len() - 5]).unwrap();
        let later = ask(&Witness::new(file), elect(1, 2)).unwrap();
        assert!(is_granted(&later) && later.by != first.by, "{later:?}");
    }

    #[test]
    fn a_deleted_file_comes_back_without_the_shard_of_its_server() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("votes");
        let (mut file, _) = VotesFile::open(&path, 1).unwrap();
        file.write(&Saved { shard: Some(id(9)), ..Saved::default() }).unwrap();
        drop(file);
        let mut ballot = Ballot::open(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        (1..3).for_each(|term| drop(ballot.answer(&elect(term, 1)).unwrap()));
        drop(ballot);
        let (_, saved) = VotesFile::open(&path, 1).unwrap();
        assert_eq!((saved.shard, saved.votes[&id(0)].term), (None, 2));
    }
}
