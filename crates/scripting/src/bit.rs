//! The `bit` library: operations on 32-bit integers.
//!
//! An argument can be any number. Its integer part modulo 2^32 is used. Results are signed. No buffer has a size that a
//! script chooses, as in CVE-2024-31449 (`bit.tohex` with a huge width).

use crate::lua::{Frame, Raised, Results};

pub(crate) fn push(frame: &mut Frame<'_>) {
    frame.push_table(0, 12);
    let table = frame.top();
    frame.set_function(table, c"tobit", |frame| unary(frame, |bits| bits));
    frame.set_function(table, c"bnot", |frame| unary(frame, |bits| !bits));
    frame.set_function(table, c"bswap", |frame| unary(frame, u32::swap_bytes));
    frame.set_function(table, c"band", |frame| fold(frame, |left, right| left & right));
    frame.set_function(table, c"bor", |frame| fold(frame, |left, right| left | right));
    frame.set_function(table, c"bxor", |frame| fold(frame, |left, right| left ^ right));
    frame.set_function(table, c"lshift", |frame| shift(frame, |bits, by| bits << by));
    frame.set_function(table, c"rshift", |frame| shift(frame, |bits, by| bits >> by));
    frame.set_function(table, c"arshift", |frame| shift(frame, |bits, by| (bits.cast_signed() >> by).cast_unsigned()));
    frame.set_function(table, c"rol", |frame| shift(frame, u32::rotate_left));
    frame.set_function(table, c"ror", |frame| shift(frame, u32::rotate_right));
    frame.set_function(table, c"tohex", tohex);
}

/// The argument at `index` as 32 bits.
fn bits(frame: &mut Frame<'_>, index: i32) -> Result<u32, Raised> {
    // Adding 2^52 + 2^51 moves the integer part, rounded to even, into the low bits of the mantissa.
    const SHIFT: f64 = 6_755_399_441_055_744.0;
    Ok((frame.check_number(index)? + SHIFT).to_bits() as u32)
}

fn answer(frame: &mut Frame<'_>, bits: u32) -> Results {
    frame.push_number(f64::from(bits.cast_signed()));
    Ok(1)
}

fn unary(frame: &mut Frame<'_>, operation: fn(u32) -> u32) -> Results {
    let argument = bits(frame, 1)?;
    answer(frame, operation(argument))
}

fn fold(frame: &mut Frame<'_>, operation: fn(u32, u32) -> u32) -> Results {
    let mut result = bits(frame, 1)?;
    for index in 2..=frame.arguments() {
        result = operation(result, bits(frame, index)?);
    }
    answer(frame, result)
}

fn shift(frame: &mut Frame<'_>, operation: fn(u32, u32) -> u32) -> Results {
    let argument = bits(frame, 1)?;
    let by = bits(frame, 2)? & 31;
    answer(frame, operation(argument, by))
}

/// `bit.tohex(x [, n])`: the last `n` hexadecimal digits, in capitals if `n` is negative.
fn tohex(frame: &mut Frame<'_>) -> Results {
    let argument = bits(frame, 1)?;
    let digits = if frame.arguments() < 2 { 8 } else { bits(frame, 2)?.cast_signed() };
    let text = if digits < 0 { format!("{argument:08X}") } else { format!("{argument:08x}") };
    let wanted = digits.unsigned_abs().min(8) as usize;
    frame.push_bytes(&text.as_bytes()[8 - wanted..]);
    Ok(1)
}
