//! Plans that were shown, and jobs that carry them out. A job stops at the first step that fails. `quorate-operator` plans and
//! moves slots, on a thread of its own, because it blocks until the nodes answer.

use std::cell::RefCell;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use quorate_access::{AsyncConnection, Login, call_once};
use quorate_operator::PlannedMove;
use quorate_topology::{Address, Effect, Fault, NEWCOMER, Plan, PlanStep, Question, SlotMoves, Topology};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::board::{Request, RequestKind};
use crate::handover;

/// The number of plans that wait for a confirmation; the oldest are dropped.
const PLANS: usize = 32;
/// The number of jobs that are shown; the oldest are dropped.
const JOBS: usize = 8;
/// How long to repeat a command after a temporary error. A node that has just joined refuses for some seconds.
const RETRY_PERIOD: Duration = Duration::from_secs(15);
/// The delay between two attempts, and between two looks at an effect.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The shortest limit for an answer during a job. A failover that waits for its replica takes longer than other commands.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum time for a handover.
const HANDOVER_LIMIT: Duration = Duration::from_secs(30);
/// How long to wait until all nodes see the effect of a step.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A plan with the slots that move.
#[derive(Debug, Clone)]
struct CompletePlan {
    /// It is random, so that a page can't confirm a plan of an earlier dashboard.
    number: u64,
    /// These come before the steps of `plan`.
    moves: Vec<PlannedMove>,
    plan: Plan,
}

impl CompletePlan {
    fn texts(&self) -> Vec<&String> {
        self.moves.iter().map(|step| &step.text).chain(self.plan.steps.iter().map(|step| &step.text)).collect()
    }
}

/// A plan that is carried out, and its progress.
struct Job {
    complete: CompletePlan,
    /// The number of steps that are done.
    done: usize,
    progress: StepProgress,
    /// A note about the current step; may be empty.
    note: String,
    outcome: Option<Result<(), String>>,
}

/// The parts of the current step, such as slots or nodes. Both are 0 if the step has no parts.
#[derive(Clone, Copy, Default)]
struct StepProgress {
    done: usize,
    total: usize,
}

/// The jobs, oldest first. Only the last one can be running. Each change wakes the loop of the dashboard.
#[derive(Clone, Default)]
struct JobList(watch::Sender<Vec<Job>>);

impl JobList {
    fn change_running(&self, change: impl FnOnce(&mut Job)) {
        self.0.send_modify(|jobs| change(jobs.last_mut().expect("a job is listed before it runs")));
    }

    fn report(&self, progress: StepProgress, note: &str) {
        self.change_running(|job| {
            job.progress = progress;
            job.note = note.to_owned();
        });
    }

    fn finish_step(&self) {
        self.change_running(|job| {
            job.done += 1;
            job.progress = StepProgress::default();
            job.note = String::new();
        });
    }
}

pub(super) struct Jobs {
    login: Login,
    /// The plans that wait for a confirmation, oldest first.
    plans: Rc<RefCell<Vec<CompletePlan>>>,
    list: JobList,
    changes: watch::Receiver<Vec<Job>>,
    has_news: bool,
}

impl Jobs {
    pub(super) fn new(login: Login) -> Jobs {
        let list = JobList::default();
        Jobs { login, plans: Rc::default(), changes: list.0.subscribe(), list, has_news: false }
    }

    /// Makes a plan, or starts to carry one out. The client may be gone when its answer is ready.
    pub(super) fn on_request(&mut self, Request { kind, answer }: Request, topology: &Topology) {
        match kind {
            RequestKind::Plan(action) => {
                let plan = topology.plan(&action).map_err(anyhow::Error::msg);
                let login = self.login.clone();
                let plans = Rc::clone(&self.plans);
                let completed = async move { complete(plan?, &login).await.map(|plan| store(&plans, plan)) };
                tokio::task::spawn_local(async { answer.send(completed.await.map_err(|error| format!("{error:#}"))) });
            }
            RequestKind::Perform(number) => _ = answer.send(self.start(number)),
        }
    }

