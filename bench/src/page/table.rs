//! A table of figures, which prints itself as Markdown.

use std::fmt;

use anyhow::{Context, Result};

/// The significant digits of a time or a rate. Further ones would be noise.
const TIME_DIGITS: i32 = 2;

pub(super) struct Table {
    /// The head of the first column, which names the unit.
    corner: String,
    columns: Vec<&'static str>,
    rows: Vec<Row>,
    /// A paragraph below the table.
    note: Option<String>,
    digit_count: i32,
}

struct Row {
    label: String,
    /// `None` is an empty cell.
    cells: Vec<Option<f64>>,
}

impl Table {
    pub(super) fn new(corner: impl Into<String>, columns: &[&'static str]) -> Table {
        Table {
            corner: corner.into(),
            columns: columns.to_vec(),
            rows: Vec::new(),
            note: None,
            digit_count: TIME_DIGITS,
        }
    }

    pub(super) fn with_note(self, note: String) -> Table {
        Table { note: Some(note), ..self }
    }

    /// Sizes repeat better than times.
    pub(super) fn of_sizes(self) -> Table {
        Table { digit_count: 3, ..self }
    }

    /// Adds a row, which must have a cell for each column.
    pub(super) fn push(&mut self, label: impl Into<String>, cells: impl IntoIterator<Item = Option<f64>>) {
        let cells = Vec::from_iter(cells);
        assert_eq!(cells.len(), self.columns.len(), "a row has a cell for each column");
        self.rows.push(Row { label: label.into(), cells });
    }

    /// The figure of a cell; `None` if it is empty. An unknown row or column is an error.
    pub(super) fn cell(&self, label: &str, column: &str) -> Result<Option<f64>> {
        let row = self.rows.iter().find(|row| row.label == label).with_context(|| format!("no row {label:?}"))?;
        let index = self.columns.iter().position(|name| *name == column);
        Ok(row.cells[index.with_context(|| format!("no column {column:?}"))?])
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| {} | {} |", self.corner, self.columns.join(" | "))?;
        writeln!(f, "| --- |{}", " ---: |".repeat(self.columns.len()))?;
        for row in &self.rows {
            write!(f, "| {} |", row.label)?;
            for cell in &row.cells {
                match cell {
                    Some(figure) => write!(f, " {} |", with_digits(*figure, self.digit_count))?,
                    None => write!(f, " |")?,
                }
            }
            writeln!(f)?;
        }
        if let Some(note) = &self.note {
            writeln!(f, "\n{note}")?;
        }
        Ok(())
    }
}

/// A time or a rate.
pub(super) fn rounded(figure: f64) -> String {
    with_digits(figure, TIME_DIGITS)
}

/// At most so many significant digits, and at most two decimals.
fn with_digits(figure: f64, digit_count: i32) -> String {
    let limit = 10_f64.powi(digit_count);
    // The number of decimals is negative for tens and more.
    let fits = |decimals: &i32| (figure * 10_f64.powi(*decimals)).round() < limit;
    let decimals = (-18..=2).rev().find(fits).unwrap_or(0);
    if decimals > 0 {
        return format!("{figure:.*}", decimals as usize);
    }
    let step = 10_u64.pow(decimals.unsigned_abs());
    grouped((figure / step as f64).round() as u64 * step)
}

/// With a comma between thousands.
pub(super) fn grouped(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1000), number % 1000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new("ms", &["ours", "theirs"]);
        table.push("GET", [Some(0.123), None]);
        table.push("SET", [Some(16_749.0), Some(2.0)]);
        table
    }

    #[test]
    fn a_table_is_markdown_with_its_figures_at_the_right() {
        let text = "| ms | ours | theirs |\n| --- | ---: | ---: |\n| GET | 0.12 | |\n| SET | 17,000 | 2.0 |\n";
        assert_eq!(table().to_string(), text);
        assert_eq!(table().with_note("A note.".to_owned()).to_string(), format!("{text}\nA note.\n"));
    }

    #[test]
    fn a_cell_is_found_by_its_row_and_column() {
        assert_eq!(table().cell("SET", "theirs").unwrap(), Some(2.0));
        assert_eq!(table().cell("GET", "theirs").unwrap(), None);
        assert!(table().cell("DEL", "ours").is_err());
        assert!(table().cell("GET", "others").is_err());
    }

    #[test]
    fn figures_have_their_digits_also_where_rounding_carries() {
        let figures = [9.996, 12.34, 99.96, 348.4, 999.6, 1_004_999.0];
        assert_eq!(figures.map(rounded), ["10", "12", "100", "350", "1,000", "1,000,000"]);
        assert_eq!(figures.map(|figure| with_digits(figure, 3)), ["10.0", "12.3", "100", "348", "1,000", "1,000,000"]);
    }
}
