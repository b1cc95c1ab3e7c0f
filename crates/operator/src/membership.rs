//! Tells the folder of a deployment that a command has removed a host, or has kept it after all.

use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_access::{Address, LoginOptions};

use crate::Command;

/// The state of a host after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    HasLeft,
    Stays,
}

/// Gets the path by which the user has named the deployment, and the host.
pub type RecordMembership = fn(&Path, &str, Membership) -> Result<()>;

pub(crate) struct HostChange {
    path: PathBuf,
    host: String,
    membership: Membership,
}

impl HostChange {
    /// The change that the command makes if it succeeds. `None` unless it names a folder or a file.
    pub(crate) fn of(command: &Command, access: &LoginOptions) -> Option<HostChange> {
        let (node, host) = match command {
            Command::Leave { node, .. } => (node, node.addresses.first()?.host.clone()),
            Command::DelNode { node, leaving, .. } => {
                (node, Address::parse(leaving).map_or_else(|| leaving.clone(), |it| it.host))
            }
            _ => return None,
        };
        let stays = matches!(command, Command::Leave { how, .. } if how.cancel);
        let membership = if stays { Membership::Stays } else { Membership::HasLeft };
        Some(HostChange { path: node.path.clone().or(access.login_folder.clone())?, host, membership })
    }

    /// The cluster has changed in any case, so a failure is only a warning.
    pub(crate) fn record(&self, record: RecordMembership) {
        if let Err(error) = record(&self.path, &self.host, self.membership) {
            eprintln!("The folder's list of hosts is outdated: {error:#}. Correct its file hosts");
        }
    }
}
