//! Numbers as text, as clients of Redis write and read them.
//!
//! This file decides three questions:
//! - Which text is an integer or a double? Redis is strict about integers, and as lenient as C's `strtod` about
//!   doubles.
//! - How is a double printed? Either as the shortest text that reads back as the same double, or with 17 significant
//!   digits.
//! - How does INCRBYFLOAT add? See [`LongDouble`].
//!
//! The configuration reads units of memory and time itself.
//!
//! The tests' tables were recorded from a live Redis 7.0.15, with ZADD, ZSCORE and INCRBYFLOAT. The exceptions are the
//! shortest form, which came with 7.2, and the bounds, which are those of Redis 8 and Valkey 9.

mod double_text;
mod fraction;
mod long_double;

pub use double_text::DoubleText;
pub use long_double::{LongDouble, write_double_fixed};

/// Reads a decimal integer in its canonical form: without `+`, leading zeros or blanks, and not `-0`.
///
/// This makes the integer encodings lossless. A text that is accepted can be stored as a number, and is printed again
/// byte for byte.
#[inline]
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    match text {
        [b'-', digits @ ..] => match parse_u64(digits)? {
            0 => None,
            magnitude => 0i64.checked_sub_unsigned(magnitude),
        },
        digits => parse_u64(digits)?.try_into().ok(),
    }
}

/// Reads an unsigned decimal integer in its canonical form; see [`parse_i64`].
#[inline]
pub fn parse_u64(text: &[u8]) -> Option<u64> {
    let (&first, rest) = text.split_first()?;
    match first {
        b'0' => rest.is_empty().then_some(0),
        // Numbers of 19 digits always fit, those of 20 digits may overflow, and those of 21 digits always do.
        b'1'..=b'9' if rest.len() < 20 => rest.iter().try_fold(u64::from(first - b'0'), |value, &byte| {
            let digit = byte.wrapping_sub(b'0');
            if digit > 9 {
                return None;
            }
            value.checked_mul(10)?.checked_add(u64::from(digit))
        }),
        _ => None,
    }
}

/// Reads an unsigned decimal integer as C's `strtoull` does, for cursors and for the ids of streams. It may begin with
/// blanks, a sign and zeros. A zero byte ends the text.
pub fn parse_u64_leniently(text: &[u8]) -> Option<u64> {
    let text = text.split(|&byte| byte == 0).next().unwrap_or_default();
    let blanks = text.iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == 0x0b).count();
    let (is_negative, digits) = match &text[blanks..] {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() {
        return None;
    }
    let value = digits.iter().try_fold(0_u64, |value, byte| {
        let digit = byte.is_ascii_digit().then(|| u64::from(byte - b'0'))?;
        value.checked_mul(10)?.checked_add(digit)
    })?;
    (!is_negative || value == 0).then_some(value)
}

#[inline]
pub fn write_i64(out: &mut Vec<u8>, value: i64) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

#[inline]
pub fn write_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

/// Reads a double as ZADD, ZINCRBY and GEOADD do: like C's `strtod`, but the whole text must be a number.
///
/// So `1e3`, `.5`, `5.`, `+inf`, `Infinity` and `0x1.8p3` are doubles. NaN and blanks are refused, and so are numbers
/// that overflow to infinity or underflow to zero.
pub fn parse_double(text: &[u8]) -> Option<f64> {
    if let Some(value) = parse_plain(text) {
        return Some(value);
    }
    let form = Form::of(text)?;
    let value = form.double(text)?;
    form.fits(value.is_finite(), value == 0.0).then_some(value)
}

/// Reads a score bound as ZRANGEBYSCORE and similar commands do, and a weight as SORT does. Unlike in [`parse_double`],
/// the empty text is 0, and numbers out of range are rounded to infinity or zero. Hexadecimal numbers are refused.
pub fn parse_double_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    if let Some(value) = parse_plain(text) {
        return Some(value);
    }
    match Form::of(text)? {
        Form::Hexadecimal { .. } => None,
        form => form.double(text),
    }
}