    /// Starts to carry out a plan, which is possible only once. While another one is carried out, the plan stays.
    fn start(&mut self, number: u64) -> Result<Value, String> {
        let index = self.plans.borrow().iter().position(|plan| plan.number == number);
        let index = index.ok_or("this plan is no longer available; make a new one")?;
        if self.changes.borrow().iter().any(|job| job.outcome.is_none()) {
            return Err("another action is running; confirm again when it has ended".to_owned());
        }
        let complete = self.plans.borrow_mut().remove(index);
        let job = Job {
            complete: complete.clone(),
            done: 0,
            progress: StepProgress::default(),
            note: String::new(),
            outcome: None,
        };
        self.list.0.send_modify(|jobs| push_within(JOBS, jobs, job));
        let list = self.list.clone();
        let mut login = self.login.clone();
        login.limit = login.limit.max(STEP_TIMEOUT);
        tokio::task::spawn_local(async move {
            let outcome = perform(complete, &login, &list).await.map_err(|error| format!("{error:#}"));
            list.change_running(|job| job.outcome = Some(outcome));
        });
        self.has_news = true;
        Ok(json!({ "job": number }))
    }

    /// Waits for a change of a job. Cancel-safe.
    pub(super) async fn progress(&mut self) {
        self.has_news |= self.changes.changed().await.is_ok();
    }

    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }

    pub(super) fn json(&mut self) -> Value {
        self.has_news = false;
        let job = |job: &Job| {
            json!({
                "job": job.complete.number,
                "title": job.complete.plan.title,
                "steps": job.complete.texts(),
                "done": job.done,
                "part": [job.progress.done, job.progress.total],
                "note": job.note,
                "state": match &job.outcome {
                    None => "running",
                    Some(Ok(())) => "done",
                    Some(Err(_)) => "failed",
                },
                "error": job.outcome.as_ref().and_then(|outcome| outcome.as_ref().err()),
            })
        };
        self.changes.borrow_and_update().iter().map(job).collect()
    }
}

/// Stores a plan until it is confirmed, and returns it for the page.
fn store(plans: &RefCell<Vec<CompletePlan>>, complete: CompletePlan) -> Value {
    let Plan { title, warnings, .. } = &complete.plan;
    let shown = json!({ "plan": complete.number, "title": title, "steps": complete.texts(), "warnings": warnings });
    push_within(PLANS, &mut plans.borrow_mut(), complete);
    shown
}

/// Adds an item, and drops the oldest one if there are more than `most`.
fn push_within<T>(most: usize, items: &mut Vec<T>, item: T) {
    items.push(item);
    if items.len() > most {
        items.remove(0);
    }
}

/// Runs blocking work of `quorate-operator` on a thread of its own.
async fn blocking<T: Send + 'static>(
    login: &Login,
    work: impl FnOnce(&Login) -> Result<T> + Send + 'static,
) -> Result<T> {
    let login = login.with_limit(login.limit.max(STEP_TIMEOUT));
    tokio::task::spawn_blocking(move || work(&login)).await.ok().context("internal error; see the dashboard log")?
}

/// Asks the node that joins whether it can, and the others which slots would move. Completes the plan with the answers.
async fn complete(mut plan: Plan, login: &Login) -> Result<CompletePlan> {
    if let Some(newcomer) = plan.newcomer.clone() {
        let silent = |fault| anyhow!("{newcomer} can't join, because it does not answer: {fault}");
        let mut connection = AsyncConnection::connect(&newcomer, login).await.map_err(silent)?;
        let answers = connection.ask(&NEWCOMER.each_ref().map(Question::words)).await.map_err(silent)?;
        plan.admit(answers).map_err(|why| anyhow!("{newcomer} can't join: {why}"))?;
    }
    let slot_moves = plan.slot_moves.clone();
    let moves = blocking(login, move |credentials| match slot_moves {
        None => Ok(Vec::new()),
        Some(SlotMoves::Rebalance { via }) => PlannedMove::rebalance(resolve(&via)?, credentials),
        Some(SlotMoves::Drain { from }) => PlannedMove::drain(resolve(&from)?, credentials),
    });
    Ok(CompletePlan { number: rand::random::<u32>().into(), moves: moves.await?, plan })
}

