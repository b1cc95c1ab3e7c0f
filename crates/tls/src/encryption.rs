//! The TLS options of a command, named as in redis-cli.

use std::path::PathBuf;

use quorate_config::Tls;
use rustls::pki_types::ServerName;

use crate::{Error, Outgoing, files};

/// How a command encrypts its connections; they are plain by default.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Encryption {
    /// Connect with TLS. A rediss:// URL, --sni, --cacert and --cacertdir imply it.
    #[arg(long, global = true, help_heading = "Encryption")]
    pub tls: bool,
    /// Host name to send to the servers (SNI). Without --cacert and --cacertdir, their certificates must contain it.
    #[arg(long, global = true, help_heading = "Encryption", value_name = "HOST", value_parser = host)]
    pub sni: Option<ServerName<'static>>,
    /// PEM file with the CA certificates to trust (default: those that the system trusts).
    #[arg(long, global = true, help_heading = "Encryption", value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Directory of PEM files with CA certificates to trust.
    #[arg(long, global = true, help_heading = "Encryption", value_name = "DIRECTORY")]
    pub cacertdir: Option<PathBuf>,
    /// PEM file with the client certificate, for servers that ask for one.
    #[arg(long, global = true, help_heading = "Encryption", value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// PEM file with the private key of the client certificate.
    #[arg(long, global = true, help_heading = "Encryption", value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

impl Encryption {
    pub fn is_on(&self) -> bool {
        self.tls || self.sni.is_some() || self.cacert.is_some() || self.cacertdir.is_some()
    }

    /// The same options for another tool, or for redis-cli.
    pub fn words(&self) -> Vec<String> {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let mut words = Vec::from_iter(self.is_on().then(|| "--tls".to_owned()));
        for (option, value) in [
            ("--sni", self.sni.as_ref().map(|name| name.to_str().into_owned())),
            ("--cacert", path(&self.cacert)),
            ("--cacertdir", path(&self.cacertdir)),
            ("--cert", path(&self.cert)),
            ("--key", path(&self.key)),
        ] {
            if let Some(value) = value {
                words.extend([option.to_owned(), value]);
            }
        }
        words
    }

    /// The settings for the command's connections; `None` if they are plain. They follow changes of the files.
    ///
    /// # Errors
    /// If a file is invalid, or there is no trusted CA.
    pub fn outgoing(&self) -> Result<Option<Outgoing>, Error> {
        self.outgoing_with_log(|_| ())
    }

    /// As [`Encryption::outgoing`], for a service that logs reloads and warnings.
    ///
    /// # Errors
    /// If a file is invalid, or there is no trusted CA.
    pub fn outgoing_with_log(&self, log: fn(&str)) -> Result<Option<Outgoing>, Error> {
        if !self.is_on() {
            return Ok(None);
        }
        let text = |path: &Option<PathBuf>| path.as_deref().map(files::directive);
        let settings = Tls {
            authorities: text(&self.cacert),
            authorities_directory: text(&self.cacertdir),
            client_certificate: text(&self.cert),
            client_key: text(&self.key),
            ..Tls::default()
        };
        let outgoing = match Outgoing::load(&settings, self.sni.clone()) {
            Err(Error::NobodyTrusted) => return Err(Error::Unset("--cacert or --cacertdir")),
            other => other?,
        };
        outgoing.files.watch(log)?;
        Ok(Some(outgoing))
    }
}

fn host(text: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(text.to_owned()).map_err(|_| "not a host name".to_owned())
}
