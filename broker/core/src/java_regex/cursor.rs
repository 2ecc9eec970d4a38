//! Reads the characters of a pattern: quoted text, comments, inline flags, numbers and escaped characters.

use super::{RegexError, malformed, unsupported};

const PATTERN_BYTES_MAX: usize = 128 * 1024;
/// The maximum nesting of groups and classes. It bounds the recursion of the parser and the matcher.
const DEPTH_MAX: usize = 50;
/// The maximum number of Unicode classes. Each takes kilobytes of memory.
const UNICODE_CLASSES_MAX: usize = 256;

/// The inline flags that apply at one position of a pattern.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Flags {
    pub(super) ignore_case: bool,
    pub(super) unicode_case: bool,
    pub(super) unicode_classes: bool,
    pub(super) multiline: bool,
    pub(super) dot_all: bool,
    pub(super) unix_lines: bool,
    pub(super) comments: bool,
}

impl Flags {
    pub(super) fn is_line_end(self, letter: char) -> bool {
        letter == '\n' || (!self.unix_lines && matches!(letter, '\r' | '\u{85}' | '\u{2028}' | '\u{2029}'))
    }

    /// Returns the form in which characters are compared.
    pub(super) fn fold(self, letter: char) -> char {
        match (self.ignore_case, self.unicode_case) {
            (false, _) => letter,
            (true, false) => letter.to_ascii_lowercase(),
            (true, true) => self.upper(letter).to_lowercase().next().unwrap_or(letter),
        }
    }

    /// Returns the upper case if case is ignored and the upper case is a single character.
    pub(super) fn upper(self, letter: char) -> char {
        let mut upper = letter.to_uppercase();
        let applies = self.ignore_case && (self.unicode_case || letter.is_ascii()) && upper.len() == 1;
        upper.next().filter(|_| applies).unwrap_or(letter)
    }
}

pub(super) struct Cursor {
    chars: Vec<char>,
    position: usize,
    depth: usize,
    unicode_classes: usize,
    pub(super) flags: Flags,
}