/// Fast path for numbers without an exponent.
#[inline]
fn parse_plain(text: &[u8]) -> Option<f64> {
    parse_small_integer(text).or_else(|| Some(fraction::Fraction::parse(text)?.double()))
}

/// Fast path for the most common doubles: integers of at most 15 digits, which a double holds exactly.
#[inline]
fn parse_small_integer(text: &[u8]) -> Option<f64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > 15 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let magnitude = digits.iter().fold(0u64, |value, &byte| value * 10 + u64::from(byte - b'0')) as f64;
    Some(if negative { -magnitude } else { magnitude })
}

/// The form of a text that `strtod` reads to its end. NaN is refused, so it has no form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `inf` or `infinity`, in any case, with or without a sign.
    Infinite { negative: bool },
    /// Decimal digits with an optional point and exponent.
    Decimal { zero: bool },
    /// `0x`, hexadecimal digits with an optional point, and an optional binary exponent.
    Hexadecimal { zero: bool, has_exponent: bool },
}

impl Form {
    fn of(text: &[u8]) -> Option<Form> {
        let (negative, unsigned) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            rest => (false, rest),
        };
        if unsigned.eq_ignore_ascii_case(b"inf") || unsigned.eq_ignore_ascii_case(b"infinity") {
            return Some(Form::Infinite { negative });
        }
        match unsigned {
            [b'0', b'x' | b'X', rest @ ..] => {
                let (zero, exponent) = significand(rest, u8::is_ascii_hexdigit)?;
                is_exponent(exponent, b'p').then_some(Form::Hexadecimal { zero, has_exponent: !exponent.is_empty() })
            }
            rest => {
                let (zero, exponent) = significand(rest, u8::is_ascii_digit)?;
                is_exponent(exponent, b'e').then_some(Form::Decimal { zero })
            }
        }
    }

    /// The nearest double. `text` must be the text of this form.
    fn double(self, text: &[u8]) -> Option<f64> {
        match self {
            Form::Infinite { negative } => Some(if negative { f64::NEG_INFINITY } else { f64::INFINITY }),
            Form::Decimal { .. } => std::str::from_utf8(text).ok()?.parse().ok(),
            Form::Hexadecimal { .. } => {
                let value: rustc_apfloat::ieee::Double = self.software_float(text)?;
                Some(f64::from_bits(rustc_apfloat::Float::to_bits(value) as u64))
            }
        }
    }

    /// The nearest value of type `F`, computed in software because the machine may not support that format.
    fn software_float<F: rustc_apfloat::Float>(self, text: &[u8]) -> Option<F> {
        let text = std::str::from_utf8(text).ok()?;
        let nearest = rustc_apfloat::Round::NearestTiesToEven;
        match self {
            Form::Infinite { negative } => Some(if negative { -F::INFINITY } else { F::INFINITY }),
            Form::Decimal { .. } | Form::Hexadecimal { has_exponent: true, .. } => {
                Some(F::from_str_r(text, nearest).ok()?.value)
            }
            // The library requires the exponent, which is optional in C.
            Form::Hexadecimal { has_exponent: false, .. } => {
                Some(F::from_str_r(&format!("{text}p0"), nearest).ok()?.value)
            }
        }
    }

    /// Whether a value was in range: finite text must not become infinite, and digits other than 0 must not become
    /// zero. Lost precision is allowed.
    fn fits(self, is_finite: bool, is_zero: bool) -> bool {
        match self {
            Form::Infinite { .. } => true,
            Form::Decimal { zero } | Form::Hexadecimal { zero, .. } => is_finite && (zero || !is_zero),
        }
    }
}

/// Splits off the leading digits, with at most one point. Returns whether all are 0, and the rest of the text. `None`
/// if there is no digit.
fn significand(text: &[u8], is_digit: impl Fn(&u8) -> bool) -> Option<(bool, &[u8])> {
    let mut points = 0;
    let mut digits = 0;
    let mut zero = true;
    for byte in text {
        if is_digit(byte) {
            digits += 1;
            zero &= *byte == b'0';
        } else if *byte == b'.' && points == 0 {
            points = 1;
        } else {
            break;
        }
    }
    (digits > 0).then(|| (zero, &text[digits + points..]))
}

