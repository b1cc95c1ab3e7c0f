//! Allows transparent huge pages only while they waste little memory.
//!
//! In the course of minutes, the kernel fills up each huge page that is in use at all. That includes pages that the allocator
//! has returned, and the allocator never learns of it. So huge pages are allowed only while the heap has few such gaps.
//! Forbidding them keeps those that are whole.

use std::sync::atomic::{AtomicBool, Ordering};

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use crate::os::allocator::{self, Allocator};

/// Bytes in use up to which the processor's cache of small pages is large enough.
const SMALL_HEAP: u64 = 16 << 20;
/// The kernel may fill gaps of this part of the memory in use, or of `SMALL_GAPS` bytes. Each arena ends with a gap.
const GAPS_PART: u64 = 20;
const SMALL_GAPS: u64 = 6 << 20;

/// Whether the switch is ours. Otherwise the parent process has forbidden huge pages, or the kernel has none.
static MAY_SWITCH: AtomicBool = AtomicBool::new(false);

/// Begins with small pages. Each thread's arena would otherwise take a huge page from its first byte on.
pub fn postpone() {
    let is_postponed =
        transparent_huge_pages_are_disabled() == Ok(false) && disable_transparent_huge_pages(true).is_ok();
    MAY_SWITCH.store(is_postponed, Ordering::Relaxed);
}

/// Allows or forbids new huge pages, after [`postpone`].
pub fn allow(is_allowed: bool) {
    if MAY_SWITCH.load(Ordering::Relaxed) {
        // The kernel has accepted the same call before.
        let _ = disable_transparent_huge_pages(!is_allowed);
    }
}

/// Switches huge pages on and off as the heap changes.
pub struct HugePages {
    /// Bytes of a huge page; `None` if the kernel does not tell.
    size: Option<u64>,
    /// Bytes that the kernel could fill.
    gaps: u64,
    /// [`Allocator::retained`] when the gaps were counted.
    retained: u64,
    is_allowed: bool,
}

impl HugePages {
    pub fn ask_kernel() -> HugePages {
        let text = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size").unwrap_or_default();
        HugePages { size: text.trim().parse().ok(), gaps: 0, retained: 0, is_allowed: false }
    }

    /// Decides by the latest sample. `is_wanted` is false if the configuration forbids huge pages.
    pub fn follow(&mut self, is_wanted: bool, allocator: &Allocator) {
        let size = self.size.filter(|_| is_wanted && allocator.allocated >= SMALL_HEAP);
        let is_allowed = size.is_some_and(|size| {
            if self.retained != allocator.retained {
                // Of a long range, only the ends share a huge page with data.
                self.gaps = allocator::unused_ranges().map(|(count, bytes)| bytes.min(count * size)).sum();
                self.retained = allocator.retained;
            }
            self.gaps <= SMALL_GAPS.max(allocator.allocated / GAPS_PART)
        });
        if std::mem::replace(&mut self.is_allowed, is_allowed) != is_allowed {
            allow(is_allowed);
        }
    }
}
