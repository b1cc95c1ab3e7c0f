//! Passes over the rest of a refused request without keeping it.
//!
//! A client reads its error only after it has sent the whole request. If the connection were closed instead, its library would send the
//! request again, without end.

/// The bytes are no arguments of a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Invalid;

#[derive(Debug)]
pub struct Skipped {
    /// The rest of the current argument, with its line end.
    bytes: usize,
    /// Those behind it.
    arguments: usize,
    /// The digits so far, within the line before an argument.
    length: Option<usize>,
}

impl Skipped {
    pub fn new(bytes: usize, arguments: usize) -> Skipped {
        Skipped { bytes, arguments, length: None }
    }

    /// Returns the bytes behind the request; `None` if it goes on.
    pub fn feed<'i>(&mut self, mut input: &'i [u8]) -> Result<Option<&'i [u8]>, Invalid> {
        loop {
            let count = self.bytes.min(input.len());
            self.bytes -= count;
            input = &input[count..];
            if self.bytes == 0 && self.arguments == 0 {
                return Ok(Some(input));
            }
            let Some(&byte) = input.split_off_first() else { return Ok(None) };
            match (self.length, byte) {
                (None, b'$') => self.length = Some(0),
                (Some(length), b'0'..=b'9') => {
                    self.length = Some(length.saturating_mul(10).saturating_add(usize::from(byte - b'0')));
                }
                (Some(_), b'\r') => {}
                (Some(length), b'\n') => {
                    self.bytes = length.checked_add(2).ok_or(Invalid)?;
                    self.arguments -= 1;
                    self.length = None;
                }
                _ => return Err(Invalid),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn the_next_request_is_found_however_the_bytes_are_cut() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let count = rng.below(5) as usize;
            let mut input = b"rest\r\n".to_vec();
            for _ in 0..count {
                let word = b"$1\r\n*".repeat(rng.below(30) as usize);
                quorate_resp::push_bulk(&mut input, &word);
            }
            input.extend_from_slice(b"PING\r\n");
            let mut skipped = Skipped::new(6, count);
            let mut behind = Vec::new();
            for piece in input.chunks(1 + rng.below(20) as usize) {
                behind.extend_from_slice(skipped.feed(piece).unwrap().unwrap_or_default());
            }
            assert_eq!(behind, b"PING\r\n", "seed {seed}");
        }
    }

    #[test]
    fn anything_but_an_argument_is_invalid() {
        for input in ["PING\r\n", "$-1\r\n", "$99999999999999999999999\r\n"] {
            assert_eq!(Skipped::new(0, 1).feed(input.as_bytes()), Err(Invalid), "{input}");
        }
    }
}
