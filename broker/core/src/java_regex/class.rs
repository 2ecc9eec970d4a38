//! Character classes: brackets, escapes such as `\w`, and properties such as `\p{Alnum}`. The Unicode tables are those of
//! `regex-syntax`.

use regex_syntax::hir::{self, ClassUnicode, HirKind};

use super::cursor::{Cursor, Flags};
use super::{RegexError, malformed, unsupported};

const UNCLOSED: RegexError = RegexError::Syntax("a character class is not closed");
const POSIX_NAMES: &str = "ASCII Alnum Alpha Blank Cntrl Digit Graph Lower Print Punct Space Upper XDigit";
const CATEGORIES: &str =
    "C Cc Cf Cn Co L LC Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs";

/// A set of characters.
#[derive(Debug, Clone)]
pub(super) enum Class {
    Dot(Flags),
    /// Includes both bounds.
    Range(char, char, Flags),
    Table(ClassUnicode),
    Complement(Box<Class>),
    Union(Vec<Class>),
    Intersection(Vec<Class>),
}

impl Class {
    pub(super) fn from_char(letter: char, flags: Flags) -> Self {
        Self::Range(flags.fold(letter), flags.fold(letter), flags)
    }

    /// Looks up a class that is written in the syntax of `regex-syntax`.
    pub(super) fn from_table(expression: &str) -> Option<Self> {
        match regex_syntax::parse(expression).ok()?.into_kind() {
            HirKind::Class(hir::Class::Unicode(table)) => Some(Self::Table(table)),
            HirKind::Literal(literal) => {
                let letter = std::str::from_utf8(&literal.0).ok()?.chars().next()?;
                Some(Self::from_char(letter, Flags::default()))
            }
            _ => None,
        }
    }

    pub(super) fn contains(&self, letter: char) -> bool {
        match self {
            Self::Dot(flags) => flags.dot_all || !flags.is_line_end(letter),
            Self::Range(first, last, flags) => {
                let has = |letter: char| (*first..=*last).contains(&letter);
                has(letter) || (flags.ignore_case && (has(flags.upper(letter)) || has(flags.fold(letter))))
            }
            Self::Table(table) => {
                let index = table.ranges().partition_point(|range| range.end() < letter);
                table.ranges().get(index).is_some_and(|range| range.start() <= letter)
            }
            Self::Complement(class) => !class.contains(letter),
            Self::Union(classes) => classes.iter().any(|class| class.contains(letter)),
            Self::Intersection(classes) => classes.iter().all(|class| class.contains(letter)),
        }
    }

    fn negate_if(self, is_negated: bool) -> Self {
        if is_negated { Self::Complement(Box::new(self)) } else { self }
    }
}

/// Parses a class after its opening bracket.
pub(super) fn bracketed(cursor: &mut Cursor) -> Result<Class, RegexError> {
    const IRREGULAR: &str = "this use of && in a character class";
    cursor.enter()?;
    let is_negated = cursor.ahead(0) == Some('^') && cursor.accept('^');
    let (mut operands, mut members) = (Vec::new(), Vec::new());
    loop {
        match cursor.read().ok_or(UNCLOSED)? {
            '[' => members.push(bracketed(cursor)?),
            ']' if !members.is_empty() => break,
            '&' if cursor.accept('&') => {
                // In these cases, Java's result is not the intersection of the operands.
                if members.is_empty() || (!operands.is_empty() && members.len() > 1) {
                    return unsupported(IRREGULAR);
                }
                operands.push(Class::Union(std::mem::take(&mut members)));
            }
            ']' | '&' if !operands.is_empty() => return unsupported(IRREGULAR),
            letter => members.push(member(cursor, letter)?),
        }
    }
    cursor.leave();
    operands.push(Class::Union(members));
    Ok(Class::Intersection(operands).negate_if(is_negated))
}

/// Parses a character, a range or a predefined class inside brackets.
fn member(cursor: &mut Cursor, mut first: char) -> Result<Class, RegexError> {
    if first == '\\' {
        let letter = cursor.read_escaped()?;
        let is_vertical_tab = letter == 'v' && cursor.ahead(0) == Some('-');
        if !is_vertical_tab && let Some(class) = predefined(cursor, letter)? {
            return Ok(class);
        }
        first = cursor.decode(letter)?;
    }
    if cursor.peek() != Some('-') || matches!(cursor.ahead(1), Some('[' | ']')) {
        return Ok(Class::from_char(first, cursor.flags));
    }
    cursor.read();
    let mut last = cursor.read().ok_or(UNCLOSED)?;
    if last == '\\' {
        let letter = cursor.read_escaped()?;
        last = cursor.decode(letter)?;
    }
    if last < first {
        return malformed("a character range ends before its start");
    }
    Ok(Class::Range(first, last, cursor.flags))
}

