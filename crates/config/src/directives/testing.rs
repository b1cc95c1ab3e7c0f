//! Delays for tests, which make short moments long enough to observe.

use std::time::Duration;

use crate::declaration::row;
use crate::quantity::{INT, decimal};
use crate::spec::{Flags, Form, Spec, kept, number};

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Testing {
    /// `rdb-key-save-delay`: pause after each saved key. Redis pauses for 1 µs after every n-th key if the value is -n;
    /// here a negative value is no pause.
    pub key_save_delay: Duration,
    /// `key-load-delay`: pause after each loaded key.
    pub key_load_delay: Duration,
    /// `wall-clock-offset`: milliseconds that are added to the wall clock, so that tests can make it jump.
    pub wall_offset: i64,
    key_save_delay_shown: i32,
    key_load_delay_shown: i32,
}

const NO_ASSERTS: &str = "a failed assertion always ends the process";
const INT_RANGE: crate::quantity::Bounds = decimal(i32::MIN as i128, INT);

pub(crate) static TABLE: &[Spec] = &[
    number(
        "rdb-key-save-delay",
        INT_RANGE,
        |c| c.testing.key_save_delay_shown.into(),
        |c, n| {
            c.testing.key_save_delay_shown = n as i32;
            c.testing.key_save_delay = micros(n);
        },
    )
    .is(Flags::HIDDEN)
    .takes("microseconds")
    .means("Pause after each key of a snapshot."),
    number(
        "key-load-delay",
        INT_RANGE,
        |c| c.testing.key_load_delay_shown.into(),
        |c, n| {
            c.testing.key_load_delay_shown = n as i32;
            c.testing.key_load_delay = micros(n);
        },
    )
    .is(Flags::HIDDEN)
    .takes("microseconds")
    .means("Pause after each loaded key."),
    row!(testing.wall_offset, number("wall-clock-offset", INT_RANGE))
        .is(Flags::HIDDEN)
        .ours()
        .takes("milliseconds")
        .means("Add this to the wall clock, so that it seems to jump."),
    kept(
        "loading-process-events-interval-bytes",
        Form::Number(decimal(1024, INT)),
        "2097152",
        "other threads answer clients while the dataset is loading",
    )
    .is(Flags::HIDDEN),
    kept("use-exit-on-panic", Form::Switch, "no", NO_ASSERTS).is(Flags::HIDDEN),
    kept("enable-debug-assert", Form::Switch, "no", NO_ASSERTS).is(Flags::HIDDEN.and(Flags::IMMUTABLE)).later(),
];

fn micros(number: i128) -> Duration {
    Duration::from_micros(u64::try_from(number).unwrap_or(0))
}
