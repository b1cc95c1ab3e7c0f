//! Lets the folder that `quorate init --standby-of` writes for a link stand in place of its address and its options.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

const SETTINGS_FILE: &str = "link.json";

/// Replaces such a folder among the arguments. Its options come first, so that the operator's own replace them.
pub(super) fn expand(words: &[OsString]) -> Result<Vec<OsString>> {
    let mut words = words.to_vec();
    let is_folder = |at: &usize| words[at - 1] != "--dir" && Path::new(&words[*at]).join(SETTINGS_FILE).is_file();
    let Some(at) = (1..words.len()).find(is_folder) else { return Ok(words) };
    let folder = Path::new(&words[at]).to_owned();
    let path = folder.join(SETTINGS_FILE);
    let text = quorate_stdx::file::read_text(&path).with_context(|| format!("can't read {}", path.display()))?;
    let settings: Value = serde_json::from_slice(&text).with_context(|| format!("can't parse {}", path.display()))?;
    let setting = |name: &str| settings[name].as_str().with_context(|| format!("{} lacks {name}", path.display()));
    let has_tls = settings["tls"] == true;
    let mut options = Vec::new();
    let mut files = vec![("--secret-file", "secret")];
    if has_tls {
        options.push("--tls");
        files.push(("--cacert", "ca.crt"));
    }
    words[at] = setting("address")?.into();
    if words[0] == "serve" {
        words[at] = setting("servers")?.into();
        options.extend(["--listen", setting("listen")?, "--peer", setting("peer")?]);
        files.extend([("--dir", "data"), ("--password-file", "password")]);
        if setting("first_role")? == "standby" {
            options.push("--standby");
        }
        if has_tls {
            files.extend([("--link-cert", "node.crt"), ("--link-key", "node.key"), ("--link-cacert", "ca.crt")]);
        }
    }
    let mut options = Vec::from_iter(options.into_iter().map(OsString::from));
    for (option, name) in files {
        options.extend([option.into(), folder.join(name).into()]);
    }
    Ok([&words[..1], &options, &words[1..]].concat())
}
