//! Geohashes as Redis computes them: positions as 52-bit numbers whose order keeps near positions
//! together.
//!
//! A hash halves the ranges of longitude and latitude in turn, one bit each, so every even number
//! of leading bits names a cell of a grid. Latitudes end at the limits of Web Mercator, and the
//! earth is a sphere. Formulas run in Redis's order: results are equal to the last bit if the C
//! library's functions are.

use std::f64::consts::PI;

/// Largest longitude that can be hashed, in degrees.
const LONGITUDE_MAX: f64 = 180.0;
/// Largest latitude that can be hashed, in degrees.
const LATITUDE_MAX: f64 = 85.05112878;
/// Halvings of each range in a full hash.
pub(crate) const STEPS_MAX: u8 = 26;
/// Radius of the earth in metres, as Redis has it.
const EARTH_RADIUS: f64 = 6372797.560856;
/// Half of the equator's length in metres in Web Mercator.
const MERCATOR_MAX: f64 = 20037726.37;
/// Largest latitude of standard geohash strings.
const STANDARD_LATITUDE_MAX: f64 = 90.0;
/// Bits of a hash that hold the longitude, and those that hold the latitude.
const LONGITUDE_BITS: u64 = 0xAAAA_AAAA_AAAA_AAAA;
const LATITUDE_BITS: u64 = 0x5555_5555_5555_5555;
/// Characters of a standard geohash string.
const TEXT_DIGITS: usize = 11;

/// A position in degrees, positive to the east and to the north.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct GeoPoint {
    pub longitude: f64,
    pub latitude: f64,
}

/// A grid cell: the leading `2 * step` bits of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GeoCell {
    bits: u64,
    step: u8,
}

/// The ranges that a cell covers, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
struct GeoArea {
    longitude: (f64, f64),
    latitude: (f64, f64),
}

/// A search area around a point, in metres.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum GeoRegion {
    Circle {
        radius: f64,
    },
    Box {
        /// Length from west to east.
        width: f64,
        /// Length from south to north.
        height: f64,
    },
}

fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

fn degrees(radians: f64) -> f64 {
    radians / (PI / 180.0)
}

/// Distance along a meridian in metres.
fn latitude_distance(from: f64, to: f64) -> f64 {
    EARTH_RADIUS * (radians(to) - radians(from)).abs()
}

/// Great-circle distance in metres (haversine).
pub(crate) fn distance(from: GeoPoint, to: GeoPoint) -> f64 {
    let v = ((radians(to.longitude) - radians(from.longitude)) / 2.0).sin();
    let from_latitude = radians(from.latitude);
    let to_latitude = radians(to.latitude);
    let u = ((to_latitude - from_latitude) / 2.0).sin();
    let a = u * u + from_latitude.cos() * to_latitude.cos() * v * v;
    2.0 * EARTH_RADIUS * a.sqrt().asin()
}

/// Spreads the bits of a number to the even bit positions.
fn interleave(number: u32) -> u64 {
    let mut bits = u64::from(number);
    for (shift, mask) in [
        (16, 0x0000_FFFF_0000_FFFF),
        (8, 0x00FF_00FF_00FF_00FF),
        (4, 0x0F0F_0F0F_0F0F_0F0F),
        (2, 0x3333_3333_3333_3333),
        (1, LATITUDE_BITS),
    ] {
        bits = (bits | bits << shift) & mask;
    }
    bits
}

/// Collects the bits at even positions: the reverse of [`interleave`].
fn deinterleave(bits: u64) -> u32 {
    let mut bits = bits & LATITUDE_BITS;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0F0F_0F0F_0F0F_0F0F),
        (4, 0x00FF_00FF_00FF_00FF),
        (8, 0x0000_FFFF_0000_FFFF),
        (16, 0x0000_0000_FFFF_FFFF),
    ] {
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}

