//! Values that are one word out of a list.

use crate::spec::Refusal;

/// An enumeration with a word for each value.
pub(crate) trait Choice: Copy + PartialEq + 'static {
    /// Each word with its value, in the order in which error messages list them. If a value has two words, CONFIG GET
    /// shows the first.
    const WORDS: &'static [(&'static str, Self)];

    fn as_word(self) -> &'static str {
        let own = Self::WORDS.iter().find(|(_, value)| *value == self);
        let (word, _) = own.expect("every value has a word");
        word
    }

    /// The value of a word that [`find`] has returned.
    fn named(word: &str) -> Self {
        let named = Self::WORDS.iter().find(|(own, _)| *own == word);
        let (_, value) = named.expect("only words of the list are looked up");
        *value
    }

    fn words() -> Vec<&'static str> {
        Self::WORDS.iter().map(|(word, _)| *word).collect()
    }
}

/// Finds the word that equals `argument`, ignoring case.
pub(crate) fn find(words: &[&'static str], argument: &[u8]) -> Result<&'static str, Refusal> {
    let is_meant = |word: &&&'static str| word.as_bytes().eq_ignore_ascii_case(argument);
    words.iter().find(is_meant).copied().ok_or_else(|| none_of(words))
}

/// The error for a value that is not in the list.
pub(crate) fn none_of(words: &[&'static str]) -> Refusal {
    format!("argument(s) must be one of the following: {}", words.join(", ")).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OomScore;

    #[test]
    fn a_word_is_found_in_any_case_and_the_first_word_is_shown() {
        assert_eq!(OomScore::named(find(&OomScore::words(), b"RELATIVE").unwrap()), OomScore::Relative);
        assert_eq!(OomScore::Relative.as_word(), "yes");
        assert_eq!(OomScore::Absolute.as_word(), "absolute");
    }

    #[test]
    fn a_refusal_lists_the_words() {
        let refusal = find(&OomScore::words(), b"green").unwrap_err();
        assert_eq!(refusal.to_string(), "argument(s) must be one of the following: no, yes, relative, absolute");
    }
}
