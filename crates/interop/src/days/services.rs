//! Runs the processes beside a deployment: its backup, its links, and the servers that these write to.
//!
//! They all run on the clients' host, so a day has the same hosts and accidents with and without them.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_client::{Client, Reply};
use quorate_stdx::Rng;

use super::clients::LIMITS;
use super::day::{Setting, Step};
use super::directives::Process;
use super::model::Model;
use super::oracles::{Oracle, Violation};
use super::site::{Done, Site};
use crate::cluster::{assemble, shares};
use crate::harness::Topology;
use crate::harness::deployment::Role;
use crate::harness::journal::quoted;
use crate::router::{Directory, pipeline, text, words};
use crate::writers::ledger::first_error;

/// In the command of a service, this stands for all addresses of the deployment.
pub(super) const SOURCE: &str = "SOURCE";

/// Each service has its output in `NAME.log`.
pub(super) type Services = BTreeMap<String, Service>;

pub(super) struct Service {
    line: String,
    /// The login and the deployment's addresses that it was started with.
    login: Vec<String>,
    endpoints: Vec<String>,
    pub(super) process: crate::Process,
    fate: Fate,
}

#[derive(Clone, Copy)]
enum Fate {
    Runs { since: Instant },
    Dies { at: Instant, pause: Duration },
    Returns { at: Instant },
}

fn silence(error: std::io::Error) -> String {
    format!("does not answer: {error}")
}

/// Sends the requests as one pipeline, and fails if a reply is an error. The caller puts the server's name before that text.
pub(super) fn ask_all(client: &mut Client, lines: &[String]) -> Result<Vec<Reply>, String> {
    let replies = pipeline(client, &Vec::from_iter(lines.iter().map(words))).map_err(silence)?;
    first_error(&replies).map_or(Ok(replies), |error| Err(format!("answers {error}")))
}

impl Site {
    fn endpoints(&self) -> Vec<String> {
        let hosts = self.deployment.sentinels().into_iter().chain(self.deployment.servers());
        hosts.map(|host| self.deployment.endpoint(host)).collect()
    }

