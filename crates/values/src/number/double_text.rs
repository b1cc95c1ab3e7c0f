//! Prints doubles without an allocation, for replies, files and scripts.

use std::io::Write as _;

use super::double_as_integer;

/// The text of a double.
pub struct DoubleText {
    /// Enough for a sign, 17 digits, a point and `e-308`. The unused bytes are the digit 0.
    bytes: [u8; 32],
    len: usize,
}

impl DoubleText {
    /// The text that [`write_double`](super::write_double) describes.
    pub fn shortest(value: f64) -> DoubleText {
        let mut text = DoubleText::signed(value.is_sign_negative() && !value.is_nan());
        match double_as_integer(value.abs()) {
            Some(integer) => text.push(itoa::Buffer::new().format(integer).as_bytes()),
            None if !value.is_finite() => text.push_not_finite(value),
            None => {
                Decimal::from_text(ryu::Buffer::new().format_finite(value.abs()).as_bytes()).write_compact(&mut text)
            }
        }
        text
    }

    /// The text of C's `%.<precision>g`, for 1 to 17 significant digits.
    pub fn general(value: f64, precision: usize) -> DoubleText {
        assert!((1..=17).contains(&precision), "a double has at most 17 significant digits");
        let mut text = DoubleText::signed(value.is_sign_negative());
        match double_as_integer(value.abs()).filter(|&integer| integer < 10i64.pow(precision as u32)) {
            Some(integer) => text.push(itoa::Buffer::new().format(integer).as_bytes()),
            None if !value.is_finite() => text.push_not_finite(value),
            None => Decimal::rounded(value, precision).write_general(&mut text, precision),
        }
        text
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    fn signed(is_negative: bool) -> DoubleText {
        let mut text = DoubleText { bytes: [b'0'; 32], len: 0 };
        if is_negative {
            text.push(b"-");
        }
        text
    }

    fn push(&mut self, text: &[u8]) {
        self.bytes[self.len..self.len + text.len()].copy_from_slice(text);
        self.len += text.len();
    }

    fn push_zeros(&mut self, count: usize) {
        self.len += count;
    }

    fn push_not_finite(&mut self, value: f64) {
        self.push(if value.is_nan() { b"nan" } else { b"inf" });
    }
}

/// A positive decimal number: `digits` × 10^`scale`. The digits neither begin nor end with 0.
struct Decimal {
    digits: [u8; 17],
    len: usize,
    scale: i32,
}

impl Decimal {
    /// Parses a number that ryu or Rust's formatter printed: digits, an optional point, an optional exponent. It must
    /// have at most 17 significant digits, and one that is not 0.
    fn from_text(text: &[u8]) -> Decimal {
        let mut decimal = Decimal { digits: [b'0'; 17], len: 0, scale: 0 };
        let mut behind_point = false;
        let mut trailing_zeros = 0;
        for (at, &byte) in text.iter().enumerate() {
            match byte {
                b'.' => behind_point = true,
                b'e' => {
                    let exponent = std::str::from_utf8(&text[at + 1..]).ok().and_then(|text| text.parse::<i32>().ok());
                    decimal.scale += exponent.expect("a formatter's exponent is a small integer");
                    break;
                }
                digit => {
                    decimal.scale -= i32::from(behind_point);
                    match digit {
                        b'0' if decimal.len == 0 => {}
                        b'0' => trailing_zeros += 1,
                        digit => {
                            // Zeros count only if another digit follows.
                            decimal.len += trailing_zeros;
                            trailing_zeros = 0;
                            decimal.digits[decimal.len] = digit;
                            decimal.len += 1;
                        }
                    }
                }
            }
        }
        decimal.scale += trailing_zeros as i32;
        decimal
    }

    /// The `precision` significant digits that are nearest to a finite double other than zero.
    fn rounded(value: f64, precision: usize) -> Decimal {
        let mut text = [0; 32];
        let mut rest = &mut text[..];
        write!(rest, "{:.*e}", precision - 1, value.abs())
            .expect("17 digits, a point and an exponent fit into 32 bytes");
        let unused = rest.len();
        Decimal::from_text(&text[..text.len() - unused])
    }

