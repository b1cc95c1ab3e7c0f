//! Plays one day: starts its deployment, takes its steps, and lets the oracles judge each.

use std::fmt;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::day::{Action, Day, Setting, Step};
use super::model::Loss;
use super::offsite::Plan;
use super::oracles::{Oracle, Violation};
use super::paging::Census;
use super::site::{Builds, Done, Site};
use crate::Shared;
use crate::traffic::Crew;

/// A violation, with the place in the day at which it was found.
#[derive(Debug, Clone)]
pub struct Finding {
    /// The index of the step, and the step; `None` before the first step and after the last.
    pub step: Option<(usize, Step)>,
    pub violation: Violation,
    /// The longest time for which the machine did not run a thread of the day that was ready, during that step.
    pub stall: Duration,
}

impl Finding {
    /// Whether another finding is probably the same fault.
    pub fn resembles(&self, other: &Finding) -> bool {
        let action = |finding: &Finding| finding.step.map(|(_, step)| step.action);
        self.violation.oracle == other.violation.oracle && action(self) == action(other)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.step {
            Some((index, step)) => write!(f, "step {} ({step}), {}", index + 1, self.violation)?,
            None => write!(f, "outside of the steps, {}", self.violation)?,
        }
        write!(f, " [longest stall of the machine: {} ms]", self.stall.as_millis())
    }
}

#[derive(Debug)]
pub struct Outcome {
    /// Empty if the day has ended well.
    pub findings: Vec<Finding>,
    /// The steps that were begun.
    pub steps: usize,
    /// The acknowledged writes that the deployment held at its last check.
    pub writes: usize,
    /// The operator has run commands that `quorate status` has named.
    pub has_needed_operator: bool,
    pub census: Census,
    /// The steps as shell commands, without the set-up.
    pub commands: String,
}

/// Measures how late a sleeping thread wakes up. On a machine that starves it, servers starve too.
fn watch_stalls(crew: &mut Crew, longest: Shared<Duration>) {
    const NAP: Duration = Duration::from_millis(20);
    let mut due = Instant::now();
    crew.repeat(move |_| {
        let mut longest = longest.lock();
        *longest = due.elapsed().max(*longest);
        due = Instant::now() + NAP;
        NAP
    });
}

