//! The text of INFO.
//!
//! Most fields have the same value as in the previous reply. So a text can be written again from its start. Each line that would
//! come out the same then stays as it is, and one of the same length is overwritten. Any other change ends the old text there.

use std::borrow::Cow;

use super::parts::{Human, Key, Part};

/// Bytes and entries that the default sections fit into.
const USUAL_LEN: usize = 8 << 10;
const USUAL_ENTRIES: usize = 256;

/// The text of a reply.
#[derive(Default)]
pub struct Lines {
    /// Valid UTF-8.
    text: Vec<u8>,
    entries: Vec<Entry>,
    /// Number of entries that belong to the present reply. The others are left from the previous one.
    written: usize,
    /// The reader may see the names of all keys.
    pub(super) shows_keys: bool,
}

/// The lines that one call has added.
struct Entry {
    /// It is empty if the name was made at run time. Each name has one type of value.
    name: &'static str,
    number: Option<u64>,
    /// Its end in the text. The next entry begins there.
    end: usize,
}

impl Lines {
    /// Begins another reply. The memory of an unusually long one is freed.
    pub(super) fn restart(&mut self) {
        if self.text.capacity() != USUAL_LEN || self.entries.capacity() != USUAL_ENTRIES {
            self.text = Vec::with_capacity(USUAL_LEN);
            self.entries = Vec::with_capacity(USUAL_ENTRIES);
        }
        self.written = 0;
    }

    /// Begins a section.
    pub fn section(&mut self, name: &'static str) {
        let gap = if self.written == 0 { "" } else { "\r\n" };
        self.add(name, Key::Number(0), &|text| text.extend([gap, "# ", name, "\r\n"].into_iter().flat_map(str::bytes)));
    }

    /// Adds a field. Control characters in the value are escaped, because it may come from a client.
    #[inline(always)]
    pub fn field(&mut self, name: &'static str, value: impl Part) {
        self.add(name, value.key(), &|text| append_line(text, name, &value));
    }

    /// The same for a value that never changes. Its address tells that, so its text is not compared.
    #[inline(always)]
    pub fn word(&mut self, name: &'static str, value: &'static str) {
        let key = Key::Number((value.as_ptr().addr() as u64) ^ (value.len() as u64) << 48);
        self.add(name, key, &|text| append_line(text, name, &value));
    }

    /// The same for a name that is made at run time. It is escaped, too.
    pub fn named(&mut self, name: impl Part, value: impl Part) {
        self.write("", None, &|text| {
            name.append_to(text);
            append_line(text, "", &value);
        });
    }

    /// Adds a field with the value 1 or 0.
    #[inline(always)]
    pub fn flag(&mut self, name: &'static str, value: bool) {
        self.field(name, u64::from(value));
    }

    /// Adds a number of bytes, and a second field with the same number in readable form.
    pub fn bytes(&mut self, name: &'static str, bytes: u64) {
        self.add(name, Key::Number(bytes), &|text| {
            append_line(text, name, &bytes);
            text.extend_from_slice(name.as_bytes());
            append_line(text, "_human", &Human(bytes));
        });
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.text[..self.len()]
    }

    pub fn to_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.as_bytes())
    }

    fn len(&self) -> usize {
        self.entries[..self.written].last().map_or(0, |entry| entry.end)
    }

    #[inline(always)]
    fn add(&mut self, name: &'static str, key: Key<'_>, append: &dyn Fn(&mut Vec<u8>)) {
        let old = self.entries.get(self.written).filter(|old| std::ptr::eq(old.name, name));
        match (old, key) {
            (Some(old), Key::Number(number)) if old.number == Some(number) => self.written += 1,
            (Some(old), Key::Text(text)) if self.text[self.len() + name.len() + 1..old.end - 2] == *text.as_bytes() => {
                self.written += 1;
            }
            (_, Key::Number(number)) => self.write(name, Some(number), append),
            _ => self.write(name, None, append),
        }
    }

    #[inline(never)]
    fn write(&mut self, name: &'static str, number: Option<u64>, append: &dyn Fn(&mut Vec<u8>)) {
        let start = self.len();
        let tail = self.text.len();
        append(&mut self.text);
        let entry = Entry { name, number, end: start + self.text.len() - tail };
        self.text.copy_within(tail.., start);
        match self.entries.get_mut(self.written).filter(|old| old.end == entry.end) {
            Some(old) => {
                *old = entry;
                self.text.truncate(tail);
            }
            None => {
                self.text.truncate(entry.end);
                self.entries.truncate(self.written);
                self.entries.push(entry);
            }
        }
        self.written += 1;
    }
}

fn append_line(text: &mut Vec<u8>, name: &str, value: &impl Part) {
    text.extend_from_slice(name.as_bytes());
    text.push(b':');
    value.append_to(text);
    text.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::super::parts::Decimal;
    use super::*;

    #[test]
    fn sections_are_separated_by_an_empty_line() {
        let mut lines = Lines::default();
        lines.section("Server");
        lines.field("a", 1);
        lines.section("CPU");
        lines.bytes("b", 1536);
        lines.named("c\nd", -1);
        assert_eq!(lines.to_text(), "# Server\r\na:1\r\n\r\n# CPU\r\nb:1536\r\nb_human:1.50K\r\nc\\nd:-1\r\n");
    }

    #[test]
    fn a_text_that_is_written_again_is_the_same_as_a_new_one() {
        let add = |lines: &mut Lines, (kind, value): (u64, u64)| match kind {
            0 => lines.section("One"),
            1 => lines.field("count", value * value),
            2 => lines.field("other", value * value),
            3 => lines.field("word", ["", "ok", "no", "a\nb", "a\\nb"][value as usize]),
            4 => lines.field("ratio", Decimal(value as f64 * 2.6, "%")),
            5 => lines.bytes("size", value << 9),
            6 => lines.word("fixed", &"a\nbc"[..value as usize]),
            _ => lines.named(value, "x"),
        };
        let mut rng = Rng::new(1);
        let mut again = Lines::default();
        let mut fields = Vec::new();
        for _ in 0..20_000 {
            let at = rng.below(fields.len() as u64 + 1) as usize;
            let drawn = (rng.below(8), rng.below(5));
            match (rng.below(8), fields.get_mut(at)) {
                (0, _) => fields.truncate(at),
                (1, Some(field)) => *field = drawn,
                (2..5, Some((_, value))) => *value = drawn.1,
                _ => fields.insert(at, drawn),
            }
            let mut new = Lines::default();
            again.restart();
            for field in &fields {
                add(&mut new, *field);
                add(&mut again, *field);
            }
            assert_eq!(again.to_text(), new.to_text());
        }
    }
}
