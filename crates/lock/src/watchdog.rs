//! A second process that ends the command if `quorate lock` can't, because it was killed or stopped.
//!
//! It reads messages from a pipe: the command's process ID, each new expiry of the lock, and at last that the command has
//! ended. It has a process group of its own and ignores signals, so that nothing which is meant for the others hits it.

use std::io::{self, ErrorKind, PipeWriter, Write as _};
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, Signal};

use crate::signals::{PASSED_ON, Target};

/// The only argument of `quorate lock` in the watchdog's process.
pub(crate) const WORD: &str = "--run-as-watchdog";

/// Longest sleep. The timeout of `poll` does not count the time in which the machine is suspended.
const LONGEST_SLEEP: Duration = Duration::from_millis(100);

/// A message has this kind in its first byte, and a number in the others. A pipe never splits so few bytes.
type Message = [u8; 9];
/// The ID of the command's process, or of its group.
const PROCESS: u8 = b'p';
const GROUP: u8 = b'g';
/// The time of [`now`] at which the command is killed, in microseconds.
const DEADLINE: u8 = b'd';
/// The time between TERM and KILL, in microseconds.
const GRACE: u8 = b't';
const ENDED: u8 = b'e';

fn message(kind: u8, number: u64) -> Message {
    let mut message = [kind; 9];
    message[1..].copy_from_slice(&number.to_le_bytes());
    message
}

/// A clock that all processes share, and that goes on while the machine is suspended, like the lock's TTL.
pub(crate) fn now() -> Duration {
    Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime)).unwrap_or_default()
}

/// The watchdog, as `quorate lock` sees it.
pub(crate) struct Watchdog {
    process: Child,
    pipe: PipeWriter,
}

impl Watchdog {
    /// Starts the process. `grace` is the longest time between TERM and KILL.
    pub(crate) fn start(grace: Duration) -> io::Result<Watchdog> {
        let (reader, pipe) = io::pipe()?;
        // A watchdog that stands still must not block its owner.
        rustix::io::ioctl_fionbio(&pipe, true)?;
        // This path also works if an upgrade has replaced the program's file.
        let own = std::path::Path::new("/proc/self/exe");
        let mut command = Command::new(if own.exists() { own.to_owned() } else { std::env::current_exe()? });
        command.arg0("quorate").args(["lock", WORD]).process_group(0);
        command.stdin(reader).stdout(Stdio::null()).stderr(Stdio::null());
        let ignore_signals = || {
            for signal in PASSED_ON {
                // SAFETY: SIG_IGN is valid for each of these signals.
                unsafe { libc::signal(signal.as_raw(), libc::SIG_IGN) };
            }
            Ok(())
        };
        // SAFETY: The closure only calls `signal`, which is allowed between fork and exec.
        unsafe { command.pre_exec(ignore_signals) };
        let watchdog = Watchdog { process: command.spawn()?, pipe };
        watchdog.tell(GRACE, grace);
        Ok(watchdog)
    }

    /// Makes the command report itself before it runs. So `quorate lock` can't die in between and leave it unwatched. The
    /// command must be started while this value lives.
    pub(crate) fn watch(&self, command: &mut Command, is_group: bool) {
        let pipe = self.pipe.as_raw_fd();
        let report = move || {
            // This still ends most commands if the watchdog is killed together with its owner.
            rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?;
            let pid = u64::from(std::process::id());
            // SAFETY: The new process has a copy of the descriptor until its exec.
            let pipe = unsafe { BorrowedFd::borrow_raw(pipe) };
            rustix::io::write(pipe, &message(if is_group { GROUP } else { PROCESS }, pid))?;
            Ok(())
        };
        // SAFETY: The closure only makes system calls, and allocates nothing.
        unsafe { command.pre_exec(report) };
    }

    /// Sets the time of [`now`] at which the command is killed.
    pub(crate) fn kill_at(&self, deadline: Duration) {
        self.tell(DEADLINE, deadline);
    }

    fn tell(&self, kind: u8, time: Duration) {
        // Without its watchdog, `quorate lock` still ends the command itself.
        let _ = (&self.pipe).write(&message(kind, u64::try_from(time.as_micros()).unwrap_or(u64::MAX)));
    }

    /// Ends the watchdog, because the command has ended.
    pub(crate) fn dismiss(mut self) {
        self.tell(ENDED, Duration::ZERO);
        // It may be stopped, or have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The watchdog's process.
pub(crate) fn run() -> ExitCode {
    let pipe = rustix::stdio::stdin();
    let mut target = None;
    let mut deadline = Duration::MAX;
    let mut grace = Duration::ZERO;
    loop {
        let left = deadline.saturating_sub(now());
        let timeout = Timespec::try_from(if target.is_some() { left.min(LONGEST_SLEEP) } else { LONGEST_SLEEP }).ok();
        // Messages that wait come first: one of them may move the deadline.
        if rustix::event::poll(&mut [PollFd::new(&pipe, PollFlags::IN)], timeout.as_ref()) == Ok(0) {
            if left.is_zero() && target.is_some() {
                break;
            }
            continue;
        }
        let mut received: Message = [0; 9];
        match rustix::io::read(pipe, &mut received).map_err(io::Error::from) {
            Ok(9) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            _ => {
                target.inspect(|target| terminate(target, deadline.min(now().saturating_add(grace))));
                break;
            }
        }
        let [kind, number @ ..] = received;
        let number = u64::from_le_bytes(number);
        match kind {
            PROCESS | GROUP => {
                let pid = i32::try_from(number).ok().and_then(Pid::from_raw);
                target = pid.map(|pid| Target { pid, is_group: kind == GROUP });
            }
            DEADLINE => deadline = Duration::from_micros(number),
            GRACE => grace = Duration::from_micros(number),
            _ => return ExitCode::SUCCESS,
        }
    }
    target.inspect(|target| target.send(Signal::KILL));
    ExitCode::SUCCESS
}

/// Sends TERM, because `quorate lock` has died. Returns when the command has ended, or at `until`.
fn terminate(target: &Target, until: Duration) {
    target.pass_on(Signal::TERM);
    while target.exists() && now() < until {
        std::thread::park_timeout(until.saturating_sub(now()).min(LONGEST_SLEEP / 10));
    }
}
