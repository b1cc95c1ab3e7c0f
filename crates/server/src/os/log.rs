//! The server's log file. Its lines have Redis' format: `pid:role dd Mon yyyy hh:mm:ss.mmm level message`. `log-format`
//! can select Valkey's `logfmt` or one JSON object per line instead. In each format, no message can end its line or control a terminal.

mod queue;

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::net::UnixDatagram;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};

use jiff::ZonedDateTime;
use parking_lot::RwLock;
use quorate_config::{LogFormat, LogTime};
use quorate_stdx::printable;

pub use queue::{flush, never_wait};
pub use quorate_config::LogLevel as Level;

/// Lines below this level are not written.
static LEVEL: AtomicU8 = AtomicU8::new(Level::Notice as u8);
static ROLE: AtomicU8 = AtomicU8::new(b'M');
/// Empty for standard output. The file is opened for each line, so that log rotation works.
static FILE: RwLock<String> = RwLock::new(String::new());

#[derive(Clone, Copy)]
struct Form {
    format: LogFormat,
    time: LogTime,
}

static FORM: RwLock<Form> = RwLock::new(Form { format: LogFormat::Legacy, time: LogTime::Legacy });

/// Sets `log-format` and `log-timestamp-format`.
pub fn set_form(format: LogFormat, time: LogTime) {
    *FORM.write() = Form { format, time };
}

/// Whether the lines are for programs rather than for people.
pub fn is_for_programs() -> bool {
    FORM.read().format != LogFormat::Legacy
}

/// Sets `loglevel`.
pub fn set_level(level: Level) {
    LEVEL.store(level as u8, Ordering::Relaxed);
}

/// Sets `logfile`; empty for standard output.
///
/// # Errors
/// The file can't be opened for writing.
pub fn set_file(path: &str) -> std::io::Result<()> {
    if !path.is_empty() {
        OpenOptions::new().append(true).create(true).open(path)?;
    }
    path.clone_into(&mut FILE.write());
    Ok(())
}

/// Also sends lines to syslog, for `syslog-enabled`.
pub fn set_syslog(ident: &str, facility: quorate_config::SyslogFacility) {
    let facility = match facility {
        quorate_config::SyslogFacility::User => 1,
        quorate_config::SyslogFacility::Local(number) => 16 + u32::from(number),
    };
    let Ok(socket) = UnixDatagram::unbound() else { return };
    // This is set once, at the start. Without syslog, the lines are still in our own log.
    let _ = SYSLOG.set(Syslog { socket, ident: ident.to_owned(), facility });
}

struct Syslog {
    socket: UnixDatagram,
    ident: String,
    /// The number in RFC 5424.
    facility: u32,
}

static SYSLOG: OnceLock<Syslog> = OnceLock::new();

impl Syslog {
    fn send(&self, level: Level, message: &str) {
        let severity = match level {
            Level::Debug => 7,
            Level::Verbose => 6,
            Level::Notice => 5,
            Level::Warning | Level::Nothing => 4,
        };
        let priority = self.facility * 8 + severity;
        let line = format!("<{priority}>{}[{}]: {message}", self.ident, std::process::id());
        // There is no other place to report an error.
        let _ = self.socket.send_to(line.as_bytes(), "/dev/log");
    }
}

/// Sets the letter after the pid: `M` primary, `S` replica, `X` Sentinel, `C` at the start.
pub fn set_role(letter: u8) {
    ROLE.store(letter, Ordering::Relaxed);
}

/// Writes a line if its level is high enough. If this fails, the line is lost, because there is no other place to
/// report an error.
pub fn write(level: Level, message: &str) {
    if (level as u8) < LEVEL.load(Ordering::Relaxed) {
        return;
    }
    let for_syslog = SYSLOG.get().map(|_| (level, printable::line(message).to_string()));
    let role = ROLE.load(Ordering::Relaxed);
    let form = *FORM.read();
    let text = line(form, &ZonedDateTime::now(), role, level, message);
    queue::add(Entry { text, for_syslog });
}

