//! Active defragmentation: moves entries so that they use memory more densely.

use crate::quantity::{LONG, decimal, memory};
use crate::spec::{Form, Spec, kept, number, switch};

#[derive(Debug, Clone, PartialEq)]
pub struct Defrag {
    pub active: bool,
    /// `active-defrag-ignore-bytes`: wasted bytes below which defragmentation does not start.
    pub ignore_bytes: u64,
    /// `active-defrag-threshold-lower`: waste at which defragmentation starts, in percent of the memory in use.
    pub lower: u32,
    /// `active-defrag-threshold-upper`: waste at which it runs with maximum effort, in percent of the memory in use.
    pub upper: u32,
    /// `active-defrag-cycle-min`: CPU time at the lower threshold, in percent of one core.
    pub cycle_min: u32,
    /// `active-defrag-cycle-max`: CPU time at the upper threshold, in percent of one core.
    pub cycle_max: u32,
}

impl Default for Defrag {
    fn default() -> Defrag {
        Defrag { active: false, ignore_bytes: 100 << 20, lower: 10, upper: 100, cycle_min: 1, cycle_max: 25 }
    }
}

pub(super) static TABLE: &[Spec] = &[
    switch("activedefrag", |c| c.defrag.active, |c, on| c.defrag.active = on)
        .means("Move values in the background, so that the allocator can return memory."),
    number(
        "active-defrag-cycle-min",
        decimal(1, 99),
        |c| c.defrag.cycle_min.into(),
        |c, n| c.defrag.cycle_min = n as u32,
    )
    .takes("percent")
    .means("The share of one core for defragmentation at the lower threshold."),
    number(
        "active-defrag-cycle-max",
        decimal(1, 99),
        |c| c.defrag.cycle_max.into(),
        |c, n| c.defrag.cycle_max = n as u32,
    )
    .takes("percent")
    .means("The share of one core for defragmentation at the upper threshold."),
    number(
        "active-defrag-threshold-lower",
        decimal(0, 1000),
        |c| c.defrag.lower.into(),
        |c, n| c.defrag.lower = n as u32,
    )
    .takes("percent")
    .means("Start to defragment when this share of the memory in use is wasted."),
    number(
        "active-defrag-threshold-upper",
        decimal(0, 1000),
        |c| c.defrag.upper.into(),
        |c, n| c.defrag.upper = n as u32,
    )
    .takes("percent")
    .means("Defragment with the most effort when this share of the memory in use is wasted."),
    kept(
        "active-defrag-max-scan-fields",
        Form::Number(decimal(1, LONG)),
        "1000",
        "large values always move in steps of a few dozen elements",
    ),
    kept(
        "active-defrag-cycle-us",
        Form::Number(decimal(0, 100_000)),
        "500",
        "a background thread does the work, and always pauses after 500 µs",
    )
    .later(),
    number(
        "active-defrag-ignore-bytes",
        memory(1, LONG),
        |c| c.defrag.ignore_bytes.into(),
        |c, n| c.defrag.ignore_bytes = n as u64,
    )
    .means("Don't defragment while less memory is wasted."),
];
