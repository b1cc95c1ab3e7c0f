//! The command line of `quorate proxy`.

mod directory;

use std::ffi::OsString;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{CommandFactory as _, Parser};
use quorate_access::{APPLICATION, LoginOptions, PROXY_PORT, TARGET_HELP, Target, Variables};
use quorate_server::data::proxy::Address;
use quorate_server::os::log;
use quorate_server::program::proxy::{MaxMemory, Remember, Settings};

use self::directory::LearnedHosts;

/// The default of `--max-memory` on a large machine, and on the smallest, in bytes.
const MEMORY_MAX: u64 = 1 << 30;
const MEMORY_MIN: u64 = 4 << 20;
/// The process needs at most this much beyond `--max-memory`, in bytes.
const OVERHEAD: u64 = 30 << 20;

const AFTER_HELP: &str = "The login of the target only opens the proxy's links. Each client sends a password of its own.\n\n\
    Examples:\n  \
    quorate proxy shop --listen 127.0.0.1:7000\n  \
    quorate proxy shop/application --listen /run/shop.sock --metrics 127.0.0.1:9122";

const MEMORY_HELP: &str = "Stay within this size plus 30 MB, by letting large requests and replies wait. \
    The default is at most half of the container's memory. [default: 1gb]";

/// Run beside an application, so that the failure of any host is only a short pause
#[derive(Parser)]
#[command(name = "quorate proxy", after_help = AFTER_HELP)]
struct Options {
    #[arg(value_name = "TARGET", help = TARGET_HELP)]
    target: Target,
    /// Accept clients at this HOST:PORT, or at the Unix socket with this path. The default port moves with --port of quorate init.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7000", value_parser = listener)]
    listen: Listener,
    /// Allow an address that other machines can reach. Their passwords and data travel unencrypted.
    #[arg(long)]
    allow_remote_clients: bool,
    /// Serve /metrics, /live and /ready at this HOST:PORT.
    #[arg(long, value_name = "ADDRESS", value_parser = socket_address)]
    metrics: Option<SocketAddr>,
    /// Answer LOADING to a request that has found no primary for this long. Without it, the hosts' plain-wait-limit counts.
    #[arg(long, value_name = "DURATION", default_value = "4s", value_parser = quorate_grammar::duration)]
    wait_limit: Duration,
    /// Refuse further clients beyond this number.
    #[arg(long, value_name = "NUM", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_clients: u32,
    #[arg(long, value_name = "SIZE", help = MEMORY_HELP, value_parser = quorate_grammar::size)]
    max_memory: Option<u64>,
    #[command(flatten)]
    login: LoginOptions,
}

#[derive(Clone)]
enum Listener {
    Tcp(SocketAddr),
    Unix(String),
}

fn listener(text: &str) -> Result<Listener, String> {
    if text.contains('/') {
        return Ok(Listener::Unix(text.to_owned()));
    }
    socket_address(text).map(Listener::Tcp).map_err(|error| format!("{error}, or a path such as ./shop.sock"))
}

/// Of the addresses of a name, IPv4 comes first, because all libraries try it for `localhost`.
fn socket_address(text: &str) -> Result<SocketAddr, String> {
    let address = text.to_socket_addrs().ok().and_then(|found| found.min_by_key(SocketAddr::is_ipv6));
    address.filter(|address| address.port() > 0).ok_or_else(|| "expected HOST:PORT, such as 127.0.0.1:7000".to_owned())
}

pub(crate) fn command() -> clap::Command {
    Options::command()
}

