//! Loops over long strings of bytes, for bitmaps, HyperLogLogs and large values.
//!
//! If the processor has AVX2, `avx2.rs` takes the whole vectors at the start. The portable code here takes the rest, or everything.

#[cfg(target_arch = "x86_64")]
mod avx2;

/// Calls a function of `avx2.rs` if the processor can run it. Otherwise the result says that no byte was done.
#[cfg(target_arch = "x86_64")]
macro_rules! with_avx2 {
    ($name:ident($($argument:expr),*)) => {
        if std::is_x86_feature_detected!("avx2") {
            // SAFETY: the processor has the instructions, as was just checked.
            unsafe { avx2::$name($($argument),*) }
        } else {
            Default::default()
        }
    };
}

#[cfg(not(target_arch = "x86_64"))]
macro_rules! with_avx2 {
    ($($call:tt)*) => {
        Default::default()
    };
}

/// A bitwise operation on two bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bitwise {
    And,
    Or,
    Xor,
    /// The bits of the first byte that the second lacks.
    AndNot,
}

/// The number of bits that are set.
pub fn count_ones(bytes: &[u8]) -> usize {
    // Otherwise each second vector would lie in two cache lines.
    let (head, bytes) = bytes.split_at(bytes.as_ptr().align_offset(32).min(bytes.len()));
    let (done, ones): (usize, usize) = with_avx2!(count_ones(bytes));
    count_ones_of_words(head) + ones + count_ones_of_words(&bytes[done..])
}

fn count_ones_of_words(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word)).chain(rest.iter().map(|byte| u64::from(*byte)));
    words.map(|word| word.count_ones() as usize).sum()
}

/// The number of bytes at the start that equal `byte`.
pub fn run_len(bytes: &[u8], byte: u8) -> usize {
    let mut done: usize = with_avx2!(run_len(bytes, byte));
    done += 8 * bytes[done..].as_chunks().0.iter().take_while(|word| **word == [byte; 8]).count();
    done + bytes[done..].iter().take_while(|own| **own == byte).count()
}

/// Combines each byte of `own` with that of `other`, as far as both reach.
pub fn combine(own: &mut [u8], other: &[u8], operation: Bitwise) {
    let done: usize = with_avx2!(combine(own, other, operation));
    let pairs = own[done..].iter_mut().zip(&other[done..]);
    match operation {
        Bitwise::And => {
            for (own, other) in pairs {
                *own &= other;
            }
        }
        Bitwise::Or => {
            for (own, other) in pairs {
                *own |= other;
            }
        }
        Bitwise::Xor => {
            for (own, other) in pairs {
                *own ^= other;
            }
        }
        Bitwise::AndNot => {
            for (own, other) in pairs {
                *own &= !other;
            }
        }
    }
}

/// Appends the combinations of the bytes of `first` and `second`, as far as both reach. Memory limits its speed, so it needs no
/// wide vectors.
pub fn append_combined(result: &mut Vec<u8>, first: &[u8], second: &[u8], operation: Bitwise) {
    let pairs = first.iter().zip(second);
    match operation {
        Bitwise::And => result.extend(pairs.map(|(first, second)| first & second)),
        Bitwise::Or => result.extend(pairs.map(|(first, second)| first | second)),
        Bitwise::Xor => result.extend(pairs.map(|(first, second)| first ^ second)),
        Bitwise::AndNot => result.extend(pairs.map(|(first, second)| first & !second)),
    }
}

/// Makes `own` a copy of `bytes`. A long string goes past the caches: otherwise each line of its old value is read first.
pub fn overwrite(own: &mut Vec<u8>, bytes: &[u8]) {
    const LONG: usize = 32 << 10;
    own.truncate(bytes.len());
    let mut done = 0;
    if own.len() >= LONG && !cfg!(miri) {
        done = own.as_ptr().align_offset(64);
        own[..done].copy_from_slice(&bytes[..done]);
        let streamed: usize = with_avx2!(copy_past_caches(&mut own[done..], &bytes[done..]));
        done += streamed;
    }
    own.truncate(done);
    own.extend_from_slice(&bytes[done..]);
}

/// Unpacks values of 6 bits. Three bytes of `packed` hold four of them, from the lowest bit on.
pub(crate) fn unpack(packed: &[u8], values: &mut [u8]) {
    let done: usize = with_avx2!(unpack(packed, values));
    let fours = values[done..].as_chunks_mut::<4>().0;
    for (four, [low, middle, high]) in fours.iter_mut().zip(packed[done / 4 * 3..].as_chunks().0) {
        let bits = u32::from_le_bytes([*low, *middle, *high, 0]);
        *four = std::array::from_fn(|index| (bits >> (6 * index)) as u8 & 0x3f);
    }
}

