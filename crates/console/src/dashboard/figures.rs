//! The figures of each node over the last minutes, hours and days.
//!
//! | range | one sample for |
//! | --- | --- |
//! | 5 minutes | 1 s |
//! | 1 hour | 10 s |
//! | 6 hours | 1 min |
//! | 24 hours | 4 min |
//! | 7 days | 30 min |
//!
//! Each range is filled on its own. So older figures are coarser, and a node takes at most 75 KB. A sample covers its whole time:
//! percentiles are those of all commands in it, and the lag is the largest one.

use std::collections::{BTreeMap, VecDeque};

use quorate_stdx::UnixMs;
use quorate_topology::{Address, Topology, Totals, Work};
use serde_json::{Value, json};

/// The figures of a sample, and their names in JSON.
const FIGURES: [&str; 7] = ["ops", "p50", "p99", "hit_rate", "cores", "memory", "lag"];

/// Figures in the order of [`FIGURES`]: commands per second, two percentiles of their latency in µs, the share of hits, used CPU
/// cores, memory in bytes, replication lag in bytes. NaN if a figure is unknown.
type Sample = [f32; FIGURES.len()];

const UNKNOWN: Sample = [f32::NAN; FIGURES.len()];

/// The number of samples for which the last one may stand.
const BRIDGED: usize = 3;

/// A range of time that the page offers.
struct RangeSpec {
    name: &'static str,
    /// The time of a sample, in milliseconds.
    period: i64,
    /// The number of samples to keep.
    samples: usize,
}

/// The shortest range comes first.
const RANGES: [RangeSpec; 5] = [
    RangeSpec { name: "5m", period: 1000, samples: 300 },
    RangeSpec { name: "1h", period: 10_000, samples: 360 },
    RangeSpec { name: "6h", period: 60_000, samples: 360 },
    RangeSpec { name: "24h", period: 240_000, samples: 360 },
    RangeSpec { name: "7d", period: 1_800_000, samples: 336 },
];

/// The figures of a node in one range.
#[derive(Debug, Default)]
struct Series {
    /// The finished samples, oldest first. The last one ends where the open sample begins.
    past: VecDeque<Sample>,
    /// The work since the open sample began.
    work: Work,
    /// The last memory and the largest lag since then.
    memory: Option<u64>,
    lag: Option<u64>,
}

impl Series {
    fn open(&self) -> Sample {
        let latencies = self.work.latencies();
        let figures = [
            self.work.ops(),
            latencies.percentile(0.5),
            latencies.percentile(0.99),
            self.work.hit_rate(),
            self.work.cores(),
            self.memory.map(|bytes| bytes as f64),
            self.lag.map(|bytes| bytes as f64),
        ];
        // A busy dashboard may get no answer within a short sample. Then the rates are as before.
        let last = self.past.back().filter(|_| self.work.period.is_zero() && self.memory.is_some());
        let mut sample = last.copied().unwrap_or(UNKNOWN);
        for (figure, known) in sample.iter_mut().zip(figures) {
            *figure = known.map_or(*figure, |known| known as f32);
        }
        sample
    }
}

#[derive(Debug, Default)]
struct Range {
    /// The number of the open sample: the Unix time of its beginning, divided by the time of a sample. 0 before the first one.
    open: i64,
    nodes: BTreeMap<Address, Series>,
    /// The finished samples of all nodes together.
    all: VecDeque<Sample>,
}

#[derive(Debug, Default)]
pub(super) struct Figures {
    /// The last totals of each node.
    totals: BTreeMap<Address, Totals>,
    /// As in [`RANGES`].
    ranges: [Range; RANGES.len()],
}

impl Figures {
    /// Takes the present figures of all nodes, once a second.
    pub(super) fn add(&mut self, now: UnixMs, topology: &Topology) {
        self.totals.retain(|address, _| topology.nodes.contains_key(address));
        for (range, spec) in self.ranges.iter_mut().zip(RANGES) {
            range.nodes.retain(|address, _| topology.nodes.contains_key(address));
            range.turn(now.0.div_euclid(spec.period), spec.samples);
        }
        for (node, facts) in topology.live().filter(|(_, facts)| facts.holds_data()) {
            let last = self.totals.insert(node.address.clone(), facts.totals);
            let work = last.map(|last| facts.totals.since(&last)).filter(|work| !work.period.is_zero());
            let lag = topology.lag(&node.address).map(|(bytes, _)| bytes);
            for range in &mut self.ranges {
                let series = range.nodes.entry(node.address.clone()).or_default();
                if let Some(work) = &work {
                    series.work.add(work);
                }
                series.memory = Some(facts.load.memory);
                series.lag = series.lag.max(lag);
            }
        }
    }

    /// The figures of one node, or of all together. None if the range is unknown.
    pub(super) fn json(&self, range: &str, node: Option<&Address>) -> Option<Value> {
        let index = RANGES.iter().position(|spec| spec.name == range)?;
        let spec = &RANGES[index];
        let range = &self.ranges[index];
        let (past, open) = match node {
            None => (Some(&range.all), together(&range.nodes)),
            Some(node) => {
                let series = range.nodes.get(node);
                (series.map(|series| &series.past), series.map_or(UNKNOWN, Series::open))
            }
        };
        // The open sample of the shortest range is too short for a rate.
        let open = (spec.period > RANGES[0].period).then_some(open);
        let samples: Vec<&Sample> = past.into_iter().flatten().chain(&open).collect();
        let end = (range.open + i64::from(open.is_some())) * spec.period;
        let mut answer = json!({ "period": spec.period, "samples": spec.samples, "end": end });
        for (index, name) in FIGURES.iter().enumerate() {
            answer[*name] = samples.iter().map(|sample| number(sample[index])).collect();
        }
        Some(answer)
    }
}