fn cell_of(point: GeoPoint, latitude_max: f64, step: u8) -> GeoCell {
    let scale = (1u64 << step) as f64;
    let offset = |value: f64, max: f64| ((value + max) / (2.0 * max) * scale) as u32;
    let latitude = offset(point.latitude, latitude_max);
    let longitude = offset(point.longitude, LONGITUDE_MAX);
    GeoCell {
        bits: interleave(latitude) | interleave(longitude) << 1,
        step,
    }
}

/// Whether a position lies within the ranges that can be hashed.
pub(crate) fn is_valid(point: GeoPoint) -> bool {
    point.longitude.abs() <= LONGITUDE_MAX && point.latitude.abs() <= LATITUDE_MAX
}

/// The full 52-bit hash of a valid position.
pub(crate) fn hash(point: GeoPoint) -> u64 {
    cell_of(point, LATITUDE_MAX, STEPS_MAX).bits
}

/// The centre of the cell that a full hash names.
pub(crate) fn cell_center(hash: u64) -> GeoPoint {
    let area = GeoCell {
        bits: hash,
        step: STEPS_MAX,
    }
    .area();
    let middle = |(min, max): (f64, f64), limit: f64| ((min + max) / 2.0).clamp(-limit, limit);
    GeoPoint {
        longitude: middle(area.longitude, LONGITUDE_MAX),
        latitude: middle(area.latitude, LATITUDE_MAX),
    }
}

/// The standard 11-character geohash string. The last character is always `0`, as in Redis: 52 bits
/// end before it.
pub(crate) fn geohash_text(point: GeoPoint) -> [u8; TEXT_DIGITS] {
    const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let bits = cell_of(point, STANDARD_LATITUDE_MAX, STEPS_MAX).bits;
    let mut text = [b'0'; TEXT_DIGITS];
    for (at, digit) in text.iter_mut().take(TEXT_DIGITS - 1).enumerate() {
        *digit = ALPHABET[(bits >> (2 * usize::from(STEPS_MAX) - (at + 1) * 5)) as usize & 0x1F];
    }
    text
}

impl GeoCell {
    fn area(self) -> GeoArea {
        let scale = (1u64 << self.step) as f64;
        let side = |number: u32, max: f64| {
            let end = |number: f64| -max + number / scale * (2.0 * max);
            (
                end(f64::from(number)),
                end(f64::from(number.wrapping_add(1))),
            )
        };
        GeoArea {
            longitude: side(deinterleave(self.bits >> 1), LONGITUDE_MAX),
            latitude: side(deinterleave(self.bits), LATITUDE_MAX),
        }
    }

    /// The adjacent cell `east` columns and `north` rows away (each -1, 0 or 1). The grid wraps
    /// around at its edges.
    fn neighbour(self, east: i8, north: i8) -> Self {
        let unused = 64 - 2 * u32::from(self.step);
        // Setting the other direction's bits lets a carry pass over them.
        let moved = |bits: u64, own: u64, other: u64, by: i8| match by {
            0 => bits & own,
            1.. => (bits & own).wrapping_add((other >> unused) + 1) & (own >> unused),
            _ => {
                (bits & own | other >> unused).wrapping_sub((other >> unused) + 1) & (own >> unused)
            }
        };
        let longitude = moved(self.bits, LONGITUDE_BITS, LATITUDE_BITS, east);
        let latitude = moved(self.bits, LATITUDE_BITS, LONGITUDE_BITS, north);
        Self {
            bits: longitude | latitude,
            step: self.step,
        }
    }

    /// The range of full hashes in this cell: first hash, and the first hash beyond it.
    pub(crate) fn hashes(self) -> (u64, u64) {
        let shift = 2 * (STEPS_MAX - self.step);
        (self.bits << shift, (self.bits + 1) << shift)
    }
}

/// The grid depth at which nine cells cover a radius in metres, or nearly so.
fn precision_for(radius: f64, latitude: f64) -> u8 {
    if radius == 0.0 {
        return STEPS_MAX;
    }
    let mut radius = radius;
    let mut step = 1i32;
    while radius < MERCATOR_MAX {
        radius *= 2.0;
        step += 1;
    }
    // Cells are narrower towards the poles.
    step -= 2 + i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    step.clamp(1, i32::from(STEPS_MAX)) as u8
}

