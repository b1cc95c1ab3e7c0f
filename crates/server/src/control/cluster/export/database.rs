//! Keeps the connection to the target of a migration in the database of each request.

use std::io::{self, ErrorKind};

use quorate_keyspace::Db;
use quorate_resp::encode_request;

use super::Pipe;
use super::tail::Unmovable;

/// The database that the target has selected.
pub(super) struct Selection {
    selected: Db,
    /// Whether the target has all our databases. A failed SELECT would leave the keys after it in the wrong one.
    has_all: bool,
}

impl Selection {
    pub(super) fn new(has_all: bool) -> Selection {
        Selection { selected: Db(0), has_all }
    }

    /// Asks the target for the last of our `databases`, while it still replies to each request.
    pub(super) fn of(pipe: &mut Pipe, databases: usize) -> io::Result<Selection> {
        let mut select = |number: usize| match pipe.call(&["SELECT", &number.to_string()]) {
            Err(error) if error.kind() == ErrorKind::Other => Ok(false),
            outcome => outcome.map(|_| true),
        };
        Ok(Selection::new(databases > 1 && select(databases - 1)? && select(0)?))
    }

    /// Appends a SELECT if the target is in another database.
    pub(super) fn select(&mut self, db: Db, out: &mut Vec<u8>) -> Result<(), Unmovable> {
        if db == self.selected {
            return Ok(());
        }
        if !self.has_all {
            let why = format!("The slots have keys in database {}. Give the target the same cluster-databases", db.0);
            return Err(Unmovable(why));
        }
        encode_request(out, &[b"SELECT", itoa::Buffer::new().format(db.0).as_bytes()]);
        self.selected = db;
        Ok(())
    }

    /// Returns to database 0, which every target has.
    pub(super) fn reset(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.selected) != Db(0) {
            encode_request(out, &[b"SELECT".as_slice(), b"0"]);
        }
    }

    /// Appends requests that must run in `db`.
    pub(super) fn write(&mut self, db: Db, requests: &[u8], out: &mut Vec<u8>) -> Result<(), Unmovable> {
        if !requests.is_empty() {
            self.select(db, out)?;
            out.extend_from_slice(requests);
        }
        Ok(())
    }
}
