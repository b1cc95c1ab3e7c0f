//! Runs the machine of the sync set on a thread of its own (`sync-replication`).
//!
//! ```text
//!   our role, SYNCSET VOTE ───────────┐   inputs    ┌─────────┐  outputs  ┌─► sync-set.conf
//!   replies of the voters (voters.rs) ┼────────────►│ machine │──────────►│   requests to voters
//!   timers, the state of the data ────┘             └─────────┘           └─► data/replication/commit_point.rs
//! ```
//!
//! The machine asks for durable state before some outputs. If sync-set.conf can't be written, these outputs wait. So
//! this server neither votes nor answers clients until the disk works again.

mod voters;
pub mod witness;

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use quorate_cluster::Health;
use quorate_config::{Config, Fsync, replace};
use quorate_keyspace::Member;
use quorate_replication as replication;
use quorate_stdx::{Machine as _, Mono, Offset, ReplId, Rng};
use quorate_syncset::{
    Addr, BEAT, Closed, Event, Input, Output, Position, Replica, Reply, Report, Request, RequestId, Saved, SyncSet,
    Verdict, View,
};

use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::clients::mail::Mail;
use crate::data::clients::sessions::Everyone;
use crate::data::published::{Following, Loading, Role};
use crate::os::log;
use voters::Voters;

/// File in `dir`: our id, our votes and the newest membership.
pub const FILE: &str = "sync-set.conf";
/// The first word of its first line.
const MEMBER: &str = "member ";
/// Inputs that wait for the thread. More are dropped, and their senders ask again.
const QUEUE_MAX: usize = 1024;
/// A Sentinel is a witness for this time after its last hello.
const WITNESS_FOR: Duration = Duration::from_secs(10);
/// Maximum number of witnesses to remember, and to ask. Each has a connection of its own while a voter is missing.
const WITNESSES_MAX: usize = 32;
/// How often to look for witnesses.
const LOOK: Duration = Duration::from_millis(200);
/// A Sentinel lets a server in under this name, with a password by which the Sentinel itself logs in to servers.
pub const SERVER_USER: &[u8] = b"quorate-server";
/// Our host while no `replica-announce-ip` is set. Each request names the address from which it is sent instead.
pub const UNKNOWN_HOST: &str = "?";
/// Time between two attempts to write the file.
const RETRY: Duration = Duration::from_millis(100);

/// The thread, as other threads see it.
pub struct SyncSetThread {
    member: ReplId,
    saved: Mutex<Option<Saved>>,
    sender: Sender<Input>,
    inputs: Receiver<Input>,
    /// The last state, for INFO and SYNCSET INFO.
    view: ArcSwapOption<View>,
    /// Sentinels, which can vote without having data, and when each was last heard.
    witnesses: Mutex<BTreeMap<Addr, Mono>>,
}

impl SyncSetThread {
    /// Reads our id and our votes from the file in the working directory. Returns `None` if `sync-replication` is off.
    pub fn new(config: &Config, seed: u64) -> Option<SyncSetThread> {
        if !config.replication.sync {
            return None;
        }
        let (member, saved) = read(Path::new(FILE), !seed);
        let (sender, inputs) = bounded(QUEUE_MAX);
        let (view, witnesses) = (ArcSwapOption::empty(), Mutex::default());
        Some(SyncSetThread { member, saved: Mutex::new(Some(saved)), sender, inputs, view, witnesses })
    }

    /// Our id in the sync set.
    pub fn member(&self) -> ReplId {
        self.member
    }

    pub fn view(&self) -> Option<Arc<View>> {
        self.view.load_full()
    }

    /// Whether this server has all acknowledged writes, as far as it knows.
    pub fn is_member(&self) -> bool {
        self.view().is_some_and(|view| view.is_complete && view.sync.iter().any(|(id, _)| *id == self.member))
    }

