//! Gives the target of a migration the function libraries of this node, so that FCALL works for the keys that move.
//!
//! They go as a client's FUNCTION LOAD, which every target understands. A library of the same name at the target stays,
//! unless clients change ours during the migration.

use std::sync::Arc;

use quorate_resp::Reply;

use super::{End, Job, Pipe, refused};
use crate::control::server::Server;
use crate::data::scripts::functions::LibrarySet;
use crate::os::log;

/// The libraries that the target has been sent.
pub(super) struct Libraries {
    epoch: u64,
    sent: Arc<LibrarySet>,
}

impl Libraries {
    fn of(server: &Server) -> Libraries {
        Libraries { epoch: server.libraries.epoch(), sent: server.libraries.library_set() }
    }

    /// Sends all libraries, before the migration takes the connection over.
    pub(super) fn send(server: &Server, pipe: &mut Pipe) -> Result<Libraries, End> {
        let libraries = Libraries::of(server);
        for library in libraries.sent.libraries() {
            judge(&pipe.ask(&[b"FUNCTION".as_slice(), b"LOAD", &library.source])?)?;
        }
        Ok(libraries)
    }

    /// Sends the libraries that have changed since, over another connection.
    pub(super) fn send_changes(&mut self, server: &Server, job: &Job) -> Result<(), End> {
        if server.libraries.epoch() == self.epoch {
            return Ok(());
        }
        let before = std::mem::replace(self, Libraries::of(server)).sent;
        let mut pipe = Pipe::open(server, job)?;
        for library in self.sent.libraries().filter(|library| !before.has(library)) {
            judge(&pipe.ask(&[b"FUNCTION".as_slice(), b"LOAD", b"REPLACE", &library.source])?)?;
        }
        Ok(())
    }
}

/// Ends the migration if another attempt may succeed. Slots must be able to move to a node that never takes a library.
fn judge(reply: &Reply) -> Result<(), End> {
    let Reply::Error(error) = reply else { return Ok(()) };
    let error = String::from_utf8_lossy(error);
    if matches!(error.split(' ').next(), Some("OOM" | "BUSY" | "LOADING" | "NOAUTH" | "NOREPLICAS" | "MISCONF")) {
        return Err(End::Failed(refused(&error)));
    }
    // The nodes of a standby get their libraries from its link.
    if !error.contains("already exists") && !error.starts_with("READONLY") {
        log::warning(&format!(
            "The target of a migration refuses a function library, so FCALL may fail there: {error}"
        ));
    }
    Ok(())
}
