//! Finds a group of users by its name.

use std::ffi::CString;
use std::io;
use std::mem::MaybeUninit;

/// Bytes for a group's entry, which lists all its members.
const ENTRY_MAX: usize = 1 << 20;

/// # Errors
/// There is no such group, or the system's list of groups can't be read.
pub fn id_of(name: &[u8]) -> io::Result<u32> {
    let name = CString::new(name)?;
    let mut texts = vec![0; ENTRY_MAX];
    let mut entry = MaybeUninit::uninit();
    let mut found = std::ptr::null_mut();
    // SAFETY: `name` ends with a zero. The other pointers are valid for writes, and `texts` has the stated length.
    let code =
        unsafe { libc::getgrnam_r(name.as_ptr(), entry.as_mut_ptr(), texts.as_mut_ptr(), texts.len(), &raw mut found) };
    // SAFETY: `found` is null, or points to `entry`, which the call has then filled.
    match unsafe { found.as_ref() } {
        Some(group) => Ok(group.gr_gid),
        None if code == 0 => Err(io::Error::other("there is no such group")),
        None => Err(io::Error::from_raw_os_error(code)),
    }
}
