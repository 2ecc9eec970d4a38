//! Translates subscription patterns from RE2/J syntax, which clients use, to the syntax of the `regex` crate. Both engines match
//! in linear time.
//!
//! Only RE2/J supports `\Q..\E` and a literal `{`. Only `regex` supports nested character classes, operators inside a class, the
//! escapes `\<`, `\>` and `\u`, and the flags `x`, `R` and `u`.

use regex::{Regex, RegexBuilder};

/// RE2's limit on a counted repetition.
const REPETITIONS_MAX: u32 = 1_000;
/// The maximum size of a compiled expression.
const COMPILED_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The maximum product of that size and the length of a name. The time of one match can be proportional to it.
const MATCH_COST_MAX: usize = 256 * COMPILED_BYTES_MAX;
/// The maximum number of `\p`, `\P`, `\W` and `\D` classes. The parser allocates kilobytes for each class, and
/// [`COMPILED_BYTES_MAX`] is checked only after parsing.
const UNICODE_CLASSES_MAX: usize = 256;
/// The maximum number of Unicode and bracketed classes if the flag `i` is used. The parser then visits up to a million code
/// points for each class.
const FOLDED_CLASSES_MAX: usize = 16;

/// Why a pattern is invalid.
#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    /// The character classes would need too much memory or time to compile.
    #[error("too many character classes")]
    TooManyClasses,
    /// A group has a flag that RE2/J does not know.
    #[error("invalid or unsupported Perl syntax")]
    UnknownFlag,
    /// The pattern ends with a backslash.
    #[error("trailing backslash at end of expression")]
    TrailingBackslash,
    /// An escape sequence is incomplete, or RE2/J does not know it.
    #[error("invalid escape sequence")]
    InvalidEscape,
    /// A counted repetition exceeds RE2's limit.
    #[error("invalid repeat count")]
    InvalidRepeatCount,
    /// The `regex` crate rejects the translated pattern.
    #[error("{}", summary(.0))]
    Compile(#[from] regex::Error),
}

/// Compiles an expression that must match a whole name.
pub fn compile_pattern(pattern: &str) -> Result<Regex, PatternError> {
    compile_pattern_for(pattern, 0)
}

/// Like [`compile_pattern`], with a lower size limit if the names are longer than those of topics.
pub fn compile_pattern_for(pattern: &str, name_bytes_max: usize) -> Result<Regex, PatternError> {
    let bytes_max = COMPILED_BYTES_MAX.min(MATCH_COST_MAX / name_bytes_max.max(1));
    let build = |pattern: &str| RegexBuilder::new(pattern).octal(true).size_limit(bytes_max).build();
    let translated = translate(pattern)?;
    let classes = pattern.split('\\').skip(1).filter(|escaped| escaped.starts_with(['p', 'P', 'W', 'D']));
    let classes = classes.count();
    let ignores_case = pattern.split('(').any(|group| flags(group).any(|flag| flag == 'i'));
    if classes > UNICODE_CLASSES_MAX
        || ignores_case && classes + pattern.matches('[').count() > FOLDED_CLASSES_MAX
    {
        return Err(PatternError::TooManyClasses);
    }
    // Compile the pattern alone first. The next line adds parentheses, which would make an invalid pattern such as `a)(b` valid.
    build(&translated)?;
    Ok(build(&format!(r"\A(?:{translated})\z"))?)
}

fn translate(pattern: &str) -> Result<String, PatternError> {
    let (mut out, mut rest, mut is_in_class) = (String::new(), pattern, false);
    while let Some(next) = rest.chars().next() {
        let after = &rest[next.len_utf8()..];
        let copied_bytes = match next {
            '\\' => {
                rest = escape(after, is_in_class, &mut out)?;
                continue;
            }
            '[' if !is_in_class => {
                is_in_class = true;
                ["[^]", "[]"].iter().find(|start| rest.starts_with(**start)).map_or(1, |start| start.len())
            }
            '[' if after.starts_with(':') => rest.find(":]").map_or(0, |end| end + 2),
            ']' => {
                is_in_class = false;
                1
            }
            '[' | '&' | '~' => 0,
            '-' if out.ends_with('-') => 0,
            '{' if !is_in_class => repetition(after)?,
            '(' if !is_in_class && has_unknown_flag(after) => {
                return Err(PatternError::UnknownFlag);
            }
            _ => next.len_utf8(),
        };
        if copied_bytes == 0 {
            out.push('\\');
        }
        let (copied, remainder) = rest.split_at(copied_bytes.max(1));
        out.push_str(copied);
        rest = remainder;
    }
    Ok(out)
}

