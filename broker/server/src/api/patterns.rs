//! Matches names against a client's regular expression, within a time limit.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use milena_core::group::compile_pattern_for;

/// The time limit is the first value, plus the second for each name. An ordinary pattern needs less than a microsecond per name.
const MATCH_TIME_MAX: [Duration; 2] = [Duration::from_millis(500), Duration::from_micros(10)];

/// Returns the names that match, or `None` if the pattern is invalid or too slow. Blocks.
pub(super) fn matching(pattern: &str, names: Vec<&ByteString>) -> Option<BTreeSet<ByteString>> {
    let expression =
        compile_pattern_for(pattern, names.iter().map(|name| name.len()).max().unwrap_or_default()).ok()?;
    let (mut deadline, mut matches) = (Instant::now() + MATCH_TIME_MAX[0], BTreeSet::new());
    for name in names {
        deadline += MATCH_TIME_MAX[1];
        if Instant::now() > deadline {
            return None;
        }
        matches.extend(expression.is_match(name).then(|| name.clone()));
    }
    Some(matches)
}