    fn digits(&self) -> &[u8] {
        &self.digits[..self.len]
    }

    /// The exponent if one digit is in front of the point.
    fn exponent(&self) -> i32 {
        self.scale + self.len as i32 - 1
    }

    /// Appends the number as Redis 7.2 prints the shortest digits.
    fn write_compact(&self, out: &mut DoubleText) {
        let exponent = self.exponent();
        let is_plain = match self.scale {
            0.. => exponent < self.len as i32 + 7,
            scale => scale > -7 || exponent.abs() < 4,
        };
        if is_plain { self.write_plain(out) } else { self.write_exponential(out, 1) }
    }

    /// Appends the number as C's `%.<precision>g` prints it.
    fn write_general(&self, out: &mut DoubleText, precision: usize) {
        if (-4..precision as i32).contains(&self.exponent()) {
            self.write_plain(out)
        } else {
            self.write_exponential(out, 2)
        }
    }

    fn write_plain(&self, out: &mut DoubleText) {
        let digits = self.digits();
        let integral = self.len as i32 + self.scale;
        if self.scale >= 0 {
            out.push(digits);
            out.push_zeros(self.scale as usize);
        } else if integral > 0 {
            let (whole, fraction) = digits.split_at(integral as usize);
            out.push(whole);
            out.push(b".");
            out.push(fraction);
        } else {
            out.push(b"0.");
            out.push_zeros(integral.unsigned_abs() as usize);
            out.push(digits);
        }
    }

    fn write_exponential(&self, out: &mut DoubleText, exponent_digits_min: usize) {
        let digits = self.digits();
        out.push(&digits[..1]);
        if digits.len() > 1 {
            out.push(b".");
            out.push(&digits[1..]);
        }
        let exponent = self.exponent();
        out.push(if exponent < 0 { b"e-" } else { b"e+" });
        let mut buffer = itoa::Buffer::new();
        let text = buffer.format(exponent.unsigned_abs()).as_bytes();
        out.push_zeros(exponent_digits_min.saturating_sub(text.len()));
        out.push(text);
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::c_char;

    use proptest::prelude::*;

    use super::*;

    unsafe extern "C" {
        fn snprintf(buffer: *mut c_char, size: usize, format: *const c_char, ...) -> i32;
    }

    fn c_text(number: f64, digits: usize) -> Vec<u8> {
        let mut buffer = [0u8; 64];
        let format = std::ffi::CString::new(format!("%.{digits}g")).unwrap();
        // SAFETY: the buffer has the size that is passed, and the format expects one double.
        let length = unsafe { snprintf(buffer.as_mut_ptr().cast(), 64, format.as_ptr(), number) };
        buffer[..length as usize].to_vec()
    }

    #[test]
    fn numbers_look_as_lua_shows_them() {
        let check = |number: f64, text: &str| assert_eq!(DoubleText::general(number, 14).as_bytes(), text.as_bytes());
        check(3.0, "3");
        check(-0.0, "-0");
        check(0.1 + 0.2, "0.3");
        check(1e15, "1e+15");
        check(1e14, "1e+14");
        check(99_999_999_999_999.0, "99999999999999");
        check(9_007_199_254_740_993.0, "9.007199254741e+15");
        check(1.0 / 3.0, "0.33333333333333");
        check(1e-5, "1e-05");
        check(f64::NEG_INFINITY, "-inf");
        check(5e-324, "4.9406564584125e-324");
    }

    proptest! {
        #[test]
        fn the_general_form_agrees_with_printf(bits: u64, digits in 1usize..=17) {
            let number = f64::from_bits(bits);
            prop_assume!(!number.is_nan());
            prop_assert_eq!(DoubleText::general(number, digits).as_bytes().to_vec(), c_text(number, digits).to_vec());
        }

        #[test]
        fn the_general_form_agrees_with_printf_on_everyday_numbers(number in -1e17f64..1e17, scale in 0i32..20, digits in 1usize..=17) {
            let number = (number / 10f64.powi(scale)).round() / 10f64.powi(scale.min(5));
            prop_assert_eq!(DoubleText::general(number, digits).as_bytes().to_vec(), c_text(number, digits).to_vec());
        }
    }
}
