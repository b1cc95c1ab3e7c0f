//! The hosts with their processes and faults, the clients, and the loop of events.

use std::collections::BTreeMap;

use quorate_sim::{End, MS, Outcome, Paths};
use quorate_stdx::{Now, Rng};

use crate::Bug;
use crate::directory::Directory;
use crate::env::{Env, Event, HOSTS, Message, Purpose, Socket, USUAL_HOSTS};
use crate::keys::Key;
use crate::sentinel::Watcher;
pub(crate) use crate::server::Stop;
use crate::server::{Proxy, Server};

pub(crate) const PROXY_HOST: usize = USUAL_HOSTS - 1;
/// A message that meets a blocked port tries again after this time.
const RETRANSMISSION: u64 = 200 * MS;

enum Process {
    /// None runs, so the directory is free.
    None(Box<Directory>),
    Server(Box<Server>),
    Sentinel(Box<Watcher>),
}

struct Host {
    process: Process,
    started: u64,
    frozen_until: u64,
    is_dark: bool,
}

pub(crate) struct World {
    pub(crate) env: Env,
    hosts: Vec<Host>,
    /// It runs on [`PROXY_HOST`], which no fault stops.
    pub(crate) proxy: Option<Proxy>,
    /// The faults of the network, without those of hosts that have no power.
    partition: Paths,
    /// For each host, those whose data port it doesn't reach. The bus is not affected.
    pub(crate) blocked_ports: Paths,
    /// Connections that deliver nothing until the given time.
    pub(crate) stalled: BTreeMap<u64, u64>,
    /// The longest time between two writes.
    pub(crate) pause: u64,
    /// Hosts that clients don't know.
    pub(crate) bystanders: Vec<usize>,
    /// The time until which clients don't write.
    pub(crate) quiet_until: u64,
    /// A primary that gets only reads, so that no uncommitted write delays them. It needs [`Env::history`].
    pub(crate) reads_only: Option<usize>,
}

impl World {
    pub(crate) fn new(dice: Rng, pause: u64, bug: Option<Bug>, is_traced: bool) -> World {
        let mut env = Env::new(dice, bug, is_traced);
        env.queue.put(0, Event::Clients);
        let host = |_| Host { process: Process::None(Box::default()), started: 0, frozen_until: 0, is_dark: false };
        World {
            env,
            hosts: (0..HOSTS).map(host).collect(),
            proxy: None,
            partition: Paths::default(),
            blocked_ports: Paths::default(),
            stalled: BTreeMap::new(),
            pause,
            bystanders: Vec::new(),
            quiet_until: 0,
            reads_only: None,
        }
    }

    pub(crate) fn end(mut self, result: Result<(), String>) -> Outcome {
        (result, self.env.trace.take())
    }

    pub(crate) fn draw(&mut self, count: usize) -> usize {
        self.env.dice.below(count as u64) as usize
    }

    /// A time of less than `longest`.
    pub(crate) fn draw_time(&mut self, longest: u64) -> u64 {
        self.env.dice.below(longest)
    }

