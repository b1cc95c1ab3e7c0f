//! Writes the configuration to its file, for CONFIG REWRITE and DEBUG CONFIG-REWRITE-FORCE-ALL.
//!
//! Sentinels send CONFIG REWRITE with each change of role, also to a server that they replace because its disk hangs. That server must go
//! on answering. So a thread of its own then writes the file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_commands::{CommandError, Outcome};
use quorate_config::{Baseline, Config, Mode, Scope, Source};

use crate::control::server::Server;
use crate::data::replication::disk_watch::DiskState;
use crate::data::users::{self, KeptLines};
use crate::os::log;
use crate::os::process::plain;

type Rewrite = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// The newest rewrite that waits for the disk.
static WAITING: Mutex<Option<Rewrite>> = Mutex::new(None);
/// Held during a rewrite, so that an older one can't end after a newer one.
static WRITING: Mutex<()> = Mutex::new(());

/// Saves the present configuration and users.
///
/// # Errors
/// There is no file, it can't be written, or the disk hangs.
pub(super) fn rewrite(server: &Arc<Server>, scope: Scope) -> Outcome {
    let Some(path) = server.config_file.clone() else {
        return Err(CommandError::text("ERR The server is running without a config file"));
    };
    let config = server.config.load_full();
    let users = server.published().users.clone();
    let owner = Arc::clone(server);
    let rewrite = move || {
        let mut baseline = owner.config_baseline.lock();
        let next = baseline.as_ref().map_or_else(|| Config::clone(&config), |it| it.with_edits(&path, &config));
        let names = Vec::from_iter(users.iter().map(|user| user.name().to_vec()));
        let added = baseline.as_ref().map(|it| it.added_users(&path, &names)).unwrap_or_default();
        write(&path, &next, scope, &KeptLines::of(&config, &users, users::terms(&config)).with_added(added))?;
        *baseline = Some(Baseline::after_rewrite(&config, names));
        owner.shared.on_new_sources();
        Ok(())
    };
    let written = if server.disk.state(server.mono()) == DiskState::Works {
        let _writing = WRITING.lock();
        *WAITING.lock() = None;
        rewrite()
    } else {
        postpone(Box::new(rewrite))
            .and(Err(io::Error::other("the disk hangs. The file is written when it works again")))
    };
    written.map_err(|error| CommandError::Bytes(format!("ERR Rewriting config file: {}", plain(&error)).into_bytes()))
}

fn postpone(rewrite: Rewrite) -> io::Result<()> {
    let mut waiting = WAITING.lock();
    if waiting.is_none() {
        std::thread::Builder::new().name("config".to_owned()).spawn(|| {
            let _writing = WRITING.lock();
            let rewrite = WAITING.lock().take();
            // The log has the outcome.
            let _ = rewrite.map(|rewrite| rewrite());
        })?;
    }
    *waiting = Some(rewrite);
    Ok(())
}

fn write(path: &Path, config: &Config, scope: Scope, users: &KeptLines<'_>) -> io::Result<()> {
    quorate_config::rewrite(path, config, scope, users.lines())
        .inspect_err(|error| log::warning(&format!("CONFIG REWRITE failed: {}", plain(error))))?;
    log::notice("CONFIG REWRITE executed with success.");
    if let Err(error) = quorate_config::load(Mode::Server, &[Source::File(path.to_owned())]) {
        log::warning(&format!("The next start will fail: the rewritten configuration is invalid. {error}"));
    }
    Ok(())
}
