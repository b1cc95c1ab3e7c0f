//! HyperLogLog: estimates the number of different elements, with an error of about 0.8 %, in at most 12 KiB.
//!
//! The value is a string in Redis' representation, byte for byte. So it can be exchanged by DUMP, RDB files and
//! replication:
//!
//! ```text
//!  0      4          5       8               16
//!  ┌──────┬──────────┬───────┬───────────────┬───────────────┐
//!  │ HYLL │ encoding │ 0 0 0 │ cached count  │ registers     │
//!  │      │ 0 or 1   │       │ u64           │               │
//!  └──────┴──────────┴───────┴───────────────┴───────────────┘
//!  dense (0):  16384 registers of 6 bits, the first one in the lowest bits
//!  sparse (1): 00llllll           1 to 64 registers that are 0
//!              01llllll llllllll  1 to 16384 registers that are 0
//!              1vvvvvll           1 to 4 registers that are 1 to 32
//! ```
//!
//! The highest bit of the cached count marks it as stale. 14 bits of an element's hash choose a register, and the other
//! 50 bits show a run of zeros. The register stores the longest run of its elements.
//!
//! The estimator is Ertl's (<https://arxiv.org/abs/1702.01284>, algorithm 6), the hash is MurmurHash64A.
//!
//! Clients can write any bytes (SET, RESTORE). Bytes that contradict themselves are [`Corrupt`] and never cause a
//! panic.

use smallvec::SmallVec;

use crate::vector;

pub const REGISTERS: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 14;
/// Bits of a hash that show the run of zeros.
const RUN_BITS: u32 = 64 - INDEX_BITS;
const REGISTER_BITS: usize = 6;
const HEADER: usize = 16;
const DENSE_BYTES: usize = HEADER + REGISTERS * REGISTER_BITS / 8;
const MAGIC: &[u8] = b"HYLL";
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const STALE: u8 = 0x80;
/// The largest register value that a sparse opcode can hold.
const SPARSE_VALUE_MAX: u8 = 32;
const SPARSE_VALUE_RUN_MAX: usize = 4;
const SPARSE_ZERO_RUN_MAX: usize = 64;

/// Bytes that start like a HyperLogLog, but are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Corrupt;

/// All registers, one per byte.
pub type Registers = [u8; REGISTERS];

/// A HyperLogLog without elements.
pub fn empty() -> Vec<u8> {
    let mut bytes = vec![0; HEADER];
    bytes[..MAGIC.len()].copy_from_slice(MAGIC);
    bytes[MAGIC.len()] = SPARSE;
    Run { value: 0, len: REGISTERS }.push(&mut bytes);
    bytes
}

/// Whether `bytes` have the header and the length of a HyperLogLog.
pub fn is_hll(bytes: &[u8]) -> bool {
    bytes.len() >= HEADER
        && bytes.starts_with(MAGIC)
        && match bytes[MAGIC.len()] {
            DENSE => bytes.len() == DENSE_BYTES,
            encoding => encoding == SPARSE,
        }
}

/// Whether a HyperLogLog is in the sparse form. [`is_hll`] must be true for `bytes`.
pub fn is_sparse(bytes: &[u8]) -> bool {
    bytes[MAGIC.len()] == SPARSE
}

/// The cached count; `None` if it is stale.
pub fn cached_count(bytes: &[u8]) -> Option<u64> {
    let cached: [u8; 8] = bytes[8..HEADER].try_into().ok()?;
    (cached[7] & STALE == 0).then(|| u64::from_le_bytes(cached))
}

pub fn cache_count(bytes: &mut [u8], count: u64) {
    bytes[8..HEADER].copy_from_slice(&count.to_le_bytes());
}

/// Marks the cached count as stale.
pub fn forget_count(bytes: &mut [u8]) {
    bytes[HEADER - 1] |= STALE;
}

/// Adds an element, and returns whether this changed a register. A sparse HyperLogLog that would grow beyond
/// `sparse_max` bytes becomes dense.
pub fn add(bytes: &mut Vec<u8>, element: &[u8], sparse_max: usize) -> Result<bool, Corrupt> {
    let (register, value) = register_of(element);
    raise(bytes, register, value, sparse_max)
}

/// The register of an element, and the value to which the element raises it.
#[inline]
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = murmur64(element);
    (hash as usize & (REGISTERS - 1), (hash >> INDEX_BITS | 1 << RUN_BITS).trailing_zeros() as u8 + 1)
}

