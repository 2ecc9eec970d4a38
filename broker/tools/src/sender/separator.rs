//! Separators in the input of producers, which Kafka reads as regular expressions.

use milena_core::java_regex::{Pattern, RegexError};

const METACHARACTERS: &str = r"\^$.|?*+([{";

#[derive(Debug)]
pub(crate) enum Separator {
    /// Unlike a pattern, it splits text of any length.
    Literal(String),
    Pattern(Pattern),
}

impl Separator {
    /// Separators such as `|`, `+` and `.` are literal, because they are useless as patterns.
    pub(crate) fn new(text: &str) -> Result<Self, RegexError> {
        let is_literal = text == "." || !text.contains(|letter: char| METACHARACTERS.contains(letter));
        match Pattern::new(text) {
            Ok(pattern) if !is_literal && pattern.matches("") == Ok(false) => Ok(Self::Pattern(pattern)),
            Ok(_) | Err(RegexError::Syntax(_)) => Ok(Self::Literal(text.to_owned())),
            Err(error) => Err(error),
        }
    }

    /// Returns the parts of `text`. A separator at the end does not start another part.
    pub(crate) fn split<'a>(&self, text: &'a str) -> Result<Vec<&'a str>, RegexError> {
        match self {
            Self::Literal(literal) => {
                let literal = literal.as_str();
                Ok(text.strip_suffix(literal).unwrap_or(text).split(literal).collect())
            }
            Self::Pattern(pattern) => pattern.split(text),
        }
    }
}
