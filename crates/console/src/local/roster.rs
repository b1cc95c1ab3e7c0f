//! The addresses and names of the nodes of a local deployment, for `quorate status`, `top` and `dashboard`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_access::Target;
use quorate_topology::Address;

use super::FOLDER;
use super::deployment::here;
use super::folder::Folder;
use crate::WrongArguments;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct RosterFolder {
    /// Folder of the deployment that quorate up started, which gives its nodes their names (default: quorate-local).
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
}

/// The list of nodes in a folder of `quorate up`. Nodes may be added and removed while it is in use.
#[derive(Debug)]
pub(crate) struct Roster {
    path: PathBuf,
    /// Whether the user gave no address, so that the list also says which nodes to ask.
    pub(crate) has_seeds: bool,
    /// The password of the servers. It is for no address that the user gave, which may be another deployment's.
    pub(crate) password: Option<String>,
}

impl RosterFolder {
    /// The nodes to ask first, and the local deployment if there is one. `given` has the targets on the command line.
    pub(crate) fn locate(&self, given: &[Target]) -> Result<(Target, Option<Roster>)> {
        if let [Target { path: Some(path), .. }] = given
            && Folder::exists(path)
        {
            return RosterFolder { dir: Some(path.clone()) }.locate(&[]);
        }
        let target = Target::join(given).map_err(|error| WrongArguments(error.to_string()))?;
        let path = self.dir.as_deref().unwrap_or(Path::new(FOLDER));
        let folder = match Folder::open(path) {
            Ok(folder) => folder,
            Err(_) if self.dir.is_none() && !given.is_empty() => return Ok((target, None)),
            Err(error) => {
                let remedy =
                    "give a folder of quorate init, a URL or HOST:PORT, or the folder of quorate up with --dir";
                return Err(WrongArguments(format!("{error}; {remedy}")).into());
            }
        };
        let password = folder.password().filter(|_| given.is_empty()).map(str::to_owned);
        let roster = Roster { path: folder.path.clone(), has_seeds: given.is_empty(), password };
        if roster.has_seeds {
            return Ok((Target::at(names(&folder).into_keys().collect()), Some(roster)));
        }
        // Other servers may have taken the ports of a deployment that was stopped.
        let runs = folder.nodes().any(|node| node.runs());
        Ok((target, runs.then_some(roster)))
    }
}

impl Roster {
    /// The present nodes. None if the folder is gone.
    pub(crate) fn read(&self) -> Option<BTreeMap<Address, String>> {
        Folder::open(&self.path).ok().as_ref().map(names)
    }
}

pub(super) fn names(folder: &Folder) -> BTreeMap<Address, String> {
    folder.nodes().map(|node| (here(node.port), node.name.clone())).collect()
}
