//! Geospatial indexes: sorted sets whose scores are 52-bit geohashes.
//!
//! - [`add`] (GEOADD)
//! - [`read`]: GEODIST, GEOHASH, GEOPOS
//! - [`search`]: GEOSEARCH, GEOSEARCHSTORE and the GEORADIUS family
//! - [`geohash`]: the arithmetic
//!
//! Lengths are in metres, except in requests and replies.

use crate::core::spec::arg::Arg;
use crate::data::geo::geohash::GeoPoint;
use crate::data::parse::parse_choice;
use crate::data::zset::parse_number;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

pub(crate) mod add;
pub(crate) mod geohash;
pub(crate) mod read;
pub(crate) mod search;

const UNIT: Arg = Arg::one_of("unit", UNITS);
const UNITS: &[Arg] = &[
    Arg::flag("m", "M"),
    Arg::flag("km", "KM"),
    Arg::flag("ft", "FT"),
    Arg::flag("mi", "MI"),
];

/// Parses a unit and returns its length in metres.
///
/// # Errors
/// The unit is unknown.
fn parse_unit(text: &[u8]) -> Result<f64, Error> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    parse_choice(text, &units).ok_or(Error::Fixed(
        "ERR unsupported unit provided. please use M, KM, FT, MI",
    ))
}

/// Parses the coordinates of a point.
///
/// # Errors
/// They are not numbers, or lie outside the area that geohashes cover.
fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<GeoPoint, Error> {
    let degrees = |text| parse_number(text).ok_or(Error::NotAFloat);
    let point = GeoPoint {
        longitude: degrees(longitude)?,
        latitude: degrees(latitude)?,
    };
    if geohash::is_valid(point) {
        return Ok(point);
    }
    Err(Error::err(format_args!(
        "invalid longitude,latitude pair {:.6},{:.6}",
        point.longitude, point.latitude
    )))
}

/// Returns the geohash of a score. As in Redis, a score that is not a geohash counts as one,
/// negative numbers by their bits.
fn hash_of(score: f64) -> u64 {
    if score < 0.0 {
        (score as i64).cast_unsigned()
    } else {
        score as u64
    }
}

/// Returns the coordinates that a score represents.
fn point_of(score: f64) -> GeoPoint {
    geohash::cell_center(hash_of(score))
}

/// Writes the coordinates as two numbers.
fn write_point(reply: &mut Reply, point: GeoPoint) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        reply.double_text(degrees_text(degrees).as_bytes());
    }
}

/// Writes a length with four decimals, as a bulk string in both protocols.
fn write_length(reply: &mut Reply, length: f64) {
    reply.bulk_display(format_args!("{length:.4}"));
}

/// The text of `{degrees:.17}` without final zeros. For so many digits that format needs big
/// numbers, but degrees fit into 128 bits.
fn degrees_text(degrees: f64) -> String {
    const SCALE: u128 = 10_u128.pow(17);
    /// Binary places that hold the center of any cell exactly.
    const PLACES: u32 = 70;

    let fraction = (degrees.abs().fract() * (1_u128 << PLACES) as f64) as u128 * SCALE;
    let decimals = fraction >> PLACES;
    let rest = fraction % (1 << PLACES);
    // A half rounds to the even digit. No double below 1 is near enough to it to round up to 1.
    let decimals = decimals as u64 + u64::from(rest + decimals % 2 > 1 << (PLACES - 1));

    let sign = if degrees < 0.0 { "-" } else { "" };
    let mut text = format!("{sign}{}.{decimals:017}", degrees.abs() as u64);
    text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
    text
}

#[cfg(test)]
mod tests {
    use super::degrees_text;
    use larder_base::rng::Rng;

    #[test]
    fn degrees_have_the_digits_of_the_exact_format() {
        let mut rng = Rng::seeded(1);
        for _ in 0..10_000 {
            // Few bits make ties and short texts.
            let share = (rng.next_u64() >> (38 + rng.below(26))) as f64 / f64::from(1 << 26);
            for degrees in [share, 360.0 * share - 180.0, 170.102 * share - 85.051] {
                let exact = format!("{degrees:.17}");
                assert_eq!(
                    degrees_text(degrees),
                    exact.trim_end_matches('0').trim_end_matches('.')
                );
            }
        }
    }
}
