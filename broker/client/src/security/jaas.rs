//! Parses JAAS configuration: `class flag option=value ... ;`, either alone in `sasl.jaas.config` or in the sections of a file.
//!
//! A value is either in single or double quotes, with backslash escapes, or a bare word of letters, digits and `. - _ $`. `//`
//! and `/* */` are comments. Only in a file, a bare word may also contain `*`, and `${name}` is a system property. Error messages
//! contain the position but never a value.
//!
//! Source: `JaasConfig` of Apache Kafka, `StreamTokenizer` and `ConfigFile` of OpenJDK.

mod system_properties;

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

pub(super) use system_properties::SystemProperties;

use super::SecurityError;

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// One login module with its options.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Module({class})")] // Omits the options, which contain secrets.
pub struct Module {
    /// The Java class.
    pub class: String,
    /// The module's options, by name.
    pub options: BTreeMap<String, String>,
}

/// The sections of a file, by name.
pub type Sections = BTreeMap<String, Vec<Module>>;

#[derive(Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Symbol(char),
}

/// Why a JAAS configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum JaasError {
    /// The text breaks the grammar.
    #[error("{reason}, at column {column} of line {line}")]
    #[allow(missing_docs, reason = "the message explains the fields")]
    Syntax { reason: String, line: usize, column: usize },
    /// The value of a key is empty.
    #[error("Login module not specified in JAAS config")]
    NoModule,
    /// The value of a key has several modules.
    #[error("JAAS config property contains more than one login module, should be 1 module")]
    SeveralModules,
}

/// Parses the value of `sasl.jaas.config`, which must contain one module.
///
/// # Errors
/// Returns a description of the syntax error and its position.
pub fn module(text: &str) -> Result<Module, JaasError> {
    let mut reader = Reader::new(text);
    let module = reader.module()?.ok_or(JaasError::NoModule)?;
    reader.module()?.map_or(Ok(module), |_| Err(JaasError::SeveralModules))
}

/// Reads the file that `-Djava.security.auth.login.config` names in `jvm_options`, the value of `KAFKA_OPTS`. Replaces each
/// `${name}` with the value of `-Dname`. Returns no sections if the options name no file.
///
/// # Errors
/// Fails if the file is unreadable or malformed, or refers to a property that is not set.
pub fn load(jvm_options: &str) -> Result<Sections, SecurityError> {
    SystemProperties::parse(jvm_options).jaas_sections()
}

/// Parses a JAAS file. Unlike [`load`], it does not replace system properties.
///
/// # Errors
/// Returns a description of the syntax error, with its line and column.
pub fn sections(text: &str) -> Result<Sections, JaasError> {
    let mut reader = Reader { is_file: true, ..Reader::new(text) };
    let mut sections = Sections::new();
    while let Some(token) = reader.next()? {
        let Token::Word(name) = token else { return reader.syntax_error("the name of a section is missing") };
        if reader.next()? != Some(Token::Symbol('{')) {
            return reader.syntax_error("a section has no { after its name");
        }
        let mut modules = Vec::new();
        loop {
            reader.skip_blanks();
            if reader.chars.peek() == Some(&'}') {
                break;
            }
            match reader.module()? {
                Some(module) => modules.push(module),
                None => return reader.syntax_error("a section has no } at its end"),
            }
        }
        reader.next()?;
        if reader.next()? != Some(Token::Symbol(';')) {
            return reader.syntax_error("a section is not terminated by a semicolon");
        }
        if sections.contains_key(&name) {
            return reader.syntax_error(&format!("the section {name} appears twice"));
        }
        sections.insert(name, modules);
    }
    Ok(sections)
}