pub fn run(words: &[OsString]) -> ExitCode {
    let mut options: Options = quorate_grammar::parse("quorate proxy", words);
    let is_given = |option: &[u8]| words.iter().any(|word| word.as_encoded_bytes().starts_with(option));
    if !is_given(b"--listen")
        && let (Listener::Tcp(address), Some(port)) = (&mut options.listen, planned_port(&options.target))
    {
        address.set_port(port);
    }
    // The default of the option is that of the hosts' directive, which counts unless the option is given.
    let has_own_wait_limit = is_given(b"--wait-limit");
    match settings(&options, has_own_wait_limit) {
        Ok(settings) => quorate_server::program::proxy::run(settings, directives(&options)),
        Err(error) => {
            eprintln!("quorate proxy: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The port that `quorate init` has named for the proxies of a deployment, unless it is the usual one.
fn planned_port(target: &Target) -> Option<u16> {
    let directory = target.path.as_ref()?;
    let files = [directory.join(PROXY_PORT), directory.join(APPLICATION).join(PROXY_PORT)];
    let text = files.iter().find_map(|file| quorate_stdx::file::read_text(file).ok())?;
    String::from_utf8_lossy(&text).trim().parse().ok()
}

fn settings(options: &Options, has_own_wait_limit: bool) -> Result<Settings> {
    if let Listener::Tcp(address) = options.listen {
        ensure!(
            address.ip().to_canonical().is_loopback() || options.allow_remote_clients,
            "other machines can reach {address}, and the proxy's clients use no TLS. \
             Run a proxy beside each application, or add --allow-remote-clients"
        );
    }
    let mut login = options.login.login_with(&options.target, Variables::TARGET, log::notice)?;
    if let Some(directory) = options.login.login_directory.as_ref().or(options.target.path.as_ref()) {
        directory::add_own_password(&mut login, directory);
    }
    let named = options.target.addresses.iter();
    let mut seeds =
        Vec::from_iter(named.map(|address| Address { host: address.host.as_str().into(), port: address.port }));
    let mut remember: Remember = Box::new(|_| {});
    if let Some(directory) = options.target.path.as_ref().filter(|path| path.is_dir()) {
        let mut learned = LearnedHosts::of(directory, &seeds);
        let further = Vec::from_iter(learned.read().into_iter().filter(|host| !seeds.contains(host)));
        seeds.extend(further);
        remember = Box::new(move |hosts| learned.update(hosts));
    }
    let listener = match &options.listen {
        Listener::Tcp(address) => address.to_string(),
        Listener::Unix(path) => path.clone(),
    };
    let max_memory = options.max_memory.map_or(MaxMemory::Derived(default_memory), MaxMemory::Given);
    Ok(Settings { seeds, login, listener, max_memory, has_own_wait_limit, remember })
}

/// `available` is the memory of the container or the machine. The buffers of sockets count against it, too.
fn default_memory(available: Option<u64>) -> u64 {
    let Some(bytes) = available else { return MEMORY_MAX };
    (bytes / 2).min(bytes.saturating_sub(OVERHEAD)).clamp(MEMORY_MIN, MEMORY_MAX)
}

/// The options as lines of a config file.
fn directives(options: &Options) -> Vec<u8> {
    let mut words = Vec::new();
    let mut set = |name: &str, value: &dyn ToString| {
        words.extend([format!("--{name}"), value.to_string()].map(String::into_bytes))
    };
    match &options.listen {
        Listener::Tcp(address) => {
            set("bind", &address.ip());
            set("plain-port", &address.port());
        }
        Listener::Unix(path) => {
            set("unixsocket", path);
            // As at a port on loopback, each user of the machine may try a login.
            set("unixsocketperm", &"666");
        }
    }
    if let Some(address) = options.metrics {
        set("metrics-bind", &address.ip());
        set("metrics-port", &address.port());
    }
    set("plain-wait-limit", &options.wait_limit.as_millis());
    set("maxclients", &options.max_clients);
    quorate_config::as_text(&words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_memory_fits_the_container() {
        let megabytes = [16, 48, 64, 512, 8192].map(|limit: u64| default_memory(Some(limit << 20)) >> 20);
        assert_eq!(megabytes, [4, 18, 32, 256, 1024]);
    }
}
