//! Writes families of samples in both formats.

use std::collections::HashMap;
use std::fmt::Write as _;

use super::Format;

/// The type of a family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A value that goes up and down.
    Gauge,
    /// A value that only grows. Its name ends in `_total`.
    Counter,
    /// A counter whose name lacks `_total`, because dashboards expect it so. OpenMetrics doesn't allow that, so the type is
    /// `unknown` there.
    OddCounter,
}

pub(super) struct Encoder {
    format: Format,
    text: String,
}

/// A family of samples. Its header is written before its first sample, so an empty family leaves no trace.
pub(super) struct Family<'a> {
    encoder: &'a mut Encoder,
    name: &'a str,
    kind: Kind,
    help: &'a str,
    /// How many samples there are with the same labels.
    repeats: HashMap<String, u32>,
}

impl Encoder {
    pub(super) fn new(format: Format) -> Encoder {
        Encoder { format, text: String::with_capacity(16 * 1024) }
    }

    pub(super) fn family<'a>(&'a mut self, name: &'a str, kind: Kind, help: &'a str) -> Family<'a> {
        Family { encoder: self, name, kind, help, repeats: HashMap::new() }
    }

    pub(super) fn gauge<'a>(&'a mut self, name: &'a str, help: &'a str) -> Family<'a> {
        self.family(name, Kind::Gauge, help)
    }

    pub(super) fn finish(mut self) -> String {
        if self.format == Format::Open {
            self.text.push_str("# EOF\n");
        }
        self.text
    }
}

impl Family<'_> {
    /// Adds a sample. Prometheus refuses a page on which two samples have the same labels, as two replicas behind one
    /// address would. So each repetition gets its number as a further label.
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: f64) {
        let is_open = self.encoder.format == Format::Open;
        let text = &mut self.encoder.text;
        if self.repeats.is_empty() {
            // In OpenMetrics only the samples of a counter have the suffix, not its family.
            let family =
                if is_open && self.kind == Kind::Counter { self.name.trim_end_matches("_total") } else { self.name };
            let kind = match (self.kind, is_open) {
                (Kind::Gauge, _) => "gauge",
                (Kind::Counter, _) | (Kind::OddCounter, false) => "counter",
                (Kind::OddCounter, true) => "unknown",
            };
            // Writing to a string can't fail.
            let _ = write!(text, "# HELP {family} {}\n# TYPE {family} {kind}\n", self.help);
        }
        let mut labels = written(labels);
        let count = self.repeats.entry(labels.clone()).or_default();
        *count += 1;
        if *count > 1 {
            let comma = if labels.is_empty() { "" } else { "," };
            let _ = write!(labels, "{comma}number=\"{count}\"");
        }
        text.push_str(self.name);
        if !labels.is_empty() {
            let _ = write!(text, "{{{labels}}}");
        }
        let _ = writeln!(text, " {value}");
    }
}

/// Writes labels without the brackets.
fn written(labels: &[(&str, &str)]) -> String {
    let label = |(name, value): &(&str, &str)| {
        let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        format!("{name}=\"{}\"", escaped.replace(char::is_control, "\u{fffd}"))
    };
    Vec::from_iter(labels.iter().map(label)).join(",")
}

#[cfg(test)]
mod tests {
    use quorate_topology::Info;

    use super::*;
    use crate::metrics::{Said, page};

    #[test]
    fn two_replicas_behind_one_address_have_a_series_each() {
        let info = "role:master\r\nmaster_repl_offset:100\r\nslave0:ip=h,port=7,state=online,offset=60,lag=1\r\n\
            slave1:ip=h,port=7,state=online,offset=90,lag=0\r\nslave2:ip=h,port=8,state=online,offset=90,lag=0\r\n";
        let text = page(&Said { info: Info::of(info), ..Said::default() }, Format::Plain);
        let samples: Vec<&str> = text.lines().filter(|line| line.starts_with("quorate_replica_lag_bytes")).collect();
        assert_eq!(
            samples,
            [
                "quorate_replica_lag_bytes{ip=\"h\",port=\"7\"} 40",
                "quorate_replica_lag_bytes{ip=\"h\",port=\"7\",number=\"2\"} 10",
                "quorate_replica_lag_bytes{ip=\"h\",port=\"8\"} 10",
            ]
        );
        let mut series: Vec<&str> =
            text.lines().filter_map(|line| line.rsplit_once(' ')).map(|(name, _)| name).collect();
        series.sort_unstable();
        assert!(series.windows(2).all(|pair| pair[0] != pair[1]), "{text}");
    }
}