fn resolve(address: &Address) -> Result<SocketAddr> {
    let mut found = (address.host.as_str(), address.port).to_socket_addrs().with_context(|| address.clone())?;
    found.next().with_context(|| format!("{address}: the host name has no IP address"))
}

async fn perform(complete: CompletePlan, login: &Login, list: &JobList) -> Result<()> {
    for step in complete.moves {
        let shared = list.clone();
        let slots = step.slots;
        let mut on_progress = move |done, note: &str| shared.report(StepProgress { done, total: slots }, note);
        blocking(login, move |credentials| step.carry_out(credentials, &mut on_progress)).await?;
        list.finish_step();
    }
    for step in &complete.plan.steps {
        if let Some(primary) = &complete.plan.hands_over {
            let tell = |line: &str| list.report(StepProgress::default(), line);
            handover::replace(primary, login, HANDOVER_LIMIT, &tell, std::future::pending()).await?;
        } else {
            send(step, login).await?;
        }
        if let Some(effect) = &step.effect {
            await_effect(effect, login, list).await?;
        }
        list.finish_step();
    }
    Ok(())
}

/// Sends a command to its node. After a temporary error it tries again: for example, a node that has just joined reports CLUSTERDOWN
/// at first.
async fn send(step: &PlanStep, login: &Login) -> Result<()> {
    let PlanStep { at, words, unless, .. } = step;
    let failed = |fault: Fault| anyhow!("{at}: {fault}");
    let mut connection = AsyncConnection::connect(at, login).await.map_err(failed)?;
    let deadline = Instant::now() + RETRY_PERIOD;
    loop {
        match connection.call(words).await.map_err(failed)?.error() {
            Some(said) if will_pass(&said) && Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            Some(said) if !unless.is_some_and(|unless| said.contains(unless)) => bail!("{at} answers: {said}"),
            _ => return Ok(()),
        }
    }
}

/// Waits until all nodes see the effect of a step, and reports how many do.
async fn await_effect(effect: &Effect, login: &Login, list: &JobList) -> Result<()> {
    let deadline = Instant::now() + EFFECT_TIMEOUT;
    let mut unaware = effect.seen_by.clone();
    loop {
        let mut last = None;
        for node in std::mem::take(&mut unaware) {
            let why = match call_once(&node, login, &effect.question().words()).await {
                Ok(reply) if effect.is_in(&reply) => continue,
                Ok(_) => "it still reports the old state".to_owned(),
                Err(fault) => fault.to_string(),
            };
            last = Some(format!("{node}: {why}"));
            unaware.push(node);
        }
        let Some(last) = last else { return Ok(()) };
        if Instant::now() >= deadline {
            bail!("the command was accepted, but not all nodes saw its effect within 60 s. {last}");
        }
        let all = effect.seen_by.len();
        list.report(StepProgress { done: all - unaware.len(), total: all }, "waiting until all nodes see it");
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
        Jobs::new(Login::default())
    }

    /// Stores a plan without steps, and returns its number.
    fn store(jobs: &Jobs) -> u64 {
        let plan = CompletePlan { number: rand::random(), moves: Vec::new(), plan: Plan::default() };
        super::store(&jobs.plans, plan)["plan"].as_u64().unwrap()
    }

    #[test]
    fn the_oldest_plans_are_dropped_first() {
        let jobs = jobs();
        let numbers: Vec<u64> = (0..3 * PLANS).map(|_| store(&jobs)).collect();
        let left: Vec<u64> = jobs.plans.borrow().iter().map(|plan| plan.number).collect();
        assert_eq!(left, &numbers[2 * PLANS..]);
    }

    #[test]
    fn a_plan_that_is_confirmed_during_another_action_can_be_confirmed_again() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let local = tokio::task::LocalSet::new();
        runtime.block_on(local.run_until(async {
            let mut jobs = jobs();
            let one = store(&jobs);
            let other = store(&jobs);
            assert!(jobs.start(one).is_ok());
            assert!(jobs.start(other).unwrap_err().contains("another action is running"));
            while jobs.changes.borrow()[0].outcome.is_none() {
                jobs.progress().await;
            }
            assert!(jobs.start(other).is_ok());
            assert!(jobs.start(other).unwrap_err().contains("no longer available"));
        }));
    }
}
