//! Reads init.json for all tools. An error names the place or the field, and never shows a value, because one is a secret.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde_json::Value;

pub struct InitFile {
    path: PathBuf,
    fields: Value,
}

impl InitFile {
    pub fn read(path: &Path) -> Result<InitFile> {
        let text = quorate_stdx::file::read_text(path).with_context(|| format!("can't read {}", path.display()))?;
        let fields = serde_json::from_slice(&text).with_context(|| format!("can't parse {}", path.display()))?;
        Ok(InitFile { path: path.to_owned(), fields })
    }

    /// `expected` describes the values that `read` accepts. A missing field is a null.
    pub fn field<'f, T>(&'f self, name: &str, expected: &str, read: impl FnOnce(&'f Value) -> Option<T>) -> Result<T> {
        let value = &self.fields[name];
        let flaw = if value.is_null() { "is missing" } else { "is invalid" };
        read(value)
            .with_context(|| format!("the field \"{name}\" in {} {flaw}; it must be {expected}", self.path.display()))
    }

    /// Like [`InitFile::field`], for one that an earlier release has not written.
    pub fn optional_field<'f, T>(
        &'f self,
        name: &str,
        expected: &str,
        read: impl FnOnce(&'f Value) -> Option<T>,
    ) -> Result<Option<T>> {
        if self.fields[name].is_null() { Ok(None) } else { self.field(name, expected, read).map(Some) }
    }

    pub fn port(&self, name: &str, usual: u16, max: u16) -> Result<u16> {
        let read = |value: &Value| u16::try_from(value.as_u64()?).ok().filter(|port| (1..=max).contains(port));
        Ok(self.optional_field(name, &format!("a port up to {max}"), read)?.unwrap_or(usual))
    }

    pub fn has_tls(&self) -> Result<bool> {
        self.field("tls", "true or false", Value::as_bool)
    }
}
