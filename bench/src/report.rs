//! Shows the figures of a run as tables, to read and quote, and as JSON, to compare.
//!
//! The last table compares all servers. It has one line for each throughput case and for each kind of data in memory, and names the
//! leader of each line.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::server::Kind;
use super::stats::Samples;
use super::throughput::Row;

/// A figure outside the throughput cases, for each server that has it.
pub(super) struct Figure {
    name: String,
    unit: Unit,
    of: Vec<(Kind, Samples)>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Unit {
    Bytes,
    Millis,
    Nanos,
    PerSecond,
    /// The same, for figures that may be below a thousand.
    Rate,
    /// A ratio within one server.
    Times,
}

impl Unit {
    fn name(self) -> &'static str {
        match self {
            Unit::Bytes => "bytes",
            Unit::Millis => "ms",
            Unit::Nanos => "ns",
            Unit::PerSecond | Unit::Rate => "1/s",
            Unit::Times => "times",
        }
    }

    fn show(self, value: f64) -> String {
        match self {
            Unit::Bytes | Unit::Nanos | Unit::Rate => format!("{value:.0}"),
            Unit::Millis if value < 10.0 => format!("{value:.2}"),
            Unit::Millis => format!("{value:.0}"),
            Unit::PerSecond => format!("{:.0}k", value / 1e3),
            Unit::Times => format!("{value:.2}"),
        }
    }
}

impl Figure {
    pub(super) fn new(name: String, unit: Unit) -> Figure {
        Figure { name, unit, of: Vec::new() }
    }

    pub(super) fn push(&mut self, kind: Kind, samples: Samples) {
        self.of.push((kind, samples));
    }

    /// The median, followed by the range if there are several samples.
    fn cell(&self, kind: Kind) -> String {
        let Some(samples) = self.samples(kind) else { return String::new() };
        let (least, greatest) = samples.range();
        let median = self.unit.show(samples.median());
        match samples.as_slice() {
            [_] => median,
            _ => format!("{median} ({}–{})", self.unit.show(least), self.unit.show(greatest)),
        }
    }

    fn samples(&self, kind: Kind) -> Option<&Samples> {
        self.of.iter().find(|(of, _)| *of == kind).map(|(_, samples)| samples)
    }
}

/// Stands above the comparison of all servers.
const LEGEND: &str = "Server CPU per request in µs, and resident bytes per element. Bold figures beat ours. A lead with ? may be chance.";

