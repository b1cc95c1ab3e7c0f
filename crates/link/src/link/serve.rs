//! `quorate link serve`: the start of a link, and its threads.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, ensure};
use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};
use quorate_access::{LoginOptions, Variables, secret_in};
use quorate_config::{ClientAuthentication, Text, Tls};
use quorate_journal::{Position, Role, Site};
use quorate_tls::{Contexts, Encryption};
use quorate_topology::part;

use super::channel::{Channel, Security};
use super::message::{Message, Progress, Servers};
use super::roles::{Request, Worker, require_no_rival};
use super::state::{Link, Problems, Saved, State};
use super::{Serve, admission, orders, peer, readiness};
use crate::connection::with_certificate_warning;
use crate::deployment::Deployment;
use crate::player::Player;
use crate::process::{ProblemLog, lock_folder, log, spawn, stop_flag};
use crate::spool::Spool;
use crate::timing::{GRACE, HEARTBEAT, pause, retry};

/// Most connections that have not proven the secret yet.
const MAX_STRANGERS: usize = 256;

pub(super) fn run(options: Serve) -> Result<()> {
    let security = load_security(&options)?;
    let folder = options.dir.clone();
    let listen = &options.listen;
    let _lock = lock_folder(&folder)?;
    let stop = stop_flag()?;
    let loaded = Saved::load(&folder)?;
    let mut saved = loaded.clone().unwrap_or_else(|| first_state(&options));
    let is_same_task = saved.is_migration == options.migration.from.is_some();
    let is_ours = is_same_task && (loaded.is_some() || Spool::list(&folder)?.is_empty());
    ensure!(
        is_ours && !saved.is_ended,
        "{} belongs to a link that has ended, or to another task. Use an empty --dir",
        folder.display()
    );
    let listener = TcpListener::bind((&*listen.host, listen.port))
        .with_context(|| format!("can't listen at {listen}; see --listen"))?;
    let local = watch_local(&options, &saved.link_name)?;
    let foreign = watch_foreign(&options, &saved.link_name)?;
    // A first start shows mistakes at once. A later one must outlast an outage.
    if loaded.is_none() {
        if !saved.is_migration {
            saved.site = inherited_site(&local, saved.site)?;
        }
        prepare_servers(&local, foreign.as_deref(), saved.site.role)?;
        saved.store(&folder)?;
    }
    log(format_args!("Listening at {listen} as the {}, in term {}", saved.site.role.name(), saved.site.term));
    let spool = Spool::open(&folder, saved.journal_id(), options.max_journal)?;
    let state = State {
        site: saved.site,
        spool,
        recording: None,
        progress: Progress::default(),
        problems: Problems::default(),
        peer: None,
        other_link_name: saved.other_servers.link_name.clone(),
        incoming_connections: 0,
        copied_shards: 0,
    };
    let link = Arc::new(Link { options, security, local, foreign, state: Mutex::new(state), changed: Condvar::new() });
    let (requests, receiver) = crossbeam_channel::unbounded();
    let listening = Arc::clone(&link);
    let sending = Arc::clone(&link);
    let worker = Worker::new(Arc::clone(&link), saved);
    let (end, outcome) = crossbeam_channel::bounded(1);
    let worker = spawn(move || _ = end.send(worker.run(&receiver)));
    spawn(move || accept(&listening, &listener, &requests));
    spawn(move || peer::keep_sending(&sending));
    let checking = Arc::clone(&link);
    spawn(move || readiness::keep_checking(&checking));
    keep_reporting(&link, &stop, &worker);
    outcome.try_recv().unwrap_or(Ok(()))
}

/// Tells the servers and the log how far the standby is, until a signal comes or the role's thread ends.
fn keep_reporting(link: &Link, stop: &AtomicBool, worker: &JoinHandle<()>) {
    let mut safe_until = link.source().time();
    let mut problem_log = ProblemLog::default();
    // All state is on disk before it counts, so the threads need no orderly end.
    while !stop.load(Ordering::Relaxed) && !worker.is_finished() {
        pause(HEARTBEAT / 5);
        let report = link.report();
        if let Some(time) = report.whole_at {
            safe_until = time;
        } else if report.problem.is_none() {
            safe_until = link.source().time();
        }
        let blocker = link.state().problems.blocker.as_ref().map(|text| format!("a switch is blocked: {text}"));
        let problem =
            with_certificate_warning(report.problem.as_deref().or(blocker.as_deref()), link.security.outgoing.as_ref());
        link.local.report_health(safe_until, problem.as_deref());
        link.source().report_health(safe_until, problem.as_deref());
        problem_log.note(report.problem);
    }
}

fn first_state(options: &Serve) -> Saved {
    let source = Site::new_source(rand::random());
    let is_migration = options.migration.from.is_some();
    let site = if is_migration {
        Site { role: Role::Standby, ..source }
    } else if options.standby {
        Site::NEW_STANDBY
    } else {
        source
    };
    let link_name = format!("link-{:08x}", rand::random::<u32>());
    Saved {
        site,
        link_name,
        is_migration,
        is_ended: false,
        other_servers: Servers::default(),
        catalog: None,
        source_users: BTreeSet::new(),
    }
}

