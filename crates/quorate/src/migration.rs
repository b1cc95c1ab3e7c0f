//! The abilities of this server, for `quorate migrate check`. The answers come from the code that a start would use.

use quorate_access::{Address, Login};
use quorate_config::{Config, Meaning, directives};
use quorate_link::link::forecast;
use quorate_operator::migration::{Readiness, Target};
use quorate_server::data::scripts::functions;
use quorate_server::data::table::table;
use quorate_server::data::users;

/// This program as the target of a migration.
pub struct ThisServer;

impl Target for ThisServer {
    fn has_command(&self, name: &str) -> bool {
        // The Redis nodes that stay in a cluster go on with their own slot migrations.
        table().catalog().find(name.as_bytes()).is_some() || name == "cluster|migration"
    }

    fn check_directive(&self, name: &str, value: &[u8]) -> Result<Option<String>, String> {
        let Some(spec) = directives::find(name.as_bytes()) else {
            // CONFIG GET shows the directives of modules even if no file names them.
            let is_of_module =
                name.contains('.') || ["search-", "ts-", "bf-", "cf-"].iter().any(|p| name.starts_with(p));
            return if is_of_module { Ok(None) } else { Err("the directive is unknown".to_owned()) };
        };
        if value.is_empty() || value == spec.get(&Config::default()) {
            return Ok(None);
        }
        let config = spec.try_value(value).map_err(|refusal| refusal.to_string())?;
        let unpublished = config.events.unpublished();
        Ok(match spec.meaning {
            Meaning::Accepted(why) | Meaning::ToCome(why) => Some(format!("has no effect in Quorate: {why}")),
            Meaning::Live if unpublished.is_empty() => None,
            Meaning::Live => Some(format!("has classes of events that Quorate never publishes: {unpublished}")),
        })
    }

    fn check_user(&self, line: &[u8]) -> Result<(), String> {
        let parsed = quorate_acl::parse_file(line, "ACL LIST", users::terms(&Config::default()));
        parsed.map(drop).map_err(|error| error.lines().trim_start_matches("ACL LIST:1: ").trim_end().to_owned())
    }

    fn check_deployment(&self, old: (&[Address], &Login), new: (&[Address], &Login)) -> Result<Readiness, String> {
        let findings = forecast::check(old, new).map_err(|error| format!("{error:#}"))?;
        Ok(Readiness { blockers: findings.blockers, notes: findings.notes })
    }

    fn check_library(&self, source: &[u8]) -> Result<(), String> {
        let read = functions::Reader::new(functions::options(&Config::default())).read(source);
        read.map(drop).map_err(|error| error.to_string())
    }
}
