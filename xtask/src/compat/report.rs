//! Shows the scores: as a table in the terminal, and as pages below `docs/internals/`.

use std::fmt::Write;
use std::fs;

use anyhow::{Context, Result};

use super::record::Exemption;
use super::sandbox::{CHANGES, Change, DIRECTIVES, Directive, NEWCOMERS, Run, STANDSTILL};
use super::score::{Failed, Score};
use crate::workspace;

/// The result of one file.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) file: String,
    pub(super) seconds: f64,
    pub(super) score: Score,
}

/// The table's line for a file; `None` gives the heading.
pub(super) fn line(row: Option<&Row>) -> String {
    let Some(Row { file, seconds, score }) = row else {
        return format!("{:<44} {:>6} {:>6} {:>6} {:>6}  {:>6}", "file", "passed", "failed", "n/a", "of", "s");
    };
    let known = score.applicable + score.not_applicable;
    let mut line = format!(
        "{file:<44} {:>6} {:>6} {:>6} {known:>6}  {seconds:>6.1}",
        score.passed,
        score.failed.len(),
        score.not_applicable
    );
    if let Some((why, reached)) = &score.aborted {
        let why = why.lines().next().unwrap_or_default();
        let _ = write!(line, "  aborted with {reached} passed: {why}");
    }
    line
}

/// The sums over all files.
pub(super) fn total_line(rows: &[Row]) -> String {
    let sum = |count: fn(&Score) -> usize| rows.iter().map(|row| count(&row.score)).sum::<usize>();
    let passed = sum(|score| score.passed);
    let applicable = sum(|score| score.applicable);
    let exempt = sum(|score| score.not_applicable);
    let aborted = sum(|score| usize::from(score.aborted.is_some()));
    let percent = if applicable == 0 { 100.0 } else { 100.0 * passed as f64 / applicable as f64 };
    format!(
        "{passed} of {applicable} applicable tests passed ({percent:.1} %), {exempt} not applicable, {aborted} of {} files aborted",
        rows.len()
    )
}

/// The failures of a file, with the messages of the suite.
pub(super) fn details(row: &Row, run: &Run) -> String {
    let mut out = String::new();
    let score = &row.score;
    if let Some((why, _)) = &score.aborted {
        let _ = writeln!(out, "--- {} was aborted\n{}", row.file, indented(why));
    }
    for Failed { test, detail } in score.failed.iter().chain(&score.beside) {
        match detail {
            Some(detail) => _ = writeln!(out, "--- {test}\n{}", indented(detail)),
            // An aborted file misses many tests. Their number is in the table.
            None if score.aborted.is_some() => {}
            None => _ = writeln!(out, "--- {test}\n    not reached"),
        }
    }
    for test in &score.needlessly_exempt {
        let _ = writeln!(out, "--- {test}\n    passes; remove it from tests/compat/not-applicable.toml");
    }
    if !out.is_empty() {
        let _ = writeln!(out, "    (log: {})", run.log.display());
    }
    if let Some(place) = &run.kept {
        let _ = writeln!(out, "    (servers: {})", place.display());
    }
    out
}

fn indented(text: &str) -> String {
    text.lines().map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
}

/// Writes `docs/internals/compat.md`, or `docs/internals/compat-cluster.md` for the files of the cluster.
pub(super) fn write_docs(rows: &[Row], exempt: &[Exemption], is_cluster: bool) -> Result<()> {
    let docs = workspace::root().join("docs/internals");
    let exempt: Vec<Exemption> =
        exempt.iter().filter(|exemption| rows.iter().any(|row| row.file == exemption.file)).cloned().collect();
    let (name, page) = match is_cluster {
        true => ("compat-cluster.md", cluster_page(rows, &exempt)),
        false => ("compat.md", page(rows, &exempt)),
    };
    fs::write(docs.join(name), page).with_context(|| format!("can't write docs/internals/{name}"))
}

/// `exempt` has the reasons why tests are not applicable.
fn page(rows: &[Row], exempt: &[Exemption]) -> String {
    let mut out = String::from(
        "# The test suite of Redis 7.0.15, run against this server\n\n\
         `cargo xtask compat --write-docs` writes this page. For each file of Redis' own suite, it counts the tests\n\
         that Redis 7.0.15 itself passes. If a file does not run to its end, all of its tests count as failed.\n\n",
    );
    write_results(&mut out, rows, exempt);
    out.push_str(&conditions());
    out
}

fn cluster_page(rows: &[Row], exempt: &[Exemption]) -> String {
    let mut out = String::from(
        "# The cluster tests of Redis 7.0.15, run against this server\n\n\
         `cargo xtask compat --cluster --write-docs` writes this page. [The page about all other tests](compat.md)\n\
         explains the figures. The tests use redis-cli and redis-benchmark from Debian's packages and our servers.\n\n",
    );
    write_results(&mut out, rows, exempt);
    out.push_str("\n## Changes to the suite\n\n");
    out.extend(CHANGES.iter().filter(|change| change.file.contains("cluster/")).map(change_bullet));
    out
}

