//! Java's replacement syntax: `$1` and `${name}` insert a group, and a backslash escapes the next character.

use std::iter::Peekable;
use std::str::Chars;

use super::matcher::Matcher;
use super::{Pattern, RegexError, malformed};

/// The replacement for the matches of one pattern.
#[derive(Debug, Clone)]
pub(crate) struct Replacement(Vec<Part>);

#[derive(Debug, Clone, Copy)]
enum Part {
    Literal(char),
    Group(usize),
}

impl Replacement {
    pub(crate) fn new(text: &str, pattern: &Pattern) -> Result<Self, RegexError> {
        let (mut parts, mut chars) = (Vec::new(), text.chars().peekable());
        while let Some(letter) = chars.next() {
            parts.push(match letter {
                '\\' => Part::Literal(
                    chars.next().ok_or(RegexError::Syntax("the replacement ends with a backslash"))?,
                ),
                '$' => {
                    let number = reference(&mut chars, pattern)?;
                    pattern.check_reference(number)?;
                    Part::Group(number)
                }
                _ => Part::Literal(letter),
            });
        }
        Ok(Self(parts))
    }

    /// Appends the replacement for the current match. A group that did not match is empty.
    pub(super) fn append(&self, matcher: &Matcher<'_>, text: &mut String) {
        for part in &self.0 {
            match *part {
                Part::Literal(letter) => text.push(letter),
                Part::Group(number) => text.push_str(matcher.group(number).unwrap_or_default()),
            }
        }
    }
}

/// Reads the group after a `$`. A digit belongs to the number only if the pattern has that group.
fn reference(chars: &mut Peekable<Chars<'_>>, pattern: &Pattern) -> Result<usize, RegexError> {
    const INVALID: &str = "a $ in the replacement does not refer to a group";
    if chars.next_if_eq(&'{').is_some() {
        let name: String = std::iter::from_fn(|| chars.next_if(char::is_ascii_alphanumeric)).collect();
        return if chars.next() == Some('}') { pattern.group_number(&name) } else { malformed(INVALID) };
    }
    let mut number: Option<usize> = None;
    while let Some(digit) = chars.peek().and_then(|digit| digit.to_digit(10)) {
        let longer = number.unwrap_or(0) * 10 + digit as usize;
        if longer > pattern.group_count() {
            break;
        }
        number = Some(longer);
        chars.next();
    }
    number.ok_or(RegexError::Syntax(INVALID))
}
