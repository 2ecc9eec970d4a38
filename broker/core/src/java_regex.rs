//! Regular expressions with the syntax and the results of `java.util.regex` in Java 17.
//!
//! Apache Kafka uses this dialect for principal mapping rules, client metrics subscriptions and the options of its tools. Captured
//! text becomes a user name, so it must be exactly the text that Java captures. The `regex` crate, and the engines that delegate to
//! it, differ in case folding, line ends and repeated groups. A construct that this module cannot match as Java does is an error. A
//! match that exceeds the step limit is also an error, and never counts as "no match".
//!
//! Source: `Pattern` and `Matcher` of OpenJDK. `tests/reference/patterns.tsv` records Java's results.

mod class;
mod cursor;
mod matcher;
mod parser;
mod replacement;

use std::collections::BTreeMap;

use matcher::{Instruction, Matcher};
pub(crate) use replacement::Replacement;

/// The maximum number of instructions that one call may execute.
const STEPS_MAX: usize = 2_000_000;

/// Why a pattern cannot be compiled or applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegexError {
    /// The pattern or the replacement is malformed.
    #[error("{0}")]
    Syntax(&'static str),
    /// Java may accept the construct, but this module does not.
    #[error("{0} is not supported")]
    Unsupported(String),
    /// The result is unknown, because the pattern backtracks too much.
    #[error("the pattern needs more than {max} steps to match; simplify its repetitions", max = STEPS_MAX)]
    TooManySteps,
}

/// A compiled regular expression.
#[derive(Debug, Clone)]
pub struct Pattern {
    program: Vec<Instruction>,
    /// The capturing groups. The first entry is group 1.
    groups: Vec<Group>,
    /// The number of each named group.
    names: BTreeMap<String, usize>,
    /// For each repetition, whether the matcher tries an iteration at a position only once. As in Java, this keeps patterns such as
    /// `(a+)+b` fast. It is correct only if neither a count nor a backreference affects the result.
    is_memoized: Vec<bool>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Group {
    /// Whether the group has a fixed length and is repeated, as in `(a)+`.
    is_fixed_repetition: bool,
    /// Whether Java may report the text of an earlier or abandoned iteration, as in `(?:(a)b)*` and `(?:(a)+b)*`.
    is_ambiguous: bool,
}

impl Pattern {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// Fails if the pattern is malformed, is too large, or has an unsupported construct.
    pub fn new(pattern: &str) -> Result<Self, RegexError> {
        parser::parse(pattern)
    }

    /// Returns whether the pattern matches the whole text.
    ///
    /// # Errors
    /// Fails if the result cannot be determined within the limits.
    pub fn matches(&self, text: &str) -> Result<bool, RegexError> {
        Matcher::new(self, text).matches()
    }

    /// Returns the parts of the text between matches. As in Java, empty parts at the end are dropped. Each part has its own step limit.
    ///
    /// # Errors
    /// Fails if the result cannot be determined within the limits.
    pub fn split<'a>(&self, text: &'a str) -> Result<Vec<&'a str>, RegexError> {
        let (mut matcher, mut parts, mut start) = (Matcher::new(self, text), Vec::new(), 0);
        while let Some(found) = matcher.find_next()? {
            if found.end > 0 {
                parts.push(&text[start..found.start]);
            }
            start = found.end;
            matcher.reset_steps();
        }
        parts.push(&text[start..]);
        while start > 0 && parts.last() == Some(&"") {
            parts.pop();
        }
        Ok(parts)
    }

    /// Replaces every match, including empty ones.
    pub(crate) fn replace_all(&self, text: &str, replacement: &Replacement) -> Result<String, RegexError> {
        let mut matcher = Matcher::new(self, text);
        let (mut replaced, mut copied) = (String::new(), 0);
        while let Some(found) = matcher.find_next()? {
            replaced.push_str(&text[copied..found.start]);
            replacement.append(&matcher, &mut replaced);
            copied = found.end;
        }
        Ok(replaced + &text[copied..])
    }

    pub(crate) fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Checks that a backreference or a replacement may use the text of a group.
    fn check_reference(&self, number: usize) -> Result<(), RegexError> {
        let group = number.checked_sub(1).and_then(|index| self.groups.get(index));
        if group.is_some_and(|group| group.is_ambiguous) {
            return unsupported(format!(
                "a reference to group {number} in a repetition of fixed-length text"
            ));
        }
        Ok(())
    }

    fn group_number(&self, name: &str) -> Result<usize, RegexError> {
        self.names.get(name).copied().ok_or(RegexError::Syntax("a reference names an unknown group"))
    }
}

fn malformed<T>(reason: &'static str) -> Result<T, RegexError> {
    Err(RegexError::Syntax(reason))
}

fn unsupported<T>(construct: impl Into<String>) -> Result<T, RegexError> {
    Err(RegexError::Unsupported(construct.into()))
}

#[cfg(test)]
mod tests;
