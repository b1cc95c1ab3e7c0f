//! Starts and stops a server. Other programs rely on the order: configuration, background, limits, listeners, threads,
//! data, and only then the message that the server is ready.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use anyhow::Context as _;
use mio::Registry;
use quorate_config::{Config, Kept, MemoryBudget, Mode, ParseError, Rename, machine};
use quorate_stdx::{Evidence, Lineage};

use crate::control::acceptor::Acceptor;
use crate::control::reach::{self, readiness};
use crate::control::server::Server;
use crate::control::shared_settings::Stored;
use crate::control::{cluster, drivers, events, presence, replication};
use crate::data::clients::handoff::OBSERVERS;
use crate::data::clients::sessions::Everyone;
use crate::data::mailbox::Sleep;
use crate::data::mailbox::ThreadMessage;
use crate::data::network::worker::Worker;
use crate::data::published::Loading;
use crate::data::state::{Data, WorkerHandle};
use crate::data::stats::Statistics;
use crate::data::table;
use crate::data::users;
use crate::os::allocator;
use crate::os::clock::set_wall_offset;
use crate::os::descriptors::{self, Process};
use crate::os::log;
use crate::os::process::{self, Supervisor, plain};
use crate::persist;
use crate::program::options::Options;

/// Runs a server until it shuts down.
pub fn run(options: &Options) -> ExitCode {
    conclude(configuration(options).map(|(config, besides)| serve(options, config, besides)))
}

