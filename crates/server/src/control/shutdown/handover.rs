//! Before a primary stops, a replica takes over. This works like `quorate handover`, on a thread of its own.
//!
//! SIGTERM does so by itself only if a cluster or Quorate's Sentinels coordinate the failover. Without them, this server
//! would start again as a second primary, with the configuration that it had before.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_cluster::SLOTS;
use quorate_config::{Config, Secret, ShutdownOptions};
use quorate_console::Login;
use quorate_replication::lease::Standing;

use crate::control::server::Server;
use crate::data::published::{Loading, Role};
use crate::os::dial::own_address;
use crate::os::log;
use crate::os::process;

/// Time for clients to find the new primary, before this server closes their connections.
const FAREWELL: Duration = Duration::from_secs(1);

/// The part of a shutdown that comes first.
pub(super) enum Handover {
    /// It was not considered yet.
    Due,
    UnderWay {
        thread: JoinHandle<()>,
        /// When the server stops as a primary.
        until: Instant,
    },
    /// A replica has taken over. Clients that don't know this yet still get an answer.
    Farewell {
        until: Instant,
    },
    Over,
}

/// The options of a shutdown by SIGTERM, from `shutdown-on-sigterm` and the state of this server.
pub fn options_of_sigterm(server: &Server) -> ShutdownOptions {
    let configured = server.config.load().shutdown.on_sigterm;
    ShutdownOptions { failover: configured.failover || is_coordinated(server), ..configured }
}

/// Whether others know about a failover of this primary, and keep it from leading when it starts again.
fn is_coordinated(server: &Server) -> bool {
    match &server.published().cluster {
        Some(_) => true,
        None => server.lease.standing().0 != Standing::Unwatched,
    }
}

impl Handover {
    /// Continues. Returns whether the shutdown has to wait.
    pub(super) fn must_wait(&mut self, server: &Arc<Server>, options: ShutdownOptions) -> bool {
        let may_wait = options.failover && !options.now;
        match self {
            Handover::Due if may_wait && has_successor(server) => *self = begin(server),
            // An operator or a pod's hook may have handed over a moment ago.
            Handover::Due if !options.now && server.published().role != Role::Primary => {
                let until = server.maintenance.failed_over_at.lock().map(|at| at + FAREWELL);
                *self = until
                    .filter(|until| Instant::now() < *until)
                    .map_or(Handover::Over, |until| Handover::Farewell { until });
            }
            Handover::UnderWay { thread, until }
                if may_wait && !thread.is_finished() && Instant::now() < *until && !is_alone(server) => {}
            // The replica that takes over may close its link before this server learns of it.
            Handover::UnderWay { .. } if server.published().role != Role::Primary || is_alone(server) => {
                *self = Handover::Farewell { until: Instant::now() + FAREWELL };
            }
            Handover::Farewell { until } if !options.now && Instant::now() < *until => {}
            // The thread ends by itself. Its lines in the log say what has happened.
            Handover::Due | Handover::UnderWay { .. } | Handover::Farewell { .. } => *self = Handover::Over,
            Handover::Over => {}
        }
        matches!(self, Handover::UnderWay { .. } | Handover::Farewell { .. })
    }
}

/// Whether this server is a primary with a replica that may take over. A cluster node also needs slots.
fn has_successor(server: &Server) -> bool {
    let published = server.published();
    let has_slots = |map: &quorate_cluster::Map| (0..SLOTS).any(|slot| map.is_ours(slot));
    published.role == Role::Primary
        && published.loading == Loading::No
        && published.cluster.as_ref().is_none_or(|routing| has_slots(&routing.map))
        && !is_alone(server)
}

/// Whether this server is a primary without any replica. The last one may have stopped too.
fn is_alone(server: &Server) -> bool {
    server.published().role == Role::Primary && server.replicas.all().is_empty()
}

fn begin(server: &Arc<Server>) -> Handover {
    let config = server.config.load_full();
    let within = config.shutdown.handover_timeout;
    if within.is_zero() {
        return Handover::Over;
    }
    log::notice("Handing over to a replica before shutting down.");
    process::notify("STATUS=Handing over to a replica before shutting down");
    let (address, login) = (own_address(&config), login(server, &config));
    let needs_coordinator = !config.shutdown.on_sigterm.failover && is_coordinated(server);
    let work = move || {
        let tell = |line: &str| log::notice(&format!("Handover: {line}"));
        if let Err(error) = quorate_console::step_down(address, login, within, needs_coordinator, &tell) {
            log::warning(&format!("No replica has taken over before the shutdown: {error:#}"));
        }
    };
    match std::thread::Builder::new().name("handover".to_owned()).spawn(work) {
        Ok(thread) => Handover::UnderWay { thread, until: Instant::now() + within },
        Err(error) => {
            log::warning(&format!("Can't start a thread to hand over before the shutdown: {error}"));
            Handover::Over
        }
    }
}

/// The login at this server, at the other ones and at Sentinels. All are expected to have the same passwords.
fn login(server: &Server, config: &Config) -> Login {
    let text = |secret: &Secret| String::from_utf8_lossy(secret.reveal()).into_owned();
    let tls = server.tls.load_full().filter(|_| config.network.port == 0);
    let (own, replication) = (&config.security.password, &config.replication);
    // The default user may do more than the user of replication.
    let user = replication.user.as_ref().filter(|_| own.is_none()).map(ToString::to_string);
    let passwords = own.iter().chain(&replication.password).map(text).collect();
    Login { user, passwords, tls: tls.map(|tls| tls.outgoing().clone()) }
}
