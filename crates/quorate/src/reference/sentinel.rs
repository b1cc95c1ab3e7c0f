//! docs/sentinel-directives.md, from the table in the crate `sentinel`.

use quorate_sentinel::directives::{Directive, Scope, TABLE, Value};

use super::{head, row};

const INTRODUCTION: &str = "# Directives of Sentinels

These lines of a Sentinel's file begin with the word `sentinel`. [The guide to Sentinels](howto/sentinels.md) shows a whole file.

A Sentinel also reads [the directives of a server](configuration.md) for its addresses, TLS, log, users, metrics and dashboard. Its
`port` is 26379 by default, and `protected-mode` is off.

This page is generated from `crates/sentinel/src/directives.rs`.
";

const SECTIONS: [(Scope, &str, &str); 3] = [
    (
        Scope::Primary,
        "For each primary",
        "`sentinel DIRECTIVE NAME VALUE`. SENTINEL MONITOR and SET do the same at run time.",
    ),
    (
        Scope::Global,
        "For the whole Sentinel",
        "`sentinel DIRECTIVE VALUE`. SENTINEL CONFIG SET changes most of these at run time.",
    ),
    (Scope::State, "State", "The Sentinel writes these lines itself. Leave them out of a new file."),
];

pub(super) fn page() -> String {
    let mut page = String::from(INTRODUCTION);
    for (scope, title, text) in SECTIONS {
        page += &format!("\n## {title}\n\n{text}\n\n{}", head(&["directive", "values", "default", "meaning"]));
        page.extend(TABLE.iter().filter(|directive| directive.scope == scope).map(described));
    }
    page
}

fn described(directive: &Directive) -> String {
    let quoted = |words: &[&str]| words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>();
    let values = match directive.value {
        Value::Number { low, high: u32::MAX, unit } => format!("{low} to 2³²-1 {unit}"),
        Value::Number { low, high, unit } => format!("{low} to {high} {unit}"),
        Value::Choice(words) => quoted(words).join(", "),
        Value::Text(form) => form.to_owned(),
    };
    let default = if directive.default.is_empty() { "none".to_owned() } else { format!("`{}`", directive.default) };
    let meaning = [directive.summary, if directive.is_ours { " *Only in Quorate.*" } else { "" }].concat();
    row(&[&quoted(directive.names).join("<br>"), values.trim_end(), &default, &meaning])
}