#[derive(Default)]
pub(super) struct Report {
    /// The machine, the programs and the method, by name.
    pub(super) setting: Vec<(&'static str, String)>,
    pub(super) rows: Vec<Row>,
    pub(super) figures: Vec<Figure>,
    /// The CPU times of the scenario `commands`.
    pub(super) commands: Vec<Figure>,
    /// Why servers of other projects are missing, as a whole or in a case.
    pub(super) skipped: Vec<String>,
}

impl Report {
    /// Aligned Markdown.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for (name, value) in &self.setting {
            let _ = writeln!(text, "{name}: {value}");
        }
        for reason in &self.skipped {
            let _ = writeln!(text, "SKIPPED {reason}");
        }
        if !self.rows.is_empty() {
            text.push('\n');
            text.push_str(&table(self.throughput(), 2));
        }
        if !self.figures.is_empty() {
            text.push('\n');
            text.push_str(&table(self.other(), 2));
        }
        text.extend(self.commands());
        let lines = self.comparison();
        if lines.len() > 1 {
            let _ = writeln!(text, "\n{LEGEND}\n");
            text.push_str(&table(lines, 1));
        }
        text.extend(self.summary());
        text
    }

    /// Our CPU time in all cases, relative to the better one of Valkey and Redis in each. `None` for fewer than two cases.
    fn summary(&self) -> Option<String> {
        let against_best = |row: &Row| {
            let ratios = [Kind::Valkey, Kind::Redis].into_iter().filter_map(|peer| self.ratio(row, peer));
            Some((ratios.map(|ratio| ratio.median()).reduce(f64::max)?, row.case))
        };
        let ratios: Vec<(f64, &str)> =
            self.rows.iter().filter(|row| row.kind == Kind::Quorate).filter_map(against_best).collect();
        summary_of(&ratios)
    }

    /// The commands in the order of our ratio to the better peer, and their summary.
    fn commands(&self) -> Option<String> {
        let ratio = |figure: &Figure| {
            let over = |peer| Some(figure.samples(Kind::Quorate)?.over(figure.samples(peer)?).median());
            [Kind::Valkey, Kind::Redis].into_iter().filter_map(over).reduce(f64::max)
        };
        let kinds = Vec::from_iter(self.commands.first()?.of.iter().map(|(kind, _)| *kind));
        let mut rated = Vec::from_iter(self.commands.iter().map(|figure| (ratio(figure), figure)));
        rated.sort_by(|one, other| one.0.unwrap_or(0.0).total_cmp(&other.0.unwrap_or(0.0)));
        let head =
            ["µs of CPU per request"].into_iter().chain(kinds.iter().map(|kind| kind.name())).chain(["× better peer"]);
        let mut lines = vec![head.map(str::to_owned).collect()];
        for (ratio, figure) in &rated {
            let times = figure.of.iter().map(|(_, nanos)| short(nanos.median() / 1000.0));
            let ratio = ratio.map_or(String::new(), |ratio| format!("{ratio:.2}"));
            lines.push([figure.name.clone()].into_iter().chain(times).chain([ratio]).collect());
        }
        let ratios = Vec::from_iter(rated.iter().filter_map(|(ratio, figure)| Some(((*ratio)?, figure.name.as_str()))));
        Some(format!("\n{}{}", table(lines, 1), summary_of(&ratios).unwrap_or_default()))
    }

    fn throughput(&self) -> Vec<Vec<String>> {
        let counted = self.rows.iter().any(|row| row.instructions.is_some());
        let mut head =
            vec!["case", "server", "req/s", "CPU ns/req", "spread", "× floor", "× redis", "busy", "load busy"];
        head.extend(counted.then_some("instr/req"));
        let mut lines = vec![head.into_iter().map(str::to_owned).collect()];
        for row in &self.rows {
            let times = |kind| match self.ratio(row, kind) {
                Some(ratio) if kind != row.kind && row.kind != Kind::Floor => format!("{:.2}", ratio.median()),
                _ => String::new(),
            };
            let mut line = vec![
                row.case.to_owned(),
                row.kind.name().to_owned(),
                format!("{:.0}k", row.requests_per_second.median() / 1e3),
                format!("{:.0}", row.cpu_nanos_per_request.median()),
                percent(row.cpu_nanos_per_request.spread()),
                times(Kind::Floor),
                times(Kind::Redis),
                percent(row.busy.median()),
                percent(row.load_busy.median()),
            ];
            line.extend(counted.then(|| row.instructions.map_or(String::new(), |count| format!("{count:.0}"))));
            lines.push(line);
        }
        lines
    }

    /// The CPU time per request relative to that of another server in the same case, round by round.
    fn ratio(&self, row: &Row, base: Kind) -> Option<Samples> {
        let base = self.rows.iter().find(|other| other.case == row.case && other.kind == base)?;
        Some(row.cpu_nanos_per_request.over(&base.cpu_nanos_per_request))
    }

    fn other(&self) -> Vec<Vec<String>> {
        let mut kinds = vec![Kind::Quorate, Kind::Redis];
        let has = |kind: &Kind| self.figures.iter().any(|figure| figure.samples(*kind).is_some());
        kinds.extend([Kind::Valkey, Kind::Kevy].into_iter().filter(has));
        let mut head = vec!["figure", "unit"];
        head.extend(kinds.iter().map(|kind| kind.name()));
        head.push("quorate / redis");
        let mut lines = vec![head.into_iter().map(str::to_owned).collect()];
        for figure in &self.figures {
            let medians = [Kind::Quorate, Kind::Redis].map(|kind| figure.samples(kind).map(Samples::median));
            let ratio = match medians {
                [Some(ours), Some(theirs)] if figure.unit != Unit::Times => format!("{:.2}", ours / theirs),
                _ => String::new(),
            };
            let mut line = vec![figure.name.clone(), figure.unit.name().to_owned()];
            line.extend(kinds.iter().map(|&kind| figure.cell(kind)));
            line.push(ratio);
            lines.push(line);
        }
        lines
    }

    /// One line for each case and kind of data: the figure of each server, our ratios, and the leader.
    fn comparison(&self) -> Vec<Vec<String>> {
        let cases = self.rows.chunk_by(|one, other| one.case == other.case).map(|rows| {
            let of = rows.iter().map(|row| (row.kind, &row.cpu_nanos_per_request)).collect();
            Compared { name: rows[0].case, of, divisor: 1e3 }
        });
        let sizes = self.figures.iter().filter(|figure| figure.unit == Unit::Bytes).map(|figure| {
            let of = figure.of.iter().map(|(kind, samples)| (*kind, samples)).collect();
            Compared { name: &figure.name, of, divisor: 1.0 }
        });
        let compared = Vec::from_iter(cases.chain(sizes));
        let kinds = Kind::ALL.into_iter().filter(|kind| compared.iter().any(|line| line.get(*kind).is_some()));
        let kinds: Vec<Kind> = kinds.collect();
        let mut head = vec!["case".to_owned()];
        head.extend(kinds.iter().map(|&kind| self.title(kind)));
        head.extend(["× floor", "× best other", "leader"].map(str::to_owned));
        let mut lines = vec![head];
        lines.extend(compared.iter().map(|line| line.cells(&kinds)));
        lines
    }

    /// The name of a server with its version, as in `redis 8.2.3`.
    fn title(&self, kind: Kind) -> String {
        let printed =
            self.setting.iter().find(|(name, _)| *name == kind.name()).map_or("", |(_, version)| version.as_str());
        let mut words = printed.split([' ', ',']).map(|word| word.trim_start_matches("v="));
        match words.find(|word| word.starts_with(|c: char| c.is_ascii_digit()) && word.contains('.')) {
            Some(version) => format!("{} {version}", kind.name()),
            None => kind.name().to_owned(),
        }
    }

    /// The JSON has `setting`, `throughput` and `figures`, with every sample.
    pub(super) fn json(&self) -> Value {
        let setting: serde_json::Map<String, Value> =
            self.setting.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
        let rows = self.rows.iter().map(|row| {
            json!({
                "case": row.case,
                "server": row.kind.name(),
                "requests_per_second": row.requests_per_second.as_slice(),
                "cpu_nanos_per_request": row.cpu_nanos_per_request.as_slice(),
                "busy": row.busy.as_slice(),
                "load_busy": row.load_busy.as_slice(),
                "instructions_per_request": row.instructions,
            })
        });
        let figures = self.figures.iter().chain(&self.commands).flat_map(|figure| {
            figure.of.iter().map(|(kind, samples)| {
                json!({
                    "figure": figure.name,
                    "unit": figure.unit.name(),
                    "server": kind.name(),
                    "samples": samples.as_slice(),
                })
            })
        });
        json!({
            "setting": setting,
            "throughput": rows.collect::<Vec<_>>(),
            "figures": figures.collect::<Vec<_>>(),
            "skipped": self.skipped,
        })
    }
}

