//! Compiles the alternatives, groups and repetitions of a pattern to the instructions of the matcher.

use std::collections::BTreeMap;

use super::class::{self, Class};
use super::cursor::{Cursor, Flags};
use super::matcher::{Anchor, Instruction, Repetition};
use super::{Group, Pattern, RegexError, malformed, unsupported};

const UNBOUNDED: usize = usize::MAX;

/// A compiled part of a pattern.
#[derive(Default)]
struct Fragment {
    program: Vec<Instruction>,
    /// The maximum number of characters that the part matches, or [`UNBOUNDED`].
    length_max: usize,
    /// Whether the part has alternatives or a variable number of iterations.
    has_choice: bool,
}

impl Fragment {
    fn new(instruction: Instruction, length_max: usize) -> Self {
        Self { program: vec![instruction], length_max, has_choice: false }
    }

    fn from_class(class: Class) -> Self {
        Self::new(Instruction::Class(class), 1)
    }

    fn into_atomic(self) -> Self {
        Self { program: vec![Instruction::Atomic(self.program)], ..self }
    }
}

struct Parser {
    cursor: Cursor,
    pattern: Pattern,
    /// The group number of each backreference.
    references: Vec<usize>,
}

pub(super) fn parse(text: &str) -> Result<Pattern, RegexError> {
    let pattern =
        Pattern { program: Vec::new(), groups: Vec::new(), names: BTreeMap::new(), is_memoized: Vec::new() };
    let mut parser = Parser { cursor: Cursor::new(text)?, pattern, references: Vec::new() };
    parser.pattern.program = parser.alternatives()?.program;
    if parser.cursor.peek().is_some() {
        return malformed("a closing parenthesis has no group");
    }
    parser.references.iter().try_for_each(|number| parser.pattern.check_reference(*number))?;
    if !parser.references.is_empty() {
        parser.pattern.is_memoized.fill(false);
    }
    Ok(parser.pattern)
}

impl Parser {
    fn alternatives(&mut self) -> Result<Fragment, RegexError> {
        let (mut all, mut exits) = (Fragment::default(), Vec::new());
        loop {
            let branch = self.sequence()?;
            let has_next = self.cursor.accept('|');
            all.length_max = all.length_max.max(branch.length_max);
            all.has_choice |= branch.has_choice || has_next;
            if !has_next {
                all.program.extend(branch.program);
                break;
            }
            all.program.push(Instruction::Fork(branch.program.len() + 1));
            all.program.extend(branch.program);
            exits.push(all.program.len());
            all.program.push(Instruction::Forward(0));
        }
        for exit in exits {
            all.program[exit] = Instruction::Forward(all.program.len() - exit - 1);
        }
        Ok(all)
    }

    fn sequence(&mut self) -> Result<Fragment, RegexError> {
        let mut all = Fragment::default();
        while let Some(letter) = self.cursor.read_if(|letter| !matches!(letter, '|' | ')')) {
            let (flags, first_group) = (self.cursor.flags, self.pattern.groups.len());
            let first_repetition = self.pattern.is_memoized.len();
            let is_capturing = letter == '(' && self.is_capturing_group();
            let atom = match letter {
                '(' => match self.group(is_capturing)? {
                    Some(group) => group,
                    None => continue,
                },
                '[' => Fragment::from_class(class::bracketed(&mut self.cursor)?),
                '.' => Fragment::from_class(Class::Dot(flags)),
                '^' => Fragment::new(Instruction::Anchor(Anchor::LineStart(flags)), 0),
                '$' => Fragment::new(Instruction::Anchor(Anchor::LineEnd(flags)), 0),
                '\\' => self.escape()?,
                '{' if self.cursor.ahead(0).is_some_and(|digit| digit.is_ascii_digit()) => {
                    return unsupported("a count that follows no character or group");
                }
                '?' | '*' | '+' | '{' => return malformed("a quantifier follows no character or group"),
                _ => Fragment::from_class(Class::from_char(letter, flags)),
            };
            let part = match self.quantifier()? {
                Some((min, max)) => {
                    if (min, max) != (0, 1) {
                        mark_repeated(&mut self.pattern.groups[first_group..], &atom, is_capturing);
                        self.pattern.is_memoized[first_repetition..].fill(false);
                    }
                    self.repeat(atom, min, max)
                }
                None => atom,
            };
            all.length_max = all.length_max.saturating_add(part.length_max);
            all.has_choice |= part.has_choice;
            all.program.extend(part.program);
        }
        Ok(all)
    }

    /// Reads the minimum and maximum number of iterations, if a quantifier follows.
    fn quantifier(&mut self) -> Result<Option<(usize, usize)>, RegexError> {
        match self.cursor.read_if(|letter| "?*+{".contains(letter)) {
            None => Ok(None),
            Some('?') => Ok(Some((0, 1))),
            Some('*') => Ok(Some((0, UNBOUNDED))),
            Some('+') => Ok(Some((1, UNBOUNDED))),
            Some(_) => {
                let text = self.cursor.read_while(|letter| letter.is_ascii_digit() || letter == ',');
                self.cursor.require('}', "a count is not closed")?;
                let count = |digits: &str| usize::try_from(digits.parse::<i32>().ok()?).ok();
                let (min, max) = text.split_once(',').unwrap_or((text.as_str(), text.as_str()));
                let bounds = count(min).zip(if max.is_empty() { Some(UNBOUNDED) } else { count(max) });
                bounds
                    .filter(|(min, max)| min <= max)
                    .map(Some)
                    .ok_or(RegexError::Syntax("a count is invalid"))
            }
        }
    }

