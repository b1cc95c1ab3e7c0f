//! `balance` shows and limits the automatic balance of a cluster (`cluster-balance yes`), and `leave` lets it empty a node. Only
//! Quorate nodes have it.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use quorate_access::discovery::read_cluster;
use quorate_access::{Connection, Login};
use quorate_client::Reply;
use quorate_cluster::ChangeKind;
use quorate_topology::Member;
use serde::Serialize;

use crate::Options;
use crate::node::{address, label, place};

const COPIES_OF_PROFILE: usize = 3;
/// Delay between two questions whether a node may stop.
const DEPARTURE_POLL: Duration = Duration::from_millis(200);

/// Delay between two looks at the progress of a departure.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A kind of change, as on the command line.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Moves of slots.
    Slots,
    /// New primaries for replicas and empty nodes, and promotions.
    Replicas,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LimitOptions {
    /// Begin no change for this time; without a value, until --resume. A bare number means seconds.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, value_parser = quorate_grammar::duration_or_seconds, conflicts_with = "resume")]
    pause: Option<Option<Duration>>,
    /// End a pause.
    #[arg(long)]
    resume: bool,
    /// Forbid a kind of change.
    #[arg(long, value_enum, value_name = "KIND", value_delimiter = ',')]
    forbid: Vec<Kind>,
    /// Allow a kind of change again.
    #[arg(long, value_enum, value_name = "KIND", value_delimiter = ',')]
    allow: Vec<Kind>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LeaveOptions {
    /// Keep the node after all.
    #[arg(long)]
    pub(crate) cancel: bool,
    /// Time after which to give up; the node still leaves. A bare number means seconds.
    #[arg(long, value_name = "DURATION", default_value = "600", value_parser = quorate_grammar::duration_or_seconds)]
    timeout: Duration,
}

impl Kind {
    fn word(self) -> &'static str {
        match self {
            Kind::Slots => ChangeKind::Slots.word(),
            Kind::Replicas => ChangeKind::Replicas.word(),
        }
    }
}

impl LimitOptions {
    /// The requests that set the limits.
    fn requests(&self) -> Vec<String> {
        let words = |kinds: &[Kind]| kinds.iter().map(|kind| kind.word()).collect::<Vec<_>>().join(" ");
        let pause = self.pause.map(|time| match time {
            Some(time) => format!("PAUSE {}", time.as_millis().div_ceil(1000)),
            None => "PAUSE".to_owned(),
        });
        let resume = self.resume.then(|| "RESUME".to_owned());
        let forbid = (!self.forbid.is_empty()).then(|| format!("FORBID {}", words(&self.forbid)));
        let allow = (!self.allow.is_empty()).then(|| format!("ALLOW {}", words(&self.allow)));
        let orders = [pause, resume, forbid, allow].into_iter().flatten();
        orders.map(|order| format!("CLUSTER SETBALANCE {order}")).collect()
    }
}

/// The reply of CLUSTER BALANCE, and the output of `--json`. Scripts read it, so its keys must stay.
#[derive(Debug, PartialEq, Serialize)]
struct Balance {
    state: String,
    /// ID of the coordinator; empty if there is none.
    coordinator: String,
    departure: String,
    change: String,
    /// Unix milliseconds; 0 if there is no pause.
    paused_until: i64,
    forbidden: Vec<String>,
    plan: Vec<String>,
    lacks: Vec<String>,
}

impl Balance {
    fn ask(node: &mut Connection) -> Result<Balance> {
        Balance::read(&node.call(&["CLUSTER", "BALANCE"])?)
            .with_context(|| format!("{} answers CLUSTER BALANCE in an unknown form", node.address))
    }

    fn read(reply: &Reply) -> Option<Balance> {
        let text = |name| reply.field(name).map(Reply::text);
        let list = |name| match reply.field(name)? {
            Reply::Array(items) => Some(items.iter().map(Reply::text).collect()),
            _ => None,
        };
        Some(Balance {
            state: text("state")?,
            coordinator: text("coordinator")?,
            departure: text("departure")?,
            change: text("change")?,
            paused_until: text("paused-until")?.parse().ok()?,
            forbidden: list("forbidden")?,
            plan: list("plan")?,
            lacks: list("lacks")?,
        })
    }