/// A line of the comparison. Smaller figures are better. Servers are compared round by round, because the machine's speed changes.
struct Compared<'a> {
    name: &'a str,
    of: Vec<(Kind, &'a Samples)>,
    /// Converts the samples to the unit of the table.
    divisor: f64,
}

impl Compared<'_> {
    fn get(&self, kind: Kind) -> Option<&Samples> {
        self.of.iter().find(|(of, _)| *of == kind).map(|(_, samples)| *samples)
    }

    /// Our figures as multiples of those of another server.
    fn against(&self, kind: Kind) -> Option<Samples> {
        Some(self.get(Kind::Quorate)?.over(self.get(kind)?))
    }

    /// The server of another project against which we do worst, and our ratios to it.
    fn best_other(&self) -> Option<(Kind, Samples)> {
        let others = self.of.iter().map(|(kind, _)| *kind).filter(|kind| kind.is_peer());
        let ratios = others.filter_map(|kind| Some((kind, self.against(kind)?)));
        ratios.max_by(|one, other| one.1.median().total_cmp(&other.1.median()))
    }

    fn cells(&self, kinds: &[Kind]) -> Vec<String> {
        let beats_us = |kind: Kind| kind.is_peer() && self.against(kind).is_some_and(|ratios| ratios.median() > 1.0);
        let mut cells = vec![self.name.to_owned()];
        cells.extend(kinds.iter().map(|&kind| match self.get(kind).map(|of| short(of.median() / self.divisor)) {
            Some(figure) if beats_us(kind) => format!("**{figure}**"),
            figure => figure.unwrap_or_default(),
        }));
        let times = |ratios: &Samples| format!("{:.2}", ratios.median());
        cells.push(self.against(Kind::Floor).as_ref().map(times).unwrap_or_default());
        cells.extend(self.best_other().map_or_else(Default::default, |(kind, ratios)| {
            let leader = if beats_us(kind) { kind } else { Kind::Quorate };
            [times(&ratios), format!("{}{}", leader.name(), if ratios.is_level() { "?" } else { "" })]
        }));
        cells
    }
}

