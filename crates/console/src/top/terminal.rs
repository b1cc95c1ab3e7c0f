//! Takes the terminal, and restores it at the end, on an error, on a signal and on a panic.

use std::io::{self, IsTerminal as _, Stdout, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::cursor::{Hide, Show};
use ratatui::crossterm::execute;
use ratatui::crossterm::terminal::{EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode};
use ratatui::{Frame, Terminal};
use rustix::process::{Signal, getpid, kill_process};

/// Whether there is a terminal for drawing and for reading keys.
pub(super) fn is_terminal() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// The terminal. It is restored when this value is dropped.
pub(super) struct FullScreen {
    terminal: Terminal<CrosstermBackend<Stdout>>,
}

impl FullScreen {
    pub(super) fn enter() -> io::Result<FullScreen> {
        restore_on_panic();
        prepare()?;
        let terminal = Terminal::new(CrosstermBackend::new(io::stdout()));
        // Restore the terminal if this fails.
        terminal.map(|terminal| FullScreen { terminal }).inspect_err(|_| restore())
    }

    pub(super) fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        self.terminal.draw(draw).map(drop)
    }

    /// Restores the terminal and suspends the program, until the shell resumes it.
    pub(super) fn suspend(&mut self) -> io::Result<()> {
        restore();
        kill_process(getpid(), Signal::TSTP)?;
        prepare()?;
        self.terminal.clear()
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        restore();
    }
}

/// Whether the terminal must be restored. Leaving the alternate screen twice would move the cursor.
static IS_PREPARED: AtomicBool = AtomicBool::new(false);

fn prepare() -> io::Result<()> {
    enable_raw_mode()?;
    IS_PREPARED.store(true, Ordering::Relaxed);
    execute!(io::stdout(), EnterAlternateScreen, Hide).inspect_err(|_| restore())
}

/// Restores the terminal. Errors are ignored, because they mean that the terminal is gone.
fn restore() {
    if !IS_PREPARED.swap(false, Ordering::Relaxed) {
        return;
    }
    let _ = execute!(io::stdout(), Show, LeaveAlternateScreen);
    let _ = io::stdout().flush();
    let _ = disable_raw_mode();
}

/// Restores the terminal before a panic is reported, so that the report can be read.
fn restore_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        restore();
        report(panic);
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    const CHILD: &str = "QUORATE_TEST_SCREEN";

    #[test]
    fn a_panic_gives_the_terminal_back_before_it_is_reported() {
        // The test starts itself again, in a terminal of its own.
        if std::env::var_os(CHILD).is_some() {
            let mut screen = FullScreen::enter().unwrap();
            screen.draw(|frame| frame.render_widget("Hamlet", frame.area())).unwrap();
            panic!("the play is over");
        }
        let own = std::env::current_exe().unwrap();
        let play =
            format!("stty rows 24 cols 80; '{}' --nocapture a_panic_gives_the_terminal_back; stty -a", own.display());
        let mut script = Command::new("script");
        script.args(["-qec", &play, "/dev/null"]).env(CHILD, "1").stdin(Stdio::null());
        let Ok(output) = script.output() else {
            return quorate_stdx::report_skip("script: not installed");
        };
        let text = String::from_utf8_lossy(&output.stdout);
        let find = |what: &str| text.find(what).unwrap_or_else(|| panic!("{what:?} is not in {text:?}"));
        let entered = find("\x1b[?1049h");
        let shown = find("Hamlet");
        let left = find("\x1b[?1049l");
        let reported = find("the play is over");
        assert_eq!(text.matches("\x1b[?1049l").count(), 1, "the report is drawn over: {text:?}");
        assert!(entered < shown && shown < left && left < reported, "{text:?}");
        let settings = &text[find("speed ")..];
        for setting in ["icanon", "echo", "isig"] {
            assert!(settings.split_whitespace().any(|word| word == setting), "{setting}: {settings}");
        }
    }
}
