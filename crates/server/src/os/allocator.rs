//! The memory allocator, jemalloc, with its statistics and controls.

use std::alloc::{GlobalAlloc, Layout};
use std::ops::Range;
use std::sync::LazyLock;

use quorate_values::{dict, growth_class, size_class};
use tikv_jemalloc_ctl::{arenas, epoch, raw, stats};

/// The allocator and its version, as INFO and `--version` name them.
pub const NAME: &str = "jemalloc-5.4.0";

/// The allocator of the program.
///
/// `.cargo/config.toml` gives jemalloc size classes of 24, 40 and 56 bytes, because a small value wastes up to 15 bytes
/// without them. Their memory is aligned to 8 bytes, but `tikv_jemallocator` counts on 16. So each size is rounded up
/// to a multiple of its alignment here: a class for such a size is aligned as well. Without the setting, this changes
/// nothing.
pub struct Jemalloc;

// SAFETY: it passes everything on to an allocator. A layout is always rounded in the same way, also when its memory is
// freed, and never to less than was asked for.
unsafe impl GlobalAlloc for Jemalloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if LEAVES_GAP.contains(&layout.size()) {
            close_gap(layout.pad_to_align());
        }
        // SAFETY: the caller vouches that the layout is not empty.
        unsafe { tikv_jemallocator::Jemalloc.alloc(layout.pad_to_align()) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { tikv_jemallocator::Jemalloc.alloc_zeroed(layout.pad_to_align()) }
    }

    #[inline]
    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        // SAFETY: the caller vouches that the memory was allocated with this layout.
        unsafe { tikv_jemallocator::Jemalloc.dealloc(place, layout.pad_to_align()) }
    }

    #[inline]
    unsafe fn realloc(&self, place: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller vouches that the memory was allocated with this layout, that the new size is not 0, and
        // that it can be rounded up to the alignment.
        unsafe {
            let new = Layout::from_size_align_unchecked(size, layout.align()).pad_to_align();
            tikv_jemallocator::Jemalloc.realloc(place, layout.pad_to_align(), new.size())
        }
    }
}

/// The sizes for which jemalloc takes up to a quarter more fresh memory than it needs, bytes.
const LEAVES_GAP: Range<usize> = (32 << 10) + 1..4 << 20;

/// Makes the next allocation of this layout begin where the previous one has ended.
///
/// jemalloc keeps the excess behind a fresh allocation as free memory. No other long value fits there, and in a huge page it is
/// resident. An allocation that is freed at once merges with the gaps on both of its sides.
#[cold]
fn close_gap(layout: Layout) {
    if size_class(layout.size()) == growth_class(layout.size()) {
        return;
    }
    // SAFETY: the layout is not empty, and the memory is freed with it.
    unsafe {
        let place = std::hint::black_box(tikv_jemallocator::Jemalloc.alloc(layout));
        if !place.is_null() {
            tikv_jemallocator::Jemalloc.dealloc(place, layout);
        }
    }
}

/// Bytes that the allocator takes for a buffer of this size: it has four size classes for each doubling.
pub fn allocated(bytes: usize) -> usize {
    match bytes {
        0 => 0,
        1..=128 => bytes.next_multiple_of(16),
        _ => {
            let lower_power_of_two: usize = 1 << (bytes - 1).ilog2();
            bytes.next_multiple_of(lower_power_of_two / 4)
        }
    }
}

/// Gives the calling thread an arena of its own. All other threads share the first one.
///
/// Only threads that allocate much at the same time should call it: within a minute, the kernel fills up the first huge pages of
/// each arena, however little they hold.
pub fn take_own_arena() {
    // If that fails, the thread only waits for the others more often.
    if let Some(arena) = control(b"arenas.create", None) {
        control(b"thread.arena", Some(arena));
    }
}

/// Statistics of the allocator, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allocator {
    /// Allocated and not freed. Includes the caches of threads, but not the gaps between hash tables' segments.
    pub allocated: u64,
    /// Freed, and kept in the caches of threads.
    pub cached: u64,
    /// Size of the pages that hold any of these.
    pub active: u64,
    /// Physical memory that the allocator has mapped.
    pub resident: u64,
    /// The part of it that is in use neither by allocations nor by the allocator itself.
    pub free: u64,
    /// Addresses without physical memory, as far as the allocator knows.
    pub retained: u64,
}

