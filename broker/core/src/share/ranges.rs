//! Helpers for maps from offset ranges to values. Adjacent ranges with equal values are merged.

use std::ops::Range;

use rangemap::RangeMap;

/// A map from offset ranges to values.
pub(super) type Ranges<T> = RangeMap<i64, T>;

/// Splits `range` into consecutive parts, each with its value if it has one.
pub(super) fn parts<T: Clone + Eq>(ranges: &Ranges<T>, range: Range<i64>) -> Vec<(Range<i64>, Option<T>)> {
    let (mut parts, mut next) = (Vec::new(), range.start);
    if range.is_empty() {
        return parts;
    }
    for (found, value) in ranges.overlapping(&range) {
        let part = found.start.max(next)..found.end.min(range.end);
        parts.push((next..part.start, None));
        next = part.end;
        parts.push((part, Some(value.clone())));
    }
    parts.push((next..range.end, None));
    parts.retain(|(part, _)| !part.is_empty());
    parts
}

/// Removes the offsets below `start`.
pub(super) fn remove_below<T: Clone + Eq>(ranges: &mut Ranges<T>, start: i64) {
    if start > 0 {
        ranges.remove(0..start);
    }
}

/// Converts the inclusive bounds used in messages to a half-open range. Negative offsets are excluded.
pub(super) fn inclusive(first: i64, last: i64) -> Range<i64> {
    first.max(0)..last.saturating_add(1)
}
