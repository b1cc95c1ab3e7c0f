//! Handles included files in CONFIG REWRITE, which writes only the main file.
//!
//! A directive in the main file can override an included file. `user` lines and a Sentinel's lines can't: a start fails
//! if a user or a primary is defined twice. So the text of an included file replaces its `include` line if the file has
//! `sentinel` lines, or `user` lines that are no longer in force.

use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::include;
use crate::line;
use crate::parse::{Loaded, Mode, Source, load_each};
use crate::replace;
use crate::rewrite::{UserLines, user_line};

/// The text of a file, in which the text of included files may have replaced their `include` lines.
pub(crate) struct Merged {
    pub(crate) text: Vec<u8>,
    /// The included files whose text was copied into `text`.
    pub(crate) files: Vec<PathBuf>,
}

impl Merged {
    /// Removes read permissions from the file at `path` that a copied file did not give, because the copy may contain
    /// secrets. Only the owner can do this. An error is ignored, because a Sentinel must be able to save its votes in
    /// any case.
    pub(crate) fn restrict(&self, path: &Path) {
        let mode = |path: &Path| fs::metadata(path).map_or(0o777, |about| about.permissions().mode() & 0o777);
        let allowed = self.files.iter().fold(0o777, |allowed, file| allowed & (mode(file) | 0o700));
        if mode(path) & !allowed != 0 {
            let _ = fs::set_permissions(path, Permissions::from_mode(mode(path) & allowed));
        }
    }
}

/// Replaces `include` lines by the text of their files, if a rewrite of `old` needs this.
pub(crate) fn merged(old: &[u8], mode: Mode, users: UserLines<'_>) -> Merged {
    let mut merged = Merged { text: old.to_vec(), files: Vec::new() };
    if !has_includes(old) {
        return merged;
    }
    let back = read_back(old, mode);
    let are_users_right = users.lines.is_empty() || (users.are_defined_by)(&back.users);
    let must_go = |file: &Loaded| !file.sentinel.is_empty() || !(file.users.is_empty() || are_users_right);
    merged.text = without_files(old, mode, &must_go, &mut merged.files);
    merged
}

fn without_files(text: &[u8], mode: Mode, must_go: &dyn Fn(&Loaded) -> bool, gone: &mut Vec<PathBuf>) -> Vec<u8> {
    let mut out: Vec<Vec<u8>> = Vec::new();
    for line in line::all(text) {
        let files = line::value_of(b"include", line).map(|pattern| include::files(&pattern)).unwrap_or_default();
        let goes = |file: &PathBuf| load_each(mode, &[Source::File(file.clone())]).is_ok_and(|loaded| must_go(&loaded));
        if !files.iter().any(goes) {
            out.push(line.to_vec());
            continue;
        }
        for file in files {
            let name = file.as_os_str().as_bytes();
            match replace::read(&file) {
                Ok(text) if goes(&file) => {
                    out.push([b"# From the included file ", &*line::quoted(name)].concat());
                    out.push(without_files(&text, mode, must_go, gone));
                    gone.push(file);
                }
                _ => out.push([b"include ", &*line::quoted(&include::literal(name))].concat()),
            }
        }
    }
    out.join(&b'\n')
}

pub(crate) fn has_includes(text: &[u8]) -> bool {
    line::all(text).any(|line| line::value_of(b"include", line).is_some())
}

/// The `user` lines to write into a file with the text `old`; `None` if its own `user` lines stay.
pub(crate) fn lines_to_write(old: &[u8], mode: Mode, users: UserLines<'_>) -> Option<Vec<Vec<u8>>> {
    let is_user = |line: &[u8]| line::words(line).first().is_some_and(|name| name.eq_ignore_ascii_case(b"user"));
    let has_users = line::all(old).any(is_user);
    let of_files = if has_includes(old) { read_back(old, mode).users } else { Vec::new() };
    if of_files.iter().any(|kept| kept.place.file.is_some()) {
        // `None`, because otherwise `merged` would have copied these users into the text.
        return None;
    }
    let go_without_saying = !has_users && (users.are_defined_by)(&[]);
    let lines = if go_without_saying { &[] } else { users.lines };
    Some(lines.iter().map(|line| user_line(line)).collect())
}

/// Reads a text as the next start would, but skips lines that would make the start fail.
pub(crate) fn read_back(text: &[u8], mode: Mode) -> Loaded {
    let read = |text: Vec<u8>| load_each(mode, &[Source::Text(text)]);
    read(text.to_vec()).unwrap_or_else(|_| {
        let fine: Vec<&[u8]> = line::all(text).filter(|line| read(line.to_vec()).is_ok()).collect();
        read(fine.join(&b'\n')).or_else(|_| read(Vec::new())).expect("an empty text can be read")
    })
}
