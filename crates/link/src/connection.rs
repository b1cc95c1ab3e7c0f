//! Connections to servers, with the options and passwords for them. Each error names the server.

use std::net::{Shutdown, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use quorate_client::{Client, Reply};
use quorate_tls::{Encryption, Outgoing};
use quorate_topology::Address;

use crate::process::log;
use crate::timing::{LastingError, SILENCE_LIMIT};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct AccessOptions {
    /// User name for the servers. The password is in QUORATE_AUTH, and that of Sentinels in QUORATE_SENTINEL_AUTH.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Name of the primary, if the Sentinels watch several.
    #[arg(long, value_name = "NAME")]
    pub(crate) master_name: Option<String>,
    #[command(flatten)]
    pub(crate) encryption: Encryption,
}

#[derive(Clone)]
pub(crate) struct Access {
    pub(crate) user: Option<String>,
    pub(crate) master_name: Option<String>,
    /// The variable of the password, for errors.
    password_variable: &'static str,
    pub(crate) password: Option<String>,
    sentinel_password: Option<String>,
    pub(crate) tls: Option<Outgoing>,
}

pub(crate) fn secret(variable: &str) -> Option<String> {
    std::env::var(variable).ok().filter(|value| !value.is_empty())
}

/// The first line of a file.
pub(crate) fn secret_in(path: &Path) -> Result<String> {
    let text = quorate_stdx::file::read_text(path).with_context(|| format!("can't read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&text).lines().next().unwrap_or_default().to_owned())
}

impl AccessOptions {
    pub(crate) fn access(&self) -> Result<Access> {
        self.access_with_passwords(&["QUORATE_AUTH", "REDISCLI_AUTH"], "QUORATE_SENTINEL_AUTH")
    }

    /// With the passwords in these variables.
    pub(crate) fn access_with_passwords(
        &self,
        password_variables: &[&'static str],
        sentinel_variable: &str,
    ) -> Result<Access> {
        Ok(Access {
            user: self.user.clone(),
            master_name: self.master_name.clone(),
            password_variable: password_variables[0],
            password: password_variables.iter().find_map(|variable| secret(variable)),
            sentinel_password: secret(sentinel_variable),
            tls: self.encryption.outgoing_with_log(|text| log(text))?,
        })
    }
}

/// Adds the most urgent warning about the certificates, which may be the cause of `problem`.
pub(crate) fn with_certificate_warning(problem: Option<&str>, tls: Option<&Outgoing>) -> Option<String> {
    let warning = tls.and_then(|tls| tls.report().warnings().into_iter().next());
    match (problem, warning) {
        (Some(problem), Some(warning)) => Some(format!("{problem}; {warning}")),
        (problem, warning) => warning.or(problem.map(str::to_owned)),
    }
}

pub(crate) fn dial(address: &Address) -> Result<TcpStream> {
    let candidates =
        (&*address.host, address.port).to_socket_addrs().with_context(|| format!("can't resolve {address}"))?;
    let mut result = Err(std::io::ErrorKind::AddrNotAvailable.into());
    for candidate in candidates {
        result = TcpStream::connect_timeout(&candidate, SILENCE_LIMIT);
        if result.is_ok() {
            break;
        }
    }
    let socket = result.with_context(|| format!("can't connect to {address}"))?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// Ends a connection when it is dropped, even if another thread waits on it.
pub(crate) struct Closer(TcpStream);

impl Drop for Closer {
    fn drop(&mut self) {
        // It may be closed already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

pub(crate) struct Connection {
    pub(crate) address: Address,
    pub(crate) client: Client,
    socket: TcpStream,
    password_variable: &'static str,
}

impl Access {
    /// Connects and logs in. No later wait takes longer than `limit`.
    pub(crate) fn connect(&self, address: &Address, limit: Duration) -> Result<Connection> {
        let socket = dial(address)?;
        let tls = self.tls.clone().map(|tls| tls.named(&address.host));
        let client = Client::over(socket.try_clone()?, tls.as_ref(), SILENCE_LIMIT)
            .with_context(|| format!("TLS with {address} fails. Check --cacert, and the port"))?;
        let mut connection =
            Connection { address: address.clone(), client, socket, password_variable: self.password_variable };
        self.log_in(&mut connection)?;
        connection.client.set_limit(limit)?;
        Ok(connection)
    }

    fn log_in(&self, connection: &mut Connection) -> Result<()> {
        let has_credentials = self.user.is_some() || self.password.is_some();
        let user = self.user.as_deref().unwrap_or("default");
        let login = ["AUTH", user, self.password.as_deref().unwrap_or_default()];
        if has_credentials {
            let is_logged_in = connection.try_call(&login)?;
            if is_logged_in {
                return Ok(());
            }
        }
        // A Sentinel has users of its own, or none.
        if let Some(password) = &self.sentinel_password {
            let is_logged_in = connection.try_call(&["AUTH", user, password])?;
            if !is_logged_in {
                connection.ask(&["AUTH", password])?;
            }
        }
        if has_credentials {
            let is_usable_sentinel = connection.try_call(&["SENTINEL", "MASTERS"])?;
            if !is_usable_sentinel {
                // This turns the server's refusal into the error.
                connection.call(&login)?;
            }
        }
        Ok(())
    }
}

impl Connection {
    pub(crate) fn closer(&self) -> Result<Closer> {
        Ok(Closer(self.socket.try_clone()?))
    }

    pub(crate) fn send(&mut self, words: &[impl AsRef<[u8]>]) -> Result<()> {
        self.client.push(words);
        self.client.flush().map_err(|error| self.describe_io_error(&error))
    }

    /// The reply, which may be an error.
    pub(crate) fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Reply> {
        self.client.call(words).map_err(|error| self.describe_io_error(&error))
    }

    /// Returns false if the server refuses the command.
    pub(crate) fn try_call(&mut self, words: &[&str]) -> Result<bool> {
        Ok(!matches!(self.ask(words)?, Reply::Error(_)))
    }

    pub(crate) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Reply> {
        let reply = self.ask(words)?;
        self.require_success(reply)
    }

    /// `None` if the server doesn't have the command.
    pub(crate) fn call_if_known(&mut self, words: &[&str]) -> Result<Option<Reply>> {
        match self.ask(words)? {
            Reply::Error(error) if error.starts_with(b"ERR unknown command") => Ok(None),
            reply => self.require_success(reply).map(Some),
        }
    }

    /// Turns an error reply into an error.
    pub(crate) fn require_success(&self, reply: Reply) -> Result<Reply> {
        let Reply::Error(error) = reply else { return Ok(reply) };
        Err(refusal(&self.address, &String::from_utf8_lossy(&error), self.password_variable))
    }

    pub(crate) fn describe_io_error(&self, error: &std::io::Error) -> anyhow::Error {
        use std::io::ErrorKind::{ConnectionReset, InvalidData, TimedOut, UnexpectedEof, WouldBlock};
        match error.kind() {
            TimedOut | WouldBlock => anyhow!("{} doesn't answer", self.address),
            UnexpectedEof | ConnectionReset | InvalidData => {
                anyhow!("{} has closed the connection. If it keeps doing so, check --tls", self.address)
            }
            _ => anyhow!("the connection to {} is broken: {error}", self.address),
        }
    }
}

pub(crate) fn refusal(address: &Address, error: &str, variable: &str) -> anyhow::Error {
    let text = format!("{address} answers: {}", error.trim_end_matches('.'));
    match error.split(' ').next() {
        Some("NOAUTH" | "WRONGPASS") => {
            LastingError(format!("{text}. Put the password into {variable}, and check the user")).into()
        }
        Some("NOPERM") => LastingError(format!("{text}. Give the user this right")).into(),
        Some("ERR" | "OOM" | "DIVERGED" | "DENIED") => LastingError(text).into(),
        _ => anyhow!(text),
    }
}

/// Empty unless the reply is a string.
pub(crate) fn bytes(reply: Reply) -> Vec<u8> {
    if let Reply::Bulk(bytes) | Reply::Simple(bytes) = reply { bytes } else { Vec::new() }
}

pub(crate) fn items(reply: Reply) -> Result<Vec<Reply>> {
    let Reply::Array(items) = reply else { bail!("a server has sent something else in place of a list") };
    Ok(items)
}
