//! The settings and the HTTP client that S3 and the sources of credentials share.
//!
//! A URL holds a signature and a token, and the body of a refusal may repeat them. So errors quote neither.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use quorate_config::{Text, Tls};
use ureq::http::{Response, Uri};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body, Error};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A transfer may take any time, but fails after this long without progress.
const SILENCE: Duration = Duration::from_secs(60);

pub(crate) struct Environment(pub(crate) HashMap<String, String>);

impl Environment {
    /// `None` if the variable is empty, too. Values from Secrets often end with a line break.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.get(name).is_some_and(|given| given.eq_ignore_ascii_case(value))
    }
}

/// An error that may pass without a change of settings.
#[derive(Debug)]
pub(crate) struct Transient(pub(crate) String);

impl fmt::Display for Transient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    /// Reads a whole response of at most `limit` bytes. `server` names its sender in errors.
    pub(crate) fn read(response: Result<Response<Body>, Error>, limit: u64, server: &str) -> Result<Reply> {
        let reply = response.and_then(|mut response| {
            let body = response.body_mut().with_config().limit(limit).read_to_vec()?;
            Ok(Reply { status: response.status().as_u16(), body })
        });
        reply.map_err(|error| {
            let cause = match error {
                Error::Io(error) => error.to_string(),
                Error::Timeout(_) | Error::HostNotFound | Error::ConnectionFailed | Error::Rustls(_) => {
                    error.to_string()
                }
                Error::BodyExceedsLimit(_) => "the answer is too long".to_owned(),
                _ => "invalid HTTP".to_owned(),
            };
            if cause.contains("certificate") {
                return anyhow!("{server} is not trusted: {cause}. Name the certificate of its CA in AWS_CA_BUNDLE");
            }
            anyhow!(Transient(format!("no answer from {server}: {cause}. Check the address and the network")))
        })
    }

    /// The text of the first XML element with this name, with entities undecoded.
    pub(crate) fn element(&self, name: &str) -> Option<&str> {
        let (_, rest) = str::from_utf8(&self.body).ok()?.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0.trim())
    }

    /// The name of the error, such as `NoSuchKey`; empty if there is none.
    pub(crate) fn code(&self) -> &str {
        let is_word = |code: &&str| code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphabetic());
        self.element("Code").filter(is_word).unwrap_or_default()
    }

    pub(crate) fn refusal(&self, server: &str, remedy: &str) -> anyhow::Error {
        let event = format!("{server} answered {} {}", self.status, self.code());
        let passing = ["RequestTimeout", "OperationAborted", "BadDigest", "Throttling", "IDPCommunicationError"];
        if matches!(self.status, 408 | 429 | 500 | 502..=504) || passing.contains(&self.code()) {
            return anyhow!(Transient(format!("{}. Check that server, or try again later", event.trim_end())));
        }
        anyhow!("{}. {remedy}", event.trim_end())
    }
}

/// A client for the server at `url`, which comes from `setting`. It also trusts the CAs in the file `bundle`.
pub(crate) fn agent(url: &str, setting: &str, bundle: Option<&str>) -> Result<Agent> {
    let uri: Uri = url.parse().unwrap_or_default();
    ensure!(
        matches!(uri.scheme_str(), Some("http" | "https")) && !url.contains('@'),
        "{setting} is not valid. Use https://HOST[:PORT] or http://HOST[:PORT], without credentials"
    );
    let mut tls = TlsConfig::builder();
    if uri.scheme_str() == Some("https") {
        let web = quorate_tls::Web::load(&Tls { authorities: bundle.map(Text::from), ..Tls::default() })
            .context("Can't load the trusted CAs. Install ca-certificates, or name a PEM file in AWS_CA_BUNDLE")?;
        let authorities = web.authorities.iter().map(|authority| Certificate::from_der(authority).to_owned());
        tls = tls.root_certs(RootCerts::from(authorities)).unversioned_rustls_crypto_provider(web.provider);
    }
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .timeout_resolve(Some(CONNECT_TIMEOUT))
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(SILENCE))
        .timeout_per_write(Some(SILENCE));
    Ok(config.build().into())
}
