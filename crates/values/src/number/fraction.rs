//! Reads numbers such as `12.75` with one division. Nearly all scores and prices have this form.

/// The most digits behind the point. Their power of ten is exact as a double, and has at most 57 bits.
const PLACES: usize = 17;
const POWERS: [u64; PLACES + 1] = {
    let mut powers = [1; PLACES + 1];
    let mut at = 1;
    while at <= PLACES {
        powers[at] = powers[at - 1] * 10;
        at += 1;
    }
    powers
};
/// The most digits before the point. 64 bits can hold them.
const DIGITS: usize = 19;

pub(super) struct Fraction {
    pub(super) is_negative: bool,
    numerator: u128,
    denominator: u64,
}

impl Fraction {
    /// `None` for any other form, for too many digits, and for zero.
    #[inline]
    pub(super) fn parse(text: &[u8]) -> Option<Fraction> {
        let digits = text.strip_prefix(b"-").unwrap_or(text);
        let (whole, rest) = leading_number(digits);
        let places = match rest {
            [] | [b'.', ..] => rest.get(1..).unwrap_or_default(),
            _ => return None,
        };
        let denominator = *POWERS.get(places.len())?;
        let (part, rest) = leading_number(places);
        let numerator = u128::from(whole) * u128::from(denominator) + u128::from(part);
        let is_negative = digits.len() < text.len();
        (numerator > 0 && rest.is_empty()).then_some(Fraction { is_negative, numerator, denominator })
    }

    /// The magnitude times 2^shift, and that shift. The number has at least 71 bits, and its lowest one is set if there was a
    /// remainder. So it rounds to 64 bits or fewer as the exact value does.
    pub(super) fn shifted(&self) -> (u128, u32) {
        let shift = self.numerator.leading_zeros();
        let numerator = self.numerator << shift;
        let denominator = u128::from(self.denominator);
        ((numerator / denominator) | u128::from(!numerator.is_multiple_of(denominator)), shift)
    }

    /// The nearest double.
    #[inline]
    pub(super) fn double(&self) -> f64 {
        let magnitude = if self.numerator >> f64::MANTISSA_DIGITS == 0 {
            self.numerator as i64 as f64 / self.denominator as i64 as f64
        } else {
            let (number, shift) = self.shifted();
            // The conversion of 128 bits is a slow call. 63 bits round in the same way, if the lowest one stands for all others.
            let dropped = 65 - number.leading_zeros();
            let kept = (number >> dropped) as i64 | i64::from(number.trailing_zeros() < dropped);
            kept as f64 * f64::from_bits(u64::from(1023 + dropped - shift) << 52)
        };
        if self.is_negative { -magnitude } else { magnitude }
    }
}

/// The number in the first digits, of which it reads at most [`DIGITS`], and the text behind them.
#[inline]
fn leading_number(text: &[u8]) -> (u64, &[u8]) {
    let digits = text.iter().take(DIGITS).take_while(|byte| byte.is_ascii_digit());
    let (number, len) = digits.fold((0, 0), |(number, len), byte| (number * 10 + u64::from(byte - b'0'), len + 1));
    (number, &text[len..])
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;
    use rustc_apfloat::Float as _;
    use rustc_apfloat::ieee::X87DoubleExtended;

    use super::super::LongDouble;
    use super::*;

    #[test]
    fn the_division_agrees_with_the_general_parsers() {
        let mut rng = Rng::new(1);
        let mut digits = |most| String::from_iter((0..rng.below(most)).map(|_| char::from(b'0' + rng.below(10) as u8)));
        let drawn =
            Vec::from_iter((0..20_000).map(|index| format!("{}{}1.{}", ["", "-"][index % 2], digits(19), digits(18))));
        let ties = [
            "9007199254740993",
            "9007199254740993.00000000000000001",
            "9223372036854775808.5",
            "9223372036854775808.50000000000000001",
        ];
        for text in drawn.iter().map(String::as_str).chain(ties).chain([".5", "0.00000000000000001"]) {
            assert_eq!(Fraction::parse(text.as_bytes()).unwrap().double(), text.parse::<f64>().unwrap(), "{text}");
            let long = LongDouble::parse(text.as_bytes()).unwrap();
            assert_eq!(long.0.to_bits(), text.parse::<X87DoubleExtended>().unwrap().to_bits(), "{text}");
        }
        for text in ["", "-", ".", "-0.0", "1.2.3", "1e3", "--1", " 1", "0.000000000000000001", &"9".repeat(20)] {
            assert!(Fraction::parse(text.as_bytes()).is_none(), "{text}");
        }
    }
}