impl GeoRegion {
    /// Bounding box of the region around a point: west, south, east and north limit in degrees.
    fn bounds(self, center: GeoPoint) -> (f64, f64, f64, f64) {
        let (half_width, half_height) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
        };
        let latitude_delta = degrees(half_height / EARTH_RADIUS);
        // The side nearer to a pole spans more degrees.
        let far = if center.latitude < 0.0 {
            -latitude_delta
        } else {
            latitude_delta
        };
        let longitude_delta =
            degrees(half_width / EARTH_RADIUS / radians(center.latitude + far).cos());
        (
            center.longitude - longitude_delta,
            center.latitude - latitude_delta,
            center.longitude + longitude_delta,
            center.latitude + latitude_delta,
        )
    }

    /// Distance from the centre to the farthest point, in metres.
    fn max_distance(self) -> f64 {
        match self {
            Self::Circle { radius } => radius,
            Self::Box { width, height } => {
                let half_width = width / 2.0;
                let half_height = height / 2.0;
                (half_width * half_width + half_height * half_height).sqrt()
            }
        }
    }

    /// The distance from the centre in metres; `None` if the place lies outside the region.
    pub(crate) fn distance_inside(self, center: GeoPoint, place: GeoPoint) -> Option<f64> {
        match self {
            Self::Circle { radius } => {
                Some(distance(center, place)).filter(|distance| *distance <= radius)
            }
            Self::Box { width, height } => {
                if latitude_distance(place.latitude, center.latitude) > height / 2.0 {
                    return None;
                }
                let below = GeoPoint {
                    longitude: center.longitude,
                    latitude: place.latitude,
                };
                if distance(place, below) > width / 2.0 {
                    return None;
                }
                Some(distance(center, place))
            }
        }
    }

    /// The cells that cover the region around a point, in the order in which Redis searches them:
    /// the centre cell first.
    pub(crate) fn cells(self, center: GeoPoint) -> Vec<GeoCell> {
        let (west, south, east, north) = self.bounds(center);
        let mut step = precision_for(self.max_distance(), center.latitude);
        let mut cell = cell_of(center, LATITUDE_MAX, step);

        // Only the cell and its eight neighbours are searched, so they must be larger if the region
        // reaches beyond them.
        let is_short = cell.neighbour(0, 1).area().latitude.1 < north
            || cell.neighbour(0, -1).area().latitude.0 > south
            || cell.neighbour(1, 0).area().longitude.1 < east
            || cell.neighbour(-1, 0).area().longitude.0 > west;
        if step > 1 && is_short {
            step -= 1;
            cell = cell_of(center, LATITUDE_MAX, step);
        }

        let area = cell.area();
        let leaves_out = |to_east: i8, to_north: i8| {
            step >= 2
                && (area.latitude.0 < south && to_north < 0
                    || area.latitude.1 > north && to_north > 0
                    || area.longitude.0 < west && to_east < 0
                    || area.longitude.1 > east && to_east > 0)
        };
        let around = [
            (0, 1),
            (0, -1),
            (1, 0),
            (-1, 0),
            (1, 1),
            (-1, 1),
            (1, -1),
            (-1, -1),
        ];

        let mut cells = vec![cell];
        for (to_east, to_north) in around {
            let other = cell.neighbour(to_east, to_north);
            // At low depths, neighbours are often the same cell. Like Redis, this does not compare
            // with the centre cell.
            let is_repeated = cells.len() > 1 && cells.last() == Some(&other);
            if !leaves_out(to_east, to_north) && !is_repeated {
                cells.push(other);
            }
        }
        cells
    }
}

#[cfg(test)]
mod tests {
    use super::{
        GeoCell, GeoPoint, GeoRegion, LATITUDE_MAX, cell_center, cell_of, deinterleave, distance,
        geohash_text, hash, interleave, is_valid,
    };
    use larder_base::rng::Rng;

    fn point(longitude: f64, latitude: f64) -> GeoPoint {
        GeoPoint {
            longitude,
            latitude,
        }
    }