/// As [`add`] for each element. `changes` counts those that change a register, also if a later one fails.
pub fn add_all(bytes: &mut Vec<u8>, elements: &[&[u8]], sparse_max: usize, changes: &mut usize) -> Result<(), Corrupt> {
    for batch in elements.chunks(u64::BITS as usize) {
        // The sparse form depends on the order of the changes, so only the search for known elements may reorder them.
        let known = if batch.len() >= 4 && is_sparse(bytes) { known_elements(bytes, batch) } else { 0 };
        for (_, element) in batch.iter().enumerate().filter(|(index, _)| known >> index & 1 == 0) {
            *changes += usize::from(add(bytes, element, sparse_max)?);
        }
    }
    Ok(())
}

/// A bit for each of up to 64 elements that would not change a sparse HyperLogLog. It reads the opcodes only once.
fn known_elements(bytes: &[u8], elements: &[&[u8]]) -> u64 {
    let pack = |(index, element): (usize, &&[u8])| {
        let (register, value) = register_of(element);
        (register << 16 | index << 8) as u32 | u32::from(value)
    };
    let mut sorted: SmallVec<u32, 64> = elements.iter().enumerate().map(pack).collect();
    sorted.sort_unstable();
    let mut from = Cursor::START;
    let mut known = 0;
    for &packed in &sorted {
        let Ok((found, run, _)) = from.seek(bytes, packed as usize >> 16) else { break };
        from = found;
        known |= u64::from(run.value >= packed as u8) << (packed >> 8) as u8;
    }
    known
}

/// Raises a register to `value`, and returns whether it was lower.
pub fn raise(bytes: &mut Vec<u8>, register: usize, value: u8, sparse_max: usize) -> Result<bool, Corrupt> {
    raise_from(Cursor::START, bytes, register, value, sparse_max)
}

/// As [`raise`]. The search of a sparse HyperLogLog begins at `from`, which must lie before the opcode with `register`
/// unless that is the first one.
#[inline]
fn raise_from(
    from: Cursor,
    bytes: &mut Vec<u8>,
    register: usize,
    value: u8,
    sparse_max: usize,
) -> Result<bool, Corrupt> {
    if is_sparse(bytes) {
        if value <= SPARSE_VALUE_MAX
            && let Some(changed) = raise_sparse(from, bytes, register, value, sparse_max)?
        {
            return Ok(changed);
        }
        make_dense(bytes)?;
    }
    Ok(raise_dense(&mut bytes[HEADER..], register, value))
}

/// The highest value of each register in several HyperLogLogs.
#[derive(Default)]
pub struct Union {
    /// As in the dense form. It is empty until the first HyperLogLog is added.
    packed: Vec<u8>,
    has_dense: bool,
}

impl Union {
    /// [`is_hll`] must be true for `bytes`.
    pub fn add(&mut self, bytes: &[u8]) -> Result<(), Corrupt> {
        if is_sparse(bytes) {
            self.packed.resize(DENSE_BYTES - HEADER, 0);
            return raise_to_runs(&mut self.packed, bytes);
        }
        self.has_dense = true;
        if self.packed.is_empty() {
            self.packed = bytes[HEADER..].to_vec();
        } else {
            vector::raise_packed(&mut self.packed, &bytes[HEADER..]);
        }
        Ok(())
    }

    pub fn registers(&self) -> Registers {
        unpacked(&self.packed)
    }

    /// Estimates the number of different elements.
    pub fn count(&self) -> u64 {
        count_packed(&self.packed)
    }

    /// Sets the registers of `bytes`, which must be empty or part of the union. It becomes dense if any part is. See [`add`] for
    /// `sparse_max`.
    pub fn store(&self, bytes: &mut Vec<u8>, sparse_max: usize) -> Result<(), Corrupt> {
        if self.has_dense {
            make_dense(bytes)?;
            bytes.truncate(HEADER);
            quorate_stdx::copy::append(bytes, &self.packed[..]);
        } else {
            let registers = self.registers();
            let mut from = Cursor::START;
            let mut index = 0;
            loop {
                index += vector::run_len(&registers[index..], 0);
                let Some(&value) = registers.get(index) else { break };
                if is_sparse(bytes) {
                    // No join reaches back so far, so the opcode at the cursor keeps its place.
                    from.seek(bytes, index.saturating_sub(2 * SPARSE_VALUE_RUN_MAX))?;
                }
                raise_from(from, bytes, index, value, sparse_max)?;
                index += 1;
            }
        }
        forget_count(bytes);
        Ok(())
    }
}

