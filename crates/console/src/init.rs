//! `quorate init`: writes a directory for each host of a deployment, with its configuration, certificates and secrets.
//!
//! Each new directory is written under another name first, so a failure leaves nothing behind. `upkeep.rs` keeps them current.

mod application;
mod audit;
mod certificates;
mod copies;
pub(crate) mod departure;
mod directory;
mod haproxy;
mod host;
mod log_end;
pub(crate) mod password;
mod snapshot;
mod standby;
mod upkeep;
mod users;

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use quorate_access::{InitFile, password_in};
use serde_json::{Value, json};

use self::certificates::{Authority, Identity};
use self::directory::{Access, NewDirectory, read};
use self::host::Host;
use crate::text::{random_word, shell_path};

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
                      quorate init <DIRECTORY> --renew",
    group = clap::ArgGroup::new("task").required(true).args(["hosts", "add", "remove", "renew"]),
    after_help = "Examples:\n  quorate init shop --hosts db1 db2 db3     writes shop/db1, shop/db2 and shop/db3\n  \
                  quorate init shop --add db4 db5 db6       three more hosts make a second shard\n  \
                  quorate init shop --remove db2            db2 is gone for good\n  \
                  quorate init shop --renew                 new certificates for all hosts\n  \
                  quorate init shop --hosts db1 db2 db3 --from dump.rdb\n  \
                  quorate init staging --hosts st1 st2 st3 --from copy-of-db1"
)]
pub(crate) struct Options {
    /// Directory for the deployment. Keep it: it has the key that signs further certificates.
    directory: PathBuf,
    /// Names or IP addresses of at least three hosts.
    #[arg(long, value_name = "HOST", num_args = 1.., value_parser = Host::parse)]
    hosts: Vec<Host>,
    /// Write the directories of further hosts.
    #[arg(long, value_name = "HOST", num_args = 1.., value_parser = Host::parse)]
    add: Vec<Host>,
    /// Take hosts that are gone out of the directory. For a host that still runs, use quorate cluster leave DIRECTORY/HOST.
    #[arg(long, value_name = "HOST", num_args = 1.., value_parser = Host::parse)]
    remove: Vec<Host>,
    /// Write new certificates for all hosts that are not gone.
    #[arg(long)]
    renew: bool,
    /// A store keeps each write on disk. A cache keeps its keys only in memory, and evicts them.
    #[arg(long, default_value = "store", value_parser = ["store", "cache"], requires = "hosts")]
    profile: String,
    /// A further name in each certificate, such as that of a load balancer.
    #[arg(long, value_name = "HOST", value_parser = Host::parse, conflicts_with_all = ["add", "remove", "renew"])]
    alias: Vec<Host>,
    /// The name of the primary for which Sentinel clients ask at port 26379 (default: mymaster).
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

/// All that the hosts of a deployment share.
#[derive(Clone)]
struct Plan {
    profile: String,
    secret: String,
    password: String,
    aliases: Vec<Host>,
    /// The hosts at which a new node looks for the cluster.
    seeds: Vec<Host>,
    has_tls: bool,
    /// `None` in the directory of an earlier release.
    sentinel_name: Option<String>,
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
        Options { remove, .. } if !remove.is_empty() => departure::remove(&options.directory, remove)?,
        Options { hosts, .. } if hosts.is_empty() => add(&options)?,
        _ => create(&options)?,
    };
    print!("{text}");
    Ok(0)
}

fn parse_sentinel_name(name: &str) -> Result<String> {
    let is_word = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
    ensure!(is_word, "expected ASCII characters without spaces and commas");
    Ok(name.to_owned())
}

fn create(options: &Options) -> Result<String> {
    ensure!(options.hosts.len() >= FEWEST_HOSTS, "name at least {FEWEST_HOSTS} hosts, so that one of them may fail");
    host::require_distinct(&options.hosts)?;
    if let Some(source_directory) = &options.standby_of {
        return standby::create(options, source_directory);
    }
    let plan = Plan {
        profile: options.profile.clone(),
        secret: random_word(),
        password: random_word(),
        aliases: options.alias.clone(),
        seeds: options.hosts.clone(),
        has_tls: !options.no_tls,
        sentinel_name: Some(options.sentinel_name.as_deref().unwrap_or("mymaster").to_owned()),
    };
    let certificates = match &options.certificates {
        _ if options.no_tls => Certificates::None,
        Some(directory) => Certificates::InDirectory(directory.clone()),
        None => Certificates::Ours(Box::new(Authority::new()?)),
    };
    if !options.from.is_empty() {
        return create_from_copies(options, &plan, &certificates);
    }
    write_site(options, &plan, &certificates)?.finish()?;
    Ok(plan.next_steps(&options.directory, &options.hosts))
}

