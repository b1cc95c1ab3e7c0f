//! The directives of scripts and functions.

use crate::declaration::row;
use crate::quantity::LONG;
use crate::spec::{Flags, Spec};

pub(super) static TABLE: &[Spec] = &[
    row!(busy_reply_threshold.0, milliseconds("busy-reply-threshold", 0, LONG))
        .also(&["lua-time-limit"])
        .is(Flags::AT_PROXIES)
        .means("When a script has run for this time, other clients get BUSY, and SCRIPT KILL can end it."),
    row!(deprecated_script_api, switch("lua-enable-deprecated-api"))
        .also(&["lua-enable-insecure-api"])
        .is(Flags::IMMUTABLE.and(Flags::HIDDEN))
        .means("Give scripts the Lua functions `getfenv`, `setfenv` and `newproxy`, which weaken their sandbox."),
];
