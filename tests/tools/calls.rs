//! Parses the table of tool calls. `{b}` is the address of the broker, `{c}` the address of its controller, `{d}` a directory
//! with input files, and `{l}` the broker's log directory.

/// A call of a tool.
#[derive(Debug)]
pub(crate) struct Call {
    /// The original line of the table.
    pub(crate) text: String,
    pub(crate) tool: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) input: String,
    /// The reason why the output or exit code is expected to differ from Kafka's.
    pub(crate) difference: Option<String>,
}

/// Parses the table. Each line is a call in shell syntax, with its standard input after `<<`. A line that starts with `~` gives
/// the reason why the next call differs. A line that starts with `#` is a heading.
pub(crate) fn read(table: &str) -> Vec<Call> {
    let mut difference = None;
    let mut calls = Vec::new();
    for line in table.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
        if let Some(reason) = line.strip_prefix('~') {
            difference = Some(reason.trim().to_owned());
            continue;
        }
        let mut call = parse_line(line);
        call.difference = difference.take();
        calls.push(call);
    }
    calls
}

/// Parses one line.
pub(crate) fn parse_line(line: &str) -> Call {
    let (command, input) = line.split_once(" << ").unwrap_or((line, ""));
    let mut words = words(command).into_iter();
    Call {
        text: line.to_owned(),
        tool: words.next().unwrap(),
        arguments: words.collect(),
        input: input.replace("\\n", "\n").replace("\\t", "\t"),
        difference: None,
    }
}

/// Splits a command at spaces. Single quotes group words into one argument.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), None::<String>, false);
    for letter in text.chars() {
        match letter {
            '\'' => {
                is_quoted = !is_quoted;
                word.get_or_insert_default();
            }
            ' ' if !is_quoted => words.extend(word.take()),
            letter => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    words
}
