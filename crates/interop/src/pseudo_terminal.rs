//! Runs a program in a pseudo-terminal: reads its screen, types keys, and checks how it leaves the terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::process::{Command, ExitStatus};
use std::time::Instant;

use rustix::pty::{OpenptFlags, grantpt, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use crate::deadline::comes_true;
use crate::{Process, Shared, TIMEOUT, assert_in_time, pause};

/// A program and its terminal. The program ends with the test.
///
/// # Panics
/// All functions panic if the program can't be started, or the terminal is closed.
pub struct PseudoTerminal {
    child: Process,
    keyboard: File,
    /// The program's side. It stays open, so that its settings can be read after the program has ended.
    line: OwnedFd,
    screen: Shared<vt100::Parser>,
}

impl PseudoTerminal {
    /// Starts a program in a terminal of this size. It is the program's controlling terminal, so a new size sends
    /// SIGWINCH.
    pub fn start(program: &Command, (columns, rows): (u16, u16)) -> PseudoTerminal {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let keyboard = openpt(flags).expect("the system has pseudo-terminals");
        grantpt(&keyboard).and_then(|()| unlockpt(&keyboard)).expect("the terminal can be unlocked");
        let line = ioctl_tiocgptpeer(&keyboard, flags).expect("the terminal has another side");
        let keyboard = File::from(keyboard);
        tcsetwinsize(&line, size(columns, rows)).expect("a terminal has a size");
        let side = || line.try_clone().expect("a descriptor can be duplicated");
        let mut command = Command::new("setsid");
        command.arg("--ctty").arg(program.get_program()).args(program.get_args()).env("TERM", "xterm-256color");
        let child = Process::start(command.stdin(side()).stdout(side()).stderr(side()));
        let screen = Shared::from(vt100::Parser::new(some(rows), some(columns), 0));
        let mut output = keyboard.try_clone().expect("a descriptor can be duplicated");
        let seen = screen.clone();
        std::thread::spawn(move || {
            let mut chunk = [0; 4096];
            // The read fails when the last descriptor of the other side is closed.
            while let Ok(read @ 1..) = output.read(&mut chunk) {
                seen.lock().process(&chunk[..read]);
            }
        });
        PseudoTerminal { child, keyboard, line, screen }
    }

    pub fn text(&self) -> String {
        self.screen.lock().screen().contents()
    }

    /// Waits until the screen shows `text`.
    ///
    /// # Panics
    /// If the program ends, or the screen does not show it within 60 s. The message contains the screen.
    pub fn await_text(&mut self, text: &str) {
        let deadline = Instant::now() + 2 * TIMEOUT;
        while !self.text().contains(text) {
            let ended = self.child.try_wait().expect("it is a child process");
            assert!(ended.is_none(), "screen lacks {text}; {ended:?}\n{}", self.text());
            assert_in_time!(Instant::now() < deadline, "screen lacks {text}\n{}", self.text());
            pause();
        }
    }

    /// Types `keys`.
    pub fn press(&mut self, keys: &str) {
        self.keyboard.write_all(keys.as_bytes()).expect("the terminal accepts input");
    }

    /// Changes the size of the terminal, as a window does.
    pub fn resize(&mut self, columns: u16, rows: u16) {
        self.screen.lock().screen_mut().set_size(some(rows), some(columns));
        tcsetwinsize(&self.line, size(columns, rows)).expect("a terminal has a size");
    }

    /// Sends a signal such as `-TERM` to the program, which must run.
    pub fn signal(&self, signal: &str) {
        self.child.signal(signal);
    }

    /// Waits until the program ends.
    ///
    /// # Panics
    /// If it runs for another 60 s. Also if it leaves the terminal in raw mode, on the alternate screen or without a
    /// cursor.
    pub fn end(mut self) -> ExitStatus {
        assert_in_time!(comes_true(|| self.child.has_ended()), "the program does not end:\n{}", self.text());
        let modes = tcgetattr(&self.line).expect("a terminal has settings").local_modes;
        let usual = LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
        assert!(modes.contains(usual), "the program left the terminal in raw mode: {modes:?}");
        let is_given_back = || {
            let parser = self.screen.lock();
            !parser.screen().alternate_screen() && !parser.screen().hide_cursor()
        };
        // The last output may still be on its way.
        assert!(comes_true(is_given_back), "the program did not restore the screen:\n{}", self.text());
        self.child.wait().expect("it is a child process")
    }
}

fn size(columns: u16, rows: u16) -> Winsize {
    Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

fn some(count: u16) -> NonZeroU16 {
    NonZeroU16::new(count).expect("a terminal has rows and columns")
}
