//! Formats texts and figures for people, and draws random words.

use quorate_stdx::UnixMs;

/// Breaks a text at its spaces into lines of at most `width` characters. A longer word is split.
pub(crate) fn wrapped(text: &str, width: usize) -> Vec<String> {
    let width = width.max(1);
    let mut lines = Vec::new();
    let mut rest = text;
    while let Some((end, next)) = rest.char_indices().nth(width) {
        let last_space = rest[..end + next.len_utf8()].rfind(' ').filter(|at| *at > 0);
        let (line, further) = rest.split_at(last_space.unwrap_or(end));
        lines.push(line.trim_end().to_owned());
        rest = further.trim_start();
    }
    if !rest.is_empty() || lines.is_empty() {
        lines.push(rest.to_owned());
    }
    lines
}

/// Replaces control characters in a text from a server, so that it can't move the cursor, change colours or ring the bell.
pub(crate) fn plain(text: &str) -> String {
    text.chars().map(|c| if quorate_stdx::printable::is_control(c) { '\u{fffd}' } else { c }).collect()
}

/// A number with spaces between groups of three digits.
pub(crate) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// A number with its noun, which takes an s in the plural.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", thousands(number), if number == 1 { "" } else { "s" })
}

/// A number of bytes in the largest fitting unit.
pub(crate) fn bytes(bytes: u64) -> String {
    let units = [(1_u64 << 40, "TB"), (1 << 30, "GB"), (1 << 20, "MB"), (1 << 10, "KB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1} {name}", bytes as f64 / unit as f64),
        None => format!("{bytes} B"),
    }
}

/// A path as a word for a shell.
pub(crate) fn shell_path(path: &std::path::Path) -> String {
    let text = path.display().to_string();
    // A command would take it for an option.
    let prefix = if text.starts_with('-') { "./" } else { "" };
    quorate_advice::shell_word(&format!("{prefix}{text}"))
}

/// A duration in seconds, written with at most two units.
pub(crate) fn span(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min", seconds / 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// The local time of day.
pub(crate) fn clock(at: UnixMs) -> String {
    local(at, "%T")
}

pub(crate) fn day(at: UnixMs) -> String {
    local(at, "%F")
}

pub(crate) fn dated(at: UnixMs) -> String {
    local(at, "%F %T")
}

fn local(at: UnixMs, format: &str) -> String {
    let at = jiff::Timestamp::from_millisecond(at.0).unwrap_or_default();
    at.to_zoned_datetime(jiff::tz::TimeZone::system()).strftime(format).to_string()
}

/// Aligns rows as a table. Each column is as wide as its longest cell; spaces at the end of a line are cut.
pub(crate) fn table(rows: &[Vec<String>]) -> Vec<String> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or_default();
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or_default()).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// 40 random hexadecimal digits.
pub(crate) fn random_word() -> String {
    rand::random::<[u8; 20]>().map(|byte| format!("{byte:02x}")).concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_server_sent_can_t_steer_a_terminal() {
        assert_eq!(plain("a\x1b[2Jb\r\n\u{9b}c"), "a\u{fffd}[2Jb\u{fffd}\u{fffd}\u{fffd}c");
    }

    #[test]
    fn figures_are_written_for_people() {
        assert_eq!([0, 999, 1000, 1_234_567].map(thousands), ["0", "999", "1 000", "1 234 567"]);
        assert_eq!([0, 1023, 1536, 3 << 30].map(bytes), ["0 B", "1023 B", "1.5 KB", "3.0 GB"]);
        assert_eq!([59, 3599, 3661, 90_000].map(span), ["59 s", "59 min", "1 h 1 min", "1 d 1 h"]);
        let rows = [vec!["a".to_owned(), "bb".to_owned()], vec!["ccc".to_owned(), String::new()]];
        assert_eq!(table(&rows), ["a    bb", "ccc"]);
    }
}
