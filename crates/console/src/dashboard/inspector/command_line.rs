//! Runs a command that a user has typed. The page waits for one answer, so commands that wait or subscribe are refused. Commands that
//! can harm the deployment need a confirmation.

use quorate_resp::{Reply, split_words};
use quorate_topology::{Address, Fault};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Inquiry;
use super::reply_text::text_of;

/// The decision about a command.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Run,
    /// Run it only after a confirmation. The text says what it does.
    Confirm(&'static str),
    Refuse(&'static str),
}
use Verdict::{Confirm, Refuse, Run};

const WAITS: Verdict =
    Refuse("This command waits for other clients, but the page shows one answer at once. Use redis-cli.");
const STREAMS: Verdict =
    Refuse("This command gets a stream of messages, but the page shows one answer. Use redis-cli.");
const SESSION: Verdict =
    Refuse("This command changes only its own connection, and each command of the page has a new one. Use redis-cli.");
const ROLES: Verdict = Confirm("It changes the roles or the slots of nodes.");

/// Commands that need a decision, by name or by name and subcommand. The first line that fits decides; all other commands run.
const VERDICTS: &[(&str, Verdict)] = &[
    ("blpop brpop blmove blmpop brpoplpush bzpopmin bzpopmax bzmpop wait waitaof", WAITS),
    ("subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe monitor sync psync replconf", STREAMS),
    ("select", Refuse("Choose the database beside the command line instead.")),
    ("multi exec discard watch unwatch auth hello reset quit asking readonly readwrite", SESSION),
    (
        "client|reply client|tracking client|caching client|setname client|setinfo client|no-evict client|no-touch",
        SESSION,
    ),
    ("client|sync-replication", SESSION),
    ("flushall flushdb", Confirm("It deletes all keys.")),
    ("shutdown", Confirm("It stops the server.")),
    ("syncset|alone", Confirm("New writes are lost if this host fails before a replica has synced.")),
    ("syncset|force", Confirm("Acknowledged writes that this server lacks are lost.")),
    ("debug", Confirm("It can block or crash the server.")),
    ("keys", Confirm("It reads all keys at once, and other clients wait meanwhile. SCAN reads a few at a time.")),
    ("save", Confirm("Other clients wait until the snapshot is written. BGSAVE works in the background.")),
    ("swapdb", Confirm("Clients of both databases see other keys at once.")),
    ("migrate", Confirm("It moves keys to another server.")),
    ("replicaof slaveof failover", ROLES),
    ("cluster|info cluster|nodes cluster|slots cluster|shards cluster|links cluster|myid cluster|myshardid", Run),
    ("cluster|keyslot cluster|countkeysinslot cluster|getkeysinslot cluster|replicas cluster|slaves cluster|help", Run),
    ("cluster|count-failure-reports cluster|getslotmigrations cluster|slot-stats cluster|balance", Run),
    ("cluster", ROLES),
    ("sentinel|masters sentinel|master sentinel|replicas sentinel|slaves sentinel|sentinels sentinel|ckquorum", Run),
    ("sentinel|get-master-addr-by-name sentinel|myid sentinel|info-cache sentinel|explain sentinel|help", Run),
    ("sentinel", ROLES),
    (
        "config|set config|rewrite config|resetstat",
        Confirm("It changes the configuration or the statistics of the server."),
    ),
    ("acl|setuser acl|deluser acl|load acl|save", Confirm("It changes the rights of users.")),
    ("client|kill client|pause", Confirm("It disconnects or delays clients.")),
    (
        "script|flush script|kill function|flush function|kill function|delete function|restore",
        Confirm("Clients may need these scripts."),
    ),
    ("module|load module|loadex module|unload", Confirm("It changes the program of the server.")),
    (
        "latency|reset slowlog|reset memory|purge",
        Confirm("It removes records that others may need, or delays clients."),
    ),
];

/// Commands whose replies are reports with several lines.
const REPORTS: &str = "info cluster|info cluster|nodes client|list client|info latency|doctor latency|graph memory|doctor \
                       memory|malloc-stats lolwut";

/// The lower-case name of a command, and its name with its first argument.
fn names(words: &[Vec<u8>]) -> (String, String) {
    let lower = |word: &[u8]| String::from_utf8_lossy(word).to_lowercase();
    let name = words.first().map(|word| lower(word)).unwrap_or_default();
    let full = words.get(1).map_or_else(|| name.clone(), |word| format!("{name}|{}", lower(word)));
    (name, full)
}

fn judge(words: &[Vec<u8>]) -> &'static Verdict {
    let (name, full) = names(words);
    // After STREAMS, all words are keys and IDs.
    let mut options = words.iter().take_while(|word| !word.eq_ignore_ascii_case(b"STREAMS"));
    let waits = options.any(|word| word.eq_ignore_ascii_case(b"BLOCK"));
    if matches!(name.as_str(), "xread" | "xreadgroup") && waits {
        return &WAITS;
    }
    let fits = |(commands, _): &&(&str, Verdict)| commands.split(' ').any(|command| command == name || command == full);
    VERDICTS.iter().find(fits).map_or(&Run, |(_, verdict)| verdict)
}

