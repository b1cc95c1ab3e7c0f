//! Generates docs/directives.md and docs/configuration.md from the tables, so that the pages always agree with them.

use std::fmt::Write as _;

use crate::config::Config;
use crate::directives::{self, OTHER_DEFAULTS};
use crate::spec::{Meaning, Origin, Spec};

pub fn page() -> String {
    let mut page = String::from(
        "# Directives that differ from Redis\n\n\
         Quorate obeys every directive of Redis 8.8 and Valkey 9.1 that is not listed here. This page is generated\n\
         from the tables in `crates/config/src/directives/`.\n",
    );
    section(
        &mut page,
        "Accepted without effect",
        "The server checks and keeps the values of these directives, but they change nothing.",
        |spec| match spec.meaning {
            Meaning::Accepted(why) if spec.origin == Origin::Redis => Some(why),
            _ => None,
        },
    );
    section(
        &mut page,
        "Not yet in effect",
        "The server checks and keeps the values. They will take effect in a later version of Quorate.",
        |spec| match spec.meaning {
            Meaning::ToCome(why) => Some(why),
            _ => None,
        },
    );
    section(
        &mut page,
        "From later versions of Redis, or from Valkey, without effect",
        "The server accepts these directives, so that it can load the configuration files of such servers.",
        |spec| match spec.meaning {
            Meaning::Accepted(why) if spec.origin == Origin::Later => Some(why),
            _ => None,
        },
    );
    page.push_str("\n## Other defaults\n\n| directive | Redis | Quorate | why |\n| --- | --- | --- | --- |\n");
    let defaults = Config::default();
    for other in OTHER_DEFAULTS {
        let spec = directives::find(other.name.as_bytes()).expect("the list names directives");
        let here = String::from_utf8_lossy(&spec.get(&defaults)).into_owned();
        let _ = writeln!(page, "| `{}` | `{}` | `{here}` | {} |", other.name, other.redis, other.why);
    }
    page.push_str("\n## Only in Quorate\n\n| directive | default |\n| --- | --- |\n");
    for spec in directives::all().filter(|spec| spec.origin == Origin::Quorate) {
        let _ = writeln!(page, "| `{}` | `{}` |", spec.name, String::from_utf8_lossy(&spec.get(&defaults)));
    }
    page
}

/// Every directive with its default: one table for each area.
pub fn reference() -> String {
    let mut page = String::from(
        "# Every directive\n\n\
         Write a directive into the configuration file, or on the command line after two dashes: `--port 6380`.\n\
         CONFIG SET changes the directives marked *at once* while the server runs. The others need a restart.\n\
         [Directives that differ from Redis](directives.md) has the reasons why some directives have no effect.\n\n\
         This page is generated from the tables in `crates/config/src/directives/`.\n",
    );
    let defaults = Config::default();
    for (title, table) in directives::AREAS {
        let _ = write!(page, "\n## {title}\n\n| directive | default | applies | note |\n| --- | --- | --- | --- |\n");
        for spec in table.iter().filter(|spec| !spec.is_hidden()) {
            let names: Vec<String> = spec.names().map(|name| format!("`{name}`")).collect();
            let default = String::from_utf8_lossy(&spec.get(&defaults)).replace('|', "\\|");
            let default = if default.is_empty() { String::new() } else { format!("`{default}`") };
            let changes = if spec.is_immutable() { "after a restart" } else { "at once" };
            let effect = match (spec.meaning, spec.origin) {
                (Meaning::Accepted(_), _) => "no effect",
                (Meaning::ToCome(_), _) => "not yet in effect",
                (_, Origin::Quorate) => "only in Quorate",
                (_, Origin::Later) => "not in Redis 7.2",
                (_, Origin::Redis) => "",
            };
            let _ = writeln!(page, "| {} | {default} | {changes} | {effect} |", names.join(" "));
        }
    }
    page
}

fn section(page: &mut String, title: &str, text: &str, why: impl Fn(&Spec) -> Option<&'static str>) {
    let _ = write!(page, "\n## {title}\n\n{text}\n\n| directive | why |\n| --- | --- |\n");
    for spec in directives::all() {
        if let Some(why) = why(spec) {
            let _ = writeln!(page, "| `{}` | {why} |", spec.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a change of the tables, regenerate the pages with `UPDATE_DOCS=1 cargo test -p quorate-config page`.
    #[test]
    fn the_documentation_says_what_the_tables_say() {
        for (name, page) in [("directives.md", page()), ("configuration.md", reference())] {
            let path = format!("{}/../../docs/{name}", env!("CARGO_MANIFEST_DIR"));
            if std::env::var_os("UPDATE_DOCS").is_some() {
                std::fs::write(&path, &page).unwrap();
            }
            let written = std::fs::read_to_string(&path).unwrap();
            assert!(written == page, "docs/{name} is out of date: run UPDATE_DOCS=1 cargo test -p quorate-config page");
        }
    }

    #[test]
    fn names_are_unique_in_lower_case_and_reasons_are_parts_of_sentences() {
        let mut seen = std::collections::HashSet::new();
        for spec in directives::all() {
            for name in spec.names() {
                assert!(seen.insert(name), "{name} is there twice");
                assert_eq!(name, name.to_lowercase());
            }
            if let Meaning::Accepted(why) | Meaning::ToCome(why) = spec.meaning {
                assert!(!why.is_empty() && !why.ends_with('.'), "{}: {why}", spec.name);
            }
        }
    }
}
