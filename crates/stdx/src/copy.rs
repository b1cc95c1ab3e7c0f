//! Copies long byte strings at the same speed wherever they lie.
//!
//! glibc copies them with `rep movsb`. On AMD's Zen 3, that takes 20 times as long if the target lies a few bytes further into
//! its page than the source. This happens each time if both allocations begin a page, and the target has a header.

/// The most bytes that glibc copies without `rep movsb`.
const SHORT: usize = 2048;

/// As [`Vec::extend_from_slice`].
#[inline(always)]
pub fn append(out: &mut Vec<u8>, bytes: &[u8]) {
    if bytes.len() > SHORT { append_long(out, bytes) } else { out.extend_from_slice(bytes) }
}

#[cold]
fn append_long(out: &mut Vec<u8>, bytes: &[u8]) {
    out.reserve(bytes.len());
    let is_slow = out.as_ptr_range().end.addr().wrapping_sub(bytes.as_ptr().addr()) % 4096 < 128;
    for piece in bytes.chunks(if is_slow { SHORT } else { bytes.len() }) {
        out.extend_from_slice(piece);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_long_string_is_the_same_wherever_it_lies_in_its_page() {
        let source = Vec::from_iter((0..10_000).map(|index| (index % 251) as u8));
        let mut out = b"head".to_vec();
        for bytes in source.windows(5000) {
            out.truncate(4);
            super::append(&mut out, bytes);
            assert!(out == [b"head", bytes].concat());
        }
    }
}