/// Whether a text is empty, or consists of `letter` in either case, an optional sign and digits.
fn is_exponent(text: &[u8], letter: u8) -> bool {
    let Some((first, rest)) = text.split_first() else { return true };
    let digits = rest.strip_prefix(b"-").or_else(|| rest.strip_prefix(b"+")).unwrap_or(rest);
    first.eq_ignore_ascii_case(&letter) && !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}

/// The integer that equals `value`, if there is one within ±2^62. In this range Redis prints and stores doubles as
/// integers. Negative zero becomes 0.
#[inline]
pub fn double_as_integer(value: f64) -> Option<i64> {
    const SAFE: f64 = (i64::MAX / 2) as f64;
    if !(-SAFE..=SAFE).contains(&value) {
        return None;
    }
    let integer = value as i64;
    (integer as f64 == value).then_some(integer)
}

/// Appends a double as Redis 7.2 answers it (ZSCORE, and doubles of RESP3): as an integer if it is one, otherwise as
/// the shortest text that reads back as the same double.
///
/// The exponent form is used if the plain form needs more than seven zeros behind the digits (`1e+20`). It is also used
/// if seven or more digits are behind the point, and the value is below 0.001 (`1e-7`) or at least 10000
/// (`1.23456789012e+4`).
///
/// DIFFERS: the digits are always the fewest possible and, of those, the nearest. Redis' algorithm misses that for
/// about one double in a thousand. Its text still reads back as the same double.
pub fn write_double(out: &mut Vec<u8>, value: f64) {
    match double_as_integer(value) {
        Some(integer) if integer != 0 || value.is_sign_positive() => write_i64(out, integer),
        _ => out.extend_from_slice(DoubleText::shortest(value).as_bytes()),
    }
}