    /// Our role has changed.
    pub fn on_role(&self, leads: bool, takes_over: bool) {
        // A role must not get lost, and the thread empties the queue quickly.
        let input = if leads { Input::Lead { takes_over } } else { Input::Follow };
        let _ = self.sender.send_timeout(input, Duration::from_secs(1));
    }

    /// Hands in a request of another member. Its client gets the answer by mail.
    pub fn ask(&self, client: ClientId, request: Request) {
        let _ = self.sender.try_send(Input::Asked { by: RequestId(client.0), request });
    }

    /// An operator accepts that acknowledged writes are lost.
    pub fn force(&self) {
        let _ = self.sender.try_send(Input::Force);
    }

    /// Our data are about to be replaced.
    pub fn on_replaced(&self) {
        let _ = self.sender.send_timeout(Input::Replaced, Duration::from_secs(1));
    }

    /// Whether a Sentinel has sent a hello from this address.
    fn is_sentinel(&self, addr: &Addr) -> bool {
        self.witnesses.lock().contains_key(addr)
    }

    /// A Sentinel has sent a hello from this address.
    pub fn add_witness(&self, host: &str, port: u16, now: Mono) {
        let mut witnesses = self.witnesses.lock();
        let addr = Addr { host: host.to_owned(), port };
        if witnesses.len() < WITNESSES_MAX || witnesses.contains_key(&addr) {
            witnesses.insert(addr, now);
        }
    }
}

/// Reads a voter's id and its votes. If the file is missing or damaged, votes may be lost. Then the voter gets a new id
/// from `seed`, because it could otherwise vote twice in a term.
fn read(path: &Path, seed: u64) -> (ReplId, Saved) {
    crate::persist::leftovers::clean_beside(path);
    let text = replace::read(path);
    let known = match &text {
        Ok(text) => parse(&String::from_utf8_lossy(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(crate::os::process::plain(error)),
    };
    let known = known.unwrap_or_else(|error| {
        log::warning(&format!("Can't read {}: {error}. This process votes as a new member", path.display()));
        None
    });
    known.unwrap_or_else(|| (ReplId::random(&mut Rng::new(seed)), Saved::default()))
}

/// Parses the text of the file; `None` if it is empty.
fn parse(text: &str) -> Result<Option<(ReplId, Saved)>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    let member = first.strip_prefix(MEMBER).and_then(|id| ReplId::parse(id.as_bytes()));
    let member = member.ok_or("the first line names no member")?;
    let saved = Saved::parse(rest).map_err(|error| error.to_string())?;
    Ok(Some((member, saved)))
}

/// Replaces the file. Afterwards the votes are durable.
fn write(path: &Path, member: ReplId, saved: &Saved) -> std::io::Result<()> {
    replace::write(path, format!("{MEMBER}{member}\n{}", saved.to_text()).as_bytes())
}

/// Starts the thread; returns `None` if `sync-replication` is off.
pub fn start(server: &Arc<Server>, seed: u64) -> Option<std::io::Result<JoinHandle<()>>> {
    server.sync_set.as_ref()?;
    let server = Arc::clone(server);
    let run = move || {
        if let Some(thread) = &server.sync_set {
            Driver::new(&server, thread, seed).run();
        }
    };
    Some(std::thread::Builder::new().name("sync-set".to_owned()).spawn(run))
}

struct Driver<'a> {
    server: &'a Arc<Server>,
    thread: &'a SyncSetThread,
    machine: SyncSet,
    member: Member,
    voters: Voters,
    /// Outputs that wait for the file.
    blocked: VecDeque<Output>,
    /// Where each request of another member says that our primary's data are committed.
    committed: BTreeMap<RequestId, Position>,
    reported_at: Mono,
    /// The steps of each network thread at the last report.
    steps: Vec<i64>,
    /// Servers and Sentinels that could vote without having our data, the preferred ones first.
    witnesses: Vec<Addr>,
    /// The time at which `witnesses` was up to date.
    looked_at: Mono,
    /// Waiting requests were told that they are refused from now on.
    has_refused: bool,
    /// The leader that the machine has named, until this server follows it.
    leader: Option<Addr>,
}

