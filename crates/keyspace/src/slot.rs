//! Hash slots: each key belongs to one of 16384.

use crc::{CRC_16_XMODEM, Crc, Table};
use memchr::memchr;

/// Number of hash slots; fixed by the cluster protocol.
pub const SLOTS: usize = 16384;

const CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The number of a hash slot, below [`SLOTS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

impl Slot {
    /// `None` if `number` is not below [`SLOTS`].
    pub fn new(number: usize) -> Option<Slot> {
        (number < SLOTS).then_some(Slot(number as u16))
    }

    /// The slot of `key`: CRC16 of its hash tag, or of the whole key if it has none
    /// (<https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/#hash-tags>).
    #[inline]
    pub fn of(key: &[u8]) -> Slot {
        let checksum = match carryless::checksum_without_tag(key) {
            Some(checksum) => checksum,
            None => CRC16.checksum(hash_tag(key)),
        };
        Slot(checksum & (SLOTS as u16 - 1))
    }

    #[inline]
    pub fn index(self) -> usize {
        // The remainder changes nothing, but tells the compiler the bound.
        usize::from(self.0) % SLOTS
    }

    /// All slots in ascending order.
    pub fn all() -> impl Iterator<Item = Slot> {
        (0..SLOTS as u16).map(Slot)
    }
}

/// The part of `key` that decides its slot: the bytes between the first `{` and the next `}`, or the whole key if there
/// are none.
#[inline]
fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr(b'{', key) else { return key };
    let inner = &key[open + 1..];
    match memchr(b'}', inner) {
        None | Some(0) => key,
        Some(close) => &inner[..close],
    }
}

/// CRC16 by the processor's carry-less multiplication. Every request with a key needs the checksum, and this takes a
/// third of the instructions that tables take.
///
/// The checksum of a message is the remainder of its polynomial times x^16, divided by P = x^16 + x^12 + x^5 + 1.
/// Barrett reduction divides eight bytes at a time. With mu = x^80 / P, rounded down, the quotient of B * x^16 is B *
/// mu / x^64, rounded down. The remainder is the lowest 16 bits of the quotient times P.
#[cfg(target_arch = "x86_64")]
mod carryless {
    use std::arch::x86_64::{
        __m128i, _mm_clmulepi64_si128, _mm_cvtsi64_si128, _mm_cvtsi128_si64, _mm_set_epi64x, _mm_setzero_si128,
        _mm_slli_epi64, _mm_srli_si128, _mm_xor_si128,
    };

    /// P without its highest term.
    const P: u64 = 0x1021;
    /// mu without its highest term, x^64.
    const MU: u64 = quotient_of_x80();

    const fn quotient_of_x80() -> u64 {
        let mut rest = 1u128 << 80;
        let mut quotient = 0u128;
        let mut at = 80;
        while at >= 16 {
            if rest >> at & 1 == 1 {
                rest ^= (1 << 16 | P as u128) << (at - 16);
                quotient |= 1 << (at - 16);
            }
            at -= 1;
        }
        quotient as u64
    }

    /// The checksum of the whole `key`. `None` if the key may have a hash tag, or if the processor lacks the
    /// instruction.
    #[inline]
    pub(super) fn checksum_without_tag(key: &[u8]) -> Option<u16> {
        // SAFETY: the processor has the instruction, as was just checked.
        if std::is_x86_feature_detected!("pclmulqdq") { unsafe { checksum(key) } } else { None }
    }

    #[target_feature(enable = "pclmulqdq")]
    fn checksum(key: &[u8]) -> Option<u16> {
        // Leading zeros don't change the checksum, so the bytes that don't fill a piece of eight come first.
        let (over, pieces) = key.split_at(key.len() % 8);
        let mut may_have_tag = false;
        let mut rest = _mm_setzero_si128();
        if !over.is_empty() {
            let first = match key.first_chunk::<8>() {
                Some(first) => u64::from_be_bytes(*first) >> (64 - 8 * over.len()),
                None => over.iter().fold(0, |first, &byte| first << 8 | u64::from(byte)),
            };
            may_have_tag = has_brace(first);
            rest = reduced(rest, first);
        }
        for piece in pieces.as_chunks::<8>().0 {
            let piece = u64::from_be_bytes(*piece);
            may_have_tag |= has_brace(piece);
            rest = reduced(rest, piece);
        }
        (!may_have_tag).then_some(_mm_cvtsi128_si64(rest) as u16)
    }

    /// The remainder after one more piece, in the lowest 16 bits. It stays in a vector register, because each move
    /// takes as long as a multiplication.
    #[inline]
    #[target_feature(enable = "pclmulqdq")]
    fn reduced(rest: __m128i, piece: u64) -> __m128i {
        let constants = _mm_set_epi64x(P as i64, MU as i64);
        let b = _mm_xor_si128(_mm_cvtsi64_si128(piece as i64), _mm_slli_epi64::<48>(rest));
        let quotient = _mm_xor_si128(_mm_srli_si128::<8>(_mm_clmulepi64_si128::<0x00>(b, constants)), b);
        _mm_clmulepi64_si128::<0x10>(quotient, constants)
    }

    /// Whether one of the eight bytes is `{`.
    #[inline]
    fn has_brace(word: u64) -> bool {
        const EACH: u64 = u64::from_ne_bytes([1; 8]);
        let apart = word ^ (EACH * b'{' as u64);
        apart.wrapping_sub(EACH) & !apart & (EACH << 7) != 0
    }
}

#[cfg(not(target_arch = "x86_64"))]
mod carryless {
    pub(super) fn checksum_without_tag(_: &[u8]) -> Option<u16> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(key: &str) -> usize {
        Slot::of(key.as_bytes()).index()
    }

    #[test]
    fn slots_are_those_of_the_cluster_specification() {
        assert_eq!(slot("123456789"), 0x31C3);
        assert_eq!(slot("foo"), 12182);
        assert_eq!(slot(""), 0);
    }

    #[test]
    fn a_hash_tag_decides_alone_unless_it_is_empty() {
        assert_eq!(slot("{user1000}.following"), slot("{user1000}.followers"));
        assert_eq!(slot("x{user1000}y{z}"), slot("user1000"));
        assert_ne!(slot("foo{}{bar}"), slot("bar"));
        assert_eq!(slot("foo{{bar}}zap"), slot("{bar"));
        assert_ne!(slot("foo{bar"), slot("bar"));
    }

    #[test]
    fn however_long_a_key_is_its_slot_is_what_tables_say() {
        let mut rng = quorate_stdx::Rng::new(5);
        for length in 0..200 {
            let key: Vec<u8> = (0..length).map(|_| rng.below(256) as u8).collect();
            assert_eq!(Slot::of(&key).0, CRC16.checksum(hash_tag(&key)) & 0x3fff, "{key:?}");
            for brace in 0..length {
                let mut key = vec![b'x'; length];
                key[brace] = b'{';
                key[length - 1] = b'}';
                assert_eq!(Slot::of(&key).0, CRC16.checksum(hash_tag(&key)) & 0x3fff, "{key:?}");
            }
        }
    }
}
