//! The synchronization primitives of the locking files: the real ones, or loom's for model checking (`RUSTFLAGS="--cfg
//! loom"`).

#[cfg(loom)]
pub(crate) use loom::sync::Mutex as Turn;
#[cfg(loom)]
pub(crate) use loom::sync::{
    Condvar, Mutex, MutexGuard,
    atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering},
};
#[cfg(not(loom))]
pub(crate) use parking_lot::Mutex as Turn;
#[cfg(not(loom))]
pub(crate) use std::sync::{
    Condvar, Mutex, MutexGuard,
    atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering},
};

/// Stands between a SeqCst store and the SeqCst load after it. Both are in the total order of all SeqCst operations
/// anyway. But loom keeps that order for fences only and treats such accesses as acquire and release, so it gets a
/// fence.
#[inline(always)]
pub(crate) fn in_one_order() {
    #[cfg(loom)]
    loom::sync::atomic::fence(Ordering::SeqCst);
}
