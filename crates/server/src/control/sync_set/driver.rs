//! The loop of the sync set's thread: it hands the inputs to the machine, and performs the outputs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_keyspace::Member;
use quorate_replication as replication;
use quorate_stdx::{Machine as _, Mono, ReplId};
use quorate_syncset::{Addr, BEAT, Input, Output, Position, Reply, Request, RequestId, SyncSet, Verdict};

use super::events::announce;
use super::file::VotesFile;
use super::report::Reporter;
use super::voters::Voters;
use super::{FILE, SyncSetThread, UNKNOWN_HOST};
use crate::control::replication::settings;
use crate::control::server::Server;
use crate::data::clients::client::ClientId;
use crate::data::clients::mail::Mail;
use crate::data::clients::sessions::Everyone;
use crate::data::published::{Following, Loading, Role};
use crate::os::log;

/// Time between two attempts to write the file.
const RETRY: Duration = Duration::from_millis(100);

pub(super) struct Driver<'a> {
    server: &'a Arc<Server>,
    thread: &'a SyncSetThread,
    machine: SyncSet,
    file: VotesFile,
    member: Member,
    voters: Voters,
    reporter: Reporter,
    /// Outputs that wait for the file.
    blocked: VecDeque<Output>,
    /// Where each request of another member says that our primary's data are committed.
    committed: BTreeMap<RequestId, Position>,
    reported_at: Mono,
    /// The machine waits for a report.
    owes_report: bool,
    /// The machine has got [`Input::Loaded`].
    is_loaded: bool,
    /// Waiting requests were told that they are refused from now on.
    has_refused: bool,
    /// The leader that the machine has named, until this server follows it.
    leader: Option<Addr>,
}

impl<'a> Driver<'a> {
    pub(super) fn new(server: &'a Arc<Server>, thread: &'a SyncSetThread, seed: u64) -> Driver<'a> {
        let (file, saved) = thread.saved.lock().take().expect("the thread starts once");
        Driver {
            server,
            thread,
            machine: SyncSet::new(settings_of(server, thread.member), saved, seed, server.now()),
            file,
            member: server.space.join(),
            voters: Voters::new(server, thread.sender.clone()),
            reporter: Reporter::default(),
            blocked: VecDeque::new(),
            committed: BTreeMap::new(),
            reported_at: Mono(0),
            owes_report: true,
            is_loaded: false,
            has_refused: false,
            leader: None,
        }
    }

    pub(super) fn run(mut self) {
        while !self.server.stopping.load(Ordering::Acquire) {
            let now = self.server.mono();
            let next_report = if self.owes_report { now } else { self.reported_at + BEAT };
            let due = if self.blocked.is_empty() { next_report.since(now) } else { BEAT };
            let due = self.machine.poll_timeout().map_or(due, |(at, _)| at.since(now).min(due));
            let input = self.thread.inputs.recv_timeout(due);
            self.take_orders();
            if let Ok(input) = input {
                self.take(input);
            }
            if self.machine.poll_timeout().is_some_and(|(at, _)| at <= self.server.mono()) || !self.blocked.is_empty() {
                self.take(Input::Timeout);
            }
            // A report must not seem to be about a rule that waits for the file.
            if (self.owes_report || self.server.mono().since(self.reported_at) >= BEAT) && self.blocked.is_empty() {
                self.beat();
            }
        }
        self.thread.is_stored.store(self.is_loaded && self.blocked.is_empty(), Ordering::Release);
    }

    fn take_orders(&mut self) {
        let orders = std::mem::take(&mut *self.thread.orders.lock());
        for order in orders {
            // A candidate compares its data with those of others, so it must know them.
            if matches!(order, Input::Lead { .. }) && self.blocked.is_empty() {
                self.report();
            }
            self.is_loaded |= matches!(order, Input::Loaded { .. });
            if matches!(order, Input::Lead { .. } | Input::Follow | Input::Leave { .. }) {
                self.leader = None;
            }
            self.take(order);
        }
    }

    fn beat(&mut self) {
        let (server, now) = (self.server, self.server.mono());
        let passed = now.since(std::mem::replace(&mut self.reported_at, now));
        if self.is_loaded {
            self.thread.proof.tend(server);
        }
        self.report();
        self.follow_cluster();
        self.thread.view.store(Some(Arc::new(self.machine.view())));
        // While this process stood still, it could not renew its lease. That time is no sign of a failure.
        server.commit_point.count_wait(passed.min(2 * BEAT));
        if !self.has_refused && server.commit_point.refusal(server).is_some() {
            self.has_refused = true;
            server.mail_all(|| Mail::Resume);
        }
    }

    fn report(&mut self) {
        self.owes_report = false;
        let report = self.reporter.report(self.server, self.thread, &self.machine, self.is_loaded);
        self.take(Input::Report(report));
    }

    /// Leaves the shard if the cluster has moved this node to another one, and retires voters that it has forgotten.
    fn follow_cluster(&mut self) {
        let server = self.server;
        let Some(node) = server.node() else { return };
        let has_other_data = matches!(server.published().role, Role::Replica(Following { has_history: false, .. }));
        let has_shard = matches!(server.commit_point.identity(), Some((_, Some(_))));
        if self.is_loaded && has_shard && has_other_data && node.look(|cluster| cluster.has_foreign_data()) {
            self.take(Input::Leave { leads: false });
        }
        for voter in self.reporter.forgotten_voters(&self.machine) {
            self.take(Input::Retire { voter });
        }
    }

    fn take(&mut self, input: Input) {
        match &input {
            Input::Asked { by, request: Request::Propose { committed, .. } } => {
                self.committed.insert(*by, *committed);
            }
            // The answer waits for a report, and the next requests of that server wait for the answer.
            Input::Asked { request, .. } if request.is_question() => self.owes_report = true,
            _ => {}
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
                && let Err(error) = self.file.write(saved)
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
            Output::Store(saved) => self.note_shard(saved.shard),
            Output::Save { number, .. } => self.machine.handle(server.now(), Input::Saved { number }),
            Output::Send { to, request } => self.send(to, request),
            Output::Answer { by, reply } => self.answer(by, &reply),
            Output::Rule(rule) => {
                self.has_refused = false;
                Everyone::run(&mut self.member, |_| server.commit_point.apply(server, rule));
                self.owes_report = true;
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
            Output::Announce(event) => announce(server, &event),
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

    /// Clients of replicas read what a proposal calls committed. If our own replies wait for the disk, these must, too.
    fn send(&mut self, to: Addr, mut request: Request) {
        if let Request::Propose { committed, .. } = &mut request
            && self.server.disk.holds()
        {
            committed.end = committed.end.min(self.server.aof.durable_offset().unwrap_or_default());
        }
        self.voters.send(to, request);
    }

    /// Our primary must learn of a new shard with the next handshake.
    fn note_shard(&self, shard: Option<ReplId>) {
        let server = self.server;
        if server.commit_point.set_shard(shard) {
            let settings = settings::of(&server.config.load(), server.commit_point.identity());
            server.control.submit(server, replication::Input::Configure(Box::new(settings)));
        }
    }
}

fn settings_of(server: &Server, id: ReplId) -> quorate_syncset::Config {
    let config = server.config.load();
    let replication = settings::of(&config, server.commit_point.identity());
    let host = replication.announce_ip.unwrap_or_else(|| UNKNOWN_HOST.to_owned());
    let min_replicas = config.replication.min_sync_replicas as usize;
    quorate_syncset::Config { id, addr: Addr { host, port: replication.port }, min_replicas }
}
