//! The ACL file (`aclfile`): one line for each user, as in ACL LIST.
//!
//! Lines that begin with `#` are comments. A file is loaded as a whole or not at all, so the errors of all lines are reported together.

use std::collections::HashSet;

use thiserror::Error;

use crate::rule::{merge, shown};
use crate::{Terms, User, Users, is_valid_name};

/// The errors in an ACL file, line after line.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0}WARNING: ACL errors detected, no change to the previously active ACL rules was performed")]
pub struct FileError(String);

impl FileError {
    /// The errors of the lines, without the sentence about their consequence.
    pub fn lines(&self) -> &str {
        &self.0
    }
}

/// Parses an ACL file. Errors call it `name`.
///
/// # Errors
/// The errors of all lines.
pub fn parse(text: &[u8], name: &str, terms: Terms<'_>) -> Result<Users, FileError> {
    let mut users = Users::new(terms);
    let mut seen = HashSet::new();
    let mut errors = String::new();
    // Some editors put a byte-order mark in front.
    let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
    for (index, line) in text.split(|&byte| byte == b'\n').enumerate() {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        match parse_line(line, (name, index + 1), &mut seen, terms) {
            Ok(user) => users.insert(user),
            Err(sentences) => errors += &sentences,
        }
    }
    if errors.is_empty() { Ok(users) } else { Err(FileError(errors)) }
}

/// The ACL file for these users.
pub fn text(users: &Users) -> Vec<u8> {
    let mut text = users.lines().join(&b'\n');
    text.push(b'\n');
    text
}

/// The user on line `number` of `file`, or the sentences about its errors.
fn parse_line<'l>(
    line: &'l [u8],
    (file, number): (&str, usize),
    seen: &mut HashSet<&'l [u8]>,
    terms: Terms<'_>,
) -> Result<User, String> {
    let no_user = |word| {
        let word = shown(word);
        format!("{file}:{number} should start with user keyword followed by the username, but starts with '{word}'. ")
    };
    let words: Vec<&[u8]> = line.split(|byte| matches!(byte, b' ' | b'\t')).filter(|word| !word.is_empty()).collect();
    let [keyword, name, words @ ..] = words.as_slice() else { return Err(no_user(line)) };
    if !keyword.eq_ignore_ascii_case(b"user") {
        return Err(no_user(keyword));
    }
    let shown_name = String::from_utf8_lossy(name);
    if !is_valid_name(name) {
        return Err(format!("'{file}:{number}: username '{shown_name}' contains invalid characters. "));
    }
    if !seen.insert(name) {
        return Err(format!("WARNING: Duplicate user '{shown_name}' found on line {number}. "));
    }
    let rules = merge(words).map_err(|begun| {
        format!("{file}:{number}: Unmatched parenthesis in selector definition, at '{}'. ", shown(words[begun]))
    })?;
    let mut user = User::new(name, terms);
    let mut errors = String::new();
    for rule in rules {
        if let Err(error) = user.apply(rule.trim_ascii(), terms) {
            errors += &format!("{file}:{number}: Error in applying operation '{}': {error}. ", shown(&rule));
        }
    }
    if errors.is_empty() { Ok(user) } else { Err(errors) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::terms;

    #[test]
    fn a_file_reads_as_it_is_written() {
        let users = parse(b"user a on nopass (~x +get) ~* &* +@all\r\n\nuser b on +get\n", "f", terms()).unwrap();
        let written = text(&users);
        assert_eq!(
            String::from_utf8(written.clone()).unwrap(),
            "user a on nopass ~* &* +@all (~x resetchannels -@all +get)\nuser b on resetchannels -@all +get\nuser default on \
             nopass ~* &* +@all\n"
        );
        assert_eq!(text(&parse(&written, "f", terms()).unwrap()).len(), written.len());
    }

    #[test]
    fn all_that_is_wrong_is_told_at_once() {
        let file = b"c\nuser a on\nuser a on\nuser q +foo\nuser \"z z\" on\nuser z (a\nuser \0 on\n\
                     USER\tt  on\t<secret (~a >secret)\n# a comment";
        let error = parse(file, "f", terms()).unwrap_err().to_string();
        assert_eq!(
            error,
            "f:1 should start with user keyword followed by the username, but starts with 'c'. WARNING: Duplicate user 'a' \
             found on line 3. f:4: Error in applying operation '+foo': Unknown command or category name in ACL. f:5: Error \
             in applying operation 'z\"': Syntax error. f:6: Unmatched parenthesis in selector definition, at '(a'. 'f:7: \
             username '\0' contains invalid characters. f:8: Error in applying operation '<...': The password you are \
             trying to remove from the user does not exist. f:8: Error in applying operation '(~a >...': Syntax error. \
             WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
        );
    }
}