/// Parses an escape sequence if it is a class. `letter` is the character after the backslash.
pub(super) fn predefined(cursor: &mut Cursor, letter: char) -> Result<Option<Class>, RegexError> {
    let class = match letter.to_ascii_lowercase() {
        name @ ('d' | 's' | 'w') if cursor.flags.unicode_classes => {
            cursor.count_unicode_class()?;
            Class::from_table(&format!("\\{name}"))
        }
        'd' => Class::from_table("[0-9]"),
        's' => Class::from_table("[[:space:]]"),
        'w' => Class::from_table("[[:word:]]"),
        'h' => Class::from_table(r"[\t\u180e\p{Zs}]"),
        'v' => Class::from_table(r"[\n-\r\u0085\u2028\u2029]"),
        'p' => Some(property(cursor)?),
        _ => None,
    };
    Ok(class.map(|class| class.negate_if(letter.is_ascii_uppercase())))
}

/// Parses the name after `\p`.
fn property(cursor: &mut Cursor) -> Result<Class, RegexError> {
    cursor.count_unicode_class()?;
    let name = if cursor.accept('{') {
        let name = cursor.read_while(|letter| letter.is_ascii_alphanumeric() || "_=- ".contains(letter));
        cursor.require('}', "the name of a property is not closed")?;
        name
    } else {
        cursor.read_if(|letter| letter.is_ascii_alphabetic()).map(String::from).unwrap_or_default()
    };
    let flags = cursor.flags;
    let script = |name: &str| format!(r"\p{{sc={name}}}");
    let expression = match (name.split_once('='), name.strip_prefix("Is")) {
        (Some(("sc" | "script", name)), _) => Some(script(name)),
        (Some(("gc" | "general_category", name)), _) => category(name, flags),
        (Some(_), _) => None,
        (None, Some(name)) => {
            binary(name, flags).or_else(|| category(name, flags)).or_else(|| Some(script(name)))
        }
        (None, None) => posix(&name, flags).or_else(|| category(&name, flags)),
    };
    let class = expression.and_then(|expression| Class::from_table(&expression));
    class.ok_or_else(|| RegexError::Unsupported(format!("the property \\p{{{name}}}")))
}

fn posix(name: &str, flags: Flags) -> Option<String> {
    match POSIX_NAMES.split(' ').find(|known| *known == name)? {
        _ if flags.unicode_classes && name != "ASCII" => binary(name, flags),
        "Lower" | "Upper" if flags.ignore_case => Some("[[:alpha:]]".to_owned()),
        _ => Some(format!("[[:{}:]]", name.to_ascii_lowercase())),
    }
}

fn category(name: &str, flags: Flags) -> Option<String> {
    match name {
        "Lu" | "Ll" | "Lt" if flags.ignore_case => Some(r"\p{gc=LC}".to_owned()),
        "LD" | "javaLetterOrDigit" => Some(r"[\pL\d]".to_owned()),
        "javaLowerCase" | "javaUpperCase" | "javaAlphabetic" | "javaLetter" | "javaDigit" => {
            binary(name.trim_start_matches("java"), flags)
        }
        _ => CATEGORIES.split(' ').any(|known| known == name).then(|| format!(r"\p{{gc={name}}}")),
    }
}

fn binary(name: &str, flags: Flags) -> Option<String> {
    let expression = match name.to_ascii_lowercase().as_str() {
        "lower" | "lowercase" | "upper" | "uppercase" if flags.ignore_case => r"\p{Cased}",
        "lower" | "lowercase" => r"\p{Lowercase}",
        "upper" | "uppercase" => r"\p{Uppercase}",
        "alpha" | "alphabetic" => r"\p{Alphabetic}",
        "alnum" => r"[\p{Alphabetic}\d]",
        "letter" => r"\pL",
        "digit" => r"\d",
        "ideographic" => r"\p{Ideographic}",
        "punct" | "punctuation" => r"\pP",
        "cntrl" | "control" => r"\p{Cc}",
        "space" | "whitespace" | "white_space" => r"\s",
        "word" => r"\w",
        _ => return None,
    };
    Some(expression.to_owned())
}
