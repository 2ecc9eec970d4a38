//! A condition on one field of a JSON value, such as `customer.country=DE` or `cents>=1000`.
//!
//! Dots separate the names of a path. In an array, a number selects one element; otherwise any element may match. A path without
//! a comparison matches if the field exists. A value that lacks the field, or is not JSON, never matches.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::failure::Failure;

/// An operator comes before the operators that are a prefix of it.
const OPERATORS: [&str; 8] = ["==", "!=", "<=", ">=", "=", "<", ">", "~"];
const OPERATOR_LETTERS: [char; 5] = ['=', '!', '<', '>', '~'];
const CONJUNCTIONS: [&str; 4] = ["&&", "||", " and ", " or "];
const DEPTH_MAX: usize = 24;

#[derive(Debug)]
pub(super) struct Condition {
    path: String,
    /// One of [`OPERATORS`], or empty to test that the field exists.
    operator: &'static str,
    operand: String,
}

impl Condition {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let (path, rest) = text.split_at(text.find(OPERATOR_LETTERS).unwrap_or(text.len()));
        let path = path.trim().trim_start_matches("$.").trim_start_matches('.');
        let operator = OPERATORS.into_iter().find(|operator| rest.starts_with(*operator)).unwrap_or_default();
        if path.is_empty() || operator.is_empty() != rest.is_empty() {
            return Err(Failure::bad_request(format!(
                "{text} is not a valid field filter: use a path, one of = != < <= > >= ~, and a value, as in customer.country=DE."
            )));
        }
        let operand = parse_operand(rest[operator.len()..].trim()).ok_or_else(|| {
            Failure::bad_request(format!(
                "{text} is not a valid field filter: use one comparison with = != < <= > >= or ~, and put the value in double quotes."
            ))
        })?;
        Ok(Self { path: with_dotted_indexes(path), operator, operand })
    }

    pub(super) fn matches(&self, json: &str) -> bool {
        self.matches_at(json.trim(), &self.path, 0)
    }

    fn matches_at(&self, json: &str, path: &str, depth: usize) -> bool {
        if depth > DEPTH_MAX {
            return false;
        }
        if path.is_empty() && (self.operator.is_empty() || !json.starts_with('[')) {
            return self.compare(json);
        }
        let descend = |value: &RawValue, rest: &str| self.matches_at(value.get(), rest, depth + 1);
        if let Ok(elements) = serde_json::from_str::<Vec<&RawValue>>(json) {
            let (first, rest) = path.split_once('.').unwrap_or((path, ""));
            return match first.parse::<usize>() {
                Ok(index) => elements.get(index).is_some_and(|&element| descend(element, rest)),
                Err(_) => elements.into_iter().any(|element| descend(element, path)),
            };
        }
        let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json) else { return false };
        // Names are compared with the start of the path, because a name can contain dots.
        members.into_iter().any(|(name, member)| match path.strip_prefix(name.as_str()) {
            Some("") => descend(member, ""),
            Some(rest) => rest.strip_prefix('.').is_some_and(|rest| descend(member, rest)),
            None => false,
        })
    }

    fn compare(&self, json: &str) -> bool {
        let (found, is_string) = (unquoted(json), json.starts_with('"'));
        // Strings are also ordered as numbers, because Protobuf's JSON form has 64-bit integers in quotes.
        let order =
            numeric_order(&found, &self.operand).or_else(|| is_string.then(|| found.cmp(&self.operand)));
        let is_equal = found == self.operand || !is_string && order == Some(Ordering::Equal);
        match self.operator {
            "=" | "==" => is_equal,
            "!=" => !is_equal,
            "<" => order.is_some_and(Ordering::is_lt),
            "<=" => order.is_some_and(Ordering::is_le),
            ">" => order.is_some_and(Ordering::is_gt),
            ">=" => order.is_some_and(Ordering::is_ge),
            "~" => found.contains(self.operand.as_str()),
            _ => true,
        }
    }
}

/// Returns `None` if the text looks like the rest of a mistyped operator, or contains a second condition.
fn parse_operand(text: &str) -> Option<String> {
    if let Ok(quoted) = serde_json::from_str::<String>(text) {
        return Some(quoted);
    }
    let lowercase = text.to_lowercase();
    let has_conjunction = CONJUNCTIONS.into_iter().any(|word| lowercase.contains(word));
    if text.starts_with(OPERATOR_LETTERS) || has_conjunction && text.contains(OPERATOR_LETTERS) {
        return None;
    }
    // The keyboards of phones type curved quotes.
    let quoted = text.strip_prefix(['\'', '‘', '“']).and_then(|rest| rest.strip_suffix(['\'', '’', '”']));
    Some(quoted.unwrap_or(text).to_owned())
}

/// Converts `items[0].sku` to `items.0.sku`, and `items[].sku` to `items.sku`. Other brackets are part of a name.
fn with_dotted_indexes(path: &str) -> String {
    let mut parts = path.split('[');
    let mut dotted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(']') {
            Some(("" | "*", rest)) => dotted.push_str(rest),
            Some((index, rest)) if index.parse::<usize>().is_ok() => dotted.extend([".", index, rest]),
            _ => dotted.extend(["[", part]),
        }
    }
    dotted.trim_start_matches('.').to_owned()
}

fn unquoted(text: &str) -> String {
    serde_json::from_str(text).unwrap_or_else(|_| text.to_owned())
}

/// Integers are compared exactly, because floats cannot distinguish large ids.
fn numeric_order(left: &str, right: &str) -> Option<Ordering> {
    match (left.parse::<i128>(), right.parse::<i128>()) {
        (Ok(left), Ok(right)) => Some(left.cmp(&right)),
        _ => left.parse::<f64>().ok()?.partial_cmp(&right.parse::<f64>().ok()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_compare_nested_fields() {
        let value =
            r#"{"id":12345678901234567890123,"a":{"b":"x y"},"c.d":1.50,"e":[{"f":"07"},{"f":null}]}"#;
        let matches = |text: &str| Condition::parse(text).unwrap().matches(value);
        for text in [
            "id=12345678901234567890123",
            "$.a.b == \"x y\"",
            "a.b~y",
            "c.d=1.5",
            "c.d<10",
            "e",
            "e.f=null",
            "e.0.f>=7",
            "e[0].f>=7",
            "e[*].f=null",
            "a.b='x y'",
            "a.b=“x y”",
            "a.b!=\"<x> or y\"",
        ] {
            assert!(matches(text), "{text}");
        }
        for text in
            ["id=12345678901234567890124", "b", "b!=1", "a.b=x", "c.d!=1.5", "e.f=7", "e.1.f>0", "e.2"]
        {
            assert!(!matches(text), "{text}");
        }
    }

    #[test]
    fn malformed_conditions_fail_and_malformed_values_do_not_match() {
        for text in ["=1", "a!1", "a=>1", "a<>1", "a===1", "a=1 && b=2", "a='x' OR b='y'"] {
            assert!(Condition::parse(text).is_err(), "{text}");
        }
        let deep = "[".repeat(50_000) + &"]".repeat(50_000);
        for value in ["", "a", "{\"a\":", deep.as_str()] {
            assert!(!Condition::parse("a").unwrap().matches(value));
        }
    }
}