/// Raises each packed value of `own` to its counterpart in `other`, as far as both reach.
pub(crate) fn raise_packed(own: &mut [u8], other: &[u8]) {
    let done: usize = with_avx2!(raise_packed(own, other));
    for (own, other) in own[done..].as_chunks_mut().0.iter_mut().zip(other[done..].as_chunks().0) {
        let [a, b] = [*own, *other].map(|[low, middle, high]| u32::from_le_bytes([low, middle, high, 0]));
        let bits: u32 = [0x3f, 0x3f << 6, 0x3f << 12, 0x3f << 18].map(|mask| (a & mask).max(b & mask)).iter().sum();
        let [low, middle, high, _] = bits.to_le_bytes();
        *own = [low, middle, high];
    }
}

/// Counts how often each value occurs.
///
/// # Panics
/// If a value is 64 or more.
pub(crate) fn histogram(values: &[u8]) -> [u32; 64] {
    let mut counts = [0; 64];
    let done: usize = with_avx2!(histogram(values, &mut counts));
    for value in &values[done..] {
        counts[usize::from(*value)] += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    /// Strings with lengths on both sides of each block size. Those below a vector run the portable code alone.
    fn drawn(below: u64) -> impl Iterator<Item = Vec<u8>> {
        let lengths = (0..70).chain([127, 128, 129, 255, 256, 290, 991, 992, 993, 1023, 1024, 1025, 2100, 16384]);
        lengths.map(move |len| {
            let mut rng = Rng::new(len);
            (0..len).map(|_| rng.below(below) as u8).collect()
        })
    }

    #[test]
    fn bits_are_counted_also_if_all_are_set() {
        for bytes in drawn(256) {
            assert_eq!(count_ones(&bytes), bytes.iter().map(|byte| byte.count_ones() as usize).sum());
            assert_eq!(count_ones(&vec![0xff; bytes.len()]), 8 * bytes.len());
        }
    }

    #[test]
    fn a_run_ends_at_the_first_other_byte() {
        for (byte, end) in [0, 0xff].into_iter().flat_map(|byte| (0..=300).map(move |end| (byte, end))) {
            let bytes: Vec<u8> = (0..300).map(|at| if at == end { byte ^ 0x10 } else { byte }).collect();
            assert_eq!(run_len(&bytes, byte), end);
        }
    }

    #[test]
    fn bytes_are_combined_as_far_as_both_strings_reach() {
        for (own, other) in drawn(256).zip(drawn(256).skip(40).chain(drawn(256))) {
            let operations = [Bitwise::And, Bitwise::Or, Bitwise::Xor, Bitwise::AndNot];
            for (index, operation) in operations.into_iter().enumerate() {
                let of = |at: usize| {
                    other.get(at).map_or(own[at], |b| [own[at] & b, own[at] | b, own[at] ^ b, own[at] & !b][index])
                };
                let mut result = own.clone();
                combine(&mut result, &other, operation);
                assert_eq!(result, (0..own.len()).map(of).collect::<Vec<_>>(), "{operation:?}");
                let mut appended = vec![7];
                append_combined(&mut appended, &own, &other, operation);
                assert_eq!(appended[1..], result[..own.len().min(other.len())], "{operation:?}");
            }
        }
    }

    /// Packs the values bit by bit.
    fn packed(values: &[u8]) -> Vec<u8> {
        let bit = |at: usize| (values[at / 6] >> (at % 6) & 1) << (at % 8);
        (0..values.len() / 4 * 3).map(|byte| (8 * byte..8 * byte + 8).map(bit).sum()).collect()
    }

    #[test]
    fn packed_values_are_unpacked_and_raised() {
        for values in drawn(64).filter(|values| values.len() % 4 == 0) {
            let mut unpacked = vec![20; values.len()];
            unpack(&packed(&values), &mut unpacked);
            assert_eq!(unpacked, values);
            let others: Vec<u8> = values.iter().rev().copied().collect();
            let higher: Vec<u8> = values.iter().zip(&others).map(|(own, other)| *own.max(other)).collect();
            let mut raised = packed(&values);
            raise_packed(&mut raised, &packed(&others));
            assert_eq!(raised, packed(&higher));
        }
    }

    #[test]
    fn each_value_is_counted() {
        for values in [1, 3, 64].into_iter().flat_map(drawn) {
            let count = |wanted: usize| values.iter().filter(|value| usize::from(**value) == wanted).count() as u32;
            assert_eq!(histogram(&values), std::array::from_fn(count));
        }
    }

    #[test]
    fn a_string_is_overwritten_by_a_shorter_or_a_longer_one() {
        let lengths = [0, 5, 32_767, 32_768, 32_800, 40_001];
        for (old, new) in lengths.into_iter().flat_map(|old| lengths.map(|new| (old, new))) {
            let mut own = vec![0xff; old];
            let bytes = Vec::from_iter((0..new).map(|at| (at % 251) as u8));
            overwrite(&mut own, &bytes);
            assert!(own == bytes, "{old} bytes by {new}");
        }
    }
}
