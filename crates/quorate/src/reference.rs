//! Generates the pages of the reference that need the whole program, and tests that docs/ has them. The crate `config` does the same
//! for the directives of servers.

mod command_line;
mod commands;
mod sentinel;

const UPDATE: &str = "UPDATE_DOCS=1 cargo test --workspace --lib generated_pages";

/// A row of a Markdown table.
fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|").replace('\n', " ")).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// The beginning of a Markdown table.
fn head(titles: &[&str]) -> String {
    row(titles) + &row(&vec!["---"; titles.len()])
}

#[test]
fn the_generated_pages_say_what_the_program_says() {
    crate::assemble_server();
    let pages = [
        ("docs/command-line.md", command_line::page()),
        ("docs/commands.md", commands::page()),
        ("docs/sentinel-directives.md", sentinel::page()),
        ("crates/topology/src/activity/replicated.txt", commands::replicated()),
    ];
    for (name, page) in pages {
        let path = format!("{}/../../{name}", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(&path, &page).unwrap();
        }
        assert!(std::fs::read_to_string(&path).unwrap() == page, "{name} is out of date: run {UPDATE}");
    }
}
