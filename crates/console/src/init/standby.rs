//! `quorate init --standby-of`: gives a second site the login of the first, and writes the directory of each site's link.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::certificates::Authority;
use super::directory::{Access, NewDirectory, read, replace};
use super::zones::Zones;
use super::{
    Certificates, Options, PASSWORD, Plan, first_steps, host, random_word, upkeep, write_identity, write_site,
};
use crate::text::shell_path;

/// The directory of a site's link, beside those of its hosts. `quorate link` reads its files.
pub(super) const LINK: &str = "link";
pub(super) const LINK_SETTINGS: &str = "link.json";
const SECRET: &str = "secret";

/// The parts that both links share.
struct Pair<'p> {
    source_directory: &'p Path,
    certificates: Certificates,
    secret: String,
}

pub(super) fn create(options: &Options, source_directory: &Path) -> Result<String> {
    let source = Plan::read(source_directory)?;
    let mut standby = Plan { secret: random_word(), seeds: Vec::new(), zones: Zones::new(), ..source.clone() };
    options.apply_to(&mut standby)?;
    host::require_distinct(&[&source.seeds[..], &standby.seeds].concat())?;
    let certificates = match &options.certificates {
        Some(_) if !source.has_tls => bail!("{} has no TLS; leave --certificates out", source_directory.display()),
        None if !source.has_tls => Certificates::None,
        Some(directory) => Certificates::InDirectory(directory.clone()),
        None => Certificates::Ours(Box::new(Authority::read(source_directory)?)),
    };
    let source_link = source_directory.join(LINK);
    // The source keeps its link when a lost site is replaced.
    let has_link = source_link.exists();
    let secret = if has_link { read(&source_link.join(SECRET))? } else { random_word() + "\n" };
    let pair = Pair { source_directory, certificates, secret };
    let directory = write_site(options, &standby, &pair.certificates)?;
    pair.write_link(&directory.path().join(LINK), &standby, &source, "standby")?.finish()?;
    let mut text = first_steps(&options.directory, &standby);
    text += "\nCopy the directory of each link to the first host of its site, and start it there:\n\n";
    if has_link {
        begin_as_source(source_directory, &standby)?;
        text += &format!(
            "  quorate link serve {} --peer {}\n",
            shell_path(&source_link),
            quorate_advice::shell_word(&link_address(&standby))
        );
    } else {
        pair.write_link(&source_link, &source, &standby, "source")?.finish()?;
        text += &format!("  quorate link serve {}\n", shell_path(&source_link));
    }
    directory.finish()?;
    Ok(text + &format!("  quorate link serve {}\n", shell_path(&options.directory.join(LINK))))
}

/// The site may have begun as a standby. If that link has ended, its servers no longer know their role.
fn begin_as_source(site: &Path, standby: &Plan) -> Result<()> {
    let Some(mut settings) = upkeep::link_settings(site)?.filter(Value::is_object) else { return Ok(()) };
    settings["peer"] = json!(link_address(standby));
    settings["first_role"] = json!("source");
    replace(&site.join(LINK).join(LINK_SETTINGS), &format!("{settings:#}\n"), Access::All)
}

pub(super) fn servers(plan: &Plan) -> String {
    Vec::from_iter(plan.seeds.iter().map(|host| format!("{}:{}", host.in_address(), plan.ports.data))).join(",")
}

fn link_address(plan: &Plan) -> String {
    format!("{}:{}", plan.seeds[0].in_address(), plan.ports.link())
}

impl Pair<'_> {
    fn write_link(&self, path: &Path, own: &Plan, other: &Plan, first_role: &str) -> Result<NewDirectory> {
        let directory = NewDirectory::begin(path)?;
        let host = &own.seeds[0];
        let listen = match host.name().parse::<IpAddr>() {
            Ok(address) if address.is_loopback() || address.is_ipv6() => link_address(own),
            _ => format!("0.0.0.0:{}", own.ports.link()),
        };
        let settings = json!({
            "servers": servers(own), "address": link_address(own), "listen": listen, "peer": link_address(other),
            "first_role": first_role, "tls": own.has_tls,
        });
        directory.write(LINK_SETTINGS, &format!("{settings:#}\n"), Access::All)?;
        directory.write(SECRET, &self.secret, Access::Owner)?;
        directory.write(PASSWORD, &format!("{}\n", own.password), Access::Owner)?;
        if let Some(identity) = self.certificates.of(host, &own.aliases)? {
            write_identity(&directory, &identity)?;
            directory.write("ca.crt", &read(&self.source_directory.join("ca.crt"))?, Access::All)?;
            self.certificates.check(&directory, self.source_directory, host, &own.aliases)?;
        }
        Ok(directory)
    }
}
