//! Gives the operator of a day its means: it starts and stops processes, edits their files, runs tools, and waits.
//!
//! The operator has one thread. An accident in the middle of a step begins and ends while that thread waits.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate_client::Reply;

use super::clients::Clients;
use super::day::{Action, Day, Setting, Step, Target};
use super::destruction::Destruction;
use super::directives::{ADMIN, Process, SENTINEL_PASSWORD};
use super::model::{Model, spare_hosts};
use super::oracles::{Oracle, Violation};
use super::paging::Census;
use super::services::Services;
use super::timeline::Timeline;
use crate::Make;
use crate::certificates::{Authority, local_names};
use crate::harness::Topology;
use crate::harness::deployment::{Deployment, Layout, Program, Role};
use crate::harness::fault::Fault;
use crate::harness::journal::quoted;
use crate::prometheus::Prometheus;
use crate::router::{Directory, words};

/// Time limit for a tool, and for each condition that is awaited. The balancer replaces a dead replica after 30 s.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(45);
/// The time between two looks at the deployment. Each look asks every process.
const LOOK_PAUSE: Duration = Duration::from_millis(150);
/// `down-after-milliseconds` and `cluster-node-timeout`. The lengths of accidents are multiples of it.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of something that the operator does.
pub(super) type Done<T = ()> = Result<T, Violation>;

/// The builds of Quorate that days run.
#[derive(Debug, Clone)]
pub struct Builds {
    /// The build under test. Its tools are used in every day.
    pub server: PathBuf,
    /// The last release.
    pub release: Option<PathBuf>,
}

/// An accident in the middle of a step.
pub(super) struct Interruption {
    pub(super) host: usize,
    pub(super) fault: Fault,
    pub(super) begins: Instant,
    /// `None` until it has begun.
    pub(super) ends: Option<Instant>,
}

pub(super) struct Site {
    pub(super) clients: Clients,
    pub(super) services: Services,
    pub(super) prometheus: Option<Prometheus>,
    pub(super) census: Census,
    pub(super) timeline: Timeline,
    /// The servers of the second site.
    pub(super) standby: Option<Directory>,
    /// Whether a step so far may have started a server without most of its keys.
    pub(super) may_have_shrunk: bool,
    pub(super) deployment: Deployment,
    pub(super) model: Model,
    pub(super) builds: Builds,
    pub(super) password: String,
    authority: Option<Authority>,
    pub(super) interruption: Option<Interruption>,
    pub(super) destruction: Destruction,
    /// Whether the present step has had an accident. Then the operator may promote a replica.
    pub(super) has_accident: bool,
    /// Whether that accident came in the middle of the step. Then the operator may repeat a command.
    pub(super) was_interrupted: bool,
    /// The step is an outage, after which any deployment may need its operator.
    pub(super) is_outage: bool,
    /// The operator has run commands that `quorate status` has named.
    pub(super) has_needed_operator: bool,
    /// The writes that servers have set aside in this step.
    pub(super) set_aside: BTreeSet<u64>,
    /// Violations that let the day go on.
    pub(super) violations: Vec<Violation>,
    /// The replies to the reads of the dataset.
    pub(super) expected: Vec<Reply>,
    /// The numbers of half transactions that were reported.
    pub(super) known_halves: BTreeSet<u64>,
    /// Earlier copies of the servers' directories.
    pub(super) old_directories: BTreeMap<usize, String>,
}