/// Translates one escape sequence into `out`, and returns the text after the sequence. `text` starts after the backslash.
fn escape<'a>(text: &'a str, is_in_class: bool, out: &mut String) -> Result<&'a str, PatternError> {
    let letter = text.chars().next().ok_or(PatternError::TrailingBackslash)?;
    let mut rest = &text[letter.len_utf8()..];
    match letter {
        'Q' => {
            let (quoted, remainder) = rest.split_once(r"\E").unwrap_or((rest, ""));
            out.push_str(&regex::escape(quoted));
            rest = remainder;
        }
        'u' | 'U' => return Err(PatternError::InvalidEscape),
        '1'..='7' if !rest.starts_with(|digit: char| digit.is_digit(8)) => {
            return Err(PatternError::InvalidEscape);
        }
        '<' | '>' => out.push(letter),
        // As in RE2, these classes and `\b` know only ASCII. This also keeps the compiled size of their repetitions small.
        'w' => out.push_str("[[:word:]]"),
        'W' => out.push_str("[[:^word:]]"),
        'd' => out.push_str("[0-9]"),
        'D' => out.push_str("[^0-9]"),
        's' => out.push_str(r"[\t\n\f\r ]"),
        'S' => out.push_str(r"[^\t\n\f\r ]"),
        'b' | 'B' if !is_in_class => out.push_str(&format!(r"(?-u:\{letter})")),
        'p' | 'P' | 'x' if rest.starts_with('{') => {
            let (name, remainder) = rest.split_once('}').ok_or(PatternError::InvalidEscape)?;
            out.push_str(&match name.strip_prefix("{^").filter(|_| letter != 'x') {
                Some(negated) => format!("[^\\{letter}{{{negated}}}]"),
                None => format!("\\{letter}{name}}}"),
            });
            rest = remainder;
        }
        _ => out.extend(['\\', letter]),
    }
    Ok(rest)
}

/// Returns the length of a repetition such as `{2}`, `{2,}` or `{2,5}`, or 0 if the brace is a literal. `text` starts after the
/// brace.
fn repetition(text: &str) -> Result<usize, PatternError> {
    let (inside, remainder) =
        text.split_at(text.find(|it: char| !it.is_ascii_digit() && it != ',').unwrap_or(text.len()));
    let (min, max) = inside.split_once(',').unwrap_or((inside, ""));
    if !remainder.starts_with('}') || min.is_empty() || max.contains(',') {
        return Ok(0);
    }
    let is_allowed =
        |count: &str| count.is_empty() || count.parse().is_ok_and(|count: u32| count <= REPETITIONS_MAX);
    if is_allowed(min) && is_allowed(max) {
        Ok(inside.len() + 2)
    } else {
        Err(PatternError::InvalidRepeatCount)
    }
}

/// Returns the last line of the error. The other lines quote the translated pattern, which the client did not write.
fn summary(error: &regex::Error) -> String {
    error.to_string().lines().last().unwrap_or_default().replace("error: ", "")
}

fn has_unknown_flag(group: &str) -> bool {
    flags(group).any(|flag| "xRu".contains(flag))
}

/// Returns the inline flags of a group. `group` starts after the opening parenthesis.
fn flags(group: &str) -> impl Iterator<Item = char> {
    let flags = group.strip_prefix('?').unwrap_or_default().chars();
    flags.take_while(|flag| flag.is_ascii_alphabetic() || *flag == '-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_classes_are_rejected_only_if_case_is_ignored() {
        let classes = r"[\S]".repeat(FOLDED_CLASSES_MAX + 1);
        assert!(compile_pattern(&classes).is_ok());
        assert!(compile_pattern("(?i)[a-z]+-[0-9]").unwrap().is_match("Orders-1"));
        assert_eq!(
            compile_pattern(&format!("(?i){classes}")).unwrap_err().to_string(),
            "too many character classes"
        );
    }

    /// The parser expands each class into hundreds of ranges before the limit on the compiled size applies.
    #[test]
    fn many_unicode_classes_are_rejected_before_they_are_expanded() {
        assert!(compile_pattern(r"\pL+-\W\D").unwrap().is_match("größe-.x"));
        for class in [r"\pL", r"\P{Lu}", r"\W"] {
            assert_eq!(
                compile_pattern(&class.repeat(2_000)).unwrap_err().to_string(),
                "too many character classes",
                "{class}"
            );
        }
    }
}