impl Range {
    /// Finishes the open sample if the time is beyond it. `most` is the number of samples to keep.
    fn turn(&mut self, now: i64, most: usize) {
        let count = match self.open {
            0 => 0,
            // The wall clock may jump back. Then the open sample goes on.
            open => usize::try_from(now.saturating_sub(open)).unwrap_or(0).min(most),
        };
        self.open = self.open.max(now);
        if count == 0 {
            return;
        }
        finish(&mut self.all, together(&self.nodes), count, most);
        for series in self.nodes.values_mut() {
            let sample = series.open();
            *series = Series { past: std::mem::take(&mut series.past), ..Series::default() };
            finish(&mut series.past, sample, count, most);
        }
    }
}

/// Adds a sample that has to stand for `count` ones. More than one means that the dashboard was late. A long pause is a gap.
fn finish(samples: &mut VecDeque<Sample>, sample: Sample, count: usize, most: usize) {
    for index in 0..count {
        samples.push_back(if index < BRIDGED { sample } else { UNKNOWN });
        if samples.len() > most {
            samples.pop_front();
        }
    }
}

/// The open sample of all nodes together: sums of commands and memory, percentiles of all commands, and otherwise the largest value.
fn together(nodes: &BTreeMap<Address, Series>) -> Sample {
    let mut work = Work::default();
    let mut sample = UNKNOWN;
    for series in nodes.values() {
        work.add(&series.work);
        let [ops, _, _, _, cores, memory, lag] = series.open();
        let [all_ops, p50, p99, hit_rate, all_cores, all_memory, all_lag] = sample;
        // `max` ignores NaN.
        let sum = |all: f32, one: f32| if all.is_nan() || one.is_nan() { all.max(one) } else { all + one };
        sample =
            [sum(all_ops, ops), p50, p99, hit_rate, all_cores.max(cores), sum(all_memory, memory), all_lag.max(lag)];
    }
    let rates = [work.latencies().percentile(0.5), work.latencies().percentile(0.99), work.hit_rate()];
    for (figure, rate) in sample[1..4].iter_mut().zip(rates) {
        *figure = rate.map_or(f32::NAN, |rate| rate as f32);
    }
    sample
}

/// A figure with three decimals; null if it is unknown.
fn number(figure: f32) -> Value {
    let figure = f64::from(figure);
    if figure.fract() == 0.0 { json!(figure as i64) } else { json!((figure * 1000.0).round() / 1000.0) }
}

#[cfg(test)]
mod tests {
    use quorate_resp::Reply;
    use quorate_stdx::Mono;
    use quorate_topology::{Facts, Node, Question, State};

    use super::*;

    const NODE: &str = "h:1";

    /// A deployment whose only server has run these numbers of fast and of slow commands.
    fn topology(second: i64, fast: i64, slow: i64) -> Topology {
        let steps = [64, fast, 1_082_130, fast + slow].map(Reply::Int).to_vec();
        let durations = vec![Reply::Bulk(b"histogram_usec".to_vec()), Reply::Array(steps)];
        let answer = |question: &Question| match question {
            Question::Info => Reply::Bulk(b"role:master\r\nused_memory:1000\r\n".to_vec()),
            Question::Durations => Reply::Array(vec![Reply::Bulk(b"get".to_vec()), Reply::Array(durations.clone())]),
            _ => Reply::Null,
        };
        let (_, mut facts) = Facts::ask(|questions| Some(questions.iter().map(answer).collect())).unwrap();
        facts.totals.at = Mono(second.unsigned_abs() * 1_000_000);
        let address = Address::parse(NODE).unwrap();
        let node = Node { address: address.clone(), state: State::Up, facts: Some(facts), is_seed: true };
        Topology { nodes: [(address, node)].into(), ..Topology::default() }
    }

    fn series(figures: &Figures, range: &str, name: &str) -> Vec<Option<f64>> {
        let one = figures.json(range, Address::parse(NODE).as_ref()).unwrap();
        let all = figures.json(range, None).unwrap();
        assert_eq!(one[name], all[name], "a single node is the whole deployment");
        one[name].as_array().unwrap().iter().map(Value::as_f64).collect()
    }

    #[test]
    fn an_hour_is_kept_in_few_samples_that_still_show_a_slow_second() {
        let mut figures = Figures::default();
        for second in 0..4000 {
            let slow = if second > 2000 { 50 } else { 0 };
            figures.add(UnixMs(1_700_000_000_000 + second * 1000), &topology(second, second * 100, slow));
        }
        let rates = series(&figures, "1h", "ops");
        assert_eq!((rates.len(), rates[100]), (361, Some(100.0)));
        let is_slow = |latency: &&Option<f64>| latency.is_some_and(|micros| micros > 500_000.0);
        assert_eq!(series(&figures, "1h", "p99").iter().filter(is_slow).count(), 1);
        assert_eq!(series(&figures, "5m", "ops").len(), 300);
        assert_eq!(series(&figures, "24h", "memory").last(), Some(&Some(1000.0)));
        assert_eq!(figures.json("1y", None), None);
    }

    #[test]
    fn a_time_without_answers_is_a_gap() {
        let mut figures = Figures::default();
        for second in 0..30 {
            let mut topology = topology(second, second * 100, 0);
            if (10..20).contains(&second) {
                for node in topology.nodes.values_mut() {
                    node.state = State::Unknown;
                }
            }
            figures.add(UnixMs(1_700_000_000_000 + second * 1000), &topology);
        }
        let memory = series(&figures, "5m", "memory");
        assert_eq!(memory.iter().filter(|memory| memory.is_none()).count(), 10);
        assert_eq!(memory.len(), 29);
    }
}
