//! Runs a client's transactions on the primary, and judges their outcome.

use std::time::Duration;

use quorate_client::Reply;

use super::history::{Outcome, Step};
use super::workload::name_of;
use crate::router::{Limits, Router, SharedDirectory, Unanswered, text};

const LIMITS: Limits = Limits { connect: Duration::from_millis(300), reply: Duration::from_secs(1) };
/// Errors that a server sends only if it has not run the command and never will.
const REFUSALS: [&str; 9] =
    ["ASK", "CLUSTERDOWN", "EXECABORT", "LOADING", "MASTERDOWN", "MOVED", "NOREPLICAS", "READONLY", "TRYAGAIN"];

pub(super) struct Link(Router);

impl Link {
    pub(super) fn new(directory: SharedDirectory) -> Link {
        let mut router = Router::with(directory, LIMITS);
        // A client that stays with a replaced primary would see its old data.
        router.is_patient = true;
        Link(router)
    }

    /// Runs the steps, in MULTI and EXEC if there are several. Fills in the lists that are read.
    pub(super) fn perform(&mut self, steps: &mut [Step]) -> Outcome {
        let mut requests: Vec<Vec<String>> = steps.iter().map(words).collect();
        let key = requests[0][1].clone();
        if steps.len() > 1 {
            requests.insert(0, vec!["MULTI".to_owned()]);
            requests.push(vec!["EXEC".to_owned()]);
        }
        let taken = match self.0.send(key.as_bytes(), &requests).map(|(_, mut replies)| replies.pop()) {
            Ok(Some(Reply::Array(replies))) if steps.len() > 1 && replies.len() == steps.len() => {
                steps.iter_mut().zip(replies).try_for_each(|(step, reply)| take(step, reply))
            }
            Ok(Some(reply)) if steps.len() == 1 || matches!(reply, Reply::Error(_)) => take(&mut steps[0], reply),
            Err(Unanswered::NotSent(_)) => return Outcome::Fail,
            Ok(_) | Err(Unanswered::Broken(_)) => return Outcome::Info,
        };
        match taken {
            Ok(()) => Outcome::Ok,
            Err(error) if error.split(' ').next().is_some_and(|code| REFUSALS.contains(&code)) => Outcome::Fail,
            Err(_) => Outcome::Info,
        }
    }
}

fn words(step: &Step) -> Vec<String> {
    match step {
        Step::Append { key, element } => vec!["RPUSH".to_owned(), name_of(*key), element.to_string()],
        Step::Read { key, .. } => vec!["LRANGE".to_owned(), name_of(*key), "0".to_owned(), "-1".to_owned()],
    }
}

/// Takes the result of a step from its reply.
fn take(step: &mut Step, reply: Reply) -> Result<(), String> {
    match (step, reply) {
        (Step::Append { .. }, Reply::Int(_)) => Ok(()),
        (Step::Read { list, .. }, Reply::Array(items)) => {
            // Elements count from 1, so the checker reports a 0 as unknown.
            let element = |item| text(item).and_then(|text| text.parse().ok()).unwrap_or(0);
            *list = items.into_iter().map(element).collect();
            Ok(())
        }
        (_, Reply::Error(error)) => Err(String::from_utf8_lossy(&error).into_owned()),
        (_, other) => Err(format!("unexpected reply: {other:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read as _, Write as _};
    use std::net::{SocketAddr, TcpListener};

    use crate::router::{Directory, Discovery};

    /// The outcome of two appends to a node of a cluster that sends these bytes, and the redirection that it contains.
    fn outcome(replies: &'static str, count: usize) -> (Outcome, Option<SocketAddr>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let thread = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
            stream.write_all(replies.as_bytes()).unwrap();
        });
        let mut link = Link::new(Directory::new(Discovery::Nodes, vec![server]).into());
        let mut steps = vec![Step::Append { key: 0, element: 1 }; count];
        let outcome = link.perform(&mut steps);
        thread.join().unwrap();
        (outcome, link.0.route(name_of(0).as_bytes()).filter(|next| *next != server))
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