/// Three digits.
fn short(figure: f64) -> String {
    match figure {
        ..10.0 => format!("{figure:.2}"),
        ..100.0 => format!("{figure:.1}"),
        _ => format!("{figure:.0}"),
    }
}

/// `None` for fewer than two cases.
fn summary_of(ratios: &[(f64, &str)]) -> Option<String> {
    let (worst, case) = ratios.iter().max_by(|one, other| one.0.total_cmp(&other.0)).filter(|_| ratios.len() > 1)?;
    let mean = (ratios.iter().map(|(ratio, _)| ratio.ln()).sum::<f64>() / ratios.len() as f64).exp();
    let slower = ratios.iter().filter(|(ratio, _)| *ratio > 1.0).count();
    Some(format!(
        "\nAgainst the better of Valkey and Redis: geometric mean {mean:.2}, slower in {slower} of {} cases, at worst {worst:.2} \
             ({case})\n",
        ratios.len()
    ))
}

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

/// A Markdown table with aligned columns: the first `names` to the left, the figures to the right.
fn table(lines: Vec<Vec<String>>, names: usize) -> String {
    let columns = lines[0].len();
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for (number, line) in lines.iter().enumerate() {
        for (column, (cell, width)) in line.iter().zip(&widths).enumerate() {
            let _ = match column < names {
                true => write!(text, "| {cell:<width$} "),
                false => write!(text, "| {cell:>width$} "),
            };
        }
        text.push_str("|\n");
        if number == 0 {
            for (column, width) in widths.iter().enumerate() {
                let end = if column < names { '-' } else { ':' };
                let _ = write!(text, "| {}{end} ", "-".repeat(width - 1));
            }
            text.push_str("|\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(kind: Kind, cpu: [f64; 2]) -> Row {
        let one = || [1.0, 1.0].into_iter().collect::<Samples>();
        Row {
            case: "get",
            kind,
            requests_per_second: [1000.0, 3000.0].into_iter().collect(),
            cpu_nanos_per_request: cpu.into_iter().collect(),
            busy: one(),
            load_busy: one(),
            instructions: None,
        }
    }

    fn report() -> Report {
        let mut figure = Figure::new("say \"hi\"".to_owned(), Unit::Millis);
        figure.push(Kind::Redis, [4.0, 8.0, 6.0].into_iter().collect());
        figure.push(Kind::Quorate, [3.0].into_iter().collect());
        let rows = vec![row(Kind::Floor, [100.0, 200.0]), row(Kind::Redis, [300.0, 600.0])];
        Report { setting: vec![("keys", "7".to_owned())], rows, figures: vec![figure], ..Report::default() }
    }

    #[test]
    fn a_table_lines_up_and_shows_ratios() {
        let text = report().text();
        assert_eq!(
            text,
            "keys: 7\n\
             \n\
             | case | server | req/s | CPU ns/req | spread | × floor | × redis | busy | load busy |\n\
             | ---- | ------ | ----: | ---------: | -----: | ------: | ------: | ---: | --------: |\n\
             | get  | floor  |    2k |        150 |    67% |         |         | 100% |      100% |\n\
             | get  | redis  |    2k |        450 |    67% |    3.00 |         | 100% |      100% |\n\
             \n\
             | figure   | unit | quorate |            redis | quorate / redis |\n\
             | -------- | ---- | ------: | ---------------: | --------------: |\n\
             | say \"hi\" | ms   |    3.00 | 6.00 (4.00–8.00) |            0.50 |\n\
             \n\
             Server CPU per request in µs, and resident bytes per element. Bold figures beat ours. A lead with ? may be chance.\n\
             \n\
             | case | floor | redis | × floor | × best other | leader |\n\
             | ---- | ----: | ----: | ------: | -----------: | -----: |\n\
             | get  |  0.15 |  0.45 |         |              |        |\n"
        );
    }

    #[test]
    fn the_summary_compares_each_case_with_the_better_peer() {
        let case = |case, cpu: [f64; 3]| {
            let kinds = [Kind::Valkey, Kind::Redis, Kind::Quorate].into_iter().zip(cpu);
            kinds.map(move |(kind, cpu)| Row { case, ..row(kind, [cpu, cpu]) })
        };
        let rows = case("get", [800.0, 900.0, 100.0]).chain(case("info", [300.0, 100.0, 200.0])).collect();
        let summary = Report { rows, ..Report::default() }.summary().unwrap();
        assert!(summary.ends_with("geometric mean 0.50, slower in 1 of 2 cases, at worst 2.00 (info)\n"), "{summary}");
    }

    #[test]
    fn the_comparison_names_the_leader_and_what_beats_us() {
        let mut bytes = Figure::new("a hash".to_owned(), Unit::Bytes);
        bytes.push(Kind::Valkey, [252.4].into_iter().collect());
        bytes.push(Kind::Quorate, [16.52].into_iter().collect());
        let cpu = [(Kind::Floor, 100.0), (Kind::Valkey, 400.0), (Kind::Redis, 250.0), (Kind::Quorate, 300.0)];
        let report = Report {
            commands: Vec::new(),
            setting: vec![
                ("valkey", "Valkey server v=9.1.2".to_owned()),
                ("quorate", "quorate 0.1.0, more".to_owned()),
            ],
            rows: cpu.map(|(kind, cpu)| row(kind, [cpu, cpu])).into(),
            figures: vec![bytes],
            skipped: vec!["kevy: not built".to_owned()],
        };
        assert_eq!(
            report.comparison(),
            [
                ["case", "floor", "valkey 9.1.2", "redis", "quorate 0.1.0", "× floor", "× best other", "leader"],
                ["get", "0.10", "0.40", "**0.25**", "0.30", "3.00", "1.20", "redis"],
                ["a hash", "", "252", "", "16.5", "", "0.07", "quorate"],
            ]
        );
        assert!(report.text().contains("\nSKIPPED kevy: not built\n"));
        assert_eq!(report.json()["skipped"], json!(["kevy: not built"]));
    }

    #[test]
    fn the_leader_wins_most_rounds_even_if_its_median_is_greater() {
        let [ours, theirs] = [[1.0, 5.0, 8.0], [2.0, 4.0, 9.0]].map(Samples::from_iter);
        let line = Compared { name: "get", of: vec![(Kind::Kevy, &theirs), (Kind::Quorate, &ours)], divisor: 1.0 };
        assert_eq!(line.cells(&[Kind::Kevy, Kind::Quorate]), ["get", "4.00", "5.00", "", "0.89", "quorate?"]);
    }

    #[test]
    fn json_holds_every_sample() {
        let json = report().json();
        assert_eq!(json["setting"]["keys"], "7");
        assert_eq!(json["throughput"][1]["cpu_nanos_per_request"], json!([300.0, 600.0]));
        assert_eq!(json["figures"][0]["server"], "redis");
        assert_eq!(json["figures"][0]["samples"], json!([4.0, 8.0, 6.0]));
    }
}