/// Estimates the number of different elements.
pub fn count(bytes: &[u8]) -> Result<u64, Corrupt> {
    if !is_sparse(bytes) {
        return Ok(count_packed(&bytes[HEADER..]));
    }
    let mut histogram = Histogram([0; 1 << REGISTER_BITS]);
    for_each_run(bytes, |_, run| histogram.0[usize::from(run.value)] += run.len as u32)?;
    Ok(histogram.estimate())
}

/// Converts a sparse HyperLogLog to the dense form.
pub fn make_dense(bytes: &mut Vec<u8>) -> Result<(), Corrupt> {
    if !is_sparse(bytes) {
        return Ok(());
    }
    let mut dense = vec![0; DENSE_BYTES];
    dense[..HEADER].copy_from_slice(&bytes[..HEADER]);
    dense[MAGIC.len()] = DENSE;
    raise_to_runs(&mut dense[HEADER..], bytes)?;
    *bytes = dense;
    Ok(())
}

/// The opcodes of a sparse HyperLogLog, as PFDEBUG DECODE prints them.
pub fn describe_sparse(bytes: &[u8]) -> String {
    let mut words = Vec::new();
    let mut at = HEADER;
    while let Some((run, len)) = Run::read(&bytes[at..]) {
        words.push(match (run.value, len) {
            (0, 1) => format!("z:{}", run.len),
            (0, _) => format!("Z:{}", run.len),
            (value, _) => format!("v:{value},{}", run.len),
        });
        at += len;
    }
    words.join(" ")
}

// ---- Dense ---------------------------------------------------------------------------------------

/// Raises a register to `value`, and returns whether it was lower.
fn raise_dense(packed: &mut [u8], index: usize, value: u8) -> bool {
    let byte = index * REGISTER_BITS / 8;
    let bit = index * REGISTER_BITS % 8;
    let word = u16::from_le_bytes([packed[byte], packed.get(byte + 1).copied().unwrap_or(0)]);
    if value <= (word >> bit) as u8 & 0x3f {
        return false;
    }
    let [low, high] = (word & !(0x3f << bit) | u16::from(value) << bit).to_le_bytes();
    packed[byte] = low;
    if let Some(next) = packed.get_mut(byte + 1) {
        *next = high;
    }
    true
}

/// Raises each register to its value in a sparse HyperLogLog.
fn raise_to_runs(packed: &mut [u8], sparse: &[u8]) -> Result<(), Corrupt> {
    for_each_run(sparse, |at, run| {
        if run.value > 0 {
            for index in at..at + run.len {
                raise_dense(packed, index, run.value);
            }
        }
    })
}

#[inline(always)]
fn unpacked(packed: &[u8]) -> Registers {
    let mut registers = [0; REGISTERS];
    vector::unpack(packed, &mut registers);
    registers
}

fn count_packed(packed: &[u8]) -> u64 {
    Histogram(vector::histogram(&unpacked(packed))).estimate()
}

// ---- Sparse --------------------------------------------------------------------------------------

/// Consecutive registers with the same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    value: u8,
    len: usize,
}

impl Run {
    /// The first run of `bytes`, and the number of bytes that it takes.
    fn read(bytes: &[u8]) -> Option<(Run, usize)> {
        let first = *bytes.first()?;
        Some(match first >> 6 {
            0 => (Run { value: 0, len: usize::from(first) + 1 }, 1),
            1 => {
                let low = usize::from(*bytes.get(1)?);
                (Run { value: 0, len: (usize::from(first & 0x3f) << 8 | low) + 1 }, 2)
            }
            _ => (Run { value: (first >> 2 & 0x1f) + 1, len: usize::from(first & 3) + 1 }, 1),
        })
    }

    /// Appends the run in its shortest form. An empty run appends nothing.
    fn push(self, out: &mut Vec<u8>) {
        match (self.value, self.len.wrapping_sub(1)) {
            (_, usize::MAX) => {}
            (0, less @ ..SPARSE_ZERO_RUN_MAX) => out.push(less as u8),
            (0, less) => out.extend_from_slice(&[0x40 | (less >> 8) as u8, less as u8]),
            (value, less) => out.push(0x80 | (value - 1) << 2 | less as u8),
        }
    }
}

