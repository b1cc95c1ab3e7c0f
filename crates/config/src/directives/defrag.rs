//! Active defragmentation: moves entries so that they use memory more densely.

use crate::declaration::directives;
use crate::quantity::{LONG, decimal, memory};
use crate::spec::{Form, kept};

directives! {
    pub struct Defrag in Config.defrag;

    /// Move values in the background, so that the allocator can return memory.
    pub active: bool = false,
        switch("activedefrag");

    /// The share of one core for defragmentation at the lower threshold.
    ///
    /// In percent.
    pub cycle_min: u32 = 1,
        number("active-defrag-cycle-min", decimal(1, 99)).takes("percent");

    /// The share of one core for defragmentation at the upper threshold.
    ///
    /// In percent.
    pub cycle_max: u32 = 25,
        number("active-defrag-cycle-max", decimal(1, 99)).takes("percent");

    /// Start to defragment when this share of the memory in use is wasted.
    ///
    /// In percent.
    pub lower: u32 = 10,
        number("active-defrag-threshold-lower", decimal(0, 1000)).takes("percent");

    /// Defragment with the most effort when this share of the memory in use is wasted.
    ///
    /// In percent.
    pub upper: u32 = 100,
        number("active-defrag-threshold-upper", decimal(0, 1000)).takes("percent");

    kept(
        "active-defrag-max-scan-fields",
        Form::Number(decimal(1, LONG)),
        "1000",
        "large values always move in steps of a few dozen elements",
    );
    kept(
        "active-defrag-cycle-us",
        Form::Number(decimal(0, 100_000)),
        "500",
        "a background thread does the work, and always pauses after 500 µs",
    )
    .later();

    /// Don't defragment while less memory is wasted.
    pub ignore_bytes: u64 = 100 << 20,
        number("active-defrag-ignore-bytes", memory(1, LONG));
}
