//! Generates docs/configuration.md from the tables, so that the page always agrees with them.

use std::fmt::Write as _;

use crate::config::Config;
use crate::directives::{self, OTHER_DEFAULTS};
use crate::quantity::{Bounds, INT, LONG, Notation};
use crate::spec::{Flags, Form, Kind, Meaning, Origin, Spec};

fn other_defaults() -> String {
    let mut page =
        String::from("\n## Other defaults\n\n| directive | Redis | Quorate | why |\n| --- | --- | --- | --- |\n");
    let defaults = Config::default();
    for other in OTHER_DEFAULTS {
        let spec = directives::find(other.name.as_bytes()).expect("the list names directives");
        let here = String::from_utf8_lossy(&spec.get(&defaults)).into_owned();
        let _ = writeln!(page, "| `{}` | `{}` | `{here}` | {} |", other.name, other.redis, other.why);
    }
    page
}

const INTRODUCTION: &str = "# Every directive

Write a directive into the configuration file, or on the command line after two dashes: `--port 6380`. CONFIG SET changes it while the
server runs, unless it *needs a restart*. Sentinels have [further directives](sentinel-directives.md).

- A size in bytes may have a unit: `k`, `m` and `g` are powers of 1000, and `kb`, `mb` and `gb` are powers of 1024.
- A time that is *only in Quorate* may have a unit: `ms`, `s`, `m` or `h`.
- A range includes both ends. Further names of a directive stand below its first one.
- Quorate obeys every directive of Redis 8.8 and Valkey 9.1 that is not marked *No effect*. A few have [other defaults](#other-defaults).

This page is generated from the tables in `crates/config/src/directives/`.
";

/// The lines that `parse.rs` reads itself, because they are no values: CONFIG GET doesn't know them.
const STATEMENTS: &str = "
## Only in files and on the command line

| line | meaning |
| --- | --- |
| `include PATTERN` | Read the files that match, at this place. |
| `user NAME RULE ...` | Define [a user](users.md). |
| `rename-command OLD NEW` | Give a command another name. With `\"\"`, clients can't call it. |
| `loadmodule PATH` | Stops the server at its start, because modules can't be loaded. |
";

/// Every directive with its values, its default and its meaning: one table for each area.
pub fn reference() -> String {
    let mut page = String::from(INTRODUCTION);
    let defaults = Config::default();
    for (title, table) in directives::AREAS {
        let _ = write!(page, "\n## {title}\n\n| directive | values | default | meaning |\n| --- | --- | --- | --- |\n");
        let (live, others): (Vec<&Spec>, Vec<&Spec>) = table.iter().partition(|spec| spec.meaning == Meaning::Live);
        for spec in live.into_iter().chain(others) {
            let names: Vec<String> = spec.names().map(|name| format!("`{name}`")).collect();
            let values = values(spec);
            let default = default(spec, &defaults);
            let _ = writeln!(page, "| {} | {values} | {default} | {} |", names.join("<br>"), meaning(spec));
        }
    }
    page + STATEMENTS + &other_defaults()
}

/// The values that the parser accepts, with their unit.
fn values(spec: &Spec) -> String {
    let listed = |words: &[&str]| words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
    match &spec.kind {
        Kind::Switch { .. } | Kind::Kept { form: Form::Switch, .. } => listed(&["yes", "no"]),
        Kind::Number { bounds, .. } | Kind::Kept { form: Form::Number(bounds), .. } => {
            range(*bounds, spec.takes.unwrap_or_default())
        }
        Kind::Choice { words, .. } => listed(&words()),
        Kind::Kept { form: Form::Choice(words), .. } => listed(words),
        Kind::Kept { form: Form::Empty, .. } => listed(&["\"\""]),
        Kind::Text { .. } | Kind::Special { .. } | Kind::Kept { .. } => spec.takes.unwrap_or("text").to_owned(),
    }
}

fn range(bounds: Bounds, unit: &str) -> String {
    let number = |value: i128| match value {
        _ if value == i128::from(i64::MIN) => "-2⁶³".to_owned(),
        _ if value == i128::from(i32::MIN) => "-2³¹".to_owned(),
        INT => "2³¹-1".to_owned(),
        _ if value == i128::from(u32::MAX) => "2³²-1".to_owned(),
        LONG => "2⁶³-1".to_owned(),
        _ if value == i128::from(u64::MAX) => "2⁶⁴-1".to_owned(),
        _ => bounds.show(value),
    };
    let low = number(bounds.low);
    let high = number(bounds.high);
    match bounds.notation {
        Notation::Decimal => format!("{low} to {high} {unit}").trim_end().to_owned(),
        Notation::Octal => format!("{low} to {high}, in octal"),
        Notation::Memory => format!("{low} to {high} bytes"),
        Notation::MemoryOrPercent => format!("0 to {high} bytes, or `1%` to `{low}` of `maxmemory`"),
    }
}

fn default(spec: &Spec, defaults: &Config) -> String {
    let default = match &spec.kind {
        Kind::Number { bounds, get, .. } => bounds.write(get(defaults)),
        _ => String::from_utf8_lossy(&spec.get(defaults)).into_owned(),
    };
    if default.is_empty() { "none".to_owned() } else { format!("`{default}`") }
}

fn meaning(spec: &Spec) -> String {
    match spec.meaning {
        Meaning::Accepted(why) => format!("*No effect:* {why}."),
        Meaning::ToCome(why) => format!("*No effect yet:* {why}."),
        Meaning::Live => {
            let restart = if spec.is_immutable() { " *Needs a restart.*" } else { "" };
            let proxies = if spec.applies_at_proxies() { " *Proxies follow it.*" } else { "" };
            let one_node = if spec.is_about_one_node() { " *For one node.*" } else { "" };
            let protected = match spec.flags.has(Flags::PROTECTED) {
                true => " *CONFIG SET needs `enable-protected-configs`.*",
                false => "",
            };
            let origin = match spec.origin {
                Origin::Quorate => " *Only in Quorate.*",
                Origin::Later => " *Not in Redis 7.2.*",
                Origin::Redis => "",
            };
            [&spec.summary(), restart, proxies, one_node, protected, origin].concat()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UPDATE: &str = "UPDATE_DOCS=1 cargo test --workspace --lib generated_pages";

    #[test]
    fn the_generated_pages_say_what_the_tables_say() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, reference()).unwrap();
        }
        let written = std::fs::read_to_string(path).unwrap();
        assert!(written == reference(), "docs/configuration.md is out of date: run {UPDATE}");
    }

    #[test]
    fn each_directive_with_an_effect_has_a_meaning_and_a_unit_or_form() {
        for spec in directives::all().filter(|spec| spec.meaning == Meaning::Live) {
            let name = spec.name;
            assert!(spec.summary().ends_with('.'), "{name} needs a sentence in its doc comment or in .means()");
            let needs_more = match &spec.kind {
                Kind::Number { bounds, .. } => bounds.notation == Notation::Decimal,
                kind => matches!(kind, Kind::Text { .. } | Kind::Special { .. }),
            };
            assert_eq!(spec.takes.is_some(), needs_more, "{name}: only decimal numbers and texts have .takes()");
        }
    }

    #[test]
    fn each_number_switch_and_choice_that_a_page_prints_is_accepted() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut pages = vec![root.join("README.md"), root.join("crates/redlock/README.md")];
        for folder in ["docs", "docs/howto", "docs/protocols"] {
            pages.extend(root.join(folder).read_dir().unwrap().map(|entry| entry.unwrap().path()));
        }
        let mut count = 0;
        for page in pages.iter().filter(|page| page.extension().is_some_and(|extension| extension == "md")) {
            let text = std::fs::read_to_string(page).unwrap();
            for code in text.lines().flat_map(|line| line.split('`').skip(1).step_by(2)) {
                let Some((name, value)) = code.split_once(' ') else { continue };
                // One name is also that of a tool.
                let Some(spec) = directives::find(name.as_bytes()).filter(|_| name != "set-aside") else { continue };
                // Capitals stand for a value of the reader's.
                let is_literal = value.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
                if is_literal && matches!(spec.kind, Kind::Number { .. } | Kind::Switch { .. } | Kind::Choice { .. }) {
                    let set = spec.set(&mut Config::default(), &[value.as_bytes()], crate::spec::How::Replace);
                    assert!(set.is_ok(), "{}: {code}", page.display());
                    count += 1;
                }
            }
        }
        assert!(count > 50, "{count}");
    }

    #[test]
    fn a_range_has_its_ends_and_its_unit() {
        for (name, expected) in [
            ("timeout", "0 to 2³¹-1 seconds"),
            ("port", "0 to 65535"),
            ("unixsocketperm", "0 to 777, in octal"),
            ("proto-max-bulk-len", "1048576 to 2⁶³-1 bytes"),
            ("maxmemory-clients", "0 to 2⁶³-1 bytes, or `1%` to `100%` of `maxmemory`"),
            ("ttl-clock", "`wall`, `steady`"),
        ] {
            assert_eq!(values(directives::find(name.as_bytes()).unwrap()), expected);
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
