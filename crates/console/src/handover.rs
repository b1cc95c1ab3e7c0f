//! The handover: another server takes the place of a primary that is about to stop. `quorate handover`, the dashboard and
//! a server's own shutdown all run this code.
//!
//! **The rule.** The primary holds writes before any replica is promoted. It releases them only when it has been replaced,
//! or when nobody can replace it any more. A fallback may be slower, but none skips the hold.
//!
//! | deployment | the hold | the promotion |
//! | --- | --- | --- |
//! | replicas alone (`replicas.rs`) | FAILOVER TO | the primary asks its replica |
//! | a cluster (`replicas.rs`) | CLUSTER FAILOVER at a replica | the replica wins an election |
//! | Sentinels that coordinate (`sentinels.rs`) | a Sentinel sends FAILOVER TO | the primary asks its replica |
//! | other Sentinels (`sentinels.rs`) | FAILOVER HOLD, or CLIENT PAUSE | SENTINEL FAILOVER, when the replicas have all writes |
//!
//! Each hold has a time limit at the server, so that it also ends if this process dies. `hold.rs` ends it sooner.

mod hold;
mod majority;
mod peer;
mod replicas;
mod second_copy;
mod sentinels;

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use futures_util::FutureExt as _;
use quorate_access::discovery::{self, Survey};
use quorate_access::{LastingError, Login, Target, fault_of};
use quorate_client::step_down::StepDown;
use quorate_topology::Address;
use quorate_topology::handover::{FailoverState, ServerState};
use tokio::time::{Instant, sleep, sleep_until};

use self::hold::Hold;
use self::peer::Peer;
use crate::options::NodeOptions;
use crate::signals::{self, INTERRUPTIONS};

/// The exit status if the server is no primary any more, but its cluster needs its vote or its copy.
pub(crate) const STILL_NEEDED: u8 = 2;
/// The delay between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The time between two looks at a step that is under way.
const LOOK_PAUSE: Duration = Duration::from_millis(10);

#[derive(clap::Parser)]
#[command(
    name = "quorate handover",
    about = "Promote another server, so that a primary can be stopped",
    after_help = "The primary holds writes back until a replica has all of them and has taken over, so no write is lost. \
                  Sentinels choose the replica if there are any. Otherwise the lowest replica-priority decides, and then the least \
                  lag. The other replicas then follow the new primary.\n\n\
                  The command returns when the server is no longer a primary. It returns at once if the server is \
                  a replica, or has no slots. If it gives up or is interrupted, the primary accepts writes again.\n\n\
                  Exit status:\n  \
                  0   the server can be stopped\n  \
                  1   the handover has failed\n  \
                  2   the server has nothing more to hand over, but its cluster needs its vote or its copy\n  \
                  64  wrong arguments\n\n\
                  Examples:\n  \
                  quorate handover shop/db1                    then stop the server\n  \
                  quorate handover --within 25s 10.0.0.1:6379  gives up after 25 s, with exit status 1"
)]
pub(crate) struct Options {
    /// Server that will be stopped: its directory such as shop/db1, its config file, a URL or HOST:PORT. A whole deployment stands for
    /// its primary.
    #[arg(value_name = "TARGET")]
    server: Target,
    /// Maximum time for the handover. A bare number means seconds.
    #[arg(long, value_name = "DURATION", default_value = "30", value_parser = quorate_grammar::step_limit)]
    within: Duration,
    #[command(flatten)]
    access: NodeOptions,
}

pub(crate) async fn hand_over(options: Options) -> Result<u8> {
    let login = options.access.login(&options.server)?;
    let server = leaving_server(&options.server, &login).context("don't stop the server yet")?;
    let interrupted = signals::catch(INTERRUPTIONS)?.map(drop);
    let tell = |line: &str| println!("{line}");
    let done = replace(&server, &login, options.within, &tell, interrupted).await;
    done.context("don't stop the server yet")
}

/// The data port of the server that the user means.
fn leaving_server(target: &Target, login: &Login) -> Result<Address> {
    if let Some(node) = target.one_node() {
        return match discovery::enter_one(&node, login) {
            Ok(entry) => Ok(entry.connection.address),
            // The handover waits for a busy server, and has further logins.
            Err(error) if fault_of(&error).is_some() || error.is::<LastingError>() => Ok(node.addresses[0].clone()),
            Err(error) => Err(error),
        };
    }
    let entry = discovery::enter(target, login)?;
    let survey = Survey::take(entry.connection, &entry.login)?;
    match Vec::from_iter(survey.servers.iter().filter(|server| server.is_primary))[..] {
        [primary] => Ok(primary.node.address.clone()),
        [] => bail!("no primary of {target} answers; see quorate status"),
        _ => bail!("{target} has several primaries; name one, as DIRECTORY/HOST or HOST:PORT"),
    }
}

/// Promotes another server in place of the one at this address. Gives up `within` this time, or when `interrupted` is ready.
/// Returns the exit status.
pub(crate) async fn replace(
    server: &Address,
    login: &Login,
    within: Duration,
    tell: &dyn Fn(&str),
    interrupted: impl Future<Output = ()>,
) -> Result<u8> {
    // Sentinels need not know the user of the servers.
    let as_default = login.user.as_ref().map(|_| Login { user: None, ..login.clone() });
    let anonymous = login.anonymous();
    let logins: Vec<Login> = [login.clone()].into_iter().chain(as_default).chain([anonymous]).collect();
    let routes = Routes { servers: &logins, sentinels: &logins, needs_coordinator: false };
    let old = Peer::at(server.clone(), &logins);
    let outcome = Handover::new(old.another(), routes, within, tell).finish(interrupted).await?;
    if majority::needs(old.another()).await {
        tell(&format!(
            "{outcome}, but don't stop it yet: too few voters may remain, which stops all writes. See quorate status"
        ));
        return Ok(STILL_NEEDED);
    }
    if second_copy::needs(old, &logins).await {
        tell(&format!(
            "{outcome}, but don't stop it yet: its shard has no other working replica, so writes would wait. See quorate status"
        ));
        return Ok(STILL_NEEDED);
    }
    tell(&format!("{outcome}: it can be stopped"));
    Ok(0)
}

