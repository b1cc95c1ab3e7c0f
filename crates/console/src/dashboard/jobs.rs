//! Plans that were shown, and jobs that carry them out. A job stops at the first step that fails. `quorate-operator` plans and
//! moves slots, on a thread of its own, because it blocks until the nodes answer.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use quorate_operator::{Credentials, PlannedMove, Resharder};
use quorate_topology::{Address, Command, Effect, Fault, NEWCOMER, Plan, PlanStep, Question, SlotMoves, Topology};
use serde_json::{Value, json};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::board::{Request, RequestKind};
use crate::connection::{NodeConnection, call_once};
use crate::handover;
use crate::options::ConnectOptions;

/// The number of plans that wait for a confirmation; the oldest are dropped.
const PLANS: usize = 32;
/// The number of jobs that are shown; the oldest are dropped.
const JOBS: usize = 8;
/// How long to repeat a command after a temporary error. A node that has just joined refuses for some seconds.
const RETRY_PERIOD: Duration = Duration::from_secs(15);
/// The delay between two attempts, and between two looks at an effect.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The maximum time for a handover.
const HANDOVER_LIMIT: Duration = Duration::from_secs(30);
/// How long to wait until all nodes see the effect of a step.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A plan with the slots that move.
#[derive(Debug, Clone)]
struct CompletePlan {
    title: String,
    steps: Vec<Step>,
    warnings: Vec<String>,
}

#[derive(Debug, Clone)]
enum Step {
    /// Move slots in the cluster of this node.
    Slots(SocketAddr, PlannedMove),
    Command(PlanStep),
    /// Replace this primary by a handover, in place of the step's command.
    Handover(Address, PlanStep),
}

impl Step {
    fn text(&self) -> &str {
        match self {
            Step::Slots(_, step) => &step.text,
            Step::Command(step) | Step::Handover(_, step) => &step.text,
        }
    }
}

/// A plan that is carried out, and its progress.
struct Job {
    number: u64,
    plan: CompletePlan,
    /// The number of steps that are done.
    done: usize,
    /// The progress of the current step: parts done, and all parts.
    part: (usize, usize),
    /// A note about the current step; may be empty.
    note: String,
    outcome: Option<Result<(), String>>,
}

type Answer = oneshot::Sender<Result<Value, String>>;

/// A message from a task that makes or carries out a plan.
enum Update {
    Planned { plan: Result<CompletePlan, String>, answer: Answer },
    Progress { job: u64, done: usize, part: (usize, usize), note: String },
    Ended { job: u64, outcome: Result<(), String> },
}

pub(super) struct Jobs {
    connect_options: ConnectOptions,
    /// The time limit for the answers of a node that is to join.
    timeout: Duration,
    /// The plans that wait for a confirmation, oldest first. Their numbers are random, so that a page can't confirm a plan of an
    /// earlier dashboard.
    plans: Vec<(u64, CompletePlan)>,
    jobs: Vec<Job>,
    updates: UnboundedReceiver<Update>,
    sender: UnboundedSender<Update>,
    has_news: bool,
}

impl Jobs {
    pub(super) fn new(connect_options: ConnectOptions) -> Jobs {
        let (sender, updates) = mpsc::unbounded_channel();
        let timeout = connect_options.limit;
        // A failover that waits for its replica takes longer than other commands.
        let limit = timeout.max(Duration::from_secs(15));
        let connect_options = ConnectOptions { limit, ..connect_options };
        Jobs { connect_options, timeout, plans: Vec::new(), jobs: Vec::new(), updates, sender, has_news: false }
    }

    /// Makes a plan, or starts to carry one out.
    pub(super) fn on_request(&mut self, request: Request, topology: &Topology) {
        let answer = match request.kind {
            RequestKind::Plan(action) => match topology.plan(&action) {
                Ok(plan) => return self.complete(plan, request.answer),
                Err(why) => Err(why),
            },
            RequestKind::Perform(number) => self.start(number),
        };
        // The client may have gone.
        let _ = request.answer.send(answer);
    }

