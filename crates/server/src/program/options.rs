//! The configuration that the command line names for a server or a Sentinel.

use std::path::PathBuf;

use quorate_config::Source;
use quorate_stdx::file;

/// The sources of the configuration.
#[derive(Debug, Default)]
pub struct Options {
    /// Absolute path of the configuration file.
    pub file: Option<PathBuf>,
    /// Whether to read more of the configuration from standard input.
    pub from_stdin: bool,
    /// The options of the command line, as lines of a configuration file.
    pub lines: Vec<u8>,
}

impl Options {
    /// Reads standard input if necessary, and returns the sources in order.
    ///
    /// # Errors
    /// Standard input can't be read.
    pub fn sources(&self) -> std::io::Result<Vec<Source>> {
        let mut sources: Vec<Source> = self.file.iter().cloned().map(Source::File).collect();
        if self.from_stdin {
            let bytes = file::read_bytes(std::io::stdin().lock(), file::LONGEST_TEXT)?;
            sources.push(Source::Text(file::text(&bytes)?));
        }
        if !self.lines.is_empty() {
            sources.push(Source::Text(self.lines.clone()));
        }
        Ok(sources)
    }
}
