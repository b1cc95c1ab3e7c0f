//! The operator of servers that no Sentinel watches. It promotes another server if the primary takes no writes, and
//! makes all others follow.
//!
//! It chooses the next primary at random: the promise of durable writes does not depend on the choice.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_stdx::Rng;

use crate::faults::Lan;
use crate::faults::deployment::{Deployment, SERVER_PORT};
use crate::router::{SharedDirectory, text};

/// Time between two looks at the servers.
const TURN: Duration = Duration::from_millis(50);
/// Time limit for an answer.
const ANSWER: Duration = Duration::from_millis(300);
/// The primary is replaced after this time without a successful write.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Orders {
    stop: AtomicBool,
    replace: AtomicBool,
}

pub(super) struct Operator {
    orders: Arc<Orders>,
    thread: Option<JoinHandle<()>>,
}

impl Operator {
    /// Starts an operator on the clients' host. It keeps the address of the primary in their directory.
    pub(super) fn start(deployment: &Deployment, seed: u64) -> Operator {
        let (orders, enter) = (Arc::<Orders>::default(), deployment.hosts.lan.entrance(deployment.client_host()));
        let (servers, directory) = (deployment.servers(), deployment.directory.clone());
        let task = Task { orders: Arc::clone(&orders), servers, primary: 0, directory, rng: Rng::new(seed) };
        let thread = std::thread::spawn(move || match enter() {
            Ok(()) => task.run(),
            Err(why) => eprintln!("the operator can't start: {why}"),
        });
        Operator { orders, thread: Some(thread) }
    }

    /// Orders another primary, although the present one may work.
    pub(super) fn replace_primary(&self) {
        self.orders.replace.store(true, Ordering::Relaxed);
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        self.orders.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // If it has panicked, the panic was printed.
            let _ = thread.join();
        }
    }
}

struct Task {
    orders: Arc<Orders>,
    servers: Vec<usize>,
    primary: usize,
    directory: SharedDirectory,
    rng: Rng,
}

impl Task {
    fn run(mut self) {
        let mut written = Instant::now();
        while !self.orders.stop.load(Ordering::Relaxed) {
            std::thread::sleep(TURN);
            let primary = self.primary;
            if matches!(ask(primary, &["SET", "operator", "works"]), Some(Reply::Simple(_))) {
                written = Instant::now();
            }
            if self.orders.replace.swap(false, Ordering::Relaxed) || written.elapsed() > TIMEOUT {
                written = Instant::now();
                self.promote_another(primary);
            }
            self.correct_roles();
        }
    }

    fn promote_another(&mut self, old: usize) {
        let answers = |host: &usize| *host != old && leader_of(*host).is_some();
        let others: Vec<usize> = self.servers.iter().copied().filter(answers).collect();
        let Some(next) = others.get(self.rng.below(others.len() as u64) as usize) else { return };
        if follow(*next, None) {
            self.primary = *next;
            self.directory.lock().seeds = vec![SocketAddr::from((Lan::ip(*next), SERVER_PORT))];
        }
    }

    /// Repeats orders that a server has not received, or has forgotten in a restart.
    fn correct_roles(&self) {
        let primary = self.primary;
        for host in self.servers.clone() {
            let wanted = (host != primary).then_some(Lan::ip(primary));
            if leader_of(host).is_some_and(|leader| leader != wanted) {
                // If the server does not obey, the next turn repeats the order.
                follow(host, wanted);
            }
        }
    }
}

fn connect(host: usize) -> Option<Client> {
    Client::connect(SocketAddr::from((Lan::ip(host), SERVER_PORT)), ANSWER).ok()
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
    let (ip, port) = leader.map_or(("NO".to_owned(), "ONE".to_owned()), |ip| (ip.to_string(), SERVER_PORT.to_string()));
    let Some(mut client) = connect(host) else { return false };
    let words = ["MULTI", &format!("REPLICAOF {ip} {port}"), "CONFIG REWRITE", "CLIENT KILL TYPE normal", "EXEC"];
    for line in words {
        client.push(&line.split(' ').collect::<Vec<_>>());
    }
    let replies = client.flush().and_then(|()| words.iter().map(|_| client.receive()).collect::<Result<Vec<_>, _>>());
    matches!(replies.as_deref(), Ok([.., Reply::Array(done)]) if matches!(done[..], [Reply::Simple(_), ..]))
}
