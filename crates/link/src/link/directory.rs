//! Lets the directory of a link stand in place of its address and its options.
//!
//! `quorate init --standby-of` writes one for each site. The link of a migration writes its address and its secret into its `--dir`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use quorate_access::secret_in;
use quorate_topology::Address;
use serde_json::Value;

use super::channel::Security;
use crate::process::log;

const SETTINGS_FILE: &str = "link.json";
const SECRET_FILE: &str = "own-secret";
const ADDRESS_FILE: &str = "listens-at";

/// The file with the secret in the `--dir` of a migration. It is made unless the operator gives a secret.
pub(super) fn own_secret(directory: &Path) -> Result<Option<PathBuf>> {
    let path = directory.join(SECRET_FILE);
    if secret_in(&path).is_ok_and(|secret| !secret.trim().is_empty()) {
        return Ok(Some(path));
    }
    if Security::find_secret(None)?.is_some() {
        return Ok(None);
    }
    let secret = rand::random::<[u8; 32]>().map(|byte| format!("{byte:02x}")).concat();
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
    file.and_then(|mut file| file.write_all(format!("{secret}\n").as_bytes()))
        .with_context(|| format!("can't write {}", path.display()))?;
    Ok(Some(path))
}

/// Tells the commands on this machine where the link of `directory` listens.
pub(super) fn publish_address(directory: &Path, listen: &Address) -> Result<()> {
    let host = match listen.host.parse() {
        Ok(IpAddr::V4(ip)) if ip.is_unspecified() => "127.0.0.1",
        Ok(IpAddr::V6(ip)) if ip.is_unspecified() => "::1",
        _ => &listen.host,
    };
    let path = directory.join(ADDRESS_FILE);
    let address = Address { host: host.to_owned(), port: listen.port };
    fs::write(&path, format!("{address}\n")).with_context(|| format!("can't write {}", path.display()))?;
    log(format_args!(
        "The other commands of quorate link take the directory {}",
        std::path::absolute(directory)?.display()
    ));
    Ok(())
}

/// Like [`expand`], for the `--dir` of a migration.
fn expand_migration(mut words: Vec<OsString>) -> Result<Vec<OsString>> {
    let is_directory = |word: &OsString| Path::new(word).join(ADDRESS_FILE).is_file();
    let Some(at) = (1..words.len()).find(|at| words[0] != "serve" && is_directory(&words[*at])) else {
        return Ok(words);
    };
    let directory = PathBuf::from(&words[at]);
    words[at] = secret_in(&directory.join(ADDRESS_FILE))?.into();
    if directory.join(SECRET_FILE).exists() {
        words.splice(1..1, ["--secret-file".into(), directory.join(SECRET_FILE).into()]);
    }
    Ok(words)
}

/// Replaces such a directory, or that of its site, among the arguments. Its options come first, so that the operator's own replace them.
pub(super) fn expand(words: &[OsString]) -> Result<Vec<OsString>> {
    let mut words = words.to_vec();
    // With a directory of its own, `serve` takes that of a site only for its servers.
    let has_dir = words.iter().any(|word| word == "--dir" || word.as_encoded_bytes().starts_with(b"--dir="));
    let directory_at = |at: usize| {
        let named = Path::new(&words[at]);
        let is_other_value = ["--dir", "--from", "--login"].iter().any(|option| words[at - 1] == *option);
        let directory =
            if has_dir || named.join(SETTINGS_FILE).is_file() { named.to_owned() } else { named.join("link") };
        (!is_other_value && directory.join(SETTINGS_FILE).is_file()).then_some((at, directory))
    };
    let Some((at, directory)) = (1..words.len()).find_map(directory_at) else { return expand_migration(words) };
    let path = directory.join(SETTINGS_FILE);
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
        options.extend(["--listen", setting("listen")?, "--peer", setting("peer")?, "--peer-may-move"]);
        files.extend([("--dir", "data"), ("--password-file", "password")]);
        if setting("first_role")? == "standby" {
            options.push("--standby");
        }
        if has_tls {
            files.extend([("--link-cert", "node.crt"), ("--link-key", "node.key"), ("--link-cacert", "ca.crt")]);
        }
    } else {
        options.extend(["--beside", setting("servers")?]);
    }
    let mut options = Vec::from_iter(options.into_iter().map(OsString::from));
    for (option, name) in files {
        options.extend([option.into(), directory.join(name).into()]);
    }
    Ok([&words[..1], &options, &words[1..]].concat())
}
