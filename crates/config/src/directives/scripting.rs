//! The directives of scripts and functions.

use crate::config::{BusyReplyThreshold, from_millis, millis};
use crate::quantity::{LONG, decimal};
use crate::spec::{Flags, Spec, number, switch};

pub(super) static TABLE: &[Spec] = &[
    number(
        "busy-reply-threshold",
        decimal(0, LONG),
        |c| millis(c.busy_reply_threshold.0),
        |c, n| c.busy_reply_threshold = BusyReplyThreshold(from_millis(n)),
    )
    .also(&["lua-time-limit"])
    .takes("milliseconds")
    .means("When a script has run for this time, other clients get BUSY, and SCRIPT KILL can end it."),
    switch("lua-enable-deprecated-api", |c| c.deprecated_script_api, |c, on| c.deprecated_script_api = on)
        .also(&["lua-enable-insecure-api"])
        .is(Flags::IMMUTABLE.and(Flags::HIDDEN))
        .means("Give scripts the Lua functions `getfenv`, `setfenv` and `newproxy`, which weaken their sandbox."),
];