/// Promotes another server in place of this process. Returns when that has happened. `tell` gets a line for each step.
///
/// # Errors
/// No other server has taken over in time, or other replicas still follow this one.
pub fn step_down(means: &StepDown<'_>, tell: &dyn Fn(&str)) -> Result<()> {
    let options = |logins: &[Login]| -> Vec<Login> {
        let all = logins.iter().cloned().chain([Login::default()]);
        all.map(|login| Login { tls: means.tls.clone(), ..login }).collect()
    };
    let servers = options(&means.servers);
    let sentinels = options(&means.sentinels);
    let routes = Routes { servers: &servers, sentinels: &sentinels, needs_coordinator: means.needs_coordinator };
    let called_off = async {
        while !means.is_called_off.load(Ordering::Relaxed) {
            sleep(LOOK_PAUSE).await;
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(Handover::new(Peer::own(means.connect), routes, means.within, tell).finish(called_off));
    let is_needed = done.is_ok() && runtime.block_on(majority::needs(Peer::own(means.connect)));
    // A name that is still being resolved must not delay the shutdown.
    runtime.shutdown_background();
    let verdict = if is_needed {
        ", but too few voters may remain without it, which stops all writes"
    } else {
        ": it can be stopped"
    };
    done.map(|outcome| tell(&format!("{outcome}{verdict}")))
}

/// The ways to the other parties. Each list has at least one login.
#[derive(Clone, Copy)]
struct Routes<'a> {
    servers: &'a [Login],
    sentinels: &'a [Login],
    needs_coordinator: bool,
}

/// A handover in progress.
struct Handover<'a> {
    /// The primary that is to be replaced.
    old: Peer<'a>,
    routes: Routes<'a>,
    within: Duration,
    deadline: Instant,
    tell: &'a dyn Fn(&str),
    hold: Hold,
    /// The event that the handover waits for.
    awaited: String,
}

impl<'a> Handover<'a> {
    fn new(old: Peer<'a>, routes: Routes<'a>, within: Duration, tell: &'a dyn Fn(&str)) -> Handover<'a> {
        let awaited = format!("an answer of {old}");
        Handover { old, routes, within, deadline: Instant::now() + within, tell, hold: Hold::None, awaited }
    }

    /// Runs the handover to its end, and describes the outcome. However it fails, the hold is released if that is safe.
    async fn finish(mut self, interrupted: impl Future<Output = ()>) -> Result<String> {
        let deadline = self.deadline;
        let seconds = self.within.as_secs();
        let ended = tokio::select! {
            outcome = self.run() => Ok(outcome),
            () = sleep_until(deadline) => Err(format!("did not finish within {seconds} s")),
            () = interrupted => Err("was interrupted".to_owned()),
        };
        let error = match ended {
            Ok(Ok(outcome)) => return Ok(outcome),
            Ok(Err(error)) => error,
            Err(_) if self.hold == Hold::Over => return Ok(self.replaced()),
            Err(how) => anyhow!("the handover {how}, while it waited for {}", self.awaited),
        };
        match self.release().await {
            Ok(()) => Err(error),
            Err(held) => bail!("{error:#}; {held:#}"),
        }
    }

    async fn has_slots(&mut self) -> Result<bool> {
        let (_, slots) = self.shard().await?;
        Ok(slots > 0)
    }

    async fn run(&mut self) -> Result<String> {
        let mut state = self.look().await?;
        while state.failover != FailoverState::None {
            self.wait_for("the end of another failover", LOOK_PAUSE).await;
            state = self.look().await?;
        }
        let is_replica = state.follows.is_some();
        if is_replica || (state.is_cluster_node && !self.has_slots().await?) {
            return Ok(format!("{} has nothing to hand over", self.old));
        }
        if state.is_cluster_node {
            self.hand_over_in_cluster().await?;
        } else if !self.hand_over_under_sentinels(&state).await? {
            if self.routes.needs_coordinator {
                bail!("{} is in no cluster, and no Sentinel was found", self.old);
            }
            self.hand_over_directly().await?;
        }
        Ok(self.replaced())
    }

    fn replaced(&self) -> String {
        format!("{} is no longer a primary", self.old)
    }

    /// The current state of the old primary.
    async fn look(&mut self) -> Result<ServerState> {
        let reply = loop {
            match self.old.ask(&["INFO"]).await {
                // A busy primary may miss one limit.
                Err(failure) if failure.is_silence() && Instant::now() < self.deadline => {
                    self.awaited = format!("an answer of {}", self.old);
                }
                answer => break answer?,
            }
        };
        ServerState::read(&reply).with_context(|| format!("{} is no server with data", self.old))
    }

    /// Like [`Handover::look`], but fails if the primary has no replica left.
    async fn look_for_replicas(&mut self) -> Result<ServerState> {
        let state = self.look().await?;
        if state.follows.is_none() && state.replicas.is_empty() {
            bail!("{} has no replica that could take its place", self.old);
        }
        Ok(state)
    }

    async fn wait_for(&mut self, event: impl Into<String>, time: Duration) {
        self.awaited = event.into();
        sleep(time).await;
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
    }

    /// Reports a command that changes something.
    fn announce(&self, to: &dyn std::fmt::Display, words: &[&str]) {
        (self.tell)(&format!("{to}: {}", words.join(" ")));
    }
}
