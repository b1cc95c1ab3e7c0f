//! `quorate password`: changes the password of a deployment that `quorate init` has set up, while clients go on.
//!
//! The new password is in a file before any node gets it. So after a failure at any step, the same command completes the change.

use std::fs;
use std::io::BufRead as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures_util::future::join_all;
use quorate_access::{APPLICATION, AsyncConnection, Login, PLAIN_PORT, password_in, passwords_in};
use quorate_stdx::file;
use quorate_topology::{Address, Fault, Info, Proxy};

use super::directory::{Access, create};
use super::{PASSWORD, Plan, random_word, upkeep};
use crate::text::{plain, shell_path};

/// The password that is about to come into force.
const NEXT: &str = "password.new";
/// The limit for an answer. A change waits a moment for nodes that are down.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// A proxy that reads this very directory has told the hosts of its new password after this time.
const PROXY_REPORT_TIME: Duration = Duration::from_secs(2);

#[derive(clap::Parser)]
#[command(
    name = "quorate password",
    about = "Change the password of a deployment. The old ones work until --end-old",
    after_help = "Examples:\n  quorate password shop              makes a new password, and writes it to shop/password\n  \
                  quorate password shop --end-old    when all applications have it"
)]
pub(crate) struct Options {
    /// Directory that quorate init has written.
    directory: PathBuf,
    /// Read the new password from standard input (default: a random one).
    #[arg(long)]
    stdin: bool,
    /// Make no new password, and end all but the one in the directory.
    #[arg(long, conflicts_with = "stdin")]
    end_old: bool,
    /// Port of the applications on the hosts. That of quorate init --port replaces the default.
    #[arg(long, default_value_t = PLAIN_PORT)]
    port: u16,
}

pub(crate) async fn run(options: Options) -> Result<u8> {
    let directory = &options.directory;
    let plan = Plan::read(&options.directory)?;
    let current = directory.join(PASSWORD);
    let next = directory.join(NEXT);
    let port = if options.port == PLAIN_PORT { plan.ports.client } else { options.port };
    let mut connection = connect(directory, &plan, port).await?;
    if options.end_old {
        ensure!(!next.exists(), "a change is not complete; run quorate password {} first", shell_path(directory));
        order(&mut connection, &["CONFIG", "SET", "requirepass", &plan.password]).await?;
        // CONFIG SET does nothing for a value that the directive has already.
        order(&mut connection, &["ACL", "SETUSER", "default", "resetpass", &format!(">{}", plan.password)]).await?;
        upkeep::set_password(directory, &plan.seeds, &plan.password)?;
        upkeep::update_for_clients(directory, &plan)?;
        println!("Only the password in {} works now.", current.display());
        println!("Open connections stay. A proxy closes its clients that have an old password.");
        let heading =
            "These proxies have logged in with a password that has ended, and may not reach a host that restarts:";
        name_stranded_proxies(directory, &plan, port, heading).await;
        return Ok(0);
    }
    let wanted = options.stdin.then(from_stdin).transpose()?;
    if !next.exists() {
        create(&next, &format!("{}\n", wanted.clone().unwrap_or_else(random_word)), Access::Owner)?;
    }
    let new = password_in(&next)?;
    ensure!(
        wanted.is_none_or(|wanted| wanted == new),
        "a change to another password is not complete; finish it without --stdin"
    );
    order(&mut connection, &["ACL", "SETUSER", "default", &format!(">{new}")]).await?;
    upkeep::set_password(directory, &plan.seeds, &new)?;
    upkeep::update_for_clients(directory, &Plan { password: new, ..plan.clone() })?;
    fs::rename(&next, &current)
        .and_then(|()| file::sync_directory(directory))
        .with_context(|| format!("can't write {}", current.display()))?;
    println!(
        "The new password is in {}. The old ones work, too. When all applications have the new one, run:",
        current.display()
    );
    println!("\n  quorate password {} --end-old", shell_path(directory));
    println!(
        "\nBefore that, restart each running backup and link that has the password from a URL, an option or a variable."
    );
    name_stranded_proxies(directory, &plan, port, "These proxies would be stranded by --end-old:").await;
    let link = directory.join(super::standby::LINK);
    if link.exists() {
        println!("For the link to the other site, copy {} to its host first.", link.join(PASSWORD).display());
        println!("Give the other site the same password with --stdin.");
    }
    Ok(0)
}