/// Appends a double with 17 significant digits, like C's `%.17g`. Redis writes this form into AOF files, DEBUG DIGEST
/// and the oldest kind of RDB files.
pub fn write_double_17g(out: &mut Vec<u8>, value: f64) {
    // C would print the sign of a NaN.
    let value = if value.is_nan() { value.abs() } else { value };
    out.extend_from_slice(DoubleText::general(value, 17).as_bytes());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(write: impl Fn(&mut Vec<u8>, f64), value: f64) -> String {
        let mut out = b"before ".to_vec();
        write(&mut out, value);
        String::from_utf8(out).unwrap().split_off(7)
    }

    #[test]
    fn only_the_canonical_form_is_an_integer() {
        let integers = ["0", "-1", "10", "9223372036854775807", "-9223372036854775808"];
        for text in integers {
            assert_eq!(parse_i64(text.as_bytes()), text.parse().ok(), "{text}");
        }
        let not_canonical = ["+1", "-0", "00", "01", "-01", " 1", "1 ", "1\0"];
        let not_integers = ["", "-", "1.0", "1e3", "0x1", "--1", "/", ":", "1:"];
        let out_of_range =
            ["9223372036854775808", "-9223372036854775809", "18446744073709551616", "99999999999999999999999"];
        for text in [&not_canonical[..], &not_integers, &out_of_range].concat() {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text}");
        }
        assert_eq!(parse_u64(b"18446744073709551615"), Some(u64::MAX));
        assert_eq!(parse_u64(b"18446744073709551616"), None);
        assert_eq!(parse_u64(b"100000000000000000000"), None);
    }

    #[test]
    fn a_cursor_may_have_blanks_a_sign_and_zeros_in_front() {
        for text in ["7", " 7", "\t\x0b 7", "+7", "007", " +07", "7\0x"] {
            assert_eq!(parse_u64_leniently(text.as_bytes()), Some(7), "{text:?}");
        }
        for text in ["0", "00", "-0", " -00"] {
            assert_eq!(parse_u64_leniently(text.as_bytes()), Some(0), "{text:?}");
        }
        for text in ["", " ", "+", "-", "-1", "+-1", "7 ", "x", "0x7", "1.5", "\x007", "18446744073709551616"] {
            assert_eq!(parse_u64_leniently(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn a_double_is_what_strtod_reads_to_the_end() {
        let doubles: [(&str, f64); 22] = [
            ("0", 0.0),
            ("5", 5.0),
            ("+5", 5.0),
            ("-00012", -12.0),
            (".5", 0.5),
            ("5.", 5.0),
            ("3.0e3", 3000.0),
            ("1E-3", 0.001),
            ("inf", f64::INFINITY),
            ("+inf", f64::INFINITY),
            ("-InF", f64::NEG_INFINITY),
            ("INFINITY", f64::INFINITY),
            ("0x10", 16.0),
            ("-0X1P3", -8.0),
            ("0x.8", 0.5),
            ("0x1.8p1", 3.0),
            ("0x1p-1074", 5e-324),
            ("5e-324", 5e-324),
            ("0e99999999999999999999", 0.0),
            ("123456789012345678", 123456789012345678.0),
            ("999999999999999", 999999999999999.0),
            ("0x10000000000000000000000001", 2f64.powi(100)),
        ];
        for (text, value) in doubles {
            assert_eq!(parse_double(text.as_bytes()), Some(value), "{text}");
        }
        let minus_zero = parse_double(b"-0").unwrap();
        assert!(minus_zero == 0.0 && minus_zero.is_sign_negative());
        let padded = [" ", " 1", "\t1", "1 ", "1.5\0"];
        let incomplete = ["", ".", "e5", "0x", "0x.p1", "1e", "1e+", "0x1p", "0x1p+", "infinit"];
        let not_a_number = ["nan", "-NaN", "nan(1)"];
        let out_of_range = ["1e400", "-1e99999999999", "1e-400", "2e-324", "0x1p1024", "0x1p-1076"];
        let malformed = ["+-1", "1d5", "1_0", "1..2", "1.2.3", "0x1.8.1", "0b1", "(1", "\u{ff11}"];
        for text in [&padded[..], &incomplete, &not_a_number, &out_of_range, &malformed].concat() {
            assert_eq!(parse_double(text.as_bytes()), None, "{text}");
        }
        assert_eq!(parse_double(b"\xff"), None);
    }

    #[test]
    fn a_bound_may_be_empty_or_out_of_range_but_not_hexadecimal() {
        let bounds: [(&str, f64); 7] = [
            ("", 0.0),
            ("+1.5", 1.5),
            ("1e400", f64::INFINITY),
            ("-1e400", f64::NEG_INFINITY),
            ("1e-400", 0.0),
            ("inf", f64::INFINITY),
            ("7", 7.0),
        ];
        for (text, value) in bounds {
            assert_eq!(parse_double_bound(text.as_bytes()), Some(value), "{text:?}");
        }
        for text in [" ", " 1", "1 ", "nan", "(1", "x", "0x1", "-0x1p3"] {
            assert_eq!(parse_double_bound(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn a_double_is_answered_as_integer_or_shortest_text() {
        let texts: [(f64, &str); 31] = [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.0, "3"),
            (3.1, "3.1"),
            (3.5, "3.5"),
            (-0.1, "-0.1"),
            (0.1 + 0.2, "0.30000000000000004"),
            (1e15, "1000000000000000"),
            (4611686018427387904.0, "4611686018427387904"),
            (9223372036854775808.0, "9223372036854776000"),
            (1e19, "1e+19"),
            (1e20, "1e+20"),
            (-1.5e20, "-1.5e+20"),
            (1.2345678901234567e20, "123456789012345670000"),
            (1.2345678901234567e24, "1.2345678901234568e+24"),
            (1e100, "1e+100"),
            (0.001, "0.001"),
            (0.0001, "0.0001"),
            (0.000001, "0.000001"),
            (0.0000001, "1e-7"),
            (1.5e-7, "1.5e-7"),
            (0.00012, "0.00012"),
            (0.00012345678, "1.2345678e-4"),
            (12345.678901, "12345.678901"),
            (123456.789, "123456.789"),
            (12345.6789012, "1.23456789012e+4"),
            (1234.56789012, "1234.56789012"),
            (1.23456789e-5, "1.23456789e-5"),
            (5e-324, "5e-324"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (value, text) in texts {
            assert_eq!(written(write_double, value), text);
            assert_eq!(DoubleText::shortest(value).as_bytes(), text.as_bytes());
        }
        assert_eq!(written(write_double, f64::NAN), "nan");
        assert_eq!(written(write_double, -f64::NAN), "nan");
    }

    #[test]
    fn seventeen_digits_are_printed_as_by_c() {
        let texts: [(f64, &str); 16] = [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.1, "3.1000000000000001"),
            (-0.1, "-0.10000000000000001"),
            (100.0, "100"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (123456789012345678.0, "1.2345678901234568e+17"),
            (1e-4, "0.0001"),
            (1e-5, "1.0000000000000001e-05"),
            (0.00012345, "0.00012344999999999999"),
            (5e-324, "4.9406564584124654e-324"),
            (1e100, "1e+100"),
            (1.7976931348623157e308, "1.7976931348623157e+308"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (value, text) in texts {
            assert_eq!(written(write_double_17g, value), text);
        }
    }

    #[test]
    fn a_double_between_two_shortest_texts_has_one_of_them() {
        // -1096967092690279.25
        let text = written(write_double, f64::from_bits(14_055_502_974_510_099_258));
        assert!(["-1096967092690279.2", "-1096967092690279.3"].contains(&text.as_str()), "{text}");
    }

    proptest! {
        #[test]
        fn an_integer_survives_its_text(value: i64) {
            let mut out = Vec::new();
            write_i64(&mut out, value);
            prop_assert_eq!(parse_i64(&out), Some(value));
            prop_assert_eq!(parse_u64(&out), u64::try_from(value).ok());
        }

        #[test]
        fn a_double_survives_each_of_its_texts(bits: u64) {
            let value = f64::from_bits(bits);
            prop_assume!(!value.is_nan());
            for write in [write_double, write_double_17g] {
                let text = written(write, value);
                prop_assert_eq!(parse_double(text.as_bytes()).map(f64::to_bits), Some(bits), "{}", text);
            }
        }

        #[test]
        fn the_shortest_text_has_no_more_digits_than_rusts(bits: u64) {
            let value = f64::from_bits(bits);
            prop_assume!(value.is_finite() && double_as_integer(value).is_none());
            let digits = |text: &str| {
                let mantissa = text.split('e').next().unwrap_or_default();
                let digits: String = mantissa.chars().filter(char::is_ascii_digit).collect();
                digits.trim_matches('0').to_owned()
            };
            // Two texts may be equally near, such as ...9.2 and ...9.3 to ...9.25. Then either is right.
            let ours = written(write_double, value);
            let rusts = format!("{value:e}");
            prop_assert_eq!(digits(&ours).len(), digits(&rusts).len(), "{} {}", ours, rusts);
        }

        #[test]
        fn arbitrary_bytes_never_trouble_the_parsers(text: Vec<u8>) {
            let _ = (parse_i64(&text), parse_u64(&text), parse_double(&text), parse_double_bound(&text));
            let _ = LongDouble::parse(&text);
        }

        #[test]
        fn nearly_numbers_never_trouble_the_parsers(text in "[-+]?(0[xX])?[0-9a-f]{0,30}[.]?[0-9]{0,30}([eEpP][-+]?[0-9]{0,12})?") {
            let text = text.as_bytes();
            let double = parse_double(text);
            // A long double holds every double, so it must accept every text that is one.
            if double.is_some() {
                prop_assert!(LongDouble::parse(text).is_some());
            }
        }
    }
}
