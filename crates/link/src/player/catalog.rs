//! Gives a target the functions and users of its source.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use quorate_formats::dump;
use quorate_journal::Catalog;

use crate::connection::{Connection, bytes, items};
use crate::deployment::{Deployment, Facts};
use crate::process::log;
use crate::recording::read_catalog;
use crate::timing::GRACE;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct KeptUsers {
    /// Leave this user of the target as it is. So are `default`, the one in --user, and the one in `masteruser`.
    #[arg(long, value_name = "NAME")]
    keep_user: Vec<String>,
}

/// The rules of each user in lines of ACL LIST.
pub(crate) fn users(catalog: &Catalog) -> BTreeMap<&[u8], Vec<&[u8]>> {
    let user = |line| {
        let mut words = <[u8]>::split(line, |byte| *byte == b' ').filter(|word| !word.is_empty()).skip(1);
        Some((words.next()?, words.collect()))
    };
    catalog.users.iter().map(Vec::as_slice).filter_map(user).collect()
}

impl KeptUsers {
    /// A change of these users would lock out the target's own nodes, or us.
    pub(crate) fn at(&self, target: &Deployment, connection: &mut Connection) -> Result<BTreeSet<Vec<u8>>> {
        let for_nodes = connection.call_if_known(&["CONFIG", "GET", "masteruser"])?.map(items).transpose()?;
        let named = self.keep_user.iter().chain(&target.access.user).map(|name| name.as_bytes().to_vec());
        Ok(named.chain([b"default".to_vec()]).chain(for_nodes.into_iter().flatten().skip(1).map(bytes)).collect())
    }

    /// Gives one server the catalog. It also loses the users in `former` that the catalog doesn't have.
    pub(crate) fn give(
        &self,
        target: &Deployment,
        server: &Facts,
        catalog: &Catalog,
        former: &BTreeSet<Vec<u8>>,
    ) -> Result<()> {
        let mut connection = target.connect(server, GRACE)?;
        let has_slots = server.is_primary && !server.slots.is_empty();
        if has_slots && read_catalog(&mut connection)?.functions != catalog.functions {
            let mut payload = Vec::new();
            dump::encode_functions(&mut payload, catalog.functions.iter().map(Vec::as_slice), &Default::default());
            connection.call(&[b"JOURNAL".as_slice(), b"FUNCTIONS", &payload]).context("can't load the functions")?;
        }
        let lines = items(connection.call(&["ACL", "LIST"])?)?.into_iter().map(bytes).collect();
        let present = Catalog { users: lines, ..Catalog::default() };
        let wanted = users(catalog);
        let present = users(&present);
        let kept = self.at(target, &mut connection)?;
        let changed = wanted.iter().filter(|(name, rules)| present.get(*name) != Some(rules));
        let removed = present.keys().filter(|name| former.contains(**name) && !wanted.contains_key(*name));
        let mut requests = Vec::from_iter(
            changed.map(|(name, rules)| [&[b"ACL".as_slice(), b"SETUSER", name, b"reset"], &rules[..]].concat()),
        );
        requests.extend(removed.map(|name| vec![b"ACL".as_slice(), b"DELUSER", name]));
        requests.retain(|request| !kept.contains(request[2]));
        if requests.is_empty() || (server.plain.is_some() && !has_slots) {
            return Ok(());
        }
        // The plain port stores a change, and brings it to all nodes, also to later ones.
        if let Some(plain) = &server.plain {
            connection = target.access.connect(plain, GRACE)?;
        }
        let mut result = Ok(());
        for request in requests {
            let reply = connection.ask(&request)?;
            let name = request[2].escape_ascii();
            let judged = connection.judge(reply).map(drop);
            result = result.and(judged.with_context(|| format!("can't set the user {name}; --keep-user skips it")));
        }
        if server.plain.is_none()
            && !connection.accepts(&["ACL", "SAVE"])?
            && !connection.accepts(&["CONFIG", "REWRITE"])?
        {
            let address = &server.address;
            log(format_args!("{address} can't save its users, and loses them at a restart. Give it an aclfile"));
        }
        result
    }
}
