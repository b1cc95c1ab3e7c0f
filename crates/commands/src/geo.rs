//! Commands on positions, which are members of sorted sets. The score is a 52-bit geohash: the bits of both coordinates
//! in turn.

pub(crate) mod earth;
mod query;
pub(crate) mod read;
pub(crate) mod search;

use quorate_values::parse_double;

use self::earth::Point;
use crate::{CommandError, Group, Outcome, Spec};

const GEO: Spec = Spec { group: Group::Geo, since: "3.2.0", ..Spec::BLANK };

/// Parses a position. It must lie within the area that cells cover.
fn place(longitude: &[u8], latitude: &[u8]) -> Outcome<Point> {
    let read = |text: &[u8]| parse_double(text).ok_or(CommandError::NotFloat);
    let point = Point { longitude: read(longitude)?, latitude: read(latitude)? };
    if point.is_on_the_map() {
        return Ok(point);
    }
    let Point { longitude, latitude } = point;
    Err(CommandError::Text(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into()))
}

/// The length of `unit` in meters.
fn meters(unit: &[u8]) -> Outcome<f64> {
    let all: [(&[u8], f64); 4] = [(b"m", 1.0), (b"km", 1000.0), (b"ft", 0.3048), (b"mi", 1609.34)];
    let named = all.into_iter().find(|(name, _)| unit.eq_ignore_ascii_case(name)).map(|(_, meters)| meters);
    named.ok_or(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI"))
}
