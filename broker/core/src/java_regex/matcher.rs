//! Runs a compiled pattern by backtracking, in the order in which Java tries the choices. Positions are byte offsets.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::LazyLock;

use super::class::Class;
use super::cursor::Flags;
use super::{Pattern, RegexError, STEPS_MAX, unsupported};

static LETTER_OR_DIGIT: LazyLock<Class> =
    LazyLock::new(|| Class::from_table(r"[\pL\d]").expect("a known class"));
static MARK: LazyLock<Class> = LazyLock::new(|| Class::from_table(r"\p{Mn}").expect("a known class"));

/// One step of a program. Distances count from the next instruction.
#[derive(Debug, Clone)]
pub(super) enum Instruction {
    Class(Class),
    Anchor(Anchor),
    /// Continues with the next instruction. If that path fails, jumps forward.
    Fork(usize),
    Forward(usize),
    Backward(usize),
    /// Starts the group with this number.
    Open(usize),
    Close(usize),
    /// Matches the text of the group with this number.
    Reference(usize, Flags),
    ResetCounter(usize),
    /// Chooses between another iteration and the rest of the pattern.
    Repeat(Repetition),
    /// Starts an iteration.
    Count(usize),
    /// Uses only the first match of a program.
    Atomic(Vec<Instruction>),
    /// A lookahead, or a lookbehind of at most `behind_max` characters.
    Look {
        program: Vec<Instruction>,
        behind_max: Option<usize>,
        is_negated: bool,
    },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Repetition {
    /// The index of the counter.
    pub(super) index: usize,
    pub(super) min: usize,
    pub(super) max: usize,
    pub(super) is_lazy: bool,
    /// The number of instructions of an iteration.
    pub(super) length: usize,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Anchor {
    LineStart(Flags),
    LineEnd(Flags),
    End,
    WordBoundary { flags: Flags, is_negated: bool },
}

impl Anchor {
    fn holds(self, text: &str, position: usize) -> bool {
        let (before, after) = text.split_at(position);
        let splits_crlf =
            |flags: Flags| !flags.unix_lines && before.ends_with('\r') && after.starts_with('\n');
        match self {
            Self::End => after.is_empty(),
            Self::LineStart(flags) if flags.multiline => {
                let is_start = before.chars().next_back().is_none_or(|letter| flags.is_line_end(letter));
                is_start && !after.is_empty() && !splits_crlf(flags)
            }
            Self::LineStart(_) => before.is_empty(),
            Self::LineEnd(flags) => match after.strip_prefix(|letter: char| flags.is_line_end(letter)) {
                Some(rest) => (flags.multiline || rest.is_empty() || after == "\r\n") && !splits_crlf(flags),
                None => after.is_empty(),
            },
            Self::WordBoundary { flags, is_negated } => {
                let through_next =
                    after.chars().next().map_or("", |next| &text[..position + next.len_utf8()]);
                (ends_in_word(before, flags) != ends_in_word(through_next, flags)) != is_negated
            }
        }
    }
}

/// Unlike `\w`, the `\b` of Java 17 treats all letters and digits, and the marks on them, as parts of a word.
fn ends_in_word(text: &str, flags: Flags) -> bool {
    if flags.unicode_classes {
        return text.ends_with(regex_syntax::is_word_character);
    }
    let base = text.chars().rfind(|letter| !MARK.contains(*letter));
    text.ends_with('_') || base.is_some_and(|base| LETTER_OR_DIGIT.contains(base))
}

/// A position in the program and in the text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    next: usize,
    position: usize,
}

#[derive(Clone, Copy, Default)]
struct Capture<'a> {
    opened_at: usize,
    text: Option<&'a str>,
}

#[derive(Clone, Copy, Default)]
struct Counter {
    iterations: usize,
    /// The position at which the last iteration started.
    started_at: Option<usize>,
}

/// An entry of the backtracking stack: a choice to try, or a value to restore.
enum Undo<'a> {
    Choice(State),
    Capture(usize, Capture<'a>),
    Counter(usize, Counter),
}

/// The backtracking state of one program at one start position.
struct Search<'a> {
    stack: Vec<Undo<'a>>,
    /// The iterations of memoized repetitions that have started.
    tried: BTreeSet<State>,
}