impl<'a> Driver<'a> {
    fn new(server: &'a Arc<Server>, thread: &'a SyncSetThread, seed: u64) -> Driver<'a> {
        let saved = thread.saved.lock().take().unwrap_or_default();
        let config = server.config.load();
        // Only then did the disk have every write that this server acknowledged.
        let is_complete = config.append_only.enabled && config.append_only.fsync == Fsync::Always;
        let machine = SyncSet::new(settings(server, thread.member), saved, is_complete, seed, server.now());
        Driver {
            server,
            thread,
            machine,
            member: server.space.join(),
            voters: Voters::new(server, thread.sender.clone()),
            blocked: VecDeque::new(),
            committed: BTreeMap::new(),
            reported_at: Mono(0),
            steps: Vec::new(),
            witnesses: Vec::new(),
            looked_at: Mono(0),
            has_refused: false,
            leader: None,
        }
    }

    fn run(mut self) {
        while !self.server.stopping.load(Ordering::Acquire) {
            let now = self.server.mono();
            let due = if self.blocked.is_empty() { (self.reported_at + BEAT).since(now) } else { BEAT };
            let due = self.machine.poll_timeout().map_or(due, |(at, _)| at.since(now).min(due));
            if let Ok(input) = self.thread.inputs.recv_timeout(due) {
                self.take(input);
            }
            if self.machine.poll_timeout().is_some_and(|(at, _)| at <= self.server.mono()) {
                self.take(Input::Timeout);
            }
            // A report must not seem to be about a rule that waits for the file.
            if self.server.mono().since(self.reported_at) >= BEAT && self.blocked.is_empty() {
                self.reported_at = self.server.mono();
                let report = self.report();
                self.take(Input::Report(report));
                self.show();
                self.refuse_late();
            }
        }
    }

    fn take(&mut self, input: Input) {
        if let Input::Asked { by, request: Request::Propose { committed, .. } } = &input {
            self.committed.insert(*by, *committed);
        }
        if matches!(input, Input::Lead { .. } | Input::Follow) {
            self.leader = None;
        }
        self.machine.handle(self.server.now(), input);
        while let Some(output) = self.machine.poll_output() {
            // While the file can't be written, messages are lost as on a bad network.
            let is_message = matches!(output, Output::Send { .. } | Output::Answer { .. } | Output::Lease { .. });
            if self.blocked.is_empty() || !is_message {
                self.blocked.push_back(output);
            }
            self.perform_all();
        }
        self.perform_all();
        self.follow_leader();
    }

    /// Like REPLICAOF, this has to wait until the dataset is loaded.
    fn follow_leader(&mut self) {
        let server = self.server;
        let Some(at) = self.leader.take_if(|_| server.published().loading == Loading::No) else { return };
        let to = replication::Addr::new(at.host, at.port);
        let order = replication::Order::Follow { to, by: replication::Authority::Standing };
        Everyone::run(&mut self.member, |everyone| server.control.order(server, everyone, order));
    }

    fn perform_all(&mut self) {
        while let Some(output) = self.blocked.pop_front() {
            if let Output::Store(saved) | Output::Save { saved, .. } = &output
                && let Err(error) = write(Path::new(FILE), self.thread.member, saved)
            {
                log::warning(&format!(
                    "Can't write {FILE}: {}. This server can't vote or lead until that works",
                    crate::os::process::plain(&error)
                ));
                self.blocked.push_front(output);
                std::thread::sleep(RETRY);
                return;
            }
            self.perform(output);
        }
    }

    fn perform(&mut self, output: Output) {
        let server = self.server;
        match output {
            Output::Store(_) => {}
            Output::Save { number, .. } => self.machine.handle(server.now(), Input::Saved { number }),
            Output::Send { to, request } => self.voters.send(to, request),
            Output::Answer { by, reply } => self.answer(by, &reply),
            Output::Rule(rule) => {
                self.has_refused = false;
                Everyone::run(&mut self.member, |_| server.commit_point.apply(server, rule));
                // The machine waits for the state of the data under this rule.
                self.reported_at = Mono(0);
            }
            Output::Lease { until } => server.commit_point.extend(server, until),
            // A cluster tells each node itself which primary to follow.
            Output::Leader { at } if server.node().is_none() => self.leader = Some(at),
            Output::Resume if server.node().is_none() && !server.published().handover => {
                log::warning("This server and its primary follow each other. It has led last, so it leads again");
                let order = replication::Order::Lead;
                Everyone::run(&mut self.member, |everyone| server.control.order(server, everyone, order));
            }
            Output::Leader { .. } | Output::Resume => {}
            Output::Announce(event) => announce(&event),
        }
    }

    /// Answers another member. If it leads, its report about committed data is for our clients, too.
    fn answer(&mut self, by: RequestId, reply: &Reply) {
        let server = self.server;
        let committed = self.committed.remove(&by);
        if let (Some(committed), Verdict::Accepted { .. }) = (committed, &reply.verdict)
            && server.published().role != Role::Primary
            && server.history.load().id() == committed.history
        {
            server.commit_point.follow(server, committed.end);
        }
        let mut bytes = Vec::new();
        quorate_resp::push_bulk(&mut bytes, reply.to_text().as_bytes());
        server.mail_client(ClientId(by.0), |client| Mail::Answer { client, reply: bytes });
    }

    fn report(&mut self) -> Report {
        let server = self.server;
        // Read before the acknowledgements: then each thread that took a step since has read them.
        let threads = server.workers.get().into_iter().flatten();
        let steps: Vec<i64> = threads.clone().map(|thread| thread.stats.steps.get()).collect();
        let idles: Vec<bool> = threads.map(|thread| thread.stats.idles.get() != 0).collect();
        let has_moved = |worker: usize| idles[worker] || self.steps.get(worker) != steps.get(worker);
        let view = server.control.view(server);
        let links = server.replicas.all();
        let replica = |link: &Arc<crate::data::replication::replicas::Link>| {
            let peer = view.replicas.iter().find(|peer| peer.id.0 == link.client.0)?;
            Some(Replica {
                id: link.member?,
                addr: Addr { host: peer.addr.host.clone(), port: peer.addr.port },
                is_online: link.is_online() && !link.is_broken(),
                acked: if server.disk.holds() { link.fsynced() } else { link.acked() },
                is_heard: has_moved(link.worker),
            })
        };
        let mut replicas: Vec<Replica> = links.iter().filter_map(replica).collect();
        for id in server.commit_point.take_outdated() {
            let Some((_, addr)) = self.machine.view().sync.into_iter().find(|member| member.0 == id) else { continue };
            // After a power failure, its old link may still be open.
            replicas.retain(|replica| replica.id != id);
            replicas.push(Replica { id, addr, is_online: false, acked: Offset(0), is_heard: true });
        }
        self.steps = steps;
        let at = view.backlog.map(|_| Position { history: view.history.id(), end: view.offset });
        let committed = server.commit_point.committed().unwrap_or(view.offset);
        if server.mono().since(self.looked_at) >= LOOK {
            self.looked_at = server.mono();
            self.witnesses = self.find_witnesses();
        }
        Report { at, committed, replicas, witnesses: self.witnesses.clone(), primary: self.primary() }
    }

    fn primary(&self) -> Option<Addr> {
        let is_linked = matches!(self.server.published().role, Role::Replica(Following { link_up: true, .. }));
        let config = self.server.config.load();
        let primary = config.replication.primary.as_ref().filter(|_| is_linked)?;
        Some(Addr { host: primary.host.to_string(), port: primary.port })
    }

    /// Those of `sync-witnesses` come first, then the nodes of other shards, or the Sentinels that were heard lately.
    fn find_witnesses(&self) -> Vec<Addr> {
        let config = self.server.config.load();
        let named = config.replication.witnesses.iter();
        let mut all: Vec<Addr> = named.map(|at| Addr { host: at.host.clone(), port: at.port }).collect();
        let found: Vec<Addr> = match self.server.node() {
            Some(node) => {
                let uses_second_port = config.tls.replication != config.tls.cluster;
                node.look(|machine| witnesses_of(machine, uses_second_port))
            }
            None => {
                let now = self.server.mono();
                let mut sentinels = self.thread.witnesses.lock();
                sentinels.retain(|_, heard| now.since(*heard) < WITNESS_FOR);
                sentinels.keys().cloned().collect()
            }
        };
        for addr in found {
            if !all.contains(&addr) {
                all.push(addr);
            }
        }
        all.truncate(WITNESSES_MAX);
        all
    }

    /// Publishes the state. A new shard is also for our primary, to which we name it when we connect.
    fn show(&mut self) {
        let view = self.machine.view();
        if self.server.commit_point.set_shard(view.shard) {
            let config = self.server.config.load();
            let settings = super::replication::settings::of(&config, self.server.commit_point.identity());
            self.server.control.submit(self.server, replication::Input::Configure(Box::new(settings)));
        }
        self.thread.view.store(Some(Arc::new(view)));
    }

    /// Lets waiting requests look again once they are to be refused.
    fn refuse_late(&mut self) {
        if !self.has_refused && self.server.commit_point.refusal(self.server).is_some() {
            self.has_refused = true;
            self.server.mail_all(|| Mail::Resume);
        }
    }
}

