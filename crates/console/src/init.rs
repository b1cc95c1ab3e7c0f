//! `quorate init`: writes a directory for each host of a deployment, with its configuration, certificates and secrets.
//!
//! Each new directory is written under another name first, so a failure leaves nothing behind. `upkeep.rs` keeps them current.

mod application;
mod audit;
mod certificates;
mod copies;
pub(crate) mod departure;
mod directives;
mod directory;
mod haproxy;
mod host;
mod log_end;
pub(crate) mod password;
mod plan;
mod ports;
mod snapshot;
mod standby;
mod upkeep;
mod users;
mod zones;

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use quorate_access::APPLICATION;

use self::certificates::{Authority, Identity};
use self::directives::{Directive, Metrics};
use self::directory::{Access, NewDirectory, read};
use self::host::{Host, List};
use self::plan::Plan;
use self::ports::Ports;
use self::zones::{Placed, Zones};
use crate::text::{random_word, shell_path};

/// It is no default, because an existing store keeps its order, and its hosts may be of an earlier release.
const ORDER_OF_NEW_STORES: &str = "plain-pipeline-order causal";
/// The copies of a shard in a profile.
pub(crate) const FEWEST_HOSTS: usize = 3;
pub(crate) const PLAN: &str = "init.json";
const CONFIG: &str = "quorate.conf";
const HOSTS: &str = "hosts";
const PASSWORD: &str = "password";

#[derive(clap::Parser)]
#[command(
    name = "quorate init",
    about = "Write the configuration, certificates and secrets for each host of a deployment",
    override_usage = "quorate init [OPTIONS] <DIRECTORY> --hosts <HOST>...\n       \
                      quorate init [OPTIONS] <DIRECTORY> --add <HOST>...\n       \
                      quorate init <DIRECTORY> --remove <HOST>...\n       \
                      quorate init <DIRECTORY> --renew\n       \
                      quorate init <DIRECTORY> [--metrics <ADDRESS>] [--set <DIRECTIVE>]...",
    group = clap::ArgGroup::new("task").args(["hosts", "add", "remove", "renew"]),
    group = clap::ArgGroup::new("work").required(true).multiple(true).args(["hosts", "add", "remove", "renew", "metrics", "set"]),
    after_help = "Examples:\n  quorate init shop --hosts db1=a db2=b db3=c     writes shop/db1 to shop/db3, for the zones a, b and c\n  \
                  quorate init shop --add db4=a db5=b db6=c       three more hosts make a second shard\n  \
                  quorate init shop --metrics ::                  lets other machines read the metrics\n  \
                  quorate init shop --remove db2                  db2 is gone for good\n  \
                  quorate init shop --renew                       new certificates for all hosts\n  \
                  quorate init shop --hosts db1,db2,db3 --port 6479 --set 'memory-limit 4gb'\n  \
                  quorate init shop --hosts db1 db2 db3 --from dump.rdb\n  \
                  quorate init staging --hosts st1 st2 st3 --from copy-of-db1"
)]
pub(crate) struct Options {
    /// Directory for the deployment. Keep it: it has the key that signs further certificates.
    directory: PathBuf,
    /// Names or IP addresses of at least three hosts, with commas or spaces. Give each its zone, as HOST=ZONE.
    #[arg(long, value_name = "HOST", num_args = 1.., value_parser = parse_placed)]
    hosts: Vec<List<Placed>>,
    /// Write the directories of further hosts, each as HOST=ZONE. They get the ports and directives of the others.
    #[arg(long, value_name = "HOST", num_args = 1.., value_parser = parse_placed)]
    add: Vec<List<Placed>>,
    /// Take hosts that are gone out of the directory. For a host that still runs, use quorate cluster leave DIRECTORY/HOST.
    #[arg(long, value_name = "HOST", num_args = 1.., value_parser = parse_hosts)]
    remove: Vec<List<Host>>,
    /// Write new certificates for all hosts that are not gone.
    #[arg(long)]
    renew: bool,
    /// A store keeps each write on disk. A cache keeps its keys only in memory, and evicts them.
    #[arg(long, default_value = "store", value_parser = ["store", "cache"], requires = "hosts")]
    profile: String,
    /// A further name in each certificate, such as that of a load balancer.
    #[arg(long, value_name = "HOST", value_parser = parse_hosts, conflicts_with_all = ["add", "remove", "renew"])]
    alias: Vec<List<Host>>,
    /// The client port (default: 6379). All other ports move by the same amount.
    #[arg(long, value_parser = port_up_to(ports::CLIENT_MAX), conflicts_with_all = ["add", "remove", "renew"])]
    port: Option<u16>,
    /// The data port (default: the client port plus 1). The cluster bus is 10000 above it.
    #[arg(long, value_name = "PORT", value_parser = port_up_to(ports::DATA_MAX), conflicts_with_all = ["add", "remove", "renew"])]
    data_port: Option<u16>,
    /// Serve metrics at this IP address, port, or both. :: is all addresses (default: 127.0.0.1:9121).
    #[arg(long, value_name = "ADDRESS", value_parser = Metrics::parse, conflicts_with_all = ["add", "remove", "renew"])]
    metrics: Option<Metrics>,
    /// A further directive for all present and later hosts, such as 'memory-limit 4gb'. May be repeated.
    #[arg(long, value_name = "DIRECTIVE", value_parser = Directive::parse, conflicts_with_all = ["add", "remove", "renew"])]
    set: Vec<Directive>,
    /// The name of the primary for which Sentinel clients ask (default: mymaster).
    #[arg(long, value_name = "NAME", value_parser = parse_sentinel_name, conflicts_with_all = ["add", "remove", "renew", "standby_of"])]
    sentinel_name: Option<String>,
    /// Use your own certificates from this directory: ca.crt, and HOST.crt and HOST.key for each host.
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["remove", "renew"])]
    certificates: Option<PathBuf>,
    /// Encrypt nothing.
    #[arg(long, conflicts_with_all = ["add", "remove", "renew", "certificates", "alias"])]
    no_tls: bool,
    /// Write a standby of the deployment in this directory, with its profile, CA and password, and a link for each site.
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["add", "remove", "renew", "no_tls", "profile"])]
    standby_of: Option<PathBuf>,
    /// Begin with the data in a dump.rdb, or in these copies of servers' directories, at least one for each shard. They are only read.
    #[arg(long, value_name = "DIRECTORY", num_args = 1.., conflicts_with_all = ["add", "remove", "renew", "standby_of", "profile"])]
    from: Vec<PathBuf>,
}

