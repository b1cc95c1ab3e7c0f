//! The loops of `vector.rs` for vectors of 32 bytes. Each returns the number of bytes that it has done.

use std::arch::x86_64::{
    __m256i, _mm_sfence, _mm256_add_epi8, _mm256_add_epi64, _mm256_and_si256, _mm256_andnot_si256, _mm256_cmpeq_epi8,
    _mm256_loadu2_m128i, _mm256_madd_epi16, _mm256_maddubs_epi16, _mm256_max_epu8, _mm256_min_epu8, _mm256_mullo_epi16,
    _mm256_or_si256, _mm256_sad_epu8, _mm256_set1_epi8, _mm256_set1_epi16, _mm256_set1_epi32, _mm256_setzero_si256,
    _mm256_shuffle_epi8, _mm256_srli_epi16, _mm256_stream_si256, _mm256_sub_epi8, _mm256_testz_si256, _mm256_xor_si256,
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
    let (table, nibble) = (load(&ONES), _mm256_set1_epi8(0xf));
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
        let (ab, cd) = (add_bits(&mut ones, load(a), load(b)), add_bits(&mut ones, load(c), load(d)));
        let (ef, gh) = (add_bits(&mut ones, load(e), load(f)), add_bits(&mut ones, load(g), load(h)));
        let (first, second) = (add_bits(&mut twos, ab, cd), add_bits(&mut twos, ef, gh));
        eights = _mm256_add_epi64(eights, ones_of(add_bits(&mut fours, first, second)));
    }
    let total = 8 * sum(eights) + 4 * sum(ones_of(fours)) + 2 * sum(ones_of(twos)) + sum(ones_of(ones));
    (size_of_val(blocks), total as usize)
}

/// Stops in front of the four vectors in which the run ends.
#[target_feature(enable = "avx2")]
pub(super) fn run_len(bytes: &[u8], byte: u8) -> usize {
    let (wanted, mut done) = (_mm256_set1_epi8(byte.cast_signed()), 0);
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
pub(super) fn raise_to_packed(values: &mut [u8], mut packed: &[u8]) -> usize {
    // Each half of a word gets the two bytes that hold two values.
    const SPREAD: [u8; LANES] = twice([0, 1, 1, 2, 3, 4, 4, 5, 6, 7, 7, 8, 9, 10, 10, 11]);
    let (spread, mut done) = (load(&SPREAD), 0);
    for values in values.as_chunks_mut::<LANES>().0 {
        let Some(next) = packed.first_chunk::<28>() else { break };
        // SAFETY: both halves lie within `next`. Two loads are quicker than a move of bytes between the halves.
        let halves = unsafe { _mm256_loadu2_m128i(next[12..].as_ptr().cast(), next.as_ptr().cast()) };
        let bits = _mm256_shuffle_epi8(halves, spread);
        // Afterwards both halves have their values in their upper 12 bits.
        let pairs = _mm256_mullo_epi16(bits, _mm256_set1_epi32(1 << 4 | 1 << 16));
        let first = _mm256_and_si256(_mm256_srli_epi16::<4>(pairs), _mm256_set1_epi16(0x3f));
        let second = _mm256_and_si256(_mm256_srli_epi16::<2>(pairs), _mm256_set1_epi16(0x3f00));
        let unpacked = _mm256_or_si256(first, second);
        *values = bytes_of(_mm256_max_epu8(load(values), unpacked));
        (packed, done) = (&packed[LANES / 4 * 3..], done + LANES);
    }
    done
}

/// Returns the number of values. A step writes 28 packed bytes, of which the next one overwrites 4. So the last ones are left.
#[target_feature(enable = "avx2")]
pub(super) fn pack(values: &[u8], packed: &mut [u8]) -> usize {
    const GATHER: [u8; LANES] = twice([0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0, 0, 0, 0]);
    let (gather, mut done) = (load(&GATHER), 0);
    let room = packed.len().min(values.len() / 4 * 3);
    for values in values.as_chunks::<LANES>().0 {
        let Some(next) = packed[done / 4 * 3..room].first_chunk_mut::<28>() else { break };
        // Multiplications shift each second lane, and add it to its neighbour.
        let pairs = _mm256_maddubs_epi16(load(values), _mm256_set1_epi16(1 | 1 << 6 << 8));
        let fours = _mm256_madd_epi16(pairs, _mm256_set1_epi32(1 | 1 << 12 << 16));
        let halves = bytes_of(_mm256_shuffle_epi8(fours, gather));
        next[..16].copy_from_slice(&halves[..16]);
        next[12..].copy_from_slice(&halves[16..]);
        done += LANES;
    }
    done
}

/// The registers of a HyperLogLog span a small range. So a comparison with each value in it is quicker than increments in memory.
#[target_feature(enable = "avx2")]
pub(super) fn histogram(values: &[u8], counts: &mut [u32; 64]) -> usize {
    // The vectors of a block fit into the processor's registers or its first cache.
    const BLOCK: usize = 32;
    let (blocks, zero) = (values.as_chunks::<LANES>().0.as_chunks::<BLOCK>().0, _mm256_setzero_si256());
    for block in blocks {
        let (mut least, mut most) = (load(&block[0]), zero);
        for vector in block {
            (least, most) = (_mm256_min_epu8(least, load(vector)), _mm256_max_epu8(most, load(vector)));
        }
        let least = bytes_of(least).into_iter().fold(u8::MAX, u8::min);
        for value in least..=bytes_of(most).into_iter().fold(0, u8::max) {
            let (wanted, mut equal) = (_mm256_set1_epi8(value.cast_signed()), zero);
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