pub(super) async fn answer(inquiry: Inquiry<'_>) -> Result<Value, String> {
    let line = inquiry.text("line").unwrap_or_default();
    let words = split_words(line.as_bytes()).ok_or("a quote is not closed, or has no space behind it")?;
    if words.is_empty() {
        return Err("type a command, such as GET key".to_owned());
    }
    match judge(&words) {
        Run => {}
        Confirm(_) if inquiry.fields["confirmed"] == true => {}
        Confirm(consequence) => return Ok(json!({ "confirm": consequence })),
        Refuse(reason) => return Err((*reason).to_owned()),
    }
    let begun = Instant::now();
    let mut session = inquiry.open().await?;
    let mut reply = session.connection.call(&words).await.map_err(failed(&session.address))?;
    let owner = moved_to(&reply).map(|named| inquiry.directory.by_name.get(&named).cloned().unwrap_or(named));
    if let Some(owner) = owner.filter(|owner| inquiry.directory.find(owner).is_ok()) {
        session = inquiry.connect(&owner).await?;
        reply = session.connection.call(&words).await.map_err(failed(&owner))?;
    }
    let (name, full) = names(&words);
    let is_report = REPORTS.split(' ').any(|report| report == name || report == full);
    Ok(json!({
        "text": text_of(&reply, is_report),
        "failed": matches!(reply, Reply::Error(_)),
        "node": session.address.to_string(),
        "took": begun.elapsed().as_secs_f64() * 1000.0,
    }))
}

fn failed(address: &Address) -> impl Fn(Fault) -> String {
    move |fault| match fault {
        Fault::Silent => format!(
            "{address} has not answered in time, and may still run the command; start the dashboard with a longer --timeout"
        ),
        fault => format!("{address}: {fault}"),
    }
}

/// The owner of the key's slot, if a cluster node names another one: `MOVED 3999 127.0.0.1:6381`.
fn moved_to(reply: &Reply) -> Option<Address> {
    Address::parse(reply.error()?.strip_prefix("MOVED ")?.split(' ').nth(1)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_wait_are_refused_and_dangerous_ones_need_a_confirmation() {
        let judged = |line: &str| judge(&split_words(line.as_bytes()).unwrap());
        for line in
            ["GET FLUSHALL", "set k v", "cluster nodes", "CONFIG GET *", "XREAD STREAMS block 0", "client list", "info"]
        {
            assert_eq!(judged(line), &Run, "{line}");
        }
        for line in
            ["FLUSHALL", "flushdb async", "Cluster Reset", "CONFIG SET a b", "keys *", "SENTINEL FAILOVER m", "cluster"]
        {
            assert!(matches!(judged(line), Confirm(_)), "{line}");
        }
        for line in [
            "blpop k 0",
            "XREAD block 0 STREAMS s $",
            "SUBSCRIBE c",
            "MONITOR",
            "MULTI",
            "select 1",
            "client reply off",
        ] {
            assert!(matches!(judged(line), Refuse(_)), "{line}");
        }
    }

    #[test]
    fn a_redirection_names_the_owner() {
        let reply = |text: &str| Reply::Error(text.into());
        assert_eq!(moved_to(&reply("MOVED 3999 h:1")), Address::parse("h:1"));
        assert_eq!(moved_to(&reply("ERR h:1")), None);
    }
}
