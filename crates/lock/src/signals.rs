//! The signals that `quorate lock` catches, and how they reach its command.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use rustix::process::{Pid, Signal};
use tokio::signal::unix::{SignalKind, signal};

/// The signals that are passed on to the command. After any other one that ends `quorate lock`, the watchdog ends the
/// command.
pub(crate) const PASSED_ON: [Signal; 8] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::TSTP];

/// The process or process group that gets the signals.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    pub(crate) pid: Pid,
    pub(crate) is_group: bool,
}

impl Target {
    pub(crate) fn send(&self, signal: Signal) {
        // The process may have ended already.
        let _ = match self.is_group {
            true => rustix::process::kill_process_group(self.pid, signal),
            false => rustix::process::kill_process(self.pid, signal),
        };
    }

    /// Sends a signal, and lets a stopped command continue, so that it can handle the signal.
    pub(crate) fn pass_on(&self, signal: Signal) {
        self.send(signal);
        self.send(Signal::CONT);
    }

    pub(crate) fn exists(&self) -> bool {
        match self.is_group {
            true => rustix::process::test_kill_process_group(self.pid).is_ok(),
            false => rustix::process::test_kill_process(self.pid).is_ok(),
        }
    }
}

pub(crate) struct Signals(Vec<(Signal, tokio::signal::unix::Signal)>);

impl Signals {
    /// Catches [`PASSED_ON`]. A signal that the caller ignores, as `nohup` does, stays ignored, also in the command. INT
    /// and TERM are always caught, because shells ignore INT in each job that they start with `&`.
    pub(crate) fn catch() -> io::Result<Signals> {
        let wanted =
            PASSED_ON.into_iter().filter(|kind| [Signal::INT, Signal::TERM].contains(kind) || !is_ignored(*kind));
        wanted
            .map(|kind| Ok((kind, signal(SignalKind::from_raw(kind.as_raw()))?)))
            .collect::<io::Result<_>>()
            .map(Signals)
    }

    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let has_come =
                self.0.iter_mut().find_map(|(kind, caught)| caught.poll_recv(context).is_ready().then_some(*kind));
            has_come.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

fn is_ignored(signal: Signal) -> bool {
    // SAFETY: Zeros are a valid `sigaction`. Without a new action, the call only writes the current one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal.as_raw(), std::ptr::null(), &raw mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

/// Stops this process, as TSTP does if it is not caught. Returns after CONT.
pub(crate) fn suspend() {
    // A process may always send itself a signal.
    let _ = rustix::process::kill_process(rustix::process::getpid(), Signal::STOP);
}
