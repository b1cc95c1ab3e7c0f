//! The file in which a process notes that its directory has come from another address. A member has none.

use std::path::{Path, PathBuf};

use quorate_config::replace;
use quorate_stdx::Addr;

use crate::os::log;
use crate::os::process::plain;

pub(super) enum Note {
    /// No peer has confirmed the move yet. The other files may already have the new address.
    MovedFrom(Addr),
    /// The original has answered at this address.
    CopyOf(Addr),
}

pub(super) struct NoteFile {
    path: PathBuf,
    /// A note holds only for the IDs that it names.
    ids: Vec<String>,
}

impl NoteFile {
    pub(super) fn new(path: &Path, ids: &[String]) -> NoteFile {
        NoteFile { path: std::path::absolute(path).unwrap_or_else(|_| path.to_owned()), ids: ids.to_vec() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn read(&self) -> Option<Note> {
        let text = String::from_utf8(replace::read(&self.path).ok()?).ok()?;
        let words = Vec::from_iter(text.split_whitespace());
        let [kind, host, port, ids @ ..] = &words[..] else { return None };
        if !self.ids.iter().any(|id| ids.contains(&id.as_str())) {
            return None;
        }
        let addr = Addr::new(*host, port.parse().ok()?);
        Some(if *kind == "copy-of" { Note::CopyOf(addr) } else { Note::MovedFrom(addr) })
    }

    pub(super) fn write(&self, note: &Note) {
        let (kind, addr) = match note {
            Note::MovedFrom(addr) => ("moved-from", addr),
            Note::CopyOf(addr) => ("copy-of", addr),
        };
        let text = format!("{kind} {} {} {}\n", addr.host, addr.port, self.ids.join(" "));
        if let Err(error) = replace::write(&self.path, text.as_bytes()) {
            log::warning(&format!("Can't write {}: {}", self.path.display(), plain(&error)));
        }
    }

    pub(super) fn remove(&self) {
        // A note that stays only makes the next start check again.
        let _ = std::fs::remove_file(&self.path);
    }
}