impl Site {
    /// Creates the hosts, without processes.
    pub(super) fn create(day: &Day, builds: &Builds) -> Result<Site, String> {
        let model = Model::new(day.topology, day.settings.clone());
        let delay =
            [(Setting::Delay, 5), (Setting::LongDelay, 60)].into_iter().find(|(setting, _)| model.has(*setting));
        let layout = Layout {
            is_durable: model.has(Setting::Durable),
            has_disks: [Action::PowerLoss, Action::FullDisk, Action::FullDisks].iter().any(|it| day.has_action(*it)),
            has_names: model.has(Setting::Names),
            has_ipv6: model.has(Setting::Ipv6),
            failover_timeout: 3 * NODE_TIMEOUT,
            delay: Duration::from_millis(delay.map_or(0, |(_, millis)| millis)),
            spare_hosts: spare_hosts(day),
            ..Layout::new(day.topology, Program::Quorate(builds.server.clone()), NODE_TIMEOUT)
        };
        let mut site = Site {
            clients: Clients::default(),
            services: Services::new(),
            prometheus: None,
            census: Census::default(),
            timeline: Timeline::default(),
            standby: None,
            may_have_shrunk: false,
            deployment: Deployment::create(layout)?,
            authority: model.has_tls().then(Authority::new),
            model,
            builds: builds.clone(),
            password: "first-password".to_owned(),
            interruption: None,
            destruction: Destruction::None,
            has_accident: false,
            was_interrupted: false,
            is_outage: false,
            has_needed_operator: false,
            set_aside: BTreeSet::new(),
            violations: Vec::new(),
            expected: Vec::new(),
            known_halves: BTreeSet::new(),
            old_directories: BTreeMap::new(),
        };
        for (host, (role, _)) in site.deployment.nodes.clone() {
            if day.topology != Topology::RedisSentinel || role != Role::Sentinel {
                let program = site.program(host, role)?;
                site.deployment.nodes.insert(host, (role, program));
            }
        }
        site.issue_certificate()?;
        site.tell_login();
        Ok(site)
    }

    /// The program of a new process.
    pub(super) fn program(&self, host: usize, role: Role) -> Result<Program, String> {
        let has = |setting| self.model.has(setting);
        let needed = |path: Option<PathBuf>, what: &str| path.ok_or_else(|| format!("this day needs {what}"));
        let is_second = host % 2 == 1;
        Ok(if has(Setting::AllReleased) || has(Setting::SomeReleased) && is_second {
            Program::Quorate(needed(self.builds.release.clone(), "--release")?)
        } else if has(Setting::SomeRedis) && is_second && role == Role::Server {
            Program::Other(needed(Make::Redis.program(), "redis-server")?)
        } else if has(Setting::SomeValkey) && is_second && role == Role::Server {
            Program::Other(needed(Make::Valkey.program(), "valkey-server")?)
        } else {
            Program::Quorate(self.builds.server.clone())
        })
    }

    pub(super) fn is_quorate(&self, host: usize) -> bool {
        matches!(self.deployment.nodes.get(&host), Some((_, Program::Quorate(_))))
    }

    pub(super) fn is_released(&self, host: usize) -> bool {
        let program = self.deployment.nodes.get(&host).map(|(_, program)| program);
        matches!(program, Some(Program::Quorate(path)) if Some(path) == self.builds.release.as_ref())
    }

    /// A file of the day, as an argument of a program.
    pub(super) fn path(&self, name: &str) -> String {
        self.deployment.place().join(name).display().to_string()
    }

    /// Adds a line to the shell script of the day.
    pub(super) fn note(&self, line: impl AsRef<str>) {
        self.deployment.note(line);
    }

    /// Runs a program, and adds it to that script.
    pub(super) fn shell(&self, words: &[&str]) -> Done {
        Ok(self.deployment.lan().journal.run(words, "")?)
    }

    /// Replaces the files of the certificate, if the day has TLS.
    pub(super) fn issue_certificate(&self) -> Result<(), String> {
        self.copy_certificates(None)?;
        self.deployment.directory.lock().tls = self.authority.as_ref().map(|authority| authority.client(Some("node")));
        Ok(())
    }

    /// Like [`Site::issue_certificate`], but the clients keep theirs. Without a `life`, the certificates last for centuries.
    pub(super) fn copy_certificates(&self, life: Option<Duration>) -> Result<(), String> {
        let Some(authority) = &self.authority else { return Ok(()) };
        authority.issue_with_life("node", local_names(), life);
        let names = vec![self.deployment.name(self.deployment.client_host())];
        authority.issue_with_life("link", names, life);
        for name in ["ca.crt", "node.crt", "node.key", "link.crt", "link.key"] {
            fs::copy(authority.file(name), self.path(name)).map_err(|error| format!("{name}: {error}"))?;
        }
        Ok(())
    }