/// The source of the hosts' certificates.
enum Certificates {
    None,
    Ours(Box<Authority>),
    InDirectory(PathBuf),
}

pub(crate) async fn run(options: Options) -> Result<u8> {
    let text = match &options {
        Options { renew: true, .. } => renew(&options.directory)?,
        Options { remove, .. } if !remove.is_empty() => departure::remove(&options.directory, &List::join(remove))?,
        Options { add: hosts, .. } if !hosts.is_empty() => add(&options)?,
        Options { hosts, .. } if !hosts.is_empty() => create(&options)?,
        _ => change(&options)?,
    };
    print!("{text}");
    Ok(0)
}

fn port_up_to(max: u16) -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=i64::from(max))
}

fn parse_hosts(text: &str) -> Result<List<Host>, String> {
    List::parse(text, Host::parse)
}

fn parse_placed(text: &str) -> Result<List<Placed>, String> {
    List::parse(text, Placed::parse)
}

impl Options {
    fn names_what_is_fixed(&self) -> bool {
        let names_ports = self.port.is_some() || self.data_port.is_some();
        let names_tls = self.no_tls || self.certificates.is_some() || !self.alias.is_empty();
        names_ports || names_tls || self.sentinel_name.is_some() || self.standby_of.is_some() || !self.from.is_empty()
    }

    /// A path may have a comma itself.
    fn sources(&self) -> Vec<PathBuf> {
        let mut sources = Vec::new();
        for path in &self.from {
            match path.to_str() {
                Some(list) if list.contains(',') && !path.exists() => {
                    sources.extend(list.split(',').filter(|part| !part.is_empty()).map(PathBuf::from));
                }
                _ => sources.push(path.clone()),
            }
        }
        sources
    }