impl Cursor {
    pub(super) fn new(pattern: &str) -> Result<Self, RegexError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return unsupported(format!("a pattern of more than {PATTERN_BYTES_MAX} bytes"));
        }
        Ok(Self {
            chars: unquote(pattern),
            position: 0,
            depth: 0,
            unicode_classes: 0,
            flags: Flags::default(),
        })
    }

    /// Starts a group or a class.
    pub(super) fn enter(&mut self) -> Result<(), RegexError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return unsupported(format!("nesting of more than {DEPTH_MAX} levels"));
        }
        Ok(())
    }

    pub(super) fn leave(&mut self) {
        self.depth -= 1;
    }

    pub(super) fn count_unicode_class(&mut self) -> Result<(), RegexError> {
        self.unicode_classes += 1;
        if self.unicode_classes > UNICODE_CLASSES_MAX {
            return unsupported(format!("a pattern with more than {UNICODE_CLASSES_MAX} Unicode classes"));
        }
        Ok(())
    }

    /// Returns a character after the position, even if it is whitespace or starts a comment.
    pub(super) fn ahead(&self, distance: usize) -> Option<char> {
        self.chars.get(self.position + distance).copied()
    }

    /// Returns the next character. With the flag `x`, skips whitespace and comments first.
    pub(super) fn peek(&mut self) -> Option<char> {
        let mut is_comment = false;
        while let Some(letter) = self.ahead(0).filter(|_| self.flags.comments) {
            is_comment = letter == '#' || (is_comment && !self.flags.is_line_end(letter));
            if !is_comment && !matches!(letter, ' ' | '\t'..='\r') {
                break;
            }
            self.position += 1;
        }
        self.ahead(0)
    }

    pub(super) fn read_if(&mut self, is_wanted: impl Fn(char) -> bool) -> Option<char> {
        let letter = self.peek().filter(|letter| is_wanted(*letter))?;
        self.position += 1;
        Some(letter)
    }

    pub(super) fn read(&mut self) -> Option<char> {
        self.read_if(|_| true)
    }

    /// Consumes the next character if it is `wanted`.
    pub(super) fn accept(&mut self, wanted: char) -> bool {
        self.read_if(|letter| letter == wanted).is_some()
    }

    pub(super) fn require(&mut self, wanted: char, reason: &'static str) -> Result<(), RegexError> {
        if self.accept(wanted) { Ok(()) } else { malformed(reason) }
    }

    pub(super) fn read_while(&mut self, is_wanted: impl Fn(char) -> bool) -> String {
        std::iter::from_fn(|| self.read_if(&is_wanted)).collect()
    }

    /// Reads the character after a backslash.
    pub(super) fn read_escaped(&mut self) -> Result<char, RegexError> {
        let letter = self.ahead(0).ok_or(RegexError::Syntax("the pattern ends with a backslash"))?;
        self.position += 1;
        Ok(letter)
    }

    /// Reads flags such as `i-s`, and applies them.
    pub(super) fn read_flags(&mut self) -> Result<(), RegexError> {
        let mut is_on = true;
        while let Some(flag) = self.read_if(|letter| !matches!(letter, ')' | ':')) {
            match flag {
                'i' => self.flags.ignore_case = is_on,
                'u' => self.flags.unicode_case = is_on,
                'U' => (self.flags.unicode_classes, self.flags.unicode_case) = (is_on, is_on),
                'm' => self.flags.multiline = is_on,
                's' => self.flags.dot_all = is_on,
                'd' => self.flags.unix_lines = is_on,
                'x' => self.flags.comments = is_on,
                '-' if is_on => is_on = false,
                'c' => return unsupported("the flag c"),
                _ => return malformed("a group has an unknown type or flag"),
            }
        }
        Ok(())
    }

    /// Decodes an escape sequence for one character. `letter` is the character after the backslash.
    pub(super) fn decode(&mut self, letter: char) -> Result<char, RegexError> {
        let code = match letter {
            'a' => Some(0x07),
            't' => Some(0x09),
            'n' => Some(0x0a),
            'v' => Some(0x0b),
            'f' => Some(0x0c),
            'r' => Some(0x0d),
            'e' => Some(0x1b),
            'c' => self.read().map(|control| u32::from(control) ^ 0x40),
            '0' => self.octal(),
            'x' if self.accept('{') => {
                let digits = self.read_while(|digit| digit.is_ascii_hexdigit());
                u32::from_str_radix(&digits, 16).ok().filter(|_| self.accept('}'))
            }
            'x' => self.hexadecimal(2),
            'u' => self.hexadecimal(4),
            'G' | 'N' | 'R' | 'X' => return unsupported(format!("\\{letter}")),
            _ if letter.is_ascii_alphanumeric() => None,
            _ => return Ok(letter),
        };
        if matches!(code, Some(0xd800..=0xdfff)) {
            return unsupported("an escaped surrogate");
        }
        code.and_then(char::from_u32).ok_or(RegexError::Syntax("an escape sequence is invalid"))
    }

    fn digit(&mut self, radix: u32) -> Option<u32> {
        self.read_if(|digit| digit.is_digit(radix))?.to_digit(radix)
    }

    fn hexadecimal(&mut self, digits: usize) -> Option<u32> {
        (0..digits).try_fold(0, |code: u32, _| Some(code * 16 + self.digit(16)?))
    }

    /// Reads up to three octal digits that make a byte.
    fn octal(&mut self) -> Option<u32> {
        let first = self.digit(8)?;
        let rest = std::iter::from_fn(|| self.digit(8)).take(if first <= 3 { 2 } else { 1 });
        Some(rest.fold(first, |code, digit| code * 8 + digit))
    }
}

/// Replaces each `\Q..\E` with the escaped characters of its text.
fn unquote(pattern: &str) -> Vec<char> {
    let (mut chars, mut rest, mut is_quoted) = (Vec::new(), pattern.chars().peekable(), false);
    while let Some(letter) = rest.next() {
        let delimiter = if is_quoted { 'E' } else { 'Q' };
        if letter == '\\' && rest.next_if_eq(&delimiter).is_some() {
            is_quoted = !is_quoted;
        } else if is_quoted && letter.is_ascii() && !letter.is_ascii_alphabetic() {
            chars.extend(format!("\\x{:02x}", u32::from(letter)).chars());
        } else {
            chars.push(letter);
            chars.extend(rest.next_if(|_| letter == '\\'));
        }
    }
    chars
}
