//! Finds out whether the source of a migration lets a link follow it, before the target is closed.

use anyhow::{Result, bail};
use quorate_access::{Connection, ONE_TIME_COPY};

use crate::deployment::{Deployment, Facts};
use crate::timing::GRACE;

/// Parts of the errors with which a server rejects only the arguments of [`trial_of_psync`].
const BAD_ARGUMENTS: [&str; 3] = ["not an integer", "wrong number of arguments", "PSYNC FAILOVER"];

/// A PSYNC that passes the check of rights, and then fails. Redis 6 would begin a sync in spite of a wrong offset.
fn trial_of_psync(primary: &Facts) -> &'static [&'static str] {
    let major = primary.info.get("redis_version").and_then(|version| version.split('.').next()?.parse::<u32>().ok());
    if major.is_some_and(|major| major < 7) { &["PSYNC", "?", "-1", "FAILOVER"] } else { &["PSYNC", "?", "none"] }
}

/// The server's error, unless it is one that passes, such as LOADING.
fn refusal(connection: &mut Connection, words: &[&str]) -> Result<Option<String>> {
    Ok(connection.ask(words)?.error().filter(|error| error.starts_with("NOPERM") || error.starts_with("ERR")))
}

pub(super) fn require(source: &Deployment, primary: &Facts) -> Result<()> {
    // A link can do without functions and users if the server doesn't have them.
    let trials: [(&[&str], &[&str]); 4] = [
        (trial_of_psync(primary), &BAD_ARGUMENTS),
        (&["REPLCONF", "capa", "eof"], &[]),
        (&["FUNCTION", "DUMP"], &["ERR unknown command"]),
        (&["ACL", "LIST"], &["ERR unknown command"]),
    ];
    for (words, harmless) in trials {
        // A server that ignores the wrong arguments of PSYNC begins a sync, and answers nothing else on that connection.
        let mut connection = source.connect(primary, GRACE)?;
        let Some(error) = refusal(&mut connection, words)? else { continue };
        if !harmless.iter().any(|part| error.contains(part)) {
            let address = &primary.address;
            bail!(
                "a link needs {}, which {address} refuses: {error}. The target is unchanged. {ONE_TIME_COPY}",
                words[0]
            );
        }
    }
    Ok(())
}
