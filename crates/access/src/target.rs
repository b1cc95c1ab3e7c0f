//! The argument by which a command names a deployment.

mod files;
mod init_file;
mod url;

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, Result, ensure};
use quorate_tls::Encryption;
use quorate_topology::Address;

pub use files::{ADDRESSES, APPLICATION, PROXY_PASSWORD, PROXY_PORT, TRIAL_LIST, port_of_host};
pub use init_file::InitFile;
pub use url::percent_decoded;

/// The help text of an argument that is a [`Target`].
pub const TARGET_HELP: &str = "The deployment: a directory of quorate init or up, a host's directory or config file, a redis:// or \
                               rediss:// URL, or HOST:PORT of any of its nodes, with commas or spaces.";

/// The usual ports of a node with a profile.
pub const PLAIN_PORT: u16 = 6379;
pub const OWN_PORT: u16 = 6380;

/// Some nodes of one deployment, and all that their directory, file or URL tells about the login.
#[derive(Clone, Default)]
pub struct Target {
    /// Any of their ports.
    pub addresses: Vec<Address>,
    /// The directory or file from which the login comes.
    pub path: Option<PathBuf>,
    /// The directory of `quorate init` for the whole deployment, if it is known.
    pub directory: Option<PathBuf>,
    /// The addresses come from a file, which may still list hosts that the cluster has removed.
    pub is_listed: bool,
    /// The number in a URL.
    pub database: Option<u32>,
    /// The user means the first node. The others stand in for it if any node will do.
    is_of_one_host: bool,
    pub(crate) user: Option<String>,
    pub(crate) passwords: Vec<String>,
    pub(crate) encryption: Encryption,
}

impl Target {
    pub fn at(addresses: Vec<Address>) -> Target {
        Target { addresses, ..Target::default() }
    }

    /// Reads a directory of `quorate init`, the directory of a host, or a config file.
    pub fn read(path: &Path) -> Result<Target> {
        files::read(path)
    }

    /// Joins several arguments. The first one with a login gives it to all.
    pub fn join(parts: &[Target]) -> Result<Target> {
        if let [only] = parts {
            return Ok(only.clone());
        }
        let with_login = parts.iter().find(|part| !part.passwords.is_empty() || part.encryption.tls);
        let mut joined = with_login.cloned().unwrap_or_default();
        joined.addresses.clear();
        joined.directory = None;
        joined.is_of_one_host = false;
        joined.is_listed = !parts.is_empty() && parts.iter().all(|part| part.is_listed);
        for part in parts {
            let fits = part.passwords.is_empty() || part.passwords.iter().any(|it| joined.passwords.contains(it));
            ensure!(fits, "the targets have different passwords; name one deployment");
            for address in &part.addresses {
                if !joined.addresses.contains(address) {
                    joined.addresses.push(address.clone());
                }
            }
        }
        Ok(joined)
    }

    /// The node that the user has singled out, without those that could stand in for it.
    pub fn one_node(&self) -> Option<Target> {
        let first = self.addresses.first()?;
        let is_one = self.is_of_one_host || self.addresses.len() == 1;
        is_one.then(|| Target { addresses: vec![first.clone()], ..self.clone() })
    }

    /// Like [`Target::one_node`], for a command that can't choose.
    pub fn require_one_node(&self) -> Result<Target> {
        self.one_node().with_context(|| format!("{self} has several hosts; name one, as DIRECTORY/HOST or HOST:PORT"))
    }

    fn of_word(word: &str) -> Result<Target> {
        if word.contains("://") {
            return url::parse(word);
        }
        match Address::parse(word).filter(|address| !address.host.contains(['/', '@'])) {
            Some(address) => Ok(Target::at(vec![address])),
            None => Target::read(Path::new(word)),
        }
    }

    fn parse(text: &str) -> Result<Target> {
        let path = Path::new(text);
        // Paths and passwords may contain commas and spaces.
        let is_path = path.exists() || files::is_listed_host(path);
        let is_one_url = text.matches("://").count() == 1 && url::parse(text).is_ok();
        if is_path || is_one_url {
            return Target::of_word(text);
        }
        let words = text.split([',', ' ', '\t', '\n']).filter(|word| !word.is_empty());
        let parts = words.map(Target::of_word).collect::<Result<Vec<_>>>()?;
        ensure!(!parts.is_empty(), "it is empty; give a directory, a URL or HOST:PORT");
        Target::join(&parts)
    }
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Target, String> {
        Target::parse(text).map_err(|error| format!("{error:#}"))
    }
}

/// Its path, or its addresses.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) if self.is_listed => path.display().fmt(f),
            _ => f.write_str(&Vec::from_iter(self.addresses.iter().map(Address::to_string)).join(",")),
        }
    }
}

/// Leaves out the passwords.
impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(target: &Target) -> String {
        Target::at(target.addresses.clone()).to_string()
    }

    #[test]
    fn addresses_and_urls_are_read_as_people_write_them() {
        for (text, shown, password) in [
            ("a:1, b:2 a:1", "a:1,b:2", ""),
            ("redis://a", "a:6379", ""),
            ("REDIS://[::1]/0", "[::1]:6379", ""),
            ("rediss://default:p%40ss@a:7/2?protocol=3", "a:7", "p@ss"),
            ("redis://:p@s/s, 100%@a:7", "a:7", "p@s/s, 100%"),
            ("redis://only@a:7", "a:7", "only"),
            ("redis://:p@a:7,redis://:p@b:8", "a:7,b:8", "p"),
            ("redis://:p@a:7,b:8", "a:7,b:8", "p"),
        ] {
            let target = Target::parse(text).unwrap();
            assert_eq!(target.to_string(), shown);
            assert_eq!(target.passwords.concat(), password);
        }
        for wrong in [
            "",
            "a",
            "http://:hush@a",
            "redis://:hush@a:x",
            "redis://:hush",
            ":hush@a:1",
            "redis://:hush@a redis://:b@c",
        ] {
            assert!(!wrong.parse::<Target>().err().unwrap().contains("hush"), "{wrong}");
        }
    }

    #[test]
    fn a_directory_names_all_hosts_and_that_of_a_host_singles_it_out() {
        let place = tempfile::tempdir().unwrap();
        let shop = place.path().join("my shop, new");
        std::fs::create_dir_all(shop.join("b")).unwrap();
        let config = "profile store\ndir $CONFIG_DIR\ncluster-join a b\ncluster-announce-hostname b\nrequirepass first\nport 7000\n";
        for (name, text) in [
            ("init.json", r#"{"tls": false}"#),
            ("hosts", "a\nb\n"),
            ("password", "now\r\n"),
            ("b/quorate.conf", config),
        ] {
            std::fs::write(shop.join(name), text).unwrap();
        }
        let read = |name: &str| Target::parse(shop.join(name).to_str().unwrap()).unwrap();
        assert_eq!(addresses(&read("")), "a:6380,b:7000");
        assert_eq!(read("").passwords, ["now"]);
        assert!(read("").one_node().is_none());
        assert_eq!(addresses(&read("a").one_node().unwrap()), "a:6380");
        assert_eq!(addresses(&read("b/quorate.conf").one_node().unwrap()), "b:7000");

        std::fs::write(shop.join("broken.conf"), "requirepass hush hush\n").unwrap();
        let error = format!("{:#}", Target::read(&shop.join("broken.conf")).err().unwrap());
        assert!(error.contains("line 1") && !error.contains("hush"), "{error}");
    }
}