struct Reader<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
    column: usize,
    is_file: bool,
    /// The line and column at which a line end first closed a quote. Java allows this, but it is the likely cause of a later error.
    open_quote: Option<(usize, usize)>,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        Self { chars: text.chars().peekable(), line: 1, column: 0, is_file: false, open_quote: None }
    }

    fn syntax_error<T>(&self, reason: &str) -> Result<T, JaasError> {
        let reason = if self.open_quote.is_some() { "a quote is not closed" } else { reason };
        let (line, column) = self.open_quote.unwrap_or((self.line, self.column));
        Err(JaasError::Syntax { reason: reason.to_owned(), line, column })
    }

    fn is_word_char(&self, letter: char) -> bool {
        letter.is_alphanumeric()
            || matches!(letter, '.' | '-' | '_' | '$' | '\u{a0}'..)
            || (self.is_file && letter == '*')
    }

    fn next_char(&mut self) -> Option<char> {
        let letter = self.chars.next()?;
        if letter == '\n' {
            (self.line, self.column) = (self.line + 1, 0);
        } else {
            self.column += 1;
        }
        Some(letter)
    }

    /// Skips whitespace and comments.
    fn skip_blanks(&mut self) {
        while let Some(letter) = self.chars.peek().copied() {
            match letter {
                letter if letter <= ' ' => drop(self.next_char()),
                '/' => self.skip_comment(),
                _ => return,
            }
        }
    }

    fn skip_comment(&mut self) {
        self.next_char();
        if self.chars.peek() != Some(&'*') {
            while self.next_char().is_some_and(|letter| letter != '\n' && letter != '\r') {}
            return;
        }
        self.next_char();
        let mut before = ' ';
        while let Some(letter) = self.next_char() {
            if (before, letter) == ('*', '/') {
                return;
            }
            before = letter;
        }
    }

    fn next(&mut self) -> Result<Option<Token>, JaasError> {
        self.skip_blanks();
        let Some(letter) = self.next_char() else { return Ok(None) };
        if letter == '"' || letter == '\'' {
            return Ok(Some(Token::Word(self.quoted(letter))));
        }
        if letter == '#' {
            return self.syntax_error("# is allowed only in quotes (a comment starts with //)");
        }
        if !self.is_word_char(letter) {
            return Ok(Some(Token::Symbol(letter)));
        }
        let mut word = String::from(letter);
        while let Some(next) = self.chars.peek().copied().filter(|next| self.is_word_char(*next)) {
            word.push(next);
            self.next_char();
        }
        // Reject a leading digit, because Java's tokenizer would read a number there, not a word.
        if word.starts_with(|first: char| first.is_ascii_digit()) {
            return self.syntax_error("a value that begins with a digit needs quotes");
        }
        Ok(Some(Token::Word(word)))
    }

    fn quoted(&mut self, quote: char) -> String {
        let mut word = String::new();
        loop {
            let position = (self.line, self.column);
            match self.next_char() {
                Some(letter) if letter == quote => return word,
                None | Some('\n' | '\r') => {
                    self.open_quote = self.open_quote.or(Some(position));
                    return word;
                }
                Some('\\') => word.extend(self.escaped()),
                Some(letter) => word.push(letter),
            }
        }
    }

    /// Decodes the escape sequence after a backslash.
    fn escaped(&mut self) -> Option<char> {
        let letter = self.next_char()?;
        let Some(mut number) = letter.to_digit(8) else {
            return Some(match letter {
                'n' => '\n',
                't' => '\t',
                'r' => '\r',
                'b' => '\u{8}',
                'f' => '\u{c}',
                'a' => '\u{7}',
                'v' => '\u{b}',
                letter => letter,
            });
        };
        // Up to three octal digits that make a byte.
        let digits_max = if number <= 3 { 2 } else { 1 };
        for _ in 0..digits_max {
            let Some(digit) = self.chars.peek().and_then(|next| next.to_digit(8)) else { break };
            number = number * 8 + digit;
            self.next_char();
        }
        char::from_u32(number)
    }

    /// Parses the next module, up to its semicolon.
    fn module(&mut self) -> Result<Option<Module>, JaasError> {
        let class = match self.next()? {
            None => return Ok(None),
            Some(Token::Word(class)) => class,
            Some(Token::Symbol(_)) => return self.syntax_error("Login module not specified in JAAS config"),
        };
        match self.next()? {
            Some(Token::Word(flag)) if FLAGS.iter().any(|known| known.eq_ignore_ascii_case(&flag)) => {}
            _ => return self.syntax_error("Login module control flag not specified in JAAS config"),
        }
        let mut options = BTreeMap::new();
        loop {
            match self.next()? {
                Some(Token::Symbol(';')) => return Ok(Some(Module { class, options })),
                Some(Token::Word(name)) => {
                    let (equals, value) = (self.next()?, self.next()?);
                    let (Some(Token::Symbol('=')), Some(Token::Word(value))) = (equals, value) else {
                        return self
                            .syntax_error(&format!("Value not specified for key '{name}' in JAAS config"));
                    };
                    options.insert(name, value);
                }
                Some(Token::Symbol(_)) => {
                    return self.syntax_error("an option of the JAAS config has no name");
                }
                None => return self.syntax_error("JAAS config entry not terminated by semi-colon"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_java_reads_them() {
        let text = r#"org.apache.kafka.common.security.plain.PlainLoginModule REQUIRED // who we are
            username="admin" /* and
            how */ password='a;b=@"\\\'c\101' user_admin=a.b-c_d$e user_bob="1";"#;
        let module = module(text).expect("a module");
        assert!(module.class.ends_with("PlainLoginModule"));
        let options: Vec<_> = module.options.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(
            options,
            [
                ("password", "a;b=@\"\\'cA"),
                ("user_admin", "a.b-c_d$e"),
                ("user_bob", "1"),
                ("username", "admin")
            ]
        );
        assert!(!format!("{module:?}").contains("admin\""), "no secret in a log");
    }

    #[test]
    fn errors_describe_the_problem_without_values() {
        for (text, expected) in [
            ("", "Login module not specified"),
            ("a.B", "control flag not specified"),
            ("a.B needed x=y;", "control flag not specified"),
            ("a.B required x=secret", "not terminated by semi-colon"),
            ("a.B required x;", "Value not specified for key 'x'"),
            ("a.B required x=1secret;", "needs quotes"),
            ("a.B required x=+secret;", "Value not specified for key 'x'"),
            ("a.B required x=\"secret;", "a quote is not closed"),
            ("a.B required x=a#secret;", "# is allowed only in quotes"),
            ("# users\na.B required;", "a comment starts with //"),
            ("a.B required; a.C required;", "more than one login module"),
        ] {
            let error = module(text).expect_err(text).to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
        }
    }

    #[test]
    fn files_and_config_values_have_different_grammars() {
        let file = sections("A { \r\n a.B required x=a*b y=\"open\r\n; };").unwrap();
        assert_eq!(Vec::from_iter(file["A"][0].options.values()), ["a*b", "open"]);
        assert!(module("a.B required x=a*b;").is_err());
        assert_eq!(module("a.B required x=\"${p}\";").unwrap().options["x"], "${p}");
        assert!(sections("A { }; A { };").unwrap_err().to_string().contains("the section A appears twice"));
    }

    #[test]
    fn files_have_sections() {
        let text = "KafkaServer {\n  a.B required x=\"y\";\n  a.C optional;\n};\n// clients\nKafkaClient { a.D required; };";
        let sections = sections(text).expect("sections");
        assert_eq!(sections.keys().collect::<Vec<_>>(), ["KafkaClient", "KafkaServer"]);
        assert_eq!(sections["KafkaServer"].len(), 2);
        for broken in ["A", "A {", "A { a.B required; }", "{", "A { a.B required }; "] {
            assert!(super::sections(broken).is_err(), "{broken}");
        }
    }
}
