//! Options that all views share: login, encryption and time limits.

use std::time::Duration;

use quorate_tls::Outgoing;
use quorate_topology::Address;

/// The variables that may hold the password, which keeps it out of process lists. redis-cli reads the second one, too.
const PASSWORD: [&str; 2] = ["QUORATE_AUTH", "REDISCLI_AUTH"];
const SENTINEL_PASSWORD: &str = "QUORATE_SENTINEL_AUTH";

/// The longest wait for the answer of a node, if no option sets it. It is the default of `--timeout`.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Access {
    /// User name for the nodes.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Maximum time for the answer of a node. A bare number means milliseconds.
    #[arg(long, value_name = "DURATION", default_value = "2000", value_parser = quorate_grammar::answer_limit)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) encryption: quorate_tls::Encryption,
}

/// The settings of connections to nodes.
#[derive(Debug, Clone)]
pub(crate) struct ConnectOptions {
    pub(crate) user: Option<String>,
    /// The passwords to try, in this order.
    pub(crate) passwords: Vec<String>,
    /// The longest wait for a connection or an answer.
    pub(crate) limit: Duration,
    /// The TLS settings. None for connections without TLS.
    pub(crate) tls: Option<Outgoing>,
}

impl Access {
    /// The options with which another tool, or redis-cli, reaches the same nodes.
    pub(crate) fn words(&self) -> Vec<String> {
        let tls = &self.encryption;
        let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let mut words = Vec::from_iter(tls.tls.then(|| "--tls".to_owned()));
        for (option, value) in [
            ("--sni", tls.sni.as_ref().map(|name| name.to_str().into_owned())),
            ("--cacert", path(&tls.cacert)),
            ("--cacertdir", path(&tls.cacertdir)),
            ("--cert", path(&tls.cert)),
            ("--key", path(&tls.key)),
            ("--user", self.user.clone()),
        ] {
            if let Some(value) = value {
                words.extend([option.to_owned(), value]);
            }
        }
        words
    }

    /// The settings of connections, from the options and the environment.
    ///
    /// # Errors
    /// A file for TLS can't be read, or is invalid.
    pub(crate) fn connect_options(&self) -> anyhow::Result<ConnectOptions> {
        let read = |name: &str| std::env::var(name).ok().filter(|password| !password.is_empty());
        let passwords = PASSWORD.into_iter().find_map(read).into_iter().chain(read(SENTINEL_PASSWORD));
        Ok(ConnectOptions {
            user: self.user.clone(),
            passwords: passwords.collect(),
            limit: self.timeout,
            tls: self.encryption.outgoing()?,
        })
    }
}

/// Parses an address on the command line.
pub(crate) fn address(text: &str) -> Result<Address, String> {
    Address::parse(text).ok_or_else(|| "expected HOST:PORT, such as 127.0.0.1:6379".to_owned())
}
