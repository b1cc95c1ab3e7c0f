//! Reads numbers such as `12.75` with one division. Nearly all scores and prices have this form.

/// The most digits behind the point. Their power of ten is exact as a double, and has at most 57 bits.
const PLACES: usize = 17;
/// The most digits that 128 bits can hold.
const DIGITS: usize = 38;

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
        if digits.len() > DIGITS {
            return None;
        }
        let (mut numerator, mut places) = (0u128, None);
        for (index, byte) in digits.iter().enumerate() {
            match byte {
                b'0'..=b'9' => numerator = numerator * 10 + u128::from(byte - b'0'),
                b'.' if places.is_none() => places = Some(digits.len() - index - 1),
                _ => return None,
            }
        }
        let (places, is_negative) = (places.unwrap_or(0), digits.len() < text.len());
        (numerator > 0 && places <= PLACES).then(|| Fraction {
            is_negative,
            numerator,
            denominator: 10u64.pow(places as u32),
        })
    }

    /// The magnitude times 2^shift, and that shift. The number has at least 71 bits, and its lowest one is set if there was a
    /// remainder. So it rounds to 64 bits or fewer as the exact value does.
    pub(super) fn shifted(&self) -> (u128, u32) {
        let shift = self.numerator.leading_zeros();
        let (numerator, denominator) = (self.numerator << shift, u128::from(self.denominator));
        ((numerator / denominator) | u128::from(numerator % denominator != 0), shift)
    }

    /// The nearest double.
    #[inline]
    pub(super) fn double(&self) -> f64 {
        let magnitude = if self.numerator >> f64::MANTISSA_DIGITS == 0 {
            self.numerator as u64 as f64 / self.denominator as f64
        } else {
            let (number, shift) = self.shifted();
            number as f64 / (1u128 << shift) as f64
        };
        if self.is_negative { -magnitude } else { magnitude }
    }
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
            Vec::from_iter((0..20_000).map(|index| format!("{}{}1.{}", ["", "-"][index % 2], digits(20), digits(18))));
        let ties = [
            "9007199254740993",
            "9007199254740993.00000000000000001",
            "18446744073709551617",
            "18446744073709551617.00000000000000001",
        ];
        for text in drawn.iter().map(String::as_str).chain(ties).chain([".5", "0.00000000000000001"]) {
            assert_eq!(Fraction::parse(text.as_bytes()).unwrap().double(), text.parse::<f64>().unwrap(), "{text}");
            let long = LongDouble::parse(text.as_bytes()).unwrap();
            assert_eq!(long.0.to_bits(), text.parse::<X87DoubleExtended>().unwrap().to_bits(), "{text}");
        }
        for text in ["", "-", ".", "-0.0", "1.2.3", "1e3", "--1", " 1", "0.000000000000000001", &"9".repeat(39)] {
            assert!(Fraction::parse(text.as_bytes()).is_none(), "{text}");
        }
    }
}
