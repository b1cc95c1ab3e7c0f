//! Reads a target from a directory of `quorate init`, or from the config file of a server or a Sentinel.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use quorate_config::shared::{SharedSettings, Subject};
use quorate_config::{ClientAuthentication, Config, Mode, Source, Text};
use quorate_stdx::file;
use quorate_tls::Encryption;
use quorate_topology::Address;

use super::{InitFile, OWN_PORT, Target};
use crate::options::passwords_in;

const PLAN: &str = "init.json";
const CONFIG: &str = "quorate.conf";
/// The file that marks the directory for an application's host. It has a URL for the data port of each host.
pub const ADDRESSES: &str = "addresses";
/// That directory's name in the directory of a deployment.
pub const APPLICATION: &str = "application";
/// The file in it with the password that only opens the links of a proxy.
pub const PROXY_PASSWORD: &str = "proxy-password";
/// The file in it with the port at which a proxy listens by default. It is missing for the usual port.
pub const PROXY_PORT: &str = "proxy-port";
/// The list of processes in a directory of `quorate up`.
pub const TRIAL_LIST: &str = "nodes.json";

pub(super) fn read(path: &Path) -> Result<Target> {
    let mut target = if is_listed_host(path) {
        of_listed_host(path)?
    } else if path.is_file() {
        of_config(path)?
    } else if path.join(PLAN).exists() {
        of_deployment(path)?
    } else if path.join(TRIAL_LIST).exists() {
        of_trial(&path.join(TRIAL_LIST))?
    } else if path.join(ADDRESSES).exists() && !path.join(CONFIG).exists() {
        of_application(path)?
    } else {
        match path.join(CONFIG).metadata() {
            Ok(_) => of_config(&path.join(CONFIG))?,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                bail!("can't read {}: {error}; run the command as its owner", path.display())
            }
            Err(_) if path.is_dir() => {
                bail!(
                    "{} has neither {PLAN} nor {CONFIG}; name a directory of quorate init, or an address",
                    path.display()
                )
            }
            Err(_) => bail!("there is no such directory or file; expected one of quorate init, a URL, or HOST:PORT"),
        }
    };
    target.path = Some(path.to_owned());
    target.is_listed = true;
    Ok(target)
}

/// The current directory, or one in it, if it has this password and TLS. A URL can't name a CA. Trusting such a directory's is safe,
/// because its author knows the password already.
pub(super) fn nearby_with_password(password: &str) -> Option<Target> {
    let entries = std::fs::read_dir(".").ok()?.flatten().map(|entry| PathBuf::from(entry.file_name()));
    let directories = entries.chain([PathBuf::from(".")]).filter(|directory| directory.join("ca.crt").is_file());
    let mut targets = directories.filter(|directory| is_ours(directory)).filter_map(|directory| read(&directory).ok());
    targets.find(|target| target.encryption.tls && target.passwords.iter().any(|known| known == password))
}

/// Another user's directory could show the password through a symbolic link, without that user knowing it.
fn is_ours(directory: &Path) -> bool {
    directory.symlink_metadata().is_ok_and(|found| found.uid() == rustix::process::geteuid().as_raw())
}

/// Whether a path is `DIRECTORY/HOST`, even if that directory has moved to its host.
pub(super) fn is_listed_host(path: &Path) -> bool {
    let Some(directory) = path.parent().filter(|directory| directory.join(PLAN).exists()) else { return false };
    hosts_in(directory).is_ok_and(|hosts| hosts.iter().any(|host| path.ends_with(host)))
}

fn hosts_in(directory: &Path) -> Result<Vec<String>> {
    read_list(&directory.join("hosts"))
}

fn read_list(path: &Path) -> Result<Vec<String>> {
    let text = file::read_text(path).with_context(|| format!("can't read {}", path.display()))?;
    let hosts = Vec::from_iter(String::from_utf8_lossy(&text).split_whitespace().map(str::to_owned));
    ensure!(!hosts.is_empty(), "{} is empty; list the hosts there", path.display());
    Ok(hosts)
}

/// The data port of the node with this directory, or `planned` if the directory has moved to its host.
pub fn port_of_host(directory: &Path, planned: u16) -> u16 {
    load(&directory.join(CONFIG)).map_or(planned, |config| own_port(&config))
}

fn of_deployment(directory: &Path) -> Result<Target> {
    let mut target = Target { directory: Some(directory.to_owned()), ..Target::default() };
    let plan = InitFile::read(&directory.join(PLAN))?;
    let planned = plan.port("data_port", OWN_PORT, u16::MAX)?;
    for host in hosts_in(directory)? {
        let port = port_of_host(&directory.join(&host), planned);
        target.addresses.push(Address { host, port });
    }
    target.passwords = passwords_in(&directory.join("password"))?;
    if plan.has_tls()? {
        target.encryption = Encryption { tls: true, cacert: Some(directory.join("ca.crt")), ..Encryption::default() };
    }
    Ok(target)
}

