//! Helpers for responses as text: masking the parts that may differ, and locating a difference.

/// Fields whose text is specific to each broker. Only their presence is compared.
const FREE_TEXT_FIELDS: &[&str] = &["error_message: Some(", "documentation: Some("];
/// Bytes of context to print before and after the first difference, and bytes that identify the kind of difference.
const CONTEXT_BYTES: (usize, usize, usize) = (400, 200, 24);

/// Returns `text` with error messages and broker timestamps masked.
pub(crate) fn masked(text: &str) -> String {
    let mut masked = text.to_owned();
    for field in FREE_TEXT_FIELDS {
        masked = mask_strings(&masked, field);
    }
    mask_clock(&masked)
}

fn mask_strings(text: &str, field: &str) -> String {
    let mut pieces = text.split(field);
    let mut masked = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        masked.push_str(field);
        masked.push_str("..");
        masked.push_str(&piece[quoted_len(piece)..]);
    }
    masked
}

/// Returns the length of the quoted string at the start of `text`.
fn quoted_len(text: &str) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            '"' if !escaped => return at + 1,
            '\\' => escaped = !escaped,
            _ => escaped = false,
        }
    }
    text.len()
}

/// Masks timestamps from a broker's clock, which are later than all timestamps in requests.
fn mask_clock(text: &str) -> String {
    let mut masked = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let end = rest[start..].find(|c: char| !c.is_ascii_digit()).map_or(rest.len(), |end| start + end);
        let number = &rest[start..end];
        masked.push_str(&rest[..start]);
        let is_clock =
            number.len() == 13 && number.parse().is_ok_and(|ms: i64| ms >= *crate::START_MS + crate::HOUR_MS);
        masked.push_str(if is_clock { "<now>" } else { number });
        rest = &rest[end..];
    }
    masked.push_str(rest);
    masked
}

/// Returns a key for the kind of the first difference between two texts, and both texts around that difference.
pub(crate) fn difference(theirs: &str, ours: &str) -> (String, String) {
    let same = theirs.bytes().zip(ours.bytes()).take_while(|(a, b)| a == b).count();
    let part = |text: &str, before: usize, after: usize| {
        let (from, to) = (same.saturating_sub(before), (same + after).min(text.len()));
        String::from_utf8_lossy(&text.as_bytes()[from.min(to)..to]).into_owned()
    };
    let kind = part(theirs, CONTEXT_BYTES.2, CONTEXT_BYTES.2) + &part(ours, 0, CONTEXT_BYTES.2);
    let (theirs, ours) =
        (part(theirs, CONTEXT_BYTES.0, CONTEXT_BYTES.1), part(ours, CONTEXT_BYTES.0, CONTEXT_BYTES.1));
    (kind, format!("  Apache Kafka: ..{theirs}\n  Milena:       ..{ours}"))
}
