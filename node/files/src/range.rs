//! HTTP's `Range` header (RFC 9110, section 14).

use std::ops::Range;

/// Most ranges of one request. SWUpdate asks for ten by default.
const RANGES_MAX: usize = 256;

/// The ranges that a header selects of a file, in its order. `None` if the header is to be ignored, and
/// empty if it cannot be satisfied or asks for too much.
#[must_use]
pub fn parse(header: &str, size: u64) -> Option<Vec<Range<u64>>> {
    let (_, list) =
        header.split_once('=').filter(|(unit, _)| unit.trim().eq_ignore_ascii_case("bytes"))?;
    let specs = list.split(',').map(str::trim).filter(|it| !it.is_empty());
    let mut ranges: Vec<_> =
        specs.map(|it| one(it, size)).collect::<Option<_>>().unwrap_or_default();
    ranges.retain(|it| !it.is_empty());
    // Overlapping ranges could multiply the file.
    if ranges.len() > RANGES_MAX
        || ranges.iter().map(|it| it.end - it.start).sum::<u64>() > 2 * size
    {
        ranges.clear();
    }
    Some(ranges)
}

fn one(spec: &str, size: u64) -> Option<Range<u64>> {
    let number = |text: &str| {
        let is_number = !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
        is_number.then(|| text.parse().unwrap_or(u64::MAX))
    };
    Some(match spec.split_once('-')? {
        ("", length) => size.saturating_sub(number(length)?)..size,
        (first, "") => number(first)?..size,
        (first, last) => number(first)?..number(last)?.saturating_add(1).min(size),
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn ranges_are_cut_to_the_file_and_nonsense_selects_nothing() {
        for (header, ranges) in [
            ("bytes=0-3", "Some([0..4])"),
            ("Bytes=90-", "Some([90..100])"),
            ("bytes=-10, 5-5,,200-", "Some([90..100, 5..6])"),
            ("bytes=-500", "Some([0..100])"),
            ("bytes=1-99999999999999999999999", "Some([1..100])"),
            ("bytes=100-", "Some([])"),
            ("bytes=5-1", "Some([])"),
            ("bytes=-0", "Some([])"),
            ("bytes=+1-2", "Some([])"),
            ("bytes=0-,0-,0-", "Some([])"),
            ("lines=1-2", "None"),
        ] {
            assert_eq!(format!("{:?}", super::parse(header, 100)), ranges, "{header}");
        }
    }
}
