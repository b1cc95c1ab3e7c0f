//! The loops of `vector.rs` for vectors of 32 bytes. Each returns the number of bytes that it has done.

use std::arch::x86_64::{
    __m256i, _mm_sfence, _mm256_add_epi8, _mm256_add_epi16, _mm256_add_epi64, _mm256_and_si256, _mm256_andnot_si256,
    _mm256_cmpeq_epi8, _mm256_loadu2_m128i, _mm256_max_epu8, _mm256_min_epu8, _mm256_mullo_epi16, _mm256_or_si256,
    _mm256_sad_epu8, _mm256_set1_epi8, _mm256_set1_epi16, _mm256_set1_epi32, _mm256_setzero_si256, _mm256_shuffle_epi8,
    _mm256_srli_epi16, _mm256_stream_si256, _mm256_sub_epi8, _mm256_subs_epu16, _mm256_testz_si256, _mm256_xor_si256,
};

use super::Bitwise;

const LANES: usize = 32;

#[inline(always)]
fn load(bytes: &[u8; LANES]) -> __m256i {
    // SAFETY: both types have 32 bytes, and any bits are valid in both.
    unsafe { std::mem::transmute(*bytes) }
}

#[inline(always)]
fn bytes_of(vector: __m256i) -> [u8; LANES] {
    // SAFETY: as in `load`.
    unsafe { std::mem::transmute(vector) }
}

/// The sum of four words.
#[inline(always)]
fn sum(words: __m256i) -> u64 {
    bytes_of(words).as_chunks().0.iter().map(|word| u64::from_ne_bytes(*word)).sum()
}

/// The same table of 16 bytes in both halves, since a shuffle stays within each half.
const fn twice(half: [u8; LANES / 2]) -> [u8; LANES] {
    let mut table = [0; LANES];
    let (low, high) = table.split_at_mut(LANES / 2);
    low.copy_from_slice(&half);
    high.copy_from_slice(&half);
    table
}

/// The number of bits that are set in each of four words. A table gives it for each half of a byte (Muła's method).
#[inline]
#[target_feature(enable = "avx2")]
fn ones_of(vector: __m256i) -> __m256i {
    const ONES: [u8; LANES] = twice([0, 1, 1, 2, 1, 2, 2, 3, 1, 2, 2, 3, 2, 3, 3, 4]);
    let table = load(&ONES);
    let nibble = _mm256_set1_epi8(0xf);
    let low = _mm256_shuffle_epi8(table, _mm256_and_si256(vector, nibble));
    let high = _mm256_shuffle_epi8(table, _mm256_and_si256(_mm256_srli_epi16::<4>(vector), nibble));
    _mm256_sad_epu8(_mm256_add_epi8(low, high), _mm256_setzero_si256())
}

/// Adds `a` and `b` to `digit`, each bit by itself. Returns the carries.
#[inline]
#[target_feature(enable = "avx2")]
fn add_bits(digit: &mut __m256i, a: __m256i, b: __m256i) -> __m256i {
    let either = _mm256_xor_si256(a, b);
    let carries = _mm256_or_si256(_mm256_and_si256(a, b), _mm256_and_si256(either, *digit));
    *digit = _mm256_xor_si256(either, *digit);
    carries
}

/// Also returns the number of bits that are set. Each position has a binary counter of three digits, and only what
/// overflows is counted (the method of Harley and Seal).
#[target_feature(enable = "avx2")]
pub(super) fn count_ones(bytes: &[u8]) -> (usize, usize) {
    let blocks = bytes.as_chunks::<LANES>().0.as_chunks::<8>().0;
    let [mut ones, mut twos, mut fours, mut eights] = [_mm256_setzero_si256(); 4];
    for [a, b, c, d, e, f, g, h] in blocks {
        let ab = add_bits(&mut ones, load(a), load(b));
        let cd = add_bits(&mut ones, load(c), load(d));
        let ef = add_bits(&mut ones, load(e), load(f));
        let gh = add_bits(&mut ones, load(g), load(h));
        let first = add_bits(&mut twos, ab, cd);
        let second = add_bits(&mut twos, ef, gh);
        eights = _mm256_add_epi64(eights, ones_of(add_bits(&mut fours, first, second)));
    }
    let total = 8 * sum(eights) + 4 * sum(ones_of(fours)) + 2 * sum(ones_of(twos)) + sum(ones_of(ones));
    (size_of_val(blocks), total as usize)
}