    /// Adds all that these options say about the deployment.
    fn apply_to(&self, plan: &mut Plan) -> Result<()> {
        let placed = [List::join(&self.hosts), List::join(&self.add)].concat();
        plan.seeds.extend(placed.iter().map(|placed| placed.host.clone()));
        host::require_distinct(&plan.seeds)?;
        zones::add(&mut plan.zones, &placed)?;
        plan.aliases.extend(List::join(&self.alias));
        if let Some(client) = self.port {
            plan.ports = Ports::around(client);
        }
        plan.ports.data = self.data_port.unwrap_or(plan.ports.data);
        if let Some(metrics) = self.metrics {
            plan.metrics_bind = metrics.bind.or(plan.metrics_bind);
            plan.ports.metrics = metrics.port.unwrap_or(plan.ports.metrics);
        }
        plan.ports.require_distinct()?;
        plan.directives = directives::merged(&plan.directives, &self.set);
        let config = directives::load(&plan.profile, &plan.directives)?;
        ensure!(
            config.dashboard.port == 0 || !plan.has_tls,
            "a server with TLS can't serve the dashboard; run quorate dashboard instead"
        );
        let limit = config.memory.limit;
        ensure!(limit == 0 || limit >= 1 << 20, "a memory-limit of {limit} bytes is too small; add a unit, as in 4gb");
        Ok(())
    }
}

fn parse_sentinel_name(name: &str) -> Result<String> {
    let is_word = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
    ensure!(is_word, "expected ASCII characters without spaces and commas");
    Ok(name.to_owned())
}

fn create(options: &Options) -> Result<String> {
    let count = List::join(&options.hosts).len();
    ensure!(count >= FEWEST_HOSTS, "name at least {FEWEST_HOSTS} hosts, so that one of them may fail");
    if let Some(source_directory) = &options.standby_of {
        return standby::create(options, source_directory);
    }
    let mut plan = Plan {
        profile: options.profile.clone(),
        secret: random_word(),
        password: random_word(),
        aliases: Vec::new(),
        seeds: Vec::new(),
        zones: Zones::new(),
        has_tls: !options.no_tls,
        sentinel_name: Some(options.sentinel_name.as_deref().unwrap_or("mymaster").to_owned()),
        ports: Ports::USUAL,
        metrics_bind: None,
        directives: vec![Directive::parse(ORDER_OF_NEW_STORES)?],
    };
    options.apply_to(&mut plan)?;
    let certificates = match &options.certificates {
        _ if options.no_tls => Certificates::None,
        Some(directory) => Certificates::InDirectory(directory.clone()),
        None => Certificates::Ours(Box::new(Authority::new()?)),
    };
    if !options.from.is_empty() {
        return create_from_copies(options, &plan, &certificates);
    }
    write_site(options, &plan, &certificates)?.finish()?;
    Ok(first_steps(&options.directory, &plan))
}

fn create_from_copies(options: &Options, plan: &Plan, certificates: &Certificates) -> Result<String> {
    let sources = copies::choose(&options.sources(), plan.seeds.len())?;
    let config = directives::load(&plan.profile, &plan.directives)?;
    copies::require_usual_files(&config)?;
    let site = write_site(options, plan, certificates)?;
    copies::write(site.path(), &plan.seeds, &sources, config.cluster.databases)?;
    site.finish()?;
    Ok(copies::summary(&plan.seeds, &sources) + &first_steps(&options.directory, plan))
}

fn write_site(options: &Options, plan: &Plan, certificates: &Certificates) -> Result<NewDirectory> {
    let directory = NewDirectory::begin(&options.directory)?;
    if let Certificates::Ours(authority) = certificates {
        directory.write("ca.key", &authority.key(), Access::Owner)?;
    }
    let authority = certificates.authority()?;
    if let Some(authority) = &authority {
        directory.write("ca.crt", authority, Access::All)?;
    }
    directory.write(PASSWORD, &format!("{}\n", plan.password), Access::Owner)?;
    directory.write(HOSTS, &host::lines(&plan.seeds), Access::All)?;
    directory.write(PLAN, &plan.text(), Access::Owner)?;
    for host in &plan.seeds {
        let new = plan.write_host(&directory.path().join(host.name()), host, certificates, authority.as_deref())?;
        let trusted = options.certificates.as_deref().unwrap_or(directory.path());
        certificates.check(&new, trusted, host, &plan.aliases)?;
        new.finish()?;
    }
    upkeep::update_for_clients(directory.path(), plan)?;
    Ok(directory)
}

