//! Gives a target the functions and users of its source.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use quorate_access::Connection;
use quorate_formats::dump;
use quorate_journal::Catalog;

use crate::connection::{bytes, items};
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
    let mut users = BTreeMap::new();
    for line in &catalog.users {
        // The first word is "user".
        let mut words = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).skip(1);
        if let Some(name) = words.next() {
            users.insert(name, words.collect());
        }
    }
    users
}

/// The requests that turn the users `present` into the users `wanted`, by name. Only users in `former_users` are deleted.
fn user_requests<'c>(
    present: &'c Catalog,
    wanted: &'c Catalog,
    former_users: &BTreeSet<Vec<u8>>,
) -> Vec<(&'c [u8], Vec<&'c [u8]>)> {
    let present = users(present);
    let wanted = users(wanted);
    let mut requests = Vec::new();
    for (&name, rules) in &wanted {
        if present.get(name) != Some(rules) {
            let mut request = vec![b"ACL".as_slice(), b"SETUSER", name, b"reset"];
            request.extend(rules);
            requests.push((name, request));
        }
    }
    for &name in present.keys() {
        if former_users.contains(name) && !wanted.contains_key(name) {
            requests.push((name, vec![b"ACL".as_slice(), b"DELUSER", name]));
        }
    }
    requests
}

/// Returns false if the server has no file for its users.
fn save_users(server: &Facts, connection: &mut Connection) -> Result<bool> {
    let is_saved = connection.try_call(&["ACL", "SAVE"])?;
    // On the way back to Redis, a rewrite would save a role that lasts only until the handover.
    let is_redis_replica = !server.is_primary && !server.has_journal_command;
    if is_saved || is_redis_replica {
        return Ok(is_saved);
    }
    connection.try_call(&["CONFIG", "REWRITE"])
}

impl KeptUsers {
    /// The users that stay as they are at all servers.
    pub(crate) fn names(&self, target: &Deployment) -> BTreeSet<Vec<u8>> {
        let mut kept = BTreeSet::from([b"default".to_vec()]);
        kept.extend(self.keep_user.iter().map(|name| name.as_bytes().to_vec()));
        if let Some(own) = &target.login.user {
            kept.insert(own.as_bytes().to_vec());
        }
        kept
    }

    /// The users that stay as they are at a server. A change of them would lock out the target's own nodes, or us.
    pub(crate) fn names_at(&self, target: &Deployment, connection: &mut Connection) -> Result<BTreeSet<Vec<u8>>> {
        let mut kept = self.names(target);
        if let Some(reply) = connection.call_if_known(&["CONFIG", "GET", "masteruser"])? {
            // The first item is the name of the directive.
            kept.extend(items(reply)?.into_iter().skip(1).map(bytes));
        }
        Ok(kept)
    }

    /// Gives one server the catalog. It also loses the users in `former_users` that the catalog doesn't have.
    pub(crate) fn give_catalog(
        &self,
        target: &Deployment,
        server: &Facts,
        catalog: &Catalog,
        former_users: &BTreeSet<Vec<u8>>,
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
        let kept = self.names_at(target, &mut connection)?;
        let mut requests = user_requests(&present, catalog, former_users);
        requests.retain(|(name, _)| !kept.contains(*name));
        let gets_users_from_primaries = server.plain_address.is_some() && !has_slots;
        if requests.is_empty() || gets_users_from_primaries {
            return Ok(());
        }
        // The client port stores a change, and brings it to all nodes, also to later ones.
        if let Some(plain_address) = &server.plain_address {
            connection = Connection::open(plain_address, &target.login)?.with_limit(GRACE)?;
        }
        let mut result = Ok(());
        for (name, request) in requests {
            let reply = connection.ask(&request)?;
            // The other users are still set, and the first error is returned.
            if result.is_ok()
                && let Err(error) = connection.require_success(reply)
            {
                let name = name.escape_ascii();
                result = Err(error.context(format!("can't set the user {name}; --keep-user skips it")));
            }
        }
        if server.plain_address.is_some() {
            return result;
        }
        let is_saved = save_users(server, &mut connection)?;
        if !is_saved {
            let address = &server.address;
            log(format_args!("{address} can't save its users, and loses them at a restart. Give it an aclfile"));
        }
        result
    }
}
