//! Shows the current measurement in one line of the terminal. Prints nothing if there is no terminal.

use std::io::{IsTerminal, Write, stderr};

pub(super) fn show(what: &str) {
    write(&format!("\r\x1b[K{what} "));
}

pub(super) fn clear() {
    write("\r\x1b[K");
}

fn write(text: &str) {
    let mut stderr = stderr();
    if stderr.is_terminal() {
        // A closed terminal is no reason to stop the measurement.
        let _ = stderr.write_all(text.as_bytes());
    }
}
