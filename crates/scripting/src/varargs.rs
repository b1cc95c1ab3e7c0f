//! Gives each function with `...` the local variable `arg` of Lua 5.1, which Luau lacks.
//!
//! It is a table of the further arguments, with their number in `n`. In a function that also uses `...` itself, it is nil. The
//! declaration is inserted behind the parameters, so line numbers stay. Functions that never mention `arg` pay nothing.

use std::borrow::Cow;

/// A script may have a local variable `select`.
const AS_TABLE: &[u8] = b" local arg = {n = _G.select('#', ...), ...};";
const AS_NIL: &[u8] = b" local arg;";

#[derive(Default)]
struct Function {
    /// The offset behind its parameters, once they have ended.
    body_at: Option<usize>,
    takes_dots: bool,
    uses_dots: bool,
    /// Functions within it count, too.
    mentions_arg: bool,
    open_blocks: usize,
}

/// Invalid source stays invalid, and the compiler reports it.
pub(crate) fn declare_arg(source: &[u8]) -> Cow<'_, [u8]> {
    let mut insertions = find_insertions(source);
    if insertions.is_empty() {
        return Cow::Borrowed(source);
    }
    insertions.sort_unstable();
    let mut changed = Vec::new();
    let mut copied = 0;
    for (at, declaration) in insertions {
        changed.extend_from_slice(&source[copied..at]);
        changed.extend_from_slice(declaration);
        copied = at;
    }
    changed.extend_from_slice(&source[copied..]);
    Cow::Owned(changed)
}

/// Each declaration with its offset.
fn find_insertions(source: &[u8]) -> Vec<(usize, &'static [u8])> {
    let mut insertions = Vec::new();
    let mut open: Vec<Function> = Vec::new();
    let mut tokens = Tokens { source, at: 0 };
    let mut last: &[u8] = b"";
    while let Some(token) = tokens.next() {
        let previous = std::mem::replace(&mut last, token);
        if token == b"function" {
            open.push(Function::default());
        }
        let Some(function) = open.last_mut() else { continue };
        let Some(body_at) = function.body_at else {
            if token == b")" {
                // A return type shows that the script was written for Luau.
                let has_return_type = matches!(tokens.clone().next(), Some(b":"));
                function.takes_dots = previous == b"..." && !has_return_type;
                function.body_at = Some(tokens.at);
            }
            continue;
        };
        match token {
            b"..." => function.uses_dots = true,
            b"arg" if !matches!(previous, b"." | b":") => function.mentions_arg = true,
            b"if" | b"do" => function.open_blocks += 1,
            b"end" if function.open_blocks > 0 => function.open_blocks -= 1,
            b"end" => {
                if function.takes_dots && function.mentions_arg {
                    insertions.push((body_at, if function.uses_dots { AS_NIL } else { AS_TABLE }));
                }
                let uses_outer_arg = function.mentions_arg && !function.takes_dots;
                open.pop();
                if let Some(outer) = open.last_mut() {
                    outer.mentions_arg |= uses_outer_arg;
                }
            }
            _ => {}
        }
    }
    insertions
}

/// Words, strings, runs of dots, and single other bytes. Comments and spaces are left out.
#[derive(Clone)]
struct Tokens<'s> {
    source: &'s [u8],
    at: usize,
}

impl<'s> Iterator for Tokens<'s> {
    type Item = &'s [u8];

    fn next(&mut self) -> Option<&'s [u8]> {
        loop {
            let rest = &self.source[self.at..];
            let len = match rest {
                [] => return None,
                [b'-', b'-', text @ ..] => {
                    2 + long_string_len(text).unwrap_or_else(|| run_len(text, |byte| !matches!(byte, b'\n' | b'\r')))
                }
                [b'[', ..] => long_string_len(rest).unwrap_or(1),
                [b'"' | b'\'' | b'`', ..] => quoted_len(rest),
                [b'.', b'.', b'.', ..] => 3,
                [b'.', b'.', ..] => 2,
                _ => run_len(rest, |byte| byte.is_ascii_alphanumeric() || byte == b'_').max(1),
            };
            self.at += len;
            if !rest[0].is_ascii_whitespace() && !rest.starts_with(b"--") {
                return Some(&rest[..len]);
            }
        }
    }
}

fn run_len(text: &[u8], belongs: fn(u8) -> bool) -> usize {
    text.iter().take_while(|byte| belongs(**byte)).count()
}

fn quoted_len(text: &[u8]) -> usize {
    let mut at = 1;
    while at < text.len() && text[at] != text[0] {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    text.len().min(at + 1)
}

/// `None` unless the text begins like `[==[`.
fn long_string_len(text: &[u8]) -> Option<usize> {
    let level = bracket_level(text, b'[')?;
    let end = (level + 2..text.len()).find(|at| bracket_level(&text[*at..], b']') == Some(level));
    Some(end.map_or(text.len(), |at| at + level + 2))
}

/// The number of `=` between two such brackets at the start of the text.
fn bracket_level(text: &[u8], bracket: u8) -> Option<usize> {
    let inside = text.strip_prefix(&[bracket])?;
    let level = run_len(inside, |byte| byte == b'=');
    (inside.get(level) == Some(&bracket)).then_some(level)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_without_a_use_of_arg_stays_wherever_it_is_cut_off() {
        let source = b"end function f(...) --[=[ ]] arg ]=] return t.arg, 'a\\' arg', [[arg]] -- arg\n end return arg";
        for len in 0..=source.len() {
            assert_eq!(declare_arg(&source[..len]), &source[..len]);
        }
    }
}
