//! `quorate password`: changes the password of a deployment that `quorate init` has set up, while clients go on.
//!
//! The new password is in a file before any node gets it. So after a failure at any step, the same command completes the change.

use std::fs;
use std::io::BufRead as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use quorate_access::{AsyncConnection, Login, password_in, passwords_in};
use quorate_stdx::file;
use quorate_topology::{Address, Fault};

use super::folder::{Access, create};
use super::{PASSWORD, Plan, random_word, upkeep};
use crate::text::shell_path;

/// The password that is about to come into force.
const NEXT: &str = "password.new";
/// The limit for an answer. A change waits a moment for nodes that are down.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Parser)]
#[command(
    name = "quorate password",
    about = "Change the password of a deployment. The old ones work until --end-old",
    after_help = "Examples:\n  quorate password shop              makes a new password, and writes it to shop/password\n  \
                  quorate password shop --end-old    when all applications have it"
)]
pub(crate) struct Options {
    /// Folder that quorate init has written.
    folder: PathBuf,
    /// Read the new password from standard input (default: a random one).
    #[arg(long)]
    stdin: bool,
    /// Make no new password, and end all but the one in the folder.
    #[arg(long, conflicts_with = "stdin")]
    end_old: bool,
    /// Port of the applications on the hosts.
    #[arg(long, default_value_t = 6379)]
    port: u16,
}

pub(crate) async fn run(options: Options) -> Result<u8> {
    let folder = &options.folder;
    let plan = Plan::read(&options.folder)?;
    let current = folder.join(PASSWORD);
    let next = folder.join(NEXT);
    let mut connection = connect(folder, &plan, options.port).await?;
    if options.end_old {
        ensure!(!next.exists(), "a change is not complete; run quorate password {} first", shell_path(folder));
        order(&mut connection, &["CONFIG", "SET", "requirepass", &plan.password]).await?;
        // CONFIG SET does nothing for a value that the directive has already.
        order(&mut connection, &["ACL", "SETUSER", "default", "resetpass", &format!(">{}", plan.password)]).await?;
        upkeep::set_password(folder, &plan.seeds, &plan.password)?;
        upkeep::update_for_clients(folder, &plan)?;
        println!("Only the password in {} works now.", current.display());
        println!("Open connections stay. A proxy closes its clients that have an old password.");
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
    upkeep::set_password(folder, &plan.seeds, &new)?;
    upkeep::update_for_clients(folder, &Plan { password: new, ..plan })?;
    fs::rename(&next, &current)
        .and_then(|()| file::sync_folder(folder))
        .with_context(|| format!("can't write {}", current.display()))?;
    println!(
        "The new password is in {}. The old ones work, too. When all applications have the new one, run:",
        current.display()
    );
    println!("\n  quorate password {} --end-old", shell_path(folder));
    println!(
        "\nBefore that, restart each running backup and link that has the password from a URL, an option or a variable."
    );
    let link = folder.join(super::standby::LINK);
    if link.exists() {
        println!("For the link to the other site, copy {} to its host first.", link.join(PASSWORD).display());
        println!("Give the other site the same password with --stdin.");
    }
    Ok(0)
}

fn from_stdin() -> Result<String> {
    let line = std::io::stdin().lock().lines().next().transpose().context("can't read standard input")?;
    let password = line.as_deref().unwrap_or_default().trim_start_matches('\u{feff}');
    ensure!(!password.trim().is_empty(), "standard input has no password");
    Ok(password.trim_end().to_owned())
}

/// Logs in at the first host that answers.
async fn connect(folder: &Path, plan: &Plan, port: u16) -> Result<AsyncConnection> {
    let cacert = plan.has_tls.then(|| folder.join("ca.crt"));
    let encryption = quorate_tls::Encryption { cacert, ..Default::default() };
    let passwords = passwords_in(&folder.join(PASSWORD))?;
    let tls = encryption.outgoing()?;
    let options = Login { passwords, tls, ..Login::default() };
    let mut faults = Vec::new();
    for host in &plan.seeds {
        match AsyncConnection::connect(&Address { host: host.name().into(), port }, &options).await {
            Ok(connection) => return Ok(connection.with_limit(CHANGE_TIMEOUT)),
            Err(fault @ Fault::Denied(_)) => faults.push(format!(
                "{}: {fault} (is {PASSWORD} in the folder the present one? See passwords.md)",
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