/// Prints the running proxies that have neither a password of their own nor the newest one.
async fn name_stranded_proxies(directory: &Path, plan: &Plan, port: u16, heading: &str) {
    let mut stranded = stranded_proxies(directory, plan, port).await;
    if !stranded.is_empty() {
        tokio::time::sleep(PROXY_REPORT_TIME).await;
        stranded = stranded_proxies(directory, plan, port).await;
    }
    if stranded.is_empty() {
        return;
    }
    println!("\n{heading}\n");
    for proxy in &stranded {
        println!("  {} ({}, Quorate {})", plain(&proxy.name()), plain(&proxy.ip), plain(&proxy.version));
    }
    println!(
        "\nCopy {} to their machines again. Restart those that read no directory, with the new password.",
        shell_path(&directory.join(APPLICATION))
    );
}

/// Each proxy has a link to each host, so a host that doesn't answer hides none.
async fn stranded_proxies(directory: &Path, plan: &Plan, port: u16) -> Vec<Proxy> {
    let Ok(login) = login(directory, plan) else { return Vec::new() };
    let addresses = plan.seeds.iter().map(|host| Address { host: host.name().into(), port });
    let lists = join_all(addresses.map(|address| proxies_at(address, &login))).await;
    Proxy::merge(lists.iter().flatten()).into_iter().filter(Proxy::needs_new_password).collect()
}

async fn proxies_at(address: Address, login: &Login) -> Option<Vec<Proxy>> {
    let mut connection = AsyncConnection::connect(&address, login).await.ok()?;
    let reply = connection.call(&["INFO", "gateway"]).await.ok()?;
    Some(Proxy::list(&Info::read(&reply)))
}

fn from_stdin() -> Result<String> {
    let line = std::io::stdin().lock().lines().next().transpose().context("can't read standard input")?;
    let password = line.as_deref().unwrap_or_default().trim_start_matches('\u{feff}');
    ensure!(!password.trim().is_empty(), "standard input has no password");
    Ok(password.trim_end().to_owned())
}

fn login(directory: &Path, plan: &Plan) -> Result<Login> {
    let cacert = plan.has_tls.then(|| directory.join("ca.crt"));
    let encryption = quorate_tls::Encryption { cacert, ..Default::default() };
    let passwords = passwords_in(&directory.join(PASSWORD))?;
    let tls = encryption.outgoing()?;
    Ok(Login { passwords, tls, ..Login::default() })
}

/// Logs in at the first host that answers.
async fn connect(directory: &Path, plan: &Plan, port: u16) -> Result<AsyncConnection> {
    let options = login(directory, plan)?;
    let mut faults = Vec::new();
    for host in &plan.seeds {
        match AsyncConnection::connect(&Address { host: host.name().into(), port }, &options).await {
            Ok(connection) => return Ok(connection.with_limit(CHANGE_TIMEOUT)),
            Err(fault @ Fault::Denied(_)) => faults.push(format!(
                "{}: {fault} (is {PASSWORD} in the directory the present one? See passwords.md)",
                host.name()
            )),
            Err(fault) => faults.push(format!("{}: {fault}", host.name())),
        }
    }
    bail!("no host can be used at port {port}, so nothing has changed. {}", faults.join("; "))
}

async fn order(connection: &mut AsyncConnection, words: &[&str]) -> Result<()> {
    let reply =
        connection.call(words).await.map_err(|fault| anyhow!("the host has failed: {fault}. Run this again"))?;
    reply.error().map_or(Ok(()), |error| bail!("{error}. Check quorate status, and run this again"))
}
