//! DEBUG RELOAD and LOADAOF: load the dataset from its files again.

use quorate_commands::{Args, CommandError, Outcome};
use quorate_keyspace::Db;

use crate::data::request::call::Cx;
use crate::data::scripts::functions::LibrarySet;
use crate::os::log;
use crate::persist::load::{Conflict, load_exclusively};
use crate::persist::{aof, boot};

/// DEBUG RELOAD [NOSAVE] [NOFLUSH] [MERGE]
pub(super) fn reload(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut save = true;
    let mut flush = true;
    let mut conflict = Conflict::Refuse;
    for index in 2..args.len() {
        if args.is(index, "NOSAVE") {
            save = false;
        } else if args.is(index, "NOFLUSH") {
            flush = false;
        } else if args.is(index, "MERGE") {
            conflict = Conflict::Replace;
        } else {
            return Err(CommandError::text("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options."));
        }
    }
    let server = cx.server();
    let exclusive = cx.access.exclusive();
    if save {
        server.persistence.save_now(server, exclusive).map_err(|_| CommandError::text("ERR"))?;
    }
    // The file is opened first: if there is none, the dataset must not be emptied.
    let failed = |why: String| {
        log::warning(&format!("DEBUG RELOAD: {why}"));
        CommandError::text("ERR Error trying to load the RDB dump, check server logs.")
    };
    let input = boot::open(server).map_err(|error| failed(error.to_string()))?;
    if flush {
        for number in 0..server.space.databases() as u16 {
            server.space.reclaim().tables(exclusive.flush(Db(number)));
        }
    }
    let drop_expired = cx.local.published.role == crate::data::published::Role::Primary;
    let libraries = if flush { LibrarySet::default() } else { LibrarySet::clone(&server.libraries.library_set()) };
    let loaded = load_exclusively(server, exclusive, input, drop_expired, conflict, libraries);
    let loaded = loaded.map_err(|error| failed(error.to_string()))?;
    server.took_over(&loaded);
    log::warning("DB reloaded by DEBUG RELOAD");
    cx.ok()
}

/// DEBUG LOADAOF
pub(super) fn append_only_file(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let server = cx.server();
    if let Err(error) = aof::start::reload(&server.storage, cx.access.exclusive()) {
        log::warning(&format!("DEBUG LOADAOF: {error}"));
        return Err(CommandError::text("ERR Error trying to load the AOF files, check server logs."));
    }
    log::warning("Append Only File loaded by DEBUG LOADAOF");
    cx.ok()
}
