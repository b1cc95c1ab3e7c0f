//! `quorate link`: keeps a standby at another site, or migrates from Redis or Valkey.
//!
//! One thread does the work of the site's role (`roles.rs`). Others talk to the other link (`peer.rs`), and take the operator's
//! orders (`orders.rs`). They meet in `state.rs`.

mod admission;
mod channel;
mod directory;
mod disk;
mod fence;
pub mod forecast;
mod gates;
mod late_catalog;
mod message;
mod orders;
mod peer;
mod readiness;
mod registry;
mod replaced;
mod roles;
mod serve;
mod set_aside;
mod state;
mod verify;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use clap::{CommandFactory as _, Parser};
use quorate_access::{TARGET_HELP, Target};
use quorate_journal::readiness::Findings;
use quorate_stdx::codec::Wire as _;
use quorate_tls::Encryption;
use quorate_topology::Address;
use serde_json::json;

use self::channel::Security;
use self::message::{Order, Report};
pub(crate) use self::state::STATE_FILE;
use crate::connection::ServerOptions;
use crate::player::catalog::KeptUsers;
use crate::units::{self, shown_size, shown_time};

const EXAMPLES: &str = "Both links, and all commands, need the same secret in QUORATE_LINK_SECRET.
A directory from quorate init --standby-of, such as west or west/link, stands for HOST:PORT, the secret and all options.
The link of a migration makes its own secret, and its --dir stands for HOST:PORT and that secret: quorate link status link.

Examples:
  quorate link serve east-1:6379 --dir link --peer west:7400
  quorate link serve west-1:6379 --dir link --peer east:7400 --standby
  quorate link switch --to west:7400
  quorate link serve new-1:6379 --dir link --from redis-1:6379";

/// Keep a standby at another site, or migrate from Redis or Valkey
#[derive(Parser)]
#[command(name = "quorate link", after_help = EXAMPLES, args_override_self = true)]
enum Line {
    /// Run the link of one site
    #[command(after_help = "Examples:\n  quorate link serve east-1:6379 --dir link --peer west:7400")]
    Serve(Box<Serve>),
    /// Show the role and the lag; exit with 1 for a problem, but not for a mere blocker of a switch
    #[command(after_help = "Examples:\n  quorate link status west:7400")]
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        link: Remote,
    },
    /// Let the standby take the writes, without loss; the source becomes the standby
    #[command(after_help = "Examples:\n  quorate link switch --to west:7400")]
    Switch(Switch),
    /// Let this site take writes, because the other one is lost
    #[command(after_help = "Examples:\n  quorate link promote west:7400")]
    Promote {
        /// Don't ask.
        #[arg(long)]
        yes: bool,
        /// Apply all that has arrived, even if that is no consistent state.
        #[arg(long)]
        partial: bool,
        #[command(flatten)]
        link: Remote,
    },
    /// Make a fenced site the standby, or let a standby go on after a break; its data are saved, and replaced by a new copy
    #[command(after_help = "Examples:\n  quorate link rejoin east:7400")]
    Rejoin {
        /// Don't ask.
        #[arg(long)]
        yes: bool,
        /// Don't save the keys of this site first.
        #[arg(long)]
        discard: bool,
        #[command(flatten)]
        link: Remote,
    },
    /// Compare the keys, functions and users of both sides while they run
    #[command(after_help = "Examples:\n  quorate link verify west:7400")]
    Verify {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        link: Remote,
    },
    /// Stop this link for good
    #[command(after_help = "Examples:\n  quorate link end west:7400")]
    End {
        /// Let a standby accept writes afterwards, as a deployment of its own.
        #[arg(long)]
        open: bool,
        #[command(flatten)]
        link: Remote,
    },
}

#[derive(clap::Args)]
struct Remote {
    /// The directory of a site or of its link, or the address at which the link listens.
    #[arg(value_name = "HOST:PORT", value_parser = units::address)]
    address: Address,
    #[command(flatten)]
    channel: ChannelOptions,
}