/// Servers that take writes under an earlier link stay a source in its term, although that link's folder is lost.
fn inherited_site(local: &Deployment, first: Site) -> Result<Site> {
    let primaries = local.await_primaries()?;
    let entries = primaries.iter().flat_map(|primary| primary.info.numbered("journal"));
    let of_sources = entries.filter(|(_, entry)| part(entry, "kind") == Some("link"));
    let Some(term) = of_sources.filter_map(|(_, entry)| part(entry, "term")?.parse::<u64>().ok()).max() else {
        return Ok(first);
    };
    let is_open = primaries.iter().all(|primary| !primary.info.flag("journal_read_only"));
    // A site that began as the standby has taken the writes in a later term.
    let has_taken_over = term > 1 && primaries.iter().any(|primary| primary.info.keys() > 0);
    if !is_open || !has_taken_over {
        return Ok(first);
    }
    log("These servers have taken the writes under a link with another --dir, so this one begins as the source");
    Ok(Site { term, ..Site::new_source(rand::random()) })
}

/// Checks that the servers fit the role, and closes those of a standby.
fn prepare_servers(local: &Arc<Deployment>, foreign: Option<&Deployment>, role: Role) -> Result<()> {
    let primaries = local.await_primaries()?;
    if let Some(foreign) = foreign {
        let sources = foreign.await_primaries().context("can't use --from")?;
        let is_own = sources.iter().any(|source| primaries.iter().any(|primary| primary.run_id == source.run_id));
        ensure!(!is_own, "--from names the target itself");
        for source in &sources {
            admission::require(foreign, source)?;
        }
    }
    if role == Role::Source {
        let is_open = primaries.iter().all(|primary| !primary.info.flag("journal_read_only"));
        let remedy = "Add --standby, or open them with JOURNAL RELEASE at each primary";
        ensure!(is_open, "these servers are a standby. {remedy}");
        return Ok(());
    }
    let mut player = Player::new(local);
    retry(GRACE, || {
        require_no_rival(local)?;
        player.require_empty()?;
        player.start_empty_slots_at(Position::VOID)
    })
}

fn load_security(options: &Serve) -> Result<Security> {
    let text = |path: &Option<String>| path.as_ref().map(|path| Text::from(path.as_bytes()));
    let certificate = text(&options.link_cert);
    let key = text(&options.link_key);
    let authorities = text(&options.link_cacert);
    // The secret proves who calls.
    let settings =
        Tls { certificate, key, authorities, client_authentication: ClientAuthentication::No, ..Tls::default() };
    let contexts = if options.link_cert.is_some() { Some(Contexts::load(&settings)?) } else { None };
    if let Some(contexts) = &contexts {
        contexts.watch(|text| log(text))?;
    }
    let outgoing = contexts.as_ref().map(|contexts| contexts.outgoing().clone());
    let security = Security::new(options.secret_file.as_deref(), outgoing, contexts)?;
    if security.is_secret_short {
        log(
            "Warning: the secret is short enough to be guessed, and it guards all data. Make one with: openssl rand -hex 32",
        );
    }
    Ok(security)
}

fn watch_local(options: &Serve, name: &str) -> Result<Arc<Deployment>> {
    let mut login = options.access.login(&options.servers, Variables::TARGET)?;
    if let Some(file) = &options.password_file {
        login.passwords = vec![secret_in(file)?];
        let file = file.clone();
        // A pipe can be read only once.
        let read = move || if file.is_file() { Vec::from_iter(secret_in(&file).ok()) } else { Vec::new() };
        login.read_passwords = Some(Arc::new(read));
    }
    let file = options.dir.join("servers");
    Ok(Deployment::watch(&options.servers.addresses, &login, options.access.master_name.as_deref(), name, Some(&file)))
}

fn watch_foreign(options: &Serve, name: &str) -> Result<Option<Arc<Deployment>>> {
    let from = &options.migration;
    let file = options.dir.join("from-servers");
    let Some(seeds) = &from.from else { return Ok(None) };
    let cacert = from.from_cacert.clone();
    let cert = from.from_cert.clone();
    let key = from.from_key.clone();
    let encryption = Encryption { tls: from.from_tls, cacert, cert, key, ..Encryption::default() };
    let master_name = from.from_master_name.clone().or(options.access.master_name.clone());
    let theirs = LoginOptions { user: from.from_user.clone(), encryption, ..LoginOptions::default() };
    let login = theirs.login_with(seeds, Variables::SOURCE, |text| log(text))?;
    Ok(Some(Deployment::watch(&seeds.addresses, &login, master_name.as_deref(), name, Some(&file))))
}

fn accept(link: &Arc<Link>, listener: &TcpListener, requests: &Sender<Request>) {
    // Each connection holds a clone until it has proven the secret.
    let strangers = Arc::new(());
    for socket in listener.incoming() {
        let socket = match socket {
            Ok(socket) if Arc::strong_count(&strangers) <= MAX_STRANGERS => socket,
            refused => {
                drop(refused);
                pause(HEARTBEAT / 10);
                continue;
            }
        };
        let link = Arc::clone(link);
        let requests = requests.clone();
        let stranger = Arc::clone(&strangers);
        spawn(move || {
            let channel = link.security.accept(socket);
            drop(stranger);
            // The other end reports why its connection has failed.
            if let Ok(channel) = channel {
                let _ = answer(&link, channel, &requests);
            }
        });
    }
}

fn answer(link: &Link, mut channel: Channel, requests: &Sender<Request>) -> Result<()> {
    match channel.receive()? {
        Message::Standing { standing } if link.options.peer.is_some() => peer::receive(link, channel, standing),
        first => orders::serve(link, channel, first, requests),
    }
}