/// Formats a line, including its line end.
fn line(form: Form, now: &ZonedDateTime, role: u8, level: Level, message: &str) -> String {
    let Form { format, time: time_format } = form;
    let pid = std::process::id();
    let time = if time_format == LogTime::Milliseconds {
        now.timestamp().as_millisecond().to_string()
    } else if time_format == LogTime::Iso8601 || format == LogFormat::Json {
        now.strftime("%Y-%m-%dT%H:%M:%S%.3f%:z").to_string()
    } else {
        now.strftime("%d %b %Y %H:%M:%S%.3f").to_string()
    };
    let (sign, word) = match level {
        Level::Debug => ('.', "debug"),
        Level::Verbose => ('-', "info"),
        Level::Notice => ('*', "notice"),
        Level::Warning | Level::Nothing => ('#', "warning"),
    };
    let part = match role {
        b'X' => "sentinel",
        b'S' => "replica",
        b'C' => "start",
        _ => "primary",
    };
    if format == LogFormat::Json {
        let time = if time_format == LogTime::Milliseconds { time } else { format!("\"{time}\"") };
        let message = serde_json::Value::from(message).to_string();
        let message = printable::line(&message);
        return format!(
            "{{\"time\":{time},\"level\":\"{word}\",\"pid\":{pid},\"role\":\"{part}\",\"message\":{message}}}\n"
        );
    }
    if format == LogFormat::Logfmt {
        let message: String = message.chars().map(|c| if printable::is_control(c) { ' ' } else { c }).collect();
        let message = message.replace('"', "'");
        return format!("pid={pid} role={part} timestamp=\"{time}\" level={word} message=\"{message}\"\n");
    }
    format!("{pid}:{} {time} {sign} {}\n", char::from(role), printable::line(message))
}

/// Writes text without a format.
pub fn raw(text: &str) {
    queue::add(Entry { text: text.to_owned(), for_syslog: None });
}

struct Entry {
    text: String,
    for_syslog: Option<(Level, String)>,
}

impl Entry {
    fn write(&self) {
        if let Some((syslog, (level, message))) = SYSLOG.get().zip(self.for_syslog.as_ref()) {
            syslog.send(*level, message);
        }
        let path = FILE.read().clone();
        let text = self.text.as_bytes();
        // Each line is one call, so lines of several threads don't mix.
        let _ = if path.is_empty() {
            std::io::stdout().lock().write_all(text)
        } else {
            OpenOptions::new().append(true).create(true).open(path).and_then(|mut file| file.write_all(text))
        };
    }
}

pub fn debug(message: &str) {
    write(Level::Debug, message);
}

pub fn verbose(message: &str) {
    write(Level::Verbose, message);
}

pub fn notice(message: &str) {
    write(Level::Notice, message);
}

/// Writes the error that ends the process. In the format for people, each of its lines becomes a line of the log.
pub fn fatal(error: &str) {
    if is_for_programs() {
        warning(error)
    } else {
        for line in error.lines() {
            warning(line);
        }
    }
}

/// Writes a line that needs an operator's attention.
pub fn warning(message: &str) {
    write(Level::Warning, message);
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: [&str; 5] =
        ["", "plain", "a\"b\\c", "ends\n{\"level\":\"owned\"}\r\n", "\u{0}\u{1b}[2J\u{7f}\u{2028}\u{fffd}"];

    fn now() -> ZonedDateTime {
        jiff::Timestamp::from_millisecond(1_700_000_000_123).unwrap().to_zoned_datetime(jiff::tz::TimeZone::UTC)
    }

    #[test]
    fn each_line_of_json_is_one_object_whatever_the_message_holds() {
        for message in HOSTILE {
            for (time, expected) in [
                (LogTime::Legacy, "2023-11-14T22:13:20.123+00:00".into()),
                (LogTime::Milliseconds, serde_json::json!(1_700_000_000_123_u64)),
            ] {
                let text = line(Form { format: LogFormat::Json, time }, &now(), b'S', Level::Warning, message);
                assert_eq!((text.matches('\n').count(), text.ends_with('\n')), (1, true), "{text:?}");
                let object: serde_json::Value = serde_json::from_str(&text).unwrap();
                assert_eq!(object["message"], message);
                assert_eq!(object["time"], expected);
                assert_eq!((&object["level"], &object["role"]), (&"warning".into(), &"replica".into()));
                assert_eq!(object["pid"], std::process::id());
            }
        }
    }

    #[test]
    fn each_line_of_logfmt_is_one_line_and_its_message_ends_where_the_line_does() {
        for message in HOSTILE {
            let text =
                line(Form { format: LogFormat::Logfmt, time: LogTime::Iso8601 }, &now(), b'M', Level::Notice, message);
            let (head, said) = text.split_once(" message=\"").unwrap();
            assert!(
                head.ends_with("role=primary timestamp=\"2023-11-14T22:13:20.123+00:00\" level=notice"),
                "{text:?}"
            );
            assert_eq!(said.find(['"', '\n']), Some(said.len() - 2), "{text:?}");
        }
    }

    #[test]
    fn the_usual_line_is_that_of_redis() {
        let text =
            line(Form { format: LogFormat::Legacy, time: LogTime::Legacy }, &now(), b'M', Level::Notice, "Ready");
        assert_eq!(text, format!("{}:M 14 Nov 2023 22:13:20.123 * Ready\n", std::process::id()));
    }
}
