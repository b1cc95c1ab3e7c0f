//! The directives of the append-only file (AOF).

use crate::choice::Choice;
use crate::quantity::{INT, LONG, decimal, memory};
use crate::spec::{Apply, Flags, Form, Refusal, Spec, checked_text, choice, kept, number, switch};
use crate::text::Text;

#[derive(Debug, Clone, PartialEq)]
pub struct AppendOnly {
    /// `appendonly`.
    pub enabled: bool,
    /// `appendfilename`: the beginning of the file names.
    pub file_name: Text,
    /// `appenddirname`: the folder of the files, inside of `dir`.
    pub directory: Text,
    /// `appendfsync`: when written data is synced to disk.
    pub fsync: Fsync,
    /// `no-appendfsync-on-rewrite`: don't sync during a rewrite.
    pub no_fsync_on_rewrite: bool,
    /// `auto-aof-rewrite-percentage`: growth after which a rewrite starts; 0 disables automatic rewrites.
    pub rewrite_percentage: u32,
    /// `auto-aof-rewrite-min-size`: size in bytes below which no automatic rewrite starts.
    pub rewrite_min_size: u64,
    /// `aof-load-truncated`: load a file whose last command is incomplete.
    pub load_truncated: bool,
    /// `aof-use-rdb-preamble`: begin a rewritten file with a snapshot.
    pub snapshot_first: bool,
    /// `aof-timestamp-enabled`: write timestamps to the file.
    pub timestamps: bool,
    /// `aof-rewrite-incremental-fsync`: sync the new file every few megabytes during a rewrite.
    pub incremental_fsync: bool,
    /// `aof-disable-auto-gc`: keep files that are no longer needed.
    pub keep_history: bool,
}

impl Default for AppendOnly {
    fn default() -> AppendOnly {
        AppendOnly {
            enabled: false,
            file_name: "appendonly.aof".into(),
            directory: "appendonlydir".into(),
            fsync: Fsync::EverySecond,
            no_fsync_on_rewrite: false,
            rewrite_percentage: 100,
            rewrite_min_size: 64 << 20,
            load_truncated: true,
            snapshot_first: true,
            timestamps: false,
            incremental_fsync: true,
            keep_history: false,
        }
    }
}

/// When written data is synced to disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fsync {
    /// At most one second after the write.
    EverySecond,
    /// Before the client gets its reply.
    Always,
    /// When the kernel decides.
    No,
}

impl Choice for Fsync {
    const WORDS: &'static [(&'static str, Fsync)] =
        &[("everysec", Fsync::EverySecond), ("always", Fsync::Always), ("no", Fsync::No)];
}

pub(super) static TABLE: &[Spec] = &[
    switch("appendonly", |c| c.append_only.enabled, |c, on| c.append_only.enabled = on)
        .is(Flags::NOT_WHILE_LOADING)
        .applies(Apply::AppendOnly)
        .means("Write each change to the append-only file, and load that file at the start."),
    checked_text(
        "appendfilename",
        |name| check(name, "appendfilename can't be empty", "appendfilename can't be a path, just a filename"),
        |c| c.append_only.file_name.as_bytes(),
        |c, text| c.append_only.file_name = text.into(),
    )
    .is(Flags::IMMUTABLE)
    .takes("file name")
    .means("The beginning of the names of the append-only files."),
    checked_text(
        "appenddirname",
        |name| check(name, "appenddirname can't be empty", "appenddirname can't be a path, just a dirname"),
        |c| c.append_only.directory.as_bytes(),
        |c, text| c.append_only.directory = text.into(),
    )
    .is(Flags::IMMUTABLE)
    .takes("folder name")
    .means("The folder of the append-only files, inside of `dir`."),
    choice(
        "appendfsync",
        Fsync::words,
        |c| c.append_only.fsync.as_word(),
        |c, word| c.append_only.fsync = Choice::named(word),
    )
    .means("When the file is synced to disk: once a second, before each reply, or when the kernel decides."),
    switch(
        "no-appendfsync-on-rewrite",
        |c| c.append_only.no_fsync_on_rewrite,
        |c, on| c.append_only.no_fsync_on_rewrite = on,
    )
    .means("Don't sync the file during a rewrite. A power failure then loses more."),
    number(
        "auto-aof-rewrite-percentage",
        decimal(0, INT),
        |c| c.append_only.rewrite_percentage.into(),
        |c, n| {
            c.append_only.rewrite_percentage = n as u32;
        },
    )
    .takes("percent")
    .means("Rewrite the file when it has grown by this much since the last rewrite. 0 never does."),
    number(
        "auto-aof-rewrite-min-size",
        memory(0, LONG),
        |c| c.append_only.rewrite_min_size.into(),
        |c, n| {
            c.append_only.rewrite_min_size = n as u64;
        },
    )
    .means("Don't rewrite a smaller file automatically."),
    switch("aof-load-truncated", |c| c.append_only.load_truncated, |c, on| c.append_only.load_truncated = on)
        .means("Start even if the last command in the file is incomplete, and cut that command off."),
    kept(
        "aof-load-corrupt-tail-max-size",
        Form::Number(decimal(0, LONG)),
        "0",
        "only `quorate check-aof --fix` removes damaged data from the file",
    )
    .later(),
    switch("aof-use-rdb-preamble", |c| c.append_only.snapshot_first, |c, on| c.append_only.snapshot_first = on)
        .means("Begin a rewritten file with a snapshot, which is smaller and loads faster than commands."),
    switch("aof-timestamp-enabled", |c| c.append_only.timestamps, |c, on| c.append_only.timestamps = on)
        .means("Write timestamps into the file, for `quorate check-aof --truncate-to-timestamp`."),
    switch(
        "aof-rewrite-incremental-fsync",
        |c| c.append_only.incremental_fsync,
        |c, on| c.append_only.incremental_fsync = on,
    )
    .means("Sync the new file every few megabytes during a rewrite, and not all at its end."),
    switch("aof-disable-auto-gc", |c| c.append_only.keep_history, |c, on| c.append_only.keep_history = on)
        .is(Flags::HIDDEN)
        .means("Keep the files that a rewrite has replaced."),
];

fn check(name: &[u8], if_empty: &'static str, if_path: &'static str) -> Result<(), Refusal> {
    match name {
        [] => Err(if_empty.into()),
        name if super::snapshots::is_file_name(name) => Ok(()),
        _ => Err(if_path.into()),
    }
}
