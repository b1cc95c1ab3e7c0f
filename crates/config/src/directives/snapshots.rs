//! The directives of RDB files.

use std::time::Duration;

use quorate_values::parse_u64;

use crate::config::Config;
use crate::declaration::directives;
use crate::quantity::{LONG, decimal};
use crate::spec::{Flags, Form, How, Lines, Refusal, kept};
use crate::text::Text;

directives! {
    pub struct Snapshots in Config.snapshots;

    /// Take a snapshot when the last one is SECONDS old and there are CHANGES since. `""` takes none.
    ///
    /// A snapshot is due when any rule applies.
    pub save: Vec<SaveRule> = vec![rule(3600, 1), rule(300, 100), rule(60, 10000)],
        special("save", get_save, set_save, Lines::As(save_lines)).is(Flags::MANY).takes("`SECONDS CHANGES` ...");

    /// Refuse writes after a failed snapshot, until one succeeds.
    pub stop_writes_on_error: bool = true,
        switch("stop-writes-on-bgsave-error");

    /// Compress strings in snapshots with LZF. `lzf`, `lz4` and `zstd` of Valkey mean `yes`.
    pub compression: bool = true,
        switch("rdbcompression").reads(&[("lzf", "yes"), ("lz4", "yes"), ("zstd", "yes")]);

    /// Write a checksum into snapshots, and check it when one is loaded.
    pub checksum: bool = true,
        switch("rdbchecksum").is(Flags::IMMUTABLE);

    kept(
        "sanitize-dump-payload",
        Form::Choice(&["no", "yes", "clients"]),
        "no",
        "the server always checks loaded and restored data in full",
    );

    /// The name of the snapshot, inside of `dir`.
    pub file_name: Text = "dump.rdb".into(),
        checked_text("dbfilename", check_file_name).is(Flags::PROTECTED).takes("file name").is(Flags::ONE_NODE);

    kept("rdb-del-sync-files", Form::Switch, "no", "a full sync leaves no RDB file behind");

    /// Sync a snapshot every few megabytes, and not all at its end.
    pub incremental_fsync: bool = true,
        switch("rdb-save-incremental-fsync");

    kept(
        "rdb-version-check",
        Form::Choice(&["strict", "relaxed"]),
        "strict",
        "the server always refuses files of unknown RDB versions",
    )
    .later();
    kept("forkless-infrastructure-enabled", Form::Switch, "no", NO_FORK).later();
    kept("forkless-policy", Form::Text, "require-fork", NO_FORK).later();
    kept("bgsave-default-method", Form::Choice(&["fork", "forkless"]), "fork", NO_FORK).later();
    kept("backupdirname", Form::Text, "backupdir", NO_BACKUP).later();
    kept("backup-sealed-ttl", Form::Number(decimal(0, LONG)), "0", NO_BACKUP).later();
    kept("preload-file", Form::Empty, "", "the server loads only its own files, so it refuses a name").later();
}

/// A snapshot is due when the last one is at least `within` old and at least `changes` keys have changed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaveRule {
    /// Whole seconds, at least 1.
    pub within: Duration,
    /// With 0, snapshots are taken even without changes.
    pub changes: u64,
}

fn rule(seconds: u64, changes: u64) -> SaveRule {
    SaveRule { within: Duration::from_secs(seconds), changes }
}

const NO_FORK: &str = "no snapshot needs a fork";
const NO_BACKUP: &str = "there is no command BACKUP";

fn check_file_name(name: &[u8]) -> Result<(), Refusal> {
    if is_file_name(name) { Ok(()) } else { Err("dbfilename can't be a path, just a filename".into()) }
}

/// Whether the name contains no path separator.
pub(super) fn is_file_name(name: &[u8]) -> bool {
    !name.iter().any(|byte| matches!(byte, b'/' | b'\\'))
}

fn get_save(config: &Config) -> Vec<u8> {
    let rules = config.snapshots.save.iter().map(|rule| format!("{} {}", rule.within.as_secs(), rule.changes));
    rules.collect::<Vec<_>>().join(" ").into_bytes()
}

/// Expects pairs of seconds and changes. One empty argument removes all rules.
fn set_save(config: &mut Config, arguments: &[&[u8]], how: How) -> Result<(), Refusal> {
    if arguments == [b""] {
        config.snapshots.save.clear();
        return Ok(());
    }
    const INVALID: &str = "Invalid save parameters";
    let (pairs, []) = arguments.as_chunks::<2>() else { return Err(INVALID.into()) };
    if how == How::Replace {
        config.snapshots.save.clear();
    }
    for [seconds, changes] in pairs {
        let seconds = parse_u64(seconds).filter(|&seconds| 0 < seconds && seconds <= i64::MAX as u64);
        let rule = rule(seconds.ok_or(INVALID)?, parse_u64(changes).ok_or(INVALID)?);
        // CONFIG REWRITE may have written a rule of the command line to the file, so the rule comes twice.
        if !config.snapshots.save.contains(&rule) {
            config.snapshots.save.push(rule);
        }
    }
    Ok(())
}

/// One line for each rule. Without rules an empty line, because the defaults would apply if there were none.
fn save_lines(config: &Config) -> Vec<Vec<Vec<u8>>> {
    if config.snapshots.save.is_empty() {
        return vec![vec![Vec::new()]];
    }
    let number = |number: u64| number.to_string().into_bytes();
    config.snapshots.save.iter().map(|rule| vec![number(rule.within.as_secs()), number(rule.changes)]).collect()
}
