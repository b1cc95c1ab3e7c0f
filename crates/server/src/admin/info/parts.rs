//! The names and values in INFO. A reply has hundreds of fields, so the common kinds bypass `std::fmt`.

use std::fmt::Arguments;
use std::time::Duration;

use quorate_gateway::info::in_largest_unit;
use quorate_stdx::printable;

/// The name or the value of a field. It never appends a control character.
pub trait Part {
    fn append_to(&self, text: &mut Vec<u8>);

    #[inline]
    fn key(&self) -> Key<'_> {
        Key::None
    }
}

/// A quick way to tell that a field still has the value which its line shows.
#[derive(Clone, Copy)]
pub enum Key<'a> {
    None,
    /// Two values of one type with the same number have the same text.
    Number(u64),
    /// The text itself, before it is escaped.
    Text(&'a str),
}

impl<T: Part + ?Sized> Part for &T {
    fn append_to(&self, text: &mut Vec<u8>) {
        (**self).append_to(text);
    }

    #[inline]
    fn key(&self) -> Key<'_> {
        (**self).key()
    }
}

impl Part for str {
    fn append_to(&self, text: &mut Vec<u8>) {
        text.extend_from_slice(printable::line(self).as_bytes());
    }

    #[inline]
    fn key(&self) -> Key<'_> {
        Key::Text(self)
    }
}

impl Part for String {
    fn append_to(&self, text: &mut Vec<u8>) {
        self.as_str().append_to(text);
    }

    #[inline]
    fn key(&self) -> Key<'_> {
        Key::Text(self)
    }
}

impl Part for Arguments<'_> {
    fn append_to(&self, text: &mut Vec<u8>) {
        self.to_string().append_to(text);
    }
}

impl Part for quorate_config::RedisVersion {
    fn append_to(&self, text: &mut Vec<u8>) {
        self.to_string().append_to(text);
    }

    #[inline]
    fn key(&self) -> Key<'_> {
        Key::Number(self.0.into())
    }
}

/// A text of our own, which needs no escapes.
pub(super) struct Own(pub &'static str);

impl Part for Own {
    #[inline]
    fn append_to(&self, text: &mut Vec<u8>) {
        text.extend_from_slice(self.0.as_bytes());
    }
}

/// Two parts in a row.
impl<A: Part, B: Part> Part for (A, B) {
    #[inline]
    fn append_to(&self, text: &mut Vec<u8>) {
        let (first, second) = self;
        first.append_to(text);
        second.append_to(text);
    }
}

impl<T: Part> Part for Option<T> {
    fn append_to(&self, text: &mut Vec<u8>) {
        if let Some(part) = self {
            part.append_to(text);
        }
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Part for $type {
            fn append_to(&self, text: &mut Vec<u8>) {
                text.extend_from_slice(itoa::Buffer::new().format(*self).as_bytes());
            }

            #[inline]
            fn key(&self) -> Key<'_> {
                i64::try_from(*self).map_or(Key::None, |number| Key::Number(number.cast_unsigned()))
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, usize, i32, i64);

/// A number with two decimals, and its unit.
pub(crate) struct Decimal(pub f64, pub &'static str);

impl Part for Decimal {
    fn append_to(&self, text: &mut Vec<u8>) {
        let Decimal(number, unit) = *self;
        let hundredths = (number.abs() * 100.0).round_ties_even() as u64;
        if number < 0.0 {
            text.push(b'-');
        }
        (hundredths / 100).append_to(text);
        text.extend_from_slice(&[b'.', b'0' + (hundredths / 10 % 10) as u8, b'0' + (hundredths % 10) as u8]);
        text.extend(unit.bytes());
    }

    /// A field never changes its unit.
    #[inline]
    fn key(&self) -> Key<'_> {
        let Decimal(number, _) = self;
        Key::Number(number.to_bits())
    }
}

/// Seconds with six decimals.
impl Part for Duration {
    fn append_to(&self, text: &mut Vec<u8>) {
        self.as_secs().append_to(text);
        // The leading 1 keeps the zeros, and becomes the point.
        let point = text.len();
        (1_000_000 + self.subsec_micros()).append_to(text);
        text[point] = b'.';
    }

    #[inline]
    fn key(&self) -> Key<'_> {
        u64::try_from(self.as_micros()).map_or(Key::None, Key::Number)
    }
}

/// A number of bytes in the largest unit that fits.
pub(super) struct Human(pub u64);

impl Part for Human {
    fn append_to(&self, text: &mut Vec<u8>) {
        match in_largest_unit(self.0) {
            Some((count, unit)) => Decimal(count, unit).append_to(text),
            None => {
                self.0.append_to(text);
                text.push(b'B');
            }
        }
    }

    #[inline]
    fn key(&self) -> Key<'_> {
        Key::Number(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(part: impl Part) -> String {
        let mut text = Vec::new();
        part.append_to(&mut text);
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn times_keep_their_zeros() {
        assert_eq!([12_000_034, 0].map(Duration::from_micros).map(shown), ["12.000034", "0.000000"]);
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
            assert_eq!([shown(Human(bytes)), quorate_gateway::info::human(bytes)], [text; 2]);
        }
    }
}
