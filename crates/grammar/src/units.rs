//! Reads durations and sizes. Each error is a text for the user.
//!
//! New options take [`duration`], which requires a unit. The other forms serve options that were released with bare numbers.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

const EXPECTED: &str = "expected a duration such as 500ms, 10s, 30m, 24h, 7d or 4w";

/// A duration above zero.
///
/// # Errors
/// It has no unit, or is none.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration = with_unit(text)?;
    if duration.is_zero() { Err("expected a duration above 0".to_owned()) } else { Ok(duration) }
}

/// A duration that may be zero. A bare number means seconds.
///
/// # Errors
/// It is no duration.
pub fn duration_or_seconds(text: &str) -> Result<Duration, String> {
    with_default_unit(text, 1000)
}

/// The time for a step of an operation. A bare number means seconds.
///
/// # Errors
/// It is not between 1 s and 1 h.
pub fn step_limit(text: &str) -> Result<Duration, String> {
    let limit = duration_or_seconds(text)?;
    let allowed = Duration::from_secs(1)..=Duration::from_secs(3600);
    if allowed.contains(&limit) { Ok(limit) } else { Err("expected a duration from 1s to 1h".to_owned()) }
}

/// The time for the answer of a node. A bare number means milliseconds.
///
/// # Errors
/// It is not between 10 ms and 10 min.
pub fn answer_limit(text: &str) -> Result<Duration, String> {
    let limit = with_default_unit(text, 1)?;
    let allowed = Duration::from_millis(10)..=Duration::from_secs(600);
    if allowed.contains(&limit) {
        Ok(limit)
    } else {
        Err("expected a duration from 10ms to 10m, such as 5s".to_owned())
    }
}

fn with_default_unit(text: &str, unit_ms: u64) -> Result<Duration, String> {
    let Ok(number) = text.trim().parse::<u64>() else { return with_unit(text) };
    number.checked_mul(unit_ms).map(Duration::from_millis).ok_or_else(|| EXPECTED.to_owned())
}

fn with_unit(text: &str) -> Result<Duration, String> {
    if text.trim().strip_suffix('M').is_some_and(|number| number.trim().parse::<f64>().is_ok()) {
        return Err("M may mean months or minutes. Write days for months, such as 30d, or min for minutes".to_owned());
    }
    let span = text.trim().to_lowercase().parse::<Span>();
    let signed = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    signed.and_then(Duration::try_from).map_err(|_| EXPECTED.to_owned())
}

/// A size in bytes, with the units of a configuration file, or KiB, MiB or GiB.
///
/// # Errors
/// It is no size.
pub fn size(text: &str) -> Result<u64, String> {
    let normalized = text.to_lowercase().replace(' ', "").replace("ib", "b");
    quorate_config::parse_memory(normalized.as_bytes())
        .ok_or_else(|| "expected a size such as 512mb or 10gb".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_means_the_same_in_every_form() {
        for parse in [duration, duration_or_seconds, step_limit, answer_limit] {
            for text in ["90s", "90000ms", "1.5m", "1m30s", "90 seconds", "90S"] {
                assert_eq!(parse(text), Ok(Duration::from_secs(90)), "{text}");
            }
            for text in ["", "s", "-1s", "1mo", "1M", "6 M", "1.5", "99999999999999999999s", "18446744073709551615"] {
                assert!(parse(text).is_err(), "{text}");
            }
        }
        for text in ["7d", "1W", "168 hours"] {
            assert_eq!(duration(text), Ok(Duration::from_secs(7 * 86400)), "{text}");
        }
    }

    #[test]
    fn a_bare_number_keeps_its_released_meaning() {
        assert_eq!(step_limit("30"), Ok(Duration::from_secs(30)));
        assert_eq!(answer_limit("30"), Ok(Duration::from_millis(30)));
        assert_eq!(duration_or_seconds("0"), Ok(Duration::ZERO));
        for refused in [duration("7"), duration("0s"), step_limit("0"), step_limit("2h"), answer_limit("5")] {
            assert!(refused.is_err(), "{refused:?}");
        }
    }
}
