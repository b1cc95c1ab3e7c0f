//! A lineage as text, for INFO, snapshots and append-only files: words with commas between them.
//!
//! | words, in this order | form |
//! | --- | --- |
//! | the dataset id | 40 digits, or `none` |
//! | the branches | `ID/START/END` |
//! | the upcoming branches | `ID/START` |
//! | only for a damaged copy | `damaged` |
//! | the last write | `blank`, `earlier`, or `INDEX@END` with the index of its branch |

use std::fmt;

use super::{BRANCHES_MAX, Branch, Lineage, Written};
use crate::{Offset, ReplId};

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},", self.dataset.as_ref().map_or("none", ReplId::as_str))?;
        for Branch { id, start, end } in &self.branches {
            write!(f, "{id}/{start}/{end},")?;
        }
        for (id, start) in &self.upcoming {
            write!(f, "{id}/{start},")?;
        }
        f.write_str(if self.is_damaged { "damaged," } else { "" })?;
        match self.written {
            Written::Never => f.write_str("blank"),
            Written::Earlier => f.write_str("earlier"),
            Written::At(index, end) => write!(f, "{index}@{end}"),
        }
    }
}

fn offset(text: &str) -> Option<Offset> {
    text.parse().ok().map(Offset)
}

fn id(text: &str) -> Option<ReplId> {
    ReplId::parse(text.as_bytes())
}

impl Lineage {
    /// `None` for a text that is incomplete or contradicts itself.
    pub fn parse(text: &[u8]) -> Option<Lineage> {
        let mut words = std::str::from_utf8(text).ok()?.split(',');
        let first = words.next()?;
        let last = words.next_back()?;
        let mut lineage =
            Lineage { dataset: if first == "none" { None } else { Some(id(first)?) }, ..Lineage::default() };
        for word in words {
            let mut parts = word.splitn(3, '/');
            match (parts.next()?, parts.next().map(offset), parts.next().map(offset)) {
                ("damaged", None, _) => lineage.is_damaged = true,
                (name, Some(Some(start)), Some(Some(end))) if start <= end && lineage.upcoming.is_empty() => {
                    lineage.branches.push(Branch { id: id(name)?, start, end });
                }
                (name, Some(Some(start)), None) if start >= lineage.last_start()? => {
                    lineage.upcoming.push((id(name)?, start));
                }
                _ => return None,
            }
            if lineage.branches.len().max(lineage.upcoming.len()) > BRANCHES_MAX {
                return None;
            }
        }
        lineage.written = match last.split_once('@') {
            Some((index, end)) => {
                Written::At(index.parse().ok().filter(|index| *index < lineage.branches.len())?, offset(end)?)
            }
            None if last == "blank" => Written::Never,
            None if last == "earlier" => Written::Earlier,
            None => return None,
        };
        Some(lineage)
    }

    /// The least start of another upcoming branch.
    fn last_start(&self) -> Option<Offset> {
        self.upcoming.last().map(|(_, start)| *start).or(self.branches.last().map(|branch| branch.end))
    }

    /// The lineage of a server, from the names and values of its INFO. For Redis, Valkey and releases without lineages, it is
    /// inferred from their replication ids. `None` while the server loads, or if it reports neither.
    pub fn of_info<'a>(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Option<Lineage> {
        let mut latest = None;
        let mut previous = None;
        let mut limit = None;
        let mut end = None;
        let mut stated = None;
        let mut has_keys = false;
        let mut zeros = 0;
        for (name, value) in fields {
            match name {
                "loading" if value == "1" => return None,
                "lineage" => stated = Lineage::parse(value.as_bytes()),
                "master_replid" => latest = id(value),
                "master_replid2" => previous = id(value).filter(|id| *id != ReplId::NONE),
                "second_repl_offset" => limit = offset(value).map(|next| Offset(next.0.saturating_sub(1))),
                "master_repl_offset" => end = offset(value),
                // A save resets the count of changes.
                "rdb_changes_since_last_save" | "rdb_saves" => zeros += usize::from(value == "0"),
                _ => has_keys |= matches!(name.as_bytes(), [b'd', b'b', b'0'..=b'9', ..]),
            }
        }
        stated.or_else(|| {
            let previous = previous.zip(limit);
            let mut lineage = Lineage::inferred(latest?, previous, end?);
            match (zeros == 2, has_keys, previous) {
                (true, false, _) => lineage.written = Written::Never,
                (true, true, Some(_)) => lineage.written = Written::At(0, lineage.branches[0].end),
                _ => {}
            }
            Some(lineage)
        })
    }

    /// Like [`Lineage::of_info`], for the text of INFO.
    pub fn of_info_text(text: &str) -> Option<Lineage> {
        Lineage::of_info(crate::info::fields(text))
    }
}
