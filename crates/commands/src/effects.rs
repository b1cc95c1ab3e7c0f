//! The effects of a command for replicas and the append-only file.
//!
//! A command that changed data is propagated as the client sent it. If it could have another result elsewhere or later,
//! it records other requests in its place.

use quorate_keyspace::Db;
use quorate_resp::{encode_request, push_bulk, push_multibulk};

/// Begins the argument of a PING that carries a request for the append-only file alone.
const FILE_ONLY: &[u8] = b"aof-only ";

/// The readers that get the effects of a script's commands (`redis.set_repl`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    All,
    /// Only the append-only file. It shares the replication log with the replicas, so each request is wrapped in a
    /// PING, which replicas ignore and [`file_only_request`] unwraps.
    File,
    None,
}

/// The request in wire form that `words` carry for the append-only file; `None` for any other request.
pub fn file_only_request<'w>(words: &[&'w [u8]]) -> Option<&'w [u8]> {
    let [b"PING", text] = words else { return None };
    text.strip_prefix(FILE_ONLY)
}

/// The database of a recorded request, and the offset at which the request ends.
#[derive(Debug, Clone, Copy)]
struct Bound {
    db: Db,
    end: usize,
}

/// The effects of one command, transaction or script. The next one uses the same value.
#[derive(Debug, Default)]
pub struct Effects {
    /// Number of changes, as in `rdb_changes_since_last_save`.
    dirty: u64,
    form: Form,
    /// Recorded requests in wire form, one after the other.
    wire: Vec<u8>,
    bounds: Vec<Bound>,
    /// Whether nothing reads the replication log, so that requests need not be written down.
    unheard: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// As the client sent it, if anything changed.
    #[default]
    Verbatim,
    /// Only the recorded requests.
    Recorded,
    /// As the client sent it, even if nothing changed (SCRIPT LOAD, FLUSHALL ...).
    Forced,
    /// As the client sent it, as a request that changes no data (PUBLISH).
    Told,
}

impl Effects {
    /// Counts changes. The command is then propagated as it came, unless it records other requests.
    #[inline]
    pub fn changed(&mut self, by: usize) {
        self.dirty += by as u64;
    }

    /// Records a request to propagate in place of the command.
    pub fn record(&mut self, db: Db, words: &[&[u8]]) {
        self.form = Form::Recorded;
        if self.unheard {
            return;
        }
        push_multibulk(&mut self.wire, words.len());
        for word in words {
            push_bulk(&mut self.wire, word);
        }
        self.bounds.push(Bound { db, end: self.wire.len() });
    }

    /// Sets whether the replication log has a reader for the requests of the next commands. The default is true.
    #[inline]
    pub fn set_heard(&mut self, heard: bool) {
        self.unheard = !heard;
    }

    /// Whether recorded requests will be read. If not, [`Effects::keep_local`] has the same effect without a request.
    #[inline]
    pub fn are_heard(&self) -> bool {
        !self.unheard
    }

    /// The size of the recorded requests in bytes.
    pub fn recorded_bytes(&self) -> usize {
        self.wire.len()
    }

    /// As [`Effects::record`], for a request that is in wire form already.
    pub fn record_wire(&mut self, db: Db, request: &[u8]) {
        self.form = Form::Recorded;
        self.wire.extend_from_slice(request);
        self.bounds.push(Bound { db, end: self.wire.len() });
    }

    /// Keeps the effects of the command `words` from all but these readers.
    #[inline]
    pub fn restrict(&mut self, readers: Readers, db: Db, words: &[&[u8]]) {
        match readers {
            Readers::All => {}
            Readers::File => self.wrap(db, words),
            Readers::None => self.clear(),
        }
    }

    #[cold]
    fn wrap(&mut self, db: Db, words: &[&[u8]]) {
        let mut requests: Vec<_> = self.recorded().map(|(db, wire)| (db, [FILE_ONLY, wire].concat())).collect();
        if self.is_verbatim() {
            let mut text = FILE_ONLY.to_vec();
            encode_request(&mut text, words);
            requests = vec![(db, text)];
        }
        self.clear();
        for (db, text) in &requests {
            self.record(*db, &[b"PING", text]);
        }
    }

    /// Propagates only recorded requests, even if there are none.
    pub fn keep_local(&mut self) {
        self.form = Form::Recorded;
    }

    /// Propagates the command even if no key changed.
    pub fn force(&mut self) {
        self.form = Form::Forced;
    }

    /// Propagates the command as one that changes no data.
    pub fn tell(&mut self) {
        self.form = Form::Told;
    }

    /// Whether the command is propagated as one that changes no data.
    pub fn is_told(&self) -> bool {
        self.form == Form::Told
    }

    /// Number of changes so far.
    #[inline]
    pub fn dirty(&self) -> u64 {
        self.dirty
    }

    /// Whether the command is propagated as the client sent it, as a change of data.
    #[inline]
    pub fn is_verbatim(&self) -> bool {
        match self.form {
            Form::Verbatim => self.dirty > 0,
            Form::Forced => true,
            Form::Recorded | Form::Told => false,
        }
    }

    /// Whether nothing changed and nothing is propagated.
    #[inline]
    pub fn is_none(&self) -> bool {
        self.dirty == 0 && self.form == Form::Verbatim
    }

    /// The recorded requests with their databases, in order.
    pub fn recorded(&self) -> impl ExactSizeIterator<Item = (Db, &[u8])> + Clone {
        self.bounds.iter().enumerate().map(|(index, &Bound { db, end })| {
            let start = index.checked_sub(1).map_or(0, |previous| self.bounds[previous].end);
            (db, &self.wire[start..end])
        })
    }

    /// Resets the effects for the next command, and frees a buffer of more than 1 MiB.
    #[inline]
    pub fn clear(&mut self) {
        self.dirty = 0;
        self.form = Form::Verbatim;
        if !self.bounds.is_empty() {
            self.wire.clear();
            self.bounds.clear();
            if self.wire.capacity() > 1 << 20 {
                self.wire = Vec::new();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_passed_on_as_it_came_unless_something_else_was_recorded() {
        let mut effects = Effects::default();
        assert!(!effects.is_verbatim() && effects.is_none());
        effects.changed(1);
        assert!(effects.is_verbatim());
        effects.record(Db(3), &[b"DEL", b"k"]);
        effects.record(Db(0), &[b"PING"]);
        assert!(!effects.is_verbatim());
        let recorded: Vec<_> = effects.recorded().map(|(db, wire)| (db.0, wire.to_vec())).collect();
        assert_eq!(recorded, [(3, b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n".to_vec()), (0, b"*1\r\n$4\r\nPING\r\n".to_vec())]);
        effects.clear();
        assert_eq!((effects.dirty(), effects.recorded().len()), (0, 0));
        effects.force();
        assert!(effects.is_verbatim());
        effects.set_heard(false);
        effects.record(Db(0), &[b"PING"]);
        assert!(!effects.is_verbatim() && !effects.is_none() && effects.recorded().len() == 0);
        effects.set_heard(true);
        effects.tell();
        assert!(effects.is_told() && !effects.is_verbatim() && !effects.is_none());
    }
}