    /// Asks the node that joins whether it can, and the others which slots would move. Completes the plan with the answers.
    fn complete(&self, plan: Plan, answer: Answer) {
        let (connect_options, sender) = (self.connect_options.clone(), self.sender.clone());
        let short_timeout = ConnectOptions { limit: self.timeout, ..connect_options.clone() };
        tokio::task::spawn_local(async move {
            let plan = match admit(plan, &short_timeout).await {
                Ok(plan) => blocking(move || add_slot_moves(plan, &connect_options)).await,
                Err(why) => Err(why),
            };
            // The receiver lives as long as the program.
            let _ = sender.send(Update::Planned { plan, answer });
        });
    }

    /// Stores a plan until it is confirmed, and returns it for the page.
    fn store(&mut self, plan: CompletePlan) -> Value {
        let number = u64::from(rand::random::<u32>());
        let shown = json!({
            "plan": number,
            "title": plan.title,
            "steps": plan.steps.iter().map(Step::text).collect::<Vec<_>>(),
            "warnings": plan.warnings,
        });
        self.plans.push((number, plan));
        if self.plans.len() > PLANS {
            self.plans.remove(0);
        }
        shown
    }

    /// Starts to carry out a plan, which is possible only once. While another one is carried out, the plan stays.
    fn start(&mut self, number: u64) -> Result<Value, String> {
        let index = self.plans.iter().position(|(stored, _)| *stored == number);
        let index = index.ok_or("this plan is no longer available; make a new one")?;
        if self.jobs.iter().any(|job| job.outcome.is_none()) {
            return Err("another action is running; confirm again when it has ended".to_owned());
        }
        let (_, plan) = self.plans.remove(index);
        let performing = perform(number, plan.steps.clone(), self.connect_options.clone(), self.sender.clone());
        tokio::task::spawn_local(performing);
        self.jobs.push(Job { number, plan, done: 0, part: (0, 0), note: String::new(), outcome: None });
        if self.jobs.len() > JOBS {
            self.jobs.remove(0);
        }
        self.has_news = true;
        Ok(json!({ "job": number }))
    }

    /// Waits for an update of a job or a plan. Cancel-safe.
    pub(super) async fn progress(&mut self) {
        let Some(update) = self.updates.recv().await else { return };
        self.has_news = true;
        match update {
            Update::Planned { plan, answer } => {
                // The client may have gone.
                let _ = answer.send(plan.map(|plan| self.store(plan)));
            }
            Update::Progress { job, done, part, note } => {
                if let Some(job) = self.job(job) {
                    (job.done, job.part, job.note) = (done, part, note);
                }
            }
            Update::Ended { job, outcome } => {
                if let Some(job) = self.job(job) {
                    job.outcome = Some(outcome);
                }
            }
        }
    }

    fn job(&mut self, number: u64) -> Option<&mut Job> {
        self.jobs.iter_mut().find(|job| job.number == number)
    }

    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }

    pub(super) fn json(&mut self) -> Value {
        self.has_news = false;
        let job = |job: &Job| {
            json!({
                "job": job.number,
                "title": job.plan.title,
                "steps": job.plan.steps.iter().map(Step::text).collect::<Vec<_>>(),
                "done": job.done,
                "part": [job.part.0, job.part.1],
                "note": job.note,
                "state": match &job.outcome {
                    None => "running",
                    Some(Ok(())) => "done",
                    Some(Err(_)) => "failed",
                },
                "error": job.outcome.as_ref().and_then(|outcome| outcome.as_ref().err()),
            })
        };
        self.jobs.iter().map(job).collect()
    }
}

/// Runs blocking work on a thread of its own.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|_| Err("internal error; see the dashboard log".to_owned()))
}

