//! A small value in a journal's directory that changes with each upload.
//!
//! Buckets limit the versions of one object. So only the first value has the plain name, which earlier releases read. Each later
//! one has the number of its batch behind that name, and the one before it is deleted.

use anyhow::Result;
use quorate_archive::Archive;

use super::listing::{Journal, path};

pub(super) struct Series {
    stem: &'static str,
    has_plain_name: bool,
    /// The name of the newest value within the journal's directory.
    pub(super) newest: Option<String>,
}

pub(super) fn is_of_series(stem: &str, name: &str) -> bool {
    let Some(rest) = name.strip_prefix(stem) else { return false };
    rest.is_empty() || rest.strip_prefix('-').is_some_and(|batch| batch.len() >= 12 && batch.parse::<u64>().is_ok())
}

impl Series {
    pub(super) fn of(journal: &Journal, stem: &'static str) -> Series {
        let newest = journal.object_names.iter().filter(|name| is_of_series(stem, name)).max().cloned();
        Series { stem, has_plain_name: journal.has_object(stem), newest }
    }

    /// `None` also if a running backup has just replaced the value.
    pub(super) fn get(&self, archive: &Archive, journal: u64) -> Result<Option<Vec<u8>>> {
        let Some(name) = &self.newest else { return Ok(None) };
        archive.get(&path(journal, name))
    }

    pub(super) fn put(&mut self, archive: &Archive, journal: u64, batch: u64, value: &[u8]) -> Result<()> {
        let name = if self.has_plain_name { format!("{}-{batch:012}", self.stem) } else { self.stem.to_owned() };
        archive.put(&path(journal, &name), value)?;
        if let Some(old) = &self.newest
            && old != self.stem
            && *old != name
        {
            // A value that stays does no harm, and goes with its journal.
            let _ = archive.delete(&path(journal, old));
        }
        self.has_plain_name = true;
        self.newest = Some(name);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::listing::HEAD_OBJECT;

    #[test]
    fn a_series_that_has_lost_its_plain_name_gets_it_back() {
        let directory = tempfile::tempdir().unwrap();
        let archive = Archive::open(directory.path().to_str().unwrap()).unwrap();
        archive.put(&path(1, "head-000000000002"), b"old").unwrap();
        let journal = || Journal::find(&archive, 1).unwrap().unwrap();
        let mut heads = Series::of(&journal(), HEAD_OBJECT);

        heads.put(&archive, 1, 3, b"new").unwrap();
        assert_eq!(journal().object_names, ["head"]);
        heads.put(&archive, 1, 4, b"newer").unwrap();
        assert_eq!(journal().object_names, ["head", "head-000000000004"]);
    }
}