impl Allocator {
    /// Reads the current statistics.
    pub fn sample() -> Allocator {
        static PAGE: LazyLock<usize> = LazyLock::new(page_size);
        let of = |value: Result<usize, _>| value.unwrap_or_default() as u64;
        let spare = dict::spare_bytes();
        let _ = epoch::advance();
        // A chunk of segments may have come or gone meanwhile. Regular samples ignore a figure that is too high once.
        let spare = spare.min(dict::spare_bytes());
        Allocator {
            allocated: of(stats::allocated::read()).saturating_sub(spare as u64),
            // SAFETY: the name ends in a zero byte, and the value is of the control's type. 4096 stands for all arenas.
            cached: of(unsafe { raw::read::<usize>(b"stats.arenas.4096.tcache_bytes\0") }),
            active: of(stats::active::read()),
            resident: of(stats::resident::read()),
            // SAFETY: as above.
            free: of(unsafe { raw::read::<usize>(b"stats.arenas.4096.pdirty\0") }) * *PAGE as u64,
            retained: of(stats::retained::read()),
        }
    }
}

/// Free pages that the system may take back at the last sample, bytes. 4096 stands for all arenas.
pub fn muzzy_bytes() -> i64 {
    let number = |name: &[u8]| control(name, None).unwrap_or(0);
    number(b"stats.arenas.4096.pmuzzy") * number(b"arenas.page")
}

/// Bytes of the allocator's page. The build sets it, to at least the kernel's page.
pub fn page_size() -> usize {
    control(b"arenas.page", None).map_or_else(rustix::param::page_size, |bytes| bytes as usize)
}

/// The number and the bytes of the unused ranges of addresses in each size class, at the last sample. Their pages have
/// returned to the system, or were never used.
pub fn unused_ranges() -> impl Iterator<Item = (u64, u64)> {
    let read = |class: usize, name: &str| {
        control(format!("stats.arenas.4096.extents.{class}.{name}").as_bytes(), None).map(|number| number as u64)
    };
    (0..).map_while(move |class| match read(class, "nretained")? {
        0 => Some((0, 0)),
        count => Some((count, read(class, "retained_bytes")?)),
    })
}

/// Whether the allocator reads and writes this control as a number. To the others it would pass on our number as a
/// pointer, or give back a success without a number.
fn is_number(name: &[u8]) -> bool {
    let last = name.rsplit(|&byte| byte == b'.').next().unwrap_or_default();
    !name.starts_with(b"experimental.") && !matches!(last, b"dss" | b"extent_hooks" | b"name" | b"reset")
}

/// Reads a number that controls the allocator, and sets it if there is a `value`. A switch takes any number but 0 for
/// "on". Returns the previous number; `None` if there is no such control, or if the allocator refuses the value.
pub fn control(name: &[u8], value: Option<i64>) -> Option<i64> {
    /// # Safety
    /// The name ends in its only zero byte, and is that of a number. A `u8` is a switch, so its value is 0 or 1.
    unsafe fn try_as<T: Copy + TryFrom<i64> + TryInto<i64>>(name: &[u8], value: Option<i64>) -> Option<i64> {
        // SAFETY: if the width differs from the control's, the allocator refuses, and writes no more than the width
        // that was asked for.
        let was: T = unsafe {
            match value {
                Some(value) => raw::update(name, T::try_from(value).ok()?).ok()?,
                None => raw::read(name).ok()?,
            }
        };
        was.try_into().ok()
    }
    if name.contains(&0) || !is_number(name) {
        return None;
    }
    let name = [name, b"\0"].concat();
    let switch = value.map(|value| i64::from(value != 0));
    // SAFETY: the name ends in its only zero byte, and is that of a number.
    unsafe {
        try_as::<u64>(&name, value).or_else(|| try_as::<u32>(&name, value)).or_else(|| try_as::<u8>(&name, switch))
    }
}