/// Writes the table, the failing tests, and the reasons why others are not applicable.
fn write_results(out: &mut String, rows: &[Row], exempt: &[Exemption]) {
    let _ = writeln!(out, "**{}.**\n", total_line(rows));
    out.push_str("| file | passed | failed | not applicable | Redis passes |\n|---|--:|--:|--:|--:|\n");
    for Row { file, score, .. } in rows {
        let known = score.applicable + score.not_applicable;
        let failed = score.failed.len();
        let _ = writeln!(out, "| {file} | {} | {failed} | {} | {known} |", score.passed, score.not_applicable);
    }
    out.push_str("\n## Failing tests\n\n`tests/compat/expected.toml` has the reasons.\n");
    if rows.iter().all(|row| row.score.failed.is_empty()) {
        out.push_str("\nNone.\n");
    }
    for row in rows.iter().filter(|row| !row.score.failed.is_empty()) {
        let _ = writeln!(out, "\n### {}\n", row.file);
        if let Some((why, _)) = &row.score.aborted {
            let _ = writeln!(out, "The file was aborted: {}\n", why.lines().next().unwrap_or_default());
        }
        for Failed { test, .. } in &row.score.failed {
            let _ = writeln!(out, "- `{}`", test.replace('\n', " "));
        }
    }
    if !exempt.is_empty() {
        out.push_str("\n## Why tests are not applicable\n\n");
    }
    for Exemption { file, tests, reason } in exempt {
        let names: Vec<String> = tests.iter().map(|test| format!("`{test}`")).collect();
        out.push_str(&bullet(&format!("{file}: {reason} ({})", names.join(", "))));
    }
}

/// The differences from the suite's own conditions.
fn conditions() -> String {
    let mut out = String::from("\n## Settings of our servers, and changes to the suite\n\n");
    for Directive { name, value, why } in DIRECTIVES {
        out.push_str(&bullet(&format!("Every server has `{name} {value}`. {why}")));
    }
    out.push_str(&bullet(NEWCOMERS));
    out.push_str(&bullet(STANDSTILL));
    out.extend(CHANGES.iter().filter(|change| !change.file.contains("cluster/")).map(change_bullet));
    out
}

fn change_bullet(Change { file, text, instead, why }: &Change) -> String {
    let text = one_line(text);
    let instead = one_line(instead);
    bullet(&format!("`{file}`: `{text}` becomes `{instead}`. {why}"))
}

/// A list item in Markdown, wrapped at 120 columns.
fn bullet(text: &str) -> String {
    let mut out = String::from("-");
    let mut width = 1;
    for word in text.split_whitespace() {
        let is_full = width + 1 + word.chars().count() > 120 && width > 1;
        out.push_str(if is_full { "\n  " } else { " " });
        width = if is_full { 2 } else { width + 1 } + word.chars().count();
        out.push_str(word);
    }
    out.push('\n');
    out
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    use crate::compat::transcript::{End, Transcript};

    fn row(file: &str, passed: usize, failed: &[&str]) -> Row {
        let failed: Vec<Failed> = failed
            .iter()
            .map(|&test| Failed { test: test.to_owned(), detail: Some("Expected 1".to_owned()) })
            .collect();
        let score = Score { applicable: passed + failed.len(), not_applicable: 1, passed, failed, ..Score::default() };
        Row { file: file.to_owned(), seconds: 1.0, score }
    }

    #[test]
    fn the_page_counts_and_names_each_failure() {
        let rows = [row("unit/a", 3, &["SET `x`", "SCAN order"]), row("unit/b", 2, &[])];
        let exemption =
            Exemption { file: "unit/a".to_owned(), tests: vec!["FORK *".to_owned()], reason: "no fork".to_owned() };
        let page = page(&rows, &[exemption]);
        assert!(
            page.contains("**5 of 7 applicable tests passed (71.4 %), 2 not applicable, 0 of 2 files aborted.**"),
            "{page}"
        );
        assert!(page.contains("| unit/a | 3 | 2 | 1 | 6 |"), "{page}");
        assert!(page.contains("- `SCAN order`\n"), "{page}");
        assert!(page.contains("- `SET `x``\n") && page.contains("- unit/a: no fork (`FORK *`)\n"), "{page}");
    }

    #[test]
    fn details_show_the_suites_words_and_where_the_log_is() {
        let transcript = Transcript { passed: Vec::new(), failed: Vec::new(), end: End::Finished };
        let run = Run { transcript, took: Duration::ZERO, has_crashed: false, log: "a.log".into(), kept: None };
        assert_eq!(details(&row("unit/a", 1, &["INCR"]), &run), "--- INCR\n    Expected 1\n    (log: a.log)\n");
        assert_eq!(details(&row("unit/a", 1, &[]), &run), "");
    }

    #[test]
    fn nothing_applicable_is_all_of_it() {
        assert!(total_line(&[]).contains("(100.0 %)"));
        assert!(total_line(&[row("unit/a", 1, &["x"])]).contains("(50.0 %)"));
    }
}