fn add(options: &Options) -> Result<String> {
    let directory = &options.directory;
    let present = Plan::read(directory)?;
    let mut grown = present.clone();
    options.apply_to(&mut grown)?;
    let new_hosts = &grown.seeds[present.seeds.len()..];
    ensure!(!new_hosts.is_empty(), "--add names no host");
    let plan = Plan { seeds: present.seeds, ..grown.clone() };
    let certificates = match &options.certificates {
        Some(_) if !plan.has_tls => bail!("this deployment has no TLS; leave --certificates out"),
        None if !plan.has_tls => Certificates::None,
        Some(directory) => Certificates::InDirectory(directory.clone()),
        None => Certificates::Ours(Box::new(Authority::read(directory)?)),
    };
    let mut authority = certificates.authority()?;
    if let Some(authority) = &mut authority {
        // The new hosts must also trust the present ones.
        let present = read(&directory.join("ca.crt"))?;
        if !authority.contains(present.trim()) {
            *authority = format!("{}\n{present}", authority.trim_end());
        }
    }
    let mut written = Vec::new();
    for host in new_hosts {
        let name = host.name();
        ensure!(
            !directory.join(name).join(CONFIG).exists(),
            "the directory of a former {name} exists already; first use --remove {name}"
        );
        let new = plan.write_host(&directory.join(host.name()), host, &certificates, authority.as_deref())?;
        certificates.check(&new, directory, host, &plan.aliases)?;
        written.push(new);
    }
    // The new directories don't exist yet, so they keep the present hosts as their seeds, and never found a cluster among themselves.
    grown.store(directory)?;
    upkeep::set_hosts(directory, &grown.seeds)?;
    for new in written {
        new.finish()?;
    }
    Ok(start_steps(directory, &grown, new_hosts))
}

/// `--metrics` and `--set` for a deployment that exists.
fn change(options: &Options) -> Result<String> {
    ensure!(
        !options.names_what_is_fixed(),
        "only --metrics and --set can change a deployment; the others need --hosts"
    );
    let directory = &options.directory;
    let mut plan = Plan::read(directory)?;
    options.apply_to(&mut plan)?;
    plan.store(directory)?;
    let mut text = String::new();
    for host in &plan.seeds {
        let mut lines = directives::lines(&options.set);
        if options.metrics.is_some() {
            lines += &plan.metrics_lines(host);
        }
        let path = directory.join(host.name()).join(CONFIG);
        if path.exists() {
            directory::replace(&path, &directives::with_lines(&read(&path)?, &lines), Access::Owner)?;
            text += &format!("Changed {}.\n", path.display());
        } else {
            text += &format!("{} is missing, so put these lines into the file on that host:\n{lines}", path.display());
        }
    }
    text += "Copy each file over the one on its host, and restart one server after the other. Later hosts get these lines, too.\n";
    if !options.set.is_empty() {
        text += "If CONFIG SET has changed one of these directives, send CONFIG SET again. \
                 It outlasts a value that the files had before.\n";
    }
    Ok(text)
}