/// Reports the end of a server or a Sentinel. An error in the configuration goes to the terminal, because the log is not open yet.
pub(crate) fn conclude(ended: Result<anyhow::Result<()>, ParseError>) -> ExitCode {
    match &ended {
        Err(error) => eprintln!("\n*** FATAL CONFIG FILE ERROR (Redis {}) ***\n{error}", crate::REDIS_VERSION),
        Ok(Err(error)) => log::fatal(&format!("{error:#}")),
        Ok(Ok(())) => {}
    }
    log::flush();
    if matches!(ended, Ok(Ok(()))) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The users and shared settings that the server reads at its start, besides the directives.
struct Besides {
    user_lines: Vec<Kept>,
    shared: Stored,
    /// Lines for the log.
    notes: Vec<String>,
}

/// Reads the configuration, and performs the steps whose errors belong on the terminal: it renames commands, changes to
/// `dir` and opens the log file.
fn configuration(options: &Options) -> Result<(Config, Besides), ParseError> {
    let sources = options.sources().map_err(|error| ParseError::of(format!("can't read standard input: {error}")))?;
    let loaded = quorate_config::load(Mode::Server, &sources)?;
    let mut config = loaded.config;
    if let Some(module) = loaded.modules.first() {
        return Err(ParseError::at(module.place.clone(), "Modules are not supported; remove this line"));
    }
    rename_commands(&loaded.renames)?;
    enter_directory(&mut config)?;
    let (shared, notes) = Stored::read(sources, &mut config).map_err(ParseError::of)?;
    if config.general.syslog {
        log::set_syslog(&config.general.syslog_ident.to_string(), config.general.syslog_facility);
    }
    open_log(&config)?;
    Ok((config, Besides { user_lines: loaded.users, shared, notes }))
}

/// Changes to `dir`, and makes that directive absolute.
pub(crate) fn enter_directory(config: &mut Config) -> Result<(), ParseError> {
    if let Some(directory) = &config.general.directory {
        std::env::set_current_dir(directory.as_path())
            .map_err(|error| ParseError::of(format!("Can't chdir to '{directory}': {}", plain(&error))))?;
    }
    let here = std::env::current_dir().unwrap_or_default();
    config.general.directory = Some(std::os::unix::ffi::OsStrExt::as_bytes(here.as_os_str()).into());
    Ok(())
}

pub(crate) fn open_log(config: &Config) -> Result<(), ParseError> {
    log::set_level(config.general.log_level);
    log::set_form(config.general.log_format, config.general.log_time);
    log::set_file(&config.general.log_file.to_string())
        .map_err(|error| ParseError::of(format!("Can't open the log file: {}", plain(&error))))
}

/// The TLS settings from which encrypted connections are made; `None` without TLS.
///
/// # Errors
/// TLS is configured but fails. The reason is in the log.
pub(crate) fn contexts(config: &Config) -> anyhow::Result<Option<quorate_tls::Contexts>> {
    let in_use = None;
    crate::control::certificates::load(config, in_use)
        .map_err(|_| anyhow::anyhow!("Failed to configure TLS. Check logs for more info."))
}

fn rename_commands(renames: &[Rename]) -> Result<(), ParseError> {
    let mut names = table::Names::default();
    for rename in renames {
        names.rename(&rename.from, &rename.to).map_err(|reason| ParseError::at(rename.place.clone(), reason))?;
    }
    names.keep();
    Ok(())
}

fn serve(options: &Options, mut config: Config, besides: Besides) -> anyhow::Result<()> {
    log::set_role(b'C');
    process::name_program("server");
    process::greet();
    let names_a_file = options.file.is_some() || options.from_stdin || !options.lines.is_empty();
    log::warning(if names_a_file {
        "Configuration loaded"
    } else {
        "Warning: no config file specified, using the default config. In order to specify a config file use quorate server \
         /path/to/redis.conf"
    });
    for text in &besides.notes {
        log::warning(text);
    }
    clean_texts(options, &config);
    for text in &config.idle_directives() {
        log::warning(&format!("WARNING: {text}"));
    }
    let supervisor = Supervisor::find(config.general.supervised);
    if config.general.daemonize && supervisor == Supervisor::None {
        process::daemonize().context("can't daemonize the process")?;
    }
    let network_threads = network_threads(&config);
    descriptors::fit_clients(&mut config, Process::Server { network_threads });
    log::set_role(b'M');
    if let Err(error) = process::set_oom_score(&config, config.replication.primary.is_some()) {
        log::warning(&format!("Unable to write oom_score_adj: {}", plain(&error)));
    }
    let ended = serve_in_place(options, config, besides);
    process::remove_pid_file();
    if ended.is_ok() {
        log::warning("Redis is now ready to exit, bye bye...");
    }
    ended
}

fn is_witness(config: &Config) -> bool {
    config.cluster.enabled && config.cluster.vote == quorate_config::Vote::Witness
}

fn network_threads(config: &Config) -> usize {
    match config.network.threads {
        0 if is_witness(config) => 1,
        0 => {
            let cpus = std::thread::available_parallelism().map_or(1, |count| count.get());
            let budget = MemoryBudget::of(config.memory.limit).or_else(|| MemoryBudget::of(machine::memory()?));
            budget.map_or(cpus, |budget| cpus.min(budget.threads()))
        }
        threads => threads,
    }
}

fn serve_in_place(options: &Options, config: Config, mut besides: Besides) -> anyhow::Result<()> {
    let seed = rand::random();
    let threads = network_threads(&config);
    let contexts = contexts(&config)?;
    let mut users =
        users::configured(&config, &besides.user_lines, users::terms(&config)).map_err(anyhow::Error::msg)?;
    besides.shared.set_users(&mut users, &config);
    crate::data::forward::login::check(&config, &users).map_err(anyhow::Error::msg)?;
    presence::server::check(&config, contexts.as_ref())?;
    let server = drivers::connect(Server::open(config, options.file.clone(), seed).map_err(anyhow::Error::msg)?);
    server.publish(|published| published.users = Arc::new(users));
    server.tls.store(contexts.map(Arc::new));
    protect_locks(&server);
    let source = persist::boot::prepare(&server).map_err(|error| {
        // Scripts that wait for the server's pid must find it, although the start fails.
        say_hello(&server);
        log::warning("Server initialized");
        anyhow::Error::msg(error)
    })?;
    let bus = cluster::open(&server, seed)?;
    let mut acceptor = Acceptor::open(&server)?;
    process::write_pid_file(&server.config.load());
    events::start(&server);
    server.shared.restore(&server, besides.shared);
    let (mut threads, only_poll) = start_workers(&server.data, threads, seed)?;
    threads.push(crate::data::upkeep::start(&server.data, !seed).context("can't start the upkeep thread")?);
    threads.push(crate::data::upkeep::start_reclaiming(&server.data).context("can't start the freeing thread")?);
    threads.push(crate::data::memory::defrag::start(&server.data).context("can't start the defragmenting thread")?);
    threads.push(persist::saver::start(&server.storage).context("can't start the saving thread")?);
    threads.push(
        crate::control::observers::start(&server, crate::admin::observed::answer)
            .context("can't start the observers' thread")?,
    );
    threads.push(persist::aof::syncer::start(&server.storage).context("can't start the syncing thread")?);
    threads.push(persist::aof::rewriter::start(&server.storage).context("can't start the rewriting thread")?);
    crate::control::heartbeat::start(&server.data).context("can't start the heartbeat thread")?;
    server.memory.sample(&server.trackers);
    server.memory.at_start.store(server.memory.used(), Ordering::Relaxed);
    crate::program::metrics::of_server(&server)?;
    (crate::executable::get().start_dashboard)(&server.config.load())?;
    say_hello(&server);
    log::warning("Server initialized");
    if let Some(bus) = bus {
        threads.push(cluster::start(bus).context("can't start the bus thread")?);
    }
    if let Some(thread) = crate::control::sync_set::driver::start(&server, seed) {
        threads.push(thread.context("can't start the thread of the sync set")?);
    }
    threads.push(lead_on(&server, source, seed).context("can't start the control thread")?);
    server.shared.start(&server);
    presence::server::watch(&server)?;
    reach::start(&server).context("can't start the thread that tries the other nodes")?;
    crate::sentinel::port::start(&server).context("can't start the thread of the Sentinel port")?;
    only_poll.map_or(Ok(()), |poll| acceptor.share_with(poll))?;
    acceptor.run();
    process::notify("STOPPING=1");
    wake_to_stop(&server);
    for thread in threads {
        thread.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?;
    }
    if let Some(set) = &server.sync_set {
        set.on_stopped(&server);
    }
    events::on_stop(&server);
    Ok(())
}

/// Sets the clock by which keys expire, and refuses locks if some may have been lost. No thread has started yet.
fn protect_locks(data: &Data) {
    let config = data.config.load();
    set_wall_offset(config.testing.wall_offset);
    data.on_config_change(|change| set_wall_offset(change.config.testing.wall_offset));
    data.ttl_clock.resume(data.started);
    data.change_clock(|_| ());
    data.publish(|published| published.clock = data.ttl_clock.trust());
    if data.lock_quarantine.begin(&config, &persist::path(&config), data.mono()) {
        data.publish(|published| published.settings.refuses_locks = true);
    }
}

/// Tells all threads to end, and wakes them for it.
fn wake_to_stop(server: &Arc<Server>) {
    server.stopping.store(true, Ordering::Release);
    // The message wakes each network thread, and then it sees that it must end.
    server.send_to_all(|| ThreadMessage::Resume);
    server.wake_upkeep();
    server.space.reclaim().wake();
    server.defrag.wake();
    server.persistence.wake();
    server.control.wake();
    server.send_to_worker(OBSERVERS, ThreadMessage::Resume);
    if let Some(node) = server.node() {
        node.wake();
    }
    server.aof.wake_threads();
}

/// Starts the control thread. It loads the dataset, while the main thread already accepts clients and these get
/// -LOADING. Then it resumes replication from the dataset's offset, and reports that the server is ready. If the
/// dataset can't be loaded, the process exits.
///
/// With nothing to load, no gate holds requests back. Then this returns only when the server has its first role.
fn lead_on(server: &Arc<Server>, source: Option<persist::boot::Source>, seed: u64) -> std::io::Result<JoinHandle<()>> {
    replication::attach(server);
    let server = Arc::clone(server);
    let is_open = server.published().loading == Loading::No;
    let (starting, started) = std::sync::mpsc::channel::<()>();
    let thread = std::thread::Builder::new().name("control".to_owned()).spawn(move || {
        let mut left_out = Vec::new();
        let mut loaded = None;
        let mut lineage = Lineage::default();
        if let Some(source) = source {
            process::notify("STATUS=Redis is loading...");
            match persist::boot::finish(&server.storage, source, || withdraw_proof(&server)) {
                Ok(mut found) => {
                    lineage = adopt(&server, &mut found, seed);
                    if let Some((_, end)) = found.replication.filter(|_| server.ttl_clock.has_booted()) {
                        server.pubsub.end_after_boot.get_or_init(|| end);
                    }
                    left_out = std::mem::take(&mut found.left_out);
                    loaded = Some(found);
                }
                Err(error) => {
                    log::warning(&error);
                    if !server.stopping.load(Ordering::Acquire) {
                        std::process::exit(1);
                    }
                    return;
                }
            }
        }
        persist::leftovers::clean_snapshots(&server);
        server.journal.on_loaded();
        server.space.join().exclusively(|_| server.publish(|_| {}));
        cluster::status::tell_loaded(&server, &lineage);
        if let Some(set) = &server.sync_set {
            set.on_loaded(&server, loaded.as_ref().and_then(|found| found.replication), lineage);
        }
        // The primary may answer before the append-only file is open. A rewind and the setting aside of writes need that file.
        let syncs = server.control.delay_syncs();
        replication::begin(&server, &left_out);
        if let Some(node) = server.node() {
            Everyone::run(&mut server.space.join(), |everyone| cluster::perform(&server, node, everyone));
        }
        if server.config.load().append_only.enabled {
            let opened = server
                .space
                .join()
                .exclusively(|exclusive| persist::aof::start::open(&server, exclusive, loaded.as_ref()));
            if let Err(error) = opened {
                log::warning(&format!("{error}. Exiting."));
                std::process::exit(1);
            }
        }
        persist::new_dataset::finish();
        persist::boot::open_doors(&server);
        drop(syncs);
        crate::os::mappings::shed_clean_pages();
        say_ready(&server);
        drop(starting);
        crate::control::thread::run(&server);
    })?;
    if is_open {
        // The only news is that the sender is gone.
        let _ = started.recv();
    }
    Ok(thread)
}

/// Lets replication continue the loaded dataset. Returns the lineage by which others compare it with theirs.
fn adopt(server: &Server, found: &mut persist::load::Loaded, seed: u64) -> Lineage {
    persist::new_dataset::forget_original(server, found);
    if server.sync_set.is_some() && found.evidence == Evidence::Contradicted {
        // With its offset, a damaged log would rank like the whole ones of the other members.
        found.replication = None;
        found.tail = Default::default();
    }
    let of_files = Lineage::of_file(found.lineage.clone(), found.replication, server.keys() > 0);
    server.control.loaded(server, found, seed);
    of_files
}

fn withdraw_proof(server: &Server) -> Result<(), String> {
    server.sync_set.as_ref().map_or(Ok(()), |set| set.withdraw_proof())
}

/// Removes the remains of interrupted writes to the configuration file and to the ACL file.
pub(crate) fn clean_texts(options: &Options, config: &Config) {
    let users = users::have_file(config).then_some(config.security.acl_file.as_path());
    for path in [options.file.as_deref(), users].into_iter().flatten() {
        persist::leftovers::clean_beside(path);
    }
}

/// Logs the lines that scripts expect at the start: the pid, the port and the mode.
fn say_hello(server: &Server) {
    let config = server.config.load();
    let to_stdout = config.general.log_file.is_empty();
    let port = config.network.port;
    let is_for_people = config.general.log_format == quorate_config::LogFormat::Legacy;
    let is_seen = to_stdout && std::io::IsTerminal::is_terminal(&std::io::stdout());
    if is_for_people && (config.general.always_show_logo || is_seen) {
        log::raw(&format!(
            "\n  Quorate {}  (Redis {})  {} bit\n\n Running in standalone mode\n Port: {port}\n PID: {}\n\n",
            crate::VERSION,
            crate::REDIS_VERSION,
            usize::BITS,
            std::process::id()
        ));
    }
    let mode = if config.cluster.enabled { "cluster" } else { "standalone" };
    log::notice(&format!("Running mode={mode}, port={port}."));
}

fn say_ready(server: &Arc<Server>) {
    let config = server.config.load();
    if config.network.port > 0 {
        log::notice("Ready to accept connections tcp");
    }
    if let Some(path) = &config.network.unix_socket {
        log::notice(&format!("The server is now ready to accept connections at {path}"));
        log::notice("Ready to accept connections unix");
    }
    if config.tls.port > 0 {
        log::notice("Ready to accept connections tls");
    }
    crate::control::apply::question_limit(&config);
    process::stop_for_upstart();
    if readiness::is_awaited(server) {
        if let Err(error) = readiness::start(server) {
            log::warning(&format!("Can't start the thread that reports to systemd: {error}. Exiting."));
            std::process::exit(1);
        }
        return;
    }
    let status = if config.replication.primary.is_some() {
        "STATUS=Ready to accept connections in read-only mode. Waiting for MASTER <-> REPLICA sync\nREADY=1"
    } else {
        "STATUS=Ready to accept connections\nREADY=1"
    };
    process::notify(status);
}

/// Also returns the poll of the thread, if there is only one.
pub(super) fn start_workers(
    data: &Arc<Data>,
    count: usize,
    seed: u64,
) -> anyhow::Result<(Vec<JoinHandle<()>>, Option<Registry>)> {
    let mut polls = Vec::new();
    let mut handles = Vec::new();
    for _ in 0..count {
        let (poll, mailbox) = Worker::prepare().context("can't create an epoll instance")?;
        let registry = (count > 1).then(|| poll.registry().try_clone());
        let registry = registry.transpose().context("can't duplicate the epoll instance")?;
        let sleep = registry.map(|registry| Sleep {
            registry,
            is_asleep: Default::default(),
            has_unconfirmed: Default::default(),
        });
        polls.push(poll);
        handles.push(WorkerHandle { mailbox, stats: Arc::new(Statistics::default()), sleep });
    }
    assert!(data.workers.set(handles).is_ok(), "threads are started once");
    let only_poll = match &polls[..] {
        [poll] => Some(poll.registry().try_clone().context("can't duplicate the epoll instance")?),
        _ => None,
    };
    let threads = polls
        .into_iter()
        .enumerate()
        .map(|(index, poll)| {
            let data = Arc::clone(data);
            let name = format!("net-{index}");
            let run = move || {
                process::step_forward();
                if index > 0 {
                    allocator::take_own_arena();
                }
                Worker::new(data, index, poll, seed.wrapping_add(index as u64)).run();
            };
            std::thread::Builder::new().name(name).spawn(run).context("can't start a network thread")
        })
        .collect::<anyhow::Result<_>>()?;
    Ok((threads, only_poll))
}
