//! The forms of replies and errors that many commands share.

use quorate_commands::{Args, CommandError, Outcome};
use quorate_resp::ReplyWriter;

use crate::data::request::call::Cx;

/// An error with the code ERR.
pub(super) fn error(text: impl std::fmt::Display) -> CommandError {
    CommandError::Bytes(format!("ERR {text}").into_bytes())
}

/// Parses a timeout in milliseconds, which can't be negative.
pub(super) fn timeout_millis(args: Args<'_>, index: usize) -> Result<i64, CommandError> {
    let millis = args.int(index).map_err(|_| error("timeout is not an integer or out of range"))?;
    if millis < 0 { Err(CommandError::TimeoutNegative) } else { Ok(millis) }
}

/// Writes replies that have several parts.
pub(crate) trait Compound {
    /// Writes the name of an entry in a map. Its value must follow.
    fn field(&mut self, name: &str) -> &mut Self;

    /// Writes an array of strings.
    fn strings(&mut self, items: &[impl AsRef<[u8]>]);

    /// Writes a map of strings.
    fn pairs(&mut self, pairs: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]);
}

impl Compound for ReplyWriter<'_> {
    fn field(&mut self, name: &str) -> &mut Self {
        self.bulk(name.as_bytes());
        self
    }

    fn strings(&mut self, items: &[impl AsRef<[u8]>]) {
        self.array(items.len());
        for item in items {
            self.bulk(item.as_ref());
        }
    }

    fn pairs(&mut self, pairs: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) {
        self.map(pairs.len());
        for (name, value) in pairs {
            self.bulk(name.as_ref());
            self.bulk(value.as_ref());
        }
    }
}

/// Each of these writes the whole reply, so a command ends with it.
impl Cx<'_, '_> {
    pub(super) fn ok(&mut self) -> Outcome {
        self.reply().ok();
        Ok(())
    }

    #[inline]
    pub(super) fn int(&mut self, number: i64) -> Outcome {
        self.reply().int(number);
        Ok(())
    }

    #[inline]
    pub(super) fn count(&mut self, count: usize) -> Outcome {
        self.reply().count(count);
        Ok(())
    }

    #[inline]
    pub(super) fn bulk(&mut self, bytes: &[u8]) -> Outcome {
        self.reply().bulk(bytes);
        Ok(())
    }

    #[inline]
    pub(super) fn simple(&mut self, text: &str) -> Outcome {
        self.reply().simple(text);
        Ok(())
    }

    /// A text that clients print as it is.
    pub(super) fn text(&mut self, text: impl AsRef<[u8]>) -> Outcome {
        self.reply().verbatim(b"txt", text.as_ref());
        Ok(())
    }

    pub(super) fn strings(&mut self, items: &[impl AsRef<[u8]>]) -> Outcome {
        self.reply().strings(items);
        Ok(())
    }

    /// Answers HELP in Redis' form: lines, with a heading and HELP itself added.
    pub(super) fn help(&mut self, lines: &[&str]) -> Outcome {
        let command = self.command.full_name.trim_end_matches("|help").to_uppercase();
        let mut reply = self.reply();
        reply.array(lines.len() + 3);
        reply.simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        for line in lines.iter().chain(&["HELP", "    Print this help."]) {
            reply.simple(line);
        }
        Ok(())
    }
}