fn create_from_copies(options: &Options, plan: &Plan, certificates: &Certificates) -> Result<String> {
    let sources = copies::choose(&options.from, options.hosts.len())?;
    let site = write_site(options, plan, certificates)?;
    copies::write(site.path(), &options.hosts, &sources, 16)?;
    site.finish()?;
    Ok(copies::summary(&options.hosts, &sources) + &plan.next_steps(&options.directory, &options.hosts))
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
    directory.write(HOSTS, &host::lines(&options.hosts), Access::All)?;
    directory.write(PLAN, &format!("{:#}\n", plan.to_json()), Access::Owner)?;
    for host in &options.hosts {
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
    let plan = Plan::read(&options.directory)?;
    host::require_distinct(&[&plan.seeds[..], &options.add].concat())?;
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
    for host in &options.add {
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
    upkeep::set_hosts(directory, &[&plan.seeds[..], &options.add].concat())?;
    for new in written {
        new.finish()?;
    }
    Ok(plan.next_steps(directory, &options.add))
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

impl Plan {
    fn to_json(&self) -> Value {
        let aliases = Vec::from_iter(self.aliases.iter().map(Host::name));
        json!({
            "profile": self.profile, "secret": self.secret, "aliases": aliases, "tls": self.has_tls,
            "sentinel_name": self.sentinel_name,
        })
    }

    fn read(directory: &Path) -> Result<Plan> {
        ensure!(
            directory.join(PLAN).exists() || !(directory.join(CONFIG).exists() || directory.ends_with(CONFIG)),
            "{} belongs to one host; name the directory of the whole deployment, which has {PLAN}",
            directory.display()
        );
        ensure!(
            !matches!(directory.join(PLAN).try_exists(), Ok(false)),
            "{} has no {PLAN}, so quorate init has not written it; begin with --hosts",
            directory.display()
        );
        let stored = InitFile::read(&directory.join(PLAN))?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let hosts = |value: &Value| value.as_array()?.iter().map(|host| Host::parse(host.as_str()?).ok()).collect();
        let optional_text = |value: &Value| if value.is_null() { Some(None) } else { text(value).map(Some) };
        let profile = |value: &Value| text(value).filter(|name| name == "store" || name == "cache");
        let list = directory.join(HOSTS);
        let seed =
            |name| Host::parse(name).map_err(|why| anyhow::anyhow!("can't use '{name}' in {}: {why}", list.display()));
        let names = read(&list)?;
        Ok(Plan {
            profile: stored.field("profile", "\"store\" or \"cache\"", profile)?,
            secret: stored.field("secret", "the hosts' cluster-secret in quotes", text)?,
            password: password_in(&directory.join(PASSWORD))?,
            aliases: stored.field("aliases", "a list of host names, or []", hosts)?,
            seeds: names.split_whitespace().map(seed).collect::<Result<_>>()?,
            has_tls: stored.has_tls()?,
            sentinel_name: stored.field("sentinel_name", "a name in quotes", optional_text)?,
        })
    }

    fn write_host(
        &self,
        path: &Path,
        host: &Host,
        certificates: &Certificates,
        authority: Option<&str>,
    ) -> Result<NewDirectory> {
        let directory = NewDirectory::begin(path)?;
        let seeds = host::seeds(&self.seeds);
        let mut lines = format!("profile {}\ndir $CONFIG_DIR\ncluster-join {seeds}\n", self.profile);
        lines.extend(host.directive());
        if let Some(name) = &self.sentinel_name {
            lines += &format!("plain-sentinel-name {}\n", crate::local::quoted(name));
        }
        for (name, value) in [("cluster-secret", &self.secret), ("requirepass", &self.password)] {
            lines += &format!("{name} {}\n", crate::local::quoted(value));
        }
        if let (Some(identity), Some(authority)) = (certificates.of(host, &self.aliases)?, authority) {
            lines += "tls-cert-file node.crt\ntls-key-file node.key\n";
            write_identity(&directory, &identity)?;
            directory.write("ca.crt", authority, Access::All)?;
        }
        directory.write(CONFIG, &lines, Access::Owner)?;
        Ok(directory)
    }

    fn next_steps(&self, directory: &Path, hosts: &[Host]) -> String {
        let first = &hosts[0];
        let scheme = if self.has_tls { "rediss" } else { "redis" };
        let starts = String::from_iter(
            hosts
                .iter()
                .map(|host| format!("  quorate server {}\n", shell_path(&directory.join(host.name()).join(CONFIG)))),
        );
        format!(
            "Wrote a directory for each host. Copy it to its host, where it will also hold the data, and start the server:\n\n{starts}\n\
             Then check the deployment, and connect to any host:\n\n  \
             quorate status {directory}\n  \
             quorate cli {directory}\n\n\
             In a program: {scheme}://default:PASSWORD@{address}:6379\n",
            directory = shell_path(directory),
            address = first.in_address(),
        )
    }
}
