//! Runs a client's transactions on the primary, and judges their outcome.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_client::Reply;

use super::history::{Outcome, Step};
use super::transfer::{ACCOUNTS, Audits, Mistake, Transfer, put_reads_first};
use super::workload::name_of;
use crate::Shared;
use crate::router::{Directory, Limits, Router, Unanswered, error_code, text, words};

const LIMITS: Limits = Limits { connect: Duration::from_millis(300), reply: Duration::from_secs(1) };
/// Errors that a server sends only if it has not run the command and never will.
const REFUSALS: [&str; 9] =
    ["ASK", "CLUSTERDOWN", "EXECABORT", "LOADING", "MASTERDOWN", "MOVED", "NOREPLICAS", "READONLY", "TRYAGAIN"];

pub(super) struct Link {
    router: Router,
    planted: Option<Mistake>,
}

impl Link {
    pub(super) fn new(directory: Shared<Directory>, planted: Option<Mistake>) -> Link {
        let mut router = Router::with(directory, LIMITS);
        // A client that stays with a replaced primary would see its old data.
        router.is_patient = true;
        Link { router, planted }
    }

    /// Runs the steps, together with the transfer if there is one. Fills in the lists that are read.
    pub(super) fn perform(&mut self, steps: &mut [Step], transfer: Option<Transfer>) -> Outcome {
        let requests: Vec<Vec<String>> = steps.iter().map(request).collect();
        let Some(to) = self.router.route(requests[0][1].as_bytes()) else { return Outcome::Fail };
        let replies = match transfer {
            Some(transfer) if transfer.is_script => self.send(to, vec![transfer.script(&requests)]).and_then(items),
            Some(transfer) => self.watch(to, steps, transfer),
            None if steps.len() == 1 => self.send(to, requests).map(|reply| vec![reply]),
            None => self.exec(to, requests),
        };
        match replies {
            Ok(replies) if replies.len() >= steps.len() => {
                let taken = steps.iter_mut().zip(replies).try_for_each(|(step, reply)| take(step, reply));
                taken.map_or(Outcome::Info, |()| Outcome::Ok)
            }
            Ok(_) => Outcome::Info,
            Err(outcome) => outcome,
        }
    }

    /// Sends the steps together, as requests of their own. Returns the outcome of each.
    pub(super) fn pipeline(&mut self, steps: &mut [Step]) -> Vec<Outcome> {
        let requests: Vec<Vec<String>> = steps.iter().map(request).collect();
        let replies = self.router.route(requests[0][1].as_bytes()).map(|to| self.router.exchange(to, &requests));
        let outcome = |(step, reply)| match unless_error(reply) {
            Ok(reply) => take(step, reply).map_or(Outcome::Info, |()| Outcome::Ok),
            Err(outcome) => outcome,
        };
        match replies {
            Some(Ok(replies)) => steps.iter_mut().zip(replies).map(outcome).collect(),
            None | Some(Err(Unanswered::NotSent(_))) => vec![Outcome::Fail; steps.len()],
            Some(Err(Unanswered::Broken(_))) => vec![Outcome::Info; steps.len()],
        }
    }

    /// Reads all balances.
    pub(super) fn audit(&mut self, audits: &Shared<Audits>) {
        if let Ok((_, replies)) = self.router.send(ACCOUNTS[0].as_bytes(), &[[&["MGET"][..], &ACCOUNTS].concat()]) {
            audits.lock().check(&replies[0]);
        }
    }

    /// Returns the last reply, unless it is an error.
    fn send(&mut self, to: SocketAddr, requests: Vec<Vec<String>>) -> Result<Reply, Outcome> {
        match self.router.exchange(to, &requests).map(|mut replies| replies.pop()) {
            Ok(Some(reply)) => unless_error(reply),
            Err(Unanswered::NotSent(_)) => Err(Outcome::Fail),
            Ok(None) | Err(Unanswered::Broken(_)) => Err(Outcome::Info),
        }
    }

    /// Runs requests in MULTI and EXEC, and returns their replies.
    fn exec(&mut self, to: SocketAddr, requests: Vec<Vec<String>>) -> Result<Vec<Reply>, Outcome> {
        if self.planted == Some(Mistake::NoMulti) {
            let one_by_one = requests.into_iter().chain([words("UNWATCH")]);
            return one_by_one.map(|request| self.send(to, vec![request]).map_err(|_| Outcome::Info)).collect();
        }
        self.send(to, [vec![words("MULTI")], requests, vec![words("EXEC")]].concat()).and_then(items)
    }

