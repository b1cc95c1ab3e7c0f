//! The duties of a container's first process, which has the ID 1.
//!
//! Linux drops a signal to that process unless it is handled or blocked. So a stop during the start would wait for SIGKILL. The
//! process also becomes the parent of each orphan, and must reap it.

use std::convert::Infallible;
use std::ffi::c_int;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{io, panic, thread};

use rustix::process::{WaitOptions, getpid, wait};

const STOP_SIGNALS: [c_int; 2] = [libc::SIGTERM, libc::SIGINT];
/// The usual stack of a main thread, bytes.
const STACK: usize = 8 << 20;
/// The time between two looks for orphans. A handler of SIGCHLD would interrupt the command's system calls.
const REAP_INTERVAL: Duration = Duration::from_secs(1);

/// Lets SIGTERM and SIGINT end the process like any other, until its command handles them.
pub fn end_at_stop_signals() {
    if !getpid().is_init() {
        return;
    }
    for signal in STOP_SIGNALS {
        // SAFETY: the handler calls only functions that are safe in one.
        unsafe { libc::signal(signal, handler()) };
    }
    mask_stop_signals(libc::SIG_UNBLOCK);
}

/// Keeps these signals pending for the next [`end_at_stop_signals`]. `exec` removes all handlers, but keeps the mask.
pub fn hold_stop_signals() {
    if getpid().is_init() {
        mask_stop_signals(libc::SIG_BLOCK);
    }
}

/// Lets the kernel reap all children from now on. The process can't wait for one afterwards.
pub fn ignore_orphans() {
    if getpid().is_init() {
        // SAFETY: this installs no handler.
        unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
        reap_orphans();
    }
}

/// Runs a command that may wait for children of its own. Call it on the main thread.
///
/// Linux gives each orphan to that thread. So the command runs on another one, and keeps its children there.
///
/// # Errors
/// The thread can't be started.
pub fn reap_orphans_during<T: Send>(command: impl FnOnce() -> T + Send) -> io::Result<T> {
    if !getpid().is_init() {
        return Ok(command());
    }
    let (running, ended) = mpsc::channel::<Infallible>();
    thread::scope(|scope| {
        let worker = thread::Builder::new().stack_size(STACK).spawn_scoped(scope, move || {
            let _running = running;
            command()
        })?;
        while ended.recv_timeout(REAP_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            reap_orphans();
        }
        Ok(worker.join().unwrap_or_else(|panic| panic::resume_unwind(panic)))
    })
}

/// Reaps the children of this thread that have ended.
fn reap_orphans() {
    let options = WaitOptions::NOHANG | WaitOptions::from_bits_retain(libc::__WNOTHREAD.cast_unsigned());
    while matches!(wait(options), Ok(Some(_))) {}
}

fn handler() -> libc::sighandler_t {
    end_unless_handled as extern "C" fn(c_int) as libc::sighandler_t
}

/// The handlers of signal-hook and tokio also call the one that they have replaced.
extern "C" fn end_unless_handled(signal: c_int) {
    // SAFETY: zeros are a valid `sigaction`. Without a new action, the call only writes the current one.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut current);
        if current.sa_sigaction == handler() {
            libc::_exit(128 + signal);
        }
    }
}

fn mask_stop_signals(how: c_int) {
    // SAFETY: zeros are the empty set, and the calls keep no pointer to it.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        for signal in STOP_SIGNALS {
            libc::sigaddset(&raw mut set, signal);
        }
        libc::pthread_sigmask(how, &raw const set, std::ptr::null_mut());
    }
}
