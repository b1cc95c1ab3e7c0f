//! Finds out whether the caller of a native function uses its results.
//!
//! Luau knows that, but its API doesn't tell. So this file repeats the first fields of two structures in its `lstate.h`. The
//! lock file pins that version, and a test in `api.rs` fails if an update moves a field.

use std::ffi::{c_int, c_void};

use mlua::ffi;

/// The beginning of `lua_State`.
#[repr(C)]
struct State {
    flags: [u8; 7],
    top: *const c_void,
    base: *const c_void,
    global: *const c_void,
    call: *const CallInfo,
}

/// The beginning of `CallInfo`.
#[repr(C)]
struct CallInfo {
    base: *const c_void,
    function: *const c_void,
    top: *const c_void,
    prototype: *const c_void,
    instruction: *const c_void,
    /// The number of results that the caller takes; -1 for all.
    results: c_int,
}

/// Whether the running native function was called as a statement.
///
/// # Safety
/// `state` is valid, and runs a native function.
pub(super) unsafe fn takes_no_result(state: *const ffi::lua_State) -> bool {
    // SAFETY: both structures begin as declared above, and Luau doesn't change them while a native function runs.
    let (base, call) = unsafe {
        let state = &*state.cast::<State>();
        (state.base, &*state.call)
    };
    call.base == base && call.results == 0
}
