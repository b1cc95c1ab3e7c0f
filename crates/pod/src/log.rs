//! Writes lines into the log of the container, in the JSON format of the server.

use std::fs::File;
use std::io::Write as _;

use serde_json::json;

/// The log. It leaves out repetitions, because its users poll.
#[derive(Default)]
pub(crate) struct Log {
    /// `None` for the standard output of this process.
    file: Option<File>,
    recent: Vec<String>,
}

impl Log {
    /// The number of lines that are not repeated.
    const RECENT: usize = 4;

    /// Kubernetes drops the output of a hook. So a hook writes to that of the container's first process.
    pub(crate) fn of_hook() -> Log {
        Log { file: File::options().append(true).open("/proc/1/fd/1").ok(), recent: Vec::new() }
    }

    pub(crate) fn say(&mut self, message: impl Into<String>) {
        let message = message.into();
        if self.recent.contains(&message) {
            return;
        }
        let time = format!("{:.3}", jiff::Timestamp::now());
        let pid = std::process::id();
        let line = json!({ "time": time, "level": "notice", "pid": pid, "role": "pod", "message": message });
        if self.file.as_mut().is_none_or(|file| file.write_all(format!("{line}\n").as_bytes()).is_err()) {
            println!("{line}");
        }
        self.recent.insert(0, message);
        self.recent.truncate(Log::RECENT);
    }
}