#[derive(clap::Args)]
struct ChannelOptions {
    /// File with the secret, in place of QUORATE_LINK_SECRET.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// From the directory of a link: the servers on whose hosts it may run.
    #[arg(long, hide = true, value_delimiter = ',')]
    beside: Vec<String>,
    #[command(flatten)]
    encryption: Encryption,
}

#[derive(clap::Args)]
struct Switch {
    /// Either link. The sites exchange their roles, so a second run switches back.
    #[arg(value_name = "HOST:PORT", value_parser = units::address, required_unless_present = "to")]
    address: Option<Address>,
    /// The link of the site that must take the writes. A second run changes nothing.
    #[arg(long, value_name = "HOST:PORT", value_parser = units::address, conflicts_with = "address")]
    to: Option<Address>,
    /// With --to: switch although the check of readiness finds a blocker.
    #[arg(long, conflicts_with = "address")]
    force: bool,
    #[command(flatten)]
    channel: ChannelOptions,
}

#[derive(clap::Args)]
struct Serve {
    #[arg(value_name = "TARGET", help = TARGET_HELP)]
    servers: Target,
    /// Directory for the journal, and for writes that are set aside.
    #[arg(long, value_name = "DIRECTORY")]
    dir: PathBuf,
    /// The link of the other site.
    #[arg(long, value_name = "HOST:PORT", value_parser = units::address, required_unless_present = "from")]
    peer: Option<Address>,
    /// From the directory of a link: the other link may run on any host of its site.
    #[arg(long, hide = true)]
    peer_may_move: bool,
    /// Begin as the standby, which must be empty. Later starts take the role from the servers.
    #[arg(long)]
    standby: bool,
    /// Listen here for the other link and for commands.
    #[arg(long, value_name = "HOST:PORT", default_value = "0.0.0.0:7400", value_parser = units::address)]
    listen: Address,
    /// Pause recording while this much waits for the standby, or when the disk gets short.
    #[arg(long, value_name = "SIZE", default_value = "10gb", value_parser = units::spool_size)]
    max_journal: u64,
    /// Follow a source that has lost its data, without waiting for quorate link rejoin. Give it to both links.
    #[arg(long)]
    source_is_cache: bool,
    /// File with the secret, in place of QUORATE_LINK_SECRET.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// File with the password of this site's servers, in place of QUORATE_AUTH.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// PEM file with this link's certificate. With it, the link uses only TLS.
    #[arg(long, value_name = "FILE", requires_all = ["link_key", "link_cacert"])]
    link_cert: Option<String>,
    /// PEM file with the private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "link_cert")]
    link_key: Option<String>,
    /// PEM file with the CA certificate of the other link.
    #[arg(long, value_name = "FILE", requires = "link_cert")]
    link_cacert: Option<String>,
    #[command(flatten)]
    users: KeptUsers,
    #[command(flatten)]
    access: ServerOptions,
    #[command(flatten)]
    migration: Migration,
}

#[derive(clap::Args)]
#[command(next_help_heading = "Migration")]
struct Migration {
    /// Follow this server, Sentinel or cluster in place of another link. Passwords: QUORATE_FROM_AUTH, QUORATE_FROM_SENTINEL_AUTH.
    #[arg(long, value_name = "TARGET", conflicts_with = "peer")]
    from: Option<Target>,
    /// As --user, for the source.
    #[arg(long, value_name = "NAME", requires = "from")]
    from_user: Option<String>,
    /// As --master-name, for the source.
    #[arg(long, value_name = "NAME", requires = "from")]
    from_master_name: Option<String>,
    /// As --tls, for the source.
    #[arg(long, requires = "from")]
    from_tls: bool,
    /// As --cacert, for the source.
    #[arg(long, value_name = "FILE", requires = "from")]
    from_cacert: Option<PathBuf>,
    /// As --cert, for the source.
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// As --key, for the source.
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
}

pub fn command() -> clap::Command {
    Line::command()
}

