//! Writes numbers as Lua 5.1 shows them to scripts.
//!
//! Lua 5.1 prints a number with `%.14g`. Luau prints the shortest text that reads back as the same number. A script
//! that builds a key with `..` would notice the difference. The sandbox can't replace a function for this, because
//! neither `..` nor `table.concat` calls one. All of them use one internal function of Luau. Luau's object file for it
//! contains only this function and its counterpart for 64-bit integers.
//!
//! So this file defines both functions. The linker finds these definitions first, and never takes Luau's object file
//! from its archive. If a later Luau adds another function to that object file, the build fails with a duplicate
//! symbol. If it renames the function, the tests of `..` fail.

use std::ffi::{c_char, c_long};

use quorate_values::DoubleText;

/// Replaces Luau's `luai_num2str(char*, double)`: writes `number` to `buffer` and returns the end of the text. Writes
/// no zero byte.
///
/// # Safety
/// Only Luau may call it, with a buffer of at least 48 bytes.
#[unsafe(export_name = "_Z12luai_num2strPcd")]
unsafe extern "C" fn luau_number_text(buffer: *mut c_char, number: f64) -> *mut c_char {
    let text = DoubleText::general(number, 14);
    let bytes = text.as_bytes();
    // SAFETY: the caller's buffer is larger than the longest text.
    unsafe {
        buffer.cast::<u8>().copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        buffer.add(bytes.len())
    }
}

/// Replaces Luau's `luai_int2str(char*, long)` in the same way. Scripts have no such integers, but Luau defines both
/// functions in the same object file.
///
/// # Safety
/// Only Luau may call it, with a buffer of at least 48 bytes.
#[unsafe(export_name = "_Z12luai_int2strPcl")]
unsafe extern "C" fn luau_integer_text(buffer: *mut c_char, number: c_long) -> *mut c_char {
    let mut text = itoa::Buffer::new();
    let bytes = text.format(number).as_bytes();
    // SAFETY: the caller's buffer is larger than the longest text.
    unsafe {
        buffer.cast::<u8>().copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        buffer.add(bytes.len())
    }
}