/// Plays a day. If it fails, `directory` gets its logs, its configuration files, and the script `day.sh`.
///
/// # Errors
/// The hosts can't be created, a program is missing, or the directory can't be written.
pub fn play(day: &Day, builds: &Builds, directory: &Path) -> Result<Outcome, String> {
    let mut site = Site::create(day, builds)?;
    let begun = Instant::now();
    let mut watcher = Crew::default();
    let longest_stall = Shared::default();
    watch_stalls(&mut watcher, longest_stall.clone());
    let mut findings = Vec::new();
    let mut steps = 0;
    // Returns whether the day can go on.
    let mut conclude = |site: &mut Site, step, done: Done| {
        let failure = done.and_then(|()| site.judge_processes(begun.elapsed())).err();
        site.violations.extend(failure.clone());
        if failure.as_ref().is_some_and(|failure| failure.oracle == Oracle::Healing) {
            // The first failure is the one that counts.
            let _ = site.judge_status_of_failure();
        }
        let stall = std::mem::take(&mut *longest_stall.lock());
        let new = site.violations[findings.len()..].iter().cloned();
        findings.extend(new.map(|violation| Finding { step, violation, stall }));
        failure.is_none()
    };
    let plan = Plan::of(day);
    let done = begin(&mut site, plan).and_then(|()| site.judge_events());
    let mut goes_on = conclude(&mut site, None, done);
    let set_up = site.deployment.lan().journal.script().len();
    for (index, step) in day.steps.iter().copied().enumerate() {
        if goes_on {
            site.note(format!("\n# step {}: {step}", index + 1));
            let done = take(&mut site, step, day).and_then(|()| site.judge_events());
            goes_on = conclude(&mut site, Some((index, step)), done);
            steps = index + 1;
        }
    }
    if goes_on {
        let done = site.judge_copies();
        goes_on = conclude(&mut site, None, done);
    }
    if goes_on {
        // The backup comes last, so that it also records a switch.
        let done = site.judge_standby(plan).map_err(|failure| Violation { oracle: Oracle::Standby, ..failure });
        conclude(&mut site, None, done);
        let done = site.judge_backup(plan).map_err(|failure| Violation { oracle: Oracle::Backup, ..failure });
        conclude(&mut site, None, done);
    }
    let script = site.deployment.lan().journal.script();
    if !findings.is_empty() {
        keep(&site, day, &script, directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    }
    // A failed day may have further crashes, at which the end of the hosts would panic.
    for host in (0..site.deployment.client_host()).filter(|_| !findings.is_empty()) {
        site.deployment.take_exit(host);
    }
    for service in site.services.values_mut().filter(|_| !findings.is_empty()) {
        service.process.take_exit();
    }
    let writes = site.clients.ledger.lock().writes.iter().filter(|write| write.is_acknowledged).count();
    let has_needed_operator = site.has_needed_operator;
    let commands = script[set_up..].to_owned();
    Ok(Outcome { findings, steps, writes, has_needed_operator, census: site.census.clone(), commands })
}

fn begin(site: &mut Site, plan: Plan) -> Done {
    site.open()?;
    site.fill()?;
    let hosts: Vec<String> = (0..site.deployment.client_host())
        .filter(|host| !site.deployment.sentinels().contains(host))
        .map(|host| host.to_string())
        .collect();
    site.note(format!("write {} &", hosts.join(" ")));
    site.clients.start(&site.deployment, &site.model);
    site.open_offsite(plan)?;
    site.open_monitoring()?;
    site.await_clients()?;
    site.clients.ledger.lock().notices.clear();
    Ok(())
}

/// Takes one step, waits until the deployment has healed, and judges it.
fn take(site: &mut Site, step: Step, day: &Day) -> Done {
    let promise = site.model.promise(step);
    let after = site.model.after(step);
    if day.has_action(Action::OldDirectory) || day.has_action(Action::Outage) {
        site.copy_directories()?;
    }
    let begun = Instant::now();
    site.await_replicas()?;
    if promise.loss == Loss::Recent {
        secure(site)?;
    }
    site.has_accident =
        step.action.is_accident() && step.action != Action::NewAddresses || step.accident == Some(Action::LoseData);
    step.accident.inspect(|accident| site.schedule(step, *accident));
    site.may_have_shrunk |= site.has_accident
        || step.accident.is_some()
        || step.action == Action::Restore
        || promise.loss != Loss::Nothing
        // standby.md: Redis and Valkey can't always prove their history.
        || site.model.has_foreign_servers();
    site.schedule_kills(step);
    act_and_judge_stability(site, step)?;
    if step.destroys() {
        site.replace_destroyed()?;
    }
    site.model = after;
    // Clients must not notice a planned step, so there the cut comes afterwards.
    let mut is_cut_due = site.model.topology.has_profile();
    if is_cut_due && !promise.is_unnoticed {
        is_cut_due = !site.judge_survival(step)?;
    }
    site.heal()?;
    site.clear_set_aside(step)?;
    site.judge_step(promise, begun)?;
    site.has_accident = false;
    site.was_interrupted = false;
    if is_cut_due {
        let cut = Step { action: Action::Partition, pick: 0, accident: None };
        site.judge_survival(step)?;
        site.judge_step(site.model.promise(cut), begun)?;
    }
    Ok(())
}

/// persistence.md: lets all writes so far reach the disks, as they do between two accidents of a real deployment.
fn secure(site: &mut Site) -> Done {
    for host in site.deployment.servers() {
        site.await_persistence(host)?;
        if site.model.has(Setting::Rdb) {
            site.order(host, "SAVE")?;
        }
    }
    site.sleep(if site.model.has(Setting::Everysec) { Duration::from_millis(2100) } else { Duration::ZERO })
}

fn act_and_judge_stability(site: &mut Site, step: Step) -> Done {
    let upheavals = site.model.needless_upheavals(step);
    let counts: Vec<usize> = upheavals.iter().map(|upheaval| site.count(*upheaval)).collect::<Done<_>>()?;
    act(site, step)?;
    if !upheavals.is_empty() {
        site.heal()?;
    }
    for (upheaval, before) in upheavals.iter().zip(counts) {
        let caused = site.count(*upheaval)? - before;
        if caused > 0 {
            let text = format!("the step has caused {caused} × {upheaval:?}");
            site.violations.push(Violation { oracle: Oracle::Stability, text });
        }
    }
    Ok(())
}

fn act(site: &mut Site, step: Step) -> Done {
    let victim = (step.accident == Some(Action::LoseData)).then(|| site.target(step, true)).transpose()?;
    site.is_outage = step.action == Action::Outage || victim.is_some() && !site.deployment.sentinels().is_empty();
    match step.action {
        Action::Restart => site.restart(site.target(step, false)?, &|_, _| Ok(())),
        Action::RestartEach => site.roll(site.deployment.all(), &|_, _| Ok(())),
        Action::RestartAll | Action::NewAddresses => site.restart_all(step, victim),
        Action::Handover => site.handover(step),
        Action::AddNode => site.add_replica(site.primary(step)?),
        Action::RemoveNode => site.remove_node(step),
        Action::ReplaceNode => site.replace_node(step),
        Action::AddShard => site.add_shard(step),
        Action::RemoveShard => site.remove_shard(step),
        Action::MoveReplica => site.move_replica(step),
        Action::Rebalance => site.rebalance(step),
        Action::ChangePersistence => site.change_persistence(step),
        Action::ChangePassword => site.change_password(),
        Action::ChangeCertificate => site.change_certificate(),
        Action::SwitchDurable => site.switch_durable(step),
        Action::Restore => site.restore(),
        Action::Upgrade => site.upgrade(),
        Action::KillAll | Action::PowerLoss => site.black_out(step, victim),
        Action::Outage => site.outage(step),
        Action::CpuLimit | Action::Partition | Action::FullDisk => site.disturb(step),
        Action::SlowDisk => site.slow_disk(step),
        Action::HungDisk => site.hang_disk(step),
        Action::WrongClock => site.wrong_clock(step),
        Action::Destroy => site.schedule_destruction(step, Duration::ZERO),
        Action::Standstill => site.stand_still(step),
        Action::FullDisks => site.fill_disks(step),
        Action::SlowDisks => site.slow_disks(step),
        Action::SlowCommand => site.slow_command(step),
        Action::HeavyClient => site.work_heavily(step),
        Action::BlockedPort => site.block_port(step),
        Action::StalledReader => site.stall_reader(step),
        Action::LeakedConnections => site.leak_connections(step),
        Action::ExpiredCertificates => site.expire_certificates(step),
        Action::RollingRestart => site.restart_by_readiness(step),
        Action::Kill
        | Action::Pause
        | Action::LoseData
        | Action::LoseDirectory
        | Action::OldDirectory
        | Action::NewAddress => site.strike(step),
    }
}

fn keep(site: &Site, day: &Day, script: &str, directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    for entry in fs::read_dir(site.deployment.place())? {
        let path = entry?.path();
        if let Some(name) = path.file_name()
            && path.extension().is_some_and(|end| ["log", "conf", "crt", "key"].iter().any(|kept| end == *kept))
        {
            fs::copy(&path, directory.join(name))?;
        }
    }
    for host in site.deployment.servers() {
        let reports = ["INFO everything", "SYNCSET INFO", "CLUSTER NODES"].map(|line| site.deployment.say(host, line));
        fs::write(
            directory.join(format!("host{host}.info")),
            Vec::from_iter(reports.into_iter().flatten()).join("\n"),
        )?;
    }
    fs::write(directory.join("day.sh"), format!("{}\n# {day}\n{script}", include_str!("prelude.sh")))
}