pub fn run(words: &[OsString]) -> ExitCode {
    let words = match directory::expand(words) {
        Ok(words) => words,
        Err(error) => {
            eprintln!("quorate link: {error:#}");
            return ExitCode::FAILURE;
        }
    };
    crate::process::run("quorate link", &words, |line| match line {
        Line::Serve(options) => serve::run(*options),
        Line::Status { json, link } => status(&link, json),
        Line::Switch(Switch { address, to, force, channel }) => {
            let order = if to.is_some() { Order::SwitchHere { is_forced: force } } else { Order::Switch };
            Remote { address: to.or(address).context("name a link")?, channel }.tell(order)
        }
        Line::Promote { yes, partial, link } => {
            gates::before_promotion(&link)?.pass("Promote this site?", yes)?;
            link.tell(Order::Promote { partial })
        }
        Line::Rejoin { yes, discard, link } => {
            let Some(gate) = gates::before_rejoin(&link, discard)? else {
                println!("This site is the standby already, and has no problem.");
                return Ok(());
            };
            gate.pass("Replace the data of this site?", yes)?;
            link.tell(if discard { Order::RejoinUnsaved } else { Order::Rejoin })
        }
        Line::Verify { json: true, link } => verify_as_json(&link),
        Line::Verify { json: false, link } => link.tell(Order::Verify),
        Line::End { open, link } => link.tell(Order::End { open }),
    })
}

impl Remote {
    fn ask(&self, order: Order) -> Result<Vec<u8>> {
        let incoming = None;
        let security =
            Security::new(self.channel.secret_file.as_deref(), self.channel.encryption.outgoing()?, incoming)?;
        security.dial(&self.address, &self.channel.beside)?.order(order)
    }

    fn tell(&self, order: Order) -> Result<()> {
        let reply = self.ask(order)?;
        println!("{}", String::from_utf8_lossy(&reply));
        Ok(())
    }

    fn report(&self) -> Result<Report> {
        Report::decode(&self.ask(Order::Status)?).context("the link runs another release")
    }
}

fn status(link: &Remote, as_json: bool) -> Result<()> {
    let report = &link.report()?;
    let Report { site, other_side, whole_at, lag_ms, copied_shards, journal_bytes, problem } = report;
    // With a problem, the check would only wait for a side that doesn't answer. A link of version 0.2.0 has none.
    let reply = if problem.is_none() { link.ask(Order::Readiness).ok() } else { None };
    let findings = reply.and_then(|reply| Findings::decode(&reply));
    let is_ready = findings.as_ref().is_some_and(|findings| findings.blockers.is_empty());
    let findings = findings.unwrap_or_default();
    let role = site.role.name();
    let term = site.term;
    if as_json {
        let json = json!({
            "role": role, "term": term, "other": other_side, "lag_ms": lag_ms, "time_ms": whole_at.map(|time| time.0),
            "copies": copied_shards, "journal_bytes": journal_bytes, "problem": problem,
            "ready": is_ready, "blockers": findings.blockers, "notes": findings.notes,
        });
        println!("{json}");
    } else {
        println!("role     {role}, in term {term}\nother    {other_side}");
        if let Some(lag) = *lag_ms
            && let Some(time) = *whole_at
        {
            println!("lag      {:.2} s: the standby has all writes before {}", lag as f64 / 1000.0, shown_time(time));
        }
        println!("journal  {} on disk", shown_size(*journal_bytes));
        println!("copies   {copied_shards} (full copies of a shard since this link has started)");
        println!("ready    {}{}", if is_ready { "yes" } else { "no" }, readiness::lines(&findings));
    }
    match problem {
        Some(problem) => bail!("{problem}"),
        None => Ok(()),
    }
}

fn verify_as_json(link: &Remote) -> Result<()> {
    let result = link.ask(Order::Verify);
    let report = match &result {
        Ok(reply) => String::from_utf8_lossy(reply).into_owned(),
        Err(error) => format!("{error:#}"),
    };
    println!("{}", json!({ "verified": result.is_ok(), "report": Vec::from_iter(report.lines().map(str::trim)) }));
    result.map(drop)
}