/// Calls `each` with every run and the index of its first register. The runs must cover all registers.
fn for_each_run(bytes: &[u8], mut each: impl FnMut(usize, Run)) -> Result<(), Corrupt> {
    let mut at = HEADER;
    let mut register = 0;
    while at < bytes.len() {
        let (run, len) = Run::read(&bytes[at..]).ok_or(Corrupt)?;
        if run.len > REGISTERS - register {
            return Err(Corrupt);
        }
        each(register, run);
        register += run.len;
        at += len;
    }
    if register == REGISTERS { Ok(()) } else { Err(Corrupt) }
}

/// The place of an opcode in a sparse HyperLogLog.
#[derive(Clone, Copy)]
struct Cursor {
    at: usize,
    /// The first register of its run.
    first: usize,
}

impl Cursor {
    const START: Cursor = Cursor { at: HEADER, first: 0 };

    /// The place behind all opcodes that lie within the next eight bytes, which `word` has in little-endian order.
    #[inline]
    fn behind(self, word: u64) -> Cursor {
        const EACH: u64 = u64::from_ne_bytes([1; 8]);
        const EVEN: u64 = 0x00ff_00ff_00ff_00ff;
        let sum = |bytes: u64| (((bytes & EVEN) + (bytes >> 8 & EVEN)).wrapping_mul(EACH & EVEN) >> 48) as usize;
        // All masks have 0xff for each of their bytes.
        let high = (word >> 7 & EACH) * 0xff;
        let may_be_long = (word >> 6 & !(word >> 7) & EACH) * 0xff;
        // In a row of bytes that look like the start of a long opcode, each second one is the end of such an opcode. An addition
        // at the start of a row clears it, and so tells the rows that start at an even byte from the others.
        let even_rows = may_be_long & !may_be_long.wrapping_add(may_be_long & !(may_be_long << 8) & EVEN & EACH);
        let long = (even_rows & EVEN) | (may_be_long & !even_rows & !EVEN);
        let ends = long << 8;
        let short = !(long | long << 8);
        let lengths = word & (ends | (short & (EACH * 3)) | (short & !high & (EACH * 0x3f)));
        let opcodes = ((!long & EACH).wrapping_mul(EACH) >> 56) as usize;
        let registers = sum(lengths) + (sum(word & (ends >> 8) & (EACH * 0x3f)) << 8) + opcodes;
        Cursor { at: self.at + 8 - (long >> 63) as usize, first: self.first + registers }
    }

    /// Finds the opcode with `register`, and returns its place, its run and its bytes. The cursor moves to the opcode before that
    /// one, unless it is at that one already.
    #[inline]
    fn seek(&mut self, bytes: &[u8], register: usize) -> Result<(Cursor, Run, usize), Corrupt> {
        let mut here = *self;
        while let Some(word) = bytes[here.at..].first_chunk() {
            let behind = here.behind(u64::from_le_bytes(*word));
            if register < behind.first {
                break;
            }
            *self = here;
            here = behind;
        }
        here = *self;
        loop {
            let (run, len) = Run::read(&bytes[here.at..]).ok_or(Corrupt)?;
            if register < here.first + run.len {
                return Ok((here, run, len));
            }
            *self = here;
            here = Cursor { at: here.at + len, first: here.first + run.len };
        }
    }
}

/// Raises a register. `None` if the result would take more than `max` bytes.
fn raise_sparse(
    from: Cursor,
    bytes: &mut Vec<u8>,
    register: usize,
    value: u8,
    max: usize,
) -> Result<Option<bool>, Corrupt> {
    let mut previous = from;
    let (Cursor { at, first }, run, len) = previous.seek(bytes, register)?;
    if run.value >= value {
        return Ok(Some(false));
    }
    // Split the run into the registers in front, the register itself, and the registers behind.
    let before = register - first;
    let mut pieces = Vec::with_capacity(5);
    for piece in [Run { len: before, ..run }, Run { value, len: 1 }, Run { len: run.len - before - 1, ..run }] {
        piece.push(&mut pieces);
    }
    if pieces.len() > len && bytes.len() + pieces.len() - len > max {
        return Ok(None);
    }
    crate::size_class::reserve(bytes, pieces.len().saturating_sub(len));
    bytes.splice(at..at + len, pieces);
    join_values(bytes, previous.at);
    forget_count(bytes);
    Ok(Some(true))
}