    /// The text for people. Addresses replace the IDs of nodes.
    fn describe(&self, known: &[Member]) -> String {
        let mut lines = vec![match (&*self.state, &*self.coordinator) {
            ("off", _) => "The balancer is off. Set cluster-balance to yes at all nodes.".to_owned(),
            ("no-coordinator", _) => "No node coordinates the balance yet.".to_owned(),
            ("coordinated", coordinator) => format!("{coordinator} coordinates the balance."),
            (state, coordinator) => format!("{coordinator} coordinates the balance, which is {state}."),
        }];
        if self.paused_until > 0 {
            lines.push("It is paused: no change begins.".to_owned());
        }
        let forbidden = self.forbidden.iter().map(|kind| format!("Forbidden: {kind}"));
        let change = Some(&self.change).filter(|change| !change.is_empty()).map(|change| format!("Now: {change}"));
        let plan = self.plan.iter().map(|change| format!("Next: {change}"));
        let lacks = self.lacks.iter().map(|lack| format!("Lacks: {lack}"));
        lines.extend(forbidden.chain(change).chain(plan).chain(lacks));
        known.iter().fold(lines.join("\n"), |text, node| match place(node) {
            Some(place) => text.replace(&node.id, &label(place, node.hostname.as_deref())),
            None => text,
        })
    }
}

/// The balancer as the coordinator of `node` sees it, and the nodes that `node` knows.
fn ask_coordinator(node: &mut Connection, login: &Login) -> Result<(Balance, Vec<Member>)> {
    let mut balance = Balance::ask(node)?;
    let known = read_cluster(node)?.members;
    let coordinator = known.iter().find(|other| other.id == balance.coordinator);
    if let Some(place) = coordinator.and_then(place)
        && balance.state == "coordinated"
    {
        balance = Balance::ask(&mut Connection::open_patient(address(&place)?, login)?)?;
    }
    Ok((balance, known))
}

/// How far the departure of a node is, and what it waits for, in one line.
fn progress(node: &mut Connection, login: &Login) -> Result<String> {
    let (balance, known) = ask_coordinator(node, login)?;
    let slots = known.iter().find(|line| line.is_myself()).map_or(0, Member::slot_count);
    let text = Balance { plan: Vec::new(), ..balance }.describe(&known);
    let sentences = Vec::from_iter(text.lines().map(|line| line.trim_end_matches('.')));
    Ok(format!("{slots} slots left. {}", sentences.join(". ")))
}

/// Sets limits, and shows the balancer as the coordinator sees it.
///
/// # Errors
/// A node doesn't answer, or refuses.
pub(crate) fn run(entry: SocketAddr, how: &LimitOptions, login: &Login, options: &Options) -> Result<()> {
    let mut node = Connection::open_patient(entry, login)?;
    for request in how.requests() {
        match options.dry_run {
            true => options.announce(format!(">>> {request}")),
            false => _ = node.say(&request)?,
        }
    }
    let (mut balance, known) = ask_coordinator(&mut node, login)?;
    if !how.requests().is_empty() {
        // The coordinator may not have heard of the new limits yet.
        let Balance { paused_until, forbidden, .. } = Balance::ask(&mut node)?;
        balance = Balance { paused_until, forbidden, ..balance };
        if paused_until == 0 && balance.state == "paused" {
            "waiting".clone_into(&mut balance.state);
        }
    }
    match options.json {
        true => options.print_json(&balance)?,
        false => println!("{}", balance.describe(&known)),
    }
    Ok(())
}