    fn tls_options(&self) -> String {
        let directory = self.deployment.place().display();
        let options =
            format!(" --tls --cacert {directory}/ca.crt --cert {directory}/node.crt --key {directory}/node.key");
        if self.model.has_tls() { options } else { String::new() }
    }

    /// The options with which a tool reaches the servers. It logs in as `user` if the day has users.
    pub(super) fn access(&self, user: &str) -> String {
        let user = if self.model.has(Setting::Users) { format!(" --user {user}") } else { String::new() };
        user + &self.tls_options()
    }

    /// Gives clients and tools the present password.
    pub(super) fn tell_login(&self) {
        let has = |setting| self.model.has(setting);
        let user = Vec::from_iter(has(Setting::Users).then(|| ADMIN.to_owned()));
        let password = (has(Setting::Users) || has(Setting::Password)).then(|| self.password.clone());
        let mut directory = self.deployment.directory.lock();
        directory.login = user.into_iter().chain(password).collect();
        directory.sentinel_login = Vec::from_iter(has(Setting::SentinelPassword).then(|| SENTINEL_PASSWORD.to_owned()));
        for (file, login) in [("server-options", &directory.login), ("sentinel-options", &directory.sentinel_login)] {
            let login = match &login[..] {
                [user, password] => format!(" --no-auth-warning --user {user} -a {password}"),
                [password] => format!(" --no-auth-warning -a {password}"),
                _ => String::new(),
            };
            self.note(format!("echo \"{login}{}\" > {file}", self.tls_options()));
        }
        for (name, value) in &self.passwords(&directory.login) {
            self.note(format!("export {name}={value}"));
        }
    }

    /// The variables with the passwords for tools.
    pub(super) fn passwords(&self, login: &[String]) -> Vec<(&'static str, String)> {
        let of_sentinels =
            self.model.has(Setting::SentinelPassword).then(|| ("QUORATE_SENTINEL_AUTH", SENTINEL_PASSWORD.to_owned()));
        let of_links =
            self.model.has(Setting::Standby).then(|| ("QUORATE_LINK_SECRET", "the-secret-of-these-links".to_owned()));
        let of_servers = login.last().map(|password| ("REDISCLI_AUTH", password.clone()));
        [of_servers, of_sentinels, of_links].into_iter().flatten().collect()
    }