fn renew(directory: &Path) -> Result<String> {
    let plan = Plan::read(directory)?;
    ensure!(plan.has_tls, "this deployment has no TLS");
    let authority = Authority::read(directory)?;
    let gone = departure::gone(directory, &plan.seeds);
    let path = directory.join(format!("renewed-{}", time_stamp()));
    let all = NewDirectory::begin(&path)?;
    let mut renewed = Vec::new();
    for host in plan.seeds.iter().filter(|host| !gone.contains(host)) {
        let own = NewDirectory::begin(&all.path().join(host.name()))?;
        let identity = authority.issue(host, &plan.aliases)?;
        write_identity(&own, &identity)?;
        certificates::check(own.path(), "node", directory, host, &plan.aliases)?;
        own.finish()?;
        renewed.push((host, identity));
    }
    all.finish()?;
    for (host, identity) in &renewed {
        upkeep::set_identity(directory, host.name(), identity)?;
    }
    if let Some(name) = upkeep::link_name(directory)? {
        let identity = match renewed.into_iter().find(|(host, _)| **host == name) {
            Some((_, of_host)) => of_host,
            None => authority.issue(&name, &plan.aliases)?,
        };
        upkeep::set_identity(directory, standby::LINK, &identity)?;
    }
    upkeep::update_for_clients(directory, &plan)?;
    let mut text = format!(
        "Wrote {}. Copy each host's two files into its directory there. \
         The servers use them within seconds, also if the old ones have expired.\n",
        path.display()
    );
    let link = directory.join(standby::LINK);
    if link.exists() {
        text +=
            &format!("Also copy node.crt and node.key from {} to the link's directory on its host.\n", link.display());
    }
    for name in gone.iter().map(Host::name) {
        text += &format!(
            "\nSkipped {name}: it does not answer, and the cluster does not know it. If it is gone for good, run:\n\n"
        );
        text += &format!("  quorate init {} --remove {name}\n", shell_path(directory));
    }
    Ok(text)
}

fn time_stamp() -> String {
    jiff::Timestamp::now().strftime("%Y-%m-%d-%H%M%S").to_string()
}

fn write_identity(directory: &NewDirectory, identity: &Identity) -> Result<()> {
    directory.write("node.crt", &identity.certificate, Access::All)?;
    directory.write("node.key", &identity.key, Access::Owner)
}

impl Certificates {
    fn authority(&self) -> Result<Option<String>> {
        match self {
            Certificates::None => Ok(None),
            Certificates::Ours(authority) => Ok(Some(authority.certificate.clone())),
            Certificates::InDirectory(directory) => read(&directory.join("ca.crt")).map(Some),
        }
    }

    /// Checks a host's certificate against the `ca.crt` in `trusted`. Messages name the operator's own files, and not the copies.
    fn check(&self, written: &NewDirectory, trusted: &Path, host: &Host, aliases: &[Host]) -> Result<()> {
        match self {
            Certificates::None => Ok(()),
            Certificates::Ours(_) => certificates::check(written.path(), "node", trusted, host, aliases),
            Certificates::InDirectory(directory) => certificates::check(directory, host.name(), trusted, host, aliases),
        }
    }

    fn of(&self, host: &Host, aliases: &[Host]) -> Result<Option<Identity>> {
        match self {
            Certificates::None => Ok(None),
            Certificates::Ours(authority) => authority.issue(host, aliases).map(Some),
            Certificates::InDirectory(directory) => {
                let [certificate, key] =
                    ["crt", "key"].map(|end| read(&directory.join(format!("{}.{end}", host.name()))));
                Ok(Some(Identity { certificate: certificate?, key: key? }))
            }
        }
    }
}

/// Also warns of zones.
fn start_steps(directory: &Path, plan: &Plan, hosts: &[Host]) -> String {
    if let Some(warning) = zones::warning(&plan.zones, &plan.seeds) {
        eprintln!("warning: {warning}");
    }
    let mut text =
        "Wrote a directory for each host. Copy it to its host, where it will also hold the data, and start the server:\n\n".to_owned();
    for host in hosts {
        text += &format!("  quorate server {}\n", shell_path(&directory.join(host.name()).join(CONFIG)));
    }
    text += &format!("\nIts ports are {}.\nThen check the deployment:\n\n", plan.ports.summary());
    text + &format!("  quorate status {0}\n  quorate cli {0}\n", shell_path(directory))
}

fn first_steps(directory: &Path, plan: &Plan) -> String {
    format!(
        "{steps}\nCopy {application} to the host of each application, and run the proxy there. It hides the failure of a host:\n\n  \
         quorate proxy {application} --listen 127.0.0.1:{port}\n\n\
         In a program: redis://default:PASSWORD@127.0.0.1:{port}\n\
         The password is in {password}.\n",
        steps = start_steps(directory, plan, &plan.seeds),
        application = shell_path(&directory.join(APPLICATION)),
        port = plan.ports.proxy(),
        password = directory.join(APPLICATION).join(PASSWORD).display(),
    )
}