    pub(crate) fn one_in(&mut self, odds: u64) -> bool {
        self.env.one_in(odds)
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.draw(items.len())]
    }

    pub(crate) fn shuffled(&mut self, mut hosts: Vec<usize>) -> Vec<usize> {
        (0..hosts.len()).rev().map(|last| hosts.swap_remove(self.draw(last + 1))).collect()
    }

    pub(crate) fn narrate(&mut self, line: impl FnOnce() -> String) {
        self.env.trace.note(self.env.now, || format!("== {}", line()));
    }

    // ---- hosts ------------------------------------------------------------------------------------------

    pub(crate) fn server(&self, host: usize) -> Option<&Server> {
        if let Process::Server(server) = &self.hosts[host].process { Some(server) } else { None }
    }

    /// The clocks of the process on a host.
    pub(crate) fn clock_at(&self, host: usize) -> Now {
        self.env.clock_at(host, self.hosts[host].started)
    }

    pub(crate) fn sentinel(&self, host: usize) -> Option<&Watcher> {
        if let Process::Sentinel(watcher) = &self.hosts[host].process { Some(watcher) } else { None }
    }

    pub(crate) fn is_up(&self, host: usize) -> bool {
        self.resting_directory(host).is_none()
    }

    /// A host that has no process, and is not among `taken`.
    pub(crate) fn free_host(&mut self, taken: &[usize]) -> usize {
        let is_free = |host: &usize| !self.is_up(*host) && !taken.contains(host);
        let free: Vec<usize> = (0..USUAL_HOSTS).filter(is_free).collect();
        self.pick(&free)
    }

    pub(crate) fn directory(&mut self, host: usize) -> &mut Directory {
        match &mut self.hosts[host].process {
            Process::None(directory) => directory,
            Process::Server(server) => server.directory(),
            Process::Sentinel(watcher) => &mut watcher.directory,
        }
    }

    pub(crate) fn files(&self, host: usize) -> &Directory {
        match &self.hosts[host].process {
            Process::None(directory) => directory,
            Process::Server(server) => server.files(),
            Process::Sentinel(watcher) => &watcher.directory,
        }
    }

    /// The directory of a host on which no process runs.
    pub(crate) fn resting_directory(&self, host: usize) -> Option<&Directory> {
        if let Process::None(directory) = &self.hosts[host].process { Some(directory) } else { None }
    }

    /// The files of a host, as a backup tool copies them while its process runs.
    pub(crate) fn copy_directory(&mut self, host: usize) -> Directory {
        self.at_server(host, |server, env| server.write_files(env));
        self.directory(host).clone()
    }

    /// Deletes all files of a host but its configuration.
    pub(crate) fn wipe(&mut self, host: usize) {
        let directory = self.directory(host);
        *directory = Directory::new(directory.settings.clone());
    }

    /// Makes the process of a host the running one.
    fn enter(&mut self, host: usize) -> (&mut Process, &mut Env) {
        self.env.host = host;
        self.env.started = self.hosts[host].started;
        (&mut self.hosts[host].process, &mut self.env)
    }

    pub(crate) fn clock_of(&self, host: usize) -> quorate_stdx::Now {
        self.env.clock_at(host, self.hosts[host].started)
    }

    /// Runs a command at a server; `None` if none runs there.
    pub(crate) fn at_server<R>(&mut self, host: usize, command: impl FnOnce(&mut Server, &mut Env) -> R) -> Option<R> {
        let (Process::Server(server), env) = self.enter(host) else { return None };
        let result = command(server, env);
        server.settle(env);
        Some(result)
    }

    /// Does nothing without a proxy.
    pub(crate) fn at_proxy(&mut self, command: impl FnOnce(&mut Proxy, &mut Env)) {
        if let Some(mut proxy) = self.proxy.take() {
            let (_, env) = self.enter(PROXY_HOST);
            command(&mut proxy, env);
            proxy.turn(env);
            self.proxy = Some(proxy);
        }
    }

    pub(crate) fn at_sentinel(&mut self, host: usize, order: quorate_sentinel::Order) {
        if let (Process::Sentinel(watcher), env) = self.enter(host) {
            watcher.handle(env, quorate_sentinel::Input::Ordered { by: 0, order });
        }
    }

    /// Does nothing if a process runs.
    pub(crate) fn start(&mut self, host: usize) {
        let Process::None(directory) = &mut self.hosts[host].process else { return };
        let directory = std::mem::take(&mut **directory);
        // Timers tell processes apart by the time of their start.
        self.hosts[host].started = self.env.now.max(self.hosts[host].started + 1);
        self.env.now = self.hosts[host].started;
        self.hosts[host].frozen_until = 0;
        self.set_dark(host, false);
        let (process, env) = self.enter(host);
        env.note(|| {
            format!("starts with {:?} as a replica of {:?}", directory.data.read(), directory.settings.replica_of)
        });
        *process = match directory.sentinel {
            Some(_) => Process::Sentinel(Box::new(Watcher::start(env, directory))),
            None => Process::Server(Box::new(Server::start(env, directory))),
        };
    }

    /// Starts a server, and waits until it has loaded its dataset.
    pub(crate) fn boot(&mut self, host: usize) -> Result<(), String> {
        if self.is_up(host) {
            return Ok(());
        }
        self.start(host);
        self.pass(self.env.pace.start)
    }

    pub(crate) fn stop(&mut self, host: usize, how: Stop) {
        let (process, env) = self.enter(host);
        env.note(|| format!("stops: {how:?}"));
        let mut directory = match std::mem::replace(process, Process::None(Box::default())) {
            Process::None(directory) => *directory,
            Process::Server(server) => server.stop(env, how),
            Process::Sentinel(watcher) => watcher.directory,
        };
        directory.interrupt(env);
        if how == Stop::Power {
            directory.data.lose_power();
            self.set_dark(host, true);
        }
        directory.data.sync();
        self.hosts[host].process = Process::None(Box::new(directory));
        self.hosts[host].frozen_until = 0;
        for (conn, end) in self.env.net.ends_at(host) {
            self.env.close(conn, end);
        }
    }

    pub(crate) fn freeze(&mut self, host: usize, time: u64) {
        self.narrate(|| format!("host {host} freezes for {} ms", time / MS));
        self.hosts[host].frozen_until = self.env.now + time;
    }

    pub(crate) fn is_frozen(&self, host: usize) -> bool {
        self.hosts[host].frozen_until > self.env.now
    }

    fn set_dark(&mut self, host: usize, is_dark: bool) {
        if std::mem::replace(&mut self.hosts[host].is_dark, is_dark) != is_dark {
            self.partition(|_| {});
        }
    }

    /// Changes the faults of the network.
    pub(crate) fn partition(&mut self, change: impl FnOnce(&mut Paths)) {
        change(&mut self.partition);
        let mut paths = self.partition.clone();
        for host in (0..HOSTS).filter(|host| self.hosts[*host].is_dark) {
            paths.isolate(&[host]);
        }
        for (conn, from) in self.env.net.reroute(paths) {
            self.deliver_soon(conn, from);
        }
    }

    pub(crate) fn isolate(&mut self, group: &[usize]) {
        self.narrate(|| format!("hosts {group:?} are cut off"));
        self.partition(|paths| paths.isolate(group));
    }

    pub(crate) fn cut(&mut self, a: usize, b: usize) {
        self.block(a, b);
        self.block(b, a);
    }

    pub(crate) fn block(&mut self, from: usize, to: usize) {
        self.narrate(|| format!("host {from} doesn't reach host {to}"));
        self.partition(|paths| paths.block(from, to));
    }

    pub(crate) fn heal(&mut self) {
        self.narrate(|| "the network heals".to_owned());
        self.partition(Paths::heal);
    }

    /// Resets the connections between two hosts. Their messages are lost.
    pub(crate) fn reset_links(&mut self, a: usize, b: usize) {
        self.narrate(|| format!("the links between hosts {a} and {b} are reset"));
        for conn in self.env.net.between(a, b) {
            self.env.net.reset(conn);
            for from in [End::Client, End::Server] {
                self.deliver_soon(conn, from);
            }
        }
    }

    /// Delays the messages on the present connections that other hosts have opened to `server`, as lost packets do.
    pub(crate) fn stall(&mut self, server: usize, time: u64, is_hit: impl Fn(Purpose) -> bool) {
        for (id, conn) in &self.env.net.conns {
            if conn.server == server && conn.client != server && is_hit(conn.state) {
                let until = self.stalled.entry(*id).or_default();
                *until = (*until).max(self.env.now + time);
            }
        }
    }

    /// The same for those of one host.
    pub(crate) fn stall_from(&mut self, client: usize, server: usize, time: u64, is_hit: impl Fn(Purpose) -> bool) {
        for (id, conn) in &self.env.net.conns {
            if conn.client == client && conn.server == server && is_hit(conn.state) {
                let until = self.stalled.entry(*id).or_default();
                *until = (*until).max(self.env.now + time);
            }
        }
    }

    /// The hosts with a connection of their own that is stalled beyond `time`.
    pub(crate) fn hosts_stalled_after(&self, time: u64) -> Vec<usize> {
        let stalls = self.stalled.iter().filter(|(_, until)| **until > time);
        stalls.filter_map(|(id, _)| Some(self.env.net.conns.get(id)?.client)).collect()
    }

    fn deliver_soon(&mut self, conn: u64, from: End) {
        let at = self.env.now + self.env.net.delay.draw(&mut self.env.dice);
        self.env.queue.put(at, Event::Deliver { conn, from });
    }

    // ---- time -------------------------------------------------------------------------------------------

    /// Lets time pass, and stops at the first violation.
    pub(crate) fn pass(&mut self, time: u64) -> Result<(), String> {
        let until = self.env.now + time;
        while self.step(until)? {}
        Ok(())
    }

    /// Lets the next event happen. Returns false if there is none before `until`, which is the time then.
    pub(crate) fn step(&mut self, until: u64) -> Result<bool, String> {
        self.env.violation.take().map_or(Ok(()), Err)?;
        let Some((at, event)) = self.env.queue.pop(until) else {
            self.env.now = until;
            return Ok(false);
        };
        self.env.now = self.env.now.max(at);
        self.happen(event);
        Ok(true)
    }

    /// Lets a random time of at most `longest` pass.
    pub(crate) fn pass_some(&mut self, longest: u64) -> Result<(), String> {
        let time = self.draw_time(longest);
        self.pass(time)
    }

    fn happen(&mut self, event: Event) {
        let (host, socket) = match event {
            Event::Clients => return self.on_clients(),
            Event::Timer { host, .. } => (host, None),
            Event::Deliver { conn, from } => {
                let Some(known) = self.env.net.conns.get(&conn) else { return };
                if !matches!(known.state, Purpose::Bus(_)) && self.blocked_ports.is_blocked(known.client, known.server)
                {
                    return self.env.queue.put(self.env.now + RETRANSMISSION, event);
                }
                if let Some(until) = self.stalled.get(&conn).filter(|until| **until > self.env.now) {
                    return self.env.queue.put(*until, event);
                }
                let socket = Socket { conn, end: from.other(), peer: known.host(from), purpose: known.state };
                (known.host(socket.end), Some(socket))
            }
        };
        if self.hosts[host].frozen_until > self.env.now {
            return self.env.queue.put(self.hosts[host].frozen_until, event);
        }
        if host == PROXY_HOST && self.proxy.is_some() {
            return self.at_proxy(|proxy, env| {
                if let Some(socket) = socket
                    && let Some(message) = env.net.deliver(socket.conn, socket.end.other())
                {
                    proxy.on_message(env, socket, message);
                }
            });
        }
        let (process, env) = self.enter(host);
        match (event, socket, process) {
            (_, Some(socket), process) => deliver(process, env, socket),
            (Event::Timer { started, .. }, ..) if started != env.started => {}
            (Event::Timer { timer, .. }, _, Process::Server(server)) => server.on_timer(env, timer),
            (Event::Timer { timer, .. }, _, Process::Sentinel(watcher)) => watcher.on_timer(env, timer),
            _ => {}
        }
    }

    fn on_clients(&mut self) {
        let next = self.env.now + 1 + self.env.dice.below(self.pause);
        self.env.queue.put(next, Event::Clients);
        if self.env.now >= self.quiet_until {
            self.write();
        }
    }

    /// Offers a new key to all servers. In a cluster, at most the owner of its slot accepts it.
    pub(crate) fn write(&mut self) {
        self.env.ledger.attempts += 1;
        for host in 0..HOSTS {
            let key = self.env.ledger.attempts;
            let is_asked =
                !self.bystanders.contains(&host) && self.server(host).is_some_and(|server| server.serves(key));
            if is_asked && self.hosts[host].frozen_until <= self.env.now {
                self.request(host, key);
                // A second primary gets another key.
                self.env.ledger.attempts += 1;
            }
        }
    }

    fn request(&mut self, host: usize, key: Key) {
        if self.env.history.is_some() && (self.reads_only == Some(host) || self.one_in(2)) {
            self.at_server(host, |server, env| server.read(env));
        } else {
            self.at_server(host, |server, env| server.write(env, key));
        }
    }
}

fn deliver(process: &mut Process, env: &mut Env, socket: Socket) {
    let Some(message) = env.net.deliver(socket.conn, socket.end.other()) else { return };
    match (&message, &process) {
        (Some(Message::Open), Process::None(_)) => {
            env.send(socket.conn, End::Server, Message::Refused);
            env.close(socket.conn, End::Server);
        }
        (Some(Message::Open), _) => env.send(socket.conn, End::Server, Message::Opened),
        (None | Some(Message::Refused), _) => env.close(socket.conn, socket.end),
        _ => {}
    }
    match process {
        Process::None(_) => {}
        Process::Server(server) => server.on_message(env, socket, message),
        Process::Sentinel(watcher) => watcher.on_message(env, socket, message),
    }
}
