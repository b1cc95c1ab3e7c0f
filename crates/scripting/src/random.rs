//! The generator of `math.random`: the 48-bit linear congruential generator of POSIX (`lrand48`).
//!
//! Redis has its own copy, so that a seed gives the same numbers on every machine. Scripts that call `math.randomseed`
//! rely on this, so this generator returns the same sequence.

use crate::lua::{Frame, Raised, Results};

/// The state, which has 48 bits.
#[derive(Debug, Clone)]
pub(crate) struct Rand48(u64);

/// The largest result of [`Rand48::next`].
const MOST: u32 = 0x7fff_ffff;

impl Rand48 {
    pub(crate) fn new(seed: u32) -> Rand48 {
        Rand48(u64::from(seed) << 16 | 0x330e)
    }

    /// The next number, which has 31 bits.
    pub(crate) fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & 0xffff_ffff_ffff;
        (self.0 >> 17) as u32
    }
}

/// `math.random([m [, n]])`
pub(crate) fn random(frame: &mut Frame<'_>) -> Results {
    // The largest number counts as 0, so that the fraction stays below 1.
    let fraction = f64::from(frame.session().random.next() % MOST) / f64::from(MOST);
    let number = match frame.arguments() {
        0 => fraction,
        last @ (1 | 2) => {
            let lower = if last == 1 { 1 } else { integer(frame, 1)? };
            let upper = integer(frame, last)?;
            if lower > upper {
                return Err(frame.argument_error(last, "interval is empty"));
            }
            let span = i64::from(upper) - i64::from(lower) + 1;
            (fraction * span as f64).floor() + f64::from(lower)
        }
        _ => return Err(frame.raise_here(b"wrong number of arguments")),
    };
    frame.push_number(number);
    Ok(1)
}

/// `math.randomseed(x)`
pub(crate) fn randomseed(frame: &mut Frame<'_>) -> Results {
    let seed = integer(frame, 1)?;
    frame.session().random = Rand48::new(seed as u32);
    Ok(0)
}

fn integer(frame: &mut Frame<'_>, index: i32) -> Result<i32, Raised> {
    Ok(frame.check_number(index)? as i64 as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_numbers_that_redis_gives() {
        let mut generator = Rand48::new(10);
        let fraction = f64::from(generator.next() % MOST) / f64::from(MOST);
        assert_eq!(quorate_values::DoubleText::general(fraction, 14).as_bytes(), b"0.87885112309775");
    }
}
