//! The errors of data commands. A variant stands for the exact text on the wire.

use std::borrow::Cow;
use std::fmt;

/// The result of a command, or of a part of it. An error becomes the reply.
pub type Outcome<T = ()> = Result<T, CommandError>;

/// The reason why a command failed. `Display` writes the error reply without the leading `-`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandError {
    /// The key holds a value of another type.
    WrongType,
    /// The arguments don't match the command's syntax.
    Syntax,
    /// The number of arguments is wrong. Carries the command's full name.
    Arity(String),
    /// An argument is not an integer, or is out of range.
    NotInteger,
    NotFloat,
    /// A value is outside of the allowed range.
    OutOfRange,
    /// The command needs the key, but the key doesn't exist.
    NoSuchKey,
    /// An increment would exceed the range of 64-bit integers.
    Overflow,
    /// A bound of a range of scores is not a number.
    MinMaxNotFloat,
    /// A bound of a range of members is malformed.
    MinMaxNotString,
    /// An expiry is not positive, or is too large. Carries the command's name.
    InvalidExpire(&'static str),
    /// A string would become longer than `proto-max-bulk-len`.
    TooLong,
    TimeoutNotFloat,
    TimeoutNegative,
    TimeoutOutOfRange,
    /// A count is negative or not an integer. The text says "positive", but 0 is allowed.
    NotPositive,
    /// The payload of a RESTORE is malformed. Carries the reason for the server's log; the client doesn't get it.
    BadPayload(String),
    /// Any other text, which begins with the error code.
    Text(Cow<'static, str>),
    /// As [`CommandError::Text`], with bytes from the client.
    Bytes(Vec<u8>),
}

impl CommandError {
    /// An error with a fixed text, which begins with the error code: `CommandError::text("ERR ...")`.
    pub const fn text(text: &'static str) -> CommandError {
        CommandError::Text(Cow::Borrowed(text))
    }

    /// The error reply without the leading `-`.
    pub fn wire(&self) -> Cow<'_, [u8]> {
        match self {
            CommandError::Bytes(bytes) => Cow::Borrowed(bytes),
            other => Cow::Owned(other.to_string().into_bytes()),
        }
    }

    /// A line for the server's log. `None` if the reply says everything.
    pub fn note(&self) -> Option<String> {
        match self {
            CommandError::BadPayload(why) => {
                Some(format!("Refused a DUMP payload, because its integrity check failed: {why}"))
            }
            _ => None,
        }
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CommandError::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
            CommandError::Syntax => "ERR syntax error",
            CommandError::Arity(name) => return write!(f, "ERR wrong number of arguments for '{name}' command"),
            CommandError::NotInteger => "ERR value is not an integer or out of range",
            CommandError::NotFloat => "ERR value is not a valid float",
            CommandError::OutOfRange => "ERR value is out of range",
            CommandError::NoSuchKey => "ERR no such key",
            CommandError::Overflow => "ERR increment or decrement would overflow",
            CommandError::MinMaxNotFloat => "ERR min or max is not a float",
            CommandError::MinMaxNotString => "ERR min or max not valid string range item",
            CommandError::InvalidExpire(name) => return write!(f, "ERR invalid expire time in '{name}' command"),
            CommandError::TooLong => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            CommandError::TimeoutNotFloat => "ERR timeout is not a float or out of range",
            CommandError::TimeoutNegative => "ERR timeout is negative",
            CommandError::TimeoutOutOfRange => "ERR timeout is out of range",
            CommandError::NotPositive => "ERR value is out of range, must be positive",
            CommandError::BadPayload(_) => "ERR Bad data format",
            CommandError::Text(text) => text,
            CommandError::Bytes(bytes) => return f.write_str(&String::from_utf8_lossy(bytes)),
        })
    }
}

impl std::error::Error for CommandError {}