/// Stops in front of the four vectors in which the run ends.
#[target_feature(enable = "avx2")]
pub(super) fn run_len(bytes: &[u8], byte: u8) -> usize {
    let wanted = _mm256_set1_epi8(byte.cast_signed());
    let mut done = 0;
    for [a, b, c, d] in bytes.as_chunks::<LANES>().0.as_chunks().0 {
        let first = _mm256_or_si256(_mm256_xor_si256(load(a), wanted), _mm256_xor_si256(load(b), wanted));
        let second = _mm256_or_si256(_mm256_xor_si256(load(c), wanted), _mm256_xor_si256(load(d), wanted));
        let differing = _mm256_or_si256(first, second);
        if _mm256_testz_si256(differing, differing) == 0 {
            break;
        }
        done += 4 * LANES;
    }
    done
}

#[target_feature(enable = "avx2")]
pub(super) fn combine(own: &mut [u8], other: &[u8], operation: Bitwise) -> usize {
    let done = own.len().min(other.len()) / LANES * LANES;
    let pairs = own.as_chunks_mut::<LANES>().0.iter_mut().zip(other.as_chunks::<LANES>().0);
    // Each arm is a loop without a branch.
    macro_rules! each {
        ($instruction:ident) => {
            for (own, other) in pairs {
                *own = bytes_of($instruction(load(other), load(own)));
            }
        };
    }
    match operation {
        Bitwise::And => each!(_mm256_and_si256),
        Bitwise::Or => each!(_mm256_or_si256),
        Bitwise::Xor => each!(_mm256_xor_si256),
        Bitwise::AndNot => each!(_mm256_andnot_si256),
    }
    done
}

/// Returns the number of values. A step reads 28 packed bytes and uses 24, so the last ones are left.
#[target_feature(enable = "avx2")]
pub(super) fn unpack(mut packed: &[u8], values: &mut [u8]) -> usize {
    // Each half of a word gets the two bytes that hold two values.
    const SPREAD: [u8; LANES] = twice([0, 1, 1, 2, 3, 4, 4, 5, 6, 7, 7, 8, 9, 10, 10, 11]);
    let spread = load(&SPREAD);
    let mut done = 0;
    for values in values.as_chunks_mut::<LANES>().0 {
        let Some(next) = packed.first_chunk::<28>() else { break };
        // SAFETY: both halves lie within `next`. Two loads are quicker than a move of bytes between the halves.
        let halves = unsafe { _mm256_loadu2_m128i(next[12..].as_ptr().cast(), next.as_ptr().cast()) };
        let bits = _mm256_shuffle_epi8(halves, spread);
        // Afterwards both halves have their values in their upper 12 bits.
        let pairs = _mm256_mullo_epi16(bits, _mm256_set1_epi32(1 << 4 | 1 << 16));
        let first = _mm256_and_si256(_mm256_srli_epi16::<4>(pairs), _mm256_set1_epi16(0x3f));
        let second = _mm256_and_si256(_mm256_srli_epi16::<2>(pairs), _mm256_set1_epi16(0x3f00));
        *values = bytes_of(_mm256_or_si256(first, second));
        packed = &packed[LANES / 4 * 3..];
        done += LANES;
    }
    done
}