    /// A port of the clients' host.
    pub(super) fn beside(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.deployment.address(self.deployment.client_host()).ip(), port)
    }

    /// How tools name such a port.
    pub(super) fn endpoint_beside(&self, port: u16) -> String {
        let endpoint = self.deployment.endpoint(self.deployment.client_host());
        format!("{}:{port}", endpoint.rsplit_once(':').unwrap_or_default().0)
    }

    /// Starts `quorate LINE`, or kills it and starts it again. Only a service of the deployment gets its new password.
    pub(super) fn serve(&mut self, name: &str, line: &str) {
        let kept = self.services.remove(name).filter(|_| !line.contains(SOURCE)).map(|old| old.login.clone());
        let login = kept.unwrap_or_else(|| self.deployment.directory.get().login);
        let host = self.deployment.client_host();
        let endpoints = self.endpoints();
        let arguments = words(line.replace(SOURCE, &endpoints.join(",")));
        let variables: String = self.passwords(&login).iter().map(|(name, value)| format!("{name}={value} ")).collect();
        self.note(format!("{variables}serve {name} {host} {} {}", self.builds.server.display(), quoted(&arguments)));
        self.append_log(name, &format!("$ quorate {}\n", arguments.join(" ")));
        let process = self.spawn(name, &arguments, &login);
        let fate = Fate::Runs { since: Instant::now() };
        self.services.insert(name.to_owned(), Service { line: line.to_owned(), login, endpoints, process, fate });
    }

    fn failure_of(&self, name: &str, what: &str) -> Violation {
        let text = format!("{name} {what}: {}", self.read_log(name).lines().last().unwrap_or_default());
        Violation { oracle: Oracle::Process, text }
    }

    /// Schedules kill -9 for a quarter of the backups and links, within the first 2 s of a step and for up to 1 s.
    pub(super) fn schedule_kills(&mut self, step: Step) {
        let mut rng = Rng::new(u64::from(step.pick) << 16 | step.action as u64);
        for service in self.services.values_mut().filter(|service| !service.line.starts_with("server ")) {
            let [delay, pause] = [2000, 1000].map(|most| Duration::from_millis(rng.below(most)));
            if rng.below(4) == 0 && matches!(service.fate, Fate::Runs { .. }) {
                service.fate = Fate::Dies { at: Instant::now() + delay, pause };
            }
        }
    }

    /// Kills and starts the services that are due. Restarts those with an old password, or with only old addresses.
    pub(super) fn tend_services(&mut self) -> Done {
        let now = Instant::now();
        let endpoints = self.endpoints();
        for name in Vec::from_iter(self.services.keys().cloned()) {
            let Some(service) = self.services.get_mut(&name) else { continue };
            let is_outdated = service.login != self.deployment.directory.lock().login
                || !service.endpoints.iter().any(|endpoint| endpoints.contains(endpoint));
            let line = service.line.clone();
            match (service.fate, service.process.take_exit()) {
                (Fate::Returns { at }, _) if now < at => {}
                (Fate::Returns { .. }, _) => self.serve(&name, &line),
                (_, Some(status)) => {
                    self.services.remove(&name);
                    return Err(self.failure_of(&name, &format!("has ended with {status}")));
                }
                (Fate::Dies { at, pause }, _) if now >= at => {
                    service.process.signal("-KILL");
                    service.fate = Fate::Returns { at: now + pause };
                    self.note(format!("signal KILL {name}; ended {name}"));
                }
                _ if is_outdated && line.contains(SOURCE) => self.serve(&name, &line),
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits until no kill is due. A process that has just started may not handle signals yet.
    pub(super) fn await_services(&mut self) -> Done {
        let is_up = |service: &Service| matches!(service.fate, Fate::Runs { since } if since.elapsed().as_secs() >= 1);
        self.wait("the services run", |site| {
            site.services.values().all(is_up).then_some(()).ok_or("one is down".into())
        })
    }

    /// Sends SIGTERM to a service, which must end well.
    pub(super) fn end_service(&mut self, name: &str) -> Done {
        self.await_services()?;
        let mut service = self.services.remove(name).ok_or_else(|| format!("{name} does not run"))?;
        self.note(format!("signal TERM {name}; ended {name}"));
        service.process.signal("-TERM");
        let status =
            self.wait(&format!("{name} ends"), |_| service.process.take_exit().ok_or("it ignores SIGTERM".into()))?;
        if status.success() { Ok(()) } else { Err(self.failure_of(name, &format!("ends after SIGTERM with {status}"))) }
    }

    /// Starts one empty server, or a cluster without replicas. It has the logins, the TLS and the limits of the deployment.
    /// The seeds of the result are its servers.
    pub(super) fn open_target(&mut self, name: &str, first_port: u16, shards: u16) -> Done<Directory> {
        use Setting::*;
        let mut settings = self.model.settings.clone();
        settings
            .retain(|it| ![Rdb, Everysec, Always, Threads, VotingReplicas, SlowLoad, PlainClient, Cache].contains(it));
        let model = &Model::new(if shards > 1 { Topology::Cluster } else { Topology::Replication }, settings);
        let seeds = (0..shards).map(|shard| self.beside(first_port + 10 * shard)).collect();
        let target = Directory { seeds, ..self.deployment.directory.get() };
        for (shard, address) in target.seeds.iter().enumerate() {
            let service = format!("{name}{shard}");
            let ip = address.ip();
            let port = address.port();
            let data = self.path(&service);
            let file = format!("{data}.conf");
            let beside = self.process(self.deployment.client_host());
            let lines = Process { model, role: Role::Server, is_quorate: true, port, ..beside }.lines();
            let cluster = if shards > 1 { "cluster-enabled yes\n" } else { "" };
            let text = format!("port {port}\nbind {ip}\nprotected-mode no\ndir {data}\n{cluster}{lines}");
            self.note(format!("mkdir {service}; cat > {service}.conf <<END\n{text}END"));
            fs::create_dir(data).and_then(|()| fs::write(&file, text)).map_err(|error| error.to_string())?;
            self.serve(&service, &format!("server {file}"));
        }
        self.note("sleep 1");
        for shard in 0..target.seeds.len() {
            self.wait("a new server answers", |site| site.say_at(&target, shard, "PING"))?;
        }
        if shards > 1 {
            let ask = |shard: usize, line: &str| {
                let port = target.seeds[shard].port();
                if line.split(' ').count() > 2 {
                    self.note(format!("cli {} -p {port} {line}; sleep 1", self.deployment.client_host()));
                }
                self.say_at(&target, shard, line).unwrap_or_else(|why| why)
            };
            assemble(shards.into(), &shares(shards.into()), (target.seeds[0], first_port + 10_000), ask);
        }
        Ok(target)
    }

    /// Like [`ask_all`], at one of the seeds.
    pub(super) fn ask_at(&self, place: &Directory, seed: usize, lines: &[String]) -> Result<Vec<Reply>, String> {
        let address = place.seeds[seed];
        let ask = || ask_all(&mut place.connect(address, LIMITS).map_err(silence)?, lines);
        self.deployment.as_client(ask).map_err(|why| format!("{address} {why}"))
    }

    pub(super) fn say_at(&self, place: &Directory, seed: usize, line: &str) -> Result<String, String> {
        Ok(self.ask_at(place, seed, &[line.to_owned()])?.pop().and_then(text).unwrap_or_default())
    }
}
