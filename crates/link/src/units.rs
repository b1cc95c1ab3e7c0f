//! Reads and writes times, sizes and addresses as people do.

use jiff::tz::TimeZone;
use jiff::{Timestamp, civil};
use quorate_stdx::UnixMs;
use quorate_topology::Address;

/// A spool needs room for several of its files.
pub(crate) fn spool_size(text: &str) -> Result<u64, String> {
    let size = quorate_grammar::size(text)?;
    if size >= 1 << 20 { Ok(size) } else { Err("expected a size of at least 1mb, such as 10gb".to_owned()) }
}

/// The size of a Unix time tells its unit. Both ranges are the years 2001 to 5138.
const UNIX_SECONDS: std::ops::Range<f64> = 1e9..1e11;
const UNIX_MILLISECONDS: std::ops::Range<f64> = 1e12..1e14;

/// A time without an offset is local.
pub(crate) fn time(text: &str) -> Result<UnixMs, String> {
    let text = text.trim().to_uppercase().replace(" UTC", "Z");
    let milliseconds = match text.trim_start_matches('@').parse::<f64>() {
        Ok(seconds) if UNIX_SECONDS.contains(&seconds) => Some((seconds * 1000.0).round() as i64),
        Ok(milliseconds) if UNIX_MILLISECONDS.contains(&milliseconds) => Some(milliseconds as i64),
        _ => match (text.parse::<Timestamp>(), text.parse::<civil::DateTime>()) {
            (Ok(time), _) => Some(time.as_millisecond()),
            (_, Ok(local)) => {
                let time = TimeZone::system().to_ambiguous_timestamp(local).unambiguous();
                let why = "the local clock has skipped or repeated this time. Add its offset, such as +01:00";
                Some(time.map_err(|_| why)?.as_millisecond())
            }
            _ => None,
        },
    };
    milliseconds
        .map(UnixMs)
        .ok_or_else(|| "expected a time such as 2026-12-30T14:05:00Z, or seconds since 1970".to_owned())
}

pub(crate) fn address(text: &str) -> Result<Address, String> {
    let address = Address::parse(text).filter(|address| !address.host.contains(['/', '@']));
    address.ok_or_else(|| {
        "expected HOST:PORT, such as west:7400, or the directory of a link, from quorate init --standby-of or a migration".to_owned()
    })
}

/// In the form that [`time`] reads.
pub(crate) fn shown_time(time: UnixMs) -> String {
    Timestamp::from_millisecond(time.0).map_or_else(|_| time.0.to_string(), |time| format!("{time:.3}"))
}

pub(crate) fn shown_size(bytes: u64) -> String {
    let (unit, name) = if bytes >= 1 << 30 {
        (1 << 30, "GiB")
    } else if bytes >= 1 << 20 {
        (1 << 20, "MiB")
    } else {
        (1 << 10, "KiB")
    };
    format!("{:.1} {name}", bytes as f64 / unit as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_people_write_them() {
        let noon = UnixMs(1_798_632_000_250);
        let forms = ["2026-12-30 13:00:00.25+01:00", "2026-12-30 12:00:00.250 utc", "1798632000.25", "1798632000250"];
        for text in forms.into_iter().chain([&*shown_time(noon)]) {
            assert_eq!(time(text), Ok(noon), "{text}");
        }
        assert!(["", "noon", "NaN", "12"].into_iter().all(|text| time(text).is_err()));
        assert!(["2gb", "2 GiB"].into_iter().all(|text| spool_size(text) == Ok(2 << 30)) && spool_size("5").is_err());
    }
}