pub(super) struct Matcher<'a> {
    pattern: &'a Pattern,
    text: &'a str,
    /// By group number. Group 0 is the whole match.
    captures: Vec<Capture<'a>>,
    counters: Vec<Counter>,
    steps: usize,
    search_from: usize,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(pattern: &'a Pattern, text: &'a str) -> Self {
        let captures = vec![Capture::default(); pattern.groups.len() + 1];
        let counters = vec![Counter::default(); pattern.is_memoized.len()];
        Self { pattern, text, captures, counters, steps: 0, search_from: 0 }
    }

    pub(super) fn matches(&mut self) -> Result<bool, RegexError> {
        let (pattern, end) = (self.pattern, self.text.len());
        Ok(self.run(&pattern.program, 0, Some(end))?.is_some())
    }

    pub(super) fn find_next(&mut self) -> Result<Option<Range<usize>>, RegexError> {
        let (pattern, text) = (self.pattern, self.text);
        self.captures.fill(Capture::default());
        for start in (self.search_from..=text.len()).filter(|start| text.is_char_boundary(*start)) {
            if let Some(end) = self.run(&pattern.program, start, None)? {
                self.captures[0].text = Some(&text[start..end]);
                self.search_from = end.max(start + 1);
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    pub(super) fn reset_steps(&mut self) {
        self.steps = 0;
    }

    pub(super) fn group(&self, number: usize) -> Option<&'a str> {
        self.captures.get(number)?.text
    }

    /// Returns the end of the first match at `start`. If `end` is set, the match must end there.
    ///
    /// A match drops its stack. So, as in Java, later backtracking does not undo the captures of a lookaround or an atomic group.
    fn run(
        &mut self,
        program: &[Instruction],
        start: usize,
        end: Option<usize>,
    ) -> Result<Option<usize>, RegexError> {
        let stack = vec![Undo::Choice(State { next: 0, position: start })];
        let mut search = Search { stack, tried: BTreeSet::new() };
        while let Some(undo) = search.stack.pop() {
            match undo {
                Undo::Capture(number, capture) => self.captures[number] = capture,
                Undo::Counter(index, counter) => self.counters[index] = counter,
                Undo::Choice(state) => {
                    let reached = self.follow(program, state, &mut search)?;
                    if reached.is_some() && (end.is_none() || reached == end) {
                        return Ok(reached);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Executes instructions until one fails or the program ends. Pushes the choices that it does not take.
    fn follow(
        &mut self,
        program: &[Instruction],
        state: State,
        search: &mut Search<'a>,
    ) -> Result<Option<usize>, RegexError> {
        let (State { mut next, mut position }, text) = (state, self.text);
        while let Some(instruction) = program.get(next) {
            self.count_step()?;
            next += 1;
            let mut reached = Some(position);
            match instruction {
                Instruction::Class(class) => {
                    let letter = text[position..].chars().next().filter(|letter| class.contains(*letter));
                    reached = letter.map(|letter| position + letter.len_utf8());
                }
                Instruction::Anchor(anchor) => reached = anchor.holds(text, position).then_some(position),
                Instruction::Fork(distance) => {
                    search.stack.push(Undo::Choice(State { next: next + distance, position }))
                }
                Instruction::Forward(distance) => next += distance,
                Instruction::Backward(distance) => next -= distance,
                Instruction::Open(number) => self.edit_capture(*number, search).opened_at = position,
                Instruction::Close(number) => {
                    let capture = self.edit_capture(*number, search);
                    capture.text = text.get(capture.opened_at..position);
                }
                Instruction::Reference(number, flags) => {
                    reached = self.reference(*number, *flags, position)?
                }
                Instruction::ResetCounter(index) => *self.edit_counter(*index, search) = Counter::default(),
                Instruction::Repeat(repetition) => {
                    next = self.repeat(repetition, State { next, position }, search)
                }
                Instruction::Count(index) => {
                    let counter = self.edit_counter(*index, search);
                    *counter = Counter { iterations: counter.iterations + 1, started_at: Some(position) };
                }
                Instruction::Atomic(program) => reached = self.run(program, position, None)?,
                Instruction::Look { program, behind_max, is_negated } => {
                    reached = (self.look(program, *behind_max, position)? != *is_negated).then_some(position);
                }
            }
            let Some(reached) = reached else { return Ok(None) };
            position = reached;
        }
        Ok(Some(position))
    }

    fn count_step(&mut self) -> Result<(), RegexError> {
        self.steps += 1;
        if self.steps > STEPS_MAX { Err(RegexError::TooManySteps) } else { Ok(()) }
    }

    fn edit_capture(&mut self, number: usize, search: &mut Search<'a>) -> &mut Capture<'a> {
        search.stack.push(Undo::Capture(number, self.captures[number]));
        &mut self.captures[number]
    }

    fn edit_counter(&mut self, index: usize, search: &mut Search<'a>) -> &mut Counter {
        search.stack.push(Undo::Counter(index, self.counters[index]));
        &mut self.counters[index]
    }

    /// Returns the next instruction. An iteration that matched no text ends the repetition.
    fn repeat(&self, repetition: &Repetition, state: State, search: &mut Search<'a>) -> usize {
        let Counter { iterations, started_at } = self.counters[repetition.index];
        let (body, exit) = (state.next, state.next + repetition.length);
        if iterations == repetition.max || started_at == Some(state.position) {
            return exit;
        }
        if iterations < repetition.min {
            return body;
        }
        if self.pattern.is_memoized[repetition.index] && !search.tried.insert(state) {
            return exit;
        }
        let (first, second) = if repetition.is_lazy { (exit, body) } else { (body, exit) };
        search.stack.push(Undo::Choice(State { next: second, ..state }));
        first
    }

    fn reference(
        &mut self,
        number: usize,
        flags: Flags,
        position: usize,
    ) -> Result<Option<usize>, RegexError> {
        let Some(captured) = self.group(number) else { return Ok(None) };
        let text = self.text;
        let mut rest = text[position..].chars();
        for wanted in captured.chars() {
            self.count_step()?;
            if rest.next().map(|letter| flags.fold(letter)) != Some(flags.fold(wanted)) {
                return Ok(None);
            }
        }
        Ok(Some(text.len() - rest.as_str().len()))
    }

    fn look(
        &mut self,
        program: &[Instruction],
        behind_max: Option<usize>,
        position: usize,
    ) -> Result<bool, RegexError> {
        let Some(length_max) = behind_max else { return Ok(self.run(program, position, None)?.is_some()) };
        let text = self.text;
        let mut earlier = text[..position].char_indices().rev().take(length_max);
        let mut start = position;
        while self.run(program, start, Some(position))?.is_none() {
            let Some((index, letter)) = earlier.next() else { return Ok(false) };
            // Java may count such a character as two.
            if letter.len_utf16() > 1 {
                return unsupported("a lookbehind across a character above U+FFFF");
            }
            start = index;
        }
        Ok(true)
    }
}
