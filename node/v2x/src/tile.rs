//! Geohashes and quadkeys in topics, with one character in each level.

use std::f64::consts::PI;
use std::fmt;
use std::str::FromStr;

use verge_model::LatLon;

const GEOHASH_DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// Most levels that count.
pub const GEOHASH_LEVELS_MAX: usize = 12;
const QUADKEY_LEVELS_MAX: usize = 23;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scheme {
    Geohash,
    Quadkey,
}

/// Which levels of a topic name a tile, as in `geohash:3-9` or `quadkey:6-`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tile {
    scheme: Scheme,
    /// Counted from 1.
    first: usize,
    last: Option<usize>,
}

/// A text is no [`Tile`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "write geohash:FIRST-LAST or quadkey:FIRST-LAST, with levels counted from 1; LAST may be left out"
)]
pub struct TileError;

impl FromStr for Tile {
    type Err = TileError;

    fn from_str(text: &str) -> Result<Self, TileError> {
        let (scheme, levels) = text.split_once(':').ok_or(TileError)?;
        let scheme = match scheme.trim().to_ascii_lowercase().as_str() {
            "geohash" => Scheme::Geohash,
            "quadkey" => Scheme::Quadkey,
            _ => return Err(TileError),
        };
        let (first, last) = levels.split_once(['-', '–']).ok_or(TileError)?;
        let level = |it: &str| it.trim().parse().map_err(|_| TileError);
        let first = level(first)?;
        let last = Some(last).filter(|it| !it.trim().is_empty()).map(level).transpose()?;
        let is_valid = first > 0 && last.is_none_or(|it| first <= it);
        is_valid.then_some(Self { scheme, first, last }).ok_or(TileError)
    }
}

impl fmt::Display for Tile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.scheme == Scheme::Geohash { "geohash" } else { "quadkey" };
        write!(f, "{scheme}:{}-", self.first)?;
        self.last.map_or(Ok(()), |last| write!(f, "{last}"))
    }
}

impl Tile {
    /// Whether a topic's level, counted from 1, is one of the tile's.
    #[must_use]
    pub fn has_level(&self, level: usize) -> bool {
        (self.first..=self.last.unwrap_or(usize::MAX)).contains(&level)
    }

    /// The centre of a topic's tile. `None` if it has none of the levels, or one is no valid character.
    #[must_use]
    pub fn centre(&self, topic: &str) -> Option<LatLon> {
        let (digits, width, levels_max) = match self.scheme {
            Scheme::Geohash => (&GEOHASH_DIGITS[..], 5, GEOHASH_LEVELS_MAX),
            Scheme::Quadkey => (&GEOHASH_DIGITS[..4], 2, QUADKEY_LEVELS_MAX),
        };
        let levels = topic.split('/').take(self.last.unwrap_or(usize::MAX)).skip(self.first - 1);
        // Both schemes halve two axes in turn. Each centre is a fraction of its axis.
        let (mut centres, mut bits) = ([0.5_f64; 2], 0_i32);
        for level in levels.take(levels_max) {
            let digit =
                digits.iter().position(|it| level.as_bytes().eq_ignore_ascii_case(&[*it]))?;
            for place in (0..width).rev() {
                let step = 0.25 / 2_f64.powi(bits / 2);
                centres[(bits % 2) as usize] += if digit >> place & 1 == 1 { step } else { -step };
                bits += 1;
            }
        }
        let (lat, east) = match (self.scheme, centres) {
            (Scheme::Geohash, [east, north]) => (north * 180.0 - 90.0, east),
            (Scheme::Quadkey, [south, east]) => {
                ((PI * (1.0 - 2.0 * south)).sinh().atan().to_degrees(), east)
            }
        };
        (bits > 0).then_some(LatLon { lat, lon: east * 360.0 - 180.0 })
    }
}

/// The characters of a position's geohash.
pub fn geohash(at: LatLon) -> impl Iterator<Item = char> {
    const AXIS_BITS: usize = GEOHASH_LEVELS_MAX * 5 / 2;
    let cell = |fraction: f64| {
        ((fraction * f64::from(1_u32 << AXIS_BITS)) as u32).min((1 << AXIS_BITS) - 1)
    };
    let axes = [cell((at.lon + 180.0) / 360.0), cell((at.lat + 90.0) / 180.0)];
    let bit = move |place: usize| (axes[place % 2] >> (AXIS_BITS - 1 - place / 2) & 1) as usize;
    (0..GEOHASH_LEVELS_MAX).map(move |level| {
        let digit = (level * 5..level * 5 + 5).fold(0, |all, place| all << 1 | bit(place));
        char::from(GEOHASH_DIGITS[digit])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn centre(tile: &str, topic: &str) -> Option<String> {
        let at = tile.parse::<Tile>().unwrap().centre(topic)?;
        Some(format!("{:.4},{:.4}", at.lat, at.lon))
    }

    #[test]
    fn a_tile_has_the_centre_that_its_standard_gives() {
        assert_eq!(centre("geohash:2-6", "a/e/z/s/4/2/31").unwrap(), "42.6050,-5.6030");
        assert_eq!(centre("quadkey:2-", "a/2/1/3").unwrap(), "-55.7766,-22.5000");
        for topic in ["a", "a/e/zs", "a/e//s", "a/a"] {
            assert_eq!(centre("geohash:2-", topic), None);
        }
        assert_eq!(
            String::from_iter(geohash(LatLon { lat: 57.649_11, lon: 10.407_44 }).take(11)),
            "u4pruydqqvj"
        );
    }

    #[test]
    fn levels_are_counted_from_one_and_in_order() {
        for text in ["geohash", "geohash:3", "geohash:0-4", "quadkey:5-4", "h3:1-2"] {
            assert_eq!(text.parse::<Tile>(), Err(TileError));
        }
    }
}
