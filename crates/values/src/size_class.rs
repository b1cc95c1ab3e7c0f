//! Size classes of the allocator.
//!
//! Our jemalloc has a class for each multiple of 8 bytes up to 64, then four classes per doubling, and from four pages on a
//! class for each page. With another allocator these sizes do no harm.

use std::sync::atomic::{AtomicUsize, Ordering};

const SMALLEST_PAGE: usize = 4096;
/// Bytes of the allocator's page.
static PAGE: AtomicUsize = AtomicUsize::new(SMALLEST_PAGE);

/// Sets the bytes of the allocator's page, a power of two. Call it before the first value exists.
pub fn set_page_size(bytes: usize) {
    PAGE.store(bytes, Ordering::Relaxed);
}

/// The smallest size class that holds `bytes`; `bytes` itself if rounding would overflow.
#[inline]
pub fn size_class(bytes: usize) -> usize {
    if bytes <= 4 * SMALLEST_PAGE { growth_class(bytes) } else { large_class(bytes, PAGE.load(Ordering::Relaxed)) }
}

#[cold]
fn large_class(bytes: usize, page: usize) -> usize {
    round_up(bytes, step(bytes).min(page))
}

/// As [`size_class`], with only four classes per doubling at all sizes. A buffer that grows from one of these to the next
/// wastes nothing to rounding. It still grows by at least a seventh, so appending stays amortised.
#[inline]
pub const fn growth_class(bytes: usize) -> usize {
    round_up(bytes, step(bytes))
}

#[inline]
const fn step(bytes: usize) -> usize {
    if bytes <= 64 { 8 } else { 1 << ((bytes - 1).ilog2() - 2) }
}

#[inline]
const fn round_up(bytes: usize, step: usize) -> usize {
    match bytes.checked_add(step - 1) {
        Some(sum) => sum & !(step - 1),
        None => bytes,
    }
}

/// Allocations of more than this many bytes may grow in place. Smaller ones never do, so this file copies their content
/// to a new buffer itself. `realloc` would make the allocator look up the old size, which is in no cache. Freeing needs
/// no look-up, because the size is passed on.
const MAY_GROW_IN_PLACE: usize = 4096;

/// Makes room for `additional` more bytes, up to the end of a size class.
#[inline]
pub(crate) fn reserve(buffer: &mut Vec<u8>, additional: usize) {
    let needed = buffer.len() + additional;
    if needed > buffer.capacity() {
        // A buffer that doubles at once has paid for its move, and may never grow again.
        let class = if additional >= buffer.len() { size_class(needed) } else { growth_class(needed) };
        buffer.reserve_exact(class - buffer.len());
    }
}

/// The way in which a buffer will probably continue to grow.
#[derive(Clone, Copy)]
pub(crate) enum Growth {
    /// Now and then, or never. Most collections stay as they are, so the buffer gets no room beyond its size class.
    Slow,
    /// By one element after another, like a log. The buffer doubles, because moving a buffer that is in no cache costs
    /// several times as much as writing to it.
    Steady,
}

impl Growth {
    /// An empty buffer for `len` + `more` bytes, with extra room for the growth that is likely to follow.
    fn larger(self, len: usize, more: usize) -> Vec<u8> {
        let extra = match self {
            Growth::Slow => 0,
            Growth::Steady => len,
        };
        Vec::with_capacity(size_class(len + more + extra))
    }
}

/// Makes room for an element of `more` bytes at the end. A small buffer that has to move gets extra room for the growth
/// that is likely to follow.
#[cold]
pub(crate) fn make_room(buffer: &mut Vec<u8>, more: usize, growth: Growth) {
    let total = buffer.len() + more;
    if total > MAY_GROW_IN_PLACE {
        reserve(buffer, more);
    } else if total > buffer.capacity() {
        let mut grown = growth.larger(buffer.len(), more);
        grown.extend_from_slice(buffer);
        *buffer = grown;
    }
}

/// Resizes the `old` bytes at `at` to `new` bytes, and moves the bytes behind them. The caller fills the new bytes.
#[inline]
pub(crate) fn resize_gap(buffer: &mut Vec<u8>, at: usize, old: usize, new: usize) {
    let len = buffer.len();
    let behind = at + old;
    let total = len - old + new;
    if total > buffer.capacity() && total <= MAY_GROW_IN_PLACE {
        let mut grown = Growth::Slow.larger(len, new - old);
        grown.extend_from_slice(&buffer[..at]);
        grown.resize(at + new, 0);
        grown.extend_from_slice(&buffer[behind..]);
        *buffer = grown;
        return;
    }
    if new > old {
        reserve(buffer, new - old);
        buffer.resize(total, 0);
    }
    buffer.copy_within(behind..len, at + new);
    buffer.truncate(total);
}

#[cfg(test)]
mod tests {
    use super::{Growth, large_class, make_room, reserve, resize_gap, size_class};

    #[test]
    fn classes_are_those_of_jemalloc() {
        let mut classes: Vec<usize> = (0..5000).map(size_class).collect();
        classes.dedup();
        let expected = [
            0, 8, 16, 24, 32, 40, 48, 56, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320, 384, 448, 512, 640, 768, 896,
            1024, 1280, 1536, 1792, 2048, 2560, 3072, 3584, 4096, 5120,
        ];
        assert_eq!(classes, expected);
    }

    #[test]
    fn large_classes_follow_the_page() {
        let classes = |page| [17_000, 33_000, 530_000].map(|bytes| large_class(bytes, page) >> 10);
        assert_eq!([classes(4 << 10), classes(64 << 10)], [[20, 36, 520], [20, 40, 576]]);
    }

    #[test]
    fn a_long_buffer_wastes_less_than_a_page_until_it_grows() {
        let mut buffer = vec![0; 7];
        let mut capacities = Vec::new();
        for more in [33_000].into_iter().chain([100; 500]) {
            reserve(&mut buffer, more);
            buffer.resize(buffer.len() + more, 0);
            capacities.push(buffer.capacity() >> 10);
        }
        capacities.dedup();
        assert_eq!(capacities, [36, 40, 48, 56, 64, 80, 96]);
    }

    #[test]
    fn a_buffer_that_grows_by_elements_stays_in_its_size_class() {
        let mut buffer = vec![0; 332];
        let capacities: Vec<usize> = (0..6)
            .map(|_| {
                resize_gap(&mut buffer, 6, 0, 66);
                buffer.capacity()
            })
            .collect();
        assert_eq!(capacities, [448, 512, 640, 640, 768, 768]);
    }

    #[test]
    fn a_log_moves_ever_more_seldom() {
        let mut buffer = vec![0; 7];
        let mut moves = vec![];
        for entry in 1..=50 {
            if buffer.capacity() - buffer.len() < 74 {
                make_room(&mut buffer, 74, Growth::Steady);
                moves.push(entry);
            }
            buffer.resize(buffer.len() + 74, 0);
        }
        assert_eq!(moves, [1, 2, 4, 9, 18, 42]);
    }

    #[test]
    fn absurd_sizes_do_not_overflow() {
        assert_eq!(size_class(usize::MAX), usize::MAX);
    }
}
