//! The directives of latency monitoring.

use std::time::Duration;

use quorate_values::parse_double;

use crate::config::Config;
use crate::declaration::directives;
use crate::quantity::{LONG, decimal};
use crate::spec::{Flags, Form, How, Lines, Refusal, kept};

directives! {
    pub struct Latency in Config.latency;

    /// Record events that take this long, for LATENCY. 0 is off.
    ///
    /// In whole milliseconds; `None` is off.
    pub monitor_threshold: Option<Duration> = None,
        milliseconds("latency-monitor-threshold", 0, LONG);

    /// Keep a histogram of each command's latency.
    pub tracking: bool = true,
        switch("latency-tracking");

    /// The percentiles in INFO latencystats.
    ///
    /// Each from 0 to 100.
    pub percentiles: Vec<f64> = vec![50.0, 99.0, 99.9],
        special("latency-tracking-info-percentiles", get_percentiles, set_percentiles, Lines::Words)
            .is(Flags::MANY)
            .takes("numbers from 0 to 100");

    kept("hotkeys-top-k", Form::Number(decimal(0, LONG)), "0", BY_COMMAND).later();
    kept("hotkeys-sampling-percentage", Form::Number(decimal(0, 100)), "1", BY_COMMAND).later();
    kept("hotkeys-window-seconds", Form::Number(decimal(0, LONG)), "1", BY_COMMAND).later();
}

const BY_COMMAND: &str = "HOTKEYS START measures keys, as in Redis";

fn get_percentiles(config: &Config) -> Vec<u8> {
    let shown: Vec<String> = config.latency.percentiles.iter().map(f64::to_string).collect();
    shown.join(" ").into_bytes()
}

fn set_percentiles(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    config.latency.percentiles.clear();
    if arguments == [b""] {
        return Ok(());
    }
    for argument in arguments {
        let percentile = parse_double(argument).ok_or("Invalid latency-tracking-info-percentiles parameters")?;
        if !(0.0..=100.0).contains(&percentile) {
            return Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]".into());
        }
        config.latency.percentiles.push(percentile);
    }
    Ok(())
}
