//! Compares the new deployment with the old one, before a link has copied anything.

use std::path::PathBuf;

use quorate_access::{Login, LoginOptions, Variables};
use quorate_tls::Encryption;
use quorate_topology::Address;

use super::{Finding, Severity, Target};

/// The result of a link's check of readiness.
pub struct Readiness {
    /// The link or its switch would refuse.
    pub blockers: Vec<String>,
    /// Applications may notice these differences.
    pub notes: Vec<String>,
}

#[derive(clap::Args)]
pub(super) struct Options {
    /// Also check this new deployment, whose password may be in QUORATE_AUTH. Implies --link.
    #[arg(long, value_name = "TARGET")]
    pub(super) target: Option<quorate_access::Target>,
    /// As --user, for the target.
    #[arg(long, value_name = "NAME", requires = "target")]
    target_user: Option<String>,
    /// As --tls, for the target.
    #[arg(long, requires = "target")]
    target_tls: bool,
    /// As --cacert, for the target.
    #[arg(long, value_name = "FILE", requires = "target")]
    target_cacert: Option<PathBuf>,
    /// As --cert, for the target.
    #[arg(long, value_name = "FILE", requires = "target_key")]
    target_cert: Option<PathBuf>,
    /// As --key, for the target.
    #[arg(long, value_name = "FILE", requires = "target_cert")]
    target_key: Option<PathBuf>,
}

impl Options {
    pub(super) fn examine(self, old: (&[Address], &Login), target: &dyn Target) -> Vec<Finding> {
        let Some(server) = self.target else { return Vec::new() };
        let encryption = Encryption {
            tls: self.target_tls,
            cacert: self.target_cacert,
            cert: self.target_cert,
            key: self.target_key,
            ..Encryption::default()
        };
        let options = LoginOptions { user: self.target_user, encryption, ..LoginOptions::default() };
        let variables = Variables { passwords: &["QUORATE_AUTH"], ..Variables::TARGET };
        let login = options.login_with(&server, variables, |_| ()).map_err(|error| format!("{error:#}"));
        let finding = |severity, text| Finding { severity, server: server.to_string(), topic: "target", text };
        match login.and_then(|login| target.check_deployment(old, (&server.addresses, &login))) {
            Ok(Readiness { blockers, notes }) => {
                let blockers = blockers.into_iter().map(|text| finding(Severity::Blocker, text));
                blockers.chain(notes.into_iter().map(|text| finding(Severity::Note, text))).collect()
            }
            Err(why) => vec![finding(Severity::Unchecked, why)],
        }
    }
}
