//! Starts a Sentinel: reads its configuration file, which also stores its state, opens the listeners and runs the loop.

use std::process::ExitCode;

use anyhow::Context as _;
use quorate_config::{Config, Kept, Loaded, Mode, ParseError};
use quorate_sentinel::saved::{self, Saved};
use quorate_sentinel::settings::{Periods, Secret};
use quorate_sentinel::{RunId, Sentinel, Setup};
use quorate_stdx::Rng;

use super::commands::is_executable;
use super::shell::{Context, Listener, Shell, now};
use super::users::{self, Doors};
use crate::data::network::listen::bind_name;
use crate::os::clock::Uptime;
use crate::os::descriptors::{self, Process};
use crate::os::log;
use crate::os::process::{self, Supervisor};
use crate::program::options::Options;
use crate::program::start::{conclude, enter_directory, open_log};

/// Runs a Sentinel until it shuts down.
pub fn run(options: &Options) -> ExitCode {
    conclude(configuration(options).map(|(loaded, saved)| serve(options, loaded, saved)))
}

fn configuration(options: &Options) -> Result<(Loaded, Saved), ParseError> {
    let Some(path) = options.file.clone() else {
        return Err(ParseError::of("Sentinel needs config file on disk, can't save state.  Exiting..."));
    };
    let sources = options.sources().map_err(|error| ParseError::of(format!("can't read standard input: {error}")))?;
    let mut loaded = quorate_config::load(Mode::Sentinel, &sources)?;
    // A truncated file would be read as an incomplete state, which would then replace the file.
    let text = quorate_config::replace::read(&path).unwrap_or_default();
    if text.last().is_some_and(|&last| last != b'\n') && text.windows(9).any(|window| window == b"# Generat") {
        return Err(ParseError::of(format!(
            "The file {} was cut off in the middle of a line, so it may lack the state that keeps elections safe. \
             Restore the file, or add the line break if nothing else is missing",
            path.display()
        )));
    }
    let lines: Vec<&[Vec<u8>]> = loaded.sentinel.iter().map(|kept| kept.arguments.as_slice()).collect();
    let saved = saved::parse(&lines, &Periods::default())
        .map_err(|(index, why)| ParseError::at(loaded.sentinel[index].place.clone(), why))?;
    enter_directory(&mut loaded.config)?;
    // Relative paths of scripts refer to `dir`.
    for (name, primary) in &saved.primaries {
        let scripts = [&primary.watch.notification_script, &primary.watch.reconfig_script];
        if let Some(script) = scripts.into_iter().flatten().find(|script| !is_executable(script)) {
            return Err(ParseError::of(format!("{name}: script {script} seems non existing or non executable.")));
        }
        if !saved.globals.resolve_hostnames && primary.addr.ip().is_none() {
            return Err(ParseError::of(format!(
                "{name}: Can't resolve instance hostname '{}' (resolve-hostnames is off).",
                primary.addr.host
            )));
        }
    }
    open_log(&loaded.config)?;
    Ok((loaded, saved))
}

fn serve(options: &Options, loaded: Loaded, saved: Saved) -> anyhow::Result<()> {
    let mut config = loaded.config;
    log::set_role(b'X');
    process::name_program("Sentinel");
    process::greet();
    log::warning("Configuration loaded");
    crate::program::start::clean_texts(options, &config);
    let supervisor = Supervisor::find(config.general.supervised);
    if config.general.daemonize && supervisor == Supervisor::None {
        process::daemonize().context("can't daemonize the process")?;
    }
    descriptors::fit_clients(&mut config, Process::Sentinel);
    let ended = serve_in_place(options, config, &loaded.users, saved);
    process::notify("STOPPING=1");
    process::remove_pid_file();
    if ended.is_ok() {
        log::warning("Sentinel is now ready to exit, bye bye...");
    }
    ended
}

fn serve_in_place(options: &Options, config: Config, lines: &[Kept], saved: Saved) -> anyhow::Result<()> {
    let users = crate::data::users::configured(&config, lines, users::terms(&config)).map_err(anyhow::Error::msg)?;
    let file = options.file.clone().context("a Sentinel needs a configuration file")?;
    let tls = crate::program::start::contexts(&config)?;
    let watch_for_copies = super::presence::check(&file, &config, tls.as_ref(), &saved)?;
    // Other Sentinels connect as we do, so announce the TLS port with `tls-replication`.
    let announced = if config.tls.replication && config.tls.port > 0 { config.tls.port } else { config.network.port };
    let mut listeners = Vec::new();
    for (port, is_encrypted, kind) in [(config.network.port, false, "tcp"), (config.tls.port, true, "tls")] {
        for name in config.network.bind.iter().filter(|_| port > 0) {
            let bound = bind_name(name, port, &config)
                .with_context(|| format!("Failed listening on port {port} ({kind}), aborting."))?;
            listeners.extend(bound.into_iter().map(|socket| Listener { socket, is_encrypted }));
        }
    }
    anyhow::ensure!(!listeners.is_empty(), "Configured to not listen anywhere, exiting.");
    process::write_pid_file(&config);
    let own_password = config.security.password.as_ref().map(|secret| Secret(secret.reveal().to_vec()));
    let started = Uptime::start();
    let seed = rand::random();
    let setup = Setup { port: announced, own_password, periods: Periods::default() };
    let machine = Sentinel::new(saved, setup, seed, now(started));
    log::notice(&format!("Running mode=sentinel, port={}.", config.network.port));
    log::warning(&format!("Sentinel ID is {}", machine.id()));
    watch_for_copies(machine.id())?;
    let run_id = RunId::random(&mut Rng::new(!seed)).to_string();
    let key: [u8; 32] = rand::random();
    crate::program::metrics::of_sentinel(&config, tls.as_ref(), key)?;
    (crate::executable::get().start_dashboard)(&config)?;
    let doors = Doors::new(users, &key, users::terms(&config));
    let context = Context { config, tls, doors, file, started, run_id, is_ending: false };
    let mut shell = Shell::new(machine, context, listeners).context("can't start the event loop")?;
    process::notify("STATUS=Ready to accept connections\nREADY=1");
    process::stop_for_upstart();
    shell.run().context("the event loop failed")
}