    /// Reads under WATCH, and then writes. Returns the replies in the new order of the steps.
    fn watch(&mut self, to: SocketAddr, steps: &mut [Step], transfer: Transfer) -> Result<Vec<Reply>, Outcome> {
        let count = put_reads_first(steps);
        let mut reads: Vec<Vec<String>> = steps.iter().map(request).collect();
        let appends = reads.split_off(count);
        reads.extend(transfer.accounts.map(|account| vec!["GET".to_owned(), account.to_owned()]));
        let first = match self.planted {
            Some(Mistake::NoWatch) => words("PING"),
            _ => ["WATCH".to_owned()].into_iter().chain(reads.iter().map(|read| read[1].clone())).collect(),
        };

        let mut replies = self.router.exchange(to, &[vec![first], reads].concat()).map_err(|_| Outcome::Fail)?;
        // After an error the router may have closed the connection, and the watch would be gone.
        let writes =
            transfer.writes(&replies[1 + count..]).filter(|_| replies.iter().all(|reply| error_code(reply).is_none()));
        let Some(writes) = writes else {
            let _ = self.router.exchange(to, &[["UNWATCH"]]);
            return Err(Outcome::Fail);
        };
        let written = self.exec(to, [appends, writes.into()].concat())?;
        Ok(replies.drain(1..=count).chain(written).collect())
    }
}

fn unless_error(reply: Reply) -> Result<Reply, Outcome> {
    match error_code(&reply) {
        Some(code) if REFUSALS.contains(&code) => Err(Outcome::Fail),
        Some(_) => Err(Outcome::Info),
        None => Ok(reply),
    }
}

/// The replies of a transaction or a script. A null means that a watched key has changed.
fn items(reply: Reply) -> Result<Vec<Reply>, Outcome> {
    match reply {
        Reply::Array(items) => Ok(items),
        Reply::Null => Err(Outcome::Fail),
        _ => Err(Outcome::Info),
    }
}

fn request(step: &Step) -> Vec<String> {
    match step {
        Step::Append { key, element } => words(format!("RPUSH {} {element}", name_of(*key))),
        Step::Read { key, .. } => words(format!("LRANGE {} 0 -1", name_of(*key))),
    }
}

/// Takes the result of a step from its reply; `None` if that has the wrong form.
fn take(step: &mut Step, reply: Reply) -> Option<()> {
    match (step, reply) {
        (Step::Append { .. }, Reply::Int(_)) => Some(()),
        (Step::Read { list, .. }, Reply::Array(items)) => {
            // Elements count from 1, so the checker reports a 0 as unknown.
            let element = |item| text(item).and_then(|text| text.parse().ok()).unwrap_or(0);
            *list = items.into_iter().map(element).collect();
            Some(())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};

    use crate::router::Discovery;

    /// The outcome of two appends to a node of a cluster that sends these bytes, and the redirection that it contains.
    fn outcome(replies: &'static str, count: usize) -> (Outcome, Option<SocketAddr>) {
        let (listener, server) = crate::fake::listen();
        let thread = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
            stream.write_all(replies.as_bytes()).unwrap();
        });
        let mut link = Link::new(Directory::new(Discovery::Nodes, vec![server]).into(), None);
        let mut steps = vec![Step::Append { key: 0, element: 1 }; count];
        let outcome = link.perform(&mut steps, None);
        thread.join().unwrap();
        (outcome, link.router.route(name_of(0).as_bytes()).filter(|next| *next != server))
    }

    #[test]
    fn errors_tell_whether_a_transaction_has_failed_for_certain() {
        assert_eq!(outcome(":1\r\n", 1).0, Outcome::Ok);
        assert_eq!(outcome("-READONLY You can't write against a read only replica.\r\n", 1).0, Outcome::Fail);
        assert_eq!(outcome("-UNCOMMITTED outcome unknown\r\n", 1).0, Outcome::Info);
        assert_eq!(outcome("-ERR something new\r\n", 1).0, Outcome::Info);
        assert_eq!(outcome("", 1).0, Outcome::Info);
        assert_eq!(outcome("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:2\r\n", 2).0, Outcome::Ok);
        assert_eq!(outcome("+OK\r\n+QUEUED\r\n+QUEUED\r\n-UNCOMMITTED unknown\r\n", 2).0, Outcome::Info);
        // A part may have taken effect.
        assert_eq!(outcome("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n-ERR no\r\n", 2).0, Outcome::Info);
    }

    #[test]
    fn a_refused_client_follows_the_redirection() {
        let refused = "+OK\r\n-MOVED 15495 10.77.0.2:6379\r\n-MOVED 15495 10.77.0.2:6379\r\n-EXECABORT discarded\r\n";
        assert_eq!(outcome(refused, 2), (Outcome::Fail, Some("10.77.0.2:6379".parse().unwrap())));
        assert_eq!(outcome("-CLUSTERDOWN The cluster is down\r\n", 1), (Outcome::Fail, None));
    }
}
