//! The command line of `quorate proxy`.

use std::ffi::OsString;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{CommandFactory as _, Parser};
use quorate_access::{LoginOptions, TARGET_HELP, Target, Variables};
use quorate_server::data::proxy::{Address, ProxySettings};
use quorate_server::os::log;

const AFTER_HELP: &str = "The login of the target only opens the proxy's links. Each client sends a password of its own.\n\n\
    Examples:\n  \
    quorate proxy shop --listen 127.0.0.1:7000\n  \
    quorate proxy shop/application --listen /run/shop.sock --metrics 127.0.0.1:9122";

/// Run beside an application, so that the failure of any host is only a short pause
#[derive(Parser)]
#[command(name = "quorate proxy", after_help = AFTER_HELP)]
struct Options {
    #[arg(value_name = "TARGET", help = TARGET_HELP)]
    target: Target,
    /// Accept clients at this HOST:PORT, or at the Unix socket with this path.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7000", value_parser = listener)]
    listen: Listener,
    /// Allow an address that other machines can reach. Their passwords and data travel unencrypted.
    #[arg(long)]
    allow_remote_clients: bool,
    /// Serve /metrics, /live and /ready at this HOST:PORT.
    #[arg(long, value_name = "ADDRESS", value_parser = socket_address)]
    metrics: Option<SocketAddr>,
    /// Answer LOADING to a request that has found no primary for this long.
    #[arg(long, value_name = "DURATION", default_value = "4s", value_parser = quorate_grammar::duration)]
    wait_limit: Duration,
    /// Refuse further clients beyond this number.
    #[arg(long, value_name = "NUM", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    max_clients: u32,
    /// Close the largest clients when the buffers of all exceed this size.
    #[arg(long, value_name = "SIZE", default_value = "1gb", value_parser = quorate_grammar::size)]
    max_memory: u64,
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
    let options: Options = quorate_grammar::parse("quorate proxy", words);
    match settings(&options) {
        Ok(settings) => quorate_server::program::proxy::run(settings, directives(&options)),
        Err(error) => {
            eprintln!("quorate proxy: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn settings(options: &Options) -> Result<ProxySettings> {
    if let Listener::Tcp(address) = options.listen {
        ensure!(
            address.ip().to_canonical().is_loopback() || options.allow_remote_clients,
            "other machines can reach {address}, and the proxy's clients use no TLS. \
             Run a proxy beside each application, or add --allow-remote-clients"
        );
    }
    let addresses = options.target.addresses.iter();
    Ok(ProxySettings {
        seeds: addresses.map(|address| Address { host: address.host.as_str().into(), port: address.port }).collect(),
        login: options.login.login_with(&options.target, Variables::TARGET, log::notice)?,
    })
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
    set("maxmemory-clients", &options.max_memory);
    quorate_config::as_text(&words)
}
