//! Compares the new deployment with the old one, before a link has copied anything.

use std::path::PathBuf;

use quorate_tls::Encryption;

use super::{Finding, Severity, Target};

/// The way into a deployment.
pub struct Login {
    /// Any of its servers, as HOST:PORT.
    pub server: String,
    /// `None` for the default user.
    pub user: Option<String>,
    /// `None` if the servers require no login.
    pub password: Option<String>,
    /// The options for TLS.
    pub encryption: Encryption,
}

/// The result of a link's check of readiness.
pub struct Readiness {
    /// The link or its switch would refuse.
    pub blockers: Vec<String>,
    /// Applications may notice these differences.
    pub notes: Vec<String>,
}

#[derive(clap::Args)]
pub(super) struct Options {
    /// Also check this new deployment, whose password is in QUORATE_AUTH. Implies --link.
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) target: Option<String>,
    /// As --user, for the target.
    #[arg(long, value_name = "NAME", requires = "target")]
    target_user: Option<String>,
    /// As --tls, for the target.
    #[arg(long, requires = "target")]
    target_tls: bool,
    /// As --cacert, for the target.
    #[arg(long, value_name = "FILE", requires = "target_tls")]
    target_cacert: Option<PathBuf>,
    /// As --cert, for the target.
    #[arg(long, value_name = "FILE", requires = "target_key")]
    target_cert: Option<PathBuf>,
    /// As --key, for the target.
    #[arg(long, value_name = "FILE", requires = "target_cert")]
    target_key: Option<PathBuf>,
}

impl Options {
    pub(super) fn examine(self, old: Login, target: &dyn Target) -> Vec<Finding> {
        let Some(server) = self.target else { return Vec::new() };
        let encryption = Encryption {
            tls: self.target_tls,
            cacert: self.target_cacert,
            cert: self.target_cert,
            key: self.target_key,
            ..Encryption::default()
        };
        let password = std::env::var("QUORATE_AUTH").ok().filter(|password| !password.is_empty());
        let new = Login { server: server.clone(), user: self.target_user, password, encryption };
        let finding = |severity, text| Finding { severity, server: server.clone(), topic: "target", text };
        match target.check_deployment(old, new) {
            Ok(Readiness { blockers, notes }) => {
                let blockers = blockers.into_iter().map(|text| finding(Severity::Blocker, text));
                blockers.chain(notes.into_iter().map(|text| finding(Severity::Note, text))).collect()
            }
            Err(why) => vec![finding(Severity::Unchecked, why)],
        }
    }
}