    pub(super) fn process(&self, host: usize) -> Process<'_> {
        Process {
            model: &self.model,
            role: self.deployment.role(host),
            is_quorate: self.is_quorate(host),
            is_released: self.is_released(host),
            name: self.deployment.name(host),
            port: self.deployment.address(host).port(),
            password: &self.password,
            directory: self.deployment.place(),
        }
    }

    /// Writes a new configuration file for a process that joins `primary`.
    pub(super) fn configure(&mut self, host: usize, primary: usize) {
        self.deployment.write_config(host, primary, &self.process(host).lines());
    }

    /// Replaces a directive in a configuration file.
    pub(super) fn edit(&self, host: usize, name: &str, value: &str) -> Done {
        let file = self.deployment.file(host).display().to_string();
        // `d` skips the later commands, so `a` comes first.
        self.shell(&["sed", "-i", "-e", &format!("$a {name} {value}"), "-e", &format!("/^{name} /d"), &file])
    }

    /// Starts processes at once, and waits until each has loaded its data.
    pub(super) fn start(&mut self, hosts: &[usize]) -> Done {
        self.deployment.start_processes(hosts);
        for host in hosts {
            self.note(format!("retry says PONG {} ping", self.deployment.cli(*host)));
            self.wait("a process answers", |site| match site.deployment.say(*host, "PING") {
                Err(why) if why.contains("LOADING") || why.ends_with("does not answer") => Err(why),
                _ => Ok(()),
            })?;
        }
        Ok(())
    }

    /// Sends SIGTERM to processes at once, and waits until all have ended.
    pub(super) fn stop(&mut self, hosts: &[usize]) -> Done {
        if self.interruption.as_ref().is_some_and(|accident| hosts.contains(&accident.host) && accident.ends.is_some())
        {
            self.end_interruption();
            // A process that has just started may not handle the signal yet.
            for host in hosts {
                self.wait("a process answers", |site| site.deployment.say(*host, "ROLE"))?;
            }
        }
        // The operator does not start a process twice, so no accident hits one that it stops.
        self.interruption.take_if(|accident| hosts.contains(&accident.host));
        self.deployment.signal_all(hosts, "TERM");
        let deadline = Instant::now() + WAIT_MAX;
        'hosts: for host in hosts {
            self.note(format!("ended {host}"));
            let status = loop {
                match self.deployment.take_exit(*host) {
                    Some(status) => break status,
                    None if self.destroyed().contains(host) => continue 'hosts,
                    None if Instant::now() > deadline => return Err(format!("host {host} ignores SIGTERM").into()),
                    None => self.sleep(LOOK_PAUSE / 10)?,
                }
            };
            if !status.success() {
                let text = format!("the process on host {host} ends after SIGTERM with {status}");
                self.violations.push(Violation { oracle: Oracle::Process, text });
            }
        }
        Ok(())
    }

    /// Sleeps, and lets the interruption, the destruction and the kills of services begin or end if they are due.
    pub(super) fn sleep(&mut self, time: Duration) -> Done {
        std::thread::sleep(time);
        self.tend_services()?;
        self.destroy_if_due();
        let now = Instant::now();
        match &mut self.interruption {
            Some(accident) if accident.ends.is_none() && now >= accident.begins => {
                accident.ends = Some(now + NODE_TIMEOUT * 3 / 2);
                self.has_accident = true;
                self.was_interrupted = true;
                self.deployment.cause(&accident.fault);
            }
            Some(Interruption { ends: Some(ends), .. }) if now >= *ends => self.end_interruption(),
            _ => {}
        }
        Ok(())
    }

    fn end_interruption(&mut self) {
        self.interruption = None;
        self.note("sleep 3");
        self.deployment.mend();
    }

    /// Waits until the interruption has begun and ended.
    pub(super) fn outlast_interruption(&mut self) -> Done {
        while self.interruption.is_some() {
            self.sleep(LOOK_PAUSE)?;
        }
        Ok(())
    }

    /// Waits until `check` succeeds. A process that has ended by itself ends the wait.
    pub(super) fn wait<T>(&mut self, what: &str, check: impl FnMut(&Site) -> Result<T, String>) -> Done<T> {
        self.wait_for(WAIT_MAX, what, check)
    }

    pub(super) fn wait_for<T>(
        &mut self,
        limit: Duration,
        what: &str,
        mut check: impl FnMut(&Site) -> Result<T, String>,
    ) -> Done<T> {
        let begun = Instant::now();
        let mut pause = LOOK_PAUSE / 8;
        loop {
            let mut hosts = self.deployment.all().into_iter();
            if let Some((host, status)) = hosts.find_map(|host| Some((host, self.deployment.take_exit(host)?))) {
                let last = self.deployment[host].log().lines().last().unwrap_or_default().to_owned();
                let text = format!("the process on host {host} has ended with {status}: {last}");
                return Err(Violation { oracle: Oracle::Process, text });
            }
            match check(self) {
                Ok(found) => return Ok(found),
                Err(why) if begun.elapsed() > limit => {
                    return Err(format!("waited {} s until {what}, but {why}", limit.as_secs()).into());
                }
                Err(_) => self.sleep(pause)?,
            }
            pause = (pause * 3 / 2).min(LOOK_PAUSE * 3);
        }
    }

    /// Does something. If an accident has made it fail, does it once more after the accident.
    pub(super) fn repeat_after_accident(&mut self, work: impl Fn(&mut Site) -> Done) -> Done {
        match work(self) {
            Err(_) if self.was_interrupted => {
                self.outlast_interruption()?;
                self.wait("the servers answer again", Site::check_reachable)?;
                work(self)
            }
            done => done,
        }
    }

    /// Sends a command that must succeed.
    pub(super) fn order(&mut self, host: usize, line: &str) -> Done {
        self.repeat_after_accident(|site| Ok(site.deployment.order(host, line)?))
    }

    pub(super) fn order_each(&mut self, hosts: &[usize], line: &str) -> Done {
        for host in hosts {
            self.order(*host, line)?;
        }
        Ok(())
    }

    /// Runs a tool that must succeed, such as `handover HOST:PORT`.
    pub(super) fn tool(&mut self, line: &str) -> Done {
        self.repeat_after_accident(|site| {
            site.note(site.tool_line(line));
            match site.run_tool(line)? {
                (Some(0), _) => Ok(()),
                // The handover is done, while another voter is down.
                (Some(2), _) if line.starts_with("handover ") => Ok(()),
                (code, output) => {
                    let last = output.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or_default();
                    let how = if code.is_some() { "fails" } else { "does not end" };
                    Err(format!("quorate {line} {how}: {last}").into())
                }
            }
        })
    }

    fn tool_words(&self, line: &str) -> Vec<String> {
        let needs_no_server = ["set-aside remove ", "backup list ", "backup check ", "link "];
        if needs_no_server.iter().any(|tool| line.starts_with(tool)) {
            return words(line);
        }
        let yes = if line.starts_with("cluster ") { " --yes" } else { "" };
        words(format!("{line}{yes}{}", self.access(ADMIN)))
    }

    /// The shell command that runs a tool.
    pub(super) fn tool_line(&self, line: &str) -> String {
        let program = self.builds.server.display().to_string();
        format!("on {} {}", self.deployment.client_host(), quoted([program].into_iter().chain(self.tool_words(line))))
    }

    /// Runs a tool on the clients' host. Returns its exit status and its output; no status if it did not end in time.
    pub(super) fn run_tool(&mut self, line: &str) -> Done<(Option<i32>, String)> {
        // The first tool finds no file.
        let _ = fs::remove_file(self.path("tool.log"));
        let mut tool = self.spawn("tool", &self.tool_words(line), &self.deployment.directory.get().login);
        let deadline = Instant::now() + 2 * WAIT_MAX;
        while Instant::now() < deadline && !tool.has_ended() {
            self.sleep(LOOK_PAUSE / 10)?;
        }
        let code = tool.take_exit().and_then(|status| status.code());
        let output = self.read_log("tool");
        if !(line.starts_with("status") || line.starts_with("events")) || code != Some(0) {
            self.append_log("tools", &format!("$ quorate {line}\n{output}"));
        }
        Ok((code, output))
    }

    /// Starts `quorate` on the clients' host. Its output goes to the file `NAME.log`.
    pub(super) fn spawn(&self, name: &str, words: &[String], login: &[String]) -> crate::Process {
        let mut command = self.deployment.command(self.builds.server.as_os_str());
        command.args(words).envs(self.passwords(login));
        let log = self.path(&format!("{name}.log")).into();
        self.deployment.as_client(|| crate::Process::logged(&mut command, log))
    }

    pub(super) fn append_log(&self, name: &str, text: &str) {
        let file = File::options().create(true).append(true).open(self.path(&format!("{name}.log")));
        file.and_then(|mut file| file.write_all(text.as_bytes())).expect("the log can be written");
    }

    /// Empty if there is no such log.
    pub(super) fn read_log(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.path(&format!("{name}.log"))).unwrap_or_default()).into_owned()
    }

    /// A server other than `host` that tools can ask, as HOST:PORT.
    pub(super) fn entry(&self, host: usize) -> String {
        let is_hit = |other: usize| self.interruption.as_ref().is_some_and(|accident| accident.host == other);
        let other = self.deployment.servers().into_iter().find(|other| *other != host && !is_hit(*other));
        self.deployment.endpoint(other.unwrap_or(host))
    }

    /// The primary that a step is about, whatever its target is.
    pub(super) fn primary(&self, step: Step) -> Done<usize> {
        Ok(step.choose(&self.deployment.primaries()).ok_or_else(|| "no server leads".to_owned())?)
    }

    /// The host that a step is about. Only a server if `needs_data`.
    pub(super) fn target(&self, step: Step, needs_data: bool) -> Done<usize> {
        let mut others = self.deployment.all();
        others.retain(|host| self.deployment.role(*host) != Role::Server);
        let hosts = match step.target() {
            Target::Primary => self.deployment.primaries(),
            Target::Other if !needs_data && !others.is_empty() => others,
            _ => self.deployment.replicas(),
        };
        Ok(step.choose(&hosts).ok_or_else(|| "no server has the role that the step needs".to_owned())?)
    }
}