    fn random_point(rng: &mut Rng, latitude_max: f64) -> GeoPoint {
        let unit = |rng: &mut Rng| rng.below(1 << 52) as f64 / (1u64 << 51) as f64 - 1.0;
        point(unit(rng) * 180.0, unit(rng) * latitude_max)
    }

    /// Reference values from redis-server 7.0.
    #[test]
    fn known_hashes() {
        let palermo = point(13.361389, 38.115556);
        let catania = point(15.087269, 37.502669);
        assert_eq!(hash(palermo), 3479099956230698);
        assert_eq!(hash(catania), 3479447370796909);
        assert_eq!(&geohash_text(cell_center(hash(palermo))), b"sqc8b49rny0");
        assert_eq!(&geohash_text(cell_center(hash(catania))), b"sqdtr74hyu0");
        assert_eq!(
            &geohash_text(cell_center(hash(point(-5.6, 42.6)))),
            b"ezs42e44yx0"
        );
        let found = distance(cell_center(hash(palermo)), cell_center(hash(catania)));
        assert_eq!(format!("{found:.4}"), "166274.1516");
        assert_eq!(
            format!("{:.17}", cell_center(hash(palermo)).longitude),
            "13.36138933897018433"
        );
    }

    #[test]
    fn interleaving_is_reversible() {
        let mut rng = Rng::seeded(1);
        for _ in 0..1000 {
            let number = rng.next_u64() as u32;
            assert_eq!(deinterleave(interleave(number)), number);
            assert_eq!(deinterleave(interleave(number) << 1), 0);
        }
    }

    #[test]
    fn the_cell_centre_is_near_the_hashed_position() {
        let mut rng = Rng::seeded(2);
        for _ in 0..2000 {
            let point = random_point(&mut rng, LATITUDE_MAX);
            assert!(is_valid(point));
            assert!(distance(point, cell_center(hash(point))) < 0.6, "{point:?}");
            let (first, behind) = cell_of(point, LATITUDE_MAX, 9).hashes();
            assert!((first..behind).contains(&hash(point)));
        }
        assert!(!is_valid(point(180.1, 0.0)) && !is_valid(point(0.0, -85.06)));
    }

    #[test]
    fn opposite_steps_return_to_the_same_cell() {
        let mut rng = Rng::seeded(3);
        for step in 1..=26 {
            let cell = cell_of(random_point(&mut rng, LATITUDE_MAX), LATITUDE_MAX, step);
            for (east, north) in [(1, 0), (0, 1), (1, 1), (-1, 1)] {
                assert_eq!(cell.neighbour(east, north).neighbour(-east, -north), cell);
            }
        }
        // West of the westernmost cell lies the easternmost one.
        assert_eq!(
            GeoCell { bits: 0, step: 1 }.neighbour(-1, 0),
            GeoCell { bits: 2, step: 1 }
        );
    }

    #[test]
    fn cells_cover_every_position_in_the_region() {
        let mut rng = Rng::seeded(4);
        for _ in 0..3000 {
            let center = random_point(&mut rng, 70.0);
            let reach = 10f64.powf(rng.below(55) as f64 / 10.0 + 0.5);
            let region = if rng.below(2) == 0 {
                GeoRegion::Circle { radius: reach }
            } else {
                GeoRegion::Box {
                    width: reach,
                    height: reach * 1.5,
                }
            };
            let turn = rng.below(360) as f64;
            let far = rng.below(1000) as f64 / 1000.0 * reach / 111_000.0;
            let place = point(
                center.longitude + far * turn.to_radians().cos(),
                center.latitude + far * turn.to_radians().sin(),
            );
            if !is_valid(place) || region.distance_inside(center, place).is_none() {
                continue;
            }
            let cells = region.cells(center);
            let covers = |cell: &GeoCell| {
                let (first, behind) = cell.hashes();
                (first..behind).contains(&hash(place))
            };
            assert!(
                cells.iter().any(covers),
                "{region:?} around {center:?} misses {place:?}"
            );
        }
    }
}
