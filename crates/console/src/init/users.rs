//! Takes the users of a copied directory into a new deployment. They become shared settings, so hosts that are added later get them too.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use quorate_config::shared::{Effect, SharedSettings, Subject};
use quorate_stdx::UnixMs;

const CONFIG: &str = "quorate.conf";
pub(super) const SHARED_SETTINGS: &str = "shared-settings.conf";
/// The first line of that file until a server has written it.
pub(super) const UNUSED_MARK: &str = "# The users of the original, from quorate init --from.\n";

/// The text of the new file; `None` without users. `default` gets the new deployment's password instead.
pub(super) fn settings_from(directory: &Path) -> Result<Option<String>> {
    let mut users = BTreeMap::new();
    read_own_users(directory, CONFIG, &mut users)?;
    let path = directory.join(SHARED_SETTINGS);
    let shared = SharedSettings::parse(read_if_present(&path)?.as_bytes())
        .map_err(|line| anyhow!("line {line} of {} is invalid; correct it, or name another copy", path.display()))?;
    for (setting, effect) in shared.iter() {
        if let Subject::User(name) = &setting.subject
            && *effect != Effect::Overridden
        {
            users.insert(name.clone(), setting.value.clone());
        }
    }
    users.retain(|name, rules| name != b"default" && !rules.is_empty());
    let mut settings = SharedSettings::default();
    let no_node = 0;
    for (name, rules) in users {
        settings.record(Subject::User(name), rules, UnixMs(0), no_node);
    }
    Ok((!settings.is_empty()).then(|| format!("{UNUSED_MARK}{}", String::from_utf8_lossy(&settings.text()))))
}

/// Reads the config file, and its `aclfile` if the directory has a file of that name.
fn read_own_users(directory: &Path, file: &str, users: &mut BTreeMap<Vec<u8>, Vec<u8>>) -> Result<()> {
    for line in read_if_present(&directory.join(file))?.lines() {
        match &quorate_resp::split_words(line.as_bytes()).unwrap_or_default()[..] {
            [word, name, rules @ ..] if word.eq_ignore_ascii_case(b"user") => {
                users.insert(name.clone(), rules.join(&b' '));
            }
            [word, path] if word.eq_ignore_ascii_case(b"aclfile") && file == CONFIG => {
                let path = String::from_utf8_lossy(path);
                if let Some(name) = path.rsplit('/').next().filter(|name| *name != CONFIG) {
                    read_own_users(directory, name, users)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn read_if_present(path: &Path) -> Result<String> {
    if !path.is_file() {
        return Ok(String::new());
    }
    let text = quorate_stdx::file::read_text(path).with_context(|| format!("can't read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}
