//! `quorate link serve`: the start of a link, and its threads.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, ensure};
use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};
use quorate_access::{LoginOptions, Variables, passwords_in};
use quorate_config::{ClientAuthentication, Text, Tls};
use quorate_journal::{Holder, Position, Role, Site};
use quorate_tls::{Contexts, Encryption};
use quorate_topology::part;

use super::channel::Security;
use super::directory::{own_secret, publish_address};
use super::disk::Disk;
use super::message::{Progress, Servers};
use super::registry::{Memo, Registry};
use super::roles::{Request, Worker, require_no_rival};
use super::state::{Charge, Link, Problems, Saved, State};
use super::{Serve, admission, orders, peer, readiness};
use crate::connection::with_certificate_warning;
use crate::deployment::Deployment;
use crate::player::{EMPTYING_ADVICE, Player};
use crate::process::{ProblemLog, lock_directory, log, spawn, stop_flag};
use crate::spool::Spool;
use crate::timing::{GRACE, HEARTBEAT, LastingError, pause, retry};

/// Most connections that have not proven the secret yet.
const MAX_STRANGERS: usize = 256;
const FIRST_ROLE_TEXT: &str =
    "if this site is the source, leave --standby out, or set first_role to source in link.json. Otherwise";

pub(super) fn run(mut options: Serve) -> Result<()> {
    let directory = options.dir.clone();
    let lock = lock_directory(&directory)?;
    // A migration has no second link, with which it would have to agree on a secret.
    if options.migration.from.is_some() && options.secret_file.is_none() {
        options.secret_file = own_secret(&directory)?;
    }
    let security = load_security(&options)?;
    let listen = &options.listen;
    let lock_id = lock_id(&lock)?;
    let stop = stop_flag()?;
    let loaded = Saved::load(&directory)?;
    let mut saved = loaded.clone().unwrap_or_else(|| first_state(&options));
    let is_same_task = saved.is_migration == options.migration.from.is_some();
    let is_ours = is_same_task && (loaded.is_some() || Spool::list(&directory)?.is_empty());
    ensure!(
        is_ours && !saved.is_ended,
        "{} belongs to a link that has ended, or to another task. Use an empty --dir, or move that directory away",
        directory.display()
    );
    let listener = TcpListener::bind((&*listen.host, listen.port))
        .with_context(|| format!("can't listen at {listen}; see --listen"))?;
    if saved.is_migration {
        publish_address(&directory, listen)?;
    }
    let mut local = watch_local(&options, &saved.link_name)?;
    let foreign = watch_foreign(&options, &saved.link_name)?;
    // A start with an empty directory shows mistakes at once. Any other must outlast an outage.
    if loaded.is_none() {
        match &foreign {
            Some(foreign) => prepare_servers(&local, Some(foreign), saved.site.role)?,
            None => find_role(&local, &mut saved)?,
        }
        saved.store(&directory)?;
        if local.name != saved.link_name {
            local = watch_local(&options, &saved.link_name)?;
        }
    }
    log(format_args!("Listening at {listen} as the {}, in term {}", saved.site.role.name(), saved.site.term));
    let spool = Spool::open(&directory, saved.journal_id(), options.max_journal)?;
    let state = State {
        charge: Charge::Wanted,
        was_called: false,
        stored_identity: None,
        site: saved.site,
        spool,
        recording: None,
        progress: Progress::default(),
        problems: Problems::default(),
        peer: None,
        other_servers: saved.other_servers.clone(),
        incoming_connections: 0,
        copied_shards: 0,
    };
    let link = Arc::new(Link {
        options,
        security,
        lock_id,
        local,
        foreign,
        state: Mutex::new(state),
        changed: Condvar::new(),
    });
    run_threads(&link, saved, listener, &stop)
}

fn run_threads(link: &Arc<Link>, saved: Saved, listener: TcpListener, stop: &AtomicBool) -> Result<()> {
    let (requests, receiver) = crossbeam_channel::unbounded();
    let listening = Arc::clone(link);
    let sending = Arc::clone(link);
    let worker = Worker::new(Arc::clone(link), saved);
    let (end, outcome) = crossbeam_channel::bounded(1);
    let worker = spawn(move || _ = end.send(worker.run(&receiver)));
    spawn(move || accept(&listening, &listener, &requests));
    spawn(move || peer::keep_sending(&sending));
    let checking = Arc::clone(link);
    spawn(move || readiness::keep_checking(&checking));
    keep_reporting(link, stop, &worker);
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
        let is_in_charge = link.state().charge == Charge::Held;
        for servers in [&link.local, link.source()] {
            if is_in_charge {
                servers.report_health(safe_until, problem.as_deref());
            } else {
                servers.stop_reporting();
            }
        }
        limit_journal(link);
        problem_log.note(report.problem);
    }
}

fn limit_journal(link: &Link) {
    let spool = Arc::clone(&link.state().spool);
    let used = spool.index().total_bytes;
    if let Some(disk) = Disk::measure(link) {
        spool.set_max_bytes(link.options.max_journal.min(disk.share(used)));
    }
}

fn lock_id(lock: &File) -> Result<u64> {
    let file = lock.metadata()?;
    let Ok(boot) = quorate_stdx::file::read_text("/proc/sys/kernel/random/boot_id".as_ref()) else {
        return Ok(rand::random());
    };
    Ok(xxhash_rust::xxh3::xxh3_64(&[&boot[..], &file.dev().to_le_bytes(), &file.ino().to_le_bytes()].concat()))
}

/// For an empty directory. `--standby` counts only until the site has met the other one, so that a wrong first start can be repeated.
fn find_role(local: &Arc<Deployment>, saved: &mut Saved) -> Result<()> {
    local.await_primaries()?;
    let mut registry = Registry::new(local);
    let stored = retry(GRACE, || registry.read())?.into_iter().rfind(|record| !record.is_migration);
    let Some(stored) = stored else {
        saved.site = inherited_site(local, saved.site)?;
        return prepare_servers(local, None, saved.site.role);
    };
    let other_servers = Memo::of(&stored).other_servers;
    let is_new = stored.site.term <= 1 && other_servers.link_name.is_empty();
    if is_new && stored.site.role != saved.site.role {
        retry(GRACE, || {
            let runs = local.primaries().iter().any(|primary| primary.has_recent_report_of(&stored.link_name));
            ensure!(!runs, "another link serves these servers, as the {}. Stop it first", stored.site.role.name());
            Ok(())
        })?;
        prepare_servers(local, None, saved.site.role)?;
        return local.forget(&stored.link_name).map(drop);
    }
    saved.site = stored.tentative_site();
    saved.link_name = stored.link_name;
    saved.other_servers = other_servers;
    Ok(())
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
        holder: Holder::default(),
        serial: 0,
    }
}

/// Servers that take writes under a link of version 0.3.0 have no record. They stay a source in its term.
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
        match player.require_empty(EMPTYING_ADVICE) {
            Err(error) if foreign.is_none() && error.is::<LastingError>() => return Err(error.context(FIRST_ROLE_TEXT)),
            checked => checked?,
        }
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
        login.passwords = passwords_in(file)?;
        let file = file.clone();
        // A pipe can be read only once.
        let read = move || if file.is_file() { passwords_in(&file).unwrap_or_default() } else { Vec::new() };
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
            Ok(_) if link.state().charge == Charge::Waiting => continue,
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
                link.state().was_called = true;
                let _ = orders::serve(&link, channel, &requests);
            }
        });
    }
}
