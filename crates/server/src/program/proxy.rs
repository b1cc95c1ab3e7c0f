//! Starts and stops a proxy: one network thread with the client port, and none of a server's files or machines.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use quorate_client::Login;
use quorate_config::{Config, Mode, Source};
use quorate_gateway::ProxyReport;

use crate::control::acceptor::{Acceptor, Waited};
use crate::control::drivers;
use crate::control::server::Server;
use crate::data::proxy::{Address, Proxy, present_login};
use crate::data::published::Role;
use crate::os::descriptors::{self, Process};
use crate::os::log;
use crate::os::process::{self, Supervisor};
use crate::program::{metrics, start};

/// The primaries check logins and the number of a database, so the proxy itself lets all pass. Huge pages would keep freed memory.
const DIRECTIVES: &str = "port 0\nsave \"\"\nprotected-mode no\ndatabases 1024\nsupervised auto\ndisable-thp yes\n";
/// A store that works is reached within this time, so the first connections wait for it instead of being refused.
const FIRST_CONTACT: Duration = Duration::from_secs(1);
/// The time between two looks at the proxy's files.
const FILES_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the addresses of the hosts for the next start.
pub type Remember = Box<dyn FnMut(&[Address]) + Send>;

/// In bytes.
#[derive(Clone, Copy)]
pub enum MaxMemory {
    Given(u64),
    /// It follows from the memory of the machine or container, which may change.
    Derived(fn(Option<u64>) -> u64),
}

pub struct Settings {
    pub seeds: Vec<Address>,
    pub login: Login,
    /// For people.
    pub listener: String,
    pub max_memory: MaxMemory,
    /// The directives have a wait limit that an operator has chosen.
    pub has_own_wait_limit: bool,
    pub remember: Remember,
}

/// Runs a proxy until a signal ends it. `directives` are lines of a config file, with its listener and its limits.
pub fn run(settings: Settings, directives: Vec<u8>) -> ExitCode {
    let buffer_limit = buffer_limit(settings.max_memory);
    let limits = format!("maxmemory-clients {buffer_limit}\n");
    let sources = [Source::Text(DIRECTIVES.into()), Source::Text(limits.into()), Source::Text(directives)];
    let loaded = quorate_config::load(Mode::Server, &sources);
    start::conclude(loaded.map(|loaded| serve(settings, loaded.config)))
}

/// Each byte of a client is copied once, to or from a link. 0 is no limit, as in Redis.
fn buffer_limit(max_memory: MaxMemory) -> usize {
    let bytes = match max_memory {
        MaxMemory::Given(0) => u64::MAX,
        MaxMemory::Given(bytes) => bytes,
        MaxMemory::Derived(derive) => derive(quorate_config::machine::measure_memory()),
    };
    (bytes / 2).clamp(1 << 20, 1 << 50) as usize
}

fn serve(settings: Settings, mut config: Config) -> anyhow::Result<()> {
    let network_threads = 1;
    let seed = rand::random();
    log::set_role(b'P');
    process::name_program("proxy");
    Supervisor::find(config.general.supervised);
    descriptors::fit_clients(&mut config, Process::Server { network_threads });
    let proxy = shared_part(&settings, &config);
    let config_file = None;
    let server = drivers::connect(Server::open(config, config_file, seed).map_err(anyhow::Error::msg)?);
    let proxy = server.proxy.get_or_init(|| proxy);
    server.publish(|published| {
        published.role = Role::Proxy;
        published.isolates_clients = true;
    });

    let mut acceptor = Acceptor::open(&server)?;
    let (_, only_poll) = start::start_workers(&server.data, network_threads, seed)?;
    crate::data::upkeep::start(&server.data, !seed).context("can't start the upkeep thread")?;
    metrics::of_proxy(Arc::clone(&server))?;
    if await_store(&mut acceptor, proxy)? == Waited::Stopped {
        acceptor.stop_listening();
        return Ok(());
    }
    start_files(Arc::clone(&server), settings.remember, settings.max_memory)
        .context("can't start the thread for the proxy's files")?;
    only_poll.map_or(Ok(()), |poll| acceptor.share_with(poll))?;
    crate::os::mappings::shed_clean_pages();
    log::notice("The proxy is ready to accept connections");
    process::notify("READY=1");
    acceptor.run();
    process::notify("STOPPING=1");
    Ok(())
}

fn shared_part(settings: &Settings, config: &Config) -> Proxy {
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let report = ProxyReport {
        id: rand::random(),
        machine: machine.trim().to_owned(),
        listener: settings.listener.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        wait_limit_millis: config.plain.wait_limit.as_millis() as u64,
        login: present_login(&settings.login),
        ..ProxyReport::default()
    };
    Proxy {
        seeds: settings.seeds.clone(),
        login: settings.login.clone(),
        buffer_limit: AtomicUsize::new(buffer_limit(settings.max_memory)),
        own_wait_limit: settings.has_own_wait_limit.then_some(config.plain.wait_limit),
        report: Mutex::new(report),
        hosts: Mutex::default(),
        has_reached_store: AtomicBool::new(false),
    }
}

/// Libraries wait for a port that is closed. After an error, they may give up their first commands, such as SUBSCRIBE.
fn await_store(acceptor: &mut Acceptor, proxy: &Proxy) -> anyhow::Result<Waited> {
    let is_ready = || proxy.has_reached_store.load(Ordering::Acquire);
    let waited = acceptor.wait_for(is_ready, FIRST_CONTACT);
    if waited != Waited::TooLong {
        return Ok(waited);
    }
    acceptor.stop_listening();
    log::notice("The proxy is not ready. It refuses connections until it has reached a primary that serves");
    // The application must start even while the store is down.
    process::notify("READY=1");
    let waited = acceptor.wait_for(is_ready, Duration::MAX);
    if waited == Waited::Ready {
        acceptor.listen_again()?;
    }
    Ok(waited)
}

/// Starts the thread that stores the hosts, and reads the passwords and the limit of memory. A slow disk then delays no request.
fn start_files(server: Arc<Server>, mut remember: Remember, max_memory: MaxMemory) -> std::io::Result<()> {
    let run = move || {
        let proxy = server.proxy.get().expect("it is set before any thread starts");
        loop {
            let hosts = proxy.hosts.lock().clone();
            remember(&hosts);
            let login = present_login(&proxy.login);
            proxy.report.lock().login = login;
            let limit = buffer_limit(max_memory);
            if proxy.buffer_limit.swap(limit, Ordering::Relaxed) != limit {
                log::notice(&format!(
                    "The memory for this process has changed. --max-memory is {} bytes now",
                    2 * limit
                ));
            }
            std::thread::sleep(FILES_INTERVAL);
        }
    };
    std::thread::Builder::new().name("files".to_owned()).spawn(run).map(drop)
}