/// Nodes of other shards, which can vote without having our data. Each node prefers those whose ids follow its own,
/// so that not all shards choose the same ones.
fn witnesses_of(machine: &quorate_cluster::Cluster, uses_second_port: bool) -> Vec<Addr> {
    let (own, id) = (machine.shard_id(), machine.id());
    let mut others = machine.views();
    others.retain(|node| node.shard != own && node.health == Health::Fine);
    others.sort_by_key(|node| (node.id < id, node.id));
    let addr = |node: &quorate_cluster::View| {
        let host = node.address.ip.as_ref()?.to_string();
        Some(Addr { host, port: node.address.port_for(uses_second_port) })
    };
    others.iter().filter_map(addr).collect()
}

fn settings(server: &Server, id: ReplId) -> quorate_syncset::Config {
    let config = server.config.load();
    let replication = super::replication::settings::of(&config, None);
    let host = replication.announce_ip.unwrap_or_else(|| UNKNOWN_HOST.to_owned());
    let min_replicas = config.replication.min_sync_replicas as usize;
    quorate_syncset::Config { id, addr: Addr { host, port: replication.port }, min_replicas }
}

fn announce(event: &Event) {
    match event {
        Event::Founded { .. } => log::notice("Writes are accepted from now on: the sync set has its first replica"),
        Event::Elected { term } => log::notice(&format!("This server leads its shard in term {term}")),
        Event::Joined { replica } => {
            log::notice(&format!("Replica {}:{} is in the sync set from now on", replica.host, replica.port));
        }
        Event::Removed { replica, silent_for } => log::warning(&format!(
            "Replica {}:{} was silent for {} ms. Writes no longer wait for it",
            replica.host,
            replica.port,
            silent_for.as_millis()
        )),
        Event::Deposed { term, by } => {
            log::warning(&format!(
                "{}:{} leads this shard in term {term}, and this server no longer does",
                by.host, by.port
            ));
        }
        Event::Waits(why) => log::warning(&format!("Writes wait: {}", reason(*why))),
    }
}

/// The reason for the log and for SYNCSET INFO.
pub fn reason(why: Closed) -> &'static str {
    match why {
        Closed::Follows => "this server is a replica",
        Closed::NeedsReplica => "no replica with sync-replication has connected yet",
        Closed::NoMajority => "a majority of the shard's voters can't be reached",
        Closed::Incomplete => "this server may lack acknowledged writes that other members have",
        Closed::AwaitsPromises => "the previous leader's lease has not expired yet",
        Closed::Deposed => "another server leads this shard",
    }
}