    fn repeat(&mut self, atom: Fragment, min: usize, max: usize) -> Fragment {
        let is_lazy = self.cursor.accept('?');
        let is_possessive = !is_lazy && self.cursor.accept('+');
        let body = if is_possessive { atom.into_atomic() } else { atom };
        let (index, length) = (self.pattern.is_memoized.len(), body.program.len() + 2);
        self.pattern.is_memoized.push(max == UNBOUNDED && body.has_choice && !is_lazy);
        let mut program = vec![
            Instruction::ResetCounter(index),
            Instruction::Repeat(Repetition { index, min, max, is_lazy, length }),
            Instruction::Count(index),
        ];
        program.extend(body.program);
        program.push(Instruction::Backward(length + 1));
        let length_max = body.length_max.saturating_mul(max);
        let repeated = Fragment { program, length_max, has_choice: body.has_choice || min != max };
        if is_possessive { repeated.into_atomic() } else { repeated }
    }

    /// Returns whether the text after an opening parenthesis starts a capturing group.
    fn is_capturing_group(&mut self) -> bool {
        self.cursor.peek() != Some('?')
            || (self.cursor.ahead(1) == Some('<') && !matches!(self.cursor.ahead(2), Some('=' | '!')))
    }

    /// Parses a group after its opening parenthesis. Returns `None` if it only sets flags for the enclosing group.
    fn group(&mut self, is_capturing: bool) -> Result<Option<Fragment>, RegexError> {
        let outer = self.cursor.flags;
        if is_capturing {
            return self.capturing_group().map(Some);
        }
        self.cursor.accept('?');
        let is_behind = self.cursor.accept('<');
        if let Some(kind) = self.cursor.read_if(|letter| matches!(letter, '=' | '!')) {
            let Fragment { program, length_max, .. } = self.body(outer)?;
            if is_behind && length_max == UNBOUNDED {
                return unsupported("a lookbehind without a maximum length");
            }
            let behind_max = is_behind.then_some(length_max);
            let look = Instruction::Look { program, behind_max, is_negated: kind == '!' };
            return Ok(Some(Fragment::new(look, 0)));
        }
        if self.cursor.accept('>') {
            return Ok(Some(self.body(outer)?.into_atomic()));
        }
        self.cursor.read_flags()?;
        if self.cursor.read() == Some(')') { Ok(None) } else { self.body(outer).map(Some) }
    }

    fn capturing_group(&mut self) -> Result<Fragment, RegexError> {
        self.pattern.groups.push(Group::default());
        let number = self.pattern.groups.len();
        if self.cursor.accept('?') {
            let name = self.group_name()?;
            if self.pattern.names.insert(name, number).is_some() {
                return malformed("two groups have the same name");
            }
        }
        let mut body = self.body(self.cursor.flags)?;
        body.program.insert(0, Instruction::Open(number));
        body.program.push(Instruction::Close(number));
        Ok(body)
    }

    /// Parses the contents of a group and its closing parenthesis. Restores the `outer` flags.
    fn body(&mut self, outer: Flags) -> Result<Fragment, RegexError> {
        self.cursor.enter()?;
        let body = self.alternatives()?;
        self.cursor.require(')', "a group is not closed")?;
        self.cursor.leave();
        self.cursor.flags = outer;
        Ok(body)
    }

    fn group_name(&mut self) -> Result<String, RegexError> {
        const INVALID: &str = "a group name must be a letter followed by letters or digits, between < and >";
        self.cursor.require('<', INVALID)?;
        let name = self.cursor.read_while(|letter| letter.is_ascii_alphanumeric());
        self.cursor.require('>', INVALID)?;
        if name.starts_with(char::is_alphabetic) { Ok(name) } else { malformed(INVALID) }
    }

    fn escape(&mut self) -> Result<Fragment, RegexError> {
        let (letter, flags) = (self.cursor.read_escaped()?, self.cursor.flags);
        let anchor = match letter {
            'A' => Anchor::LineStart(Flags::default()),
            'Z' => Anchor::LineEnd(Flags { multiline: false, ..flags }),
            'z' => Anchor::End,
            'b' if self.cursor.peek() == Some('{') => return unsupported("\\b{...}"),
            'b' | 'B' => Anchor::WordBoundary { flags, is_negated: letter == 'B' },
            '1'..='9' | 'k' => {
                let number = self.reference(letter)?;
                self.references.push(number);
                return Ok(Fragment::new(Instruction::Reference(number, flags), UNBOUNDED));
            }
            _ => {
                return Ok(Fragment::from_class(match class::predefined(&mut self.cursor, letter)? {
                    Some(class) => class,
                    None => Class::from_char(self.cursor.decode(letter)?, flags),
                }));
            }
        };
        Ok(Fragment::new(Instruction::Anchor(anchor), 0))
    }

    /// Reads the group of a backreference. A further digit belongs to the number only if that group has started.
    fn reference(&mut self, first: char) -> Result<usize, RegexError> {
        let Some(first) = first.to_digit(10) else {
            let name = self.group_name()?;
            return self.pattern.group_number(&name);
        };
        let mut number = first as usize;
        while let Some(digit) = self.cursor.peek().and_then(|digit| digit.to_digit(10))
            && number * 10 + (digit as usize) <= self.pattern.groups.len()
        {
            number = number * 10 + digit as usize;
            self.cursor.read();
        }
        Ok(number)
    }
}

/// Updates the `groups` of a repeated `atom`. If the atom `is_capturing`, it is the first of these groups.
fn mark_repeated(groups: &mut [Group], atom: &Fragment, is_capturing: bool) {
    for (index, group) in groups.iter_mut().enumerate() {
        if index == 0 && is_capturing && atom.length_max > 0 {
            group.is_fixed_repetition = !atom.has_choice;
        } else {
            group.is_ambiguous |= group.is_fixed_repetition || !atom.has_choice;
        }
    }
}