/// Asks the node that joins the cluster, if the plan has one.
async fn admit(mut plan: Plan, connect_options: &ConnectOptions) -> Result<Plan, String> {
    let Some(newcomer) = plan.newcomer.clone() else { return Ok(plan) };
    let asked = async {
        let mut connection = NodeConnection::connect(&newcomer, connect_options).await?;
        connection.ask(&NEWCOMER.iter().map(Question::words).collect::<Vec<_>>()).await
    };
    let answers = asked.await.map_err(|fault| format!("{newcomer} can't join, because it does not answer: {fault}"))?;
    plan.admit(answers).map_err(|why| format!("{newcomer} can't join: {why}"))?;
    Ok(plan)
}

/// Completes a plan with the slots that move.
fn add_slot_moves(plan: Plan, connect_options: &ConnectOptions) -> Result<CompletePlan, String> {
    let Plan { title, slot_moves, steps, warnings, hands_over, newcomer: _ } = plan;
    let mut plan = CompletePlan { title, steps: Vec::new(), warnings };
    if let Some(slot_moves) = slot_moves {
        let (SlotMoves::Rebalance { via: entry } | SlotMoves::Drain { from: entry }) = &slot_moves;
        let entry = resolve(entry)?;
        let resharder = connect(entry, connect_options)?;
        let moves = match slot_moves {
            SlotMoves::Rebalance { .. } => resharder.plan_rebalance(),
            SlotMoves::Drain { .. } => resharder.plan_drain(entry),
        };
        let moves = moves.map_err(|error| format!("{error:#}"))?;
        plan.steps.extend(moves.into_iter().map(|step| Step::Slots(entry, step)));
    }
    plan.steps.extend(steps.into_iter().map(|step| match &hands_over {
        Some(primary) => Step::Handover(primary.clone(), step),
        None => Step::Command(step),
    }));
    Ok(plan)
}

fn resolve(address: &Address) -> Result<SocketAddr, String> {
    let mut found =
        (address.host.as_str(), address.port).to_socket_addrs().map_err(|error| format!("{address}: {error}"))?;
    found.next().ok_or_else(|| format!("{address}: the host name has no IP address"))
}

fn connect(entry: SocketAddr, connect_options: &ConnectOptions) -> Result<Resharder, String> {
    let ConnectOptions { user, passwords, tls, .. } = connect_options.clone();
    let credentials = Credentials { user, password: passwords.into_iter().next(), tls };
    Resharder::connect(entry, &credentials).map_err(|error| format!("{error:#}"))
}

async fn perform(job: u64, steps: Vec<Step>, connect_options: ConnectOptions, sender: UnboundedSender<Update>) {
    let mut outcome = Ok(());
    for (done, step) in steps.into_iter().enumerate() {
        let report = {
            let sender = sender.clone();
            move |part, note: &str| {
                // The receiver lives as long as the program.
                let _ = sender.send(Update::Progress { job, done, part, note: note.to_owned() });
            }
        };
        report((0, 0), "");
        let performed = match step {
            Step::Command(step) => match (send(&step.command, &connect_options).await, &step.effect) {
                (Ok(()), Some(effect)) => await_effect(effect, &connect_options, report).await,
                (sent, _) => sent,
            },
            Step::Handover(primary, step) => {
                let tell = |line: &str| report((0, 0), line);
                let replaced =
                    handover::replace(&primary, &connect_options, HANDOVER_LIMIT, &tell, std::future::pending());
                match (replaced.await, &step.effect) {
                    (Ok(()), Some(effect)) => await_effect(effect, &connect_options, report).await,
                    (replaced, _) => replaced.map_err(|error| format!("{error:#}")),
                }
            }
            Step::Slots(entry, step) => {
                let connect_options = connect_options.clone();
                blocking(move || {
                    let mut resharder = connect(entry, &connect_options)?;
                    let mut on_progress = |part, note: &str| report((part, step.slots), note);
                    resharder.carry_out(&step, &mut on_progress).map_err(|error| format!("{error:#}"))
                })
                .await
            }
        };
        if performed.is_err() {
            outcome = performed;
            break;
        }
        let _ = sender.send(Update::Progress { job, done: done + 1, part: (0, 0), note: String::new() });
    }
    let _ = sender.send(Update::Ended { job, outcome });
}