/// The values stay packed. Six bytes hold eight of them. Six lie within a pair of bytes that begins at an even offset, and two
/// within a pair at an odd one. So there is a pass for each kind of pair, and masks choose the values.
#[target_feature(enable = "avx2")]
pub(super) fn raise_packed(own: &mut [u8], other: &[u8]) -> usize {
    let done = own.len().min(other.len()).saturating_sub(1) / (3 * LANES) * (3 * LANES);
    if done > 0 {
        let even = const { [repeated([0x003f, 0x00fc, 0x03f0]), repeated([0x0fc0, 0x3f00, 0xfc00])] };
        raise_masked(&mut own[..done], &other[..done], &even);
        raise_masked(&mut own[1..=done], &other[1..=done], const { &[repeated([0x03f0, 0x0fc0, 0])] });
    }
    done
}

/// Three vectors that repeat the masks of three pairs of bytes.
const fn repeated(masks: [u16; 3]) -> [[u8; LANES]; 3] {
    let mut vectors = [[0; LANES]; 3];
    let mut at = 0;
    while at < 3 * LANES {
        vectors[at / LANES][at % LANES] = masks[at / 2 % 3].to_le_bytes()[at % 2];
        at += 1;
    }
    vectors
}

/// Raises the bits under each mask in each pair of bytes, as one number.
#[inline]
#[target_feature(enable = "avx2")]
fn raise_masked<const N: usize>(own: &mut [u8], other: &[u8], masks: &[[[u8; LANES]; 3]; N]) {
    let own = own.as_chunks_mut::<LANES>().0.as_chunks_mut::<3>().0;
    for (own, other) in own.iter_mut().zip(other.as_chunks::<LANES>().0.as_chunks::<3>().0) {
        for index in 0..3 {
            let mut raised = load(&own[index]);
            let other = load(&other[index]);
            for mask in masks {
                let mask = load(&mask[index]);
                // The subtraction stops at 0.
                let lacking = _mm256_subs_epu16(_mm256_and_si256(other, mask), _mm256_and_si256(raised, mask));
                raised = _mm256_add_epi16(raised, lacking);
            }
            own[index] = bytes_of(raised);
        }
    }
}

/// The registers of a HyperLogLog span a small range. So a comparison with each value in it is quicker than increments in memory.
#[target_feature(enable = "avx2")]
pub(super) fn histogram(values: &[u8], counts: &mut [u32; 64]) -> usize {
    // The vectors of a block fit into the processor's registers or its first cache.
    const BLOCK: usize = 32;
    let blocks = values.as_chunks::<LANES>().0.as_chunks::<BLOCK>().0;
    let zero = _mm256_setzero_si256();
    for block in blocks {
        let mut least = load(&block[0]);
        let mut most = zero;
        for vector in block {
            least = _mm256_min_epu8(least, load(vector));
            most = _mm256_max_epu8(most, load(vector));
        }
        let least = bytes_of(least).into_iter().fold(u8::MAX, u8::min);
        for value in least..=bytes_of(most).into_iter().fold(0, u8::max) {
            let wanted = _mm256_set1_epi8(value.cast_signed());
            let mut equal = zero;
            for vector in block {
                // An equal lane is -1.
                equal = _mm256_sub_epi8(equal, _mm256_cmpeq_epi8(load(vector), wanted));
            }
            counts[usize::from(value)] += sum(_mm256_sad_epu8(equal, zero)) as u32;
        }
    }
    blocks.len() * BLOCK * LANES
}

/// `to` must begin at a multiple of 32.
#[target_feature(enable = "avx2")]
pub(super) fn copy_past_caches(to: &mut [u8], from: &[u8]) -> usize {
    assert!(to.as_ptr().cast::<__m256i>().is_aligned());
    let done = to.len().min(from.len()) / LANES * LANES;
    for (to, from) in to.as_chunks_mut::<LANES>().0.iter_mut().zip(from.as_chunks().0) {
        // SAFETY: the place is aligned, and is not used again before the fence.
        unsafe { _mm256_stream_si256(to.as_mut_ptr().cast(), load(from)) };
    }
    _mm_sfence();
    done
}
