//! The text of INFO. A reply has hundreds of fields, so the common kinds of values bypass `std::fmt`.

use std::borrow::Cow;
use std::fmt::{Arguments, Write as _};

use quorate_route::info::in_largest_unit;
use quorate_stdx::printable;

/// The text of a reply.
#[derive(Default)]
pub struct Lines {
    pub(super) text: String,
    /// The reader may see the names of all keys.
    pub(super) shows_keys: bool,
}

impl Lines {
    /// Begins a section.
    pub fn section(&mut self, name: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        self.text.push_str("# ");
        self.text.push_str(name);
        self.text.push_str("\r\n");
    }

    /// Adds a field. Control characters are escaped, because names and values may come from clients.
    pub fn field(&mut self, name: impl Part, value: impl Part) {
        name.append_to(&mut self.text);
        self.text.push(':');
        value.append_to(&mut self.text);
        self.text.push_str("\r\n");
    }

    /// Adds a field with the value 1 or 0.
    pub fn flag(&mut self, name: &str, value: bool) {
        self.field(name, u8::from(value));
    }

    /// Adds a number of bytes, and a second field with the same number in readable form.
    pub fn bytes(&mut self, name: &str, bytes: u64) {
        self.field(name, bytes);
        name.append_to(&mut self.text);
        self.field("_human", Human(bytes));
    }

    /// Bytes that are allocated for the text.
    pub fn heap_bytes(&self) -> usize {
        self.text.capacity()
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// The name or the value of a field. It never appends a control character.
pub trait Part {
    fn append_to(&self, text: &mut String);
}

impl<T: Part + ?Sized> Part for &T {
    fn append_to(&self, text: &mut String) {
        (**self).append_to(text);
    }
}

impl Part for str {
    fn append_to(&self, text: &mut String) {
        text.push_str(&printable::line(self));
    }
}

impl Part for String {
    fn append_to(&self, text: &mut String) {
        self.as_str().append_to(text);
    }
}

impl Part for Arguments<'_> {
    fn append_to(&self, text: &mut String) {
        let start = text.len();
        // Writing to a string can't fail.
        let _ = text.write_fmt(*self);
        if let Cow::Owned(escaped) = printable::line(&text[start..]) {
            text.replace_range(start.., &escaped);
        }
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Part for $type {
            fn append_to(&self, text: &mut String) {
                text.push_str(itoa::Buffer::new().format(*self));
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, usize, i32, i64);

/// A number with two decimals, and its unit.
pub(crate) struct Decimal(pub f64, pub &'static str);

impl Part for Decimal {
    fn append_to(&self, text: &mut String) {
        let hundredths = (self.0.abs() * 100.0).round_ties_even() as u64;
        if self.0 < 0.0 {
            text.push('-');
        }
        (hundredths / 100).append_to(text);
        text.push_str(if hundredths % 100 < 10 { ".0" } else { "." });
        (hundredths % 100).append_to(text);
        text.push_str(self.1);
    }
}

/// A number of bytes in the largest unit that fits.
pub(super) struct Human(pub u64);

impl Part for Human {
    fn append_to(&self, text: &mut String) {
        match in_largest_unit(self.0) {
            Some((count, unit)) => Decimal(count, unit).append_to(text),
            None => {
                self.0.append_to(text);
                text.push('B');
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(part: impl Part) -> String {
        let mut text = String::new();
        part.append_to(&mut text);
        text
    }

    #[test]
    fn sections_are_separated_by_an_empty_line() {
        let mut lines = Lines::default();
        lines.section("Server");
        lines.field("a", 1);
        lines.section("CPU");
        lines.bytes("b", 1536);
        assert_eq!(lines.as_bytes(), b"# Server\r\na:1\r\n\r\n# CPU\r\nb:1536\r\nb_human:1.50K\r\n");
    }

    #[test]
    fn no_text_can_begin_another_line() {
        let text = "a\r\nb";
        assert_eq!([shown(text), shown(text.to_owned()), shown(format_args!("{text}"))], ["a\\r\\nb"; 3]);
    }

    #[test]
    fn decimals_are_those_of_the_standard_library() {
        for number in (-3000..30_000).map(|count| f64::from(count) / 1024.0) {
            assert_eq!(shown(Decimal(number, "%")), format!("{number:.2}%"));
        }
    }

    #[test]
    fn bytes_are_shown_with_the_largest_unit_that_fits() {
        for (bytes, text) in [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (25_276_510_208, "23.54G")] {
            assert_eq!([shown(Human(bytes)), quorate_route::info::human(bytes)], [text; 2]);
        }
    }
}