/// Sends a command to its node. After a temporary error it tries again: for example, a node that has just joined reports CLUSTERDOWN
/// at first.
async fn send(command: &Command, connect_options: &ConnectOptions) -> Result<(), String> {
    let Command { at, words, unless } = command;
    let failed = |fault: Fault| format!("{at}: {fault}");
    let mut connection = NodeConnection::connect(at, connect_options).await.map_err(failed)?;
    let deadline = Instant::now() + RETRY_PERIOD;
    loop {
        match connection.call(words).await.map_err(failed)?.error() {
            Some(said) if will_pass(&said) && Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            Some(said) if !unless.is_some_and(|unless| said.contains(unless)) => {
                return Err(format!("{at} answers: {said}"));
            }
            _ => return Ok(()),
        }
    }
}

/// Waits until all nodes see the effect of a step, and reports how many do.
async fn await_effect(
    effect: &Effect,
    connect_options: &ConnectOptions,
    report: impl Fn((usize, usize), &str),
) -> Result<(), String> {
    let deadline = Instant::now() + EFFECT_TIMEOUT;
    let mut unaware = effect.seen_by.clone();
    loop {
        let mut last = None;
        for node in std::mem::take(&mut unaware) {
            let why = match call_once(&node, connect_options, &effect.question().words()).await {
                Ok(reply) if effect.is_in(&reply) => continue,
                Ok(_) => "it still reports the old state".to_owned(),
                Err(fault) => fault.to_string(),
            };
            last = Some(format!("{node}: {why}"));
            unaware.push(node);
        }
        let Some(last) = last else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(format!("the command was accepted, but not all nodes saw its effect within 60 s. {last}"));
        }
        let all = effect.seen_by.len();
        report((all - unaware.len(), all), "waiting until all nodes see it");
        sleep(RETRY_PAUSE).await;
    }
}

fn will_pass(said: &str) -> bool {
    let said = said.strip_prefix("ERR Target instance replied with error: ").unwrap_or(said);
    ["CLUSTERDOWN", "TRYAGAIN", "LOADING", "ERR I don't know about node"].iter().any(|word| said.starts_with(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jobs() -> Jobs {
        Jobs::new(ConnectOptions { user: None, passwords: Vec::new(), limit: Duration::ZERO, tls: None })
    }

    /// Stores a plan without steps, and returns its number.
    fn store(jobs: &mut Jobs) -> u64 {
        let plan = CompletePlan { title: "Do nothing".to_owned(), steps: Vec::new(), warnings: Vec::new() };
        jobs.store(plan)["plan"].as_u64().unwrap()
    }

    #[test]
    fn the_oldest_plans_are_dropped_first() {
        let mut jobs = jobs();
        let numbers: Vec<u64> = (0..3 * PLANS).map(|_| store(&mut jobs)).collect();
        let left: Vec<u64> = jobs.plans.iter().map(|(number, _)| *number).collect();
        assert_eq!(left, &numbers[2 * PLANS..]);
    }

    #[test]
    fn a_plan_that_is_confirmed_during_another_action_can_be_confirmed_again() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let local = tokio::task::LocalSet::new();
        runtime.block_on(local.run_until(async {
            let mut jobs = jobs();
            let (one, other) = (store(&mut jobs), store(&mut jobs));
            assert!(jobs.start(one).is_ok());
            assert!(jobs.start(other).unwrap_err().contains("another action is running"));
            while jobs.jobs[0].outcome.is_none() {
                jobs.progress().await;
            }
            assert!(jobs.start(other).is_ok());
            assert!(jobs.start(other).unwrap_err().contains("no longer available"));
        }));
    }
}