/// Announces that a node leaves, and waits until it may stop. `login_words` are the options that an advised command needs.
///
/// # Errors
/// The node doesn't answer, the balancer is off, or others still need the node when the time is over.
pub(crate) fn leave(
    entry: SocketAddr,
    how: &LeaveOptions,
    login: &Login,
    login_words: &[String],
    options: &Options,
) -> Result<()> {
    let mut node = Connection::open_patient(entry, login)?;
    let request = if how.cancel { "CLUSTER LEAVE CANCEL" } else { "CLUSTER LEAVE" };
    let has_profile = node.info("INFO cluster")?.flag("cluster_profile");
    let node_count = node.info("CLUSTER INFO")?.parsed::<usize>("cluster_known_nodes");
    if !how.cancel && has_profile && node_count.is_some_and(|count| count <= COPIES_OF_PROFILE) {
        eprintln!(
            "The profile keeps {COPIES_OF_PROFILE} copies, so {entry} can leave only after you have added a host"
        );
    }
    if options.dry_run {
        options.announce(format!(">>> {request}"));
        return Ok(());
    }
    node.say(request)?;
    if how.cancel {
        println!("[OK] {entry} stays.");
        return Ok(());
    }
    let begun = Instant::now();
    let mut looked = Instant::now();
    let mut said = String::new();
    while Balance::ask(&mut node)?.departure != "ready" {
        let is_over = begun.elapsed() >= how.timeout;
        if is_over || looked.elapsed() >= PROGRESS_INTERVAL {
            looked = Instant::now();
            // The coordinator may be changing. The node leaves all the same.
            let news = progress(&mut node, login).unwrap_or_else(|error| format!("{error:#}"));
            if news != said {
                eprintln!("after {} s: {news}", begun.elapsed().as_secs());
            }
            said = news;
        }
        if is_over {
            bail!(
                "{entry} is still needed after {} s; {} shows the reason, and the option --cancel keeps the node",
                how.timeout.as_secs(),
                balance_command(entry, login_words)
            );
        }
        sleep(DEPARTURE_POLL);
    }
    println!("[OK] {entry} may stop. No other node needs it.");
    Ok(())
}

fn balance_command(entry: SocketAddr, login_words: &[String]) -> String {
    let address = entry.to_string();
    let words = Vec::from_iter(login_words.iter().chain([&address]).map(|word| quorate_advice::shell_word(word)));
    format!("quorate cluster balance {}", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_command_has_the_login() {
        let command = balance_command(([127, 0, 0, 3], 6380).into(), &["--login".into(), "my shop".into()]);
        assert_eq!(command, "quorate cluster balance --login 'my shop' 127.0.0.3:6380");
    }

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(text.into())
    }

    #[test]
    fn the_reply_is_read_in_both_protocols_and_shows_addresses() {
        let id = "07c37dfeb235213a872192d90877d0cd55635b91";
        let fields = [
            ("state", bulk("changing")),
            ("coordinator", bulk(id)),
            ("departure", bulk("no")),
            ("change", bulk(&format!("{id} gives slots to x"))),
            ("paused-until", Reply::Int(7)),
            ("forbidden", Reply::Array(vec![bulk("replicas")])),
            ("plan", Reply::Array(vec![bulk("more")])),
            ("lacks", Reply::Array(Vec::new())),
        ];
        let flat = fields.iter().flat_map(|(name, value)| [bulk(name), value.clone()]).collect();
        let pairs = fields.iter().map(|(name, value)| (bulk(name), value.clone())).collect();
        let old = Balance::read(&Reply::Array(flat)).unwrap();
        let new = Balance::read(&Reply::Map(pairs)).unwrap();
        assert_eq!(old, new);
        assert_eq!(Balance::read(&Reply::Array(Vec::new())), None);
        let line = format!("{id} 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-16383");
        let shown = old.describe(&quorate_topology::Cluster::read(&bulk(&line), &Reply::Null).members);
        let expected = "10.0.0.1:7000 coordinates the balance, which is changing.\nIt is paused: no change begins.\n\
            Forbidden: replicas\nNow: 10.0.0.1:7000 gives slots to x\nNext: more";
        assert_eq!(shown, expected);
    }

    #[test]
    fn each_option_is_one_request() {
        let limits = LimitOptions {
            pause: Some(Some(Duration::from_secs(60))),
            resume: false,
            forbid: vec![Kind::Slots, Kind::Replicas],
            allow: Vec::new(),
        };
        assert_eq!(limits.requests(), ["CLUSTER SETBALANCE PAUSE 60", "CLUSTER SETBALANCE FORBID slots replicas"]);
    }
}
