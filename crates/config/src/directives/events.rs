//! `notify-keyspace-events`: the classes of published events, one letter each.

use crate::config::Config;
use crate::spec::{How, Lines, Refusal, Spec, special};

/// A set of event classes: one bit for each letter of `LETTERS`, in its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventClasses(u32);

/// All letters. `K` and `E` select the channels, the others the events.
///
/// `a` is for the arrays of Redis 8.8, which Quorate lacks.
const LETTERS: &[u8] = b"KEg$lshzxetmdnocaSTIV";
/// The letters that `A` stands for: all classes of events but `m` (misses), `n` (new keys), `o` and `c`. `A` is also
/// shown for these without `a`, which older servers refuse.
const ALL: &[u8] = b"g$lshzxetd";
/// The letters that have no effect: `m` (misses), `o` (a value was replaced), `c` (its type changed), and the channels
/// that name the fields of a hash.
const UNPUBLISHED: &[u8] = b"mocSTIV";

impl EventClasses {
    /// Whether the set contains the class with this letter.
    pub fn has(self, letter: u8) -> bool {
        bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    /// The letters of the set, in the order of Redis' documentation.
    pub fn letters(self) -> impl Iterator<Item = u8> {
        LETTERS.iter().enumerate().filter(move |(index, _)| self.0 >> index & 1 == 1).map(|(_, &letter)| letter)
    }

    /// The letters of the set for which Quorate publishes nothing.
    pub fn unpublished(self) -> String {
        self.letters().filter(|letter| UNPUBLISHED.contains(letter)).map(char::from).collect()
    }

    fn parse(text: &[u8]) -> Option<EventClasses> {
        let mut classes = 0;
        for &letter in text {
            match letter {
                b'A' => {
                    for bit in ALL.iter().filter_map(|&letter| bit(letter)) {
                        classes |= bit;
                    }
                }
                letter => classes |= bit(letter)?,
            }
        }
        Some(EventClasses(classes))
    }

    /// As CONFIG GET shows the value, but with the letters that CONFIG GET leaves out next to `A`.
    pub fn spelled_out(self) -> Vec<u8> {
        let mut letters = self.show();
        if letters.contains(&b'A') {
            letters.extend(self.letters().filter(|letter| b"noc".contains(letter)));
        }
        letters
    }

    /// The canonical spelling, as in Redis.
    fn show(self) -> Vec<u8> {
        let mut shown = Vec::new();
        if ALL.iter().all(|&letter| self.has(letter)) {
            shown.push(b'A');
        } else {
            shown.extend(b"g$lshzxetdanoc".iter().filter(|&&letter| self.has(letter)));
        }
        shown.extend(b"KEmSTIV".iter().filter(|&&letter| self.has(letter)));
        shown
    }
}

fn bit(letter: u8) -> Option<u32> {
    LETTERS.iter().position(|&own| own == letter).map(|index| 1 << index)
}

pub(super) static TABLE: &[Spec] =
    &[special("notify-keyspace-events", |c| c.events.show(), set_events, Lines::As(event_lines))
        .takes("letters of `KEg$lshzxetmdnA`")
        .means(
            "Publish changes of keys. `K` and `E` choose the channels, by key and by event. The others choose events: \
         `g` generic, `$` strings, `l` lists, `s` sets, `h` hashes, `z` sorted sets, `t` streams, `x` expiry, `e` \
         eviction, `A` all these, `n` new keys. `m` has no effect.",
        )];

fn event_lines(config: &Config) -> Vec<Vec<Vec<u8>>> {
    vec![vec![config.events.spelled_out()]]
}

fn set_events(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let &[text] = arguments else { return Err("wrong number of arguments".into()) };
    config.events = EventClasses::parse(text).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(text: &str) -> String {
        String::from_utf8(EventClasses::parse(text.as_bytes()).unwrap().show()).unwrap()
    }

    #[test]
    fn a_set_of_classes_is_shown_in_one_spelling() {
        for (text, expected) in [
            ("", ""),
            ("KEA", "AKE"),
            ("KElgm", "glKEm"),
            ("Kg$lshzxetd", "AK"),
            ("KEn", "nKE"),
            ("KEocm", "ocKEm"),
            ("Kcnd", "dncK"),
            ("Ano", "A"),
            ("g$lshzxetdmnKE", "AKEm"),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
        assert_eq!(EventClasses::parse(b"KEX"), None);
    }
}
