//! The syntax of rules: their errors, and rules of several words.

use thiserror::Error;

/// The reason why a rule is invalid, with the text of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[allow(missing_docs, reason = "the texts say it")]
pub enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    Unknown,
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    AllKeysAlready,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
         'resetchannels' to start with an empty list of channels"
    )]
    AllChannelsAlready,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    BadDigest,
    #[error("Users can't be limited to some databases. Remove this rule, or limit the user to some keys")]
    Databases,
}

/// Joins the words of each selector, from the one that begins with `(` to the one that ends with `)`, into one rule.
///
/// # Errors
/// The index of the word that begins a selector without an end.
pub fn merge<W: AsRef<[u8]>>(words: &[W]) -> Result<Vec<Vec<u8>>, usize> {
    let mut rules = Vec::new();
    let mut words = words.iter().map(AsRef::as_ref).enumerate();
    while let Some((begun, word)) = words.next() {
        let mut rule = word.to_vec();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            let (_, word) = words.next().ok_or(begun)?;
            rule.push(b' ');
            rule.extend_from_slice(word);
        }
        rules.push(rule);
    }
    Ok(rules)
}

/// A rule as an error names it. Of a password or its digest, only the sign is shown.
pub fn shown(rule: &[u8]) -> String {
    const LONGEST: usize = 200;
    let end = rule.iter().enumerate().position(|(at, byte)| {
        at == LONGEST || matches!(byte, b'>' | b'<' | b'#' | b'!') && (at == 0 || matches!(rule[at - 1], b' ' | b'('))
    });
    match end {
        Some(end) => format!("{}...", String::from_utf8_lossy(&rule[..=end])),
        None => String::from_utf8_lossy(rule).into_owned(),
    }
}

/// Whether a pattern has white space or a NUL, so that it could be read as two patterns.
pub(crate) fn is_torn(pattern: &[u8]) -> bool {
    pattern.iter().any(|byte| matches!(byte, b' ' | b'\t' | b'\n' | 0x0b | 0x0c | b'\r' | 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(line: &str) -> Result<Vec<String>, usize> {
        let words: Vec<&str> = line.split('|').collect();
        let rules = merge(&words)?;
        Ok(rules.into_iter().map(|rule| String::from_utf8(rule).unwrap()).collect())
    }

    #[test]
    fn the_words_of_a_selector_are_one_rule() {
        assert_eq!(merged("on|(~a|+get)|(~b)|x)").unwrap(), ["on", "(~a +get)", "(~b)", "x)"]);
        assert_eq!(merged("on|(~a|b"), Err(1));
        assert_eq!(merged("(~a)x"), Err(0));
        assert_eq!(merged("("), Err(0));
    }
}