fn of_trial(list: &Path) -> Result<Target> {
    let text = file::read_text(list).with_context(|| format!("can't read {}", list.display()))?;
    let processes: Vec<serde_json::Value> =
        serde_json::from_slice(&text).with_context(|| format!("can't parse {}", list.display()))?;
    let mut target = Target::default();
    // Only nodes have a source address.
    for node in processes.iter().filter(|process| process["source"].is_string()) {
        target.addresses.extend(Address::of("127.0.0.1", &node["port"].to_string()));
        let words = Vec::from_iter(node["argv"].as_array().into_iter().flatten().filter_map(|word| word.as_str()));
        if let Some([_, password]) = words.windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case("--requirepass"))
            && !password.is_empty()
        {
            target.passwords = vec![(*password).to_owned()];
        }
    }
    ensure!(!target.addresses.is_empty(), "{} lists no node; run quorate down --delete", list.display());
    Ok(target)
}

fn of_application(directory: &Path) -> Result<Target> {
    let path = directory.join(ADDRESSES);
    let mut target = Target::default();
    for url in read_list(&path)? {
        let wrong = || anyhow!("can't parse {}; write rediss://HOST:PORT in each line", path.display());
        let Some((scheme @ ("redis" | "rediss"), address)) = url.split_once("://") else { return Err(wrong()) };
        target.addresses.push(Address::parse(address).filter(|it| !it.host.contains('@')).ok_or_else(wrong)?);
        target.encryption.tls |= scheme == "rediss";
    }
    if target.encryption.tls {
        target.encryption.cacert = Some(directory.join("ca.crt"));
    }
    target.passwords = passwords_in(&directory.join("password"))?;
    Ok(target)
}

fn of_listed_host(path: &Path) -> Result<Target> {
    let mut target = of_deployment(path.parent().unwrap_or(path))?;
    target.addresses.sort_by_key(|address| !path.ends_with(&address.host));
    target.is_of_one_host = true;
    Ok(target)
}

fn of_config(path: &Path) -> Result<Target> {
    // A path such as `.` doesn't show the host's name.
    let whole_path = std::path::absolute(path)?;
    let directory = whole_path.parent().unwrap_or(path);
    // The deployment's directory has the newer password and list of hosts.
    if path.ends_with(CONFIG) && is_listed_host(directory) {
        return of_listed_host(directory);
    }
    let config = load(path)?;
    let port = own_port(&config);
    ensure!(port > 0, "{} opens no port", path.display());
    let mut target = Target::at(vec![Address { host: own_host(&config), port }]);
    target.is_of_one_host = true;
    for other in &config.cluster.join {
        let address = Address { host: other.host.clone(), port: other.port.unwrap_or(port) };
        if !target.addresses.contains(&address) {
            target.addresses.push(address);
        }
    }
    // The directory of a host that has left gets no new passwords.
    if let Some(deployment) = directory.parent().filter(|above| path.ends_with(CONFIG) && above.join(PLAN).exists()) {
        target.passwords.extend(passwords_in(&deployment.join("password")).unwrap_or_default());
    }
    let data_directory = config.general.directory.as_ref().map_or(Path::new(""), Text::as_path);
    target.passwords.extend(shared_password(data_directory));
    if let Some(password) = &config.security.password {
        target.passwords.push(String::from_utf8_lossy(password.reveal()).into_owned());
    }
    if uses_tls(&config) {
        target.encryption = encryption(&config, data_directory);
    }
    Ok(target)
}

fn load(path: &Path) -> Result<Config> {
    let sources = [Source::File(std::path::absolute(path)?)];
    let loaded = quorate_config::load(Mode::Server, &sources)
        .or_else(|error| quorate_config::load(Mode::Sentinel, &sources).map_err(|_| error));
    // The parser's own text shows the line, which may have a password.
    let loaded = loaded.map_err(|error| match error.place() {
        Some(place) => {
            anyhow!("line {} of {} is no valid directive", place.line, place.file.as_deref().unwrap_or(path).display())
        }
        None => anyhow!("{error}"),
    });
    Ok(loaded?.config)
}

/// Nodes name each other by the kind of port that they use themselves.
fn uses_tls(config: &Config) -> bool {
    config.tls.port > 0 && (config.network.port == 0 || config.tls.cluster || config.tls.replication)
}

fn own_port(config: &Config) -> u16 {
    if uses_tls(config) { config.tls.port } else { config.network.port }
}

fn own_host(config: &Config) -> String {
    if let Some(name) = config.cluster.announce_hostname.as_ref().or(config.cluster.announce_ip.as_ref()) {
        return name.to_string();
    }
    let mut bound = config.network.bind.iter().filter_map(|name| name.to_string().parse::<IpAddr>().ok());
    bound.find(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string()
}

/// The password that was last set for all nodes. The config file keeps the first one.
fn shared_password(directory: &Path) -> Option<String> {
    let text = file::read_text(&directory.join("shared-settings.conf")).ok()?;
    let settings = SharedSettings::parse(&text).ok()?;
    let (setting, _) = settings.get(&Subject::Directive(b"requirepass".to_vec()))?;
    String::from_utf8(setting.value.clone()).ok().filter(|password| !password.is_empty())
}

fn encryption(config: &Config, directory: &Path) -> Encryption {
    let tls = &config.tls;
    let file = |name: &Option<Text>| name.as_ref().map(|name| directory.join(name.as_path()));
    let mut encryption = Encryption {
        tls: true,
        cacert: file(&tls.authorities),
        cacertdir: file(&tls.authorities_directory),
        ..Encryption::default()
    };
    if tls.client_authentication == ClientAuthentication::Required {
        encryption.cert = file(&tls.client_certificate).or(file(&tls.certificate));
        encryption.key = file(&tls.client_key).or(file(&tls.key));
    }
    encryption
}
