//! The operator of servers that no Sentinel watches. It promotes another server if the primary takes no writes, and
//! makes all others follow.
//!
//! It chooses the next primary at random: the promise of durable writes does not depend on the choice.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_stdx::Rng;

use crate::Shared;
use crate::harness::Lan;
use crate::harness::deployment::{Deployment, SERVER_PORT};
use crate::router::{pipeline, text, words};
use crate::traffic::Crew;

/// Time between two looks at the servers.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// Time limit for an answer. A look at three silent servers takes less than a second.
const ANSWER_MAX: Duration = Duration::from_millis(300);
/// The primary is replaced after this time without a successful write. One that restarts at once stays.
const OUTAGE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Operator {
    /// Another primary is ordered.
    replaces: Shared<bool>,
    crew: Crew,
}

impl Operator {
    /// Starts an operator on the clients' host. It keeps the address of the primary in their directory.
    pub(super) fn start(deployment: &Deployment, seed: u64) -> Operator {
        let mut operator = Operator { replaces: Shared::default(), crew: Crew::default() };
        let servers = deployment.servers();
        let directory = deployment.directory.clone();
        let replaces = operator.replaces.clone();
        let mut primary = 0;
        let mut written = Instant::now();
        let mut rng = Rng::new(seed);
        let look = move |_: &_| {
            if matches!(ask(primary, &["SET", "operator", "works"]), Some(Reply::Simple(_))) {
                written = Instant::now();
            }
            if std::mem::take(&mut *replaces.lock()) || written.elapsed() > OUTAGE_MAX {
                written = Instant::now();
                let others =
                    Vec::from_iter(servers.iter().filter(|host| **host != primary && leader_of(**host).is_some()));
                if let Some(&&next) = others.get(rng.below(others.len() as u64) as usize)
                    && follow(next, None)
                {
                    primary = next;
                    directory.lock().seeds = vec![SocketAddr::from((Lan::ip(next), SERVER_PORT))];
                }
            }
            // A server may have missed its order, or forgotten it in a restart. If it does not obey, the next turn repeats the order.
            for &host in &servers {
                let wanted = (host != primary).then_some(Lan::ip(primary));
                if leader_of(host).is_some_and(|leader| leader != wanted) {
                    follow(host, wanted);
                }
            }
            LOOK_PAUSE
        };
        deployment.as_client(|| operator.crew.repeat(look));
        operator
    }

    /// Orders another primary, although the present one may work.
    pub(super) fn replace_primary(&self) {
        *self.replaces.lock() = true;
    }
}

fn connect(host: usize) -> Option<Client> {
    Client::connect(SocketAddr::from((Lan::ip(host), SERVER_PORT)), ANSWER_MAX).ok()
}

fn ask(host: usize, words: &[&str]) -> Option<Reply> {
    connect(host)?.call(words).ok()
}

/// The address that a server follows, `Some(None)` for a primary; `None` if it does not answer.
fn leader_of(host: usize) -> Option<Option<Ipv4Addr>> {
    let Reply::Array(role) = ask(host, &["ROLE"])? else { return None };
    let mut role = role.into_iter().map_while(text);
    match role.next()?.as_str() {
        "master" => Some(None),
        _ => Some(Some(role.next()?.parse().ok()?)),
    }
}

/// Makes a server follow another one, or promotes it. As Sentinels do, it saves the role in the server's configuration,
/// and disconnects the clients.
fn follow(host: usize, leader: Option<Ipv4Addr>) -> bool {
    let order = leader.map_or("REPLICAOF NO ONE".to_owned(), |ip| format!("REPLICAOF {ip} {SERVER_PORT}"));
    let requests = ["MULTI", &order, "CONFIG REWRITE", "CLIENT KILL TYPE normal", "EXEC"].map(words);
    let replies = connect(host).and_then(|mut client| pipeline(&mut client, &requests).ok());
    matches!(replies.as_deref(), Some([.., Reply::Array(done)]) if matches!(done[..], [Reply::Simple(_), ..]))
}