/// Runs a control of the allocator that takes no value. Returns false if there is no such control, or if it would free
/// memory that is in use.
pub fn order(name: &[u8]) -> bool {
    if name.starts_with(b"arena.") && (name.ends_with(b".reset") || name.ends_with(b".destroy")) {
        return false;
    }
    let Ok(name) = std::ffi::CString::new(name) else { return false };
    let nothing = std::ptr::null_mut();
    let no_length = std::ptr::null_mut();
    // SAFETY: the name ends in its only zero byte, nothing is read or written, and no memory in use is freed.
    unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), nothing, no_length, nothing, 0) == 0 }
}

/// Returns unused memory to the system (MEMORY PURGE).
pub fn purge() {
    for arena in 0..arenas::narenas::read().unwrap_or(0) {
        // If dirty pages may stay for 0 ms, they are returned at once. Then the previous time is restored. An arena
        // without any allocation refuses, and has nothing to return.
        let name = format!("arena.{arena}.dirty_decay_ms\0");
        // SAFETY: the name ends in a zero byte, and the value is of the control's type.
        unsafe {
            if let Ok(before) = raw::update::<isize>(name.as_bytes(), 0) {
                let _ = raw::write::<isize>(name.as_bytes(), before);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_aligned_as_its_layout_asks() {
        for size in 1..=300 {
            for align in [1, 2, 4, 8, 16, 32, 64] {
                let layout = Layout::from_size_align(size, align).unwrap();
                let grown = Layout::from_size_align(size + 20, align).unwrap();
                let is_aligned = |place: &*mut u8| !place.is_null() && place.addr().is_multiple_of(align);
                // SAFETY: no size is 0, and each place is passed back with its latest layout.
                unsafe {
                    // In a class of 24 bytes, every other one of these neighbours would not be aligned to 16.
                    let places = [(); 4].map(|()| Jemalloc.alloc(layout));
                    let larger = [(); 4].map(|()| Jemalloc.alloc_zeroed(layout));
                    let larger = larger.map(|place| Jemalloc.realloc(place, layout, grown.size()));
                    assert!(places.iter().chain(&larger).all(is_aligned), "{layout:?}: {places:?} {larger:?}");
                    for &place in &places {
                        Jemalloc.dealloc(place, layout);
                    }
                    for &place in &larger {
                        Jemalloc.dealloc(place, grown);
                    }
                }
            }
        }
    }

    #[test]
    fn the_name_has_the_version_of_the_linked_library() {
        let linked = format!("jemalloc-{}", tikv_jemalloc_ctl::version::read().unwrap());
        assert!(linked.starts_with(&format!("{NAME}-")), "{linked}");
    }

    #[test]
    fn only_numbers_are_read_and_written_as_such() {
        assert!(control(b"arenas.narenas", None).is_some_and(|count| count > 0));
        for name in ["arena.0.extent_hooks", "arena.0.dss", "stats.mutexes.reset", "arena.0.name"] {
            assert_eq!(control(name.as_bytes(), None), None, "{name}");
            assert_eq!(control(name.as_bytes(), Some(1)), None, "{name}");
        }
    }

    #[test]
    fn no_order_frees_the_memory_of_an_arena() {
        // Only an arena of our own could be reset; the allocator protects the others.
        let arena = control(b"arenas.create", None).unwrap();
        assert!(order(format!("arena.{arena}.purge").as_bytes()));
        assert!(!order(format!("arena.{arena}.reset").as_bytes()));
        assert!(!order(format!("arena.{arena}.destroy").as_bytes()));
    }

    #[test]
    fn buffers_take_what_the_allocator_gives() {
        let sizes = [0, 1, 16, 17, 128, 129, 160, 161, 3189, 4096, 4097, 1 << 20, (1 << 20) + 1];
        let taken = [0, 16, 16, 32, 128, 160, 160, 192, 3584, 4096, 5120, 1 << 20, 5 << 18];
        assert_eq!(sizes.map(allocated), taken);
    }
}