/// Joins neighbours of the same value above 0, if one opcode can hold them. It looks at up to five opcodes from `at`
/// on, as Redis does: another number would give other bytes.
fn join_values(bytes: &mut Vec<u8>, mut at: usize) {
    const LOOKS_AT: usize = 5;
    for _ in 0..LOOKS_AT {
        let Some((run, len)) = bytes.get(at..).and_then(Run::read) else { return };
        if run.value > 0
            && let Some((next, _)) = Run::read(&bytes[at + 1..])
            && next.value == run.value
            && run.len + next.len <= SPARSE_VALUE_RUN_MAX
        {
            let mut joined = Vec::with_capacity(1);
            Run { value: run.value, len: run.len + next.len }.push(&mut joined);
            bytes.splice(at..at + 2, joined);
            continue;
        }
        at += len;
    }
}

// ---- The estimate --------------------------------------------------------------------------------

/// The number of registers for each value.
struct Histogram([u32; 1 << REGISTER_BITS]);

impl Histogram {
    fn estimate(&self) -> u64 {
        // 1 / (2 ln 2)
        const ALPHA: f64 = 0.721_347_520_444_481_7;
        let all = REGISTERS as f64;
        let top = RUN_BITS as usize + 1;
        let mut sum = all * tau((all - f64::from(self.0[top])) / all);
        for count in self.0[1..top].iter().rev() {
            sum += f64::from(*count);
            sum *= 0.5;
        }
        sum += all * sigma(f64::from(self.0[0]) / all);
        (ALPHA * all * all / sum).round() as u64
    }
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut y = 1.0;
    let mut sum = x;
    loop {
        x *= x;
        let before = sum;
        sum += x * y;
        y += y;
        if sum == before {
            return sum;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut y = 1.0;
    let mut sum = 1.0 - x;
    loop {
        x = x.sqrt();
        let before = sum;
        y *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * y;
        if sum == before {
            return sum / 3.0;
        }
    }
}

/// MurmurHash64A with the seed of Redis.
fn murmur64(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const M: u64 = 0xc6a4_a793_5bd1_e995;
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(M);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let word = u64::from_le_bytes(*word).wrapping_mul(M);
        hash = (hash ^ (word ^ word >> 47).wrapping_mul(M)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(M);
    }
    hash = (hash ^ hash >> 47).wrapping_mul(M);
    hash ^ hash >> 47
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A HyperLogLog of this many different elements, added with this limit for the sparse form.
    fn filled(elements: u32, sparse_max: usize) -> Vec<u8> {
        let mut bytes = empty();
        for element in 0..elements {
            add(&mut bytes, &element.to_le_bytes(), sparse_max).unwrap();
        }
        bytes
    }

    fn union_of(parts: &[&[u8]]) -> Union {
        let mut union = Union::default();
        for part in parts {
            union.add(part).unwrap();
        }
        union
    }

    #[test]
    fn many_elements_at_once_give_the_same_bytes_as_one_after_the_other() {
        let texts = Vec::from_iter((0..2500_u32).map(|number| (number * 7 % 1901).to_le_bytes()));
        let elements = Vec::from_iter(texts.iter().map(|text| &text[..]));
        for count in [3, 4, 64, 65, 700, 2500] {
            let mut single = filled(300, 3000);
            let mut together = filled(300, 3000);
            let mut changes = 0;
            let expected = elements[..count].iter().filter(|element| add(&mut single, element, 3000).unwrap()).count();
            add_all(&mut together, &elements[..count], 3000, &mut changes).unwrap();
            assert!(together == single && changes == expected, "{count} elements");
        }
    }

    #[test]
    fn a_union_of_any_forms_has_the_registers_of_all_elements() {
        let expected = union_of(&[&filled(900, 3000)]).registers();
        for forms in 0..8 {
            let mut parts = [empty(), empty(), empty()];
            for element in 0..900_u32 {
                let index = element as usize % 3;
                add(&mut parts[index], &element.to_le_bytes(), 3000 * (forms >> index & 1)).unwrap();
            }
            let union = union_of(&[&parts[0], &parts[1], &parts[2]]);
            union.store(&mut parts[0], 3000).unwrap();
            assert!(union_of(&[&parts[0]]).registers() == expected, "forms {forms:03b}");
            assert_eq!(is_sparse(&parts[0]), forms == 0b111);
        }
        assert_eq!(Union::default().count(), 0);
    }

    #[test]
    fn estimates_are_near_the_truth_and_the_same_in_both_forms() {
        for elements in [0, 1, 2, 100, 1000, 20_000, 200_000] {
            let bytes = filled(elements, 3000);
            let estimate = count(&bytes).unwrap() as f64;
            assert!((estimate - f64::from(elements)).abs() <= f64::from(elements) * 0.03, "{elements}: {estimate}");
            let dense = filled(elements, 0);
            assert_eq!((count(&dense), is_sparse(&dense)), (count(&bytes), elements == 0));
            assert_eq!(Ok(union_of(&[&bytes]).count()), count(&bytes));
            let mut converted = bytes.clone();
            make_dense(&mut converted).unwrap();
            let mut expected = dense;
            make_dense(&mut expected).unwrap();
            assert_eq!(converted[HEADER..], expected[HEADER..]);
        }
    }

    #[test]
    fn a_sparse_one_says_what_a_table_of_registers_says() {
        let mut rng = quorate_stdx::Rng::new(7);
        for round in 0..30 {
            let mut bytes = empty();
            let mut table = [0; REGISTERS];
            for _ in 0..200 {
                let register = if round % 2 == 0 { rng.below(40) } else { rng.below(REGISTERS as u64) } as usize;
                let value = 1 + rng.below(3 + round % 30) as u8;
                let changed = raise(&mut bytes, register, value, 3000).unwrap();
                assert_eq!(changed, table[register] < value);
                table[register] = value.max(table[register]);
                assert!(union_of(&[&bytes]).registers() == table, "after register {register} became {value}");
            }
        }
    }

    #[test]
    fn neighbours_of_one_value_share_an_opcode() {
        let mut bytes = empty();
        assert_eq!(describe_sparse(&bytes), "Z:16384");
        for register in [100, 102, 101, 103, 104, 16383, 0] {
            raise(&mut bytes, register, 2, 3000).unwrap();
        }
        assert_eq!(describe_sparse(&bytes), "v:2,1 Z:99 v:2,4 v:2,1 Z:16278 v:2,1");
        raise(&mut bytes, 102, 5, 3000).unwrap();
        assert_eq!(describe_sparse(&bytes), "v:2,1 Z:99 v:2,2 v:5,1 v:2,2 Z:16278 v:2,1");
        assert!(cached_count(&bytes).is_none());
        raise(&mut bytes, 102, 33, 3000).unwrap();
        assert!(!is_sparse(&bytes));
    }

    #[test]
    fn whatever_the_bytes_are_nothing_panics() {
        let mut rng = quorate_stdx::Rng::new(3);
        for _ in 0..2000 {
            let mut bytes = empty();
            bytes.truncate(HEADER);
            bytes.extend((0..rng.below(40)).map(|_| rng.below(256) as u8));
            assert!(is_hll(&bytes));
            let sound = count(&bytes).is_ok();
            assert_eq!(Union::default().add(&bytes).is_ok(), sound);
            describe_sparse(&bytes);
            let mut copy = bytes.clone();
            assert_eq!(make_dense(&mut copy).is_ok(), sound);
            let _ = raise(&mut bytes, rng.below(REGISTERS as u64) as usize, 3, 3000);
        }
        for len in 0..HEADER {
            assert!(!is_hll(&empty()[..len]));
        }
    }

    #[test]
    fn eight_bytes_at_once_cover_the_same_registers_as_their_opcodes() {
        let mut rng = quorate_stdx::Rng::new(1);
        for _ in 0..100_000 {
            let bytes = [(); 8].map(|()| rng.below(256) as u8);
            let mut at = 0;
            let mut first = 0;
            while let Some((run, len)) = Run::read(&bytes[at..]) {
                at += len;
                first += run.len;
            }
            let behind = Cursor { at: 0, first: 0 }.behind(u64::from_le_bytes(bytes));
            assert_eq!((behind.at, behind.first), (at, first), "{bytes:02x?}");
        }
    }

    #[test]
    fn a_union_is_stored_with_the_bytes_that_single_raises_give() {
        let mut rng = quorate_stdx::Rng::new(1);
        for round in 0..500 {
            let [mut own, other] = [(); 2].map(|()| {
                let mut bytes = empty();
                for _ in 0..rng.below(150) {
                    let register = rng.below([60, 300, REGISTERS as u64][round % 3]) as usize;
                    raise(&mut bytes, register, 1 + rng.below(2) as u8, 3000).unwrap();
                }
                bytes
            });
            let union = union_of(&[&own, &other]);
            let mut expected = own.clone();
            for (register, &value) in union.registers().iter().enumerate().filter(|(_, value)| **value > 0) {
                raise(&mut expected, register, value, 500).unwrap();
            }
            forget_count(&mut expected);
            union.store(&mut own, 500).unwrap();
            assert_eq!(own, expected, "round {round}");
        }
    }
}
