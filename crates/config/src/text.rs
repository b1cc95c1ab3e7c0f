//! Byte strings of the configuration: names, paths, passwords.
//!
//! They are bytes and not `String`, because paths and passwords need not be UTF-8, and CONFIG REWRITE must write the
//! same bytes back. They are shared, so that CONFIG SET can clone the configuration without copying strings.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Text(Arc<[u8]>);

impl Text {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn as_path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.0))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Text {
        Text(bytes.into())
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Text {
        Text(text.as_bytes().into())
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

/// A text that `Debug` hides, so that logs and traces don't show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Text);

impl Secret {
    /// The bytes, for code that must compare or send them.
    pub fn reveal(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// The type of a field that holds a text. An `Option` is `None` for the empty text: "not set" in redis.conf.
pub(crate) trait TextField {
    /// The text as CONFIG GET shows it; empty if it is not set.
    fn shown(&self) -> &[u8];

    fn from_bytes(bytes: &[u8]) -> Self;
}

impl TextField for Text {
    fn shown(&self) -> &[u8] {
        self.as_bytes()
    }

    fn from_bytes(bytes: &[u8]) -> Text {
        bytes.into()
    }
}

impl TextField for Secret {
    fn shown(&self) -> &[u8] {
        self.reveal()
    }

    fn from_bytes(bytes: &[u8]) -> Secret {
        Secret(bytes.into())
    }
}

impl<T: TextField> TextField for Option<T> {
    fn shown(&self) -> &[u8] {
        self.as_ref().map_or(b"", T::shown)
    }

    fn from_bytes(bytes: &[u8]) -> Option<T> {
        (!bytes.is_empty()).then(|| T::from_bytes(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_empty_text_is_unset() {
        assert_eq!(Option::<Text>::from_bytes(b""), None);
        assert_eq!(Option::<Text>::from_bytes(b"a\xff").shown(), b"a\xff");
        assert_eq!(None::<Text>.shown(), b"");
    }

    #[test]
    fn a_secret_is_not_shown_by_debug() {
        let secret = Option::<Secret>::from_bytes(b"hunter2");
        assert_eq!(format!("{secret:?}"), "Some((secret))");
        assert_eq!(secret.shown(), b"hunter2");
    }
}
