//! The options for the servers of a backup or a link, and the parts of their replies.

use anyhow::{Result, bail};
use quorate_access::{Login, LoginOptions, Target, Variables};
use quorate_client::Reply;
use quorate_tls::Outgoing;

use crate::process::log;

#[derive(Clone, clap::Args)]
pub(crate) struct ServerOptions {
    /// Name of the primary, if the Sentinels watch several.
    #[arg(long, value_name = "NAME")]
    pub(crate) master_name: Option<String>,
    #[command(flatten)]
    pub(crate) login: LoginOptions,
}

impl ServerOptions {
    pub(crate) fn login(&self, target: &Target, variables: Variables) -> Result<Login> {
        self.login.login_with(target, variables, |text| log(text))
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

/// Empty unless the reply is a string.
pub(crate) fn bytes(reply: Reply) -> Vec<u8> {
    if let Reply::Bulk(bytes) | Reply::Simple(bytes) = reply { bytes } else { Vec::new() }
}

pub(crate) fn items(reply: Reply) -> Result<Vec<Reply>> {
    let Reply::Array(items) = reply else { bail!("a server has sent something else in place of a list") };
    Ok(items)
}
